//! Measures the code that can reach a type's fields: the lines of its `impl` blocks, in all files of its crate.
//!
//! Spreading methods over files does not change this measure, and neither does removing comments or blank lines. It
//! falls only when a part of the type gets its own state.

use std::collections::BTreeMap;

use super::Source;

/// Returns the lines of code of each type outside tests, by crate directory and name, such as `node::Daemon`.
#[must_use]
pub fn object_sizes(sources: &[Source]) -> BTreeMap<String, usize> {
    let mut sizes = BTreeMap::new();
    for source in sources.iter().filter(|source| !source.is_test()) {
        let path = source.path.to_string_lossy();
        let Some((directory, _)) = path.split_once("/src/") else {
            continue;
        };
        let mut lines = source.without_tests().lines();
        while let Some(line) = lines.next() {
            let Some(name) = implemented_type(line) else { continue };
            // rustfmt puts the end of a top-level block on a line of its own.
            let body = lines.by_ref().take_while(|line| *line != "}").map(str::trim);
            let code = body.filter(|line| !line.is_empty() && !line.starts_with("//")).count();
            *sizes.entry(format!("{directory}::{name}")).or_default() += code;
        }
    }
    sizes
}

/// Returns the type's name if the line opens an `impl` block.
fn implemented_type(line: &str) -> Option<&str> {
    let rest = line.strip_prefix("impl")?;
    if !rest.starts_with([' ', '<']) || rest.ends_with('}') {
        return None;
    }
    let rest = rest.split_once(" for ").map_or(rest, |(_, implementor)| implementor);
    let rest = if rest.starts_with('<') {
        rest.split_once("> ")?.1
    } else {
        rest
    };
    rest.trim_start().split(['<', ' ']).next()?.rsplit("::").next()
}
