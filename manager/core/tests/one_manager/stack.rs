//! A swarm of one node whose worker does what each task's argument says, for the tests of releases.

use std::sync::Arc;
use std::time::Duration;

use shoal_manager_core::Input;
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    ClusterSpec, ControlError, ControlRequest, Id, NodeDescription, Release, ReleasePolicy, ReleaseTarget,
    RestartCondition, RevisionId, Service, ServiceSpec, StackRevision, StackSpecs, Task, TaskExit, TaskReason,
    TaskReport, TaskState, TaskStatus, Timestamp, VolumeReport,
};

use super::host::{SESSION, TestHost, description, node};

pub(crate) struct Swarm {
    pub(crate) host: TestHost,
    /// While set, the tasks that are told to stop keep running.
    pub(crate) stops_slowly: bool,
    /// While set, every task behaves as one with the argument `run`.
    pub(crate) is_repaired: bool,
}

impl Swarm {
    pub(crate) fn new() -> Self {
        Self::with_version(FormatVersion::CURRENT)
    }

    pub(crate) fn with_version(format_version: FormatVersion) -> Self {
        let mut host = TestHost::swarm_with(
            ClusterSpec::default(),
            NodeDescription {
                format_version,
                ..description()
            },
        );
        host.input(Input::LocalVolumes {
            node: node(),
            session: SESSION,
            report: VolumeReport::default(),
        });
        Self {
            host,
            stops_slowly: false,
            is_repaired: false,
        }
    }

    pub(crate) fn release(
        &mut self,
        stack: &str,
        policy: ReleasePolicy,
        target: ReleaseTarget,
    ) -> Result<(), ControlError> {
        self.host.now = self.host.now + Duration::from_millis(1);
        let id = RevisionId::from_random(u128::from(self.host.next_request) + 1);
        let release = Box::new(Release {
            id,
            stack: stack.to_owned(),
            policy,
            target,
        });
        self.host.request(ControlRequest::Release { release })?;
        self.work();
        Ok(())
    }

    /// Lets the worker act until it has nothing left to do. No time passes, so no poll happens.
    pub(crate) fn work(&mut self) {
        loop {
            let tasks = self.host.plane.tables().node_tasks(node());
            let report = |task: &Arc<Task>| {
                Some(TaskReport {
                    task: task.id,
                    status: self.next_status(task)?,
                })
            };
            let reports: Vec<_> = tasks.filter_map(report).collect();
            if reports.is_empty() {
                return;
            }
            self.host.input(Input::Reports {
                node: node(),
                session: SESSION,
                reports,
            });
        }
    }

    pub(crate) fn wait(&mut self, seconds: u64) {
        for _ in 0..seconds * 4 {
            self.host.advance(Duration::from_millis(250));
            self.work();
        }
    }

    pub(crate) fn revision(&self) -> Arc<StackRevision> {
        self.host.plane.tables().stack_revisions("s").pop().unwrap()
    }

    pub(crate) fn service(&self, name: &str) -> Option<&Arc<Service>> {
        self.host.plane.tables().service_named(&format!("s_{name}"))
    }

    /// Counts the tasks of a service that have got a node.
    pub(crate) fn attempts(&self, name: &str) -> usize {
        let tasks = self.host.plane.tables().service_tasks(self.service(name).unwrap().id);
        tasks.filter(|task| task.node.is_some()).count()
    }

    /// Lists the services of the containers that run, removed services included.
    pub(crate) fn running(&self) -> String {
        let running = self
            .host
            .plane
            .tables()
            .tasks()
            .filter(|task| task.status.pid.is_some());
        let mut names: Vec<&str> = running.map(|task| task.service_name.as_str()).collect();
        names.sort_unstable();
        names.join(" ")
    }

    fn next_status(&self, task: &Task) -> Option<TaskStatus> {
        let now = self.host.now;
        let behaviour = if self.is_repaired {
            "run"
        } else {
            &task.spec.container.args[0]
        };
        let state = task.status.state;
        if state < TaskState::Assigned || state.is_terminal() || task.desired == TaskState::Ready {
            return None;
        }
        if task.desired > TaskState::Complete {
            return (!self.stops_slowly).then(|| TaskStatus::new(TaskState::Shutdown, "", now));
        }
        let started = |state, error: &str| TaskStatus {
            pid: Some(7),
            error: error.to_owned(),
            ..TaskStatus::new(state, "", now)
        };
        let next = match behaviour {
            "run" => started(TaskState::Running, ""),
            "warm up" => started(TaskState::Starting, ""),
            "be unhealthy" => started(TaskState::Starting, "unhealthy: no answer"),
            "pull" => TaskStatus::new(TaskState::Preparing, "", now),
            "wait for data" => TaskStatus {
                stored_reason: Some(TaskReason::DataInUse),
                ..TaskStatus::new(TaskState::Starting, "", now)
            },
            "exit 0" => exited(TaskState::Complete, 0, now),
            "exit 1" => exited(TaskState::Failed, 1, now),
            "fail its hook" => TaskStatus {
                error: "task: post_start failed: exit 3".to_owned(),
                ..exited(TaskState::Failed, 143, now)
            },
            "lack program" => TaskStatus {
                error: "no such file".to_owned(),
                ..TaskStatus::new(TaskState::Failed, "", now)
            },
            other => panic!("unknown behaviour {other}"),
        };
        (next.state > state).then_some(next)
    }
}

fn exited(state: TaskState, code: i32, now: Timestamp) -> TaskStatus {
    let exit = Some(TaskExit {
        code,
        oom_killed: false,
        logged_error: None,
    });
    TaskStatus {
        exit,
        error: format!("task: exit {code}"),
        ..TaskStatus::new(state, "", now)
    }
}

/// Returns a service of the stack `s` that is not restarted.
pub(crate) fn service(name: &str, behaviour: &str) -> ServiceSpec {
    let mut spec = ServiceSpec {
        name: format!("s_{name}"),
        ..ServiceSpec::default()
    };
    spec.task.container.image = "reg.example/app:1".to_owned();
    spec.task.container.args = vec![behaviour.to_owned()];
    spec.task.restart.condition = RestartCondition::None;
    spec
}

pub(crate) fn labelled(mut spec: ServiceSpec, key: &str, value: &str) -> ServiceSpec {
    spec.labels.insert(key.to_owned(), value.to_owned());
    spec
}

/// Returns a stack with only these services.
pub(crate) fn specs(services: &[&ServiceSpec]) -> StackSpecs {
    let services = services
        .iter()
        .map(|spec| (ServiceSpec::clone(spec), Vec::new()))
        .collect();
    StackSpecs {
        services,
        prune: Some(Vec::new()),
        ..StackSpecs::default()
    }
}

pub(crate) fn compose() -> ReleasePolicy {
    ReleasePolicy {
        is_compose: true,
        ..ReleasePolicy::default()
    }
}

pub(crate) fn atomic() -> ReleasePolicy {
    ReleasePolicy {
        is_atomic: true,
        monitor: Duration::from_secs(30),
        ..ReleasePolicy::default()
    }
}
