//! Tests of how problems are found, folded, recorded and ended.

mod advice;
mod backups;
mod causes;
mod coincidences;
mod domains;
mod excerpts;
mod failed_requests;
mod fixes;
mod incidents;
mod logged_errors;
mod lost_pages;
mod managers;
mod probed_releases;
mod rate_limits;
mod recurrences;
mod refused_visitors;
mod rejoined;
mod reverts;
mod surroundings;
mod waits;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use shoal_manager_core::problems::stored_views;
use shoal_manager_core::{Input, RequestId, SessionId};
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    Actor, ActorKind, AlertChannelSpec, AlertRequest, Availability, ControlError, ControlReply, ControlRequest,
    Departure, FailingRoute, FailureAction, FailureSummary, FillingDisk, HealthReport, HostPause, Id, MemoryKills,
    Meta, Mount, MountKind, NodeDescription, NodeId, NodePressure, ProbeFault, ProbeFinding, ProblemId, ProblemRecord,
    ProblemState, ProblemView, Release, ReleasePolicy, ReleaseTarget, RestartCondition, RevisionId, Role, Rotation,
    Rule, STACK_LABEL, Sensitive, ServiceMode, ServiceSpec, Severity, StackSpecs, Task, TaskExit, TaskReason,
    TaskReport, TaskState, TaskStatus, Timestamp, User, UserId, UserKey, Workload,
};
use shoal_syntax::access::{Rights, UserRole};

use super::changes::change;
use super::host::{SESSION, TestHost, description, node, web};

const WORKER_SESSION: SessionId = SessionId(2);
const SITE: &str = "http://a.example";
const OTHER_SITE: &str = "http://b.example";
const HEALTH_OUTPUT: &str = "password=hunter2";

fn worker() -> NodeId {
    NodeId::from_random(2)
}

/// A manager and a worker. A task exits if its image's name says so, and runs otherwise.
struct Swarm {
    host: TestHost,
    is_worker_up: bool,
    worker_name: &'static str,
    /// An image whose tasks exit, whatever its name says.
    crashing_image: Option<&'static str>,
    /// The image whose behaviour those tasks get.
    crashes_like: &'static str,
}

impl Swarm {
    fn new() -> Self {
        let mut host = TestHost::swarm();
        let role = Role::Worker;
        let availability = Availability::Active;
        host.input(Input::AdmitNode {
            id: RequestId(900),
            node: worker(),
            role,
            availability,
        });
        let mut swarm = Self {
            host,
            is_worker_up: true,
            worker_name: "two",
            crashing_image: None,
            crashes_like: "crash",
        };
        swarm.connect();
        swarm.wait(20);
        swarm
    }

    fn connect(&mut self) {
        let current = NodeDescription {
            format_version: FormatVersion::CURRENT,
            ..description()
        };
        self.host.open_with(current.clone());
        if self.is_worker_up {
            self.host.input(Input::SessionOpened {
                node: worker(),
                session: WORKER_SESSION,
                description: Box::new(NodeDescription {
                    hostname: self.worker_name.to_owned(),
                    ..current
                }),
                observed_address: IpAddr::from([10, 0, 0, 2]),
                data_path_address: None,
            });
        }
    }

    fn revive_worker(&mut self) {
        self.is_worker_up = true;
        self.connect();
    }

    fn change_leader(&mut self) {
        self.host = self.host.restart_with(|_| {});
        self.connect();
    }

    fn wait(&mut self, seconds: u64) {
        for _ in 0..seconds * 2 {
            self.host.now = self.host.now + Duration::from_millis(500);
            self.work(node(), SESSION);
            if self.is_worker_up {
                self.work(worker(), WORKER_SESSION);
            }
            self.host.input(Input::Tick);
        }
    }

    fn work(&mut self, node: NodeId, session: SessionId) {
        let tasks = self.host.plane.tables().node_tasks(node);
        let reports = tasks.filter_map(|task| {
            let mut image = task.spec.container.image.as_str();
            if self.crashing_image == Some(image) {
                image = self.crashes_like;
            }
            Some(TaskReport {
                task: task.id,
                status: next_status(task, image, self.host.now)?,
            })
        });
        self.host.input(Input::Reports {
            node,
            session,
            reports: reports.collect(),
        });
    }

    /// Sends a request whose reply would wait for the nodes' acknowledgements.
    fn send(&mut self, request: ControlRequest) {
        let id = RequestId(901);
        self.host.input(Input::Request { id, request });
    }

    fn create(&mut self, spec: ServiceSpec) {
        self.host
            .request(ControlRequest::CreateService { spec: Box::new(spec) })
            .unwrap();
        self.wait(2);
    }

    /// Releases the service in the stack `shop`, and returns the warnings.
    fn release(&mut self, spec: ServiceSpec, is_atomic: bool) -> String {
        let policy = ReleasePolicy {
            is_atomic,
            monitor: Duration::from_secs(2),
            ..ReleasePolicy::default()
        };
        self.release_with(spec, policy)
    }

    fn release_with(&mut self, spec: ServiceSpec, policy: ReleasePolicy) -> String {
        let release = Box::new(Release {
            id: RevisionId::from_random(self.host.plane.tables().index().into()),
            stack: "shop".to_owned(),
            policy,
            target: ReleaseTarget::Specs(StackSpecs {
                services: vec![(spec, Vec::new())],
                ..StackSpecs::default()
            }),
        });
        let reply = self.host.request(ControlRequest::Release { release });
        let Ok(ControlReply::Revisions(views)) = reply else {
            panic!("{reply:?}")
        };
        views[0].warnings.join("\n")
    }

    /// Makes the manager's proxy report that every request to these URLs fails.
    fn fail_routes(&mut self, urls: &[&str]) {
        let mut report = HealthReport::default();
        for url in urls {
            report.failing_routes.push(FailingRoute {
                service: "web".to_owned(),
                url: (*url).to_owned(),
                error_percent: 100,
                is_down: true,
                is_ongoing: false,
                connect_fault: None,
                failures: FailureSummary::default(),
            });
        }
        self.host.input(Input::Health {
            node: node(),
            session: SESSION,
            report: Box::new(report),
        });
    }

    /// Returns the open records that get a message of their own.
    fn announced(&self) -> Vec<Arc<ProblemRecord>> {
        let mut records = self.records(false);
        records.retain(|record| record.end.is_none() && record.problem.caused_by.is_none());
        records.retain(|record| record.problem.severity > Severity::Info);
        records
    }

    /// Checks that exactly one problem is announced, that it is critical, and that its title or cause has the text.
    #[track_caller]
    fn assert_outage(&self, text: &str) {
        let records = self.announced();
        assert_eq!(records.len(), 1, "{text}: {records:#?}");
        let problem = &records[0].problem;
        assert_eq!(problem.severity, Severity::Critical);
        assert!(
            problem.title.contains(text) || problem.cause.contains(text),
            "{problem:?}"
        );
    }

    fn set_maintenance(&mut self, is_on: bool) {
        let stored = Arc::clone(self.host.plane.tables().node(worker()).unwrap());
        let mut spec = stored.spec.clone();
        spec.labels.clear();
        if is_on {
            spec.labels.insert("shoal.maintenance".to_owned(), "true".to_owned());
        }
        let version = stored.meta.version;
        self.host
            .request(ControlRequest::UpdateNode {
                node: worker(),
                version,
                spec,
            })
            .unwrap();
    }

    fn report(&mut self, report: HealthReport) {
        self.host.input(Input::Health {
            node: worker(),
            session: WORKER_SESSION,
            report: Box::new(report),
        });
    }

    fn set_label(&mut self, key: &str, value: &str) -> Result<ControlReply, ControlError> {
        let cluster = Arc::clone(self.host.plane.tables().cluster().unwrap());
        let mut spec = cluster.spec.clone();
        spec.labels.insert(key.to_owned(), value.to_owned());
        let version = cluster.meta.version;
        self.host.request(ControlRequest::UpdateCluster {
            version,
            spec: Box::new(spec),
            rotation: Rotation::default(),
        })
    }

    fn list(&mut self, kind: ActorKind, since: Option<Timestamp>) -> Vec<ProblemView> {
        let actor = Actor {
            name: "reader".to_owned(),
            kind,
        };
        self.host.input(Input::ClientRequest {
            id: RequestId(0),
            request: ControlRequest::ListProblems { since },
            actor,
        });
        match self.host.replies.pop().unwrap().1.unwrap() {
            shoal_manager_core::Answer::Control(ControlReply::Problems(views)) => views,
            other => panic!("unexpected reply {other:?}"),
        }
    }

    /// Returns the current problems that a channel gets by default.
    fn listed(&mut self) -> Vec<(Rule, ProblemState)> {
        let views = self
            .list(ActorKind::Host, None)
            .into_iter()
            .filter(|view| view.problem.severity > Severity::Info);
        views.map(|view| (view.problem.rule, view.state)).collect()
    }

    /// Returns the records of problems or of events, in the order of their rules.
    fn records(&self, are_events: bool) -> Vec<Arc<ProblemRecord>> {
        let mut records: Vec<_> = self.host.plane.tables().problem_records().cloned().collect();
        records.retain(|record| record.problem.rule.is_event() == are_events);
        records.sort_by_key(|record| (record.problem.rule, record.problem.since));
        records
    }

    /// Returns each problem's rule, and whether its record is open.
    fn recorded(&self) -> Vec<(Rule, bool)> {
        self.records(false)
            .iter()
            .map(|record| (record.problem.rule, record.end.is_none()))
            .collect()
    }
}

fn next_status(task: &Task, image: &str, now: Timestamp) -> Option<TaskStatus> {
    let state = match task.status.state {
        state if state < TaskState::Assigned || state.is_terminal() => return None,
        _ if task.desired == TaskState::Ready => return None,
        _ if task.desired > TaskState::Complete && image == "never-stops" => {
            return Some(TaskStatus {
                container_id: Some("0123456789abcdef".to_owned()),
                ..TaskStatus::new(TaskState::Running, "", now)
            });
        }
        _ if task.desired > TaskState::Complete => TaskState::Shutdown,
        _ if image.contains("gone") => {
            return Some(TaskStatus {
                error: "No such image; no other node can provide the image: load it".to_owned(),
                ..TaskStatus::new(TaskState::Rejected, "", now)
            });
        }
        TaskState::Starting if image == "warms-up" => {
            if task.failures == 0 && now.since(task.status.timestamp) < Duration::from_secs(200) {
                return None;
            }
            return Some(TaskStatus {
                error: format!("dockerexec: unhealthy container: {HEALTH_OUTPUT}"),
                ..TaskStatus::new(TaskState::Failed, "", now)
            });
        }
        _ if image == "warms-up" => TaskState::Starting,
        _ if image == "heals" && task.failures < 4 => return Some(causes::failure("error-tag", now)),
        _ if image.starts_with("error-") => return Some(causes::failure(image, now)),
        TaskState::Running if image.contains("sick") => {
            let state = if image == "falls-sick" {
                TaskState::Running
            } else {
                TaskState::Starting
            };
            return Some(TaskStatus {
                error: format!("unhealthy: {HEALTH_OUTPUT}"),
                stored_reason: Some(TaskReason::Unhealthy),
                ..TaskStatus::new(state, "", now)
            });
        }
        TaskState::Running if image.contains("deaf") => {
            let mut status = TaskStatus::new(TaskState::Running, "", now);
            status.ports.routed.insert(80, false);
            return Some(status);
        }
        TaskState::Running if image.contains("done") => TaskState::Complete,
        _ if image.contains("hang") => TaskState::Preparing,
        TaskState::Running if image.starts_with("logs-") => return Some(logged_errors::failure(image, now)),
        TaskState::Running if image == "leaves-lock" => {
            let code = if task.failures == 0 { 137 } else { 1 };
            return Some(TaskStatus {
                exit: Some(TaskExit {
                    code,
                    oom_killed: false,
                    logged_error: None,
                }),
                ..TaskStatus::new(TaskState::Failed, "", now)
            });
        }
        TaskState::Running if image.contains("crash") || image.contains("leak") => {
            let exit = Some(TaskExit {
                code: 137,
                oom_killed: image.contains("leak"),
                logged_error: None,
            });
            let error = format!("dockerexec: unhealthy container: {HEALTH_OUTPUT}");
            return Some(TaskStatus {
                exit,
                error,
                ..TaskStatus::new(TaskState::Failed, "", now)
            });
        }
        TaskState::Running if task.job_iteration.is_some() && image != "endless" => TaskState::Complete,
        _ => TaskState::Running,
    };
    Some(TaskStatus::new(state, "", now))
}

fn service(image: &str, replicas: u64) -> ServiceSpec {
    let mut spec = ServiceSpec {
        endpoint: Default::default(),
        ..web(replicas)
    };
    spec.task.container.image = image.to_owned();
    spec
}

fn in_stack(stack: &str, name: &str, mut spec: ServiceSpec) -> ServiceSpec {
    spec.name = format!("{stack}_{name}");
    spec.labels.insert(STACK_LABEL.to_owned(), stack.to_owned());
    spec
}

fn on_worker(mut spec: ServiceSpec) -> ServiceSpec {
    spec.task.placement.constraints.push("node.hostname==two".to_owned());
    spec
}

fn on_manager(mut spec: ServiceSpec) -> ServiceSpec {
    spec.task.placement.constraints.push("node.hostname==one".to_owned());
    spec
}

fn with_routes(urls: &[&str], mut spec: ServiceSpec) -> ServiceSpec {
    let routes: Vec<String> = urls.iter().map(|url| format!("{url}:80")).collect();
    spec.labels.insert("shoal.route".to_owned(), routes.join(","));
    spec
}

/// Runs a site on the manager, and its database on the worker.
fn shop() -> Swarm {
    let mut swarm = Swarm::new();
    swarm.create(on_worker(in_stack("shop", "db", service("db", 1))));
    swarm.create(with_routes(
        &[SITE],
        on_manager(in_stack("shop", "web", service("web", 1))),
    ));
    swarm
}

fn assert_no_output(swarm: &Swarm) {
    let all = format!("{:?}", swarm.host.plane.tables().problem_records().collect::<Vec<_>>());
    assert!(!all.contains("hunter2"), "{all}");
}

#[test]
fn a_lost_host_is_one_problem_from_its_start_to_its_end() {
    let mut swarm = Swarm::new();
    swarm.create(on_worker(in_stack("shop", "db", service("db", 1))));
    swarm.create(on_worker(in_stack("bank", "db", service("db", 2))));
    swarm.create(service("web", 2));
    swarm.is_worker_up = false;
    swarm.wait(57);
    assert_eq!(swarm.listed(), [(Rule::NodeDown, ProblemState::Pending)]);
    assert_eq!(swarm.recorded(), []);
    swarm.wait(6);
    let records = swarm.records(false);
    assert_eq!(
        swarm.recorded(),
        [
            (Rule::NodeDown, true),
            (Rule::NoRunningTask, true),
            (Rule::NoRunningTask, true)
        ]
    );
    assert!(
        records[1..]
            .iter()
            .all(|record| record.problem.caused_by == Some(records[0].problem.key()))
    );
    let views = swarm.list(ActorKind::Host, None);
    assert_eq!(views.len(), 1);
    assert_eq!(
        Vec::from_iter(views[0].affected.iter().map(|subject| &subject.name)),
        ["bank_db", "shop_db"]
    );
    let ControlReply::Problems(all) = swarm
        .host
        .request(ControlRequest::ListProblems { since: None })
        .unwrap()
    else {
        panic!("expected problems")
    };
    assert_eq!(all.len(), 3, "the metrics get the effects too");

    swarm.change_leader();
    swarm.wait(400);
    assert_eq!(swarm.records(false), records, "a new leader writes nothing");

    swarm.revive_worker();
    swarm.wait(10);
    assert_eq!(swarm.listed(), [(Rule::NodeDown, ProblemState::Recovering)]);
    swarm.wait(300);
    assert_eq!(swarm.listed(), []);
    assert!(
        swarm.records(false)[1..]
            .iter()
            .all(|record| record.end.is_some() && record.problem.caused_by.is_some())
    );
    let mut history = swarm.list(ActorKind::Host, Some(Timestamp(0)));
    history.retain(|view| view.problem.rule != Rule::WouldNotSurviveNodeLoss);
    assert_eq!(
        Vec::from_iter(history.iter().map(|view| (view.state, view.affected.len()))),
        [(ProblemState::Ended, 2)]
    );
}

#[test]
fn a_stack_s_user_sees_only_its_own_effect() {
    let mut swarm = Swarm::new();
    let id = UserId::from_random(1);
    let rights = Rights::of(UserRole::Viewer, "shop");
    let user = User {
        id,
        meta: Meta::default(),
        name: "reader".to_owned(),
        rights: rights.clone(),
        serial: 0,
        expires: None,
        oidc: None,
    };
    swarm.host = swarm.host.restart_with(|pending| pending.put(user));
    swarm.connect();
    swarm.create(on_worker(in_stack("shop", "db", service("db", 1))));
    swarm.create(on_worker(in_stack("bank", "db", service("db", 1))));
    swarm.is_worker_up = false;
    swarm.wait(70);
    let live = swarm.list(ActorKind::User(UserKey { id, serial: 0 }), Some(Timestamp(0)));
    for views in [
        live,
        stored_views(swarm.host.plane.tables(), Some(&rights), None, swarm.host.now),
    ] {
        assert_eq!(
            Vec::from_iter(views.iter().map(|view| &view.problem.title)),
            ["Service shop_db has no running task"]
        );
        assert!(!format!("{views:?}").contains("bank"), "{views:?}");
    }
}

#[test]
fn a_removed_node_is_not_listed_as_recovering() {
    for interlude in [Swarm::change_leader, Swarm::revive_worker] {
        let mut swarm = Swarm::new();
        swarm.is_worker_up = false;
        swarm.wait(70);
        interlude(&mut swarm);
        swarm.wait(2);
        let lists_loss = |swarm: &mut Swarm| {
            let reply = swarm.host.request(ControlRequest::ListProblems { since: None });
            let ControlReply::Problems(views) = reply.unwrap() else {
                panic!("expected problems")
            };
            views.iter().any(|view| view.problem.rule == Rule::NodeDown)
        };
        assert!(lists_loss(&mut swarm));
        swarm.is_worker_up = false;
        swarm.send(ControlRequest::RemoveNode {
            reference: "two".to_owned(),
            force: true,
        });
        swarm.wait(3);
        assert!(!lists_loss(&mut swarm));
    }
}

#[test]
fn an_effect_that_outlasts_its_cause_stands_alone() {
    let mut swarm = Swarm::new();
    swarm.create(on_worker(service("db", 1)));
    swarm.is_worker_up = false;
    swarm.wait(70);
    swarm
        .host
        .request(ControlRequest::RemoveNode {
            reference: "two".to_owned(),
            force: true,
        })
        .unwrap();
    // The host may be joining again.
    swarm.wait(40);
    assert!(swarm.announced().is_empty());
    // The delay of a minute counts from the next slow pass.
    swarm.wait(55);
    let records = swarm.records(false);
    assert!(records[0].end.unwrap().is_removed);
    assert_eq!(
        (records.len(), records[1].end, &records[1].problem.caused_by),
        (2, None, &None)
    );
}

#[test]
fn an_announced_absence_is_reported_only_if_the_host_stays_away() {
    for departure in [Departure::Shutdown, Departure::Restart] {
        let mut swarm = Swarm::new();
        swarm.set_label("shoal.alert-delay", "5s").unwrap();
        swarm.create(service("web", 2));
        let leave = |swarm: &mut Swarm| {
            swarm.host.input(Input::Departure {
                node: worker(),
                session: WORKER_SESSION,
                departure,
            });
            swarm.is_worker_up = false;
            swarm.wait(100);
            swarm.change_leader();
            swarm.wait(700);
        };
        leave(&mut swarm);
        assert_eq!(
            swarm.listed(),
            [(Rule::NodeDown, ProblemState::Pending)],
            "{departure:?}"
        );
        swarm.revive_worker();
        swarm.wait(30);
        leave(&mut swarm);
        assert_eq!(swarm.records(false), [], "{departure:?}");
        swarm.wait(180);
        assert_eq!(
            swarm.listed(),
            [(Rule::NodeDown, ProblemState::Firing)],
            "{departure:?}"
        );
    }
}

#[test]
fn a_host_that_keeps_returning_is_reported_once() {
    let mut swarm = Swarm::new();
    for _ in 0..8 {
        swarm.is_worker_up = false;
        swarm.wait(20);
        swarm.revive_worker();
        swarm.wait(40);
    }
    assert_eq!(swarm.recorded(), [(Rule::NodeDown, true)]);
}

#[test]
fn a_crash_loop_is_one_write_and_survives_the_leader() {
    let mut swarm = Swarm::new();
    swarm.create(service("crash", 1));
    swarm.wait(70);
    let records = swarm.records(false);
    assert_eq!(swarm.recorded(), [(Rule::CrashLoop, true)]);
    assert_eq!(records[0].problem.severity, Severity::Critical);
    assert!(
        records[0].problem.cause.contains("A task failed its health check."),
        "{records:?}"
    );
    swarm.wait(400);
    swarm.change_leader();
    swarm.wait(700);
    assert_eq!(swarm.records(false), records);
    assert_no_output(&swarm);
    change(&mut swarm.host, |spec| spec.task.container.image = "fixed".to_owned());
    swarm.wait(310);
    assert_eq!(swarm.recorded(), [(Rule::CrashLoop, false)]);
}

#[test]
fn a_lack_of_memory_names_the_release_before_it() {
    let mut swarm = Swarm::new();
    let mut spec = in_stack("shop", "web", service("web:1", 1));
    swarm.release(spec.clone(), false);
    swarm.wait(20);
    spec.task.container.image = "leak:2".to_owned();
    spec.task.container.env.push(HEALTH_OUTPUT.to_owned());
    spec.task.resources.limits.memory_bytes = 64 << 20;
    swarm.release(spec, false);
    swarm.wait(200);
    assert_eq!(swarm.recorded(), [(Rule::OutOfMemory, true)]);
    let problem = &swarm.records(false)[0].problem;
    assert!(problem.cause.contains("its limit of 64 MiB"), "{problem:?}");
    let changes = "(changed image from web:1 to leak:2, memory limit from none to 64 MiB, environment)";
    assert!(
        problem.cause.contains("revision 2 of stack shop") && problem.cause.contains(changes),
        "{problem:?}"
    );
    for part in [
        "`shoal service update --limit-memory 128M shop_web`",
        "services.web.deploy.resources.limits.memory",
        "`shoal stack rollback shop 1`",
    ] {
        assert!(problem.fix.contains(part), "{problem:?}");
    }
    assert_eq!(
        swarm.records(true)[1].problem.title,
        "Revision 2 of stack shop was released, and failed"
    );
    assert_no_output(&swarm);
}

#[test]
fn a_service_that_is_not_restarted_stays_out_of_memory() {
    let mut swarm = Swarm::new();
    swarm.set_label("shoal.alert-delay", "1s").unwrap();
    let mut spec = service("leak:2", 1);
    spec.task.restart.condition = RestartCondition::None;
    swarm.create(spec);
    swarm.wait(200);
    assert_eq!(swarm.recorded(), [(Rule::OutOfMemory, true)]);
    assert_eq!(swarm.records(false)[0].problem.severity, Severity::Critical);
}

#[test]
fn planned_work_records_only_its_releases() {
    let mut swarm = Swarm::new();
    swarm.set_label("shoal.alert-delay", "1s").unwrap();
    swarm.create(service("web:1", 4));
    swarm.create(ServiceSpec {
        name: "job".to_owned(),
        mode: ServiceMode::GlobalJob,
        ..service("job", 1)
    });
    change(&mut swarm.host, |spec| spec.task.container.image = "web:2".to_owned());
    swarm.release(in_stack("shop", "web", service("web:1", 2)), true);
    swarm.wait(60);
    swarm.release(in_stack("shop", "web", service("web:3", 2)), true);
    swarm.wait(60);
    let mut drained = (**swarm.host.plane.tables().node(worker()).unwrap()).clone();
    drained.spec.availability = Availability::Drain;
    let version = drained.meta.version;
    swarm
        .host
        .request(ControlRequest::UpdateNode {
            node: worker(),
            version,
            spec: drained.spec,
        })
        .unwrap();
    swarm.wait(60);
    change(&mut swarm.host, |spec| {
        drop(spec.labels.insert("shoal.stopped".to_owned(), "true".to_owned()))
    });
    swarm.change_leader();
    swarm.wait(30);
    let index = swarm.host.plane.tables().index();
    swarm.wait(120);
    assert_eq!(
        (swarm.recorded(), swarm.host.plane.tables().index()),
        (Vec::new(), index)
    );
    let mut events: Vec<_> = swarm
        .records(true)
        .iter()
        .map(|it| format!("{}: {}", it.problem.title, it.problem.cause))
        .collect();
    events.sort();
    let expected = [
        "Revision 1 of stack shop was released: shop_web: created with image web:1.",
        "Revision 2 of stack shop was released: shop_web: changed image from web:1 to web:3.",
        "Service web was updated: web: changed image from web:1 to web:2.",
    ];
    assert_eq!(events, expected);
}

#[test]
fn a_rollback_that_removes_a_new_guard_is_announced() {
    let mut swarm = Swarm::new();
    let mut spec = with_routes(&[SITE], service("web:1", 1));
    spec.update.failure_action = FailureAction::Rollback;
    swarm.create(spec);
    advice::edit_web(&mut swarm, |spec| {
        spec.task.container.image = "crash".to_owned();
        spec.labels
            .insert("shoal.route.allow".to_owned(), "10.0.0.1".to_owned());
    });
    swarm.wait(120);
    let mut events = swarm.records(true);
    events.retain(|record| record.problem.severity == Severity::Warning);
    assert_eq!(events.len(), 1, "{events:?}");
    assert!(
        events[0].problem.cause.contains("shoal.route.allow of web"),
        "{events:?}"
    );
}

#[test]
fn a_failed_release_is_one_problem_for_an_hour() {
    let mut swarm = Swarm::new();
    let mut spec = service("web:1", 2);
    spec.update.failure_action = FailureAction::Rollback;
    swarm.create(spec);
    change(&mut swarm.host, |spec| spec.task.container.image = "crash".to_owned());
    swarm.release(in_stack("shop", "web", service("web:1", 1)), true);
    swarm.wait(30);
    swarm.release(in_stack("shop", "web", service("crash", 1)), true);
    swarm.wait(120);
    swarm.release(in_stack("shop", "new", service("web:1", 1)), true);
    let titles = |swarm: &Swarm| Vec::from_iter(swarm.records(false).iter().map(|record| record.problem.title.clone()));
    let mut expected = vec![
        "The update of service web failed and was rolled back",
        "Revision 2 of stack shop failed and was reverted",
    ];
    assert_eq!(titles(&swarm), expected);
    swarm.wait(30);
    swarm.release(in_stack("shop", "other", service("crash", 1)), true);
    swarm.wait(120);
    expected.push("Revision 4 of stack shop failed and was reverted");
    assert_eq!(
        titles(&swarm),
        expected,
        "the revert has removed the service that failed"
    );
    assert_no_output(&swarm);
    let marks = swarm.records(true);
    assert!(
        marks
            .iter()
            .any(|mark| mark.problem.cause == "web: changed image from web:1 to crash."),
        "{marks:?}"
    );
    for seconds in [3600, 400] {
        swarm.host.now = swarm.host.now + Duration::from_secs(seconds);
        swarm.change_leader();
        swarm.wait(if seconds == 400 { 320 } else { 1 });
    }
    assert_eq!(swarm.recorded(), [(Rule::ReleaseFailed, false); 3]);
}

#[test]
fn nothing_is_written_until_every_manager_is_upgraded() {
    let mut swarm = Swarm::new();
    swarm.host.open_with(NodeDescription {
        format_version: FormatVersion::V13,
        ..description()
    });
    let mut spec = service("web:1", 1);
    spec.update.failure_action = FailureAction::Rollback;
    swarm.create(spec);
    for image in ["web:2", "crash"] {
        change(&mut swarm.host, |spec| spec.task.container.image = image.to_owned());
        swarm.wait(30);
    }
    swarm.is_worker_up = false;
    swarm.wait(70);
    assert_eq!(swarm.host.plane.tables().problem_records().count(), 0);
    swarm.connect();
    swarm.wait(40);
    assert_eq!(
        (swarm.recorded(), swarm.records(true).len()),
        (vec![(Rule::NodeDown, true)], 0)
    );
}

#[test]
fn a_missing_report_resolves_nothing() {
    let mut swarm = Swarm::new();
    swarm.set_label("shoal.alert-delay", "2s").unwrap();
    let mut spec = on_worker(service("web", 1));
    spec.labels
        .insert("shoal.route".to_owned(), "http://a.example:80".to_owned());
    swarm.create(spec);
    let web = Workload::Service(swarm.host.plane.tables().service_named("web").unwrap().id);
    let now = swarm.host.now;
    swarm.report(HealthReport {
        filling_disks: vec![FillingDisk {
            path: "/var".to_owned(),
            used_percent: 80,
            hours_left: Some(5),
        }],
        certificate_expiry: Some(now),
        proxy_error: Some("port 80\nis taken".repeat(1000)),
        out_of_memory: vec![MemoryKills {
            workload: Workload::Container("c".to_owned()),
            count: 1,
            first_at: now,
            last_at: now,
            limit: 0,
        }],
        near_memory_limit: vec![(web.clone(), 95)],
        throttled: vec![(web, 50)],
        failing_routes: vec![FailingRoute {
            service: "web".to_owned(),
            url: "http://a.example".to_owned(),
            error_percent: 50,
            is_down: false,
            is_ongoing: false,
            connect_fault: None,
            failures: FailureSummary::default(),
        }],
        ..HealthReport::default()
    });
    swarm.wait(5);
    let rules = [
        Rule::DiskFillingUp,
        Rule::NodeCertificateExpiring,
        Rule::ProxyDown,
        Rule::OutOfMemory,
        Rule::MemoryNearLimit,
        Rule::CpuThrottled,
        Rule::RouteErrors,
    ];
    assert_eq!(swarm.recorded(), rules.map(|rule| (rule, true)));
    let cause = &swarm.records(false)[2].problem.cause;
    assert!(cause.len() <= 1024 && !cause.contains('\n'), "{cause}");
    swarm.change_leader();
    swarm.wait(120);
    assert_eq!(swarm.recorded(), rules.map(|rule| (rule, true)));
    swarm.report(HealthReport::default());
    swarm.host.input(Input::Health {
        node: node(),
        session: SESSION,
        report: Box::new(HealthReport::default()),
    });
    swarm.wait(5);
    assert_eq!(swarm.recorded(), rules.map(|rule| (rule, false)));
}

#[test]
fn lesser_problems_leave_room_for_worse_ones() {
    let mut swarm = Swarm::new();
    swarm.set_label("shoal.alert-delay", "2s").unwrap();
    let containers = |prefix: &str| -> Vec<(Workload, u8)> {
        (0..1000)
            .map(|number| (Workload::Container(format!("{prefix}{number}")), 95))
            .collect()
    };
    swarm.report(HealthReport {
        throttled: containers("a"),
        ..HealthReport::default()
    });
    swarm.wait(15);
    assert_eq!(swarm.records(false).len(), 500);
    let near_memory_limit = containers("b");
    swarm.report(HealthReport {
        throttled: containers("a"),
        near_memory_limit,
        ..HealthReport::default()
    });
    swarm.wait(15);
    assert_eq!(swarm.records(false).len(), 1500);
}

#[test]
fn a_disk_that_fills_up_stays_one_record() {
    let mut swarm = Swarm::new();
    swarm.set_label("shoal.alert-delay", "2s").unwrap();
    let disk = FillingDisk {
        path: "/var".to_owned(),
        used_percent: 80,
        hours_left: None,
    };
    swarm.report(HealthReport {
        filling_disks: vec![disk],
        ..HealthReport::default()
    });
    swarm.wait(5);
    let id = swarm.records(false)[0].id;
    let shortage = NodePressure {
        disk_space: true,
        ..NodePressure::default()
    };
    swarm.host.input(Input::Shortage {
        node: worker(),
        session: WORKER_SESSION,
        shortage,
    });
    swarm.wait(5);
    let found: Vec<_> = swarm
        .records(false)
        .iter()
        .map(|it| (it.id, it.problem.rule, it.problem.severity))
        .collect();
    assert_eq!(found, [(id, Rule::DiskFull, Severity::Critical)]);
    let problem = &swarm.records(false)[0].problem;
    assert!(problem.cause.contains("inodes are the likely cause"), "{problem:?}");
    assert!(problem.fix.contains("`du --inodes "), "{problem:?}");
    assert!(!problem.fix.contains("largest"), "{problem:?}");

    // The shortage ends before the next report.
    swarm.host.input(Input::Shortage {
        node: worker(),
        session: WORKER_SESSION,
        shortage: NodePressure::default(),
    });
    swarm.wait(1);
    swarm.report(HealthReport::default());
    swarm.wait(1);
    assert_eq!(swarm.listed(), [(Rule::DiskFull, ProblemState::Recovering)]);
}

#[test]
fn a_closed_port_has_a_command_for_each_firewall() {
    let mut swarm = Swarm::new();
    swarm.report(HealthReport {
        closed_route_ports: vec![80, 443],
        ..HealthReport::default()
    });
    swarm.wait(70);
    let problem = &swarm.records(false)[0].problem;
    for part in [
        "allow 80,443/tcp",
        "--add-port=80/tcp --add-port=443/tcp",
        "--dports 80,443",
    ] {
        assert!(problem.fix.contains(part), "{problem:?}");
    }
}

#[test]
fn a_port_that_several_firewalls_close_gives_one_message() {
    let mut swarm = Swarm::new();
    let report = HealthReport {
        closed_route_ports: vec![80],
        ..HealthReport::default()
    };
    swarm.report(report.clone());
    swarm.host.input(Input::Health {
        node: node(),
        session: SESSION,
        report: Box::new(report),
    });
    swarm.wait(70);
    assert_eq!(swarm.records(false).len(), 2);
    assert_eq!(swarm.announced().len(), 1);
}

#[test]
fn a_kill_under_a_lower_limit_does_not_count() {
    for (limit, is_counted) in [(32 << 20, false), (64 << 20, true)] {
        let mut swarm = Swarm::new();
        let mut spec = on_worker(service("web:1", 1));
        spec.task.resources.limits.memory_bytes = 64 << 20;
        swarm.create(spec);
        swarm.wait(20);
        let kills = MemoryKills {
            workload: Workload::Service(swarm.host.plane.tables().service_named("web").unwrap().id),
            count: 1,
            first_at: swarm.host.now,
            last_at: swarm.host.now,
            limit,
        };
        swarm.report(HealthReport {
            out_of_memory: vec![kills],
            ..HealthReport::default()
        });
        swarm.wait(70);
        assert_eq!(swarm.recorded().contains(&(Rule::OutOfMemory, true)), is_counted);
    }
}

#[test]
fn each_lasting_fault_has_its_rule() {
    let mut swarm = Swarm::new();
    let named = |name: &str, spec| ServiceSpec {
        name: name.to_owned(),
        ..spec
    };
    let mut job = ServiceSpec {
        mode: ServiceMode::GlobalJob,
        ..named("job", service("crash", 1))
    };
    job.task.restart.condition = RestartCondition::None;
    let mut crowded = named("crowded", service("web", 3));
    crowded.task.placement.max_replicas = 1;
    let mut routed = named("routed", service("web", 1));
    routed.labels.insert("shoal.route".to_owned(), "a.com:80".to_owned());
    for spec in [
        job,
        crowded,
        routed,
        named("slow", service("hang", 1)),
        on_worker(named("pinned", service("db", 1))),
    ] {
        swarm.create(spec);
    }
    let spec = AlertChannelSpec {
        name: "ops".to_owned(),
        url: Sensitive("http://127.0.0.1:1/".to_owned()),
        ..Default::default()
    };
    swarm
        .host
        .request(ControlRequest::Alert {
            request: Box::new(AlertRequest::AddChannel(spec)),
        })
        .unwrap();
    let channel = swarm.host.plane.tables().alert_channels().next().unwrap().id;
    let request = Box::new(AlertRequest::DeliveryFailed {
        retry: Default::default(),
        channel,
        message: "refused".to_owned(),
        settled: Vec::new(),
    });
    swarm.host.request(ControlRequest::Alert { request }).unwrap();
    swarm.wait(200);
    assert_eq!(swarm.recorded(), [(Rule::JobFailed, true)]);
    swarm.set_label("shoal.alert-delay", "1s").unwrap();
    swarm.wait(200);
    assert!(
        !swarm.recorded().contains(&(Rule::NoRunningTask, true)),
        "a slow start is not a failure"
    );
    swarm.wait(240);
    let found: Vec<_> = swarm
        .records(false)
        .iter()
        .map(|it| format!("{} {}", it.problem.rule, it.problem.subject.name))
        .collect();
    let expected = [
        "no_running_task slow",
        "tasks_pending crowded",
        "job_failed job",
        "would_not_survive_node_loss crowded",
        "would_not_survive_node_loss pinned",
        "route_certificate_problem a.com",
        "channel_failing ops",
    ];
    assert_eq!(
        std::collections::BTreeSet::from_iter(found),
        expected.map(str::to_owned).into()
    );
}

#[test]
fn history_is_trimmed_by_age_and_releases_displace_no_problem() {
    let mut swarm = Swarm::new();
    swarm.is_worker_up = false;
    swarm.wait(70);
    swarm.revive_worker();
    swarm.wait(310);
    let problem = swarm.records(false).remove(0);
    let mut release = ProblemRecord::clone(&problem);
    release.problem.rule = Rule::Release;
    release.end.as_mut().unwrap().at = swarm.host.now;
    swarm.host = swarm.host.restart_with(|pending| {
        (1..2100).for_each(|id| {
            pending.put(ProblemRecord {
                id: ProblemId::from_random(id),
                ..release.clone()
            })
        });
    });
    swarm.connect();
    swarm.wait(35);
    assert_eq!((swarm.records(true).len(), swarm.records(false)), (2000, vec![problem]));
    swarm.host.now = swarm.host.now + Duration::from_hours(7 * 24);
    swarm.change_leader();
    swarm.wait(35);
    assert_eq!(swarm.host.plane.tables().problem_records().count(), 0);
}

#[test]
fn the_alert_delay_is_validated() {
    let mut swarm = Swarm::new();
    for value in ["soon", "0s", "2h"] {
        let message = swarm.set_label("shoal.alert-delay", value).unwrap_err().message;
        assert!(
            message.contains("shoal.alert-delay") && message.contains(value),
            "{message}"
        );
    }
}

#[test]
fn a_missing_standby_copy_is_a_problem_of_its_stack() {
    let mut swarm = Swarm::new();
    let mut spec = on_worker(in_stack("shop", "db", service("db", 1)));
    spec.labels.insert("shoal.standby".to_owned(), "1m".to_owned());
    let kind = MountKind::Volume {
        source: "data".to_owned(),
        options: Default::default(),
    };
    spec.task.container.mounts.push(Mount::new(kind, "/data"));
    swarm.create(spec);
    swarm.wait(130);
    assert_eq!(swarm.recorded(), [(Rule::DataCopyProblem, true)]);
    let problem = &swarm.records(false)[0].problem;
    assert_eq!(problem.title, "The standby copy of shop_db.1 is late or has failed");
    assert!(problem.cause.starts_with("There is no standby copy"), "{problem:?}");
    assert_eq!(problem.subject.stack.as_deref(), Some("shop"));
}

#[test]
fn each_failed_release_and_a_later_kill_have_their_own_records() {
    let mut swarm = Swarm::new();
    for image in ["web:1", "crash:2", "crash:3"] {
        swarm.release(on_worker(in_stack("shop", "web", service(image, 1))), true);
        swarm.wait(120);
    }
    let kills = MemoryKills {
        workload: Workload::Service(swarm.host.plane.tables().service_named("shop_web").unwrap().id),
        count: 1,
        first_at: swarm.host.now,
        last_at: swarm.host.now,
        limit: 0,
    };
    swarm.report(HealthReport {
        out_of_memory: vec![kills],
        ..HealthReport::default()
    });
    swarm.wait(70);
    assert_eq!(
        swarm.recorded(),
        [
            (Rule::OutOfMemory, true),
            (Rule::ReleaseFailed, false),
            (Rule::ReleaseFailed, true)
        ]
    );
}

#[test]
fn a_new_rule_has_its_own_record_and_both_end_together() {
    let mut swarm = Swarm::new();
    swarm.create(service("crash", 1));
    swarm.wait(70);
    change(&mut swarm.host, |spec| spec.task.container.image = "leak".to_owned());
    swarm.wait(120);
    swarm.change_leader();
    swarm.wait(20);
    assert_eq!(swarm.recorded(), [(Rule::OutOfMemory, true), (Rule::CrashLoop, true)]);
    assert_eq!(swarm.listed(), [(Rule::OutOfMemory, ProblemState::Firing)]);
    change(&mut swarm.host, |spec| spec.task.container.image = "fixed".to_owned());
    // The new leader cannot rule out further kills until the nodes have reported to it.
    swarm.fail_routes(&[]);
    swarm.report(HealthReport::default());
    swarm.wait(320);
    assert_eq!(swarm.recorded(), [(Rule::OutOfMemory, false), (Rule::CrashLoop, false)]);
    let history = swarm.list(ActorKind::Host, Some(Timestamp(0)));
    assert!(history.iter().any(|view| view.problem.rule == Rule::CrashLoop));
}

#[test]
fn a_missing_image_is_not_blamed_on_a_release() {
    let mut swarm = Swarm::new();
    for image in ["web:1", "gone"] {
        swarm.release(in_stack("shop", "web", service(image, 1)), false);
        swarm.wait(150);
    }
    let problem = &swarm.records(false)[0].problem;
    assert_eq!(problem.title, "The tasks of service shop_web cannot start");
    assert!(
        problem.fix.starts_with("Run `shoal up`") && !problem.fix.contains("rollback"),
        "{problem:?}"
    );
}

#[test]
fn maintenance_excuses_only_the_sites_that_need_its_node() {
    let mut swarm = shop();
    swarm.create(with_routes(&[OTHER_SITE], on_manager(service("web", 1))));
    swarm.set_maintenance(true);
    swarm.fail_routes(&[SITE, OTHER_SITE]);
    swarm.wait(100);
    swarm.assert_outage(OTHER_SITE);
    swarm.set_maintenance(false);
    swarm.wait(80);
    swarm.assert_outage(OTHER_SITE);
    swarm.wait(50);
    assert_eq!(swarm.announced().len(), 2);
}

#[test]
fn a_lost_database_and_what_fails_without_it_are_one_incident() {
    let mut swarm = shop();
    swarm.is_worker_up = false;
    swarm.wait(30);
    swarm.fail_routes(&[SITE]);
    swarm.create(with_routes(&[OTHER_SITE], in_stack("shop", "api", service("crash", 1))));
    swarm.wait(150);
    swarm.assert_outage("Node two is down");
    for rule in [Rule::CrashLoop, Rule::RouteErrors] {
        assert!(swarm.recorded().contains(&(rule, true)), "{rule}");
    }
    swarm.change_leader();
    swarm.fail_routes(&[SITE]);
    swarm.wait(120);
    swarm.assert_outage("Node two is down");
}

#[test]
fn an_old_problem_of_the_stack_hides_no_outage() {
    let mut swarm = shop();
    swarm.create(in_stack("shop", "mailer", service("crash", 1)));
    swarm.wait(300);
    swarm.fail_routes(&[SITE]);
    swarm.wait(100);
    assert_eq!(swarm.announced().len(), 2);
}

#[test]
fn the_services_of_a_host_that_was_shut_down_share_one_message() {
    let mut swarm = shop();
    swarm.create(on_worker(in_stack("bank", "db", service("db", 1))));
    swarm.host.input(Input::Departure {
        node: worker(),
        session: WORKER_SESSION,
        departure: Departure::Shutdown,
    });
    swarm.is_worker_up = false;
    swarm.wait(180);
    swarm.assert_outage("Its node two was shut down");
    assert_eq!(swarm.recorded(), [(Rule::NoRunningTask, true); 2]);
    swarm.wait(800);
    assert!(swarm.recorded().contains(&(Rule::NodeDown, true)));
    swarm.assert_outage("Its node two was shut down");
}

#[test]
fn a_full_disk_explains_the_crashes_on_its_node() {
    let mut swarm = Swarm::new();
    let shortage = NodePressure {
        disk_space: true,
        ..NodePressure::default()
    };
    swarm.create(on_worker(service("crash", 1)));
    swarm.host.input(Input::Shortage {
        node: worker(),
        session: WORKER_SESSION,
        shortage,
    });
    swarm.wait(100);
    swarm.assert_outage("Node two has a full disk");
}

#[test]
fn a_database_s_full_disk_explains_its_site_s_errors() {
    let mut swarm = shop();
    let shortage = NodePressure {
        disk_space: true,
        ..NodePressure::default()
    };
    swarm.host.input(Input::Shortage {
        node: worker(),
        session: WORKER_SESSION,
        shortage,
    });
    swarm.fail_routes(&[SITE]);
    swarm.wait(100);
    swarm.assert_outage("Node two has a full disk");
}

#[test]
fn a_site_that_times_out_names_its_cpu_limit() {
    let mut swarm = Swarm::new();
    let mut spec = with_routes(&[SITE], service("web", 1));
    spec.labels.insert("shoal.route.probe".to_owned(), "/".to_owned());
    spec.task.resources.limits.nano_cpus = 500_000_000;
    swarm.create(spec);
    let id = swarm.host.plane.tables().service_named("web").unwrap().id;
    swarm.report(HealthReport {
        throttled: vec![(Workload::Service(id), 90)],
        route_probes: vec![ProbeFinding {
            url: SITE.to_owned(),
            task: "web.1".to_owned(),
            fault: ProbeFault::Timeout,
            is_late: false,
        }],
        ..HealthReport::default()
    });
    swarm.wait(100);
    swarm.assert_outage("reaches its CPU limit");
}

#[test]
fn each_way_to_lose_a_site_is_one_critical_problem_with_its_cause() {
    let mut unhealthy = service("sick", 1);
    unhealthy
        .task
        .container
        .labels
        .insert("shoal.compose.container".to_owned(), "1".to_owned());
    let mut exited = service("done", 1);
    exited.task.restart.condition = RestartCondition::None;
    let mut global = on_manager(on_worker(service("web", 1)));
    global.mode = ServiceMode::Global;
    for (spec, cause) in [
        (unhealthy, "failed its health check"),
        (service("deaf", 1), "does not listen on the port"),
        (exited, "exited with code 0"),
        (global, "meets its constraints"),
        (service("web", 0), "Service web has 0 replicas."),
        (service("web", 1), "before the visitor gives up"),
    ] {
        let mut swarm = Swarm::new();
        swarm.create(with_routes(&[SITE, OTHER_SITE], spec));
        swarm.wait(5);
        swarm.fail_routes(&[SITE, OTHER_SITE]);
        swarm.wait(100);
        swarm.assert_outage(cause);
        assert_no_output(&swarm);
    }
}

#[test]
fn a_paused_host_has_no_outage_until_it_is_resumed() {
    let mut swarm = shop();
    swarm.create(in_stack("shop", "cache", service("cache", 0)));
    for pause in [Some(HostPause::default()), None] {
        assert!(swarm.announced().is_empty());
        let host = "a.example".to_owned();
        swarm.send(ControlRequest::PauseHost { host, pause });
        swarm.fail_routes(&[SITE]);
        swarm.wait(100);
    }
    swarm.assert_outage("Service shop_cache has 0 replicas.");
    assert!(
        swarm.announced()[0]
            .problem
            .fix
            .contains("`shoal service scale shop_cache=1`")
    );
}

#[test]
fn a_site_without_a_certificate_is_critical() {
    let mut swarm = Swarm::new();
    swarm.create(with_routes(&["a.com/shop", "www.a.com/shop"], service("web", 1)));
    swarm.wait(310);
    swarm.assert_outage("cannot be obtained");
    assert_eq!(
        swarm.announced()[0].problem.fix,
        "Turn it on with `shoal swarm update --acme-email ADDRESS`. Run `shoal explain https://a.com/shop`."
    );
}

#[test]
fn a_probed_site_has_one_problem_that_grows_from_slow_to_critical() {
    let mut swarm = Swarm::new();
    swarm.set_label("shoal.alert-delay", "2s").unwrap();
    let urls = ["http://a.example", "http://b.example"];
    let mut spec = service("web", 1);
    spec.task.placement.constraints.push("node.hostname!=two".to_owned());
    spec.labels
        .insert("shoal.route".to_owned(), urls.map(|url| format!("{url}:80")).join(","));
    spec.labels
        .insert("shoal.route.probe".to_owned(), "/up?token=1".to_owned());
    swarm.create(spec);
    let prober = |swarm: &Swarm| swarm.host.routes.services().next().unwrap().prober;
    assert_eq!(prober(&swarm), Some(worker()));

    for (fault, rule, severity) in [
        (ProbeFault::Slow, Rule::RouteSlow, Severity::Warning),
        (ProbeFault::Timeout, Rule::RouteErrors, Severity::Critical),
    ] {
        let findings = urls.map(|url| ProbeFinding {
            url: url.to_owned(),
            task: "web.1".to_owned(),
            fault,
            is_late: false,
        });
        swarm.report(HealthReport {
            route_probes: findings.to_vec(),
            ..HealthReport::default()
        });
        swarm.wait(6);
        assert_eq!(swarm.recorded(), [(rule, true); 2]);
        assert_eq!(swarm.listed(), [(rule, ProblemState::Firing)]);
        let problem = &swarm.records(false)[0].problem;
        assert_eq!(problem.severity, severity);
        assert!(problem.cause.starts_with("The probe of /up on two"), "{problem:?}");
    }
    swarm.change_leader();
    swarm.wait(30);
    assert_eq!(prober(&swarm), Some(worker()));
    assert_eq!(swarm.recorded(), [(Rule::RouteErrors, true); 2]);

    swarm.is_worker_up = false;
    swarm.wait(60);
    assert_eq!(prober(&swarm), Some(node()));
}
