//! Translates clap's parse errors into Docker's messages, which scripts and users expect.
//!
//! Docker uses one exit code for a flag that it cannot parse, and another for an error that it finds later. The first
//! kind becomes `CommandError::InvalidFlag` here, and the second `Error::Usage`.

use std::error::Error as _;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, Command};
use shoal_api::types::invalid_enum_message;
use shoal_console::error::Error;
use shoal_syntax::human::counted;

use crate::failure::CommandError;

/// Returns Docker's error for the command line `words`, or `None` if Docker has no equivalent and clap's error should
/// be used.
pub(crate) fn docker_error(error: &clap::Error, definition: &Command, words: &[String]) -> Option<Error> {
    let context = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let invalid_arg = context(ContextKind::InvalidArg);
    let value = context(ContextKind::InvalidValue);
    let unknown = context(ContextKind::InvalidSubcommand);
    let command = innermost_command(definition, words, &unknown);
    let path = command.get_bin_name()?;
    // Clap suggests either flags or subcommands, so at most one of the two parts is not empty.
    let similar = context(ContextKind::SuggestedArg) + &similar_commands(error);
    let hint = usage_hint(path, &similar);
    let invalid_flag = |message| {
        Error::from(CommandError::InvalidFlag {
            message,
            hint: hint.clone(),
        })
    };
    let usage_error = |message| Error::Usage {
        message,
        hint: hint.clone(),
    };
    Some(match error.kind() {
        ErrorKind::InvalidSubcommand => unknown_command(command, &unknown, &similar),
        ErrorKind::InvalidValue | ErrorKind::ValueValidation => {
            let argument = command
                .get_arguments()
                .find(|argument| argument.to_string() == invalid_arg)?;
            let choices = || format!("use one of {}", context(ContextKind::ValidValue));
            let reason = error.source().map_or_else(choices, ToString::to_string);
            let last_word = words.last()?;
            let lacks_value = value.is_empty() && error.source().is_none() && last_word.starts_with('-');
            if lacks_value {
                invalid_flag(format!("flag needs an argument: {}", describe_flag(last_word)))
            } else if is_text(argument) {
                usage_error(format!("{}: {reason}", invalid_choice_message(path, argument, &value)))
            } else if is_named_resource(argument, &value) {
                usage_error(reason)
            } else {
                invalid_flag(format!("{}: {reason}", invalid_argument_message(argument, &value)))
            }
        }
        ErrorKind::UnknownArgument if invalid_arg.starts_with('-') && invalid_arg != "-" => {
            unknown_flag(command, &invalid_arg, &hint)
        }
        // There are too many or too few positional arguments.
        ErrorKind::UnknownArgument | ErrorKind::MissingRequiredArgument | ErrorKind::TooFewValues
            if !invalid_arg.starts_with("--") =>
        {
            usage_error(format!("'{path}' {}", argument_count_message(command)))
        }
        _ => return None,
    })
}

/// Returns the innermost subcommand that `words` name before the word `unknown`.
fn innermost_command<'a>(definition: &'a Command, words: &[String], unknown: &str) -> &'a Command {
    let mut command = definition;
    for word in words.iter().take_while(|word| word.as_str() != unknown) {
        command = command.find_subcommand(word).unwrap_or(command);
    }
    command
}

fn unknown_flag(command: &Command, flag: &str, hint: &str) -> Error {
    let kind = if flag.starts_with("--") {
        "flag"
    } else {
        "shorthand flag"
    };
    let buildx_advice = if command.get_name() == "build" {
        ", and run `docker buildx build`"
    } else {
        ""
    };
    Error::from(CommandError::InvalidFlag {
        message: format!("unknown {kind}: {}", describe_flag(flag)),
        hint: format!("{hint}\nfor a Docker option that shoal lacks, {DOCKER_CLI}{buildx_advice}"),
    })
}

/// Returns the error for a word that is not a subcommand of `parent`. `similar` is a suggestion, or empty.
pub(crate) fn unknown_command(parent: &Command, word: &str, similar: &str) -> Error {
    let path = parent.get_bin_name().unwrap_or(parent.get_name());
    let is_docker_only = DOCKER_ONLY
        .iter()
        .filter(|(name, _)| *name == parent.get_name())
        .flat_map(|(_, subcommands)| subcommands.split(' '))
        .any(|subcommand| subcommand == word);
    let hint = if is_docker_only {
        format!("for `{} {word}`, {DOCKER_CLI}", path.replacen("shoal", "docker", 1))
    } else {
        usage_hint(path, similar)
    };
    Error::usage(format!("unknown command: {path} {word}"), hint)
}

/// Lists the subcommands that resemble an unknown one, best match first. Clap has them in the opposite order.
fn similar_commands(error: &clap::Error) -> String {
    match error.get(ContextKind::SuggestedSubcommand) {
        Some(ContextValue::Strings(names)) => names.iter().rev().map(String::as_str).collect::<Vec<_>>().join(", "),
        other => other.map(ToString::to_string).unwrap_or_default(),
    }
}

fn usage_hint(path: &str, similar: &str) -> String {
    if similar.is_empty() {
        format!("`{path} --help` shows the usage")
    } else {
        format!("did you mean {similar}?")
    }
}

/// Returns whether Docker parses this argument as a plain string, and validates it later or leaves that to the daemon.
fn is_text(argument: &Arg) -> bool {
    argument.is_positional() || matches!(argument.get_value_names(), Some([name]) if name.starts_with("string"))
}

/// Returns whether this is a generic resource of the form `NAME=VALUE`. Docker checks only that form while it parses
/// flags, so any other mistake in it is an error that Docker finds later.
fn is_named_resource(argument: &Arg, value: &str) -> bool {
    argument.get_id().as_str().starts_with("generic_resource") && value.contains('=')
}

/// Returns the message of Docker's client for an invalid value, or else that of its daemon.
fn invalid_choice_message(path: &str, argument: &Arg, word: &str) -> String {
    // For `shoal swarm join`, this is `swarm`.
    let top_level_command = path.split(' ').nth(1).unwrap_or_default();
    match (top_level_command, argument.get_id().as_str()) {
        ("swarm", "role") => format!("unknown role {word}"),
        ("swarm", "availability") => {
            format!("invalid availability {word:?}, only active, pause and drain are supported")
        }
        ("node", "role") => invalid_enum_message("Role", word),
        ("node", "availability") => invalid_enum_message("Availability", word),
        (_, "mode") => format!("Unknown mode: {word}, only replicated and global supported"),
        (_, "endpoint_mode") => invalid_enum_message("Mode", word),
        (_, "restart_condition") => invalid_enum_message("Condition", word),
        (_, "update_order" | "rollback_order") => invalid_enum_message("Order", word),
        (_, "update_failure_action" | "rollback_failure_action") => invalid_enum_message("FailureAction", word),
        (_, "resolve_image") => format!("Invalid option {word} for flag --resolve-image"),
        (_, "stack" | "stacks") => format!("invalid stack name: {word:?}"),
        _ => invalid_argument_message(argument, word),
    }
}

fn invalid_argument_message(argument: &Arg, value: &str) -> String {
    match (argument.get_short(), argument.get_long()) {
        (Some(short), Some(long)) => format!("invalid argument {value:?} for \"-{short}, --{long}\" flag"),
        (None, Some(long)) => format!("invalid argument {value:?} for \"--{long}\" flag"),
        (_, None) => format!("invalid argument {value:?} for {argument}"),
    }
}

fn describe_flag(flag: &str) -> String {
    if flag.starts_with("--") {
        flag.to_owned()
    } else {
        format!("'{}' in {flag}", flag.trim_start_matches('-'))
    }
}

/// Describes how many arguments a command accepts.
fn argument_count_message(command: &Command) -> String {
    let mut least = 0;
    let mut most = 0_usize;
    for argument in command.get_positionals() {
        let range = argument.get_num_args().unwrap_or_default();
        if argument.is_required_set() {
            least += range.min_values();
        }
        most = most.saturating_add(range.max_values());
    }
    let arguments = |count| counted(count, "argument");
    match (least, most) {
        (_, 0) => "accepts no arguments".to_owned(),
        // The arguments may be optional only beside a flag, such as --all.
        (_, usize::MAX) => format!("requires at least {}", arguments(least.max(1))),
        (0, _) => format!("requires at most {}", arguments(most)),
        _ if least == most => format!("requires {}", arguments(most)),
        _ => format!("requires at least {least} and at most {}", arguments(most)),
    }
}

const DOCKER_CLI: &str = "use the Docker CLI, which works with shoald: set DOCKER_HOST to the daemon's address";

/// Docker's commands that shoald serves but `shoal` does not have, by parent command.
const DOCKER_ONLY: [(&str, &str); 5] = [
    (
        "shoal",
        "attach commit diff export history import port rename search top update",
    ),
    ("shoal", "bake buildx context manifest"),
    ("container", "attach commit diff export port rename top update"),
    ("image", "history import"),
    ("builder", "bake du inspect ls"),
];
