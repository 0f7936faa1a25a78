//! Rules that check one file at a time.

use super::Source;

/// A named check of a source file.
#[derive(Debug)]
pub struct Rule {
    /// The name used in `// tidy: allow NAME: reason`.
    pub name: &'static str,
    /// Returns the file's violations, or an empty list if it has none.
    pub check: fn(&Source) -> Vec<String>,
}

pub const RULES: &[Rule] = &[
    Rule {
        name: "head",
        check: check_module_doc,
    },
    Rule {
        name: "main-length",
        check: check_main_length,
    },
    Rule {
        name: "names",
        check: check_file_name,
    },
    Rule {
        name: "unbounded",
        check: check_unbounded_channels,
    },
    Rule {
        name: "remove-tree",
        check: check_recursive_removal,
    },
    Rule {
        name: "code-size",
        check: check_large_generics,
    },
    Rule {
        name: "sleep-in-test",
        check: check_sleep_in_test,
    },
    Rule {
        name: "debug-assert",
        check: check_debug_assertions,
    },
    Rule {
        name: "unfinished",
        check: check_unfinished_markers,
    },
    Rule {
        name: "reason",
        check: check_allow_reasons,
    },
];

/// Maximum lines in a program's `main.rs`, which should only wire modules together.
const MAIN_LINES_MAX: usize = 100;

fn check_module_doc(source: &Source) -> Vec<String> {
    let first_line = source
        .text
        .lines()
        .find(|line| !line.starts_with("#!"))
        .unwrap_or_default();
    if first_line.starts_with("//!") {
        Vec::new()
    } else {
        vec!["does not start with a //! comment that describes the module".to_owned()]
    }
}

fn check_main_length(source: &Source) -> Vec<String> {
    let lines = source.text.lines().count();
    if !source.path.ends_with("src/main.rs") || lines <= MAIN_LINES_MAX {
        return Vec::new();
    }
    vec![format!(
        "has {lines} lines; the limit for a main.rs is {MAIN_LINES_MAX}"
    )]
}

fn check_file_name(source: &Source) -> Vec<String> {
    let stem = source
        .path
        .file_stem()
        .and_then(|stem| stem.to_str())
        .unwrap_or_default();
    let is_vague = ["utils", "util", "common", "helpers", "helper", "misc"].contains(&stem);
    if is_vague {
        vec![format!("has the vague name {stem}; name it after what it contains")]
    } else {
        Vec::new()
    }
}

fn check_unbounded_channels(source: &Source) -> Vec<String> {
    lines_with(source, &["unbounded_channel("], "has an unbounded channel")
}

/// The function of this name in `std` and in Tokio also empties the mounts in a tree.
fn check_recursive_removal(source: &Source) -> Vec<String> {
    if source.is_test() || !source.without_tests().contains("remove_dir_all") {
        return Vec::new();
    }
    vec!["uses remove_dir_all, which crosses mounts; use shoal_fs::remove_tree".to_owned()]
}

/// Each use of these with a new type compiles about a hundred functions.
fn check_large_generics(source: &Source) -> Vec<String> {
    let is_exempt = ["tests", "support/spawn"]
        .iter()
        .any(|directory| source.path.starts_with(directory));
    if is_exempt || source.is_test() {
        return Vec::new();
    }
    let replacements = [
        ("tokio::spawn(", "shoal_spawn::spawn"),
        ("task::spawn_blocking", "shoal_spawn::spawn_blocking"),
    ];
    let used = replacements
        .iter()
        .filter(|(name, _)| source.without_tests().contains(name));
    used.map(|(name, replacement)| format!("uses {name}, which compiles slowly; use {replacement}"))
        .collect()
}

fn check_sleep_in_test(source: &Source) -> Vec<String> {
    if !source.is_test() && !source.text.contains("#[cfg(test)]") {
        return Vec::new();
    }
    let tests = if source.is_test() {
        source.text.as_str()
    } else {
        &source.text[source.without_tests().len()..]
    };
    if tests.contains("sleep(") {
        vec!["sleeps in a test; wait for the event instead".to_owned()]
    } else {
        Vec::new()
    }
}

fn check_debug_assertions(source: &Source) -> Vec<String> {
    let macros = ["debug_assert!", "debug_assert_eq!", "debug_assert_ne!"];
    lines_with(
        source,
        &macros,
        "has a debug assertion, which the tests do not compile; use assert!",
    )
}

fn check_unfinished_markers(source: &Source) -> Vec<String> {
    let marks = [
        concat!("todo", "!("),
        concat!("unimplemented", "!("),
        concat!("FIX", "ME"),
        concat!("TO", "DO"),
    ];
    lines_with(source, &marks, "contains a marker for unfinished work")
}

fn check_allow_reasons(source: &Source) -> Vec<String> {
    let lacks_reason = |line: &str| {
        let line = line.trim_start();
        (line.starts_with("#[allow(") || line.starts_with("#![allow("))
            && line.ends_with(")]")
            && !line.contains("reason")
    };
    let found = source.text.lines().enumerate().filter(|(_, line)| lacks_reason(line));
    found
        .map(|(number, _)| format!("line {}: allow attribute without a reason", number + 1))
        .collect()
}

fn lines_with(source: &Source, words: &[&str], message: &str) -> Vec<String> {
    let found = source
        .text
        .lines()
        .enumerate()
        .filter(|(_, line)| words.iter().any(|word| line.contains(word)));
    found
        .map(|(number, _)| format!("line {}: {message}", number + 1))
        .collect()
}
