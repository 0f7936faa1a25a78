//! Variable interpolation in stack files: `$NAME`, `${NAME}`, `${NAME:-default}`, `${NAME:?message}` and
//! `${NAME:+other}`. `$$` is a literal dollar sign. Without the colon, an empty variable counts as set.

use serde_json::Value;
use shoal_collections::IndirectSort;

use crate::error::VariableError;

/// Interpolates variables in every string of `value`. Returns the names of those that are unset.
///
/// With `nests`, as in Compose, a default can have variables, and a dollar sign that starts no name is literal.
pub(crate) fn expand(
    value: &mut Value,
    variable: impl Fn(&str) -> Option<String>,
    nests: bool,
) -> Result<Vec<String>, VariableError> {
    let mut unset = Vec::new();
    expand_below(value, &variable, nests, &mut unset)?;
    unset.indirect_sort();
    unset.dedup();
    Ok(unset)
}

fn expand_below(
    value: &mut Value,
    variable: &dyn Fn(&str) -> Option<String>,
    nests: bool,
    unset: &mut Vec<String>,
) -> Result<(), VariableError> {
    match value {
        Value::String(text) if text.contains('$') => *text = expand_text(text, variable, nests, unset)?,
        Value::Array(elements) => {
            elements.iter_mut().try_for_each(|element| expand_below(element, variable, nests, unset))?;
        }
        Value::Object(members) => {
            members.values_mut().try_for_each(|member| expand_below(member, variable, nests, unset))?;
        }
        _ => {}
    }
    Ok(())
}

pub(super) fn expand_text(
    text: &str,
    variable: &dyn Fn(&str) -> Option<String>,
    nests: bool,
    unset: &mut Vec<String>,
) -> Result<String, VariableError> {
    let (mut expanded, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once('$') {
        expanded.push_str(before);
        if let Some(after) = after.strip_prefix('$') {
            expanded.push('$');
            rest = after;
            continue;
        }
        if nests && !after.starts_with('{') && name_length(after) == 0 {
            expanded.push('$');
            rest = after;
            continue;
        }
        let invalid = || VariableError::Syntax(text.to_owned());
        let (inside, after) = match after.strip_prefix('{') {
            Some(inside) if nests => split_at_closing_brace(inside).ok_or_else(invalid)?,
            Some(inside) => inside.split_once('}').ok_or_else(invalid)?,
            None => after.split_at(name_length(after)),
        };
        let (name, modifier) = inside.split_at(name_length(inside));
        if name.is_empty() {
            return Err(invalid());
        }
        let operand = |text: &str, unset: &mut Vec<String>| {
            if nests { expand_text(text, variable, nests, unset) } else { Ok(text.to_owned()) }
        };
        expanded.push_str(&value_of(name, modifier, variable(name), &operand, unset)?.ok_or_else(invalid)?);
        rest = after;
    }
    expanded.push_str(rest);
    Ok(expanded)
}

/// Returns a variable's value after applying `modifier`, or `None` if the modifier is invalid.
fn value_of(
    name: &str,
    modifier: &str,
    value: Option<String>,
    operand: &impl Fn(&str, &mut Vec<String>) -> Result<String, VariableError>,
    unset: &mut Vec<String>,
) -> Result<Option<String>, VariableError> {
    let (value, modifier) = match modifier.strip_prefix(':') {
        Some(modifier) => (value.filter(|value| !value.is_empty()), modifier),
        None => (value, modifier),
    };
    if modifier.is_empty() {
        if value.is_none() {
            unset.push(name.to_owned());
        }
        return Ok(Some(value.unwrap_or_default()));
    }
    Ok(match modifier.split_at(modifier.chars().next().map_or(0, char::len_utf8)) {
        ("-", default) => Some(value.map_or_else(|| operand(default, unset), Ok)?),
        ("+", other) => Some(value.map(|_| operand(other, unset)).transpose()?.unwrap_or_default()),
        ("?", message) => match value {
            Some(value) => Some(value),
            None => return Err(VariableError::Required { name: name.to_owned(), message: message.to_owned() }),
        },
        _ => None,
    })
}

/// Returns the length of the variable name at the start of `text`.
fn name_length(text: &str) -> usize {
    let is_part =
        |(index, byte): (usize, u8)| byte == b'_' || byte.is_ascii_alphabetic() || (index > 0 && byte.is_ascii_digit());
    text.bytes().enumerate().take_while(|part| is_part(*part)).count()
}

fn split_at_closing_brace(text: &str) -> Option<(&str, &str)> {
    let mut depth = 0;
    for (index, byte) in text.bytes().enumerate() {
        match byte {
            b'{' if depth == crate::limits::STACK_DEPTH_MAX => return None,
            b'{' => depth += 1,
            b'}' if depth == 0 => return Some((&text[..index], &text[index + 1..])),
            b'}' => depth -= 1,
            _ => {}
        }
    }
    text.split_once('}')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expanded(text: &str) -> String {
        let mut value = Value::from(text);
        let variable = |name: &str| match name {
            "SET" => Some("1".to_owned()),
            "EMPTY" => Some(String::new()),
            _ => None,
        };
        match expand(&mut value, variable, false) {
            Ok(unset) => format!("{} {}", value.as_str().unwrap(), unset.join(",")),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn interpolates_values_defaults_and_required_variables() {
        for (text, expected) in [
            ("a$SET-${SET}b$$c", "a1-1b$c "),
            ("${UNSET}|$UNSET", "| UNSET"),
            ("${EMPTY-x}${EMPTY:-y}${UNSET:-z:-}", "yz:- "),
            ("${SET:+s}${EMPTY:+e}${EMPTY+e}", "se "),
            ("${UNSET:?say how many}", "required variable UNSET is missing a value: say how many"),
            ("${SET", "invalid interpolation in \"${SET\": use ${NAME}, or $$ for a dollar sign"),
            ("${SET/x}", "invalid interpolation in \"${SET/x}\": use ${NAME}, or $$ for a dollar sign"),
            ("5$", "invalid interpolation in \"5$\": use ${NAME}, or $$ for a dollar sign"),
        ] {
            assert_eq!(expanded(text), expected, "{text}");
        }
    }
}
