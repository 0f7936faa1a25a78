//! Labels pending tasks with the reason that the allocator or the scheduler has stored in their status.

use shoal_proto::model::{Task, TaskReason, TaskState};

/// Returns why a task is pending, or `None` if it is not.
pub(super) fn reason(task: &Task) -> Option<&'static str> {
    if task.desired > TaskState::Complete || task.status.state > TaskState::Pending {
        return None;
    }
    let Some(reason) = task.status.reason() else {
        return Some("queued");
    };
    Some(match reason {
        TaskReason::Address => "address",
        TaskReason::NodeUnavailable => "node_unavailable",
        TaskReason::Resources => "resources",
        TaskReason::Plugin => "plugin",
        TaskReason::Constraint | TaskReason::Isolation => "constraint",
        TaskReason::Platform => "platform",
        TaskReason::HostPort => "host_port",
        TaskReason::MaxReplicas => "max_replicas",
        TaskReason::ClusterVolume | TaskReason::LocalVolume | TaskReason::DataInUse => "volume",
        TaskReason::Home | TaskReason::NoHome => "home",
        TaskReason::NotReady
        | TaskReason::Unhealthy
        | TaskReason::AtMostOne
        | TaskReason::Evicted
        | TaskReason::Moved
        | TaskReason::Unknown => "unknown",
    })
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
            (
                Pending,
                "no suitable node (missing plugin on 1 node): no volume driver a on 1 node",
                Some("plugin"),
            ),
            (
                Pending,
                "no suitable node (cannot fulfill requested CSI volume mounts on 1 node)",
                Some("volume"),
            ),
            (Pending, "its volume a is on b, which is down", Some("volume")),
            (Pending, "no suitable node", Some("node_unavailable")),
            (Assigned, "", None),
        ] {
            let mut task = task(state);
            task.status.error = error.to_owned();
            assert_eq!(reason(&task), expected, "{error}");
        }
        assert_eq!(
            reason(&Task {
                desired: TaskState::Remove,
                ..task(Pending)
            }),
            None
        );
    }

    #[test]
    fn a_stored_reason_does_not_depend_on_the_error() {
        let mut task = task(TaskState::Pending);
        task.status.error = "reworded".to_owned();
        task.status.stored_reason = Some(TaskReason::HostPort);
        assert_eq!(reason(&task), Some("host_port"));
    }
}
