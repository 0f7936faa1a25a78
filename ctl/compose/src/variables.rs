//! Variable interpolation in stack files: `$NAME`, `${NAME}`, `${NAME:-default}`, `${NAME:?message}` and
//! `${NAME:+other}`. `$$` is a literal dollar sign. Without the colon, an empty variable counts as set.
//!
//! The parameter `is_compose` selects Compose's rules instead of those of `docker stack deploy`: a default can itself
//! have variables, and a dollar sign that starts no name is literal.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::error::VariableError;

/// The most that variables, and keys such as `extends`, can add to a stack. Without this limit, a few lines that each
/// repeat the one before would fill the memory. It is many times the size of the largest release.
const EXPANDED_MIB_MAX: usize = 64;
/// The bytes that each copied value counts as, in addition to its text.
const VALUE_BYTES: usize = 32;

/// Returns the value of a variable.
pub type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Interpolates variables in every string of one value. Returns the names of those that are unset.
pub fn expand(
    value: &mut Value,
    variable: impl Fn(&str) -> Option<String>,
    is_compose: bool,
) -> Result<Vec<String>, VariableError> {
    let mut expansion = Expansion::default();
    expansion.value(value, &variable, is_compose)?;
    Ok(expansion.unset.into_iter().collect())
}

/// Interpolates the files of a stack, and bounds how much they grow in all.
#[derive(Debug, Default)]
pub struct Expansion {
    /// The variables that were used without a value.
    pub unset: BTreeSet<String>,
    /// The variables that lacked a value where they had a default, or where `+` tested them.
    pub defaulted: BTreeSet<String>,
    /// How much has been added so far.
    bytes: usize,
}

impl Expansion {
    /// Counts text that was added to the stack. Fails once the total is too large.
    pub fn count(&mut self, bytes: usize) -> Result<(), VariableError> {
        self.bytes += bytes;
        if self.bytes > EXPANDED_MIB_MAX << 20 {
            Err(VariableError::TooLarge(EXPANDED_MIB_MAX))
        } else {
            Ok(())
        }
    }

    /// Counts a part of a document that was copied.
    pub fn count_copy(&mut self, value: &Value) -> Result<(), VariableError> {
        self.count(VALUE_BYTES + value.as_str().map_or(0, str::len))?;
        for element in value.as_array().into_iter().flatten() {
            self.count_copy(element)?;
        }
        for (key, member) in value.as_object().into_iter().flatten() {
            self.count(key.len())?;
            self.count_copy(member)?;
        }
        Ok(())
    }

    /// Returns a variable's value, and counts its length towards the limit.
    pub fn look_up(&mut self, name: &str, variable: Lookup<'_>) -> Result<Option<String>, VariableError> {
        let value = variable(name);
        self.count(value.as_ref().map_or(0, String::len))?;
        Ok(value)
    }

    /// Interpolates variables in every string of a value.
    pub fn value(&mut self, value: &mut Value, variable: Lookup<'_>, is_compose: bool) -> Result<(), VariableError> {
        match value {
            Value::String(text) if text.contains('$') => *text = self.text(text, variable, is_compose)?,
            Value::Array(elements) => {
                for element in elements {
                    self.value(element, variable, is_compose)?;
                }
            }
            Value::Object(members) => {
                for member in members.values_mut() {
                    self.value(member, variable, is_compose)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Interpolates the variables in one string.
    pub(super) fn text(&mut self, text: &str, variable: Lookup<'_>, is_compose: bool) -> Result<String, VariableError> {
        let mut expanded = String::new();
        let mut rest = text;
        while let Some((before, after)) = rest.split_once('$') {
            expanded.push_str(before);
            if let Some(after) = after.strip_prefix('$') {
                expanded.push('$');
                rest = after;
                continue;
            }
            let starts_variable = after.starts_with('{') || name_length(after) > 0;
            if is_compose && !starts_variable {
                expanded.push('$');
                rest = after;
                continue;
            }
            let invalid = || VariableError::Syntax(text.to_owned());
            let (expression, after) = match after.strip_prefix('{') {
                Some(expression) if is_compose => split_at_closing_brace(expression).ok_or_else(invalid)?,
                Some(expression) => expression.split_once('}').ok_or_else(invalid)?,
                None => after.split_at(name_length(after)),
            };
            let (name, modifier) = expression.split_at(name_length(expression));
            if name.is_empty() {
                return Err(invalid());
            }
            let Some(value) = self.value_of(name, modifier, variable, is_compose)? else {
                return Err(invalid());
            };
            expanded.push_str(&value);
            rest = after;
        }
        expanded.push_str(rest);
        Ok(expanded)
    }

    /// Returns a variable's value after applying `modifier`, or `None` if the modifier is invalid.
    fn value_of(
        &mut self,
        name: &str,
        modifier: &str,
        variable: Lookup<'_>,
        is_compose: bool,
    ) -> Result<Option<String>, VariableError> {
        let value = self.look_up(name, variable)?;
        // With a colon, as in `${NAME:-default}`, an empty variable counts as unset.
        let (value, modifier) = match modifier.strip_prefix(':') {
            Some(modifier) => (value.filter(|value| !value.is_empty()), modifier),
            None => (value, modifier),
        };
        if modifier.is_empty() {
            if value.is_none() {
                self.unset.insert(name.to_owned());
            }
            return Ok(Some(value.unwrap_or_default()));
        }
        let Some((operator, operand)) = modifier.split_at_checked(1) else {
            return Ok(None);
        };
        if value.is_none() {
            self.defaulted.insert(name.to_owned());
        }
        let result = match (operator, value) {
            ("-" | "?", Some(value)) => value,
            ("-", None) | ("+", Some(_)) => self.operand(operand, variable, is_compose)?,
            ("+", None) => String::new(),
            ("?", None) => {
                return Err(VariableError::Required {
                    name: name.to_owned(),
                    message: operand.to_owned(),
                });
            }
            _ => return Ok(None),
        };
        Ok(Some(result))
    }

    /// Returns the text after `-` or `+`. Only Compose interpolates it.
    fn operand(&mut self, text: &str, variable: Lookup<'_>, is_compose: bool) -> Result<String, VariableError> {
        if is_compose {
            self.text(text, variable, is_compose)
        } else {
            Ok(text.to_owned())
        }
    }
}

/// Returns the length of the variable name at the start of `text`.
fn name_length(text: &str) -> usize {
    if text.starts_with(|first: char| first.is_ascii_digit()) {
        return 0;
    }
    text.bytes()
        .take_while(|byte| byte.is_ascii_alphanumeric() || *byte == b'_')
        .count()
}

/// Splits the text after `${` at the matching brace, or at the first one if the braces are not balanced.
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

/// Returns the part of a variable before the `=`.
#[must_use]
pub fn variable_name(variable: &str) -> &str {
    variable.split_once('=').map_or(variable, |(name, _)| name)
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
            (
                "${UNSET:?say how many}",
                "required variable UNSET is missing a value: say how many",
            ),
            (
                "${SET",
                "invalid interpolation in \"${SET\": use ${NAME}, or $$ for a dollar sign",
            ),
            (
                "${SET/x}",
                "invalid interpolation in \"${SET/x}\": use ${NAME}, or $$ for a dollar sign",
            ),
            (
                "5$",
                "invalid interpolation in \"5$\": use ${NAME}, or $$ for a dollar sign",
            ),
        ] {
            assert_eq!(expanded(text), expected, "{text}");
        }
    }
}
