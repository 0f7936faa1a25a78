//! An atomic release that breaks a probed site fails, and gives one message.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_manager_core::Input;
use shoal_proto::model::{
    ControlRequest, FailingRoute, FailureSummary, HealthReport, Id, LoadReport, ProbeFault, ProbeFinding, ProbeVerdict,
    Release, ReleasePolicy, ReleaseTarget, RevisionId, RevisionState, Rule, SecretOrConfigId, SecretOrConfigKind,
    ServiceSpec, StackSpecs,
};

use super::advice::probed;
use super::causes::{expect, labelled};
use super::incidents::with_volume;
use super::{
    OTHER_SITE, SITE, Swarm, WORKER_SESSION, assert_no_output, in_stack, on_manager, on_worker, service, with_routes,
    worker,
};
use crate::host::{SESSION, node};
use crate::routes::labels;
use crate::secrets;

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

/// Releases the spec, and waits until its services are ready.
fn release(swarm: &mut Swarm, spec: ServiceSpec) {
    swarm.release(spec, true);
    for _ in 0..30 {
        if state(swarm) == RevisionState::Applying {
            swarm.wait(1);
        }
    }
}

fn finding() -> ProbeFinding {
    ProbeFinding {
        url: SITE.to_owned(),
        task: "shop_web.1".to_owned(),
        fault: ProbeFault::Status(500),
        is_late: false,
    }
}

/// Reports that the probe fails, without a verdict.
fn report_finding(swarm: &mut Swarm) {
    swarm.report(HealthReport {
        route_probes: vec![finding()],
        ..HealthReport::default()
    });
}

fn report_verdict(swarm: &mut Swarm, failure: Option<ProbeFinding>) {
    let verdict = ProbeVerdict {
        release: probed_release(swarm).unwrap(),
        service: swarm.host.plane.tables().service_named("shop_web").unwrap().id,
        url: SITE.to_owned(),
        failure: failure.clone(),
    };
    swarm.report(HealthReport {
        route_probes: failure.into_iter().collect(),
        probe_verdicts: vec![verdict],
        ..HealthReport::default()
    });
}

/// Releases the spec, and lets the probe fail until the release has failed too.
fn release_broken(swarm: &mut Swarm, spec: ServiceSpec) {
    release(swarm, spec);
    report_finding(swarm);
    swarm.wait(30);
    assert_eq!(state(swarm), RevisionState::Monitoring);
    report_verdict(swarm, Some(finding()));
    swarm.wait(5);
}

/// Reports that the probe passes again, and waits until the revert has ended.
fn recover(swarm: &mut Swarm) {
    report_verdict(swarm, None);
    swarm.wait(10);
    assert_eq!(state(swarm), RevisionState::Reverted);
}

/// Returns the URLs whose probes judge the last release.
fn judged(swarm: &Swarm) -> Vec<String> {
    let revision = swarm.host.plane.tables().stack_revisions("shop").pop().unwrap();
    revision.judged_routes.iter().cloned().collect()
}

fn state(swarm: &Swarm) -> RevisionState {
    swarm.host.plane.tables().stack_revisions("shop").pop().unwrap().state
}

fn probed_release(swarm: &Swarm) -> Option<RevisionId> {
    swarm.host.routes.services().find_map(|record| record.probed_release)
}

fn image(swarm: &Swarm) -> &str {
    let site = swarm.host.plane.tables().service_named("shop_web").unwrap();
    &site.spec.task.container.image
}

#[test]
fn a_release_that_breaks_its_site_is_reverted() {
    let mut swarm = running(site("web:1"));
    let mut broken = site("web:2");
    broken.task.container.env.push("PASSWORD=hunter2".to_owned());
    release_broken(&mut swarm, broken);
    recover(&mut swarm);
    assert_eq!(image(&swarm), "web:1");
    assert_eq!(probed_release(&swarm), None);

    // The visitors' errors stay in the nodes' reports for some minutes, and a quiet site remains marked as down.
    swarm.report(HealthReport {
        failing_routes: vec![FailingRoute {
            service: "shop_web".to_owned(),
            url: SITE.to_owned(),
            error_percent: 100,
            is_down: true,
            is_ongoing: false,
            connect_fault: None,
            failures: FailureSummary::default(),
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
fn a_release_of_the_database_is_judged_by_the_site() {
    let database = |image| in_stack("shop", "db", service(image, 1));
    let mut swarm = running(site("web"));
    release(&mut swarm, database("db:1"));
    report_verdict(&mut swarm, None);
    swarm.wait(10);
    assert_eq!(state(&swarm), RevisionState::Succeeded);

    // That verdict is still in the node's report, but belongs to the earlier release.
    release(&mut swarm, database("db:2"));
    swarm.wait(20);
    report_verdict(&mut swarm, Some(finding()));
    // Without a health check, the database may still be starting.
    swarm.wait(60);
    assert_eq!(state(&swarm), RevisionState::Monitoring);
    swarm.wait(15);
    recover(&mut swarm);
    expect(&mut swarm, "shop_db: changed image from db:1 to db:2", "shoal up");
}

#[test]
fn a_site_that_the_revert_does_not_repair_is_critical() {
    let mut swarm = running(site("web:1"));
    release_broken(&mut swarm, site("web:2"));
    swarm.wait(55);
    assert_eq!(swarm.recorded(), [(Rule::RouteErrors, true)]);
    swarm.wait(90);
    let records = swarm.announced();
    let failure = records.iter().find(|record| record.problem.rule == Rule::ReleaseFailed);
    let cause = &failure.unwrap().problem.cause;
    assert!(cause.ends_with("so the release may not be the cause."), "{cause}");
}

#[test]
fn a_site_that_the_revert_has_not_repaired_does_not_judge_the_next_release() {
    let mut swarm = running(site("web:1"));
    release_broken(&mut swarm, site("web:2"));
    swarm.wait(35);
    assert_eq!(state(&swarm), RevisionState::Reverted);
    release(&mut swarm, site("web:3"));
    assert!(judged(&swarm).is_empty());
}

/// Releases the site with this value of its secret, as `up --keep-secrets` does.
fn release_secret(swarm: &mut Swarm, value: &str) {
    let kind = SecretOrConfigKind::Secret;
    let mut web = site("web");
    let reference = secrets::reference(kind, SecretOrConfigId::from_random(0), "key", "key");
    web.task.container.secrets_and_configs = vec![reference];
    let mut secret = secrets::spec("key", value.as_bytes());
    secret.labels = labels("com.docker.stack.namespace=shop");
    let release = Box::new(Release {
        id: RevisionId::from_random(swarm.host.plane.tables().index().into()),
        stack: "shop".to_owned(),
        policy: ReleasePolicy {
            is_atomic: true,
            keeps_secrets: true,
            ..ReleasePolicy::default()
        },
        target: ReleaseTarget::Specs(StackSpecs {
            secrets_and_configs: vec![(kind, secret)],
            services: vec![(web, Vec::new())],
            ..StackSpecs::default()
        }),
    });
    swarm.host.request(ControlRequest::Release { release }).unwrap();
    swarm.wait(30);
}

#[test]
fn no_rollback_is_advised_that_would_only_keep_the_new_secret() {
    let mut swarm = Swarm::new();
    release_secret(&mut swarm, "right");
    release_secret(&mut swarm, "wrong");
    report_verdict(&mut swarm, None);
    swarm.wait(30);
    assert_eq!(state(&swarm), RevisionState::Succeeded);
    swarm.fail_routes(&[SITE]);
    expect(&mut swarm, "new content of secret key", "shoal up --keep-secrets");
}

#[test]
fn a_secret_that_the_revert_has_kept_is_named_as_the_cause() {
    let mut swarm = Swarm::new();
    swarm.set_label("shoal.alert-delay", "10s").unwrap();
    release_secret(&mut swarm, "right");
    release_secret(&mut swarm, "wrong");
    report_verdict(&mut swarm, Some(finding()));
    swarm.wait(200);
    swarm.assert_outage("the revert has kept the new value of key.");
    let fix = &swarm.announced()[0].problem.fix;
    assert_eq!(fix.split('`').nth(1), Some("shoal up --keep-secrets"), "{fix}");
}

#[test]
fn a_release_right_after_a_revert_is_judged_and_raises_no_outage() {
    let mut swarm = running(site("web:1"));
    release_broken(&mut swarm, site("web:2"));
    release(&mut swarm, site("web:3"));
    assert_eq!(judged(&swarm), [SITE]);
    report_verdict(&mut swarm, None);
    swarm.wait(60);
    assert_eq!(state(&swarm), RevisionState::Succeeded);
    assert_eq!(swarm.recorded(), []);
}

#[test]
fn a_site_with_data_keeps_its_newer_image() {
    let mut swarm = running(with_volume(site("web:1")));
    release_broken(&mut swarm, with_volume(site("web:2")));
    swarm.wait(200);
    assert_eq!(state(&swarm), RevisionState::Failed);
    assert_eq!(image(&swarm), "web:2");
    assert_eq!(swarm.recorded(), [(Rule::RouteErrors, true)]);
    swarm.assert_outage("revision 2 of stack shop");
}

#[test]
fn a_new_leader_waits_for_the_verdict_but_not_forever() {
    let mut swarm = running(site("web:1"));
    release(&mut swarm, site("web:2"));
    swarm.wait(80);
    swarm.change_leader();
    swarm.wait(80);
    assert_eq!(state(&swarm), RevisionState::Monitoring);
    swarm.wait(15);
    assert_eq!(state(&swarm), RevisionState::Succeeded);
}

#[test]
fn a_new_probe_does_not_judge_the_release() {
    let mut swarm = running(with_routes(&[SITE], in_stack("shop", "web", service("web:1", 1))));
    release(&mut swarm, site("web:2"));
    report_finding(&mut swarm);
    swarm.wait(30);
    assert_eq!(state(&swarm), RevisionState::Succeeded);
    swarm.assert_outage("gets status 500");
}

#[test]
fn only_a_site_that_still_fails_is_not_judged() {
    for has_recovered in [false, true] {
        let mut swarm = running(site("web:1"));
        report_finding(&mut swarm);
        swarm.wait(30);
        if has_recovered {
            swarm.report(HealthReport::default());
        }
        release(&mut swarm, site("web:2"));
        assert!(
            probed_release(&swarm).is_some(),
            "the next release needs a fresh finding"
        );
        swarm.wait(20);
        assert_eq!(state(&swarm) == RevisionState::Monitoring, has_recovered);
    }
}

#[test]
fn a_failing_route_does_not_exempt_the_other_routes_of_its_service() {
    let two_names = |image| with_routes(&[OTHER_SITE, SITE], site(image));
    let mut swarm = running(two_names("web:1"));
    report_finding(&mut swarm);
    let warnings = swarm.release(two_names("web:2"), true);
    assert!(
        warnings.starts_with(&format!("WARNING: {SITE} has failed")),
        "{warnings}"
    );
    assert_eq!(judged(&swarm), [OTHER_SITE]);
}

#[test]
fn a_site_without_its_dependency_does_not_judge_the_release_that_brings_it_back() {
    let database = || in_stack("shop", "db", service("db", 1));
    let mut swarm = running(database());
    swarm.create(labelled("depends-on", "db", site("web")));
    swarm.wait(30);
    let reference = "shop_db".to_owned();
    swarm.send(ControlRequest::RemoveService { reference });
    swarm.wait(5);
    let warnings = swarm.release(database(), true);
    assert!(warnings.contains("depends on a service that was removed"), "{warnings}");
    assert!(judged(&swarm).is_empty());
}

#[test]
fn a_release_warns_if_it_scales_a_probed_site_to_zero() {
    let mut swarm = running(site("web"));
    let warnings = swarm.release(probed(in_stack("shop", "web", service("web", 0))), true);
    assert!(warnings.contains("gets 0 replicas"), "{warnings}");
    swarm.wait(20);
    assert_eq!(state(&swarm), RevisionState::Succeeded);
}

/// Lets time pass while both nodes report that there are no requests. Returns whether the site then sleeps.
fn sleeps_after(swarm: &mut Swarm, seconds: u64) -> bool {
    for _ in 0..seconds {
        for (node, session) in [(node(), SESSION), (worker(), WORKER_SESSION)] {
            let tasks = swarm.host.plane.tables().node_tasks(node);
            let report = LoadReport {
                requests: Some(BTreeMap::new()),
                cpu: tasks.map(|task| (task.id, 0)).collect(),
                ..LoadReport::default()
            };
            swarm.host.input(Input::Load { node, session, report });
        }
        swarm.wait(1);
    }
    let site = swarm.host.plane.tables().service_named("shop_web").unwrap();
    site.scale.as_ref().unwrap().replicas == 0
}

#[test]
fn a_site_stays_awake_until_its_verdict_and_a_sleeping_one_gives_a_warning() {
    let sleepy = |image| labelled("autoscale", "0-2", labelled("autoscale.idle", "5s", site(image)));
    let mut swarm = running(sleepy("web:1"));
    assert!(sleeps_after(&mut swarm, 30));

    release(&mut swarm, sleepy("web:2"));
    assert!(!sleeps_after(&mut swarm, 30));
    report_verdict(&mut swarm, None);
    assert!(sleeps_after(&mut swarm, 30));

    let warnings = swarm.release(in_stack("shop", "db", service("db", 1)), true);
    assert!(warnings.contains("is asleep"), "{warnings}");
}

#[test]
fn a_sign_in_fault_fails_a_release_only_if_its_stack_may_be_to_blame() {
    for (stack, expected) in [("shop", RevisionState::Reverting), ("sso", RevisionState::Succeeded)] {
        let guarded = |image| labelled("route.forward-auth", &format!("{stack}_auth:80/check"), site(image));
        let mut swarm = Swarm::new();
        swarm.create(with_routes(&[OTHER_SITE], in_stack(stack, "auth", service("auth", 1))));
        swarm.release(guarded("web:1"), true);
        swarm.wait(30);
        release(&mut swarm, guarded("web:2"));
        let fault = ProbeFault::NoSignInService;
        report_verdict(&mut swarm, Some(ProbeFinding { fault, ..finding() }));
        swarm.wait(20);
        assert_eq!(state(&swarm), expected, "{stack}");
    }
}

#[test]
fn a_revert_names_the_guard_that_is_not_in_effect() {
    let mut swarm = running(site("web:1"));
    release(&mut swarm, labelled("route.allow", "10.0.0.0/8", site("web:2")));
    report_verdict(&mut swarm, Some(finding()));
    swarm.wait(20);
    report_verdict(&mut swarm, None);
    swarm.wait(200);
    let problem = &swarm.announced()[0].problem;
    let sentence = "Routes lack the new protection by shoal.route.allow of shop_web";
    assert!(problem.cause.contains(sentence), "{problem:?}");
}

#[test]
fn a_release_warns_if_it_takes_a_site_s_sign_in_service_away() {
    let auth = |replicas| with_routes(&[OTHER_SITE], in_stack("shop", "auth", service("auth", replicas)));
    let mut swarm = Swarm::new();
    swarm.create(auth(1));
    swarm.release(labelled("route.forward-auth", "shop_auth:80/check", site("web")), true);
    swarm.wait(30);
    let warnings = swarm.release(auth(0), true);
    assert!(warnings.contains("is left without its sign-in service"), "{warnings}");
}

#[test]
fn a_revert_notices_a_failing_site_that_has_no_verdict() {
    let mut swarm = running(site("web:1"));
    swarm.release(site("crash"), true);
    report_finding(&mut swarm);
    for _ in 0..200 {
        if state(&swarm) != RevisionState::Reverted {
            swarm.wait(1);
        }
    }
    let warnings = swarm.release(site("web:3"), true);
    assert!(warnings.contains("has failed its last probes"), "{warnings}");
}

fn site_at(url: &str) -> ServiceSpec {
    with_routes(&[url], site("web:1"))
}

/// Releases a site whose route has changed to another host, as after a missing variable.
fn without_its_host() -> Swarm {
    let mut swarm = running(site("web:1"));
    swarm.release(site_at("http://b.example"), false);
    swarm.wait(20);
    swarm.assert_outage("Revision 2 of stack shop left a.example without a route");
    swarm
}

#[test]
fn a_release_that_takes_the_route_of_a_probed_host_is_announced_until_it_returns() {
    let mut swarm = without_its_host();
    let fix = &swarm.announced()[0].problem.fix;
    assert_eq!(fix.split('`').nth(1), Some("shoal stack rollback shop 1"), "{fix}");

    // The next release has the same mistake.
    swarm.release(with_routes(&["http://b.example"], site("web:2")), false);
    swarm.wait(60);
    swarm.assert_outage("left a.example without a route");

    // The repair takes the route of the wrong host, which is no news.
    swarm.release(site("web:2"), false);
    swarm.wait(60);
    assert_eq!(swarm.recorded(), [(Rule::ReleaseFailed, false)]);

    swarm.release(site_at("http://b.example"), false);
    swarm.wait(20);
    swarm.assert_outage("Revision 5 of stack shop left a.example without a route");
}

#[test]
fn a_mistyped_domain_s_missing_certificate_is_announced_only_once_the_change_is_confirmed() {
    let mut swarm = running(site("web:1"));
    swarm.release(site_at("a.exmaple.com"), false);
    swarm.wait(600);
    swarm.assert_outage("left a.example without a route");
    swarm.release(site_at("a.exmaple.com"), false);
    swarm.wait(900);
    swarm.assert_outage("The certificate of a.exmaple.com cannot be obtained");
}

#[test]
fn a_second_deploy_confirms_that_a_host_is_given_up() {
    let mut swarm = without_its_host();
    swarm.release(site_at("http://b.example"), true);
    swarm.wait(60);
    assert_eq!(swarm.recorded(), [(Rule::ReleaseFailed, false)]);
}

#[test]
fn a_host_that_a_wildcard_still_serves_is_not_lost() {
    let mut swarm = running(site_at("http://www.a.example"));
    swarm.release(site_at("http://*.a.example"), false);
    swarm.wait(60);
    assert_eq!(swarm.recorded(), []);
}

#[test]
fn a_rollback_that_breaks_its_site_is_not_blamed_on_the_project_s_files() {
    let mut swarm = running(site("web:1"));
    release(&mut swarm, site("web:2"));
    report_verdict(&mut swarm, None);
    swarm.wait(30);
    let release = Box::new(Release {
        id: RevisionId::from_random(3),
        stack: "shop".to_owned(),
        policy: ReleasePolicy {
            is_atomic: true,
            monitor: Duration::from_secs(2),
            ..ReleasePolicy::default()
        },
        target: ReleaseTarget::Revision(Some(1)),
    });
    swarm.host.request(ControlRequest::Release { release }).unwrap();
    swarm.wait(30);
    report_verdict(&mut swarm, Some(finding()));
    swarm.wait(5);
    recover(&mut swarm);
    swarm.wait(30);
    let problem = &swarm.announced()[0].problem;
    assert!(
        problem.cause.starts_with("It was a rollback to revision 1."),
        "{problem:?}"
    );
    assert!(problem.fix.contains("The earlier one may not work"), "{problem:?}");
}

#[test]
fn an_outage_does_not_end_while_its_probe_moves_to_another_node() {
    let mut swarm = running(site("web:1"));
    report_finding(&mut swarm);
    swarm.wait(30);
    swarm.report(HealthReport::default());
    swarm.wait(45);
    report_finding(&mut swarm);
    swarm.wait(30);
    assert_eq!(swarm.recorded(), [(Rule::RouteErrors, true)]);
}

#[test]
fn a_release_that_fails_while_its_database_s_node_is_down_names_that_node() {
    let mut swarm = running(on_manager(site("web:1")));
    swarm.create(on_worker(in_stack("shop", "db", service("db", 1))));
    release(&mut swarm, on_manager(site("web:2")));
    let verdict = ProbeVerdict {
        release: probed_release(&swarm).unwrap(),
        service: swarm.host.plane.tables().service_named("shop_web").unwrap().id,
        url: SITE.to_owned(),
        failure: Some(finding()),
    };
    swarm.is_worker_up = false;
    swarm.wait(40);
    swarm.host.input(Input::Health {
        node: node(),
        session: SESSION,
        report: Box::new(HealthReport {
            probe_verdicts: vec![verdict],
            ..HealthReport::default()
        }),
    });
    swarm.wait(5);
    let revision = swarm.host.plane.tables().stack_revisions("shop").pop().unwrap();
    let reason = &revision.failure.as_ref().unwrap().reason;
    assert!(
        reason.contains("two, the node of shop_db, was down at the time"),
        "{reason}"
    );
}

#[test]
fn a_database_that_keeps_exiting_fails_its_release_in_place_of_the_probe() {
    let mut swarm = running(site("web"));
    let policy = ReleasePolicy {
        is_atomic: true,
        monitor: Duration::from_secs(600),
        ..ReleasePolicy::default()
    };
    swarm.release_with(in_stack("shop", "db", service("db", 1)), policy);
    swarm.wait(10);
    swarm.crashing_image = Some("db");
    swarm.wait(60);
    report_verdict(&mut swarm, Some(finding()));
    swarm.wait(200);
    let revision = swarm.host.plane.tables().stack_revisions("shop").pop().unwrap();
    assert_eq!(revision.failure.as_ref().unwrap().service, "shop_db", "{revision:?}");
}
