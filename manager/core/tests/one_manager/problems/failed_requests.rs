//! An alert says which of the visitors' requests fail, and how.

use std::collections::BTreeSet;

use shoal_proto::model::{
    FailingRoute, FailureKind, FailureSummary, HealthReport, LoggedError, Problem, TaskActivity, TaskLoad,
};

use super::SITE;
use super::waits::{chain_of_services, observed, send, task};

/// Fails a part of the site's orders until that is announced. The site keeps logging an exception.
fn fail_orders(kind: FailureKind, load: TaskLoad) -> Problem {
    let mut swarm = chain_of_services();
    for _ in 0..80 {
        let mut report = HealthReport::default();
        report.failing_routes.push(FailingRoute {
            service: "shop_web".to_owned(),
            url: SITE.to_owned(),
            error_percent: 20,
            is_down: false,
            is_ongoing: true,
            connect_fault: None,
            failures: FailureSummary {
                requests: BTreeSet::from(["POST /orders".to_owned()]),
                kinds: BTreeSet::from([kind]),
            },
        });
        if observed(&swarm).contains(&"shop_web") {
            report.task_activity.push(TaskActivity {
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
fn requests_that_hang_are_not_blamed_on_an_exception() {
    for (load, expected) in [
        (TaskLoad::Idle, "The program hangs"),
        (TaskLoad::Busy, "The program is busy"),
    ] {
        let cause = fail_orders(FailureKind::Abandoned, load).cause;
        assert!(cause.contains("get no answer before the visitor gives up"), "{cause}");
        assert!(cause.contains(expected) && !cause.contains("exception"), "{cause}");
    }
}
