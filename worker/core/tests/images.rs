//! Tests of how a worker gets a pinned image with an old leader, without a leader, and when downloads stall or fail.

#[expect(dead_code, reason = "the helpers are shared with the other tests")]
mod support;

use std::sync::Arc;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    AssignmentSet, HeldImage, Id, ImageAnswer, ImageDigest, ImageGrant, ImagePeer, ImagePlan, ImageRequest,
    ImageSource, NodeId, PeerFault, REPORTED_IMAGES_MAX, Revision, TaskState, TaskStatus,
};
use shoal_worker_core::{Action, CoreConfig, Failure, FailureKind, Input, PersistedState, PullId, WorkerCore};

const IMAGE: ImageDigest = ImageDigest([0xff; 32]);
const PULL: PullId = PullId(1);

/// A core with one task, and the actions of its last call.
struct Worker {
    core: WorkerCore,
    actions: Vec<Action>,
}

impl Worker {
    fn new(leader: FormatVersion, held: Vec<(ImageDigest, HeldImage)>) -> Self {
        let core = WorkerCore::new(
            CoreConfig::new(support::me(), support::description()),
            PersistedState::default(),
        );
        let mut worker = Self {
            core,
            actions: Vec::new(),
        };
        let mut task = support::task(1, TaskState::Running, None);
        Arc::make_mut(&mut task.task.spec).container.image = format!("app@{IMAGE}");
        let set = AssignmentSet {
            tasks: [(task.task.id, Arc::new(task))].into(),
            ..AssignmentSet::default()
        };
        let assignments = Input::Assignments(AssignmentSet::default().difference(&set, Revision(0)));
        let held = Input::ImagesHeld(held);
        let adopted = Input::Adopted(Vec::new());
        worker.feed(
            0,
            [
                held,
                adopted,
                Input::SessionUp,
                Input::LeaderVersion(leader),
                assignments,
            ],
        );
        worker
    }

    fn feed<const N: usize>(&mut self, seconds: i64, inputs: [Input; N]) {
        self.actions = self.core.handle_all(support::at(seconds * 1000), inputs);
    }

    fn answer(&mut self, attempt: u64, source: ImageSource) {
        let answers = [(IMAGE, ImageAnswer { attempt, source })].into();
        self.feed(
            0,
            [Input::ImagePlan(ImagePlan {
                answers,
                ..ImagePlan::default()
            })],
        );
    }

    fn pulls(&self) -> bool {
        self.actions.iter().any(|action| matches!(action, Action::Pull { .. }))
    }

    fn request(&self) -> Option<&ImageRequest> {
        self.actions.iter().find_map(|action| match action {
            Action::ReportImages(report) => report.requests.get(&IMAGE),
            _ => None,
        })
    }

    fn status(&self) -> TaskStatus {
        self.core
            .status(support::task_id(1))
            .cloned()
            .unwrap_or_else(|| unreachable!("the task is assigned"))
    }
}

fn failure(message: &str) -> Failure {
    Failure {
        message: message.to_owned(),
        kind: FailureKind::Fatal,
    }
}

#[test]
fn an_old_leader_is_not_asked() {
    let worker = Worker::new(FormatVersion::V4, Vec::new());
    assert!(
        worker.pulls()
            && !worker
                .actions
                .iter()
                .any(|action| matches!(action, Action::ReportImages(_)))
    );
}

#[test]
fn a_held_image_is_used_at_once_and_reported_even_if_it_is_the_oldest_of_many() {
    let digest = |number: u16| ImageDigest(std::array::from_fn(|index| number.to_be_bytes()[index % 2]));
    let held = (0..1000)
        .map(digest)
        .chain([IMAGE])
        .map(|digest| (digest, HeldImage::default()));
    let worker = Worker::new(FormatVersion::V5, held.collect());
    assert!(worker.pulls() && worker.request().is_none());
    let reported = worker.actions.iter().find_map(|action| match action {
        Action::ReportImages(report) => report.held.as_ref(),
        _ => None,
    });
    assert!(reported.is_some_and(|held| held.len() == REPORTED_IMAGES_MAX && held.contains_key(&IMAGE)));
}

#[test]
fn an_image_that_cannot_be_served_is_used_without_waiting_and_not_offered() {
    let mut worker = Worker::new(FormatVersion::V5, Vec::new());
    worker.feed(0, [Input::ImagesUnservable([IMAGE].into())]);
    assert!(worker.pulls());
    worker.feed(
        0,
        [Input::ImageReady {
            pull: PULL,
            image: "id".to_owned(),
        }],
    );
    assert!(
        !worker
            .actions
            .iter()
            .any(|action| matches!(action, Action::ReportImages(_)))
    );
}

#[test]
fn without_a_leader_the_registry_is_used_after_a_wait_and_its_failure_does_not_reject_the_task() {
    let mut worker = Worker::new(FormatVersion::V5, Vec::new());
    worker.feed(0, [Input::SessionDown]);
    worker.feed(14, [Input::Tick]);
    assert!(!worker.pulls());
    assert_eq!(
        worker.status().message,
        "preparing: waiting for a manager to find the image"
    );
    worker.feed(15, [Input::Tick]);
    assert!(worker.pulls());
    worker.feed(
        15,
        [Input::ImageFailed {
            pull: PULL,
            failure: failure("manifest unknown"),
        }],
    );
    assert_eq!(
        (worker.status().state, worker.status().error.as_str()),
        (TaskState::Preparing, "manifest unknown")
    );
}

#[test]
fn failures_are_reported_to_the_next_leader_and_named_in_the_status() {
    let mut worker = Worker::new(FormatVersion::V5, Vec::new());
    let peer = ImagePeer {
        node: NodeId::from_random(2),
        name: "two".to_owned(),
        address: "two:2377".to_owned(),
    };
    worker.answer(1, ImageSource::Peer(peer.clone()));
    assert_eq!(worker.status().message, "preparing: fetching the image from node two");
    worker.feed(
        0,
        [
            Input::SessionDown,
            Input::PeerUnreachable {
                pull: PULL,
                failure: failure("timed out"),
            },
        ],
    );
    worker.feed(0, [Input::SessionUp, Input::LeaderVersion(FormatVersion::V5)]);
    assert_eq!(
        worker.request().unwrap().failed_peers,
        [(peer.node, PeerFault::Unreachable)].into()
    );
    worker.answer(1, ImageSource::Registry);
    assert!(!worker.pulls(), "that answer is outdated");
    worker.answer(2, ImageSource::Registry);
    worker.feed(
        0,
        [Input::ImageFailed {
            pull: PULL,
            failure: failure("manifest unknown"),
        }],
    );
    assert!(worker.request().unwrap().skips_registry);
    worker.answer(3, ImageSource::Nowhere);
    assert_eq!(
        worker.status().error,
        "manifest unknown; fetching the image from node two also failed: timed out"
    );
    assert_eq!(worker.status().state, TaskState::Preparing);
}

#[test]
fn a_pull_without_progress_is_reported_as_stalled() {
    let mut worker = Worker::new(FormatVersion::V5, Vec::new());
    worker.answer(1, ImageSource::Registry);
    let progress = |text: &str| Input::ImageProgress {
        pull: PULL,
        progress: text.to_owned(),
    };
    worker.feed(10, [progress("1 MB")]);
    worker.feed(39, [progress("1 MB")]);
    assert!(worker.request().is_none());
    worker.feed(40, [Input::Tick]);
    assert!(worker.request().unwrap().is_stalled);
    worker.feed(41, [progress("2 MB")]);
    assert!(!worker.request().unwrap().is_stalled);
}

#[test]
fn grants_end_with_the_session_but_kept_images_last_until_the_node_leaves() {
    let mut worker = Worker::new(FormatVersion::V5, vec![(IMAGE, HeldImage::default())]);
    let grants = [ImageGrant {
        digest: IMAGE,
        node: NodeId::from_random(2),
    }]
    .into();
    let keep = Some([format!("app@{IMAGE}")].into());
    worker.feed(
        0,
        [Input::ImagePlan(ImagePlan {
            grants,
            keep,
            ..ImagePlan::default()
        })],
    );
    worker.feed(0, [Input::SessionDown]);
    assert!(worker.actions.contains(&Action::GrantImages([].into())));
    let empty = || Input::Assignments(AssignmentSet::default().difference(&AssignmentSet::default(), Revision(0)));
    let undecided = Input::ImagePlan(ImagePlan::default());
    worker.feed(
        0,
        [
            Input::SessionUp,
            Input::LeaderVersion(FormatVersion::V5),
            empty(),
            undecided,
        ],
    );
    assert_eq!(worker.core.assignments().kept_images.len(), 1);
    worker.feed(0, [Input::SessionDown, empty()]);
    assert!(worker.core.assignments().kept_images.is_empty());
}
