//! `.dockerignore` files: which paths of a build context are left out.
//!
//! Unlike in `.gitignore`, every pattern starts at the context's root. A pattern that matches a directory also matches
//! its contents, `!` makes an exception, and the last matching pattern decides.

use crate::wildcard::{Pattern, PatternError};

/// Returns the patterns in a `.dockerignore` file, cleaned and relative. Exceptions keep their `!`.
#[must_use]
pub fn parse(text: &str) -> Vec<String> {
    let lines = text
        .trim_start_matches('\u{feff}')
        .lines()
        .filter(|line| !line.starts_with('#'));
    let pattern = |line: &str| match line.strip_prefix('!') {
        Some(exception) => format!("!{}", clean(exception.trim())),
        None => clean(line),
    };
    lines
        .map(str::trim)
        .filter(|line| !line.is_empty())
        .map(pattern)
        .collect()
}

/// Removes leading, trailing and repeated slashes, and resolves `.` and `..`.
fn clean(pattern: &str) -> String {
    let mut components = Vec::new();
    for component in pattern.split('/') {
        match component {
            "" | "." => {}
            ".." if components.last().is_some_and(|last| *last != "..") => drop(components.pop()),
            name => components.push(name),
        }
    }
    if components.is_empty() {
        ".".to_owned()
    } else {
        components.join("/")
    }
}

/// Decides which paths a list of patterns excludes. Paths are relative, with `/` between their components.
#[derive(Debug, Clone, Default)]
pub struct Matcher {
    rules: Vec<Rule>,
}

#[derive(Debug, Clone)]
struct Rule {
    pattern: Pattern,
    is_exception: bool,
}

impl Matcher {
    /// Compiles patterns such as those that [`parse`] returns.
    pub fn new(patterns: &[String]) -> Result<Self, PatternError> {
        let rule = |text: &String| {
            let exception = text.strip_prefix('!');
            Ok(Rule {
                pattern: Pattern::for_paths(&clean(exception.unwrap_or(text)))?,
                is_exception: exception.is_some(),
            })
        };
        Ok(Self {
            rules: patterns.iter().map(rule).collect::<Result<_, _>>()?,
        })
    }

    #[must_use]
    pub fn excludes(&self, path: &str) -> bool {
        let decisive = self
            .rules
            .iter()
            .rev()
            .find(|rule| rule.pattern.matches_path_or_parent(path));
        decisive.is_some_and(|rule| !rule.is_exception)
    }

    /// Returns whether an exception may include something inside an excluded directory, which must then be walked.
    #[must_use]
    pub fn has_exceptions_below(&self, directory: &str) -> bool {
        self.rules
            .iter()
            .any(|rule| rule.is_exception && rule.pattern.may_match_below(directory))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_are_trimmed_and_cleaned() {
        let text = "\u{feff}# comment\r\n /a/ \n\t\n! ./b//c \nd/../e\n #kept\n";
        assert_eq!(parse(text), ["a", "!b/c", "e", "#kept"]);
    }

    #[test]
    fn the_last_matching_pattern_decides() {
        let matcher = Matcher::new(&parse("*.md\n!README*.md\nREADME-old.md\ntarget\n!target/keep\n**/*.o")).unwrap();
        for path in [
            "a.md",
            "README-old.md",
            "target",
            "target/a/b",
            "target/keep/a.o",
            "a.o",
            "src/a.o",
        ] {
            assert!(matcher.excludes(path), "{path}");
        }
        for path in [
            "README.md",
            "docs/a.md",
            "src/target",
            "targets",
            "target/keep",
            "target/keep/a",
        ] {
            assert!(!matcher.excludes(path), "{path}");
        }
        assert!(matcher.has_exceptions_below("target"));
        assert!(!matcher.has_exceptions_below("target/debug"));
        assert!(Matcher::new(&parse("*\n!**/*.rs")).unwrap().has_exceptions_below("a/b"));
    }
}
