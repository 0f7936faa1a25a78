//! Finds the paths by which a source file names other modules of its crate.

/// Returns every path in `text` that starts with `crate::` or `super::`, as segments from the crate's root. `module` is
/// the file's own path. Grouped imports are expanded, and comments are skipped.
#[must_use]
pub fn crate_paths(module: &[&str], text: &str) -> Vec<Vec<String>> {
    let lines: Vec<&str> = text
        .lines()
        .filter(|line| !line.trim_start().starts_with("//"))
        .collect();
    let code = lines.join("\n");
    let tokens = tokens(&code);
    let mut rest = tokens.as_slice();
    let mut paths = Vec::new();
    while !rest.is_empty() {
        rest = match rest {
            ["crate" | "super", ":", ":", ..] => read_tree(rest, module.to_vec(), &mut paths),
            _ => &rest[1..],
        };
    }
    paths
}

/// Splits code into words and single punctuation marks.
fn tokens(code: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    let mut word_start = 0;
    for (at, mark) in code.match_indices(|letter: char| !letter.is_alphanumeric() && letter != '_') {
        tokens.extend([&code[word_start..at], mark]);
        word_start = at + mark.len();
    }
    tokens.push(&code[word_start..]);
    tokens.retain(|token| !token.trim().is_empty());
    tokens
}

/// Reads one path or group of paths that continues `path`. Returns the tokens after it.
fn read_tree<'a>(mut rest: &'a [&'a str], mut path: Vec<&'a str>, paths: &mut Vec<Vec<String>>) -> &'a [&'a str] {
    while let [token, after @ ..] = rest {
        rest = after;
        match *token {
            "{" => return read_group(rest, &path, paths),
            "crate" => path.clear(),
            "super" => path.truncate(path.len().saturating_sub(1)),
            "self" => {}
            name => path.push(name),
        }
        let [":", ":", after @ ..] = rest else { break };
        rest = after;
    }
    paths.push(path.into_iter().map(str::to_owned).collect());
    rest
}

/// Reads the members of a group up to its closing brace.
fn read_group<'a>(mut rest: &'a [&'a str], path: &[&'a str], paths: &mut Vec<Vec<String>>) -> &'a [&'a str] {
    loop {
        rest = match rest {
            [] => return rest,
            ["}", after @ ..] => return after,
            [",", after @ ..] | ["as", _, after @ ..] => after,
            _ => read_tree(rest, path.to_vec(), paths),
        };
    }
}
