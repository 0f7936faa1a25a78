//! Parses the variable files of Compose, such as `.env`. Unlike in `docker run --env-file`, values can be quoted, have
//! comments and use other variables.

use shoal_collections::SortedMap;

use super::variables::expand_text;
use crate::error::StackError;

/// Adds the variables in `text` to `variables`. `outer` has those that take precedence, and `unset` collects the names
/// that are used without a value.
pub(crate) fn parse_dotenv(
    text: &str,
    variables: &mut SortedMap<String, String>,
    outer: &SortedMap<String, String>,
    unset: &mut Vec<String>,
) -> Result<(), StackError> {
    let mut lines = text.lines().map(|line| line.trim_end_matches('\r')).flat_map(|line| line.split('\r')).zip(1..);
    while let Some((text, line)) = lines.next() {
        // An error quotes no value, which may be a password.
        let invalid = |reason: &str| StackError::at(format!("line {line}"), reason);
        let text = text.trim_start();
        let text = text.strip_prefix("export ").unwrap_or(text);
        if text.is_empty() || text.starts_with('#') || is_name(text.trim()) {
            continue;
        }
        let pair = text.split_once(['=', ':']).filter(|(name, _)| is_name(name.trim()));
        let (name, value) = pair.ok_or_else(|| invalid("expected NAME=VALUE"))?;
        let template = match value.trim_start().split_at_checked(1) {
            Some((quote @ ("'" | "\""), first)) => {
                let lines = std::iter::once(first).chain(lines.by_ref().map(|(text, _)| text));
                unquote(quote == "'", lines).map_err(invalid)?
            }
            _ => value.trim_start().split(" #").next().unwrap_or_default().trim_end().to_owned(),
        };
        let variable = |name: &str| outer.get(name).or_else(|| variables.get(name)).cloned();
        let value = expand_text(&template, &variable, true, unset)
            .map_err(|_| invalid("invalid or missing variable in the value: use single quotes for a literal $"))?;
        variables.insert(name.trim().to_owned(), value);
    }
    Ok(())
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|character| character.is_alphanumeric() || "_.-".contains(character))
}

/// Reads up to the closing quote. In the result, a literal dollar sign is doubled.
fn unquote<'a>(is_single: bool, lines: impl Iterator<Item = &'a str>) -> Result<String, &'static str> {
    let quote = if is_single { '\'' } else { '"' };
    let mut value = String::new();
    for line in lines {
        let mut characters = line.chars();
        while let Some(character) = characters.next() {
            match character {
                _ if character == quote => {
                    let rest = characters.as_str().trim_start();
                    let is_end = rest.is_empty() || rest.starts_with('#');
                    return is_end.then_some(value).ok_or("text after the closing quote: quote the whole value");
                }
                '$' if is_single => value.push_str("$$"),
                '\\' => match characters.next() {
                    Some(next) if next == quote => value.push(quote),
                    Some('$') => value.push_str(if is_single { "\\$$" } else { "$$" }),
                    Some('n') if !is_single => value.push('\n'),
                    Some('r') if !is_single => value.push('\r'),
                    Some('t') if !is_single => value.push('\t'),
                    Some('\\') if !is_single => value.push('\\'),
                    next => value.extend(std::iter::once('\\').chain(next)),
                },
                _ => value.push(character),
            }
        }
        value.push('\n');
    }
    Err("the quote is never closed")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(text: &str) -> Result<String, StackError> {
        let mut variables = SortedMap::new();
        parse_dotenv(text, &mut variables, &[("OUTER".to_owned(), "shell".to_owned())].into(), &mut Vec::new())?;
        Ok(variables["V"].clone())
    }

    #[test]
    fn values_follow_the_compose_specification() {
        for (text, expected) in [
            ("# note\r\n\r\nBARE\rexport V = a b # note\r\n", "a b"),
            ("V: a#b=c", "a#b=c"),
            ("V=", ""),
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
