//! The assignments and final task statuses that a worker stores.

use std::collections::BTreeMap;

use shoal_format_tests::{Host, MessagePack};
use shoal_proto::model::{AssignmentSet, TaskId, TaskState, TaskStatus};

type FinalStatuses = BTreeMap<TaskId, TaskStatus>;

#[test]
fn samples() {
    MessagePack.check_samples::<AssignmentSet>("worker-assignments");
    MessagePack.check_samples::<FinalStatuses>("worker-final-statuses");
}

#[test]
fn assignments_open_from_both_roots() {
    let host = Host::unpack("v1/manager.tar.gz");
    for root in ["data", "exec"] {
        let set: AssignmentSet = MessagePack.round_trip(&host.file(&format!("{root}/worker/assignments")));
        assert!(set.tasks.values().any(|assigned| assigned.task.service_name == "web"));
        assert!(
            set.networks
                .values()
                .any(|network| network.name == "encrypted" && network.encrypted)
        );
        let statuses: FinalStatuses = MessagePack.round_trip(&host.file(&format!("{root}/worker/ended")));
        assert!(statuses.values().any(|status| status.state == TaskState::Complete));
    }
}
