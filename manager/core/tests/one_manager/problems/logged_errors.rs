//! The alert of a failing site or task names the known error in its log.

use shoal_proto::model::{
    ControlRequest, FailingRoute, FailureSummary, HealthReport, LoggedError, MountFault, MountFaultKind, NetworkSpec,
    ProbeFault, ProbeFinding, Problem, Rule, ServiceMode, TaskActivity, TaskExit, TaskLoad, TaskState, TaskStatus,
    Timestamp, Ulimit, UserCommand,
};

use super::advice::probed;
use super::causes::labelled;
use super::incidents::with_volume;
use super::surroundings::attached;
use super::waits::{observed, send, task};
use super::{SITE, Swarm, in_stack, on_manager, service, worker};
use crate::host::node;

pub(super) fn failure(image: &str, now: Timestamp) -> TaskStatus {
    let code = if image == "logs-and-is-killed" { 137 } else { 1 };
    let error = if image == "logs-and-finds-damage" {
        LoggedError::DamagedData
    } else if image == "logs-and-lacks-a-file" {
        LoggedError::MissingFile
    } else if image == "logs-and-is-misconfigured" {
        LoggedError::Configuration
    } else if image == "logs-and-cannot-write" {
        LoggedError::ReadOnlyDatabase
    } else if image == "logs-an-unknown-error" {
        LoggedError::Unknown
    } else if image == "logs-and-is-denied" {
        LoggedError::FilePermission
    } else {
        LoggedError::OpenFiles
    };
    let reason = if image == "logs-and-fails-its-check" {
        "dockerexec: unhealthy container"
    } else {
        ""
    };
    TaskStatus {
        error: reason.to_owned(),
        exit: Some(TaskExit {
            code,
            oom_killed: false,
            logged_error: Some(error),
        }),
        ..TaskStatus::new(TaskState::Failed, "", now)
    }
}

fn fail_with(logs: &[(&str, LoggedError)]) -> Problem {
    fail_after(|_| {}, logs, None)
}

fn fail_after(change: fn(&mut Swarm), logs: &[(&str, LoggedError)], mount_fault: Option<&MountFault>) -> Problem {
    failing_swarm(change, logs, mount_fault).announced()[0].problem.clone()
}

/// Fails a site's probe until the problem is announced. The node reports a log only once it is asked to.
pub(super) fn failing_swarm(
    change: fn(&mut Swarm),
    logs: &[(&str, LoggedError)],
    mount_fault: Option<&MountFault>,
) -> Swarm {
    let mut swarm = Swarm::new();
    swarm.create(with_volume(on_manager(in_stack("bank", "db", service("db", 1)))));
    let spec = Box::new(NetworkSpec {
        name: "net".to_owned(),
        ..NetworkSpec::default()
    });
    swarm.host.request(ControlRequest::CreateNetwork { spec }).unwrap();
    let in_shop = |name| attached(name, on_manager(in_stack("shop", name, service(name, 1))));
    swarm.create(with_volume(in_shop("db")));
    let mut site = probed(with_volume(in_shop("web")));
    site.task.container.env.push("DATABASE_HOST=db".to_owned());
    swarm.create(site);
    swarm.wait(1000);
    change(&mut swarm);
    for _ in 0..80 {
        report_failure(&mut swarm, logs, mount_fault);
        if swarm.announced().len() == 1 {
            return swarm;
        }
    }
    panic!("{:#?}", swarm.announced());
}

/// Sends one report of the failing site, and waits for the next to be due.
pub(super) fn report_failure(swarm: &mut Swarm, logs: &[(&str, LoggedError)], mount_fault: Option<&MountFault>) {
    let report = failure_report(swarm, logs, mount_fault);
    send(swarm, report);
    swarm.wait(5);
}

fn failure_report(swarm: &Swarm, logs: &[(&str, LoggedError)], mount_fault: Option<&MountFault>) -> HealthReport {
    let mut report = HealthReport::default();
    report.route_probes.push(ProbeFinding {
        url: SITE.to_owned(),
        task: "shop_web.1".to_owned(),
        fault: ProbeFault::Status(500),
        is_late: false,
    });
    for (name, error) in logs.iter().filter(|(name, _)| observed(swarm).contains(name)) {
        report.task_activity.push(TaskActivity {
            user_commands: Vec::new(),
            logged_since: None,
            mount_fault: mount_fault.cloned(),
            main_client: None,
            accepts_connections: *name != "shop_mailer",
            listens_only_on_loopback: false,
            task: task(swarm, name).id,
            load: TaskLoad::Idle,
            wait: None,
            logged_error: Some(*error),
        });
    }
    report
}

#[test]
fn a_site_that_fails_its_health_check_during_its_outage_gives_no_second_message() {
    for (failure, is_news) in [
        ("crash", false),
        ("logs-and-lacks-a-file", true),
        ("logs-and-fails-its-check", true),
    ] {
        let mut swarm = failing_swarm(|_| {}, &[], None);
        swarm.crashes_like = failure;
        for _ in 0..5 {
            swarm.crashing_image = Some("web");
            swarm.wait(1);
            swarm.crashing_image = None;
            for _ in 0..15 {
                report_failure(&mut swarm, &[], None);
            }
        }
        send(&mut swarm, HealthReport::default());
        swarm.report(HealthReport::default());
        swarm.wait(900);
        assert_eq!(swarm.announced(), []);
        assert_eq!(
            swarm.recorded().contains(&(Rule::CrashLoop, false)),
            is_news,
            "{failure}"
        );
    }
}

#[test]
fn a_worker_and_its_site_give_one_message_only_for_the_same_error_of_the_same_database() {
    for (error_of_site, database_of_worker, messages) in [
        (LoggedError::ReadOnlyDatabase, "db", 1),
        (LoggedError::ReadOnlyDatabase, "", 1),
        (LoggedError::ReadOnlyDatabase, "archive", 2),
        (LoggedError::Schema, "db", 2),
    ] {
        let mut swarm = Swarm::new();
        let client = |name: &str, database: &str| {
            let mut spec = on_manager(in_stack("shop", name, service(name, 1)));
            spec.task.container.env.push(format!("DATABASE_HOST={database}"));
            spec
        };
        for name in ["db", "archive"] {
            swarm.create(in_stack("shop", name, service(name, 1)));
        }
        swarm.create(probed(client("web", "db")));
        let worker = client("worker", database_of_worker);
        swarm.create(labelled("depends-on", "web", worker));
        swarm.wait(1000);
        swarm.crashing_image = Some("worker");
        swarm.crashes_like = "logs-and-cannot-write";
        for _ in 0..40 {
            report_failure(&mut swarm, &[("shop_web", error_of_site)], None);
        }
        assert_eq!(swarm.announced().len(), messages, "{:#?}", swarm.announced());
    }
}

#[test]
fn a_backend_that_no_setting_names_explains_a_site_without_errors_of_its_own() {
    let add_backend = |swarm: &mut Swarm| {
        for name in ["api", "mailer"] {
            swarm.create(attached(name, on_manager(in_stack("shop", name, service(name, 1)))));
        }
        swarm.wait(1000);
    };
    let of_backend = ("shop_api", LoggedError::Exception);
    let problem = fail_after(add_backend, &[of_backend], None);
    assert!(problem.cause.contains("The log of task shop_api.1"), "{problem:#?}");
    assert!(problem.fix.contains("shop_api` has the details"), "{problem:#?}");
    assert!(problem.fix.contains("--force shop_api`"), "{problem:#?}");

    let problem = fail_after(add_backend, &[("shop_mailer", LoggedError::MissingFile)], None);
    assert!(!problem.cause.contains("The log of task"), "{problem:#?}");

    let problem = fail_after(add_backend, &[of_backend, ("shop_web", LoggedError::Exception)], None);
    assert!(problem.cause.contains("The log of task shop_web.1"), "{problem:#?}");
}

#[test]
fn an_error_of_one_of_several_possible_backends_is_only_a_guess() {
    let add_backends = |swarm: &mut Swarm| {
        for name in ["api", "exporter"] {
            swarm.create(attached(name, on_manager(in_stack("shop", name, service(name, 1)))));
        }
        swarm.wait(1000);
    };
    let logs = [
        ("shop_api", LoggedError::Unknown),
        ("shop_exporter", LoggedError::MissingFile),
    ];
    let problem = fail_after(add_backends, &logs, None);
    let (_, doubt) = problem.cause.split_once("That may be unrelated").unwrap();
    assert!(doubt.contains("shop_api"), "{problem:#?}");
}

#[test]
fn the_scaling_of_a_site_explains_only_the_errors_that_its_requests_cause() {
    let scale_up = |swarm: &mut Swarm| {
        let mut spec = swarm
            .host
            .plane
            .tables()
            .service_named("shop_web")
            .unwrap()
            .spec
            .clone();
        spec.mode = ServiceMode::Replicated { replicas: 2 };
        swarm.release(spec, false);
        swarm.wait(10);
    };
    for (error, is_blamed) in [
        (LoggedError::ConnectionLimit, true),
        (LoggedError::FilePermission, false),
    ] {
        let problem = fail_after(scale_up, &[("shop_db", error)], None);
        assert_eq!(problem.cause.contains("was scaled"), is_blamed, "{problem:?}");
    }
}

#[test]
fn no_node_is_suspected_if_the_tasks_on_others_fail_too() {
    let error = Some(LoggedError::Login);
    for (error_on_worker, is_down, is_suspected) in [(None, false, true), (error, false, false), (None, true, false)] {
        let mut swarm = Swarm::new();
        swarm.create(probed(service("web", 2)));
        swarm.wait(600);
        let report = |swarm: &Swarm, node, logged_error| {
            let task = swarm.host.plane.tables().node_tasks(node).next().unwrap();
            let activity = TaskActivity {
                user_commands: Vec::new(),
                logged_since: None,
                mount_fault: None,
                main_client: None,
                accepts_connections: false,
                listens_only_on_loopback: false,
                task: task.id,
                load: TaskLoad::Idle,
                wait: None,
                logged_error,
            };
            let report = HealthReport {
                task_activity: vec![activity],
                ..HealthReport::default()
            };
            (task.slot, report)
        };
        let (slot, mut of_manager) = report(&swarm, node(), error);
        of_manager.route_probes.push(ProbeFinding {
            url: SITE.to_owned(),
            task: format!("web.{slot}"),
            fault: ProbeFault::Status(500),
            is_late: false,
        });
        of_manager.failing_routes.push(FailingRoute {
            service: "web".to_owned(),
            url: SITE.to_owned(),
            error_percent: 40,
            is_down,
            is_ongoing: false,
            connect_fault: None,
            failures: FailureSummary::default(),
        });
        send(&mut swarm, of_manager);
        let (_, of_worker) = report(&swarm, worker(), error_on_worker);
        swarm.report(of_worker);
        swarm.wait(120);
        let fix = &swarm.announced()[0].problem.fix;
        assert_eq!(fix.contains("--constraint-add"), is_suspected, "{fix}");
    }
}

#[test]
fn a_deleted_socket_explains_the_refused_connections() {
    let fault = MountFault {
        target: "/run/redis.sock".to_owned(),
        kind: MountFaultKind::DeletedSocket,
    };
    let problem = fail_after(|_| {}, &[("shop_web", LoggedError::ConnectionRefused)], Some(&fault));
    assert!(
        problem.cause.contains("is a socket that has since been deleted"),
        "{problem:?}"
    );
    assert_eq!(
        problem.fix.split('`').nth(1),
        Some("shoal service update --force shop_web")
    );
    assert!(!problem.fix.contains("0.0.0.0"), "{problem:?}");
}

#[test]
fn the_fix_concerns_the_service_at_which_the_error_arises() {
    use LoggedError::{ClosedConnection, ConnectionLimit, Login, SharedMemory, Unknown};
    let enlarge = "shoal service update --shm-size 1g shop_db";
    let restart = "shoal service update --force shop_web";
    let logs = "shoal service logs --tail 20 shop_web";
    for (errors, cause, command) in [
        (
            &[("shop_web", SharedMemory), ("shop_db", SharedMemory)][..],
            "shop_db.1 reports that PostgreSQL's",
            enlarge,
        ),
        (
            &[("shop_db", SharedMemory)],
            "shop_db.1 reports that PostgreSQL's",
            enlarge,
        ),
        (
            &[("shop_db", ConnectionLimit)],
            "shop_db.1 reports that the database has reached",
            restart,
        ),
        (
            &[("shop_web", ClosedConnection), ("shop_db", Login)],
            "shop_web.1 reports that it uses",
            restart,
        ),
        (
            &[("shop_web", LoggedError::ApiFailure), ("shop_db", SharedMemory)],
            "shop_db.1 reports that PostgreSQL's",
            enlarge,
        ),
        (
            &[("shop_web", ClosedConnection), ("shop_db", LoggedError::Schema)],
            "shop_db.1 reports that a table",
            "shoal service logs --tail 20 shop_db",
        ),
        (
            &[("shop_web", Login), ("shop_db", Login)],
            "shop_web.1 reports that the database rejects",
            "shoal service logs --tail 20 shop_db",
        ),
        (
            &[("shop_web", Login), ("shop_db", LoggedError::ExpiredPassword)],
            "shop_db.1 reports that the password of a database user has expired",
            "shoal service logs --tail 20 shop_db",
        ),
        (
            &[("shop_web", Unknown), ("bank_db", SharedMemory)],
            "The program itself answers",
            logs,
        ),
    ] {
        let problem = fail_with(errors);
        assert!(problem.cause.contains(cause), "{problem:?}");
        assert_eq!(problem.fix.split('`').nth(1), Some(command), "{problem:?}");
    }
}

#[test]
fn a_faulty_mount_is_named_in_place_of_the_error_that_it_causes() {
    for (kind, cause, command) in [
        (MountFaultKind::NoInodes, "without free inodes", "df -i /data"),
        (MountFaultKind::Replaced, "replaced on the host", "(date +%s).rdb"),
        (MountFaultKind::Unknown, "reports a full disk", "df -h"),
    ] {
        let target = "/data".to_owned();
        let fault = MountFault { target, kind };
        let problem = fail_after(|_| {}, &[("shop_db", LoggedError::NoSpace)], Some(&fault));
        assert!(problem.cause.contains(cause), "{problem:?}");
        assert_eq!(problem.cause.contains("reports"), kind == MountFaultKind::Unknown);
        assert!(problem.fix.split('`').nth(1).unwrap().ends_with(command), "{problem:?}");
    }
}

#[test]
fn a_restart_is_no_suspect_for_damaged_data() {
    let restart: fn(&mut Swarm) = |swarm| {
        swarm.crashing_image = Some("db");
        swarm.wait(1);
        swarm.crashing_image = None;
        swarm.wait(20);
    };
    for (error, is_suspect) in [(LoggedError::ClosedConnection, true), (LoggedError::DamagedData, false)] {
        let problem = fail_after(restart, &[("shop_db", error)], None);
        assert_eq!(problem.cause.contains("was restarted"), is_suspect, "{problem:?}");
    }
}

#[test]
fn a_job_on_the_same_volume_is_a_suspect_for_a_missing_file() {
    let run_job: fn(&mut Swarm) = |swarm| {
        let tables = swarm.host.plane.tables();
        let mut job = on_manager(in_stack("shop", "tidy", service("done", 1)));
        job.task.container.mounts = tables
            .service_named("shop_web")
            .unwrap()
            .spec
            .task
            .container
            .mounts
            .clone();
        job.mode = ServiceMode::ReplicatedJob {
            max_concurrent: 1,
            total_completions: 1,
        };
        swarm.create(job);
        swarm.wait(20);
    };
    for (error, is_suspect) in [(LoggedError::MissingFile, true), (LoggedError::ApiKey, false)] {
        let problem = fail_after(run_job, &[("shop_web", error)], None);
        let is_named = problem.cause.contains("job shop_tidy, which also writes to");
        assert_eq!(is_named, is_suspect, "{problem:?}");
    }
}

#[test]
fn a_running_job_on_the_same_volume_is_a_suspect_for_a_lock() {
    let run_job: fn(&mut Swarm) = |swarm| {
        let mut job = with_volume(on_manager(in_stack("shop", "import", service("endless", 1))));
        job.mode = ServiceMode::ReplicatedJob {
            max_concurrent: 1,
            total_completions: 1,
        };
        swarm.create(job);
        swarm.wait(20);
    };
    let problem = fail_after(run_job, &[("shop_web", LoggedError::Lock)], None);
    let stop = "shoal service update --label-add shoal.stopped=true shop_import";
    assert_eq!(problem.fix.split('`').nth(1), Some(stop), "{problem:?}");
}

#[test]
fn a_server_s_limit_explains_the_connections_that_it_closes() {
    let problem = fail_with(&[
        ("shop_web", LoggedError::ClosedConnection),
        ("shop_db", LoggedError::DatabaseLimit),
    ]);
    assert!(
        problem
            .cause
            .contains("shop_db.1 reports that a query or a value exceeds"),
        "{problem:?}"
    );
}

#[test]
fn a_missing_tablespace_is_fetched_and_not_restored() {
    let error = LoggedError::MissingTablespace;
    let fix = fail_with(&[("shop_web", error), ("shop_db", error)]).fix;
    assert!(fix.starts_with("Do not restart or restore"), "{fix}");
    assert!(fix.contains("shoal cp") && !fix.contains("backup restore"), "{fix}");
}

#[test]
fn the_limit_of_prepared_statements_names_the_other_clients() {
    let add_importer: fn(&mut Swarm) = |swarm| {
        let mut importer = attached("importer", in_stack("shop", "importer", service("importer", 1)));
        importer.task.container.env.push("DATABASE_HOST=db".to_owned());
        swarm.create(importer);
        swarm.wait(1000);
    };
    let problem = fail_after(add_importer, &[("shop_web", LoggedError::StatementLimit)], None);
    assert!(
        problem.cause.ends_with("its servers with shop_importer."),
        "{problem:?}"
    );
    assert!(problem.fix.starts_with("Restart the client"), "{problem:?}");
}

#[test]
fn a_server_without_a_way_out_is_told_so() {
    let isolate: fn(&mut Swarm) = |swarm| {
        let spec = Box::new(NetworkSpec {
            name: "private".to_owned(),
            internal: true,
            ..NetworkSpec::default()
        });
        swarm.host.request(ControlRequest::CreateNetwork { spec }).unwrap();
        for name in ["shop_db", "shop_web"] {
            let mut spec = swarm.host.plane.tables().service_named(name).unwrap().spec.clone();
            spec.task.networks[0].target = "private".to_owned();
            swarm.release(spec, false);
            swarm.wait(30);
        }
    };
    let problem = fail_after(isolate, &[("shop_db", LoggedError::Unreachable)], None);
    assert!(problem.cause.contains("now has only internal networks"), "{problem:?}");
    assert!(
        problem.fix.contains("give shop_db a network that is not"),
        "{problem:?}"
    );
}

#[test]
fn the_last_error_explains_an_exit_but_not_a_kill() {
    for (image, is_named) in [("logs-and-exits", true), ("logs-and-is-killed", false)] {
        let mut swarm = Swarm::new();
        let mut spec = service(image, 1);
        spec.task.container.ulimits.push(Ulimit {
            name: "nofile".to_owned(),
            soft: 64,
            hard: 64,
        });
        swarm.create(spec);
        swarm.wait(200);
        let problem = &swarm.announced()[0].problem;
        let has_cause = problem.cause.contains("Its log reports too many open files.");
        let has_fix = problem.fix.contains("--ulimit-add nofile=4096");
        assert_eq!([has_cause, has_fix], [is_named; 2], "{problem:?}");
    }
}

#[test]
fn a_revert_that_removes_the_task_keeps_its_error() {
    let mut swarm = Swarm::new();
    swarm.release(in_stack("shop", "web", service("logs-and-exits", 1)), true);
    swarm.wait(200);
    assert!(swarm.host.plane.tables().service_named("shop_web").is_none());
    let cause = &swarm.announced()[0].problem.cause;
    assert!(
        cause.ends_with("The log of shop_web reported too many open files."),
        "{cause}"
    );
}

#[test]
fn a_release_that_lacks_a_file_names_the_volume_that_may_hide_it() {
    let mut swarm = Swarm::new();
    let spec = with_volume(in_stack("shop", "web", service("logs-and-lacks-a-file", 1)));
    swarm.release(spec, true);
    swarm.wait(200);
    let cause = &swarm.announced()[0].problem.cause;
    assert!(cause.contains("If that is in /data, the volume there hides"), "{cause}");
}

#[test]
fn services_that_lose_access_to_their_files_on_one_node_give_one_message() {
    let mut swarm = Swarm::new();
    for stack in ["shop", "blog"] {
        swarm.create(on_manager(in_stack(stack, "db", service("logs-and-is-denied", 1))));
    }
    swarm.wait(120);
    swarm.assert_outage("keep exiting");
    let records = swarm.records(false);
    for name in ["shop_db", "blog_db"] {
        assert!(
            records.iter().any(|record| record.problem.subject.service == name),
            "{records:#?}"
        );
    }
}

#[test]
fn a_wrong_setting_in_a_volume_is_not_blamed_on_another_service_s_release() {
    let mut swarm = Swarm::new();
    swarm.release(with_volume(on_manager(in_stack("shop", "db", service("db", 1)))), false);
    swarm.wait(1000);
    swarm.release(in_stack("shop", "mailer", service("mailer", 1)), false);
    swarm.wait(60);
    swarm.crashing_image = Some("db");
    swarm.crashes_like = "logs-and-is-misconfigured";
    swarm.wait(200);
    swarm.assert_outage("an error in a configuration file");
    let fix = &swarm.announced()[0].problem.fix;
    assert!(!fix.contains("rollback"), "{fix}");
    assert!(fix.contains("`shoal service run -it --entrypoint sh shop_db`"), "{fix}");
}

#[test]
fn a_release_whose_task_accepted_its_configuration_is_not_blamed_for_a_later_edit() {
    for is_atomic in [false, true] {
        let mut swarm = Swarm::new();
        let mut spec = on_manager(in_stack("shop", "web", service("web", 1)));
        swarm.release(spec.clone(), false);
        swarm.wait(1000);
        spec.task.container.env.push("EVENTS=on".to_owned());
        swarm.release(spec, is_atomic);
        swarm.wait(40);
        swarm.crashing_image = Some("web");
        swarm.crashes_like = "logs-and-is-misconfigured";
        swarm.wait(40);
        let fix = &swarm.announced()[0].problem.fix;
        assert_eq!(fix.contains("rollback"), !is_atomic, "{fix}");
    }
}

#[test]
fn an_exit_after_an_error_of_the_database_points_to_the_commands_of_users() {
    for (behaviour, is_of_database) in [("logs-and-cannot-write", true), ("logs-and-is-denied", false)] {
        let mut swarm = Swarm::new();
        swarm.create(on_manager(in_stack("shop", "worker", service("worker", 1))));
        swarm.wait(1000);
        swarm.crashing_image = Some("worker");
        swarm.crashes_like = behaviour;
        swarm.wait(200);
        let fix = &swarm.announced()[0].problem.fix;
        assert_eq!(fix.contains("`shoal audit --action exec"), is_of_database, "{fix}");
    }
}

#[test]
fn an_immutable_mount_is_blamed_only_if_the_task_complains() {
    let fault = MountFault {
        target: "/data".to_owned(),
        kind: MountFaultKind::Immutable,
    };
    for (error, is_blamed) in [(LoggedError::NotPermitted, true), (LoggedError::Lock, false)] {
        let problem = fail_after(|_| {}, &[("shop_web", error)], Some(&fault));
        assert_eq!(problem.fix.contains("`chattr -i "), is_blamed, "{problem:?}");
        assert_eq!(problem.cause.contains("reports"), !is_blamed, "{problem:?}");
    }
}

#[test]
fn a_locked_file_leads_to_its_holder_and_to_no_restart() {
    let fault = MountFault {
        target: "/data".to_owned(),
        kind: MountFaultKind::Locked,
    };
    let problem = fail_after(|_| {}, &[("shop_web", LoggedError::Unknown)], Some(&fault));
    let first_command = problem.fix.split('`').nth(1).unwrap();
    assert!(first_command.starts_with("lslocks "), "{problem:?}");
    assert!(!problem.fix.contains("--force"), "{problem:?}");
}

#[test]
fn no_restore_is_advised_if_the_data_is_intact() {
    for error in [LoggedError::DamagedIndex, LoggedError::PreloadedLibrary] {
        let problem = fail_with(&[("shop_db", error)]);
        assert!(problem.cause.contains("task shop_db.1 reports"), "{problem:?}");
        assert!(!problem.fix.contains("restore"), "{problem:?}");
    }
}

#[test]
fn a_failed_query_explains_only_the_errors_that_can_follow_from_it() {
    for (of_site, source) in [
        (LoggedError::Exception, "shop_db"),
        (LoggedError::ParseError, "shop_web"),
    ] {
        let problem = fail_with(&[("shop_web", of_site), ("shop_db", LoggedError::QueryMismatch)]);
        assert!(
            problem.cause.contains(&format!("task {source}.1 reports")),
            "{problem:?}"
        );
    }
}

#[test]
fn an_outdated_file_only_adds_to_the_other_advice() {
    let logs = [("shop_web", LoggedError::Unknown)];
    let fault = MountFault {
        target: "/data".to_owned(),
        kind: MountFaultKind::Outdated,
    };
    let usual = fail_with(&logs);
    let problem = fail_after(|_| {}, &logs, Some(&fault));
    assert!(problem.cause.starts_with(&usual.cause), "{problem:?}");
    assert!(problem.cause.contains("the old content"), "{problem:?}");
}

#[test]
fn a_server_s_data_is_exported_before_it_gets_its_new_directory() {
    let fault = MountFault {
        target: "/data".to_owned(),
        kind: MountFaultKind::Replaced,
    };
    for (service, is_server) in [("shop_db", true), ("shop_web", false)] {
        let problem = fail_after(|_| {}, &[(service, LoggedError::Unknown)], Some(&fault));
        let (before_command, _) = problem.fix.split_once('`').unwrap();
        assert_eq!(before_command.contains("First export it"), is_server, "{problem:?}");
        let restart = format!("directory with `shoal service update --force {service}`");
        assert!(problem.fix.contains(&restart), "{problem:?}");
    }
}

#[test]
fn a_user_s_command_is_a_suspect_only_if_it_ran_just_before_a_fitting_error() {
    // The times are in seconds after the first report of the failure.
    for (started, ended, error, is_named) in [
        (-20, Some(-19), LoggedError::Schema, true),
        (-600, None, LoggedError::Unknown, true),
        (-600, Some(-599), LoggedError::Schema, false),
        (-7200, None, LoggedError::Schema, false),
        (20, Some(21), LoggedError::Schema, false),
        (-20, Some(-19), LoggedError::ApiKey, false),
    ] {
        let logs = [("shop_db", LoggedError::Unknown), ("shop_web", error)];
        let mut swarm = failing_swarm(|_| {}, &logs, None);
        let onset = swarm.announced()[0].problem.since;
        let at = |seconds: i64| Timestamp(onset.0 + seconds * 1_000_000_000);
        let mut report = failure_report(&swarm, &logs, None);
        report.task_activity[0].user_commands.push(UserCommand {
            started_at: at(started),
            ended_at: ended.map(at),
        });
        send(&mut swarm, report);
        swarm.wait(310);
        let problem = &swarm.announced()[0].problem;
        assert_eq!(
            problem.cause.contains("commands in shop_db.1 (container "),
            is_named,
            "{problem:?}"
        );
        assert_eq!(problem.fix.starts_with("`shoal audit "), is_named, "{problem:?}");
    }
}

/// Reports a failing probe until the site's problem is announced. A user has just run a command in the site's task.
fn fail_after_command(swarm: &mut Swarm, status: u16) -> Problem {
    let started_at = swarm.host.now;
    let command = UserCommand {
        started_at,
        ended_at: Some(started_at),
    };
    swarm.wait(5);
    for _ in 0..40 {
        let mut report = failure_report(swarm, &[("shop_web", LoggedError::Unknown)], None);
        report.route_probes[0].fault = ProbeFault::Status(status);
        for activity in &mut report.task_activity {
            activity.user_commands.push(command);
        }
        send(swarm, report);
        swarm.wait(5);
    }
    swarm.announced()[0].problem.clone()
}

#[test]
fn a_command_precedes_a_release_that_seemed_to_work() {
    for (seconds_after_release, first_command) in [(20, "shoal stack rollback"), (150, "shoal audit")] {
        let mut swarm = Swarm::new();
        let mut site = probed(on_manager(in_stack("shop", "web", service("web", 1))));
        swarm.release(site.clone(), false);
        swarm.wait(1000);
        site.task.container.env.push("EVENTS=on".to_owned());
        swarm.release(site, false);
        swarm.wait(seconds_after_release);
        let fix = fail_after_command(&mut swarm, 500).fix;
        assert!(fix.split('`').nth(1).unwrap().starts_with(first_command), "{fix}");
        assert!(fix.contains("shoal stack rollback"), "{fix}");
        assert!(fix.contains("shoal audit"), "{fix}");
    }
}

#[test]
fn a_refused_probe_names_a_command_before_it_guesses_at_files() {
    let mut swarm = Swarm::new();
    swarm.create(probed(with_volume(on_manager(in_stack(
        "shop",
        "web",
        service("web", 1),
    )))));
    swarm.wait(1000);
    let problem = fail_after_command(&mut swarm, 403);
    assert!(problem.cause.contains("ran commands in shop_web.1"), "{problem:#?}");
    assert!(problem.fix.starts_with("`shoal audit "), "{problem:#?}");
    assert!(problem.cause.contains("missing from its volume"), "{problem:#?}");
}
