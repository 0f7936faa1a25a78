//! A route on which most requests get status 429.

use shoal_proto::model::{HealthReport, Rule, ServiceSpec, Severity};

use super::causes::{expect, labelled};
use super::{OTHER_SITE, SITE, Swarm, in_stack, service, with_routes};

fn site() -> ServiceSpec {
    with_routes(&[SITE, OTHER_SITE], in_stack("shop", "web", service("web", 1)))
}

/// Runs the site for so long that its release is no suspect.
fn running(spec: ServiceSpec) -> Swarm {
    let mut swarm = Swarm::new();
    swarm.release(spec, false);
    swarm.wait(1000);
    // A problem ends only if every node has reported.
    swarm.fail_routes(&[]);
    swarm
}

fn refuse_requests(swarm: &mut Swarm) {
    swarm.report(HealthReport {
        rate_limited_routes: vec![(SITE.to_owned(), 95), (OTHER_SITE.to_owned(), 90)],
        ..HealthReport::default()
    });
}

#[test]
fn a_low_limit_gives_one_warning_that_ends_with_the_refusals() {
    let mut swarm = running(labelled("route.rate-limit", "10/1m", site()));
    refuse_requests(&mut swarm);
    expect(
        &mut swarm,
        "95% of them get status 429. The label shoal.route.rate-limit allows each client 10 requests in 60s.",
        "shoal service update --label-add shoal.route.rate-limit=100/60s shop_web",
    );
    assert_eq!(swarm.announced()[0].problem.severity, Severity::Warning);
    swarm.report(HealthReport::default());
    swarm.wait(330);
    assert_eq!(swarm.announced(), []);
}

#[test]
fn a_release_that_has_lowered_the_limit_is_named() {
    let mut swarm = running(labelled("route.rate-limit", "10/1s", site()));
    swarm.release(labelled("route.rate-limit", "10/1h", site()), false);
    swarm.wait(60);
    refuse_requests(&mut swarm);
    expect(
        &mut swarm,
        "changed route labels: shoal.route.rate-limit",
        "shoal stack rollback shop 1",
    );
}

#[test]
fn without_a_limit_the_program_is_named() {
    let mut swarm = running(site());
    refuse_requests(&mut swarm);
    swarm.wait(330);
    let problem = &swarm.announced()[0].problem;
    assert_eq!(problem.rule, Rule::RouteErrors);
    assert!(problem.cause.contains("the program"), "{problem:?}");
    assert!(problem.fix.contains("X-Forwarded-For"), "{problem:?}");
}

#[test]
fn an_outage_is_news_under_the_warning() {
    let mut swarm = running(site());
    refuse_requests(&mut swarm);
    swarm.wait(330);
    swarm.fail_routes(&[SITE]);
    swarm.wait(120);
    let records = swarm.announced();
    let is_critical = |severity: Severity| severity == Severity::Critical;
    assert!(
        records.iter().any(|record| is_critical(record.problem.severity)),
        "{records:#?}"
    );
}
