//! Sorts pending tasks into a fixed set of reasons.
//!
//! The reason comes from the error that the allocator or the scheduler stored in the task, because running the filters
//! again would cost a pass over all nodes for each service. The scheduler's message is swarm mode's, which is stable.

use shoal_proto::model::{Task, TaskState};

/// A phrase of each filter's message, and the filter's reason.
const FILTERS: [(&str, &str); 8] = [
    ("not available for new tasks", "node_unavailable"),
    ("insufficient resources", "resources"),
    ("missing plugin", "plugin"),
    ("scheduling constraints", "constraint"),
    ("unsupported platform", "platform"),
    ("host-mode port", "host_port"),
    ("max replicas", "max_replicas"),
    ("CSI volume", "volume"),
];

/// Returns why a task is pending, or `None` if it is not.
pub(super) fn reason(task: &Task) -> Option<&'static str> {
    let error = task.status.error.as_str();
    match task.status.state {
        _ if task.desired > TaskState::Complete => None,
        TaskState::New | TaskState::Pending if error.is_empty() => Some("queued"),
        TaskState::New => Some("address"),
        TaskState::Pending => Some(placement_reason(error).unwrap_or("node_unavailable")),
        _ => None,
    }
}

/// Returns the reason of the filter that rejected the most nodes, which the message names first.
fn placement_reason(error: &str) -> Option<&'static str> {
    if error.starts_with("its volume ") {
        return Some("volume");
    }
    let first = error.strip_prefix("no suitable node (")?.split([';', ')']).next()?;
    FILTERS.iter().find(|(phrase, _)| first.contains(phrase)).map(|(_, reason)| *reason)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::convert::testing::task;

    #[test]
    fn each_pending_task_has_one_reason() {
        use TaskState::{Assigned, New, Pending};
        let several = "no suitable node (scheduling constraints not satisfied on 2 nodes; insufficient resources on 1 \
                       node): 'node.labels.a==max replicas' is not met on 2 nodes";
        for (state, error, expected) in [
            (New, "", Some("queued")),
            (Pending, "", Some("queued")),
            (New, "network a has no free address", Some("address")),
            (Pending, several, Some("constraint")),
            (Pending, "no suitable node (missing plugin on 1 node): no volume driver a on 1 node", Some("plugin")),
            (Pending, "no suitable node (cannot fulfill requested CSI volume mounts on 1 node)", Some("volume")),
            (Pending, "its volume a is on b, which is down", Some("volume")),
            (Pending, "no suitable node", Some("node_unavailable")),
            (Assigned, "", None),
        ] {
            let mut task = task(state);
            task.status.error = error.to_owned();
            assert_eq!(reason(&task), expected, "{error}");
        }
        assert_eq!(reason(&Task { desired: TaskState::Remove, ..task(Pending) }), None);
    }

    #[test]
    fn the_scheduler_s_messages_are_recognized() {
        let expected_output = include_str!("../../../manager/core/tests/scripts/scheduler.txt");
        let messages: Vec<_> = expected_output.match_indices("no suitable node (").collect();
        assert!(!messages.is_empty());
        for (start, _) in messages {
            let message = expected_output[start..].lines().next().unwrap();
            assert!(placement_reason(message).is_some(), "{message}");
        }
    }
}
