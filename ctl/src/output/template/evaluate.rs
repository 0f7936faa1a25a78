//! Connects the template engine to JSON values.
//!
//! Programs depend on a template's exact output, so it is unchanged in a pipe or a file. On a terminal, control
//! characters in the output of actions are escaped, except newline and tab. The template's own text is never changed.

use serde_json::Value;
use shoal_console::escape;
use shoal_console::streams::is_terminal;
use shoal_template::tree::Literal;
use shoal_template::{Environment, Template};

use super::field_name::find_key;
use super::typed::{EmptyField, printed};
use super::{functions, show};
use crate::failure::TemplateError;

/// How a missing field is treated.
#[derive(Clone, Copy)]
pub(super) enum MissingFieldPolicy {
    /// It evaluates to null.
    Allow,
    Fail,
    /// The JSON omits empty fields, so the object's type decides. A field that the type has evaluates to its zero
    /// value, and any other is an error. That check needs the field's path from the root value. Where the path is
    /// unknown, such as inside `range`, the field evaluates to null.
    CheckType(EmptyField),
}

pub(super) fn render(template: &Template, value: &Value, missing: MissingFieldPolicy) -> Result<String, TemplateError> {
    let mut renderer = Renderer {
        text: String::new(),
        root: value,
        missing,
        on_terminal: is_terminal(),
    };
    template.execute(&mut renderer, value)?;
    Ok(renderer.text)
}

struct Renderer<'a> {
    text: String,
    root: &'a Value,
    missing: MissingFieldPolicy,
    on_terminal: bool,
}

impl Environment for Renderer<'_> {
    type Value = Value;
    type Error = TemplateError;
    type Items = std::vec::IntoIter<(Value, Value)>;

    fn literal(literal: &Literal) -> Value {
        match literal {
            Literal::Text(text) => text.as_str().into(),
            Literal::Integer(number) => (*number).into(),
            Literal::Float(number) => (*number).into(),
            Literal::Bool(value) => (*value).into(),
            Literal::Nil => Value::Null,
        }
    }

    fn is_true(value: &Value) -> bool {
        show::is_true(value)
    }

    fn items(value: Value) -> Result<Self::Items, TemplateError> {
        let items: Vec<(Value, Value)> = match value {
            Value::Array(items) => items
                .into_iter()
                .enumerate()
                .map(|(at, item)| (at.into(), item))
                .collect(),
            Value::Object(map) => show::sorted(&map)
                .map(|(key, item)| (key.clone().into(), item.clone()))
                .collect(),
            Value::Null => Vec::new(),
            other => {
                let reason = format!("cannot iterate over {}", show::plain(&other));
                return Err(TemplateError::Argument {
                    function: "range",
                    reason,
                });
            }
        };
        Ok(items.into_iter())
    }

    fn fields(&self, base: Value, path: &[String], is_root: bool) -> Result<Value, TemplateError> {
        let mut value = base;
        for (depth, name) in path.iter().enumerate() {
            let path_from_root = if is_root { Some(&path[..=depth]) } else { None };
            value = self.field(&value, name, path_from_root)?;
        }
        Ok(value)
    }

    fn call(&mut self, function: &'static str, arguments: &[Value]) -> Result<Value, TemplateError> {
        functions::call(function, arguments)
    }

    fn write_text(&mut self, text: &str) {
        self.text.push_str(text);
    }

    fn write_value(&mut self, value: &Value) -> Result<(), TemplateError> {
        let text = show::plain(value);
        let shown = if self.on_terminal { escape::text(&text) } else { text };
        self.text.push_str(&shown);
        Ok(())
    }

    /// Prints the times, durations and bytes of swarm objects as Go prints their types, not as they appear in JSON.
    fn convert_field(&self, value: Value, path: &[String], call: Option<(&str, &[Value])>) -> Value {
        let is_printed = match call {
            Some((function, earlier_arguments)) => prints_as_text(function, earlier_arguments),
            // The field is a whole action, such as `{{.CreatedAt}}`.
            None => true,
        };
        // Only swarm objects have a `Version` that is an object.
        let is_swarm_object = self.root.get("Version").is_some_and(Value::is_object);
        // A label may be named like a typed field, such as `Timeout`, but is always a plain string.
        let is_label = path.iter().any(|name| name == "Labels");
        if !is_printed || !is_swarm_object || is_label {
            return value;
        }
        let text = path.last().and_then(|field| printed(field, &value));
        text.map_or(value, Value::from)
    }
}

impl Renderer<'_> {
    /// Looks up a field by name. `path` is its path from the root value, if known.
    fn field(&self, value: &Value, name: &str, path: Option<&[String]>) -> Result<Value, TemplateError> {
        let Value::Object(map) = value else {
            return if matches!(self.missing, MissingFieldPolicy::Fail) {
                Err(no_field(name, "none"))
            } else {
                Ok(Value::Null)
            };
        };
        if let Some(value) = find_key(map, name).and_then(|key| map.get(key)) {
            return Ok(value.clone());
        }
        let empty = match (self.missing, path) {
            (MissingFieldPolicy::Fail, _) => None,
            (MissingFieldPolicy::CheckType(empty_field), Some(path)) => empty_field(self.root, path),
            _ => Some(Value::Null),
        };
        empty.ok_or_else(|| no_field(name, &map.keys().map(String::as_str).collect::<Vec<_>>().join(", ")))
    }
}

/// Returns whether a function prints its next argument as text. That holds for `print`, `println` and `printf`, unless
/// the format has `%d`, which needs a duration as a number.
fn prints_as_text(function: &str, earlier_arguments: &[Value]) -> bool {
    let format = earlier_arguments.first().and_then(Value::as_str);
    let wants_number = format.is_some_and(|format| format.contains("%d"));
    function.starts_with("print") && !wants_number
}

fn no_field(name: &str, known: &str) -> TemplateError {
    TemplateError::Field {
        name: name.to_owned(),
        known: known.to_owned(),
    }
}
