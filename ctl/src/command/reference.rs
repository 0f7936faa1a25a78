//! Generates `docs/reference/cli.md` from the clap definitions and checks that the committed file is current.
//! Run the test with `UPDATE_GOLDEN=1` to rewrite the file.

use clap::{Arg, ArgAction, Command, CommandFactory};

use super::Arguments;

const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/cli.md");
const UPDATE: &str = "UPDATE_GOLDEN=1 cargo test --workspace --bin shoal cli_reference";
const INTRODUCTION: &str = "This page lists every `shoal` command. Add `--help` to a command to see its options in \
    the terminal.\n\nAs in the Docker CLI, an option without a value also accepts `=true` and `=false`. If an option \
    that is not repeatable is given twice, the last value applies.";

#[test]
fn cli_reference_is_current() {
    let mut root = Arguments::command();
    root.build();
    let mut blocks = vec![
        format!("<!-- Generated from the help text in ctl/src. To update: {UPDATE} -->"),
        "# CLI reference".to_owned(),
        INTRODUCTION.to_owned(),
    ];
    describe(&root, "shoal", &mut blocks);
    let generated = blocks.join("\n\n") + "\n";

    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(PATH, &generated).unwrap();
    }
    let committed = std::fs::read_to_string(PATH).unwrap();
    assert!(committed == generated, "docs/reference/cli.md is out of date; run `{UPDATE}`");
}

/// Appends the Markdown blocks for `command` and its subcommands. `path` is its full name, such as `shoal node ls`.
fn describe(command: &Command, path: &str, blocks: &mut Vec<String>) {
    let depth = path.matches(' ').count();
    blocks.push(format!("{} {path}", if depth < 2 { "##" } else { "###" }));
    blocks.extend(command.get_long_about().or(command.get_about()).map(|about| escape(&about.to_string())));
    blocks.push(format!("```text\n{}\n```", command.clone().render_usage()));
    let aliases: Vec<String> = command.get_visible_aliases().map(|alias| format!("`{alias}`")).collect();
    if !aliases.is_empty() {
        blocks.push(format!("Aliases: {}", aliases.join(", ")));
    }

    // Clap copies global options into every subcommand. List them only at the top.
    let is_listed = |arg: &&Arg| {
        let is_help = matches!(arg.get_action(), ArgAction::Help);
        !arg.is_hide_set() && (depth == 0 || !(is_help || arg.is_global_set()))
    };
    let arguments = command.get_positionals().filter(is_listed).filter(|arg| arg.get_help().is_some());
    let options = command.get_arguments().filter(is_listed).filter(|arg| !arg.is_positional());
    blocks.extend(table("Argument", arguments.map(argument_row)));
    blocks.extend(table("Option", options.map(argument_row)));

    let subcommands = || command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set());
    let path_of = |subcommand: &Command| format!("{path} {}", subcommand.get_name());
    let links = subcommands().map(|subcommand| {
        let link = format!("[`{}`](#{})", subcommand.get_name(), path_of(subcommand).replace(' ', "-"));
        (link, subcommand.get_about().map(|about| escape(&about.to_string())).unwrap_or_default())
    });
    blocks.extend(table("Command", links));
    for subcommand in subcommands() {
        describe(subcommand, &path_of(subcommand), blocks);
    }
}

/// Returns the syntax and the description of an option or a positional argument.
fn argument_row(arg: &Arg) -> (String, String) {
    let short = arg.get_short().filter(|_| arg.get_long().is_some());
    let syntax = short.map_or_else(|| format!("`{arg}`"), |short| format!("`-{short}, {arg}`"));

    let mut notes = Vec::new();
    if arg.get_action().takes_values() && !arg.is_hide_default_value_set() {
        let defaults = arg.get_default_values().iter().filter(|value| !value.is_empty());
        notes.extend(defaults.map(|value| format!("default `{}`", value.display())));
    }
    if matches!(arg.get_action(), ArgAction::Append) && !arg.is_positional() {
        notes.push("repeatable".to_owned());
    }
    notes.extend(arg.get_env().map(|name| format!("environment variable `{}`", name.display())));

    let help = arg.get_long_help().or(arg.get_help()).map(|help| escape(&help.to_string())).unwrap_or_default();
    (syntax, if notes.is_empty() { help } else { format!("{help} ({})", notes.join("; ")) })
}

/// Formats a two-column table, or returns `None` if there are no rows.
fn table(heading: &str, rows: impl Iterator<Item = (String, String)>) -> Option<String> {
    let cell = |text: String| text.replace('|', "\\|").replace('\n', " ");
    let rows: String = rows.map(|(name, text)| format!("\n| {} | {} |", cell(name), cell(text))).collect();
    (!rows.is_empty()).then(|| format!("| {heading} | Description |\n|---|---|{rows}"))
}

/// Escapes the characters that Markdown would read as HTML or emphasis, except inside code spans.
fn escape(text: &str) -> String {
    let parts = text.split('`').enumerate().map(|(index, part)| match index % 2 {
        0 => part.replace('<', "\\<").replace('*', "\\*"),
        _ => part.to_owned(),
    });
    parts.collect::<Vec<_>>().join("`")
}
