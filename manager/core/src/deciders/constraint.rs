//! Placement constraints: `KEY==VALUE` and `KEY!=VALUE`, as swarm mode reads them.

use std::borrow::Cow;
use std::fmt;
use std::net::IpAddr;

use shoal_proto::model::{Cidr, Labels, Node, Role};

/// One constraint. Read anew for every node, so it only refers to its text.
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
    Differs,
}

/// The text is no constraint.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConstraintError {
    /// No operator.
    #[error("constraint '{0}' has no operator: write KEY==VALUE or KEY!=VALUE")]
    Operator(String),
    /// What stands before the operator.
    #[error(
        "constraint '{text}': key '{key}' is invalid: it begins with a letter or '_' and goes on with one or more letters, digits, '.', '-' and '_'"
    )]
    Key {
        /// The whole.
        text: String,
        /// Its key.
        key: String,
    },
    /// What stands after the operator.
    #[error(
        "constraint '{text}': value '{value}' is invalid: it must not be empty, and holds letters, digits, blanks and : - _ . * ( ) ? + [ ] \\ ^ $ | /"
    )]
    Value {
        /// The whole.
        text: String,
        /// Its value.
        value: String,
    },
}

impl<'a> Constraint<'a> {
    /// Reads a constraint. An unknown key is not an error: such a constraint never holds.
    ///
    /// # Errors
    /// [`ConstraintError`] names the part that is wrong.
    pub fn parse(text: &'a str) -> Result<Self, ConstraintError> {
        // A search for a text prepares for long ones, which takes more time than all else here.
        let find = |operator: &[u8]| text.as_bytes().windows(2).position(|pair| pair == operator);
        let (at, operator) = match (find(b"=="), find(b"!=")) {
            (Some(at), _) => (at, Operator::Equals),
            (None, Some(at)) => (at, Operator::Differs),
            (None, None) => return Err(ConstraintError::Operator(text.to_owned())),
        };
        let (key, value) = (&text[..at], &text[at + 2..]);
        let (key, value) = (key.trim(), value.trim());
        if !is_key(key) {
            return Err(ConstraintError::Key { text: text.to_owned(), key: key.to_owned() });
        }
        if value.is_empty() || !value.chars().all(is_value_char) {
            return Err(ConstraintError::Value { text: text.to_owned(), value: value.to_owned() });
        }
        Ok(Self { key, operator, value })
    }

    /// Whether a node fulfils it.
    #[must_use]
    pub fn holds_on(&self, node: &Node) -> bool {
        if self.key.eq_ignore_ascii_case("node.ip") {
            return self.compares_address(&node.status.address);
        }
        self.found_on(node).is_some_and(|found| self.compares(&found))
    }

    /// What a node has under its key; `None`: nobody knows the key. Keys of labels are compared to the letter; a label
    /// that is missing is an empty one.
    #[must_use]
    pub fn found_on<'n>(&self, node: &'n Node) -> Option<Cow<'n, str>> {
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

    /// Whether no node fulfils both: a key has one value.
    fn excludes(&self, other: &Self) -> bool {
        let is_same = self.value.eq_ignore_ascii_case(other.value);
        let differs = match (self.operator, other.operator) {
            (Operator::Equals, Operator::Equals) => !is_same,
            (Operator::Differs, Operator::Differs) => false,
            _ => is_same,
        };
        // A subnet may hold an address.
        self.key == other.key && differs && !self.key.eq_ignore_ascii_case("node.ip")
    }

    /// What to change of a node that does not fulfil it; `None`: no command does.
    fn change_of(&self, node: &Node) -> Option<String> {
        let (key, name) = (self.key_after(NODE_LABELS)?, name_of(node));
        let quoted = |text: String| if text.contains(char::is_whitespace) { format!("'{text}'") } else { text };
        Some(match self.operator {
            Operator::Equals => {
                let label = quoted(format!("{key}={}", self.value));
                format!("label {name}: node update --label-add {label} {name}")
            }
            Operator::Differs => format!("unlabel {name}: node update --label-rm {key} {name}"),
        })
    }

    fn key_after(&self, prefix: &str) -> Option<&'a str> {
        let head = self.key.get(..prefix.len())?;
        head.eq_ignore_ascii_case(prefix).then(|| &self.key[prefix.len()..])
    }

    fn compares(&self, found: &str) -> bool {
        let is_alike = || !found.is_ascii() && self.value.to_lowercase() == found.to_lowercase();
        let equal = self.value.eq_ignore_ascii_case(found) || is_alike();
        (self.operator == Operator::Equals) == equal
    }

    fn compares_address(&self, found: &str) -> bool {
        let Ok(found) = found.parse::<IpAddr>() else { return false };
        let matches = match (self.value.parse::<IpAddr>(), self.value.parse::<Cidr>()) {
            (Ok(address), _) => address == found,
            (_, Ok(subnet)) => subnet.contains(found),
            _ => return false,
        };
        (self.operator == Operator::Equals) == matches
    }
}

/// Whether a node fulfils all of them. One that can't be read never holds; admission lets none through.
#[must_use]
pub fn all_hold(constraints: &[String], node: &Node) -> bool {
    first_unmet(constraints, node).is_none()
}

/// The first that a node does not fulfil.
#[must_use]
pub fn first_unmet<'a>(constraints: &'a [String], node: &Node) -> Option<&'a str> {
    let unmet = |text: &&String| !Constraint::parse(text).is_ok_and(|constraint| constraint.holds_on(node));
    constraints.iter().find(unmet).map(String::as_str)
}

/// What to change so that a node fulfils all of them.
#[must_use]
pub(super) fn remedy<'a>(constraints: &'a [String], node: &Node) -> Remedy<'a> {
    let all: Vec<Constraint<'a>> = constraints.iter().filter_map(|text| Constraint::parse(text).ok()).collect();
    let mut pairs =
        all.iter().enumerate().flat_map(|(place, one)| all[..place].iter().map(move |other| (*other, *one)));
    if let Some((one, other)) = pairs.find(|(one, other)| one.excludes(other)) {
        return Remedy::LeaveOut(one, other);
    }
    let unmet: Vec<Constraint<'a>> = all.into_iter().filter(|constraint| !constraint.holds_on(node)).collect();
    let fixed = unmet.iter().find(|constraint| constraint.key_after(NODE_LABELS).is_none());
    fixed.copied().map_or(Remedy::Label(unmet), Remedy::Change)
}

/// What helps where constraints are not met. A label of a node is a word away; what a host is by itself is not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Remedy<'a> {
    Label(Vec<Constraint<'a>>),
    Change(Constraint<'a>),
    /// One of the two.
    LeaveOut(Constraint<'a>, Constraint<'a>),
}

impl Remedy<'_> {
    /// What to do about this node.
    pub(super) fn text(&self, node: &Node) -> String {
        match self {
            Self::Label(unmet) => {
                let changes: Vec<String> = unmet.iter().filter_map(|constraint| constraint.change_of(node)).collect();
                changes.join(", and ")
            }
            Self::Change(fixed) => format!("change the constraint '{fixed}', or add a node that meets it"),
            Self::LeaveOut(one, other) => format!("leave out '{one}' or '{other}': no node meets both"),
        }
    }
}

impl fmt::Display for Constraint<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let operator = match self.operator {
            Operator::Equals => "==",
            Operator::Differs => "!=",
        };
        write!(out, "{}{operator}{}", self.key, self.value)
    }
}

fn is_key(key: &str) -> bool {
    let mut chars = key.chars();
    let first = chars.next().is_some_and(|first| first.is_ascii_alphabetic() || first == '_');
    first && key.len() > 1 && chars.all(|rest| rest.is_ascii_alphanumeric() || "-_.".contains(rest))
}

fn is_value_char(char: char) -> bool {
    char.is_ascii_alphanumeric() || char.is_ascii_whitespace() || ":-_.*()?+[]\\^$|/".contains(char)
}

/// The same of one that is at hand.
pub(crate) fn name_of(node: &Node) -> String {
    match node.description.hostname.as_str() {
        "" => node.id.to_string(),
        name => name.to_owned(),
    }
}
