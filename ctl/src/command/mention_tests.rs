//! Checks every `shoal ...` command in the repository's Markdown files, Rust source and dashboard against the command
//! definition, so that neither the manual nor a message advises a subcommand or a flag that does not exist.
//!
//! Values, placeholders and missing arguments are not checked. Tests are skipped, because they run wrong commands on
//! purpose.

use std::fs;
use std::path::{Path, PathBuf};

use clap::{Arg, Command};

use super::definition;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

#[test]
fn every_command_in_the_manual_and_in_messages_exists() {
    let root = built_definition();
    let mut files = Vec::new();
    find_files(Path::new(ROOT), &mut files);
    let mut problems = Vec::new();
    let mut count = 0;
    for file in &files {
        let name = file.strip_prefix(ROOT).unwrap().to_string_lossy();
        let is_markdown = name.ends_with(".md");
        let is_test = name.contains("tests/") || name.ends_with("tests.rs");
        let is_source = name.ends_with(".rs") || name.starts_with("ctl/ui/page/");
        if is_markdown || (is_source && !is_test) {
            let text = fs::read_to_string(file).unwrap();
            let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
            for (line, words) in mentions(&root, text, is_markdown) {
                count += 1;
                if let Err(problem) = check(&root, &words) {
                    problems.push(format!("{name}:{line}: {problem} in `shoal {}`", words.join(" ")));
                }
            }
        }
    }
    assert!(problems.is_empty(), "\n{}\n", problems.join("\n"));
    assert!(count > 500, "only {count} commands were found");
}

#[test]
fn only_unknown_subcommands_and_flags_are_reported() {
    let root = built_definition();
    let problems = |text: &str, is_markdown| -> Vec<String> {
        mentions(&root, text, is_markdown)
            .iter()
            .filter_map(|(_, words)| check(&root, words).err())
            .collect()
    };
    for (text, problem) in [
        ("Run `shoal secret renew NAME FILE`.", "unknown command renew"),
        ("```sh\nshoal deploy\n```", "unknown command deploy"),
        (
            "```sh\n$ sudo shoal -H ssh://a node ls --wide | head\n```",
            "unknown flag --wide",
        ),
        (
            "```sh\nshoal service create -e 'A=b c' \\\n  --replica=2 nginx\n```",
            "unknown flag --replica",
        ),
        ("```sh\nshoal rm $(shoal ps -aZ)\n```", "unknown flag -Z"),
        ("Text:\n\n    shoal --context a stack up --all\n", "unknown flag --all"),
        ("`shoal node ls|lost`", "unknown command lost"),
    ] {
        assert_eq!(problems(text, true), [problem], "{text}");
    }
    assert_eq!(
        problems(r#"format!("then run shoal node drain {node}")"#, false),
        ["unknown command drain"]
    );
    let valid = "`shoal service`, `shoal COMMAND --any`, `shoal run -it alpine ls --color`, `shoal logs -n5 web` --no, \
        `shoal audit --limit 3`, `shoal service update --update-* {name}`, `shoal ps | grep -Z`, and shoal is a client";
    assert_eq!(problems(valid, true), [""; 0]);
}

fn built_definition() -> Command {
    let mut root = definition();
    root.build();
    root
}

fn find_files(directory: &Path, files: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
        if ["target", "node_modules", "vendor", ".git"]
            .iter()
            .any(|name| entry.file_name() == *name)
        {
            continue;
        }
        if entry.file_type().unwrap().is_dir() {
            find_files(&entry.path(), files);
        } else {
            files.push(entry.path());
        }
    }
}

/// Returns the line and the arguments of each command in `text`. In a sentence, `shoal` starts a command only if a known
/// subcommand follows.
fn mentions(root: &Command, text: &str, is_markdown: bool) -> Vec<(usize, Vec<String>)> {
    let mut found = Vec::new();
    for (start, program) in text.match_indices("shoal ") {
        let before = &text[..start];
        let is_inside_word = before.ends_with(|last: char| last.is_alphanumeric() || "-_./=:@".contains(last));
        let is_byte_string = before.ends_with("b\"");
        if is_inside_word || is_byte_string {
            continue;
        }
        let line_before = before.rsplit('\n').next().unwrap();
        let is_fenced = before.matches("```").count() % 2 == 1;
        let in_code_block = is_markdown && (is_fenced || line_before.starts_with("    "));
        let line_before = line_before.trim();
        let starts_shell_command = line_before.is_empty()
            || ["$", "|", "&&", ";", "sudo"]
                .iter()
                .any(|prefix| line_before.ends_with(prefix));
        let is_quoted = before.ends_with(['`', '\'']) || before.ends_with("$(");
        let words = split_words(&text[start + program.len()..]);
        let is_known = words.first().is_some_and(|word| root.find_subcommand(word).is_some());
        if is_known || is_quoted || (in_code_block && starts_shell_command) {
            found.push((before.matches('\n').count() + 1, words));
        }
    }
    found
}

/// Splits the command at the start of `text` into words, without the content of quotes and of `$(...)`. The command ends
/// with its line, its code span, its string literal or its clause, or at a shell operator.
fn split_words(text: &str) -> Vec<String> {
    let mut line = String::new();
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        match character {
            '\\' => match characters.next() {
                Some('\n') => line.push(' '),
                Some('"') => {
                    characters.find(|next| matches!(next, '"' | '\n'));
                    line.push_str("VALUE");
                }
                _ => break,
            },
            '"' | '\'' if line.ends_with([' ', '=']) => {
                characters.find(|next| *next == character || *next == '\n');
                line.push_str("VALUE");
            }
            '(' if line.ends_with('$') => {
                characters.find(|next| matches!(next, ')' | '\n'));
            }
            '\n' | '`' | '"' | '\'' | '(' | ')' | ';' => break,
            '[' | ']' => {}
            _ => line.push(character),
        }
    }
    let mut words = Vec::new();
    for word in line.split_whitespace() {
        if ["|", "||", "&", "&&", "#", "<", "--"].contains(&word) || word.starts_with('>') || word.starts_with("2>") {
            break;
        }
        if let Some(last) = word.strip_suffix([',', '.', ':'])
            && last.ends_with(char::is_alphanumeric)
        {
            words.push(last.to_owned());
            break;
        }
        words.push(word.to_owned());
    }
    words
}

/// Fails if `words` have a subcommand or a flag that `command` lacks.
fn check(command: &Command, words: &[String]) -> Result<(), String> {
    let mut positionals = command.get_positionals();
    let mut words = words.iter();
    while let Some(word) = words.next() {
        if word.starts_with('-') && word != "-" {
            if check_flag(command, word)? {
                words.next();
            }
        } else if command.has_subcommands() {
            if is_placeholder(word) {
                break;
            }
            // The manual writes alternatives as `ls|rm`.
            return word
                .split('|')
                .try_for_each(|name| match command.find_subcommand(name) {
                    Some(subcommand) => check(subcommand, words.as_slice()),
                    None => Err(format!("unknown command {name}")),
                });
        } else if positionals.next().is_some_and(Arg::is_trailing_var_arg_set) {
            // The remaining words are a container's command.
            break;
        }
    }
    Ok(())
}

/// Fails if `command` lacks a flag in `word`. Returns whether the next word is the flag's value.
fn check_flag(command: &Command, word: &str) -> Result<bool, String> {
    let needs_value = |flag: &Arg| flag.get_num_args().is_some_and(|count| count.min_values() > 0);
    if let Some(long) = word.strip_prefix("--") {
        let name = long.split('=').next().unwrap();
        if is_placeholder(name) {
            return Ok(false);
        }
        let has_name =
            |flag: &&Arg| flag.get_long() == Some(name) || flag.get_all_aliases().unwrap_or_default().contains(&name);
        let flag = command
            .get_arguments()
            .find(has_name)
            .ok_or(format!("unknown flag --{name}"))?;
        return Ok(needs_value(flag) && name == long);
    }
    for (position, letter) in word.char_indices().skip(1).take_while(|(_, letter)| *letter != '=') {
        let flag = command.get_arguments().find(|flag| flag.get_short() == Some(letter));
        if needs_value(flag.ok_or(format!("unknown flag -{letter}"))?) {
            return Ok(position + 1 == word.len());
        }
    }
    Ok(false)
}

/// Recognizes `NAME`, `<name>`, `{name}`, `$name`, `update-*` and `...`.
fn is_placeholder(word: &str) -> bool {
    word.contains(['<', '{', '$', '*', '…']) || !word.contains(char::is_lowercase)
}
