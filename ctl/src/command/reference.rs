//! Generates `docs/reference/cli.md`, an index of the commands, and checks that the committed file is current.
//! Run the test with `UPDATE_GOLDEN=1` to rewrite the file.

use clap::Command;

use super::definition;

const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/cli.md");
const UPDATE: &str = "UPDATE_GOLDEN=1 cargo test --workspace --bin shoal cli_reference";
const INTRODUCTION: &str = "\
# CLI reference

This page lists every `shoal` command. For the arguments and options of one, add `--help` or read its man page:

```sh
shoal service create --help
man shoal-service-create
```

`shoal --help` lists the options that select a daemon. As in the Docker CLI, an option without a value also accepts \
`=true` and `=false`. If an option that is not repeatable is given twice, the last value applies.

| Command | Purpose | Subcommands |
|---|---|---|
";

#[test]
fn cli_reference_is_current() {
    let mut page = format!("<!-- Generated from the help text in ctl/src. To update: {UPDATE} -->\n\n{INTRODUCTION}");
    for command in visible_subcommands(&definition()) {
        let purpose = command.get_about().unwrap();
        let names: Vec<String> = visible_subcommands(command)
            .map(|subcommand| format!("`{}`", subcommand.get_name()))
            .collect();
        page += &format!("| `{}` | {purpose} | {} |\n", command.get_name(), names.join(", "));
    }
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(PATH, &page).unwrap();
    }
    let committed = std::fs::read_to_string(PATH).unwrap();
    assert!(
        committed == page,
        "docs/reference/cli.md is out of date; run `{UPDATE}`"
    );
}

/// The help is the only reference for options, so it must be complete and exact.
#[test]
fn the_help_describes_every_option_and_shows_no_value_for_a_switch() {
    let mut root = definition();
    root.build();
    let mut commands = vec![&root];
    while let Some(command) = commands.pop() {
        let name = command.get_name();
        assert!(command.get_about().is_some(), "{name} has no description");
        for option in command
            .get_arguments()
            .filter(|arg| !arg.is_positional() && !arg.is_hide_set())
        {
            assert!(option.get_help().is_some(), "{option} of {name} has no description");
        }
        commands.extend(visible_subcommands(command));
    }
    let help = root.find_subcommand_mut("run").unwrap().render_help().to_string();
    assert!(help.contains("-t, --tty") && !help.contains("<TTY>"), "{help}");
}

fn visible_subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set())
}
