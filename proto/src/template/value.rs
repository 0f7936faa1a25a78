//! The static types that templates are checked against during parsing, and the values that they produce during
//! expansion.

use std::fmt;
use std::rc::Rc;

use super::expand::TaskContext;
use crate::model::Labels;

/// The static type of an expression: a path into the task context, `Text` for any other string, or `Unknown` if the
/// type is known only during expansion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ContextPath {
    Root,
    Service,
    ServiceId,
    ServiceName,
    ServiceLabels,
    Node,
    NodeId,
    NodeHostname,
    NodePlatform,
    NodeArchitecture,
    NodeOs,
    Task,
    TaskId,
    TaskName,
    TaskSlot,
    Text,
    Unknown,
}

/// The fields of each Go struct, in declaration order. Each row has the struct, the field's name and the field's type.
const MEMBERS: &[(ContextPath, &str, ContextPath)] = &[
    (ContextPath::Root, "Service", ContextPath::Service),
    (ContextPath::Root, "Node", ContextPath::Node),
    (ContextPath::Root, "Task", ContextPath::Task),
    (ContextPath::Service, "ID", ContextPath::ServiceId),
    (ContextPath::Service, "Name", ContextPath::ServiceName),
    (ContextPath::Service, "Labels", ContextPath::ServiceLabels),
    (ContextPath::Node, "ID", ContextPath::NodeId),
    (ContextPath::Node, "Hostname", ContextPath::NodeHostname),
    (ContextPath::Node, "Platform", ContextPath::NodePlatform),
    (ContextPath::NodePlatform, "Architecture", ContextPath::NodeArchitecture),
    (ContextPath::NodePlatform, "OS", ContextPath::NodeOs),
    (ContextPath::Task, "ID", ContextPath::TaskId),
    (ContextPath::Task, "Name", ContextPath::TaskName),
    (ContextPath::Task, "Slot", ContextPath::TaskSlot),
];

impl ContextPath {
    /// Returns the type of the named field, or `None` if no task can have such a field.
    pub(super) fn member(self, name: &str) -> Option<Self> {
        match self {
            Self::Unknown => Some(Self::Unknown),
            Self::ServiceLabels => Some(Self::Text),
            _ => MEMBERS
                .iter()
                .find(|(parent, field, _)| *parent == self && *field == name)
                .map(|(.., member)| *member),
        }
    }
}

/// The value of an expression.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Value<'a> {
    Text(Rc<str>),
    Bool(bool),
    Number(i64),
    Labels(&'a Labels),
    /// A struct in the task context.
    Struct(ContextPath, &'a TaskContext),
    /// The value of dot in a template that was called without an argument.
    Nil,
}

impl<'a> Value<'a> {
    pub(super) fn text(text: impl Into<Rc<str>>) -> Self {
        Self::Text(text.into())
    }

    /// Returns the value at `path` in the task context.
    pub(super) fn at(path: ContextPath, task: &'a TaskContext) -> Self {
        let text = match path {
            ContextPath::ServiceLabels => return Self::Labels(&task.service_labels),
            ContextPath::ServiceId => &task.service_id,
            ContextPath::ServiceName => &task.service_name,
            ContextPath::NodeId => &task.node_id,
            ContextPath::NodeHostname => &task.node_hostname,
            ContextPath::NodeArchitecture => &task.node_architecture,
            ContextPath::NodeOs => &task.node_os,
            ContextPath::TaskId => &task.task_id,
            ContextPath::TaskName => &task.task_name,
            ContextPath::TaskSlot => &task.task_slot,
            other => return Self::Struct(other, task),
        };
        Self::text(text.as_str())
    }

    /// Follows Go's rule for conditions: empty and zero values are false.
    pub(super) fn is_true(&self) -> bool {
        match self {
            Self::Text(text) => !text.is_empty(),
            Self::Bool(truth) => *truth,
            Self::Number(number) => *number != 0,
            Self::Labels(labels) => !labels.is_empty(),
            Self::Struct(..) => true,
            Self::Nil => false,
        }
    }

    /// Returns the cost of reading this value, in [`super::Budget`] units.
    pub(super) fn size(&self) -> usize {
        match self {
            Self::Text(text) => text.len(),
            _ => 1,
        }
    }
}

/// Formats values as Go does.
impl fmt::Display for Value<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) => out.write_str(text),
            Self::Bool(truth) => write!(out, "{truth}"),
            Self::Number(number) => write!(out, "{number}"),
            Self::Labels(labels) => {
                let pairs: Vec<String> = labels.iter().map(|(key, value)| format!("{key}:{value}")).collect();
                write!(out, "map[{}]", pairs.join(" "))
            }
            Self::Struct(path, task) => {
                let members = MEMBERS.iter().filter(|(parent, ..)| parent == path);
                let members: Vec<String> = members
                    .map(|(.., member)| Self::at(*member, task).to_string())
                    .collect();
                write!(out, "{{{}}}", members.join(" "))
            }
            Self::Nil => out.write_str("<no value>"),
        }
    }
}
