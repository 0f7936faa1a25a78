//! Tests of a held restore: no service starts before its data is back, and nothing acts as the old swarm.

mod more_hosts;
mod mounts;
mod nested_paths;
mod rejected_backups;

use std::time::Duration;

use shoal_manager_core::store::{StoreSnapshot, Tables};
use shoal_manager_core::{ControlPlane, Input, PlaneConfig, RecoveryNode, RestoreNode, restore_held};
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    Availability, BackupAction, BindOptions, ClusterSpec, ControlError, ControlReply, ControlRequest, DataJobReport,
    DataJobReports, DataJobSuccess, Id, Mount, MountKind, NodeDescription, NodeId, RecoveryAction, RecoveryView,
    Release, ReleasePolicy, ReleaseTarget, RestartCondition, RestoreHold, RevisionId, RevisionState, Rollback, Rule,
    STACK_LABEL, SecretOrConfigKind, SecretOrConfigSpec, ServiceMode, ServiceSpec, StackSpecs, TaskReport, TaskState,
    TaskStatus, Timestamp, VolumeOptions, VolumeReport,
};

use super::host::{SESSION, TestHost, description, node, web};

fn new_node() -> NodeId {
    NodeId::from_random(55)
}

fn named(hostname: &str) -> NodeDescription {
    NodeDescription {
        hostname: hostname.to_owned(),
        format_version: FormatVersion::CURRENT,
        ..description()
    }
}

fn service(name: &str, labels: &[(&str, &str)]) -> ServiceSpec {
    let mut spec = ServiceSpec {
        name: name.to_owned(),
        ..web(1)
    };
    spec.endpoint.ports.clear();
    spec.labels.extend(
        labels
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned())),
    );
    spec
}

fn volume(name: &str) -> Mount {
    let kind = MountKind::Volume {
        source: name.to_owned(),
        options: VolumeOptions::default(),
    };
    let mut mount = Mount::new(kind, "/");
    mount.target.push_str(name);
    mount
}

fn recovered(is_drill: bool) -> TestHost {
    recover(old_swarm(|_, _| {}), is_drill)
}

/// Creates a swarm with `db`, which has backups and is pinned to the old host, `app`, which depends on it, `static`,
/// and the unfinished job `report`. `change` gets the specs of `db` and `static`.
fn old_swarm(change: fn(&mut ServiceSpec, &mut ServiceSpec)) -> TestHost {
    let mut host = TestHost::swarm_with(ClusterSpec::default(), named("old"));
    host.input(Input::LocalVolumes {
        node: node(),
        session: SESSION,
        report: VolumeReport::default(),
    });
    let spec = Box::new(SecretOrConfigSpec {
        name: "keys".to_owned(),
        data: b"RESTIC_PASSWORD=x".to_vec().into(),
        ..SecretOrConfigSpec::default()
    });
    let kind = SecretOrConfigKind::Secret;
    host.request(ControlRequest::CreateSecretOrConfig { kind, spec })
        .unwrap();
    let mut db = service(
        "db",
        &[("shoal.backup.to", "/backups"), ("shoal.backup.secret", "keys")],
    );
    db.task.container.mounts.push(volume("rows"));
    db.task.placement.constraints.push("node.hostname == old".to_owned());
    let app = service("app", &[("shoal.depends-on", "db:healthy")]);
    let mut report = service("report", &[]);
    report.mode = ServiceMode::ReplicatedJob {
        max_concurrent: 1,
        total_completions: 1,
    };
    let mut files = service("static", &[]);
    change(&mut db, &mut files);
    for spec in [db, app, files, report] {
        host.request(ControlRequest::CreateService { spec: Box::new(spec) })
            .unwrap();
        host.advance(Duration::from_secs(1));
        report_running(&mut host, node());
    }
    assert_eq!(host.running(), 4);
    host
}

/// Updates a service of the old swarm, and replaces its tasks.
fn replace_spec(old: &mut TestHost, spec: ServiceSpec) {
    mounts::update(old, spec, Rollback::No).unwrap();
    for _stop_then_start in 0..2 {
        old.advance(Duration::from_secs(1));
        old.report(TaskState::Running);
    }
}

fn recover(host: TestHost, is_drill: bool) -> TestHost {
    let tables = host.plane.tables().clone();
    recover_from(host, &tables, is_drill)
}

fn recover_from(host: TestHost, tables: &Tables, is_drill: bool) -> TestHost {
    recover_until(host, tables, is_drill, None)
}

fn recover_until(mut host: TestHost, tables: &Tables, is_drill: bool, until: Option<Timestamp>) -> TestHost {
    let backup = StoreSnapshot::new(tables, Vec::new(), Vec::new()).encode().unwrap();
    let restore_node = RestoreNode {
        manager: RecoveryNode {
            raft_id: 77,
            node: new_node(),
            address: "10.0.0.9:2377".to_owned(),
        },
        description: named("new"),
        availability: Availability::Active,
        data_path_address: "10.0.0.9".to_owned(),
    };
    let hold = RestoreHold {
        is_drill,
        hosts: vec!["new".to_owned()],
        until,
    };
    host.disk = restore_held(&backup, &restore_node, &hold, host.now)
        .unwrap()
        .restored();
    host.plane = ControlPlane::new(PlaneConfig::new(77, new_node(), [5, 6, 7, 8]), host.disk.clone()).unwrap();
    advance(&mut host);
    host.input(Input::SessionOpened {
        node: new_node(),
        session: SESSION,
        description: Box::new(named("new")),
        observed_address: [10, 0, 0, 9].into(),
        data_path_address: None,
    });
    advance(&mut host);
    assert!(host.plane.tables().node(node()).is_none());
    assert!(assigned(&host).is_empty());
    host
}

fn advance(host: &mut TestHost) {
    for _ in 0..40 {
        host.now = host.now + Duration::from_millis(50);
        host.input(Input::Heartbeat {
            node: new_node(),
            session: SESSION,
        });
        host.input(Input::Tick);
    }
}

/// Returns the services that have a task on the new node.
fn assigned(host: &TestHost) -> Vec<&str> {
    let tasks = host.plane.tables().tasks().filter(|task| task.node == Some(new_node()));
    let mut names: Vec<&str> = tasks.map(|task| task.service_name.as_str()).collect();
    names.sort_unstable();
    names
}

fn start_tasks(host: &mut TestHost) {
    report_running(host, new_node());
    advance(host);
}

/// Reports all tasks of the node as running. `TestHost::report` would report those of jobs as shut down.
fn report_running(host: &mut TestHost, node: NodeId) {
    let tasks = host.plane.tables().tasks().filter(|task| task.node == Some(node));
    let status = TaskStatus::new(TaskState::Running, "", host.now);
    let reports = tasks
        .map(|task| TaskReport {
            task: task.id,
            status: status.clone(),
        })
        .collect();
    host.input(Input::Reports {
        node,
        session: SESSION,
        reports,
    });
}

/// Ends the data jobs that the new node has now.
fn end_jobs(host: &mut TestHost, result: &Result<DataJobSuccess, String>) {
    report_jobs(host, "db", new_node(), result);
    advance(host);
}

fn report_jobs(host: &mut TestHost, service: &str, node: NodeId, result: &Result<DataJobSuccess, String>) {
    let records = host
        .plane
        .tables()
        .backup_records()
        .filter(|record| record.service == service);
    let jobs = records.flat_map(|record| &record.jobs);
    let report = DataJobReport {
        result: Some(result.clone()),
        ..DataJobReport::default()
    };
    let reports: DataJobReports = jobs.map(|job| (job.id, report.clone())).collect();
    host.input(Input::DataJobReports {
        node,
        session: SESSION,
        reports,
    });
}

fn restore(host: &mut TestHost, start_empty: &[&str]) {
    let start_empty = start_empty.iter().map(|name| (*name).to_owned()).collect();
    let action = RecoveryAction::Restore { start_empty };
    host.request(ControlRequest::Recover { action }).unwrap();
    advance(host);
}

/// Lets the running tasks prove that they keep running.
fn await_monitor(host: &mut TestHost) {
    for _ in 0..10 {
        advance(host);
    }
}

fn view(host: &mut TestHost) -> RecoveryView {
    match host.request(ControlRequest::GetRecovery) {
        Ok(ControlReply::Recovery(Some(view))) => *view,
        other => panic!("the swarm has no recovery: {other:?}"),
    }
}

fn resume(host: &mut TestHost) -> Result<ControlReply, ControlError> {
    host.request(ControlRequest::Recover {
        action: RecoveryAction::Resume,
    })
}

fn back_up(host: &mut TestHost) -> Result<ControlReply, ControlError> {
    host.request(ControlRequest::RequestBackupAction {
        reference: "db".to_owned(),
        request: BackupAction::Backup,
    })
}

/// Backs a service up in the old swarm.
fn complete_backup(old: &mut TestHost, name: &str, result: &DataJobSuccess) {
    old.request(ControlRequest::RequestBackupAction {
        reference: name.to_owned(),
        request: BackupAction::Backup,
    })
    .unwrap();
    for _check_then_backups in 0..3 {
        old.input(Input::Heartbeat {
            node: node(),
            session: SESSION,
        });
        old.advance(Duration::from_secs(1));
        report_jobs(old, name, node(), &Ok(result.clone()));
    }
    old.advance(Duration::from_secs(1));
    assert!(old.plane.tables().backup_record_of(name, 1).unwrap().backup.is_some());
}

#[test]
fn services_wait_for_their_data_and_dependencies_and_jobs_come_last() {
    let mut host = recovered(false);
    // Data that can be restored is not given up.
    restore(&mut host, &["rows"]);
    for _download_then_publication in 0..2 {
        assert_eq!(assigned(&host), ["static"]);
        end_jobs(&mut host, &Ok(DataJobSuccess::default()));
    }
    assert_eq!(assigned(&host), ["db", "static"]);
    start_tasks(&mut host);
    assert_eq!(assigned(&host), ["app", "db", "report", "static"]);

    restore(&mut host, &[]);
    let record = host.plane.tables().backup_record_of("db", 1).unwrap();
    assert!(record.jobs.iter().all(|job| job.work.activity().is_none()));
    assert!(back_up(&mut host).unwrap_err().message.contains("shoal swarm resume"));
    resume(&mut host).unwrap();
    back_up(&mut host).unwrap();
}

#[test]
fn a_service_starts_empty_only_if_its_data_is_named() {
    let mut host = recovered(false);
    restore(&mut host, &[]);
    end_jobs(&mut host, &Err("no backup".to_owned()));
    resume(&mut host).unwrap();
    start_tasks(&mut host);
    assert_eq!(assigned(&host), ["static"]);
    assert!(back_up(&mut host).unwrap_err().message.contains("not back yet"));
    restore(&mut host, &["rows"]);
    assert_eq!(assigned(&host), ["db", "static"]);
}

#[test]
fn a_drill_runs_no_job_and_never_resumes() {
    let mut host = recovered(true);
    restore(&mut host, &[]);
    for _download_then_publication in 0..2 {
        end_jobs(&mut host, &Ok(DataJobSuccess::default()));
    }
    start_tasks(&mut host);
    assert_eq!(assigned(&host), ["app", "db", "static"]);
    assert!(resume(&mut host).unwrap_err().message.contains("drill"));
    assert!(back_up(&mut host).unwrap_err().message.contains("drill"));
}

#[test]
fn a_host_path_without_a_backup_holds_a_service_without_a_home() {
    let old = old_swarm(|_, files| {
        let kind = MountKind::Bind {
            source: "/srv/files".to_owned(),
            options: BindOptions::default(),
        };
        files.task.container.mounts.push(Mount::new(kind, "/files"));
    });
    let mut host = recover(old, false);
    restore(&mut host, &[]);
    assert!(assigned(&host).is_empty());
    restore(&mut host, &["/srv/files"]);
    assert_eq!(assigned(&host), ["static"]);
}

fn swarm_with_nested_paths() -> TestHost {
    old_swarm(|db, files| {
        files.labels.clone_from(&db.labels);
        for (spec, path) in [(db, "/srv/a"), (files, "/srv/a/b")] {
            let kind = MountKind::Bind {
                source: path.to_owned(),
                options: BindOptions::default(),
            };
            spec.task.container.mounts.push(Mount::new(kind, "/files"));
            spec.labels.insert("shoal.snapshot.binds".to_owned(), path.to_owned());
        }
    })
}

#[test]
fn an_inner_directory_can_keep_the_files_of_the_outer_backup() {
    let mut host = recover(swarm_with_nested_paths(), false);
    restore(&mut host, &[]);
    end_jobs(&mut host, &Ok(DataJobSuccess::default()));
    end_jobs(&mut host, &Ok(DataJobSuccess::default()));
    restore(&mut host, &["/srv/a/b"]);
    let record = host.plane.tables().backup_record_of("static", 1).unwrap();
    assert!(record.switch.is_none());
    assert_eq!(record.home, Some(new_node()));
    assert_eq!(assigned(&host), ["db", "static"]);
}

#[test]
fn a_directory_is_restored_after_the_one_that_contains_it() {
    let old = swarm_with_nested_paths();
    let restores_inner = |host: &TestHost| {
        let record = host.plane.tables().backup_record_of("static", 1).unwrap();
        record.switch.is_some()
    };
    let mut host = recover(old, false);
    restore(&mut host, &[]);
    assert!(!restores_inner(&host));
    end_jobs(&mut host, &Ok(DataJobSuccess::default()));
    end_jobs(&mut host, &Ok(DataJobSuccess::default()));
    restore(&mut host, &[]);
    assert!(restores_inner(&host));
    assert!(assigned(&host).is_empty());
}

#[test]
fn a_shared_volume_comes_from_the_later_backup_although_that_holds_less() {
    let done = Ok(DataJobSuccess::default());
    let mut old = old_swarm(|db, files| {
        files.labels.clone_from(&db.labels);
        files.task.container.mounts.push(volume("rows"));
        db.task.container.mounts.push(volume("index"));
    });
    for name in ["db", "static"] {
        complete_backup(&mut old, name, &DataJobSuccess::default());
    }
    let mut host = recover(old, false);
    for name in ["db", "static"] {
        restore(&mut host, &[]);
        assert!(
            host.plane.tables().backup_record_of(name, 1).unwrap().switch.is_some(),
            "{name}"
        );
        for _download_then_publication in 0..2 {
            assert!(assigned(&host).is_empty());
            report_jobs(&mut host, name, new_node(), &done);
            advance(&mut host);
        }
    }
    assert_eq!(assigned(&host), ["db", "static"]);
}

#[test]
fn a_backup_that_lacks_a_volume_restores_the_others() {
    let mut host = recover(old_swarm(|db, _| db.task.container.mounts.push(volume("later"))), false);
    restore(&mut host, &[]);
    let partial = DataJobSuccess {
        missing: ["later".to_owned()].into(),
        ..DataJobSuccess::default()
    };
    end_jobs(&mut host, &Ok(partial));
    end_jobs(&mut host, &Ok(DataJobSuccess::default()));
    assert_eq!(assigned(&host), ["static"]);
    restore(&mut host, &["later"]);
    assert_eq!(assigned(&host), ["db", "static"]);
}

#[test]
fn a_volume_that_one_backup_lacks_comes_from_another() {
    let done = DataJobSuccess::default();
    let mut old = old_swarm(|db, files| {
        files.labels.clone_from(&db.labels);
        files.task.container.mounts.push(volume("pages"));
        db.task.container.mounts.push(volume("pages"));
    });
    for name in ["db", "static", "db"] {
        complete_backup(&mut old, name, &done);
    }
    let mut host = recover(old, false);
    restore(&mut host, &[]);
    let partial = DataJobSuccess {
        missing: ["pages".to_owned()].into(),
        ..DataJobSuccess::default()
    };
    end_jobs(&mut host, &Ok(partial));
    end_jobs(&mut host, &Ok(done));
    restore(&mut host, &[]);
    assert!(
        host.plane
            .tables()
            .backup_record_of("static", 1)
            .unwrap()
            .switch
            .is_some()
    );
}

#[test]
fn a_group_comes_back_from_the_backup_of_one_member() {
    let old = old_swarm(|db, files| {
        files.task.container.mounts.extend([volume("rows"), volume("pages")]);
        for spec in [db, files] {
            spec.labels.insert("shoal.home".to_owned(), "true".to_owned());
        }
    });
    let mut host = recover(old, false);
    restore(&mut host, &[]);
    for _download_then_publication in 0..2 {
        assert!(assigned(&host).is_empty());
        end_jobs(&mut host, &Ok(DataJobSuccess::default()));
    }
    assert_eq!(assigned(&host), ["db", "static"]);
    assert_eq!(host.plane.tables().home_of("static").unwrap().node, new_node());
}

#[test]
fn a_release_in_progress_is_not_reverted() {
    let mut old = old_swarm(|_, _| {});
    let id = RevisionId::from_random(9);
    let release = Box::new(Release {
        id,
        stack: "shop".to_owned(),
        policy: ReleasePolicy {
            is_atomic: true,
            timeout: Some(Duration::from_secs(2)),
            ..ReleasePolicy::default()
        },
        target: ReleaseTarget::Specs(StackSpecs {
            services: vec![(service("shop_web", &[(STACK_LABEL, "shop")]), Vec::new())],
            ..StackSpecs::default()
        }),
    });
    old.request(ControlRequest::Release { release }).unwrap();
    old.advance(Duration::from_secs(1));
    let mut host = recover(old, false);
    restore(&mut host, &[]);
    assert_eq!(assigned(&host), ["shop_web", "static"]);
    assert_eq!(
        host.plane.tables().revision(id).unwrap().state,
        RevisionState::Superseded
    );
}

#[test]
fn paused_backups_are_one_problem_except_in_a_drill() {
    for (is_drill, expected) in [(false, 1), (true, 0)] {
        let mut host = recovered(is_drill);
        for _ in 0..90 {
            advance(&mut host);
        }
        let Ok(ControlReply::Problems(views)) = host.request(ControlRequest::ListProblems { since: None }) else {
            panic!("expected the problems");
        };
        let of_copies = views.iter().filter(|view| view.problem.rule == Rule::DataCopyProblem);
        assert_eq!(of_copies.count(), expected);
    }
}

#[test]
fn a_drill_does_not_wait_for_refused_or_later_services() {
    let old = old_swarm(|db, _| db.task.container.capability_add.push("CAP_NET_ADMIN".to_owned()));
    let mut host = recover(old, true);
    restore(&mut host, &[]);
    for _download_then_publication in 0..2 {
        end_jobs(&mut host, &Ok(DataJobSuccess::default()));
    }
    start_tasks(&mut host);
    await_monitor(&mut host);
    let spec = Box::new(service("later", &[]));
    host.request(ControlRequest::CreateService { spec }).unwrap();
    let action = RecoveryAction::Restore {
        start_empty: Vec::new(),
    };
    let Ok(ControlReply::Recovery(Some(view))) = host.request(ControlRequest::Recover { action }) else {
        panic!("expected the recovery");
    };
    assert!(view.waiting.is_empty(), "{:?}", view.waiting);
    assert!(view.left_out.iter().any(|(name, _)| name == "db"));
}

#[test]
fn a_service_without_a_health_check_must_keep_running() {
    let mut host = recovered(false);
    restore(&mut host, &[]);
    start_tasks(&mut host);
    let is_waiting = |host: &mut TestHost| view(host).waiting.iter().any(|(name, _)| name == "static");
    assert!(is_waiting(&mut host));
    await_monitor(&mut host);
    assert!(!is_waiting(&mut host));
}

#[test]
fn a_scheduled_job_skips_the_runs_from_before_the_recovery() {
    let mut old = old_swarm(|_, _| {});
    let mut spec = service("bills", &[("shoal.schedule", "@daily")]);
    spec.mode = ServiceMode::GlobalJob;
    old.request(ControlRequest::CreateService { spec: Box::new(spec) })
        .unwrap();
    old.advance(Duration::from_secs(1));
    old.now = old.now + Duration::from_hours(24);
    let mut host = recover(old, false);
    restore(&mut host, &[]);
    for _download_publication_and_starts in 0..6 {
        report_jobs(&mut host, "db", new_node(), &Ok(DataJobSuccess::default()));
        start_tasks(&mut host);
    }
    let tables = host.plane.tables();
    assert!(tables.recovery().unwrap().held.is_empty());
    assert_eq!(
        tables.service_named("bills").unwrap().cron_state.as_ref().unwrap().runs,
        []
    );
}

#[test]
fn a_running_job_that_must_not_restart_is_not_repeated() {
    let old = old_swarm(|_, job| {
        job.mode = ServiceMode::ReplicatedJob {
            max_concurrent: 1,
            total_completions: 1,
        };
        job.task.restart.condition = RestartCondition::None;
    });
    let mut host = recover(old, false);
    restore(&mut host, &[]);
    for _download_publication_and_starts in 0..6 {
        report_jobs(&mut host, "db", new_node(), &Ok(DataJobSuccess::default()));
        start_tasks(&mut host);
    }
    assert_eq!(assigned(&host), ["app", "db", "report"]);
}
