//! Tests of the images that a task's mounts need, and of the containers whose anonymous volumes are still to be taken over.

#[expect(dead_code, reason = "the helpers are shared with the other tests")]
mod support;

use std::sync::Arc;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    AssignmentSet, DataIdentity, ImageDigest, Mount, MountKind, PullCredentials, RecordedVolume, Revision, Sensitive,
    TaskAssignment, TaskState, VolumeOptions,
};
use shoal_syntax::project_files::REPOSITORY;
use shoal_worker_core::{Action, CoreConfig, Input, PersistedState, WorkerCore};

/// A core whose pulls and containers succeed at once, unless it is stalled.
struct Worker {
    core: WorkerCore,
    assignments: AssignmentSet,
    is_stalled: bool,
    log: Vec<String>,
}

impl Worker {
    fn new() -> Self {
        let core = WorkerCore::new(
            CoreConfig::new(support::me(), support::description()),
            PersistedState::default(),
        );
        let mut worker = Self {
            core,
            assignments: AssignmentSet::default(),
            is_stalled: false,
            log: Vec::new(),
        };
        let leader = Input::LeaderVersion(FormatVersion::CURRENT);
        worker.feed(
            0,
            vec![
                Input::ImagesHeld(Vec::new()),
                Input::Adopted(Vec::new()),
                Input::SessionUp,
                leader,
            ],
        );
        worker
    }

    fn assign(&mut self, seconds: i64, task: TaskAssignment) {
        self.assignments.tasks = [(task.task.id, Arc::new(task))].into();
        let diff = AssignmentSet::default().difference(&self.assignments, Revision(0));
        self.feed(seconds, vec![Input::Assignments(diff)]);
    }

    fn feed(&mut self, seconds: i64, mut inputs: Vec<Input>) {
        while !inputs.is_empty() {
            for action in self
                .core
                .handle_all(support::at(seconds * 1000), std::mem::take(&mut inputs))
            {
                match action {
                    Action::Pull {
                        pull,
                        image,
                        credentials,
                    } if !self.is_stalled => {
                        self.log.push(format!("pull {image} {}", credentials.is_some()));
                        inputs.push(Input::ImageReady { pull, image });
                    }
                    Action::ReportImages(report) => {
                        self.log.extend(
                            report
                                .requests
                                .values()
                                .map(|request| format!("ask {}", request.skips_registry)),
                        );
                    }
                    Action::CreateContainer { task, image, .. } => {
                        self.log.push(format!("create {image}"));
                        inputs.push(Input::ContainerCreated {
                            task: task.id,
                            container: task.id.to_string(),
                        });
                    }
                    Action::RemoveContainer { .. } => self.log.push("remove".to_owned()),
                    _ => {}
                }
            }
        }
    }
}

fn task(number: u8, mounts: Vec<MountKind>) -> TaskAssignment {
    let mut assigned = support::task(number, TaskState::Ready, None);
    assigned.task.slot = 1;
    let container = &mut Arc::make_mut(&mut assigned.task.spec).container;
    container.mounts = mounts.into_iter().map(|kind| Mount::new(kind, "/app")).collect();
    container.pull_credentials = Some(PullCredentials {
        registry_auth: Sensitive("secret".to_owned()),
    });
    assigned
}

fn image(source: &str) -> MountKind {
    MountKind::Image {
        source: source.to_owned(),
        subpath: None,
    }
}

fn volume(key: &str, value: &str) -> MountKind {
    let options = VolumeOptions {
        labels: [(key.to_owned(), value.to_owned())].into(),
        ..VolumeOptions::default()
    };
    MountKind::Volume {
        source: "data".to_owned(),
        options,
    }
}

#[test]
fn each_image_is_fetched_once_and_credentials_stay_with_their_registry() {
    let mut worker = Worker::new();
    worker.assign(
        0,
        task(
            1,
            ["assets", "other.example/tools", "assets", "web:1"].map(image).into(),
        ),
    );
    assert_eq!(
        worker.log,
        [
            "pull assets true",
            "pull other.example/tools false",
            "pull web:1 true",
            "create web:1"
        ]
    );
}

#[test]
fn project_files_are_never_pulled_and_not_needed_for_a_volume_that_exists() {
    let filled = || {
        vec![volume(
            "shoal.fill-from",
            &format!("{REPOSITORY}@{}", ImageDigest([1; 32])),
        )]
    };
    let mut worker = Worker::new();
    worker.assign(0, task(1, filled()));
    worker.feed(1, vec![Input::SessionDown]);
    worker.feed(3600, vec![Input::Tick]);
    assert_eq!(worker.log, ["ask true"]);

    let mut worker = Worker::new();
    let recorded = RecordedVolume {
        identity: Some(DataIdentity(1)),
        is_in_use: true,
    };
    worker.assignments.local_volumes.insert("data".to_owned(), recorded);
    worker.assign(0, task(1, filled()));
    assert_eq!(worker.log, ["pull web:1 true", "create web:1"]);
}

#[test]
fn a_deleted_task_s_container_stays_until_its_anonymous_volumes_are_taken_over() {
    let mut worker = Worker::new();
    worker.assign(0, task(1, Vec::new()));
    worker.is_stalled = true;
    worker.assign(1, task(2, vec![volume("shoal.anonymous", "true")]));
    worker.feed(600, vec![Input::Tick]);
    worker.is_stalled = false;
    let mut next = task(3, vec![volume("shoal.anonymous", "true")]);
    Arc::make_mut(&mut next.task.spec).container.image = "web:2".to_owned();
    worker.assign(601, next);
    worker.feed(1200, vec![Input::Tick]);
    assert_eq!(worker.log[2..], ["pull web:2 true", "create web:2", "remove"]);
}

#[test]
fn a_task_that_is_shut_down_before_its_start_releases_its_mounts() {
    let mut worker = Worker::new();
    let mut prepared = task(1, vec![volume("team", "shop")]);
    worker.assign(0, prepared.clone());
    prepared.task.desired = TaskState::Shutdown;
    worker.assign(1, prepared);
    assert_eq!(worker.log, ["pull web:1 true", "create web:1", "remove"]);
}
