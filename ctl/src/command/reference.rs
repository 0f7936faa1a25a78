//! Generates `docs/reference/cli.md` from the clap definitions and checks that the committed file is current.
//! Run the test with `UPDATE_GOLDEN=1` to rewrite the file.

use std::any::TypeId;

use clap::{Arg, ArgAction, Command, CommandFactory};

use super::Arguments;

const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/cli.md");
const UPDATE: &str = "UPDATE_GOLDEN=1 cargo test --workspace --bin shoal cli_reference";
const INTRODUCTION: &str = "This page lists every `shoal` command. Add `--help` to a command to see its options in \
    the terminal.\n\nAs in the Docker CLI, an option without a value also accepts `=true` and `=false`. If an option \
    that is not repeatable is given twice, the last value applies.";
/// The number of options that two commands must share for one to refer to the other. Fewer are quicker to read again.
const SHARED_OPTIONS_MIN: usize = 4;

/// The two cells of a table row.
type Row = (String, String);

/// A table of options that the page has in full.
struct OptionTable {
    path: String,
    rows: Vec<Row>,
}

#[test]
fn cli_reference_is_current() {
    let mut root = Arguments::command();
    root.build();
    let mut blocks = vec![
        format!("<!-- Generated from the help text in ctl/src. To update: {UPDATE} -->"),
        "# CLI reference".to_owned(),
        INTRODUCTION.to_owned(),
    ];
    describe(&root, "shoal", &mut blocks, &mut Vec::new());
    let generated = blocks.join("\n\n") + "\n";

    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(PATH, &generated).unwrap();
    }
    let committed = std::fs::read_to_string(PATH).unwrap();
    assert!(committed == generated, "docs/reference/cli.md is out of date; run `{UPDATE}`");
}

#[test]
fn switches_have_no_value_and_a_table_appears_once() {
    let mut root = Arguments::command();
    root.build();
    let mut blocks = Vec::new();
    describe(&root, "shoal", &mut blocks, &mut Vec::new());
    let page = blocks.join("\n\n");
    assert!(page.contains("| `-t, --tty` |") && !page.contains("<TTY>"));
    assert_eq!(page.matches("| `--cidfile ").count(), 1);
    assert!(page.contains("Takes the options of [`shoal container run`](#shoal-container-run)."));
    assert!(page.contains("Takes the options of [`shoal service create`](#shoal-service-create), and these:"));
}

/// Appends the Markdown blocks for `command` and its subcommands. `path` is its full name, such as `shoal node ls`.
fn describe(command: &Command, path: &str, blocks: &mut Vec<String>, earlier: &mut Vec<OptionTable>) {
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
    blocks.extend(option_blocks(path, options.map(argument_row).collect(), earlier));

    let subcommands = || command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set());
    let path_of = |subcommand: &Command| format!("{path} {}", subcommand.get_name());
    let links = subcommands().map(|subcommand| {
        let link = format!("[`{}`](#{})", subcommand.get_name(), path_of(subcommand).replace(' ', "-"));
        (link, subcommand.get_about().map(|about| escape(&about.to_string())).unwrap_or_default())
    });
    blocks.extend(table("Command", links));
    for subcommand in subcommands() {
        describe(subcommand, &path_of(subcommand), blocks, earlier);
    }
}

/// Formats a command's options. If it has nearly all of an earlier table, it refers to that and lists the differences.
fn option_blocks(path: &str, mut rows: Vec<Row>, earlier: &mut Vec<OptionTable>) -> Vec<String> {
    let shared = |other: &OptionTable| other.rows.iter().filter(|row| rows.contains(row)).count();
    let is_repeated = |other: &&OptionTable| shared(other) >= SHARED_OPTIONS_MIN.max(other.rows.len() * 9 / 10);
    let Some(base) = earlier.iter().filter(is_repeated).max_by_key(|other| shared(other)) else {
        earlier.push(OptionTable { path: path.to_owned(), rows: rows.clone() });
        return Vec::from_iter(table("Option", rows.into_iter()));
    };
    let mut sentence = format!("Takes the options of [`{}`](#{})", base.path, base.path.replace(' ', "-"));
    let names = base.rows.iter().map(|(name, _)| name.as_str());
    let missing: Vec<&str> = names.filter(|name| rows.iter().all(|(own, _)| own != name)).collect();
    if !missing.is_empty() {
        sentence += &format!(" except {}", missing.join(", "));
    }
    rows.retain(|row| !base.rows.contains(row));
    sentence += if rows.is_empty() { "." } else { ", and these:" };
    std::iter::once(sentence).chain(table("Option", rows.into_iter())).collect()
}

/// Returns the syntax and the description of an option or a positional argument.
fn argument_row(arg: &Arg) -> Row {
    // Every boolean option is a switch once Docker's conventions are applied, even one that clap would give a value.
    let is_switch = arg.get_value_parser().type_id() == TypeId::of::<bool>();
    let name = match arg.get_long() {
        Some(long) if is_switch => format!("--{long}"),
        _ => arg.to_string(),
    };
    let short = arg.get_short().filter(|_| arg.get_long().is_some());
    let syntax = short.map_or_else(|| format!("`{name}`"), |short| format!("`-{short}, {name}`"));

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
fn table(heading: &str, rows: impl Iterator<Item = Row>) -> Option<String> {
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
