//! Wildcard patterns, as in `.dockerignore` files, the sources of `COPY` and the `${name#pattern}` expansions.
//!
//! A pattern is matched as a nondeterministic automaton, so the time is at most the product of the two lengths.

use std::str::Chars;

/// A malformed pattern. The message begins with the same words as Go's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("syntax error in pattern {0:?}: close each [ with ], and write [[] to match a bracket")]
pub struct PatternError(pub String);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pattern {
    tokens: Vec<Token>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Token {
    One(Set),
    /// Zero or more characters.
    Many(Set),
    /// Makes the next two tokens optional. `**/` needs this, because it also matches no directory at all.
    SkipTwo,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Set {
    Literal(char),
    Any,
    NotSlash,
    Class { negated: bool, ranges: Vec<(char, char)> },
}

impl Pattern {
    /// Parses a pattern for paths: Go's `filepath.Match` syntax (`*`, `?`, `[a-z]`, `[^a-z]`, `\`), in which wildcards
    /// do not match `/`, and `**` for any number of directories.
    pub fn for_paths(text: &str) -> Result<Self, PatternError> {
        let malformed = || PatternError(text.to_owned());
        let mut tokens = Vec::new();
        let mut chars = text.chars();
        while let Some(next) = chars.next() {
            match next {
                '*' if eat(&mut chars, '*') => {
                    if eat(&mut chars, '/') {
                        tokens.extend([Token::SkipTwo, Token::Many(Set::Any), Token::One(Set::Literal('/'))]);
                    } else {
                        tokens.push(Token::Many(Set::Any));
                    }
                }
                '*' => tokens.push(Token::Many(Set::NotSlash)),
                '?' => tokens.push(Token::One(Set::NotSlash)),
                '[' => tokens.push(Token::One(class(&mut chars).ok_or_else(malformed)?)),
                '\\' => tokens.push(Token::One(Set::Literal(chars.next().ok_or_else(malformed)?))),
                literal => tokens.push(Token::One(Set::Literal(literal))),
            }
        }
        Ok(Self { tokens })
    }

    /// Parses a pattern for any text. Only `*`, `?` and `\` are special, and the wildcards also match `/`.
    #[must_use]
    pub fn for_text(text: &str) -> Self {
        let mut tokens = Vec::new();
        let mut chars = text.chars();
        while let Some(next) = chars.next() {
            tokens.push(match next {
                '*' => Token::Many(Set::Any),
                '?' => Token::One(Set::Any),
                '\\' => Token::One(Set::Literal(chars.next().unwrap_or('\\'))),
                literal => Token::One(Set::Literal(literal)),
            });
        }
        Self { tokens }
    }

    /// Returns whether the pattern matches all of `text`.
    #[must_use]
    pub fn matches(&self, text: &str) -> bool {
        self.prefix_lengths(text).last() == Some(&text.len())
    }

    /// Returns whether the pattern matches the path or one of its parent directories.
    #[must_use]
    pub fn matches_path_or_parent(&self, path: &str) -> bool {
        let ends_component = |length: &usize| *length == path.len() || path[*length..].starts_with('/');
        self.prefix_lengths(path).iter().any(ends_component)
    }

    /// Returns whether the pattern could match a path inside `directory`.
    #[must_use]
    pub fn may_match_below(&self, directory: &str) -> bool {
        self.run(&format!("{directory}/"), |_| {})
    }

    /// Returns the lengths in bytes of the prefixes of `text` that the pattern matches, in ascending order.
    #[must_use]
    pub fn prefix_lengths(&self, text: &str) -> Vec<usize> {
        let mut lengths = Vec::new();
        self.run(text, |length| lengths.push(length));
        lengths
    }

    /// Runs the automaton, and calls `matched` with the length of each matching prefix. Returns whether any state is
    /// still active at the end of the text, which means that the text or a continuation of it may match.
    ///
    /// State `n` is active if token `n` may come next. The state after the last token means a match.
    fn run(&self, text: &str, mut matched: impl FnMut(usize)) -> bool {
        let end = self.tokens.len();
        let mut active = vec![false; end + 1];
        let mut next = vec![false; end + 1];
        active[0] = true;
        let mut chars = text.chars();
        loop {
            // `Many` and `SkipTwo` can be passed without consuming a character. Such transitions only lead forward, so
            // one pass finds them all.
            for (state, token) in self.tokens.iter().enumerate() {
                if active[state] && !matches!(token, Token::One(_)) {
                    active[state + 1] = true;
                    if *token == Token::SkipTwo {
                        active[state + 3] = true;
                    }
                }
            }
            if active[end] {
                matched(text.len() - chars.as_str().len());
            }
            let Some(char) = chars.next() else { return true };
            next.fill(false);
            for (state, token) in self.tokens.iter().enumerate().filter(|(state, _)| active[*state]) {
                match token {
                    Token::One(set) if set.contains(char) => next[state + 1] = true,
                    Token::Many(set) if set.contains(char) => next[state] = true,
                    _ => {}
                }
            }
            if !next.contains(&true) {
                return false;
            }
            std::mem::swap(&mut active, &mut next);
        }
    }
}

/// Returns whether a path has characters with a special meaning in [`Pattern::for_paths`].
#[must_use]
pub fn has_wildcards(path: &str) -> bool {
    path.contains(['*', '?', '['])
}

impl Set {
    fn contains(&self, char: char) -> bool {
        match self {
            Self::Literal(literal) => *literal == char,
            Self::Any => true,
            Self::NotSlash => char != '/',
            Self::Class { negated, ranges } => {
                if char == '/' {
                    return false;
                }
                let is_in_range = ranges.iter().any(|(low, high)| (*low..=*high).contains(&char));
                if *negated { !is_in_range } else { is_in_range }
            }
        }
    }
}

/// Parses a character class after its opening bracket.
fn class(chars: &mut Chars<'_>) -> Option<Set> {
    let negated = eat(chars, '^');
    let mut ranges = Vec::new();
    // A class needs at least one range, so `[]` is malformed.
    while ranges.is_empty() || !eat(chars, ']') {
        let low = class_member(chars)?;
        let high = if eat(chars, '-') { class_member(chars)? } else { low };
        ranges.push((low, high));
    }
    Some(Set::Class { negated, ranges })
}

/// Consumes one character of a class, which may be escaped. Returns `None` for `]` and at the end of the pattern.
fn class_member(chars: &mut Chars<'_>) -> Option<char> {
    match chars.next()? {
        '\\' => chars.next(),
        ']' => None,
        other => Some(other),
    }
}

/// Consumes the next character if it is `expected`, and returns whether it was.
fn eat(chars: &mut Chars<'_>, expected: char) -> bool {
    chars.as_str().starts_with(expected) && chars.next().is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_wildcards_stay_within_a_component_except_two_stars() {
        for (pattern, matching, other) in [
            ("*.go", &["a.go", ".go"][..], &["a/b.go", "a.goo"][..]),
            ("a?c", &["abc", "aäc"], &["a/c", "ac"]),
            ("**/b", &["b", "a/b", "a/a/b"], &["ab", "a/ab", "b/a"]),
            ("a/**/b", &["a/b", "a/x/y/b"], &["ab", "a/xb"]),
            ("a/**", &["a/b", "a/b/c"], &["a", "ab"]),
            ("**.md", &["a.md", "a/b.md"], &["a.mdx"]),
            ("[a-cx]1", &["b1", "x1"], &["d1", "-1"]),
            ("[^a]", &["b"], &["a", "/"]),
            (r"[[]\*{a,b}", &["[*{a,b}"], &["[xa"]),
        ] {
            let parsed = Pattern::for_paths(pattern).unwrap();
            assert!(matching.iter().all(|path| parsed.matches(path)), "{pattern}");
            assert!(!other.iter().any(|path| parsed.matches(path)), "{pattern}");
        }
        for malformed in ["[", "[]", "[a", "[a-]", "a\\"] {
            assert_eq!(Pattern::for_paths(malformed), Err(PatternError(malformed.to_owned())));
        }
    }

    #[test]
    fn text_patterns_report_every_matching_prefix() {
        assert_eq!(Pattern::for_text("*/").prefix_lengths("a/b/c"), [2, 4]);
        assert_eq!(Pattern::for_text(r"[\*").prefix_lengths("[*x"), [2]);
        assert_eq!(Pattern::for_text("").prefix_lengths("a"), [0]);
    }

    #[test]
    fn many_stars_do_not_backtrack() {
        assert!(
            !Pattern::for_paths(&format!("{}b", "*a".repeat(50)))
                .unwrap()
                .matches(&"a".repeat(500))
        );
    }
}
