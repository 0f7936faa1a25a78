//! A route on which pages that have worked give status 404.

use shoal_proto::model::{FailingRoute, FailureKind, FailureSummary, HealthReport, ServiceSpec, Severity};

use super::causes::{expect, labelled};
use super::{OTHER_SITE, SITE, Swarm, in_stack, service, with_routes};

fn site(image: &str) -> ServiceSpec {
    with_routes(&[SITE, OTHER_SITE], in_stack("shop", "web", service(image, 1)))
}

/// Runs the site for so long that its release is no suspect.
fn running() -> Swarm {
    let mut swarm = Swarm::new();
    swarm.release(site("web:1"), false);
    swarm.wait(1000);
    // A problem ends only if every node has reported.
    swarm.fail_routes(&[]);
    swarm
}

fn lose_pages(swarm: &mut Swarm, percent: u8) {
    swarm.report(HealthReport {
        routes_with_lost_pages: vec![(SITE.to_owned(), percent), (OTHER_SITE.to_owned(), percent)],
        ..HealthReport::default()
    });
}

#[test]
fn a_release_that_loses_pages_gives_one_message_with_its_rollback() {
    for (percent, severity) in [(20, Severity::Warning), (80, Severity::Critical)] {
        let mut swarm = running();
        swarm.release(site("web:2"), false);
        swarm.wait(60);
        lose_pages(&mut swarm, percent);
        expect(&mut swarm, "This began after revision 2", "shoal stack rollback shop 1");
        assert_eq!(swarm.announced()[0].problem.severity, severity);
        swarm.report(HealthReport::default());
        swarm.wait(330);
        assert_eq!(swarm.announced(), []);
    }
}

#[test]
fn a_share_near_half_gives_no_second_message() {
    let mut swarm = running();
    swarm.release(site("web:2"), false);
    swarm.wait(60);
    for (percent, severity) in [
        (49, Severity::Warning),
        (55, Severity::Warning),
        (80, Severity::Critical),
    ] {
        lose_pages(&mut swarm, percent);
        swarm.wait(330);
        assert_eq!(swarm.announced()[0].problem.severity, severity, "{percent}");
    }
}

#[test]
fn the_404s_of_a_form_add_to_those_of_the_pages() {
    let mut swarm = running();
    swarm.release(site("web:2"), false);
    swarm.wait(60);
    let form = FailingRoute {
        service: "shop_web".to_owned(),
        url: SITE.to_owned(),
        error_percent: 20,
        is_down: false,
        is_ongoing: true,
        connect_fault: None,
        failures: FailureSummary {
            kinds: [FailureKind::Status(404)].into(),
            ..FailureSummary::default()
        },
    };
    swarm.report(HealthReport {
        failing_routes: vec![form],
        routes_with_lost_pages: vec![(SITE.to_owned(), 40)],
        ..HealthReport::default()
    });
    expect(&mut swarm, "60% of the requests", "shoal stack rollback shop 1");
    assert_eq!(swarm.announced()[0].problem.severity, Severity::Critical);
}

#[test]
fn a_new_service_that_takes_a_path_is_named() {
    let mut swarm = running();
    let url = format!("{SITE}/upload");
    swarm.release(
        with_routes(&[&url], in_stack("shop", "files", service("files", 1))),
        false,
    );
    swarm.wait(60);
    swarm.report(HealthReport {
        routes_with_lost_pages: vec![(url, 80)],
        ..HealthReport::default()
    });
    expect(
        &mut swarm,
        "has taken that path from shop_web",
        "shoal stack rollback shop 1",
    );
}

#[test]
fn a_release_of_the_sign_in_service_is_named() {
    let mut swarm = Swarm::new();
    let auth = |image| with_routes(&["http://auth.example"], in_stack("shop", "auth", service(image, 1)));
    swarm.release(auth("auth:1"), false);
    swarm.wait(30);
    swarm.release(labelled("route.forward-auth", "auth:80/verify", site("web:1")), false);
    swarm.wait(1000);
    swarm.release(auth("auth:2"), false);
    swarm.wait(60);
    lose_pages(&mut swarm, 100);
    expect(
        &mut swarm,
        "Its sign-in service shop_auth was updated just before",
        "shoal service logs --tail 20 shop_auth",
    );
    assert_eq!(swarm.announced()[0].problem.severity, Severity::Critical);
}

#[test]
fn without_a_change_the_fix_lists_the_pages() {
    let mut swarm = running();
    lose_pages(&mut swarm, 20);
    expect(
        &mut swarm,
        "20% of the requests get status 404",
        "shoal route logs --status 404 shop_web",
    );
}

#[test]
fn lost_pages_do_not_clear_a_later_release_of_an_outage() {
    let mut swarm = running();
    lose_pages(&mut swarm, 20);
    swarm.wait(1000);
    assert_outage_is_blamed_on_a_release(swarm);
}

#[test]
fn a_few_earlier_errors_do_not_clear_a_release_of_an_outage() {
    let mut swarm = running();
    let errors = FailingRoute {
        service: "shop_web".to_owned(),
        url: SITE.to_owned(),
        error_percent: 8,
        is_down: false,
        is_ongoing: false,
        connect_fault: None,
        failures: FailureSummary::default(),
    };
    swarm.report(HealthReport {
        failing_routes: vec![errors],
        ..HealthReport::default()
    });
    swarm.wait(100);
    assert_outage_is_blamed_on_a_release(swarm);
}

#[track_caller]
fn assert_outage_is_blamed_on_a_release(mut swarm: Swarm) {
    swarm.release(site("web:2"), false);
    swarm.wait(40);
    swarm.fail_routes(&[SITE]);
    swarm.wait(100);
    let records = swarm.announced();
    let outage = records.iter().find(|it| it.problem.severity == Severity::Critical);
    let fix = &outage.unwrap().problem.fix;
    assert_eq!(
        fix.split('`').nth(1),
        Some("shoal stack rollback shop 1"),
        "{records:#?}"
    );
}

#[test]
fn an_outage_does_not_end_while_no_task_can_start() {
    let mut swarm = running();
    swarm.fail_routes(&[SITE]);
    swarm.report(HealthReport::default());
    swarm.wait(120);
    let outage = swarm.announced()[0].id;
    swarm.release(site("error-device"), false);
    swarm.wait(30);
    swarm.fail_routes(&[]);
    swarm.wait(600);
    assert_eq!(swarm.host.plane.tables().problem_record(outage).unwrap().end, None);
}
