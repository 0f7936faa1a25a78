//! Tests when a node takes, announces, keeps and releases a floating address.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{AssignmentDiff, FloatingRole, Id, NodeDescription, NodeId, Revision, Timestamp};
use shoal_worker_core::{Action, CoreConfig, Failure, FailureKind, Input, PersistedState, WorkerCore};

const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 100));
const HOLD: FloatingRole = FloatingRole::HOLD;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kernel {
    Absent,
    Silent,
    Announcing,
}
use Kernel::{Absent, Announcing, Silent};

struct Node {
    core: WorkerCore,
    now: Timestamp,
    revision: u64,
    kernel: Kernel,
    /// The number of the last request for a lease.
    renewal: u64,
    timer: Timestamp,
}

impl Node {
    fn start(kernel: Kernel) -> Self {
        let config = CoreConfig::new(NodeId::from_random(1), NodeDescription::default());
        let core = WorkerCore::new(config, PersistedState::default());
        let mut node = Self {
            core,
            now: Timestamp(1),
            revision: 0,
            kernel,
            renewal: 0,
            timer: Timestamp(1),
        };
        node.handle(Input::FloatingFound(
            (kernel != Absent).then_some(ADDRESS).into_iter().collect(),
        ));
        node.handle(Input::Adopted(Vec::new()));
        node
    }

    fn holder() -> Self {
        let mut node = Self::start(Absent);
        node.connect(FormatVersion::CURRENT);
        assert_eq!(
            node.assign(Some(HOLD)),
            Absent,
            "its routes and ports do not answer yet"
        );
        assert_eq!(node.handle(Input::ServicesSet), Announcing);
        node
    }

    fn handle(&mut self, input: Input) -> Kernel {
        for action in self.core.handle(self.now, input) {
            match action {
                Action::SetFloating { announced, .. } if announced.contains(&ADDRESS) => self.kernel = Announcing,
                Action::SetFloating { roles, .. } if roles.contains_key(&ADDRESS) => self.kernel = Silent,
                Action::SetFloating { .. } => self.kernel = Absent,
                Action::RenewLease { number } => self.renewal = number,
                Action::ArmTimer { at } => self.timer = at,
                _ => {}
            }
        }
        self.kernel
    }

    fn connect(&mut self, leader: FormatVersion) -> Kernel {
        self.revision = 0;
        self.handle(Input::SessionUp);
        self.handle(Input::LeaderVersion(leader))
    }

    fn assign(&mut self, role: Option<FloatingRole>) -> Kernel {
        let base = Revision(self.revision);
        self.revision += 1;
        let mut diff = AssignmentDiff {
            base,
            result: Revision(self.revision),
            ..AssignmentDiff::default()
        };
        if role.is_some() || base != Revision(0) {
            diff.floating.insert(ADDRESS, role);
        }
        self.handle(Input::Assignments(diff))
    }

    /// Returns how long the timer took.
    fn await_timer(&mut self) -> Duration {
        let waited = self.timer.since(self.now);
        self.now = self.timer;
        self.handle(Input::Tick);
        waited
    }
}

#[test]
fn a_holder_without_a_session_keeps_the_address_until_another_announces_it() {
    let mut node = Node::holder();
    assert_eq!(node.handle(Input::SessionDown), Silent);
    assert_eq!(
        node.connect(FormatVersion::CURRENT),
        Silent,
        "the new leader has not sent its assignments"
    );
    assert_eq!(node.handle(Input::FloatingHeard(ADDRESS)), Absent);
    assert_eq!(node.assign(Some(HOLD)), Announcing);
}

#[test]
fn a_restarted_daemon_keeps_the_address_until_a_leader_that_knows_of_it_decides() {
    let mut node = Node::start(Announcing);
    assert_eq!(node.kernel, Silent);
    node.connect(FormatVersion::V14);
    assert_eq!(node.assign(None), Silent);
    node.connect(FormatVersion::V15);
    assert_eq!(node.assign(Some(HOLD)), Announcing);
    node.connect(FormatVersion::V15);
    assert_eq!(node.assign(None), Absent);
}

#[test]
fn leaving_the_swarm_releases_the_address_whatever_the_last_leader_was() {
    let mut node = Node::start(Silent);
    node.connect(FormatVersion::V14);
    node.handle(Input::SessionDown);
    assert_eq!(node.handle(Input::Assignments(AssignmentDiff::default())), Absent);
}

#[test]
fn a_contested_holder_is_silent_until_a_quorum_confirms_its_leader() {
    let mut node = Node::holder();
    assert_eq!(node.handle(Input::FloatingHeard(ADDRESS)), Silent);
    assert_eq!(node.renewal, 1);
    assert_eq!(node.handle(Input::LeaseRenewed { number: 1 }), Announcing);

    assert_eq!(node.handle(Input::FloatingHeard(ADDRESS)), Silent);
    assert_eq!(node.renewal, 1, "a persistent rival must not cause a flood of requests");
    node.await_timer();
    assert_eq!(node.renewal, 2);
    assert_eq!(
        node.handle(Input::SessionDown),
        Silent,
        "the rival may have released it since"
    );
}

#[test]
fn a_handover_keeps_the_address_but_never_takes_it() {
    let mut node = Node::holder();
    assert_eq!(node.assign(Some(FloatingRole::HandOver)), Silent);
    assert_eq!(node.handle(Input::FloatingHeard(ADDRESS)), Silent);
    assert_eq!(node.renewal, 0);
    assert_eq!(node.assign(None), Absent);
    assert_eq!(node.assign(Some(FloatingRole::HandOver)), Absent);
}

#[test]
fn a_failed_update_of_the_services_does_not_leave_the_address_without_a_holder() {
    let mut node = Node::start(Absent);
    node.connect(FormatVersion::CURRENT);
    node.assign(Some(HOLD));
    let failure = Failure {
        message: "rejected".to_owned(),
        kind: FailureKind::Temporary,
    };
    assert_eq!(node.handle(Input::ServicesFailed { failure }), Announcing);
    node.await_timer();
    assert_eq!(node.kernel, Announcing);
}

#[test]
fn a_shutdown_waits_for_the_handover_but_not_forever() {
    let shutting_down = |role| {
        let mut node = Node::holder();
        node.handle(Input::HostShutdown);
        node.assign(Some(role));
        assert!(!node.core.is_shut_down());
        node
    };
    let mut node = shutting_down(FloatingRole::HandOver);
    node.assign(None);
    assert!(node.core.is_shut_down());

    for (role, seconds) in [(HOLD, 3), (FloatingRole::HandOver, 20)] {
        let mut node = shutting_down(role);
        assert_eq!(node.await_timer(), Duration::from_secs(seconds));
        assert!(node.core.is_shut_down());
    }
}
