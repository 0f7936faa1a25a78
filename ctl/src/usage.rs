//! Command lines that cannot be read: clap's refusals in docker's words, which scripts and people know.
//!
//! Docker tells two kinds apart, by its exit code: a flag that it cannot read, and all that it finds wrong later.

use std::error::Error as _;

use clap::error::{ContextKind, ErrorKind};
use clap::{Arg, Command};
use shoal_api::types::unknown_word;

use crate::error::Error;

/// What docker says to `words`; nothing where it has no such refusal, and clap's own stands.
pub(crate) fn refusal(problem: &clap::Error, definition: &Command, words: &[String]) -> Option<Error> {
    let context = |kind| problem.get(kind).map(ToString::to_string).unwrap_or_default();
    let [culprit, value, unknown] =
        [ContextKind::InvalidArg, ContextKind::InvalidValue, ContextKind::InvalidSubcommand].map(context);
    let known = words.iter().take_while(|word| **word != unknown);
    let command = known.fold(definition, |command, word| command.find_subcommand(word).unwrap_or(command));
    let path = command.get_bin_name()?;
    let hint = match context(ContextKind::SuggestedArg) + &context(ContextKind::SuggestedSubcommand) {
        similar if similar.is_empty() => format!("`{path} --help` shows the usage"),
        similar => format!("did you mean {similar}?"),
    };
    let unreadable = |message| Error::Unreadable { message, hint: hint.clone() };
    let misused = |message| Error::Misused { message, hint: hint.clone() };
    Some(match problem.kind() {
        ErrorKind::InvalidSubcommand => misused(format!("unknown command: {path} {unknown}")),
        ErrorKind::InvalidValue | ErrorKind::ValueValidation => {
            let argument = command.get_arguments().find(|argument| argument.to_string() == culprit)?;
            let choices = || format!("use one of {}", context(ContextKind::ValidValue));
            let reason = problem.source().map_or_else(choices, ToString::to_string);
            let last = words.last()?;
            if value.is_empty() && problem.source().is_none() && last.starts_with('-') {
                unreadable(format!("flag needs an argument: {}", spelled(last)))
            } else if is_text(argument) {
                misused(format!("{}: {reason}", wrong_word(path, argument, &value)))
            } else if is_named_resource(argument, &value) {
                misused(reason)
            } else {
                unreadable(format!("{}: {reason}", wrong_value(argument, &value)))
            }
        }
        ErrorKind::UnknownArgument if culprit.starts_with('-') && culprit != "-" => {
            let kind = if culprit.starts_with("--") { "flag" } else { "shorthand flag" };
            unreadable(format!("unknown {kind}: {}", spelled(&culprit)))
        }
        ErrorKind::UnknownArgument | ErrorKind::MissingRequiredArgument | ErrorKind::TooFewValues
            if !culprit.starts_with("--") =>
        {
            misused(format!("'{path}' {}", count(command)))
        }
        _ => return None,
    })
}

/// Docker reads any text there, and judges it later or lets the daemon do so.
fn is_text(argument: &Arg) -> bool {
    argument.is_positional() || matches!(argument.get_value_names(), Some([name]) if name.starts_with("string"))
}

/// Of these docker reads only that they have a name.
fn is_named_resource(argument: &Arg, value: &str) -> bool {
    argument.get_id().as_str().starts_with("generic_resource") && value.contains('=')
}

/// The words of docker's client, else of its daemon.
fn wrong_word(path: &str, argument: &Arg, word: &str) -> String {
    match (path.split(' ').nth(1).unwrap_or_default(), argument.get_id().as_str()) {
        ("swarm", "role") => format!("unknown role {word}"),
        ("swarm", "availability") => {
            format!("invalid availability {word:?}, only active, pause and drain are supported")
        }
        ("node", "role") => unknown_word("Role", word),
        ("node", "availability") => unknown_word("Availability", word),
        (_, "mode") => format!("Unknown mode: {word}, only replicated and global supported"),
        (_, "endpoint_mode") => unknown_word("Mode", word),
        (_, "restart_condition") => unknown_word("Condition", word),
        (_, "update_order" | "rollback_order") => unknown_word("Order", word),
        (_, "update_failure_action" | "rollback_failure_action") => unknown_word("FailureAction", word),
        (_, "resolve_image") => format!("Invalid option {word} for flag --resolve-image"),
        (_, "stack" | "stacks") => format!("invalid stack name: {word:?}"),
        _ => wrong_value(argument, word),
    }
}

fn wrong_value(argument: &Arg, value: &str) -> String {
    match (argument.get_short(), argument.get_long()) {
        (Some(short), Some(long)) => format!("invalid argument {value:?} for \"-{short}, --{long}\" flag"),
        (None, Some(long)) => format!("invalid argument {value:?} for \"--{long}\" flag"),
        (_, None) => format!("invalid argument {value:?} for {argument}"),
    }
}

fn spelled(flag: &str) -> String {
    if flag.starts_with("--") { flag.to_owned() } else { format!("'{}' in {flag}", flag.trim_start_matches('-')) }
}

/// How many arguments a command takes.
fn count(command: &Command) -> String {
    let (mut least, mut most) = (0, 0_usize);
    for argument in command.get_positionals() {
        let range = argument.get_num_args().unwrap_or_default();
        least += if argument.is_required_set() { range.min_values() } else { 0 };
        most = most.saturating_add(range.max_values());
    }
    let arguments = |count| format!("{count} argument{}", if count == 1 { "" } else { "s" });
    match (least, most) {
        (_, 0) => "accepts no arguments".to_owned(),
        (_, usize::MAX) => format!("requires at least {}", arguments(least)),
        (0, _) => format!("requires at most {}", arguments(most)),
        _ if least == most => format!("requires {}", arguments(most)),
        _ => format!("requires at least {least} and at most {}", arguments(most)),
    }
}
