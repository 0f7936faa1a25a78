//! An atomic release that breaks a probed site fails, and gives one message.

use shoal_proto::model::{FailingRoute, HealthReport, ProbeFault, ProbeFinding, RevisionState, Rule, ServiceSpec};

use super::advice::probed;
use super::causes::expect;
use super::incidents::with_volume;
use super::{SITE, Swarm, assert_no_output, in_stack, service, with_routes};

fn site(image: &str) -> ServiceSpec {
    probed(in_stack("shop", "web", service(image, 1)))
}

/// Runs the first revision of the stack, with a short alert delay.
fn running(spec: ServiceSpec) -> Swarm {
    let mut swarm = Swarm::new();
    swarm.set_label("shoal.alert-delay", "10s").unwrap();
    swarm.release(spec, true);
    swarm.wait(30);
    swarm
}

/// Releases the spec, and lets the site's probe find the fault once the services are ready.
fn release_with(swarm: &mut Swarm, spec: ServiceSpec, fault: ProbeFault) {
    swarm.release(spec, true);
    for _ in 0..30 {
        if state(swarm) == RevisionState::Applying {
            swarm.wait(1);
        }
    }
    assert_eq!(state(swarm), RevisionState::Monitoring);
    report_fault(swarm, fault);
}

fn report_fault(swarm: &mut Swarm, fault: ProbeFault) {
    swarm.report(HealthReport {
        route_probes: vec![ProbeFinding {
            url: SITE.to_owned(),
            task: "shop_web.1".to_owned(),
            fault,
        }],
        ..HealthReport::default()
    });
}

fn state(swarm: &Swarm) -> RevisionState {
    swarm.host.plane.tables().stack_revisions("shop").pop().unwrap().state
}

fn has_urgent_probes(swarm: &Swarm) -> bool {
    swarm.host.routes.services().any(|record| record.has_urgent_probes)
}

fn image(swarm: &Swarm) -> &str {
    let site = swarm.host.plane.tables().service_named("shop_web").unwrap();
    &site.spec.task.container.image
}

#[test]
fn a_release_that_breaks_its_site_is_reverted() {
    let mut swarm = running(site("web:1"));
    assert!(!has_urgent_probes(&swarm));
    let mut broken = site("web:2");
    broken.task.container.env.push("PASSWORD=hunter2".to_owned());
    release_with(&mut swarm, broken, ProbeFault::Status(500));
    swarm.wait(25);
    assert_eq!(state(&swarm), RevisionState::Monitoring);
    assert!(has_urgent_probes(&swarm));
    swarm.wait(20);
    assert_eq!(state(&swarm), RevisionState::Reverted);
    assert_eq!(image(&swarm), "web:1");
    assert!(!has_urgent_probes(&swarm));

    // The visitors' errors stay in the nodes' reports for some minutes.
    swarm.report(HealthReport {
        failing_routes: vec![FailingRoute {
            service: "shop_web".to_owned(),
            url: SITE.to_owned(),
            error_percent: 60,
            is_down: false,
            is_refused: false,
        }],
        ..HealthReport::default()
    });
    swarm.wait(180);
    assert_eq!(swarm.recorded(), [(Rule::ReleaseFailed, true)]);
    assert_eq!(
        swarm.announced()[0].problem.cause,
        "A site failed after it: the probe of http://a.example/ gets status 500 from task shop_web.1. \
         shop_web: changed image from web:1 to web:2, environment [added PASSWORD]."
    );
    assert_no_output(&swarm);
}

#[test]
fn a_release_of_the_database_answers_for_the_site() {
    let database = |image| in_stack("shop", "db", service(image, 1));
    let mut swarm = running(site("web"));
    swarm.release(database("db:1"), true);
    swarm.wait(30);
    release_with(&mut swarm, database("db:2"), ProbeFault::Timeout);
    swarm.wait(45);
    assert_eq!(state(&swarm), RevisionState::Reverted);
    swarm.report(HealthReport::default());
    expect(&mut swarm, "shop_db: changed image from db:1 to db:2", "shoal up");
}

#[test]
fn a_site_that_the_revert_does_not_repair_is_critical() {
    let mut swarm = running(site("web:1"));
    release_with(&mut swarm, site("web:2"), ProbeFault::Status(500));
    swarm.wait(130);
    assert_eq!(
        swarm.recorded(),
        [(Rule::ReleaseFailed, true), (Rule::RouteErrors, true)]
    );
}

#[test]
fn a_site_with_data_keeps_its_newer_image() {
    let mut swarm = running(with_volume(site("web:1")));
    release_with(&mut swarm, with_volume(site("web:2")), ProbeFault::Status(500));
    swarm.wait(200);
    assert_eq!(state(&swarm), RevisionState::Failed);
    assert_eq!(image(&swarm), "web:2");
    swarm.assert_outage("revision 2 of stack shop");
}

#[test]
fn a_site_may_warm_up_or_be_slow() {
    let mut swarm = running(site("web:1"));
    release_with(&mut swarm, site("web:2"), ProbeFault::Status(503));
    swarm.wait(20);
    assert_eq!(state(&swarm), RevisionState::Monitoring);
    report_fault(&mut swarm, ProbeFault::Slow);
    swarm.wait(2);
    assert_eq!(state(&swarm), RevisionState::Succeeded);
}

#[test]
fn a_new_probe_does_not_fail_the_release() {
    let mut swarm = running(with_routes(&[SITE], in_stack("shop", "web", service("web:1", 1))));
    release_with(&mut swarm, site("web:2"), ProbeFault::Status(404));
    swarm.wait(60);
    assert_eq!(state(&swarm), RevisionState::Succeeded);
    swarm.assert_outage("gets status 404");
}

#[test]
fn an_attempted_repair_is_not_reverted() {
    let mut swarm = running(site("web:1"));
    report_fault(&mut swarm, ProbeFault::Status(500));
    swarm.wait(30);
    release_with(&mut swarm, site("web:2"), ProbeFault::Status(500));
    swarm.wait(60);
    assert_eq!(state(&swarm), RevisionState::Succeeded);
    swarm.assert_outage("gets status 500");
}
