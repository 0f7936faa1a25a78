//! Variable interpolation in stack files: `$NAME`, `${NAME}`, `${NAME:-default}`, `${NAME:?message}` and
//! `${NAME:+other}`. `$$` is a literal dollar sign. Without the colon, an empty variable counts as set.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::error::VariableError;

/// The most that variables, and keys such as `extends`, can add to a stack. Without it, a few lines that each repeat the
/// one before would fill the memory. It is many times the size of the largest release.
const EXPANDED_MIB_MAX: usize = 64;
/// What a copied value counts as, in addition to its text.
const VALUE_BYTES: usize = 32;

/// Returns the value of a variable.
pub type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Interpolates variables in every string of one value. Returns the names of those that are unset.
pub fn expand(
    value: &mut Value,
    variable: impl Fn(&str) -> Option<String>,
    nests: bool,
) -> Result<Vec<String>, VariableError> {
    let mut expansion = Expansion::default();
    expansion.value(value, &variable, nests)?;
    Ok(expansion.unset.into_iter().collect())
}

/// Interpolates the files of a stack, and bounds how much they grow in all.
#[derive(Debug, Default)]
pub struct Expansion {
    /// The variables that were used without a value.
    pub unset: BTreeSet<String>,
    bytes: usize,
}

impl Expansion {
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

    pub fn look_up(&mut self, name: &str, variable: Lookup<'_>) -> Result<Option<String>, VariableError> {
        let value = variable(name);
        self.count(value.as_ref().map_or(0, String::len))?;
        Ok(value)
    }

    /// With `nests`, as in Compose, a default can have variables, and a dollar sign that starts no name is literal.
    pub fn value(&mut self, value: &mut Value, variable: Lookup<'_>, nests: bool) -> Result<(), VariableError> {
        match value {
            Value::String(text) if text.contains('$') => *text = self.text(text, variable, nests)?,
            Value::Array(elements) => elements.iter_mut().try_for_each(|it| self.value(it, variable, nests))?,
            Value::Object(members) => members
                .values_mut()
                .try_for_each(|it| self.value(it, variable, nests))?,
            _ => {}
        }
        Ok(())
    }

    pub(super) fn text(&mut self, text: &str, variable: Lookup<'_>, nests: bool) -> Result<String, VariableError> {
        let mut expanded = String::new();
        let mut rest = text;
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
            expanded.push_str(&self.value_of(name, modifier, variable, nests)?.ok_or_else(invalid)?);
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
        nests: bool,
    ) -> Result<Option<String>, VariableError> {
        let value = self.look_up(name, variable)?;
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
        let mut operand = |text: &str| {
            if nests {
                self.text(text, variable, nests)
            } else {
                Ok(text.to_owned())
            }
        };
        Ok(
            match modifier.split_at(modifier.chars().next().map_or(0, char::len_utf8)) {
                ("-", default) => Some(value.map_or_else(|| operand(default), Ok)?),
                ("+", other) => Some(value.map(|_| operand(other)).transpose()?.unwrap_or_default()),
                ("?", message) => match value {
                    Some(value) => Some(value),
                    None => {
                        return Err(VariableError::Required {
                            name: name.to_owned(),
                            message: message.to_owned(),
                        });
                    }
                },
                _ => None,
            },
        )
    }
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
