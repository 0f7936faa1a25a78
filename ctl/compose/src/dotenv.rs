//! Parses the variable files of Compose, such as `.env`. Unlike in `docker run --env-file`, values can be quoted, have
//! comments and use other variables.

use std::collections::BTreeMap;

use super::variables::{Expansion, Lookup};
use crate::error::{StackError, VariableError};

/// Adds the variables in `text` to `variables`.
///
/// `environment` has the variables from outside the file. A `${NAME}` in a value is looked up there first, and then in
/// `variables`. A line that has only a name copies that variable from `environment`.
pub fn parse_dotenv(
    text: &str,
    variables: &mut BTreeMap<String, String>,
    environment: Lookup<'_>,
    expansion: &mut Expansion,
) -> Result<(), StackError> {
    // A line ends with LF, CRLF or CR. Each is paired with its number.
    let mut lines = text
        .lines()
        .map(|line| line.trim_end_matches('\r'))
        .flat_map(|line| line.split('\r'))
        .zip(1..);
    while let Some((line, number)) = lines.next() {
        // An error quotes no value, which may be a password.
        let invalid = |reason: &str| StackError::at(format!("line {number}"), reason);
        let line = without_export(line.trim_start());
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        if is_name(line.trim()) {
            let name = line.trim();
            if let Some(value) = expansion.look_up(name, environment)? {
                variables.insert(name.to_owned(), value);
            }
            continue;
        }
        let pair = line.split_once(['=', ':']).filter(|(name, _)| is_name(name.trim()));
        let (name, value) = pair.ok_or_else(|| invalid("expected NAME=VALUE"))?;
        let template = match value.trim_start().split_at_checked(1) {
            Some((quote @ ("'" | "\""), after_quote)) => {
                // A quoted value may continue on the following lines, which it then consumes.
                let following_lines = lines.by_ref().map(|(line, _)| line);
                let value_lines = std::iter::once(after_quote).chain(following_lines);
                let is_single = quote == "'";
                unquote(is_single, value_lines).map_err(invalid)?
            }
            _ => without_comment(value.trim_start()).to_owned(),
        };
        let variable = |name: &str| environment(name).or_else(|| variables.get(name).cloned());
        let is_compose = true;
        let value = expansion
            .text(&template, &variable, is_compose)
            .map_err(|error| match error {
                VariableError::TooLarge(_) => StackError::at(format!("line {number}"), error),
                VariableError::Syntax(_) | VariableError::Required { .. } => {
                    invalid("invalid or missing variable in the value: use single quotes for a literal $")
                }
            })?;
        variables.insert(name.trim().to_owned(), value);
    }
    Ok(())
}

/// Removes the shell keyword `export` from the start of a line.
fn without_export(line: &str) -> &str {
    match line.strip_prefix("export") {
        Some(rest) if rest.starts_with([' ', '\t']) => rest,
        _ => line,
    }
}

/// Removes the comment and the spaces at the end of a value without quotes.
fn without_comment(value: &str) -> &str {
    value.split(" #").next().unwrap_or_default().trim_end()
}

fn is_name(text: &str) -> bool {
    !text.is_empty()
        && text
            .chars()
            .all(|character| character.is_alphanumeric() || "_.-[]".contains(character))
}

/// Reads a quoted value up to its closing quote. `lines` begins just after the opening quote. The result is
/// interpolated afterwards, so each dollar sign that must stay literal is doubled.
fn unquote<'a>(is_single: bool, lines: impl Iterator<Item = &'a str>) -> Result<String, &'static str> {
    let quote = if is_single { '\'' } else { '"' };
    let mut value = String::new();
    for line in lines {
        let mut characters = line.chars();
        while let Some(character) = characters.next() {
            if character == quote {
                let rest = characters.as_str().trim_start();
                let is_end = rest.is_empty() || rest.starts_with('#');
                if !is_end {
                    return Err("text after the closing quote: quote the whole value");
                }
                return Ok(value);
            }
            match character {
                '$' if is_single => value.push_str("$$"),
                '\\' => match characters.next() {
                    Some(next) if next == quote => value.push(quote),
                    // In single quotes, a backslash escapes only the quote. Before any other character, it is kept.
                    Some('$') if is_single => value.push_str("\\$$"),
                    Some('$') => value.push_str("$$"),
                    Some(next) if !is_single => unescape(next, &mut characters, &mut value),
                    Some(next) => value.extend(['\\', next]),
                    None => value.push('\\'),
                },
                _ => value.push(character),
            }
        }
        value.push('\n');
    }
    Err("the quote is never closed")
}

/// Adds what a backslash and `next` mean in double quotes. `\0` starts three octal digits.
fn unescape(next: char, rest: &mut std::str::Chars<'_>, value: &mut String) {
    let octal = rest
        .as_str()
        .get(..3)
        .and_then(|digits| u8::from_str_radix(digits, 8).ok());
    match (next, octal) {
        ('a', _) => value.push('\x07'),
        ('b', _) => value.push('\x08'),
        ('f', _) => value.push('\x0c'),
        ('n', _) => value.push('\n'),
        ('r', _) => value.push('\r'),
        ('t', _) => value.push('\t'),
        ('v', _) => value.push('\x0b'),
        ('\\', _) => value.push('\\'),
        ('0', Some(code)) => {
            value.push(code.into());
            // Skip the three digits.
            rest.nth(2);
        }
        _ => value.extend(['\\', next]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(text: &str) -> Result<String, StackError> {
        let mut variables = BTreeMap::new();
        let outer = |name: &str| (name == "OUTER").then(|| "shell".to_owned());
        parse_dotenv(text, &mut variables, &outer, &mut Expansion::default())?;
        Ok(variables["V"].clone())
    }

    #[test]
    fn values_follow_the_compose_specification() {
        for (text, expected) in [
            ("# note\r\n\r\nBARE\rexport V = a b # note\r\n", "a b"),
            ("V: a#b=c", "a#b=c"),
            ("V=", ""),
            ("A[0]=1\nexport\tV=\"\\a\\0101\\c\"", "\x07A\\c"),
            ("V=é", "é"),
            (r#"V="a\t\"b\" # \$c" # note"#, "a\t\"b\" # $c"),
            (r"V='$A\t\'b'", r"$A\t'b"),
            ("V='a\n\n#b'", "a\n\n#b"),
            ("OUTER=file\nV=1\nV=$V-${OUTER}-${NONE:-x}", "1-shell-x"),
        ] {
            assert_eq!(value(text).unwrap(), expected, "{text}");
        }
    }

    #[test]
    fn an_error_names_the_line_but_not_the_value() {
        for text in ["V='hidden", "V='hidden'x", "a hidden=1", "V=hidden${"] {
            let error = value(&format!("A='\n'\n{text}")).unwrap_err();
            assert_eq!(error.to_string(), "line 3");
            assert!(!format!("{error:?}").contains("hidden"));
        }
    }
}
