//! Which changes of an open problem are news, and which command comes first if there are several.

use std::time::Duration;

use shoal_manager_core::Input;
use shoal_proto::model::{
    Availability, ControlRequest, HealthReport, NodePressure, NodeSpec, ProbeFault, ProbeFinding, Rollback, Rule,
    ServiceMode, ServiceSpec,
};

use super::causes::{expect, labelled};
use super::{SITE, Swarm, WORKER_SESSION, in_stack, on_worker, service, with_routes, worker};
use crate::changes::update;
use crate::host::get;

fn edit_worker(swarm: &mut Swarm, edit: impl FnOnce(&mut NodeSpec)) {
    let stored = swarm.host.plane.tables().node(worker()).unwrap();
    let version = stored.meta.version;
    let mut spec = stored.spec.clone();
    edit(&mut spec);
    swarm.send(ControlRequest::UpdateNode {
        node: worker(),
        version,
        spec,
    });
}

pub(super) fn edit_web(swarm: &mut Swarm, edit: impl FnOnce(&mut ServiceSpec)) {
    let mut stored = get(&mut swarm.host).service;
    edit(&mut stored.spec);
    let request = update(&mut swarm.host, stored.spec, stored.meta.version);
    swarm.send(request);
}

pub(super) fn probed(spec: ServiceSpec) -> ServiceSpec {
    labelled("route.probe", "/", with_routes(&[SITE], spec))
}

#[test]
fn a_crash_after_a_wait_for_a_node_is_news() {
    let mut swarm = Swarm::new();
    swarm.create(service("web", 1));
    edit_web(&mut swarm, |spec| {
        spec.task.container.image = "error-port".to_owned();
        spec.task.restart.delay = Some(Duration::from_secs(1));
        spec.task.placement.constraints.push("node.labels.web==yes".to_owned());
    });
    expect(&mut swarm, "This began after", "shoal service rollback web");
    edit_worker(&mut swarm, |spec| {
        spec.labels.insert("web".to_owned(), "yes".to_owned());
    });
    swarm.wait(50);
    assert_eq!(swarm.announced()[0].problem.rule, Rule::CrashLoop);
}

#[test]
fn the_exits_of_an_ended_outage_are_no_news() {
    let mut swarm = Swarm::new();
    let mut spec = service("heals", 1);
    spec.task.restart.delay = Some(Duration::from_secs(80));
    swarm.create(spec);
    swarm.wait(1200);
    let records = swarm.records(false);
    let own = records.iter().filter(|record| record.problem.caused_by.is_none());
    assert_eq!(own.count(), 1, "{records:#?}");
}

#[test]
fn undoing_a_drain_precedes_a_rollback() {
    let mut swarm = Swarm::new();
    let mut spec = on_worker(service("web:1", 1));
    spec.update.monitor = Duration::from_mins(10);
    swarm.create(spec);
    edit_web(&mut swarm, |spec| spec.task.container.image = "web:2".to_owned());
    swarm.wait(10);
    edit_worker(&mut swarm, |spec| spec.availability = Availability::Drain);
    expect(&mut swarm, "drained", "shoal node update --availability active two");
}

#[test]
fn undoing_a_pause_precedes_a_rollback() {
    let mut swarm = Swarm::new();
    swarm.create(on_worker(service("web:1", 1)));
    edit_web(&mut swarm, |spec| spec.task.container.image = "web:2".to_owned());
    swarm.wait(60);
    edit_worker(&mut swarm, |spec| spec.availability = Availability::Pause);
    swarm.crashing_image = Some("web:2");
    expect(&mut swarm, "paused", "shoal node update --availability active two");
}

#[test]
fn earlier_slowness_does_not_clear_a_release() {
    let report = |swarm: &mut Swarm, fault: ProbeFault| {
        let mut report = HealthReport::default();
        report.route_probes.push(ProbeFinding {
            url: SITE.to_owned(),
            task: "web.1".to_owned(),
            fault,
            is_late: false,
        });
        swarm.report(report);
    };
    let mut swarm = Swarm::new();
    swarm.create(probed(service("web:1", 1)));
    report(&mut swarm, ProbeFault::Slow);
    swarm.wait(330);
    edit_web(&mut swarm, |spec| spec.task.container.image = "web:2".to_owned());
    swarm.wait(30);
    report(&mut swarm, ProbeFault::Status(500));
    expect(&mut swarm, "to web:2", "shoal service rollback web");
}

#[test]
fn a_redirect_loop_names_the_route_s_own_redirect_and_the_forwarded_header() {
    let mut swarm = Swarm::new();
    let mut spec = probed(service("web", 1));
    let (_, host) = SITE.split_once("://").unwrap();
    spec.labels.insert("shoal.route.redirect".to_owned(), host.to_owned());
    swarm.create(spec);
    swarm.wait(30);
    for _ in 0..3 {
        swarm.report(HealthReport {
            route_probes: vec![ProbeFinding {
                url: SITE.to_owned(),
                task: "web.1".to_owned(),
                fault: ProbeFault::Status(301),
                is_late: false,
            }],
            ..HealthReport::default()
        });
        swarm.wait(40);
    }
    let problem = &swarm.announced()[0].problem;
    assert!(problem.cause.contains("redirected in a loop"), "{problem:?}");
    assert!(problem.fix.contains("label shoal.route.redirect"), "{problem:?}");
    assert!(problem.fix.contains("X-Forwarded-Proto"), "{problem:?}");
}

#[test]
fn only_the_build_cache_is_pruned_without_a_prompt() {
    let mut swarm = Swarm::new();
    swarm.host.input(Input::Shortage {
        node: worker(),
        session: WORKER_SESSION,
        shortage: NodePressure {
            disk_space: true,
            ..NodePressure::default()
        },
    });
    expect(&mut swarm, "out of space", "shoal builder prune -f");
    // The only other forced command needs a container's ID, so nobody can paste it unread.
    let fix = swarm.announced()[0].problem.fix.replace("shoal rm -f ID", "");
    assert_eq!(fix.matches(" -f").count(), 1);
}

#[test]
fn a_global_service_lacks_a_labelled_node() {
    let mut swarm = Swarm::new();
    let mut spec = with_routes(&[SITE], service("web", 1));
    spec.mode = ServiceMode::Global;
    spec.task.placement.constraints.push("node.labels.web==yes".to_owned());
    swarm.create(spec);
    swarm.wait(100);
    let records = swarm.announced();
    assert!(
        records[0]
            .problem
            .fix
            .contains("`shoal node update --label-add web=yes "),
        "{records:#?}"
    );
}

#[test]
fn the_name_of_a_sign_in_service_is_mistyped() {
    let mut swarm = Swarm::new();
    swarm.create(with_routes(
        &["http://auth.example"],
        in_stack("sso", "auth", service("auth", 1)),
    ));
    swarm.create(labelled(
        "route.forward-auth",
        "sso_auth:80/check",
        probed(service("web", 1)),
    ));
    edit_web(&mut swarm, |spec| {
        spec.labels
            .insert("shoal.route.forward-auth".to_owned(), "typo:80/check".to_owned());
    });
    expect(
        &mut swarm,
        "typo was not found",
        "shoal service update --label-add shoal.route.forward-auth=sso_auth:80/check web",
    );
}

#[test]
fn a_site_is_not_advised_to_be_its_own_sign_in_service() {
    let mut swarm = Swarm::new();
    swarm.create(labelled(
        "route.forward-auth",
        "web:9000/check",
        probed(service("web", 1)),
    ));
    swarm.wait(300);
    let fix = &swarm.announced()[0].problem.fix;
    assert!(
        fix.contains("means the site itself") && !fix.contains("web:80"),
        "{fix}"
    );
}

#[test]
fn a_sign_in_service_loses_its_route() {
    let mut swarm = Swarm::new();
    swarm.create(with_routes(&["http://auth.example"], service("auth", 1)));
    let site = probed(in_stack("shop", "site", service("site", 1)));
    swarm.create(labelled("route.forward-auth", "web:80/check", site));
    edit_web(&mut swarm, |spec| {
        spec.labels.remove("shoal.route");
    });
    expect(&mut swarm, "has no route to port 80", "shoal service rollback web");
}

#[test]
fn a_killed_task_has_used_up_its_restarts() {
    let mut swarm = Swarm::new();
    let mut spec = service("error-killed", 1);
    spec.task.restart.max_attempts = 1;
    swarm.create(spec);
    expect(
        &mut swarm,
        "1 restart that max_attempts",
        "shoal service update --force web",
    );
    assert!(swarm.announced()[0].problem.cause.contains("SIGKILL"));
}

#[test]
fn a_worker_that_uses_up_its_restarts_while_its_database_is_stopped_gives_one_message() {
    let mut swarm = Swarm::new();
    swarm.create(in_stack("shop", "db", service("db", 0)));
    let mut spec = in_stack("shop", "worker", service("worker", 1));
    spec.task.container.env.push("DATABASE_HOST=db".to_owned());
    spec.task.restart.max_attempts = 3;
    swarm.create(spec);
    scale_database(&mut swarm, 1);
    swarm.wait(1000);
    scale_database(&mut swarm, 0);
    swarm.crashing_image = Some("worker");
    swarm.crashes_like = "logs-an-unknown-error";
    swarm.wait(90);
    swarm.assert_outage("Service shop_db has 0 replicas");
    let first = swarm.announced()[0].id;
    scale_database(&mut swarm, 1);
    swarm.wait(900);
    let ids: Vec<_> = swarm.announced().iter().map(|record| record.id).collect();
    assert_eq!(ids, [first]);
}

fn scale_database(swarm: &mut Swarm, replicas: u64) {
    let stored = swarm.host.plane.tables().service_named("shop_db").unwrap();
    let mut spec = stored.spec.clone();
    spec.mode = ServiceMode::Replicated { replicas };
    let request = ControlRequest::UpdateService {
        service: stored.id,
        version: stored.meta.version,
        spec: Box::new(spec),
        rollback: Rollback::No,
    };
    swarm.send(request);
}

#[test]
fn a_missing_device_names_its_node() {
    let mut swarm = Swarm::new();
    let mut spec = on_worker(service("error-device", 1));
    spec.task
        .container
        .labels
        .insert("shoal.devices".to_owned(), "/dev/ttyUSB0".to_owned());
    swarm.create(spec);
    expect(&mut swarm, "could not start on two", "shoal service update --force web");
    assert!(swarm.announced()[0].problem.fix.contains("attach it to two"));
}

#[test]
fn a_constraint_that_no_node_meets_can_be_removed() {
    let mut swarm = Swarm::new();
    let mut spec = service("web", 1);
    spec.task.placement.constraints.push("node.hostname==typo".to_owned());
    swarm.create(spec);
    expect(
        &mut swarm,
        "is not met",
        "shoal service update --constraint-rm 'node.hostname==typo' web",
    );
}

#[test]
fn a_task_that_fails_its_tls_handshake_is_not_restarted() {
    let mut swarm = Swarm::new();
    swarm.create(labelled("route.task-tls", "unverified", probed(service("web", 1))));
    swarm.report(HealthReport {
        route_probes: vec![ProbeFinding {
            url: SITE.to_owned(),
            task: "web.1".to_owned(),
            fault: ProbeFault::Connection,
            is_late: false,
        }],
        ..HealthReport::default()
    });
    swarm.wait(100);
    swarm.assert_outage("certificate has expired");
    let fix = &swarm.announced()[0].problem.fix;
    assert!(fix.contains("with a new one") && !fix.contains("--force"), "{fix}");
}

#[test]
fn a_restart_that_failed_leaves_no_problem_once_the_task_stays_up() {
    let mut swarm = Swarm::new();
    swarm.create(service("web", 1));
    swarm.crashing_image = Some("web");
    edit_web(&mut swarm, |spec| spec.task.force_update += 1);
    swarm.wait(120);
    let fix = &swarm.announced()[0].problem.fix;
    assert!(!fix.contains("rollback"), "{fix}");
    swarm.crashing_image = None;
    swarm.wait(1200);
    assert_eq!(swarm.listed(), []);
}

#[test]
fn a_site_without_a_probe_names_its_sign_in_service() {
    let mut swarm = Swarm::new();
    swarm.create(with_routes(
        &["http://auth.example"],
        in_stack("sso", "auth", service("auth", 1)),
    ));
    let site = with_routes(&[SITE], in_stack("shop", "site", service("site", 1)));
    swarm.create(labelled("route.forward-auth", "sso_auth:80/check", site));
    swarm.fail_routes(&[SITE]);
    expect(&mut swarm, "sign-in service sso_auth", "shoal route logs shop_site");
    let fix = &swarm.announced()[0].problem.fix;
    assert!(fix.contains("`shoal service update --force sso_auth`"), "{fix}");
}

#[test]
fn a_probe_names_the_node_of_a_failing_replica() {
    let mut swarm = Swarm::new();
    swarm.create(probed(service("web", 2)));
    swarm.wait(30);
    let slot = swarm.host.plane.tables().node_tasks(worker()).next().unwrap().slot;
    swarm.report(HealthReport {
        route_probes: vec![ProbeFinding {
            url: SITE.to_owned(),
            task: format!("web.{slot}"),
            fault: ProbeFault::Status(500),
            is_late: false,
        }],
        ..HealthReport::default()
    });
    expect(&mut swarm, "That task runs on two.", "shoal service logs --tail 20 web");
    let fix = &swarm.announced()[0].problem.fix;
    assert!(fix.contains(&format!("'node.id!={}' web`", worker())), "{fix}");
}

#[test]
fn a_removed_label_is_advised_for_the_node_that_had_it() {
    let mut swarm = Swarm::new();
    edit_worker(&mut swarm, |spec| {
        spec.labels.insert("batch".to_owned(), "true".to_owned());
    });
    let mut spec = service("web", 1);
    spec.task
        .placement
        .constraints
        .push("node.labels.batch==true".to_owned());
    swarm.create(spec);
    swarm.wait(30);
    edit_worker(&mut swarm, |spec| spec.labels.clear());
    swarm.wait(330);
    let fix = &swarm.announced()[0].problem.fix;
    assert!(fix.contains("--label-add batch=true two"), "{fix}");
}
