//! Executes a parsed template for one task.

use shoal_template::tree::Literal;
use shoal_template::{Environment, excerpt};

use super::check::unknown_field;
use super::functions::{Function, render};
use super::value::{ContextPath, Value};
use super::{Budget, Template, TemplateError};
use crate::model::{Labels, NodeDescription, Task};

/// The task data that a template can refer to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskContext {
    pub service_id: String,
    pub service_name: String,
    pub service_labels: Labels,
    pub node_id: String,
    pub node_hostname: String,
    /// As reported by uname(2).
    pub node_architecture: String,
    pub node_os: String,
    pub task_id: String,
    pub task_name: String,
    /// The slot number, or the node ID for a task of a global service.
    pub task_slot: String,
}

/// Provides the `env`, `secret` and `config` functions to the template of a secret or config.
pub trait TaskLookup {
    /// Returns a variable from the task's environment. As in swarm mode, an unset variable is empty.
    fn env(&self, name: &str) -> String;
    /// Returns the data of the task's secret with this target.
    ///
    /// # Errors
    /// Fails if there is no such secret or it is not UTF-8.
    fn secret(&self, target: &str) -> Result<String, TemplateError>;
    /// Returns the data of the task's config with this target.
    ///
    /// # Errors
    /// Fails if there is no such config or it is not UTF-8.
    fn config(&self, target: &str) -> Result<String, TemplateError>;
}

impl TaskContext {
    /// Creates the context for a task on a node.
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
            // Slot 0 means that the service is global.
            task_slot: if task.slot == 0 {
                node_id.clone()
            } else {
                task.display_slot().to_string()
            },
            node_id,
        }
    }
}

impl Template {
    /// Expands the template for a task.
    ///
    /// # Errors
    /// Fails if the service lacks a referenced label, or the budget is exhausted.
    pub fn expand(&self, task: &TaskContext, budget: &mut Budget) -> Result<String, TemplateError> {
        self.expand_with_lookup(task, &NoLookup, budget)
    }

    /// Expands the template of a secret or config, with access to the task's environment, secrets and configs.
    ///
    /// # Errors
    /// Fails if the template refers to something that the task does not have, or the budget is exhausted.
    pub fn expand_with_lookup(
        &self,
        task: &TaskContext,
        lookup: &dyn TaskLookup,
        budget: &mut Budget,
    ) -> Result<String, TemplateError> {
        let mut expansion = Expansion {
            lookup,
            budget,
            text: String::new(),
        };
        self.0.execute(&mut expansion, &Value::at(ContextPath::Root, task))?;
        Ok(expansion.text)
    }
}

/// Connects the template engine to a task's values, the daemon's functions and the work limit.
struct Expansion<'a> {
    lookup: &'a dyn TaskLookup,
    budget: &'a mut Budget,
    text: String,
}

impl<'a> Environment for Expansion<'a> {
    type Value = Value<'a>;
    type Error = TemplateError;
    type Items = Box<dyn Iterator<Item = (Value<'a>, Value<'a>)> + 'a>;

    fn literal(literal: &Literal) -> Value<'a> {
        match literal {
            Literal::Text(text) => Value::text(text.as_str()),
            Literal::Integer(number) => Value::Number(*number),
            Literal::Bool(truth) => Value::Bool(*truth),
            // The parser rejects floats in task templates.
            Literal::Float(_) | Literal::Nil => Value::Nil,
        }
    }

    fn is_true(value: &Value<'a>) -> bool {
        value.is_true()
    }

    fn items(value: Value<'a>) -> Result<Self::Items, TemplateError> {
        Ok(match value {
            Value::Labels(labels) => Box::new(
                labels
                    .iter()
                    .map(|(key, value)| (Value::text(key.as_str()), Value::text(value.as_str()))),
            ),
            Value::Number(count) => Box::new((0..count).map(|number| (Value::Number(number), Value::Number(number)))),
            Value::Nil => Box::new(std::iter::empty()),
            other => return Err(TemplateError::NotIterable(excerpt(&other.to_string()))),
        })
    }

    fn fields(&self, base: Value<'a>, path: &[String], _is_root: bool) -> Result<Value<'a>, TemplateError> {
        path.iter().try_fold(base, |value, name| field(&value, name, path))
    }

    fn call(&mut self, function: &'static str, arguments: &[Value<'a>]) -> Result<Value<'a>, TemplateError> {
        Function::parsed(function)?.apply(arguments, self.lookup, self.budget)
    }

    fn write_text(&mut self, text: &str) {
        self.text.push_str(text);
    }

    fn write_value(&mut self, value: &Value<'a>) -> Result<(), TemplateError> {
        self.text.push_str(&render(value, self.budget)?);
        Ok(())
    }

    fn spend(&mut self, work: usize) -> Result<(), TemplateError> {
        self.budget.spend(work)
    }

    fn size(value: &Value<'a>) -> usize {
        value.size()
    }
}

/// Returns the label or the struct member `name` of a value. `path` is the whole field path, for the error message.
fn field<'a>(value: &Value<'a>, name: &str, path: &[String]) -> Result<Value<'a>, TemplateError> {
    match value {
        Value::Labels(labels) => match labels.get(name) {
            Some(label) => Ok(Value::text(label.as_str())),
            None => Err(TemplateError::NoLabel(name.to_owned())),
        },
        Value::Struct(parent, task) => match parent.member(name) {
            Some(member) => Ok(Value::at(member, task)),
            None => Err(unknown_field(path)),
        },
        _ => Err(unknown_field(path)),
    }
}

/// The lookup for spec templates, which have no access to the environment, secrets or configs.
struct NoLookup;

impl TaskLookup for NoLookup {
    fn env(&self, _name: &str) -> String {
        String::new()
    }

    fn secret(&self, target: &str) -> Result<String, TemplateError> {
        Err(TemplateError::TargetNotFound {
            kind: "secret",
            target: target.to_owned(),
        })
    }

    fn config(&self, target: &str) -> Result<String, TemplateError> {
        Err(TemplateError::TargetNotFound {
            kind: "config",
            target: target.to_owned(),
        })
    }
}
