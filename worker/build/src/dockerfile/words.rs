//! Shell-like words in a Dockerfile: splitting, quote removal and the expansion of variables.

use std::collections::BTreeMap;
use std::ops::Range;
use std::str::Chars;

use shoal_syntax::wildcard::Pattern;

use crate::budget::Budget;
use crate::error::BuildError;
use crate::limits::{EXPANSION_BYTES_MAX, EXPANSION_DEPTH_MAX, PATTERN_BYTES_PER_BYTE};

/// Splits text at whitespace that is neither quoted nor escaped. The words keep their quotes.
pub(crate) fn word_ranges(text: &str, escape: char) -> Vec<Range<usize>> {
    let mut words = Vec::new();
    let mut start = None;
    let mut quote = None;
    let mut chars = text.char_indices();
    while let Some((index, char)) = chars.next() {
        if char.is_whitespace() && quote.is_none() {
            if let Some(start) = start.take() {
                words.push(start..index);
            }
            continue;
        }
        start.get_or_insert(index);
        if char == escape && quote != Some('\'') {
            chars.next();
        } else if quote == Some(char) {
            quote = None;
        } else if quote.is_none() && matches!(char, '"' | '\'') {
            quote = Some(char);
        }
    }
    if let Some(start) = start {
        words.push(start..text.len());
    }
    words
}

/// Removes one level of quotes from a word. Variables, and escapes of anything but a quote, are left for
/// [`Scope::expand`].
pub(super) fn unquote(word: &str, escape: char) -> String {
    let mut output = String::new();
    let mut quote = None;
    let mut chars = word.chars();
    while let Some(char) = chars.next() {
        if char == escape && quote != Some('\'') {
            let escaped = chars.next();
            if !matches!(escaped, Some('"' | '\'')) {
                output.push(escape);
            }
            output.extend(escaped);
        } else if quote == Some(char) {
            quote = None;
        } else if quote.is_none() && matches!(char, '"' | '\'') {
            quote = Some(char);
        } else {
            output.push(char);
        }
    }
    output
}

/// Escapes each quote, so that [`Scope::expand`] keeps it.
pub(super) fn escape_quotes(text: &str, escape: char) -> String {
    text.replace('"', &format!("{escape}\""))
        .replace('\'', &format!("{escape}'"))
}

/// The variables that an instruction sees, and the Dockerfile's escape character.
#[derive(Debug, Clone)]
pub(crate) struct Scope {
    pub(crate) escape: char,
    pub(crate) variables: BTreeMap<String, String>,
    /// Each expansion is charged to it.
    pub(crate) budget: Budget,
}

impl Scope {
    /// Creates a scope from build arguments and from `env`, whose entries have the form `NAME=value`. An argument hides
    /// the entry of the same name.
    pub(crate) fn new(escape: char, args: &BTreeMap<String, String>, env: &[String], budget: &Budget) -> Self {
        let pairs = env.iter().filter_map(|entry| entry.split_once('='));
        let mut variables: BTreeMap<_, _> = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        variables.extend(args.clone());
        Self {
            escape,
            variables,
            budget: budget.clone(),
        }
    }

    /// Expands variables and removes quotes and escapes. Whitespace is kept.
    pub(crate) fn expand(&self, text: &str) -> Result<String, BuildError> {
        Expander {
            scope: self,
            chars: text.chars(),
            escape: self.escape,
            has_quotes: true,
            depth: 0,
        }
        .run()
    }

    /// Expands the body of a here-document, in which quotes are ordinary characters.
    pub(crate) fn expand_heredoc(&self, text: &str) -> Result<String, BuildError> {
        Expander {
            scope: self,
            chars: text.chars(),
            escape: '\\',
            has_quotes: false,
            depth: 0,
        }
        .run()
    }

    pub(crate) fn split<'a>(&self, text: &'a str) -> impl Iterator<Item = &'a str> + use<'a> {
        word_ranges(text, self.escape).into_iter().map(|range| &text[range])
    }
}

struct Expander<'a> {
    scope: &'a Scope,
    chars: Chars<'a>,
    escape: char,
    /// Whether quotes have their shell meaning. In a here-document they do not.
    has_quotes: bool,
    /// The number of `${...}` that enclose the current position.
    depth: usize,
}

/// What happens to an escape character outside quotes.
#[derive(Clone, Copy, PartialEq)]
enum Escapes {
    Remove,
    /// It becomes the backslash of a wildcard pattern.
    Keep,
}

impl Expander<'_> {
    fn run(mut self) -> Result<String, BuildError> {
        let excerpt: String = self.chars.clone().take(80).collect();
        let expanded = self.until(None, Escapes::Remove);
        let expanded =
            expanded.map_err(|reason| BuildError::invalid(format!("failed to process {excerpt:?}: {reason}")))?;
        self.scope.budget.charge(expanded.len())?;
        Ok(expanded)
    }

    /// Expands the text before the delimiter `end`, and consumes the delimiter. With `None`, expands all that is left.
    fn until(&mut self, end: Option<char>, escapes: Escapes) -> Result<String, String> {
        let mut output = String::new();
        loop {
            match self.chars.next() {
                next if next == end => return Ok(output),
                None => return Err(format!("syntax error: missing '{}'", end.unwrap_or_default())),
                Some('$') => self.variable(&mut output)?,
                Some('\'') if self.has_quotes => {
                    let (quoted, rest) = self.chars.as_str().split_once('\'').ok_or_else(|| unclosed("single"))?;
                    output.push_str(quoted);
                    self.chars = rest.chars();
                }
                Some('"') if self.has_quotes => self.double_quoted(&mut output)?,
                Some(char) if char == self.escape => {
                    if escapes == Escapes::Keep {
                        output.push('\\');
                    }
                    if let Some(escaped) = self.chars.next() {
                        output.push(escaped);
                    }
                }
                Some(char) => output.push(char),
            }
        }
    }

    fn double_quoted(&mut self, output: &mut String) -> Result<(), String> {
        loop {
            match self.chars.next().ok_or_else(|| unclosed("double"))? {
                '"' => return Ok(()),
                '$' => self.variable(output)?,
                char if char == self.escape && self.chars.as_str().starts_with(['"', '$', self.escape]) => {
                    output.extend(self.chars.next());
                }
                char => output.push(char),
            }
        }
    }

    /// Expands what follows a dollar sign.
    fn variable(&mut self, output: &mut String) -> Result<(), String> {
        if self.eat("{") {
            self.depth += 1;
            if self.depth > EXPANSION_DEPTH_MAX {
                return Err(format!("substitutions are nested more than {EXPANSION_DEPTH_MAX} deep"));
            }
            output.push_str(&self.substitution()?);
            self.depth -= 1;
        } else {
            let name = self.name();
            if name.is_empty() {
                output.push('$');
            } else if let Some(value) = self.scope.variables.get(&name) {
                output.push_str(value);
            }
        }
        check_length(output)
    }

    /// Expands `${...}` after its opening brace.
    fn substitution(&mut self) -> Result<String, String> {
        let name = self.name();
        if name.is_empty() {
            return Err("syntax error: bad substitution".to_owned());
        }
        let value = self.scope.variables.get(&name).cloned();
        let operator = self.operator()?;
        if operator == "}" {
            return Ok(value.unwrap_or_default());
        }
        if operator.starts_with('/') {
            let pattern = self.pattern('/')?;
            let replacement = self.until(Some('}'), Escapes::Remove)?;
            return replace(&value.unwrap_or_default(), &pattern, &replacement, operator == "//");
        }
        if operator.starts_with(['#', '%']) {
            let pattern = self.pattern('}')?;
            return Ok(trim(&value.unwrap_or_default(), &pattern, operator).to_owned());
        }
        let word = self.until(Some('}'), Escapes::Remove)?;
        choose_value(&name, value, operator, word)
    }

    /// Reads the operator that follows the name in `${...}`, or the closing brace if there is none.
    fn operator(&mut self) -> Result<&'static str, String> {
        // The first match is consumed, so each operator comes before any that is a prefix of it.
        for operator in ["}", ":-", ":+", ":?", "-", "+", "?", "##", "#", "%%", "%", "//", "/"] {
            if self.eat(operator) {
                return Ok(operator);
            }
        }
        match self.chars.next() {
            Some(char) => Err(format!("unsupported modifier ({char}) in substitution")),
            None => Err("syntax error: missing '}'".to_owned()),
        }
    }

    /// Expands and compiles the pattern before the delimiter `end`, and consumes the delimiter.
    fn pattern(&mut self, end: char) -> Result<Pattern, String> {
        let text = self.until(Some(end), Escapes::Keep)?;
        self.scope
            .budget
            .charge(text.len() * PATTERN_BYTES_PER_BYTE)
            .map_err(|error| error.message)?;
        Ok(Pattern::for_text(&text))
    }

    /// Reads a variable's name. As in a shell, `$1x` is `${1}x`, and `$@` and the like are names too.
    fn name(&mut self) -> String {
        let text = self.chars.as_str();
        let length = match text.chars().next() {
            Some('@' | '*' | '#' | '?' | '-' | '$' | '!') => Some(1),
            Some('0'..='9') => text.find(|char: char| !char.is_ascii_digit()),
            _ => text.find(|char: char| !char.is_alphanumeric() && char != '_'),
        };
        let (name, rest) = text.split_at(length.unwrap_or(text.len()));
        self.chars = rest.chars();
        name.to_owned()
    }

    /// Consumes `prefix` if the remaining text begins with it, and returns whether it did.
    fn eat(&mut self, prefix: &str) -> bool {
        let Some(rest) = self.chars.as_str().strip_prefix(prefix) else {
            return false;
        };
        self.chars = rest.chars();
        true
    }
}

/// Evaluates `${name-word}` (a default), `${name+word}` (an alternative) or `${name?word}` (an error message). With a
/// colon, as in `${name:-word}`, an empty value counts as unset.
fn choose_value(name: &str, mut value: Option<String>, operator: &str, word: String) -> Result<String, String> {
    let is_empty = value.as_deref() == Some("");
    if is_empty && operator.starts_with(':') {
        value = None;
    }
    match operator {
        "-" | ":-" => Ok(value.unwrap_or(word)),
        "+" | ":+" => Ok(if value.is_some() { word } else { String::new() }),
        // `?` or `:?`.
        _ => match value {
            Some(value) => Ok(value),
            None if word.is_empty() => {
                let state = if is_empty { "empty" } else { "unset" };
                Err(format!("{name}: is not allowed to be {state}"))
            }
            None => Err(format!("{name}: {word}")),
        },
    }
}

/// Removes the shortest (`#`) or longest (`##`) matching prefix, or suffix (`%`, `%%`).
fn trim<'a>(value: &'a str, pattern: &Pattern, operator: &str) -> &'a str {
    if operator.starts_with('#') {
        let lengths = pattern.prefix_lengths(value);
        let length = if operator == "#" {
            lengths.first()
        } else {
            lengths.last()
        };
        return length.map_or(value, |&length| &value[length..]);
    }
    let mut suffix_starts =
        (0..=value.len()).filter(|start| value.get(*start..).is_some_and(|rest| pattern.matches(rest)));
    let start = if operator == "%" {
        suffix_starts.next_back()
    } else {
        suffix_starts.next()
    };
    start.map_or(value, |start| &value[..start])
}

/// Replaces the first or every longest match.
fn replace(mut value: &str, pattern: &Pattern, replacement: &str, all: bool) -> Result<String, String> {
    let mut output = String::new();
    while let Some(first) = value.chars().next() {
        let Some(length) = pattern.prefix_lengths(value).pop().filter(|length| *length > 0) else {
            output.push(first);
            value = &value[first.len_utf8()..];
            continue;
        };
        output.push_str(replacement);
        check_length(&output)?;
        value = &value[length..];
        if !all {
            break;
        }
    }
    Ok(output + value)
}

fn check_length(output: &str) -> Result<(), String> {
    if output.len() > EXPANSION_BYTES_MAX {
        return Err(format!("the result is longer than {EXPANSION_BYTES_MAX} bytes"));
    }
    Ok(())
}

fn unclosed(kind: &str) -> String {
    format!("unexpected end of statement while looking for matching {kind}-quote")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn scope(escape: char) -> Scope {
        let env = ["A=one".into(), "EMPTY=".into(), "FILE=src/lib.tar.gz".into()];
        Scope::new(escape, &BTreeMap::new(), &env, &Budget::default())
    }

    #[test]
    fn quotes_escapes_and_variables_are_processed() {
        for (text, expected) in [
            ("$A ${A}s $As", "one ones "),
            (r#"'$A \' "$A \" \$A \n" \$A"#, r#"$A \ one " $A \n $A"#),
            ("$ $/ a$", "$ $/ a$"),
            ("$1x$@", "x"),
            ("${NONE:-d} ${EMPTY:-d} ${EMPTY-d} ${A:-d}", "d d  one"),
            ("${NONE:+d} ${EMPTY:+d} ${EMPTY+d} ${A:+d}", "  d d"),
            ("${NONE:-${A:+'a }'}}", "a }"),
            ("${A:?} ${EMPTY?}", "one "),
            (
                "${FILE#*.} ${FILE##*.} ${FILE%.*} ${FILE%%.*} ${FILE#x}",
                "tar.gz gz src/lib.tar src/lib src/lib.tar.gz",
            ),
            (
                r"${FILE/./_} ${FILE//./_} ${FILE/*\//}",
                "src/lib_tar.gz src/lib_tar_gz lib.tar.gz",
            ),
        ] {
            assert_eq!(scope('\\').expand(text).unwrap(), expected, "{text}");
        }
        assert_eq!(scope('`').expand(r"c:\dir `$A").unwrap(), r"c:\dir $A");
        assert_eq!(scope('`').expand_heredoc("'$A' \"\\$A\n").unwrap(), "'one' \"$A\n");
    }

    #[test]
    fn malformed_words_are_refused() {
        for (text, reason) in [
            ("'a", "matching single-quote"),
            ("\"a", "matching double-quote"),
            ("${A", "missing '}'"),
            ("${A:-x", "missing '}'"),
            ("${}", "bad substitution"),
            ("${A^}", "unsupported modifier (^)"),
            ("${NONE?}", "NONE: is not allowed to be unset"),
            ("${EMPTY:?set it}", "EMPTY: set it"),
            (&"${A:-".repeat(100), "nested more than"),
        ] {
            let message = scope('\\').expand(text).unwrap_err().message;
            assert!(message.contains(reason), "{text}: {message}");
        }
        let large = Scope::new(
            '\\',
            &BTreeMap::from([("A".to_owned(), "a".repeat(EXPANSION_BYTES_MAX))]),
            &[],
            &Budget::default(),
        );
        assert!(large.expand("$A$A").unwrap_err().message.contains("longer than"));
    }

    #[test]
    fn words_end_at_unquoted_whitespace() {
        let words: Vec<&str> = scope('\\').split(r#" a="b c"  d=e\ f 'g\' "" "#).collect();
        assert_eq!(words, [r#"a="b c""#, r"d=e\ f", r"'g\'", r#""""#]);
    }

    proptest! {
        #[test]
        fn single_quotes_protect_any_text(text in "[^']*") {
            prop_assert_eq!(scope('\\').expand(&format!("'{text}'")).unwrap(), text);
        }
    }
}
