//! Splits a template into text and actions, and each action into tokens.
//!
//! The syntax is Go's `text/template`. It differs slightly by [`Dialect`]: the format dialect is that of the client's
//! `--format`, and the task dialect is that of service specs, secrets and configs.

use std::str::CharIndices;

use crate::tree::Literal;
use crate::{Dialect, Error};

#[derive(Debug)]
pub(crate) enum Part {
    Text(String),
    Action(Action),
}

/// The content between `{{` and `}}`.
#[derive(Debug)]
pub(crate) struct Action {
    /// The start of the source text, for error messages.
    pub(crate) text: String,
    pub(crate) tokens: Vec<Token>,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Token {
    Literal(Literal),
    /// A keyword or a function name.
    Word(String),
    /// `.Name` without the dot; empty for the dot itself. `joined` means that no space precedes it.
    Field {
        name: String,
        joined: bool,
    },
    /// `$name` without the `$`; empty for `$` itself.
    Variable(String),
    Open,
    Close,
    Pipe,
    Comma,
    Declare,
    Assign,
}

/// Splits a template, applies its trim markers and drops its comments.
pub(crate) fn parts(mut text: &str, dialect: Dialect) -> Result<Vec<Part>, Error> {
    let mut parts = Vec::new();
    let mut previous_action_trims = false;
    while let Some(at) = text.find("{{") {
        let rest = &text[at + 2..];
        let end = end_of_action(rest)?;
        let (action, trims) = without_trim_markers(&rest[..end], dialect);
        let mut leading_text = &text[..at];
        if previous_action_trims {
            leading_text = leading_text.trim_start();
        }
        if trims.before {
            leading_text = leading_text.trim_end();
        }
        parts.push(Part::Text(leading_text.to_owned()));
        if !is_comment(action) {
            parts.push(Part::Action(Action {
                text: excerpt(action),
                tokens: tokens(action, dialect)?,
            }));
        }
        previous_action_trims = trims.after;
        text = &rest[end + 2..];
    }
    let trailing_text = if previous_action_trims { text.trim_start() } else { text };
    parts.push(Part::Text(trailing_text.to_owned()));
    parts.retain(|part| !matches!(part, Part::Text(text) if text.is_empty()));
    Ok(parts)
}

/// Finds the first `}}` that is not inside a string or a comment.
fn end_of_action(action: &str) -> Result<usize, Error> {
    if is_comment(action.strip_prefix('-').unwrap_or(action).trim_start()) {
        let unclosed = || Error::Unclosed {
            action: excerpt(action),
            in_string: false,
        };
        let comment_end = action.find("*/").ok_or_else(unclosed)?;
        let distance = action[comment_end..].find("}}").ok_or_else(unclosed)?;
        return Ok(comment_end + distance);
    }
    let mut quote = None;
    let mut escaped = false;
    for (at, char) in action.char_indices() {
        match quote {
            Some('"') if escaped => escaped = false,
            Some('"') if char == '\\' => escaped = true,
            Some(open) if open == char => quote = None,
            Some(_) => {}
            None if char == '"' || char == '`' => quote = Some(char),
            None if action[at..].starts_with("}}") => return Ok(at),
            None => {}
        }
    }
    Err(Error::Unclosed {
        action: excerpt(action),
        in_string: quote.is_some(),
    })
}

/// The sides of an action on which white space is trimmed.
struct TrimMarkers {
    before: bool,
    after: bool,
}

/// Separates an action's content from its trim markers.
///
/// A trim marker is the `-` in `{{- ` and ` -}}`. The white space distinguishes it from the sign in `{{-3}}`.
fn without_trim_markers(action: &str, dialect: Dialect) -> (&str, TrimMarkers) {
    let after_start_marker = action
        .strip_prefix('-')
        .filter(|rest| rest.starts_with(char::is_whitespace));
    let rest = after_start_marker.unwrap_or(action);
    // The format dialect also accepts a marker directly after a comment's `*/`.
    let may_precede_marker = |char: char| char.is_whitespace() || (char == '/' && dialect == Dialect::Format);
    let before_end_marker = rest.strip_suffix('-').filter(|rest| rest.ends_with(may_precede_marker));
    let content = before_end_marker.unwrap_or(rest).trim();
    let markers = TrimMarkers {
        before: after_start_marker.is_some(),
        after: before_end_marker.is_some(),
    };
    (content, markers)
}

fn is_comment(action: &str) -> bool {
    action.starts_with("/*")
}

/// Shortens text from a template so that it fits in an error message.
#[must_use]
pub fn excerpt(text: &str) -> String {
    text.chars().take(QUOTED_CHARS_MAX).collect()
}

fn tokens(action: &str, dialect: Dialect) -> Result<Vec<Token>, Error> {
    let syntax = || Error::Syntax {
        action: excerpt(action),
    };
    let mut tokens = Vec::new();
    let mut rest = action;
    let mut joined = false;
    while let Some(first) = rest.chars().next() {
        let after = &rest[first.len_utf8()..];
        if first.is_whitespace() {
            rest = after;
            joined = false;
            continue;
        }
        let (token, remaining) = match first {
            '(' => (Token::Open, after),
            ')' => (Token::Close, after),
            '|' => (Token::Pipe, after),
            ',' => (Token::Comma, after),
            '=' => (Token::Assign, after),
            ':' => (Token::Declare, after.strip_prefix('=').ok_or_else(syntax)?),
            '"' => quoted(after, dialect).ok_or_else(syntax)?,
            '`' => {
                let (text, remaining) = after.split_once('`').ok_or_else(syntax)?;
                (Token::Literal(Literal::Text(text.to_owned())), remaining)
            }
            '.' => {
                let (name, remaining) = word(after);
                (
                    Token::Field {
                        name: name.to_owned(),
                        joined,
                    },
                    remaining,
                )
            }
            '$' => {
                let (name, remaining) = word(after);
                (Token::Variable(name.to_owned()), remaining)
            }
            '-' | '+' | '0'..='9' => number(rest, dialect).ok_or_else(syntax)?,
            _ if is_word_char(first) => match word(rest) {
                (name @ ("true" | "false"), remaining) => (Token::Literal(Literal::Bool(name == "true")), remaining),
                ("nil", remaining) if dialect == Dialect::Format => (Token::Literal(Literal::Nil), remaining),
                (name, remaining) => (Token::Word(name.to_owned()), remaining),
            },
            _ => return Err(syntax()),
        };
        tokens.push(token);
        rest = remaining;
        joined = true;
    }
    Ok(tokens)
}

fn is_word_char(char: char) -> bool {
    char.is_alphanumeric() || char == '_'
}

/// Splits `text` after its leading identifier.
fn word(text: &str) -> (&str, &str) {
    text.split_at(text.find(|char| !is_word_char(char)).unwrap_or(text.len()))
}

/// Reads a number from `text`, which starts with a sign or a digit, and returns it with the remaining text.
fn number(text: &str, dialect: Dialect) -> Option<(Token, &str)> {
    let has_floats = dialect == Dialect::Format;
    let remaining = text[1..].trim_start_matches(|char| is_word_char(char) || (has_floats && char == '.'));
    let digits = text[..text.len() - remaining.len()].replace('_', "");
    if let Ok(integer) = digits.parse() {
        return Some((Token::Literal(Literal::Integer(integer)), remaining));
    }
    let float: f64 = digits.parse().ok()?;
    if !has_floats || !float.is_finite() {
        return None;
    }
    Some((Token::Literal(Literal::Float(float)), remaining))
}

/// Reads a string that starts after its opening quote, and returns it with the remaining text.
fn quoted(text: &str, dialect: Dialect) -> Option<(Token, &str)> {
    let mut value = String::new();
    let mut chars = text.char_indices();
    while let Some((at, char)) = chars.next() {
        match char {
            '"' => return Some((Token::Literal(Literal::Text(value)), &text[at + 1..])),
            '\\' => value.push(unescape(&mut chars, dialect)?),
            other => value.push(other),
        }
    }
    None
}

/// Consumes an escape sequence after its backslash, and returns the character that it stands for.
fn unescape(chars: &mut CharIndices<'_>, dialect: Dialect) -> Option<char> {
    let (_, escaped) = chars.next()?;
    match escaped {
        'n' => Some('\n'),
        't' => Some('\t'),
        'r' => Some('\r'),
        // The format dialect has no other escapes, and drops the backslash.
        _ if dialect == Dialect::Format => Some(escaped),
        'x' => hex_code_point(chars, 2),
        'u' => hex_code_point(chars, 4),
        'U' => hex_code_point(chars, 8),
        '"' | '\\' | '\'' => Some(escaped),
        _ => None,
    }
}

/// Consumes `digit_count` hexadecimal digits, and returns the character with that code point.
fn hex_code_point(chars: &mut CharIndices<'_>, digit_count: usize) -> Option<char> {
    let mut digits = String::new();
    for _ in 0..digit_count {
        let (_, digit) = chars.next()?;
        digits.push(digit);
    }
    char::from_u32(u32::from_str_radix(&digits, 16).ok()?)
}

/// Enough to recognize an action in an error message.
const QUOTED_CHARS_MAX: usize = 60;
