//! How messages name nodes, tasks and times, how they shorten long text, and which names are valid.

use shoal_proto::model::{ControlError, ControlErrorKind, Node, NodeId, Task, Timestamp};
use shoal_syntax::label::MAINTENANCE;

use crate::limits::{OUTDATED_NODES_NAMED, PROBLEM_BYTES, USER_NAME_LENGTH};
use crate::store::Tables;

/// Returns the node's hostname, or its ID if it has not reported one.
pub(crate) fn display_name(node: &Node) -> String {
    match node.description.hostname.as_str() {
        "" => node.id.to_string(),
        name => name.to_owned(),
    }
}

/// Quotes a value if necessary, because an administrator may paste the suggested command into a shell.
///
/// A deployer chooses the value, so single quotes and control characters become `?`. The `shlex` crate would keep
/// control characters, on which a terminal acts even inside quotes.
pub(crate) fn shell_word(value: &str) -> String {
    let is_plain = value
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-_.:/".contains(&byte));
    if is_plain {
        return value.to_owned();
    }
    let harmless = value.replace(|character: char| character == '\'' || character.is_control(), "?");
    format!("'{harmless}'")
}

/// Returns the display name of a node, or its ID if the node is unknown.
pub(crate) fn node_name(tables: &Tables, node: NodeId) -> String {
    tables
        .node(node)
        .map_or_else(|| node.to_string(), |node| display_name(node))
}

/// Returns the display names of the nodes, separated by commas.
pub(crate) fn node_names(tables: &Tables, nodes: &[NodeId]) -> String {
    nodes
        .iter()
        .map(|node| node_name(tables, *node))
        .collect::<Vec<_>>()
        .join(", ")
}

/// Says how to end a node's maintenance.
pub(crate) fn end_maintenance(node: &Node) -> String {
    format!(
        "to end the maintenance, run `shoal node update --label-rm {MAINTENANCE} {}`",
        display_name(node)
    )
}

/// Returns the name used in task lists: `service.slot`, or `service.node` for a global service.
pub(crate) fn task_name(task: &Task) -> String {
    match (task.slot, task.node) {
        // A global service's task has slot number 0.
        (0, Some(node)) => format!("{}.{node}", task.service_name),
        _ => format!("{}.{}", task.service_name, task.display_slot()),
    }
}

/// Sorts and joins node names, and shortens a long list.
pub(crate) fn name_list(mut names: Vec<String>) -> String {
    names.sort();
    let omitted = names.len().saturating_sub(OUTDATED_NODES_NAMED);
    names.truncate(OUTDATED_NODES_NAMED);
    if omitted == 0 {
        names.join(", ")
    } else {
        format!("{} and {omitted} more", names.join(", "))
    }
}

/// Shortens an overlong message by cutting out its middle. The middle is an echoed value; the field name comes before
/// it and the fix after it.
pub(crate) fn truncate_middle(text: String) -> String {
    if text.len() <= PROBLEM_BYTES {
        return text;
    }
    let head = text.floor_char_boundary(PROBLEM_BYTES / 2);
    let tail = text.ceil_char_boundary(text.len() - PROBLEM_BYTES / 2);
    format!("{}[...]{}", &text[..head], &text[tail..])
}

/// Checks the name of a user or a channel, or of a stack that one of them refers to. `signs` lists the characters that
/// are allowed besides letters and digits, and `kind` is for the error.
pub(crate) fn check_name(kind: &str, name: &str, signs: &str) -> Result<(), ControlError> {
    if name.len() <= USER_NAME_LENGTH
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name
            .chars()
            .all(|character| character.is_ascii_alphanumeric() || signs.contains(character))
    {
        return Ok(());
    }
    let text = format!(
        "invalid {kind} name {name:?}: use up to {USER_NAME_LENGTH} letters, digits and any of {signs:?}, and begin with a letter or digit"
    );
    Err(ControlError::new(ControlErrorKind::Invalid, truncate_middle(text)))
}

/// Formats a time as in RFC 3339, rounded down to a second.
pub(crate) fn utc(time: Timestamp) -> String {
    jiff::Timestamp::from_second(time.0.div_euclid(1_000_000_000))
        .unwrap_or_default()
        .to_string()
}
