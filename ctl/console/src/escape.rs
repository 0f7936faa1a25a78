//! Makes control characters visible, so that text from a daemon, a registry or a stack file cannot drive the terminal.
//!
//! C0, C1 and bidirectional controls and DEL are written as JSON writes them (`\n`, `\t`, `\r`, `\u001b`). Escaping a
//! JSON document with [`text`] therefore leaves it valid, with the same values. Backslashes are left alone, so escaping
//! twice is harmless.

use std::fmt::Write;

use serde_json::Value;

/// Escapes every control character. The result cannot start a new line or column.
pub fn line(value: &str) -> String {
    escape_except(value, &[])
}

/// Escapes every control character except newline and tab, for text that is already laid out.
pub fn text(text: &str) -> String {
    escape_except(text, &['\n', '\t'])
}

/// Escapes a warning or an error. Continuation lines are indented, so they cannot pass for another message.
pub fn message(message: &str) -> String {
    text(message.trim_end_matches('\n')).replace('\n', "\n  ")
}

/// Applies [`line`] to every key and string in `value`.
pub fn strings(value: Value) -> Value {
    match value {
        Value::String(string) => line(&string).into(),
        Value::Array(items) => items.into_iter().map(strings).collect(),
        Value::Object(members) => members
            .into_iter()
            .map(|(key, value)| (line(&key), strings(value)))
            .collect(),
        other => other,
    }
}

/// The bidirectional overrides and isolates would reorder the rest of the line.
fn is_control(character: char) -> bool {
    character.is_control() || matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn escape_except(text: &str, kept: &[char]) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            _ if !is_control(character) || kept.contains(&character) => escaped.push(character),
            '\n' | '\r' | '\t' => escaped.extend(character.escape_default()),
            _ => {
                let _infallible = write!(escaped, "\\u{:04x}", u32::from(character));
            }
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_control_characters_are_escaped() {
        let value = "é\\ \0\x1b[2J\r\n\t\x7f\u{9b}\u{a0}";
        assert_eq!(line(value), "é\\ \\u0000\\u001b[2J\\r\\n\\t\\u007f\\u009b\u{a0}");
        assert_eq!(line(&line(value)), line(value));
        assert_eq!(text("a\r\n\tb"), "a\\r\n\tb");
        assert_eq!(message("a\nhint: b\n"), "a\n  hint: b");
    }

    #[test]
    fn escaped_json_has_the_same_values() {
        let all: String = ('\0'..='\u{ff}').flat_map(|character| ['\\', character]).collect();
        let document = json!({ all.clone(): all });
        let escaped = text(&document.to_string());
        assert!(!escaped.contains(char::is_control));
        assert_eq!(serde_json::from_str::<Value>(&escaped).unwrap(), document);
    }
}
