//! From parts to text, for one task.

use shoal_template::tree::Literal;
use shoal_template::{Host, beginning};

use super::check::unknown_field;
use super::functions::{Function, shown};
use super::value::{Place, Value};
use super::{Allowance, Template, TemplateError};
use crate::model::{Labels, NodeDescription, Task};

/// What a template may say of its task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskContext {
    /// Of its service.
    pub service_id: String,
    /// Of its service.
    pub service_name: String,
    /// Of its service.
    pub service_labels: Labels,
    /// Its node's.
    pub node_id: String,
    /// Its node's.
    pub node_hostname: String,
    /// Its node's, as uname(2) says it.
    pub node_architecture: String,
    /// Its node's.
    pub node_os: String,
    /// Its own.
    pub task_id: String,
    /// Its own.
    pub task_name: String,
    /// Its number; of a global service's task, the id of its node.
    pub task_slot: String,
}

/// What a payload's template may ask for beside its task.
pub trait PayloadSource {
    /// The value of a variable in the task's environment; empty when there is none, as in swarm mode.
    fn env(&self, name: &str) -> String;
    /// The data of the task's secret with this target.
    ///
    /// # Errors
    /// When there is none, or it is no text.
    fn secret(&self, target: &str) -> Result<String, TemplateError>;
    /// The data of the task's config with this target.
    ///
    /// # Errors
    /// When there is none, or it is no text.
    fn config(&self, target: &str) -> Result<String, TemplateError>;
}

impl TaskContext {
    /// Of a task on a node.
    #[must_use]
    pub fn new(task: &Task, node: &NodeDescription) -> Self {
        let node_id = task.node.map(|node| node.to_string()).unwrap_or_default();
        Self {
            service_id: task.service.to_string(),
            service_name: task.service_name.clone(),
            service_labels: task.service_labels.clone(),
            node_hostname: node.hostname.clone(),
            node_architecture: node.platform.architecture.clone(),
            node_os: node.platform.os.clone(),
            task_id: task.id.to_string(),
            task_name: task.name(),
            task_slot: if task.slot == 0 { node_id.clone() } else { task.shown_slot().to_string() },
            node_id,
        }
    }
}

impl Template {
    /// The text for a task.
    ///
    /// # Errors
    /// When the service lacks a label that is named, or the allowance is used up.
    pub fn expand(&self, task: &TaskContext, allowance: &mut Allowance) -> Result<String, TemplateError> {
        self.expand_payload(task, &Nothing, allowance)
    }

    /// The text for a task whose environment and payloads are known.
    ///
    /// # Errors
    /// When something is named that the task does not have, or the allowance is used up.
    pub fn expand_payload(
        &self,
        task: &TaskContext,
        payloads: &dyn PayloadSource,
        allowance: &mut Allowance,
    ) -> Result<String, TemplateError> {
        let mut expansion = Expansion { payloads, allowance, text: String::new() };
        self.0.execute(&mut expansion, &Value::at(Place::All, task))?;
        Ok(expansion.text)
    }
}

/// Connects the template engine to a task's values, the daemon's functions and the work limit.
struct Expansion<'a> {
    payloads: &'a dyn PayloadSource,
    allowance: &'a mut Allowance,
    text: String,
}

impl<'a> Host for Expansion<'a> {
    type Value = Value<'a>;
    type Error = TemplateError;
    type Items = Box<dyn Iterator<Item = (Value<'a>, Value<'a>)> + 'a>;

    fn literal(literal: &Literal) -> Value<'a> {
        match literal {
            Literal::Text(text) => Value::text(text.as_str()),
            Literal::Integer(number) => Value::Number(*number),
            Literal::Bool(truth) => Value::Truth(*truth),
            // The parser rejects floats in task templates.
            Literal::Float(_) | Literal::Nil => Value::Nothing,
        }
    }

    fn is_true(value: &Value<'a>) -> bool {
        value.is_true()
    }

    fn items(value: Value<'a>) -> Result<Self::Items, TemplateError> {
        Ok(match value {
            Value::Labels(labels) => {
                Box::new(labels.iter().map(|(key, value)| (Value::text(key.as_str()), Value::text(value.as_str()))))
            }
            Value::Number(count) => Box::new((0..count).map(|number| (Value::Number(number), Value::Number(number)))),
            Value::Nothing => Box::new(std::iter::empty()),
            other => return Err(TemplateError::NoRange(beginning(&other.to_string()))),
        })
    }

    fn fields(&self, base: Value<'a>, path: &[String], _is_root: bool) -> Result<Value<'a>, TemplateError> {
        path.iter().try_fold(base, |value, name| field(&value, name, path))
    }

    fn call(&mut self, function: &'static str, arguments: &[Value<'a>]) -> Result<Value<'a>, TemplateError> {
        Function::parsed(function)?.apply(arguments, self.payloads, self.allowance)
    }

    fn write_text(&mut self, text: &str) {
        self.text.push_str(text);
    }

    fn write_value(&mut self, value: &Value<'a>) -> Result<(), TemplateError> {
        self.text.push_str(&shown(value, self.allowance)?);
        Ok(())
    }

    fn spend(&mut self, work: usize) -> Result<(), TemplateError> {
        self.allowance.spend(work)
    }

    fn size(value: &Value<'a>) -> usize {
        value.size()
    }
}

fn field<'a>(value: &Value<'a>, name: &str, path: &[String]) -> Result<Value<'a>, TemplateError> {
    match value {
        Value::Labels(labels) => match labels.get(name) {
            Some(label) => Ok(Value::text(label.as_str())),
            None => Err(TemplateError::NoLabel(name.to_owned())),
        },
        Value::Part(place, task) => match place.member(name) {
            Some(member) => Ok(Value::at(member, task)),
            None => Err(unknown_field(path)),
        },
        _ => Err(unknown_field(path)),
    }
}

/// For texts outside payloads, which can't ask.
struct Nothing;

impl PayloadSource for Nothing {
    fn env(&self, _name: &str) -> String {
        String::new()
    }

    fn secret(&self, target: &str) -> Result<String, TemplateError> {
        Err(TemplateError::NoPayload { kind: "secret", target: target.to_owned() })
    }

    fn config(&self, target: &str) -> Result<String, TemplateError> {
        Err(TemplateError::NoPayload { kind: "config", target: target.to_owned() })
    }
}
