//! A site that fails again while it recovers gets a new message only if it fails for another reason.

use shoal_proto::model::{FailingRoute, FailureSummary, HealthReport, LoggedError, Rule, ServiceSpec, Severity};

use super::logged_errors::{failing_swarm, report_failure};
use super::waits::send;
use super::{SITE, Swarm, in_stack, service, with_routes};

fn recover(swarm: &mut Swarm) {
    send(swarm, HealthReport::default());
    swarm.report(HealthReport::default());
    swarm.wait(60);
}

fn release(swarm: &mut Swarm, image: &str) {
    let site = with_routes(&[SITE], in_stack("shop", "web", service(image, 1)));
    swarm.release(site, false);
    swarm.wait(10);
}

fn report_rate(swarm: &mut Swarm, error_percent: u8, is_ongoing: bool) {
    let mut report = HealthReport::default();
    report.failing_routes.push(FailingRoute {
        service: "shop_web".to_owned(),
        url: SITE.to_owned(),
        error_percent,
        is_down: false,
        is_ongoing,
        connect_fault: None,
        failures: FailureSummary::default(),
    });
    send(swarm, report);
}

/// Reports an outage as a node sees it: as a share of the recent requests, which grows.
fn go_down(swarm: &mut Swarm) {
    for error_percent in [14, 31, 43] {
        report_rate(swarm, error_percent, true);
        swarm.wait(20);
    }
    swarm.fail_routes(&[SITE]);
    swarm.wait(200);
}

/// Returns a swarm whose site was broken by revision 2, and has just recovered with revision 3.
fn repaired_site() -> Swarm {
    let mut swarm = Swarm::new();
    release(&mut swarm, "web:1");
    swarm.wait(1000);
    release(&mut swarm, "web:broken");
    go_down(&mut swarm);
    release(&mut swarm, "web:repaired");
    recover(&mut swarm);
    assert_eq!(swarm.recorded(), [(Rule::RouteErrors, true)]);
    swarm
}

#[test]
fn a_release_that_breaks_a_recovering_site_is_announced_and_undone_alone() {
    let mut swarm = repaired_site();
    release(&mut swarm, "web:broken-again");
    assert_eq!(swarm.recorded(), [(Rule::RouteErrors, false)]);
    go_down(&mut swarm);
    swarm.assert_outage("revision 4 of stack shop");
    let fix = &swarm.announced()[0].problem.fix;
    assert_eq!(fix.split('`').nth(1), Some("shoal stack rollback shop 3"), "{fix}");
    assert_eq!(fix.matches("stack rollback").count(), 1, "{fix}");
}

#[test]
fn a_release_is_news_even_after_the_errors_have_returned_once() {
    let mut swarm = repaired_site();
    go_down(&mut swarm);
    recover(&mut swarm);
    assert_eq!(swarm.recorded(), [(Rule::RouteErrors, true)]);
    release(&mut swarm, "web:broken-again");
    go_down(&mut swarm);
    swarm.assert_outage("revision 4 of stack shop");
}

#[test]
fn only_new_errors_count_just_after_an_outage_has_ended() {
    for is_ongoing in [false, true] {
        let mut swarm = repaired_site();
        swarm.set_label("shoal.alert-delay", "30s").unwrap();
        release(&mut swarm, "web:4");
        report_rate(&mut swarm, 30, is_ongoing);
        swarm.wait(120);
        let records = swarm.announced();
        assert_eq!(records.len(), usize::from(is_ongoing), "{records:#?}");
        assert!(records.iter().all(|record| record.problem.cause.contains("revision 4")));
    }
}

/// Fails the site for 200 s, during which its problem must stay announced.
fn fail_again(swarm: &mut Swarm, error: LoggedError) {
    for _ in 0..40 {
        report_failure(swarm, &[("shop_web", error)], None);
        assert_eq!(swarm.announced().len(), 1);
    }
}

#[test]
fn a_recovering_site_gets_a_new_message_for_each_other_error() {
    let first = LoggedError::AccessRule;
    let mut swarm = failing_swarm(|_| {}, &[("shop_web", first)], None);
    for (error, messages) in [(first, 1), (LoggedError::Lock, 2), (LoggedError::Lock, 2), (first, 3)] {
        let earlier_messages = swarm.records(false).len();
        recover(&mut swarm);
        let returned_at = swarm.host.now;
        fail_again(&mut swarm, error);
        assert_eq!(swarm.records(false).len(), messages, "{:#?}", swarm.records(false));
        let problem = &swarm.announced()[0].problem;
        assert_eq!(problem.severity, Severity::Critical);
        assert_eq!(
            problem.cause.contains("lock"),
            error == LoggedError::Lock,
            "{problem:?}"
        );
        assert_eq!(problem.since >= returned_at, messages > earlier_messages, "{problem:?}");
    }
}

#[test]
fn the_repair_of_the_first_error_is_not_blamed_for_the_second() {
    let mut swarm = failing_swarm(|_| {}, &[("shop_web", LoggedError::AccessRule)], None);
    let site = swarm.host.plane.tables().service_named("shop_web").unwrap();
    let mut repaired = ServiceSpec::clone(&site.spec);
    repaired.task.container.env.push("DATABASE_USER=shop".to_owned());
    swarm.release(repaired, false);
    swarm.wait(10);
    recover(&mut swarm);
    for _ in 0..2 {
        fail_again(&mut swarm, LoggedError::Lock);
        let problem = &swarm.announced()[0].problem;
        assert!(problem.cause.contains("lock"), "{problem:?}");
        assert!(!problem.cause.contains("release"), "{problem:?}");
        assert!(!problem.fix.contains("rollback"), "{problem:?}");
    }
}

#[test]
fn the_errors_of_a_restart_that_repairs_the_site_give_no_new_message() {
    let mut swarm = failing_swarm(|_| {}, &[("shop_web", LoggedError::AccessRule)], None);
    swarm.set_label("shoal.alert-delay", "30s").unwrap();
    send(&mut swarm, HealthReport::default());
    swarm.report(HealthReport::default());
    swarm.wait(20);
    for _ in 0..12 {
        report_failure(&mut swarm, &[("shop_web", LoggedError::ConnectionRefused)], None);
    }
    recover(&mut swarm);
    recover(&mut swarm);
    // The short delay also records that the swarm would not survive the loss of a node.
    let mut recorded = swarm.recorded();
    recorded.retain(|(rule, _)| *rule != Rule::WouldNotSurviveNodeLoss);
    assert_eq!(recorded, [(Rule::RouteErrors, false)]);
}
