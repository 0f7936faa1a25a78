//! An alert says which of the visitors' requests fail, and how.

use std::collections::BTreeSet;

use shoal_proto::model::{
    FailingRoute, FailureKind, FailureSummary, HealthReport, LoggedError, ProbeFault, ProbeFinding, Problem, Severity,
    TaskActivity, TaskLoad,
};

use super::advice::probed;
use super::waits::{chain_of_services, chain_with, observed, send, task};
use super::{SITE, Swarm, service, with_routes};

fn partial_errors(service: &str, failures: FailureSummary) -> HealthReport {
    let mut report = HealthReport::default();
    report.failing_routes.push(FailingRoute {
        service: service.to_owned(),
        url: SITE.to_owned(),
        error_percent: 20,
        is_down: false,
        is_ongoing: true,
        connect_fault: None,
        failures,
    });
    report
}

/// Fails a part of the site's orders until that is announced. The site keeps logging an exception.
fn fail_orders(kind: FailureKind, load: TaskLoad) -> Problem {
    let mut swarm = chain_of_services();
    for _ in 0..80 {
        let failures = FailureSummary {
            requests: BTreeSet::from(["POST /orders".to_owned()]),
            kinds: BTreeSet::from([kind]),
            task: None,
        };
        let mut report = partial_errors("shop_web", failures);
        if observed(&swarm).contains(&"shop_web") {
            report.task_activity.push(TaskActivity {
                accepts_connections: false,
                listens_only_on_loopback: false,
                task: task(&swarm, "shop_web").id,
                load,
                wait: None,
                logged_error: Some(LoggedError::Exception),
                logged_since: None,
                mount_fault: None,
                main_client: None,
                user_commands: Vec::new(),
            });
        }
        send(&mut swarm, report);
        swarm.wait(5);
        if let [record] = swarm.announced().as_slice() {
            return record.problem.clone();
        }
    }
    panic!("{:#?}", swarm.announced());
}

#[test]
fn the_cause_names_the_failing_requests_and_their_status() {
    let cause = fail_orders(FailureKind::Status(500), TaskLoad::Idle).cause;
    let expected = "20% of the requests in the last 3 minutes get status 500. Most of those are POST /orders.";
    assert!(cause.contains(expected), "{cause}");
    assert!(cause.contains("reports an exception"), "{cause}");
}

#[test]
fn one_faulty_replica_is_named_instead_of_the_paths_that_it_gets() {
    for (replicas, expected) in [
        (1, "Most of those are GET /, GET /cart or POST /orders."),
        (2, "get status 500. Of the site's tasks, only web.1 on "),
    ] {
        let mut swarm = Swarm::new();
        swarm.create(with_routes(&[SITE], service("web", replicas)));
        swarm.wait(1000);
        let failures = FailureSummary {
            requests: ["GET /", "GET /cart", "POST /orders"].map(str::to_owned).into(),
            kinds: BTreeSet::from([FailureKind::Status(500)]),
            task: Some("web.1".to_owned()),
        };
        send(&mut swarm, partial_errors("web", failures));
        swarm.wait(400);
        let cause = &swarm.announced()[0].problem.cause;
        assert!(cause.contains(expected), "{cause}");
    }
}

#[test]
fn an_exception_is_only_the_second_suspect_for_requests_that_hang() {
    for (kind, load, expected) in [
        (FailureKind::Abandoned, TaskLoad::Idle, "The program hangs"),
        (FailureKind::Abandoned, TaskLoad::Busy, "The program is busy"),
        (FailureKind::Status(504), TaskLoad::Idle, "The program hangs"),
    ] {
        let cause = fail_orders(kind, load).cause;
        let (first, _) = cause.split_once("reports an exception. That may be unrelated").unwrap();
        assert!(first.contains(expected), "{cause}");
    }
}

#[test]
fn errors_that_follow_a_kill_name_it() {
    for (pause, is_named) in [(20, true), (200, false)] {
        let mut swarm = Swarm::new();
        swarm.create(with_routes(&[SITE], service("web", 1)));
        swarm.wait(1000);
        swarm.crashing_image = Some("web");
        swarm.wait(1);
        swarm.crashing_image = None;
        swarm.wait(pause);
        send(&mut swarm, partial_errors("web", FailureSummary::default()));
        swarm.wait(400);
        let cause = &swarm.announced()[0].problem.cause;
        assert_eq!(cause.contains("Task web.1 was killed"), is_named, "{cause}");
    }
}

#[test]
fn refused_forms_get_the_advice_for_their_status() {
    for (status, advice) in [
        (403, "trusted origins"),
        (404, "renamed or removed"),
        (413, "client_max_body_size"),
        (422, "validation"),
    ] {
        let mut swarm = Swarm::new();
        swarm.create(with_routes(&[SITE], service("web", 1)));
        swarm.wait(1000);
        let failures = FailureSummary {
            kinds: BTreeSet::from([FailureKind::Status(status)]),
            ..FailureSummary::default()
        };
        send(&mut swarm, partial_errors("web", failures));
        swarm.wait(400);
        let problem = &swarm.announced()[0].problem;
        assert!(problem.cause.contains("refuses them for every visitor"), "{problem:?}");
        assert!(problem.fix.contains(advice), "{problem:?}");
    }
}

#[test]
fn a_server_on_localhost_explains_refused_connections() {
    let mut swarm = chain_with(|spec| spec.task.container.env.push("DATABASE_HOST=db".to_owned()));
    for _ in 0..80 {
        let mut report = partial_errors("shop_web", FailureSummary::default());
        for name in observed(&swarm) {
            report.task_activity.push(TaskActivity {
                task: task(&swarm, name).id,
                load: TaskLoad::Idle,
                wait: None,
                logged_error: (name == "shop_web").then_some(LoggedError::ConnectionRefused),
                logged_since: None,
                mount_fault: None,
                main_client: None,
                accepts_connections: false,
                listens_only_on_loopback: name != "shop_web",
                user_commands: Vec::new(),
            });
        }
        send(&mut swarm, report);
        swarm.wait(5);
    }
    let problem = &swarm.announced()[0].problem;
    assert!(problem.cause.contains("listens only on localhost"), "{problem:?}");
    assert!(problem.fix.starts_with("Make shop_db listen"), "{problem:?}");
}

#[test]
fn a_probe_of_the_known_faulty_replica_gives_no_second_message() {
    for (probed_task, severity) in [("web.1", Severity::Warning), ("web.2", Severity::Critical)] {
        let mut swarm = Swarm::new();
        swarm.create(probed(service("web", 3)));
        swarm.wait(1000);
        let failures = FailureSummary {
            kinds: BTreeSet::from([FailureKind::Status(500)]),
            task: Some("web.1".to_owned()),
            ..FailureSummary::default()
        };
        let mut report = partial_errors("web", failures);
        send(&mut swarm, report.clone());
        swarm.wait(400);
        report.route_probes.push(ProbeFinding {
            url: SITE.to_owned(),
            task: probed_task.to_owned(),
            fault: ProbeFault::Status(500),
            is_late: false,
        });
        send(&mut swarm, report);
        swarm.wait(200);
        assert_eq!(swarm.announced()[0].problem.severity, severity);
    }
}
