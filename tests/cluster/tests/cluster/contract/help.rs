//! Records the commands, aliases and flags of the three programs from their help text.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use shoal_cluster_tests::run;

use super::facts::{self, Facts};
use super::recording::Recording;

pub(super) fn record(programs: &Path) -> Recording {
    let mut recording = Recording::new();
    for program in ["shoal", "shoald", "shoal-runtime"] {
        walk(programs, &[program], &mut recording);
    }
    recording
}

/// Records the command `words` and all its subcommands.
fn walk(programs: &Path, words: &[&str], recording: &mut Recording) {
    let output = run(
        Command::new(programs.join(words[0])).args(&words[1..]).arg("--help"),
        Duration::from_secs(60),
    );
    let (facts, subcommands) = parse(output.ok());
    recording.push((format!("{} --help", words.join(" ")), facts));
    for subcommand in subcommands.into_iter().filter(|name| *name != "help") {
        walk(programs, &[words, &[subcommand]].concat(), recording);
    }
}

/// Returns the facts in a help text, and the subcommands that it lists.
fn parse(help: &str) -> (Facts, Vec<&str>) {
    let mut facts = Facts::new();
    let mut subcommands = Vec::new();
    let mut heading = "";
    for line in help.lines().filter(|line| !line.is_empty()) {
        let entry = line.trim_start();
        let indent = line.len() - entry.len();
        let syntax = entry.split("  ").next().unwrap_or_default();
        if indent == 0 {
            heading = line;
        } else if indent == 2 && heading.ends_with("Commands:") {
            subcommands.push(syntax);
            let aliases = entry.split_once("[alias").map_or("", |(_, rest)| rest);
            let aliases = aliases.split([' ', ',', ']']).skip(1).filter(|alias| !alias.is_empty());
            for name in aliases.chain([syntax]) {
                facts::add(&mut facts, &format!("commands/{name}"), syntax);
            }
        } else if indent <= 6 && entry.starts_with('-') {
            add_flag(&mut facts, syntax);
        }
    }
    (facts, subcommands)
}

/// Adds a flag such as `-n, --name <string>`.
fn add_flag(facts: &mut Facts, syntax: &str) {
    let kind = match syntax.find(['[', '<']).map(|start| &syntax[start..]) {
        None => "switch",
        // Like a switch, it does not consume the next argument.
        Some(value) if value.starts_with("[=") => "switch",
        Some(_) => "value",
    };
    let names: Vec<&str> = syntax
        .split([' ', ',', '[', '.'])
        .filter(|word| word.starts_with('-'))
        .collect();
    let (name, short) = names.split_last().expect("a flag has a name");
    facts::add(facts, &format!("flags/{name}"), kind);
    for short in short {
        facts::add(facts, &format!("flags/{short}"), name);
    }
}

#[test]
fn commands_aliases_and_flags_are_parsed() {
    let help = "Usage: x\n\nCommands:\n  ls  List [aliases: list, ps]\n\nOptions:\n  -n, --name <string>  A name\n      \
                --tls[=<TLS>]  Use <TLS>\n  -q\n          - a description\n";
    let (facts, subcommands) = parse(help);
    assert_eq!(subcommands, ["ls"]);
    let expected =
        "x\n  commands/\tlist=ls\tls=ls\tps=ls\n  flags/\t--name=value\t--tls=switch\t-n=--name\t-q=switch\n";
    assert_eq!(super::recording::format(&vec![("x".to_owned(), facts)]), expected);
}
