//! Walks the tree of a template over a value.
//!
//! Programs depend on a template's exact output, so it is unchanged in a pipe or a file. On a terminal, control
//! characters in the output of actions are escaped, except newline and tab. The template's own text is never changed.

use serde_json::{Map, Value};

use super::parse::{Base, Command, Node, Operand, Pipeline, Range};
use super::typed::{EmptyField, printed};
use super::{TemplateError, functions, show};
use crate::output::console::is_terminal;
use crate::output::escape;

/// What becomes of a field that a value has not.
#[derive(Clone, Copy)]
pub(super) enum Missing {
    /// It has no value.
    Passes,
    Fails,
    /// It is empty where the type knows it, and has no value below what is no longer the whole value.
    PassesWhere(EmptyField),
}

pub(super) fn render(nodes: &[Node], value: &Value, missing: Missing) -> Result<String, TemplateError> {
    let variables = vec![(String::new(), value.clone())];
    let mut walk = Walk { text: String::new(), variables, whole: value, missing, on_terminal: is_terminal() };
    walk.nodes(nodes, value)?;
    Ok(walk.text)
}

struct Walk<'a> {
    text: String,
    /// Innermost last; the first, without a name, is the whole value: `$`.
    variables: Vec<(String, Value)>,
    whole: &'a Value,
    missing: Missing,
    on_terminal: bool,
}

impl Walk<'_> {
    fn nodes(&mut self, nodes: &[Node], dot: &Value) -> Result<(), TemplateError> {
        let scope = self.variables.len();
        for node in nodes {
            self.node(node, dot)?;
        }
        self.variables.truncate(scope);
        Ok(())
    }

    fn node(&mut self, node: &Node, dot: &Value) -> Result<(), TemplateError> {
        match node {
            Node::Text(text) => self.text.push_str(text),
            Node::Output(pipeline) => {
                let value = match pipeline.0.as_slice() {
                    [Command::Value(operand)] => self.printed(operand, dot)?,
                    _ => self.pipeline(pipeline, dot)?,
                };
                let text = show::plain(&value);
                self.text.push_str(&if self.on_terminal { escape::text(&text) } else { text });
            }
            Node::Set { variable, value, declares } => {
                let value = self.pipeline(value, dot)?;
                self.set(variable, value, *declares)?;
            }
            Node::If { branches, otherwise } => {
                for (condition, body) in branches {
                    if show::is_true(&self.pipeline(condition, dot)?) {
                        return self.nodes(body, dot);
                    }
                }
                self.nodes(otherwise, dot)?;
            }
            Node::With { value, variable, body, otherwise } => {
                let value = self.pipeline(value, dot)?;
                if !show::is_true(&value) {
                    return self.nodes(otherwise, dot);
                }
                let scope = self.variables.len();
                self.variables.extend(variable.clone().map(|name| (name, value.clone())));
                self.nodes(body, &value)?;
                self.variables.truncate(scope);
            }
            Node::Range(range) => self.range(range, dot)?,
        }
        Ok(())
    }

    fn range(&mut self, range: &Range, dot: &Value) -> Result<(), TemplateError> {
        let items: Vec<(Value, Value)> = match self.pipeline(&range.over, dot)? {
            Value::Array(items) => items.into_iter().enumerate().map(|(at, item)| (at.into(), item)).collect(),
            Value::Object(map) => show::sorted(&map).map(|(key, item)| (key.clone().into(), item.clone())).collect(),
            Value::Null => Vec::new(),
            other => {
                let reason = format!("cannot walk over {}", show::plain(&other));
                return Err(TemplateError::Argument { function: "range", reason });
            }
        };
        if items.is_empty() {
            return self.nodes(&range.otherwise, dot);
        }
        for (key, item) in items {
            let scope = self.variables.len();
            self.variables.extend(range.key.clone().map(|name| (name, key)));
            self.variables.extend(range.value.clone().map(|name| (name, item.clone())));
            self.nodes(&range.body, &item)?;
            self.variables.truncate(scope);
        }
        Ok(())
    }

    fn set(&mut self, variable: &str, value: Value, declares: bool) -> Result<(), TemplateError> {
        if declares {
            self.variables.push((variable.to_owned(), value));
            return Ok(());
        }
        let slot = self.variables.iter_mut().rev().find(|(name, _)| name == variable);
        slot.ok_or_else(|| TemplateError::Variable(format!("${variable}")))?.1 = value;
        Ok(())
    }

    fn pipeline(&mut self, pipeline: &Pipeline, dot: &Value) -> Result<Value, TemplateError> {
        let mut flowing: Option<Value> = None;
        for command in &pipeline.0 {
            flowing = Some(match command {
                Command::Value(_) if flowing.is_some() => {
                    return Err(TemplateError::Unexpected { found: "a value".into(), wanted: "a function after |" });
                }
                Command::Value(operand) => self.operand(operand, dot)?,
                Command::Call { function, arguments } => {
                    let mut values: Vec<Value> = Vec::new();
                    for argument in arguments {
                        let wants_number = values.first().and_then(Value::as_str).is_some_and(|it| it.contains("%d"));
                        let prints = function.starts_with("print") && !wants_number;
                        values.push(if prints { self.printed(argument, dot) } else { self.operand(argument, dot) }?);
                    }
                    values.extend(flowing);
                    functions::call(function, &values)?
                }
            });
        }
        Ok(flowing.unwrap_or_default())
    }

    /// An operand that becomes text.
    fn printed(&mut self, operand: &Operand, dot: &Value) -> Result<Value, TemplateError> {
        let value = self.operand(operand, dot)?;
        let is_of_swarm = self.whole.get("Version").is_some_and(Value::is_object);
        let field = operand.fields.last().filter(|_| is_of_swarm && !operand.fields.iter().any(|it| it == "Labels"));
        Ok(field.and_then(|field| printed(field, &value)).map_or(value, Value::from))
    }

    fn operand(&mut self, operand: &Operand, dot: &Value) -> Result<Value, TemplateError> {
        let mut value = match &operand.base {
            Base::Dot => dot.clone(),
            Base::Variable(name) => {
                let found = self.variables.iter().rev().find(|(known, _)| known == name);
                found.ok_or_else(|| TemplateError::Variable(format!("${name}")))?.1.clone()
            }
            Base::Literal(value) => value.clone(),
            Base::Nested(pipeline) => self.pipeline(pipeline, dot)?,
            Base::Call(function) => functions::call(function, &[])?,
        };
        let is_whole = match &operand.base {
            Base::Dot => std::ptr::eq(dot, self.whole),
            Base::Variable(name) => name.is_empty(),
            _ => false,
        };
        for (depth, name) in operand.fields.iter().enumerate() {
            value = self.field(&value, name, is_whole.then_some(&operand.fields[..=depth]))?;
        }
        Ok(value)
    }

    /// A field of an object by its name; `path` leads there from the whole value, where that is known.
    fn field(&self, value: &Value, name: &str, path: Option<&[String]>) -> Result<Value, TemplateError> {
        let Value::Object(map) = value else {
            return if matches!(self.missing, Missing::Fails) { Err(no_field(name, "none")) } else { Ok(Value::Null) };
        };
        if let Some(value) = key(map, name).and_then(|key| map.get(key)) {
            return Ok(value.clone());
        }
        let empty = match (self.missing, path) {
            (Missing::Fails, _) => None,
            (Missing::PassesWhere(empty_field), Some(path)) => empty_field(self.whole, path),
            _ => Some(Value::Null),
        };
        empty.ok_or_else(|| no_field(name, &map.keys().map(String::as_str).collect::<Vec<_>>().join(", ")))
    }
}

/// The key of a field; where case alone differs (`.ID` for `Id`) it is still found.
pub(super) fn key<'a>(map: &'a Map<String, Value>, name: &str) -> Option<&'a str> {
    let exact = map.get_key_value(name).map(|(key, _)| key);
    exact.or_else(|| map.keys().find(|key| key.eq_ignore_ascii_case(name))).map(String::as_str)
}

fn no_field(name: &str, known: &str) -> TemplateError {
    TemplateError::Field { name: name.to_owned(), known: known.to_owned() }
}
