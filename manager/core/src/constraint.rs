//! Placement constraints, `KEY==VALUE` and `KEY!=VALUE`, with swarm mode's semantics.

use std::borrow::Cow;
use std::fmt;
use std::net::IpAddr;

use shoal_proto::model::{Cidr, Labels, Node, Role};
use shoal_syntax::label::ALSO_MEETS;

use crate::names::display_name;

/// A parsed constraint. It borrows from its text because it is parsed again for every node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Constraint<'a> {
    key: &'a str,
    operator: Operator,
    value: &'a str,
}

const NODE_LABELS: &str = "node.labels.";
const ENGINE_LABELS: &str = "engine.labels.";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operator {
    Equals,
    NotEquals,
}

impl Operator {
    /// Returns whether the constraint is met, given whether the node's value equals the constraint's.
    fn accepts(self, is_equal: bool) -> bool {
        match self {
            Self::Equals => is_equal,
            Self::NotEquals => !is_equal,
        }
    }
}

/// A syntax error in a constraint.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConstraintError {
    /// No operator.
    #[error("constraint '{0}' has no operator: write KEY==VALUE or KEY!=VALUE")]
    Operator(String),
    /// The key is invalid.
    #[error(
        "constraint '{text}': key '{key}' is invalid: use a letter or '_' followed by one or more letters, digits, '.', '-' and '_'"
    )]
    Key {
        /// The whole constraint.
        text: String,
        key: String,
    },
    /// The value is invalid.
    #[error(
        "constraint '{text}': value '{value}' is invalid: it must not be empty, and may contain letters, digits, spaces and : - _ . * ( ) ? + [ ] \\ ^ $ | /"
    )]
    Value {
        /// The whole constraint.
        text: String,
        value: String,
    },
}

impl<'a> Constraint<'a> {
    /// Parses a constraint. An unknown key is not an error; such a constraint never matches.
    ///
    /// # Errors
    /// Fails if the operator is missing, or the key or value is invalid.
    pub fn parse(text: &'a str) -> Result<Self, ConstraintError> {
        // `str::find` has a setup cost meant for long strings, which would dominate this function.
        let position_of = |operator: &[u8]| text.as_bytes().windows(2).position(|pair| pair == operator);
        let (at, operator) = match (position_of(b"=="), position_of(b"!=")) {
            (Some(at), _) => (at, Operator::Equals),
            (None, Some(at)) => (at, Operator::NotEquals),
            (None, None) => return Err(ConstraintError::Operator(text.to_owned())),
        };
        let key = text[..at].trim();
        let value = text[at + 2..].trim();
        if !is_key(key) {
            return Err(ConstraintError::Key {
                text: text.to_owned(),
                key: key.to_owned(),
            });
        }
        if value.is_empty() || !value.chars().all(is_value_char) {
            return Err(ConstraintError::Value {
                text: text.to_owned(),
                value: value.to_owned(),
            });
        }
        Ok(Self { key, operator, value })
    }

    /// Returns whether the node satisfies the constraint.
    #[must_use]
    pub fn matches_node(&self, node: &Node) -> bool {
        self.matches_attributes(node) || self.is_inherited_by(node)
    }

    /// Returns whether the node has taken the place of one that satisfied the constraint.
    fn is_inherited_by(&self, node: &Node) -> bool {
        let Some(listed) = node.spec.labels.get(ALSO_MEETS) else {
            return false;
        };
        listed
            .split(',')
            .any(|text| Constraint::parse(text).is_ok_and(|inherited| inherited == *self))
    }

    fn matches_attributes(&self, node: &Node) -> bool {
        if self.key.eq_ignore_ascii_case("node.ip") {
            return self.matches_address(&node.status.address);
        }
        self.node_value(node).is_some_and(|found| self.matches_value(&found))
    }

    /// Returns the key if the constraint selects a host by its name or address, both of which the host can change.
    pub(crate) fn host_key(&self) -> Option<&'a str> {
        let is_host_key = ["node.hostname", "node.ip"]
            .iter()
            .any(|key| self.key.eq_ignore_ascii_case(key));
        (is_host_key && self.operator == Operator::Equals).then_some(self.key)
    }

    /// Returns the node's value for the key, or `None` if the key is unknown. Label keys are case-sensitive, and a
    /// missing label is an empty string.
    #[must_use]
    pub fn node_value<'n>(&self, node: &'n Node) -> Option<Cow<'n, str>> {
        let label = |labels: &'n Labels, key: &str| labels.get(key).map_or("", String::as_str);
        if let Some(key) = self.key_after(NODE_LABELS) {
            return Some(label(&node.spec.labels, key).into());
        }
        if let Some(key) = self.key_after(ENGINE_LABELS) {
            return Some(label(&node.description.engine_labels, key).into());
        }
        let found = match self.key.to_ascii_lowercase().as_str() {
            "node.id" => return Some(node.id.to_string().into()),
            "node.hostname" => &node.description.hostname,
            "node.ip" => &node.status.address,
            "node.role" => match node.role {
                Role::Manager => "manager",
                Role::Worker => "worker",
            },
            "node.platform.os" => &node.description.platform.os,
            "node.platform.arch" => &node.description.platform.architecture,
            _ => return None,
        };
        Some(found.into())
    }

    /// Returns whether the two constraints contradict each other.
    fn contradicts(&self, other: &Self) -> bool {
        let is_same = self.value.eq_ignore_ascii_case(other.value);
        let values_conflict = match (self.operator, other.operator) {
            (Operator::Equals, Operator::Equals) => !is_same,
            (Operator::NotEquals, Operator::NotEquals) => false,
            _ => is_same,
        };
        // Two `node.ip` values may both match, because a subnet can contain an address.
        self.key == other.key && values_conflict && !self.key.eq_ignore_ascii_case("node.ip")
    }

    /// Returns the command that makes the node satisfy the constraint, or `None` if no command can.
    fn fix_command(&self, node: &Node) -> Option<String> {
        let key = self.key_after(NODE_LABELS)?;
        let name = display_name(node);
        let quoted = |text: String| {
            if text.contains(char::is_whitespace) {
                format!("'{text}'")
            } else {
                text
            }
        };
        Some(match self.operator {
            Operator::Equals => {
                let label = quoted(format!("{key}={}", self.value));
                format!("label {name}: node update --label-add {label} {name}")
            }
            Operator::NotEquals => format!("unlabel {name}: node update --label-rm {key} {name}"),
        })
    }

    /// Returns the rest of the key if it begins with the prefix, in any case.
    fn key_after(&self, prefix: &str) -> Option<&'a str> {
        let head = self.key.get(..prefix.len())?;
        head.eq_ignore_ascii_case(prefix).then(|| &self.key[prefix.len()..])
    }

    fn matches_value(&self, found: &str) -> bool {
        // Unicode case folding allocates, so it is used only for a value that is not ASCII.
        let equal_ignoring_case = || !found.is_ascii() && self.value.to_lowercase() == found.to_lowercase();
        let equal = self.value.eq_ignore_ascii_case(found) || equal_ignoring_case();
        self.operator.accepts(equal)
    }

    fn matches_address(&self, found: &str) -> bool {
        let Ok(found) = found.parse::<IpAddr>() else {
            return false;
        };
        let matches = match (self.value.parse::<IpAddr>(), self.value.parse::<Cidr>()) {
            (Ok(address), _) => address == found,
            (_, Ok(subnet)) => subnet.contains(found),
            _ => return false,
        };
        self.operator.accepts(matches)
    }
}

/// Returns whether the node satisfies all constraints. An unparsable constraint never matches; admission rejects those.
#[must_use]
pub fn satisfies_all(constraints: &[String], node: &Node) -> bool {
    first_unmet(constraints, node).is_none()
}

/// Returns the first constraint that the node does not satisfy.
#[must_use]
pub fn first_unmet<'a>(constraints: &'a [String], node: &Node) -> Option<&'a str> {
    let unmet = |text: &&String| !Constraint::parse(text).is_ok_and(|constraint| constraint.matches_node(node));
    constraints.iter().find(unmet).map(String::as_str)
}

/// Suggests how to make the node satisfy all constraints.
#[must_use]
pub(crate) fn remedy<'a>(constraints: &'a [String], node: &Node) -> ConstraintFix<'a> {
    let all: Vec<Constraint<'a>> = constraints
        .iter()
        .filter_map(|text| Constraint::parse(text).ok())
        .collect();
    for (index, later) in all.iter().enumerate() {
        if let Some(earlier) = all[..index].iter().find(|earlier| earlier.contradicts(later)) {
            return ConstraintFix::RemoveOne(*earlier, *later);
        }
    }
    let unmet: Vec<Constraint<'a>> = all
        .into_iter()
        .filter(|constraint| !constraint.matches_node(node))
        .collect();
    let not_about_label = unmet
        .iter()
        .find(|constraint| constraint.key_after(NODE_LABELS).is_none())
        .copied();
    match not_about_label {
        Some(constraint) => ConstraintFix::Change(constraint),
        None => ConstraintFix::Label(unmet),
    }
}

/// A suggested fix for unmet constraints. Node labels can be changed with a command; a node's other attributes cannot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ConstraintFix<'a> {
    /// All unmet constraints are about node labels, which the user can add or remove.
    Label(Vec<Constraint<'a>>),
    /// This constraint is about another attribute, so the constraint itself must change.
    Change(Constraint<'a>),
    /// Two constraints contradict each other; one must be removed.
    RemoveOne(Constraint<'a>, Constraint<'a>),
}

impl ConstraintFix<'_> {
    /// Describes the fix for this node.
    pub(crate) fn text(&self, node: &Node) -> String {
        match self {
            Self::Label(unmet) => {
                let changes: Vec<String> = unmet
                    .iter()
                    .filter_map(|constraint| constraint.fix_command(node))
                    .collect();
                changes.join(", and ")
            }
            Self::Change(constraint) => format!("change the constraint '{constraint}', or add a node that meets it"),
            Self::RemoveOne(one, other) => format!("remove '{one}' or '{other}': no node meets both"),
        }
    }
}

impl fmt::Display for Constraint<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let operator = match self.operator {
            Operator::Equals => "==",
            Operator::NotEquals => "!=",
        };
        write!(out, "{}{operator}{}", self.key, self.value)
    }
}

fn is_key(key: &str) -> bool {
    let mut chars = key.chars();
    let has_valid_start = chars
        .next()
        .is_some_and(|first| first.is_ascii_alphabetic() || first == '_');
    has_valid_start && key.len() > 1 && chars.all(|rest| rest.is_ascii_alphanumeric() || "-_.".contains(rest))
}

fn is_value_char(char: char) -> bool {
    char.is_ascii_alphanumeric() || char.is_ascii_whitespace() || ":-_.*()?+[]\\^$|/".contains(char)
}
