//! Each ordinary incident is announced once, with its cause, and with the best command first.

use std::time::Duration;

use rcgen::{CertificateParams, KeyPair, date_time_ymd};
use shoal_manager_core::Input;
use shoal_proto::model::{
    ActorKind, AlertRequest, Availability, ControlReply, ControlRequest, FailingRoute, FailureSummary, HealthReport,
    Id, MountKind, PathFaults, ProbeFault, ProbeFinding, Release, ReleasePolicy, ReleaseTarget, RestartCondition,
    RevisionId, Rule, ServiceMode, ServiceSpec, Severity, SilenceScope, StackSpecs, TaskExit, TaskState, TaskStatus,
    Timestamp, UpdateOrder,
};

use super::incidents::with_volume;
use super::{OTHER_SITE, SITE, Swarm, in_stack, on_worker, service, shop, with_routes, worker};
use crate::changes::{change, update};
use crate::host::{SESSION, get, node};
use crate::supplied_certificates::put;

pub(super) fn failure(image: &str, now: Timestamp) -> TaskStatus {
    let (state, error) = match image {
        "error-bind" => (TaskState::Rejected, "bind source path does not exist: /my media"),
        "error-taken" => (
            TaskState::Rejected,
            "port is already allocated: host port 80/tcp is already in use by container 0cad23a629e70fe6",
        ),
        "error-exec" | "error-exec-no-code" => (TaskState::Failed, "exec: \"/web\": exec format error"),
        "error-device" => (TaskState::Rejected, "error gathering device information"),
        "error-killed" => (TaskState::Failed, "task: non-zero exit (137)"),
        "error-registry" => (TaskState::Rejected, "registry r.example cannot be reached"),
        "error-login.example/web" => (
            TaskState::Rejected,
            "registry error-login.example rejected the credentials; no other node can provide the image: load it",
        ),
        "error-damaged" => (
            TaskState::Rejected,
            "registry r.example cannot be reached; this node has a damaged image, which may be this one",
        ),
        "error-record" => (TaskState::Rejected, "failed to read /volumes/data/volume.json: EOF"),
        "error-migration" => (TaskState::Failed, "task: non-zero exit (3)"),
        "error-deleted" => (
            TaskState::Rejected,
            "manifest for error-deleted not found: manifest unknown; no other node can provide the image: load it",
        ),
        "error-tag" => (TaskState::Rejected, "manifest for web:2 not found: manifest unknown"),
        _ => (TaskState::Failed, "task: nothing listened on the route's port 80"),
    };
    let exit = Some(TaskExit {
        code: 137,
        oom_killed: false,
        logged_error: None,
    });
    TaskStatus {
        exit: if image == "error-exec-no-code" { None } else { exit },
        error: error.to_owned(),
        ..TaskStatus::new(state, "", now)
    }
}

pub(super) fn labelled(key: &str, value: &str, mut spec: ServiceSpec) -> ServiceSpec {
    spec.labels.insert(format!("shoal.{key}"), value.to_owned());
    spec
}

#[track_caller]
pub(super) fn expect(swarm: &mut Swarm, cause: &str, command: &str) {
    swarm.wait(330);
    let records = swarm.announced();
    assert_eq!(records.len(), 1, "{records:#?}");
    let problem = &records[0].problem;
    assert!(problem.cause.contains(cause), "{problem:?}");
    assert_eq!(problem.fix.split('`').nth(1), Some(command), "{problem:?}");
}

#[test]
fn a_damaged_image_or_volume_record_has_its_own_repair() {
    for (image, step) in [
        ("error-damaged", "shoal rmi -f ID"),
        ("error-record", "shoal volume forget NAME --node two"),
    ] {
        let mut swarm = Swarm::new();
        swarm.create(on_worker(service(image, 1)));
        swarm.wait(100);
        let fix = &swarm.announced()[0].problem.fix;
        assert!(fix.contains(step) && !fix.contains("Bring the registry back"), "{fix}");
    }
}

#[test]
fn a_release_with_a_missing_mount_is_rolled_back_first() {
    let mut swarm = Swarm::new();
    swarm.create(service("web", 1));
    swarm.wait(300);
    change(&mut swarm.host, |spec| {
        spec.task.container.image = "error-bind".to_owned();
        *spec = with_volume(spec.clone());
    });
    expect(&mut swarm, "does not exist", "shoal service rollback web");
}

#[test]
fn a_quiet_probed_site_is_scaled_to_zero() {
    let mut swarm = Swarm::new();
    swarm.create(labelled("route.probe", "/", with_routes(&[SITE], service("web", 1))));
    change(&mut swarm.host, |spec| spec.mode = service("web", 0).mode);
    expect(&mut swarm, "has 0 replicas", "shoal service scale web=1");
}

#[test]
fn the_sign_in_service_of_two_stacks_is_scaled_to_zero() {
    let mut swarm = Swarm::new();
    swarm.create(with_routes(&["http://auth.example"], service("auth", 1)));
    for (stack, url) in [("a", SITE), ("b", OTHER_SITE)] {
        let site = labelled(
            "route.probe",
            "/",
            with_routes(&[url], in_stack(stack, "site", service("site", 1))),
        );
        swarm.create(labelled("route.forward-auth", "web:80/check", site));
    }
    change(&mut swarm.host, |spec| spec.mode = service("auth", 0).mode);
    expect(&mut swarm, "Nobody can sign in", "shoal service scale web=1");
}

#[test]
fn a_release_warns_if_it_removes_the_sign_in_service_of_another_stack() {
    let mut swarm = Swarm::new();
    let gate = with_routes(&["http://sso.test"], in_stack("shop", "gate", service("gate", 1)));
    swarm.release(gate, false);
    swarm.wait(30);
    let site = with_routes(&[SITE], in_stack("admin", "site", service("site", 1)));
    swarm.create(labelled("route.forward-auth", "shop_gate:80/check", site));
    let release = Box::new(Release {
        id: RevisionId::from_random(1),
        stack: "shop".to_owned(),
        policy: ReleasePolicy::default(),
        target: ReleaseTarget::Specs(StackSpecs {
            services: vec![(in_stack("shop", "renamed", service("gate", 1)), Vec::new())],
            prune: Some(Vec::new()),
            ..StackSpecs::default()
        }),
    });
    let reply = swarm.host.request(ControlRequest::Release { release });
    let Ok(ControlReply::Revisions(views)) = reply else {
        panic!("{reply:?}")
    };
    let warnings = views[0].warnings.concat();
    assert!(
        warnings.contains("removes shop_gate, which routes outside"),
        "{warnings}"
    );
    assert!(!warnings.contains("admin"), "{warnings}");
}

#[test]
fn errors_follow_a_release_and_a_restart() {
    let mut swarm = Swarm::new();
    for (image, restarts) in [("web:1", 0), ("web:2", 0), ("web:2", 1)] {
        let mut spec = with_routes(&[SITE], in_stack("shop", "web", service(image, 1)));
        spec.task.force_update = restarts;
        swarm.release(spec, false);
        swarm.wait(30);
    }
    swarm.fail_routes(&[SITE]);
    expect(&mut swarm, "revision 2 of stack shop", "shoal stack rollback shop 1");
}

#[test]
fn only_a_hang_gets_a_restart_first() {
    let logs = "shoal service logs --tail 20 web";
    for (fault, cause, command) in [
        (ProbeFault::Status(500), "The program itself answers", logs),
        (ProbeFault::Connection, "does not serve TLS", logs),
        (ProbeFault::Timeout, "no answer", "shoal service update --force web"),
    ] {
        let mut swarm = Swarm::new();
        let site = labelled("route.probe", "/", with_routes(&[SITE], service("web", 1)));
        swarm.create(labelled("route.task-tls", "unverified", site));
        let mut report = HealthReport::default();
        report.route_probes.push(ProbeFinding {
            url: SITE.to_owned(),
            task: "web.1".to_owned(),
            fault,
            is_late: false,
        });
        swarm.report(report);
        expect(&mut swarm, cause, command);
        // A restart does not renew a task's certificate, and would close the connections that still work.
        let advises_restart = fault != ProbeFault::Connection;
        let fix = swarm.announced()[0].problem.fix.clone();
        assert_eq!(
            fix.contains("`shoal service update --force web`"),
            advises_restart,
            "{fix}"
        );
    }
}

#[test]
fn a_recent_update_leaves_a_hung_site_its_restart() {
    let restart = "shoal service update --force web";
    // After a second update, no rollback reaches the first.
    for (paths, command) in [(vec!["/"], "shoal service rollback web"), (vec!["/", "/up"], restart)] {
        let mut swarm = Swarm::new();
        swarm.create(with_routes(&[SITE], service("web", 1)));
        for path in paths {
            let stored = get(&mut swarm.host).service;
            let mut spec = labelled("route.probe", path, stored.spec);
            spec.task.container.env = vec!["MODE=new".to_owned()];
            let request = update(&mut swarm.host, spec, stored.meta.version);
            swarm.send(request);
            swarm.wait(30);
        }
        let mut report = HealthReport::default();
        report.route_probes.push(ProbeFinding {
            url: SITE.to_owned(),
            task: "web.1".to_owned(),
            fault: ProbeFault::Timeout,
            is_late: false,
        });
        swarm.report(report);
        expect(&mut swarm, "changed environment", command);
        assert!(swarm.announced()[0].problem.fix.contains(restart));
    }
}

#[test]
fn a_database_exits_after_the_release_of_its_site() {
    let mut swarm = Swarm::new();
    for image in ["web:1", "web:2"] {
        let mut site = with_routes(&[SITE], in_stack("shop", "web", service(image, 1)));
        site.task.container.env.push("URL=postgres://db:5432".to_owned());
        swarm.release(site, false);
        swarm.wait(60);
    }
    let mut database = in_stack("shop", "db", service("done", 1));
    database.task.restart.condition = RestartCondition::None;
    swarm.create(database);
    swarm.wait(5);
    swarm.fail_routes(&[SITE]);
    let command = "shoal service update --restart-condition any --force shop_db";
    expect(&mut swarm, "shop_db has exited", command);
}

#[test]
fn a_failing_worker_does_not_affect_a_site_whose_probe_passes() {
    let mut swarm = Swarm::new();
    let site = with_routes(&[SITE], in_stack("shop", "site", service("site", 1)));
    swarm.create(labelled("route.probe", "/", site));
    swarm.create(in_stack("shop", "mail", service("error-tag", 1)));
    swarm.wait(330);
    let views = swarm.list(ActorKind::Host, None);
    assert!(views[0].affected.is_empty(), "{views:?}");
}

#[test]
fn a_sign_in_service_has_no_route() {
    let mut swarm = Swarm::new();
    swarm.create(service("auth", 1));
    let site = with_routes(&[SITE], in_stack("shop", "site", service("site", 1)));
    let site = labelled("route.probe", "/", site);
    swarm.create(labelled("route.forward-auth", "web:80/check", site));
    expect(
        &mut swarm,
        "has no route to port 80",
        "shoal service update --label-add shoal.route=HOST:80 web",
    );
}

#[test]
fn a_repaired_outage_leaves_no_warning() {
    let mut swarm = Swarm::new();
    // No problem of a route ends until every node has reported.
    swarm.report(HealthReport::default());
    swarm.create(labelled("route.probe", "/", with_routes(&[SITE], service("web", 1))));
    swarm.fail_routes(&[SITE]);
    swarm.wait(330);
    let stored = get(&mut swarm.host).service;
    let spec = labelled("route.h2c", "true", stored.spec);
    let request = update(&mut swarm.host, spec, stored.meta.version);
    swarm.send(request);
    let mut report = HealthReport::default();
    report.failing_routes.push(FailingRoute {
        service: "web".to_owned(),
        url: SITE.to_owned(),
        error_percent: 13,
        is_down: false,
        is_ongoing: false,
        connect_fault: None,
        failures: FailureSummary::default(),
    });
    // Only the node that has reported the outage can take that report back.
    swarm.host.input(Input::Health {
        node: node(),
        session: SESSION,
        report: Box::new(report),
    });
    swarm.wait(200);
    swarm.fail_routes(&[]);
    // The five minutes of recovery have begun with the change.
    swarm.wait(200);
    assert!(swarm.announced().is_empty());
}

#[test]
fn errors_follow_a_label() {
    let mut swarm = Swarm::new();
    swarm.create(with_routes(&[SITE], service("web", 1)));
    let stored = get(&mut swarm.host).service;
    let spec = labelled("route.h2c", "true", stored.spec);
    let request = update(&mut swarm.host, spec, stored.meta.version);
    swarm.send(request);
    swarm.fail_routes(&[SITE]);
    expect(
        &mut swarm,
        "route labels: shoal.route.h2c",
        "shoal service rollback web",
    );
}

#[test]
fn a_slow_site_gets_a_short_timeout() {
    let mut swarm = Swarm::new();
    swarm.create(labelled("route.probe", "/", with_routes(&[SITE], service("web", 1))));
    let mut report = HealthReport::default();
    report.route_probes.push(ProbeFinding {
        url: SITE.to_owned(),
        task: "web.1".to_owned(),
        fault: ProbeFault::Slow,
        is_late: false,
    });
    swarm.report(report);
    swarm.wait(330);
    let stored = get(&mut swarm.host).service;
    let spec = labelled("route.timeout", "1s", stored.spec);
    let request = update(&mut swarm.host, spec, stored.meta.version);
    swarm.send(request);
    swarm.fail_routes(&[SITE]);
    expect(&mut swarm, "shoal.route.timeout allows", "shoal service rollback web");
}

#[test]
fn a_failed_exec_has_one_fix_with_or_without_an_exit_code() {
    for image in ["error-exec", "error-exec-no-code"] {
        let mut swarm = Swarm::new();
        swarm.create(service(image, 1));
        expect(&mut swarm, "exec format error", "shoal service logs --tail 20 web");
    }
}

#[test]
fn a_database_hangs_and_is_removed() {
    let mut swarm = shop();
    let site = with_routes(&[OTHER_SITE], in_stack("shop", "api", service("api", 1)));
    swarm.create(labelled("depends-on", "db", site));
    swarm.fail_routes(&[OTHER_SITE]);
    expect(&mut swarm, "may need shop_db", "shoal service logs --tail 20 shop_api");
    let reference = "shop_db".to_owned();
    swarm.send(ControlRequest::RemoveService { reference });
    expect(&mut swarm, "shop_db, which does not exist", "shoal up");
    let fix = &swarm.announced()[0].problem.fix;
    assert!(fix.contains("so then restart the site with"), "{fix}");
}

#[test]
fn a_drain_has_nowhere_to_go() {
    let mut swarm = Swarm::new();
    swarm.create(with_routes(&[SITE], on_worker(service("web", 1))));
    swarm.create(on_worker(in_stack("bank", "api", service("api", 1))));
    let stored = swarm.host.plane.tables().node(worker()).unwrap();
    let version = stored.meta.version;
    let mut spec = stored.spec.clone();
    spec.availability = Availability::Drain;
    swarm
        .host
        .request(ControlRequest::UpdateNode {
            node: worker(),
            version,
            spec,
        })
        .unwrap();
    expect(&mut swarm, "drained", "shoal node update --availability active two");
}

#[test]
fn a_task_cannot_start() {
    let mut large = service("web", 1);
    large.task.resources.reservations.memory_bytes = 1 << 50;
    for (spec, cause, command) in [
        (large, "memory", "shoal service update --reserve-memory 0 web"),
        (service("error-bind", 1), "bind source", "mkdir -p '/my media'"),
        (
            service("error-tag", 1),
            "manifest unknown",
            "shoal service update --force web",
        ),
        (
            service("error-port", 1),
            "nothing listened",
            "shoal service logs --tail 20 web",
        ),
    ] {
        let mut swarm = Swarm::new();
        swarm.create(spec);
        expect(&mut swarm, cause, command);
    }
}

#[test]
fn errors_follow_a_release_of_the_database() {
    let mut swarm = Swarm::new();
    for image in ["db:1", "db:2"] {
        swarm.release(in_stack("shop", "db", service(image, 1)), false);
        swarm.wait(30);
    }
    swarm.create(with_routes(&[SITE], in_stack("shop", "web", service("web", 1))));
    swarm.fail_routes(&[SITE]);
    expect(
        &mut swarm,
        "shop_db, which has changed",
        "shoal service rollback shop_db",
    );
}

#[test]
fn a_container_has_the_host_port() {
    let mut swarm = Swarm::new();
    swarm.create(service("error-taken", 1));
    expect(&mut swarm, "already in use", "shoal stop 0cad23a629e7");
}

#[test]
fn a_young_task_serves_while_its_replacements_crash() {
    let mut swarm = Swarm::new();
    let mut spec = with_routes(&[SITE], service("web", 1));
    spec.update.order = UpdateOrder::StartFirst;
    spec.task.restart.delay = Some(Duration::from_secs(1));
    swarm.create(spec);
    let mut stored = get(&mut swarm.host).service;
    stored.spec.task.container.image = "error-port".to_owned();
    let request = update(&mut swarm.host, stored.spec, stored.meta.version);
    swarm.send(request);
    swarm.wait(50);
    assert_eq!(swarm.recorded(), [(Rule::CrashLoop, true)]);
    assert_eq!(swarm.announced()[0].problem.severity, Severity::Warning);
}

#[test]
fn a_crash_loop_does_not_repeat_a_paused_update() {
    let mut swarm = Swarm::new();
    swarm.set_label("shoal.alert-delay", "5s").unwrap();
    let mut spec = service("web", 1);
    spec.update.order = UpdateOrder::StartFirst;
    spec.task.restart.delay = Some(Duration::from_secs(20));
    swarm.create(spec);
    change(&mut swarm.host, |spec| {
        spec.task.container.image = "error-tag".to_owned()
    });
    expect(&mut swarm, "New tasks failed", "shoal service rollback web");
    assert_eq!(swarm.announced()[0].problem.rule, Rule::UpdatePaused);
}

#[test]
fn a_crash_loop_does_not_repeat_an_outage() {
    let mut swarm = Swarm::new();
    swarm.set_label("shoal.alert-delay", "5s").unwrap();
    let mut spec = service("error-tag", 1);
    spec.task.restart.delay = Some(Duration::from_secs(20));
    swarm.create(spec);
    for _ in 0..2 {
        expect(&mut swarm, "manifest unknown", "shoal service update --force web");
        assert_eq!(swarm.announced()[0].problem.rule, Rule::NoRunningTask);
        assert!(swarm.recorded().contains(&(Rule::CrashLoop, true)));
        swarm.change_leader();
    }
}

#[test]
fn a_rollback_skips_a_revision_that_had_no_time_to_fail() {
    for (seconds, command) in [
        (30, "shoal stack rollback shop 1"),
        (200, "shoal stack rollback shop 2"),
    ] {
        let mut swarm = Swarm::new();
        for user in ["1", "2", "3"] {
            let mut spec = with_routes(&[SITE], in_stack("shop", "web", service("web", 1)));
            spec.task.container.user = Some(user.to_owned());
            swarm.release(spec, false);
            swarm.wait(seconds);
        }
        swarm.fail_routes(&[SITE]);
        expect(&mut swarm, "(changed user)", command);
    }
}

#[test]
fn a_revision_that_has_worked_briefly_is_the_second_suspect() {
    let mut swarm = Swarm::new();
    for (image, seconds) in [("web:1", 1000), ("web:2", 100), ("web:3", 20)] {
        swarm.release(with_routes(&[SITE], in_stack("shop", "web", service(image, 1))), false);
        swarm.wait(seconds);
    }
    swarm.fail_routes(&[SITE]);
    expect(&mut swarm, "began after revision 3", "shoal stack rollback shop 2");
    let fix = &swarm.announced()[0].problem.fix;
    assert_eq!(fix.split('`').nth(3), Some("shoal stack rollback shop 1"), "{fix}");
}

#[test]
fn a_deploy_without_changes_ends_a_reverted_release() {
    let mut swarm = Swarm::new();
    for image in ["web:1", "crash", "web:1"] {
        swarm.release(in_stack("shop", "web", service(image, 1)), true);
        swarm.wait(120);
    }
    assert_eq!(swarm.recorded(), [(Rule::ReleaseFailed, false)]);
    swarm.change_leader();
    swarm.wait(60);
    assert_eq!(swarm.recorded(), [(Rule::ReleaseFailed, false)]);
}

#[test]
fn an_atomic_release_that_takes_a_site_down_is_one_message() {
    let mut swarm = Swarm::new();
    for image in ["web:1", "error-port"] {
        let mut spec = with_routes(&[SITE], in_stack("shop", "web", service(image, 1)));
        spec.update.order = UpdateOrder::StopFirst;
        spec.task.restart.delay = Some(Duration::from_secs(40));
        swarm.release(spec, true);
        swarm.wait(250);
    }
    let mut records = swarm.records(false);
    records.retain(|record| record.problem.caused_by.is_none());
    assert_eq!(records.len(), 1, "{records:#?}");
}

fn database_client() -> ServiceSpec {
    let mut spec = in_stack("shop", "jobs", service("crash", 1));
    spec.task.container.env.push("URL=postgres://db:5432".to_owned());
    spec
}

#[test]
fn a_worker_without_routes_crashes_with_its_database() {
    let mut swarm = shop();
    swarm.is_worker_up = false;
    swarm.wait(30);
    swarm.create(database_client());
    expect(&mut swarm, "no heartbeats", "systemctl restart shoald");
}

#[test]
fn a_worker_crashes_because_its_database_has_no_replicas() {
    let mut swarm = Swarm::new();
    swarm.create(database_client());
    swarm.create(in_stack("shop", "db", service("db", 0)));
    expect(&mut swarm, "shop_db has 0 replicas", "shoal service scale shop_db=1");
}

#[test]
fn a_site_with_a_process_limit_stops_answering() {
    let mut swarm = Swarm::new();
    let mut spec = with_routes(&[SITE], service("web", 1));
    spec.task.resources.limits.pids = 30;
    swarm.create(spec);
    swarm.fail_routes(&[SITE]);
    expect(&mut swarm, "limit of 30 processes", "shoal service update --force web");
    assert!(swarm.announced()[0].problem.fix.contains("--limit-pids 60 web"));
}

#[test]
fn a_failed_task_is_not_replaced() {
    let mut swarm = Swarm::new();
    let mut spec = service("error-port", 1);
    spec.task.restart.condition = RestartCondition::None;
    swarm.create(spec);
    expect(&mut swarm, "nothing listened", "shoal service update --force web");
}

#[test]
fn an_update_has_a_constraint_that_no_node_meets() {
    let mut swarm = Swarm::new();
    swarm.create(service("web", 1));
    change(&mut swarm.host, |spec| {
        spec.task.placement.constraints.push("node.hostname==typo".to_owned())
    });
    expect(&mut swarm, "changed placement", "shoal service rollback web");
}

#[test]
fn a_registry_outage_is_one_message_and_hides_no_wrong_tag() {
    let mut swarm = Swarm::new();
    for stack in ["a", "b", "c"] {
        swarm.create(in_stack(stack, "web", service("error-registry", 1)));
    }
    swarm.create(service("error-tag", 1));
    for _ in 0..2 {
        swarm.wait(100);
        assert_eq!(swarm.announced().len(), 2, "{:#?}", swarm.announced());
        swarm.change_leader();
    }
}

#[test]
fn a_silenced_service_stands_for_no_other() {
    let mut swarm = Swarm::new();
    swarm.create(in_stack("a", "web", service("error-registry", 1)));
    let request = Box::new(AlertRequest::AddSilence {
        scope: SilenceScope {
            stack: "a".to_owned(),
            ..SilenceScope::default()
        },
        duration: Duration::from_hours(1),
        comment: "work".to_owned(),
    });
    swarm.host.request(ControlRequest::Alert { request }).unwrap();
    swarm.create(service("error-registry", 1));
    swarm.wait(100);
    assert!(
        swarm
            .announced()
            .iter()
            .any(|record| record.problem.subject.name == "web")
    );
}

#[test]
fn the_sign_in_service_of_two_stacks_hangs() {
    let mut swarm = Swarm::new();
    swarm.create(with_routes(&["http://auth.example"], service("auth", 1)));
    let mut report = HealthReport::default();
    for (stack, url) in [("a", SITE), ("b", OTHER_SITE)] {
        let site = with_routes(&[url], in_stack(stack, "site", service("site", 1)));
        let site = labelled("route.probe", "/", site);
        swarm.create(labelled("route.forward-auth", "web:80/check", site));
        report.route_probes.push(ProbeFinding {
            url: url.to_owned(),
            task: "site.1".to_owned(),
            fault: ProbeFault::NoSignInService,
            is_late: false,
        });
    }
    swarm.report(report);
    expect(&mut swarm, "sign-in service", "shoal service update --force web");
}

#[test]
fn a_job_fails_long_after_its_database() {
    let mut swarm = shop();
    swarm.is_worker_up = false;
    swarm.wait(300);
    let mut job = database_client();
    job.mode = ServiceMode::ReplicatedJob {
        max_concurrent: 1,
        total_completions: 1,
    };
    job.task.restart.condition = RestartCondition::None;
    swarm.create(job);
    expect(&mut swarm, "no heartbeats", "systemctl restart shoald");
    assert!(swarm.recorded().contains(&(Rule::JobFailed, true)));
}

#[test]
fn a_lost_database_hides_no_client_that_cannot_start() {
    let mut swarm = shop();
    swarm.is_worker_up = false;
    swarm.wait(30);
    let mut client = database_client();
    client.task.container.image = "error-bind".to_owned();
    swarm.create(client);
    swarm.wait(100);
    assert_eq!(swarm.announced().len(), 2, "{:#?}", swarm.announced());
}

#[test]
fn a_blocked_overlay_port_explains_a_site_s_errors() {
    let mut swarm = shop();
    let faults = PathFaults {
        unreachable: [worker()].into(),
        ..PathFaults::default()
    };
    swarm.host.input(Input::PathFaults {
        node: node(),
        session: SESSION,
        faults,
    });
    swarm.wait(30);
    swarm.fail_routes(&[SITE]);
    swarm.wait(330);
    swarm.assert_outage("no reply to overlay packets from two");
    assert!(swarm.announced()[0].problem.fix.starts_with("Allow UDP port"));
}

#[test]
fn the_fix_skips_an_update_that_had_no_time_to_fail() {
    for (seconds, command) in [
        (30, "shoal service update --image 'web:1' web"),
        (220, "shoal service rollback web"),
    ] {
        let mut swarm = Swarm::new();
        swarm.create(with_routes(&[SITE], service("web:1", 1)));
        for image in ["web:2", "web:3"] {
            let mut stored = get(&mut swarm.host).service;
            stored.spec.task.container.image = image.to_owned();
            let request = update(&mut swarm.host, stored.spec, stored.meta.version);
            swarm.send(request);
            swarm.wait(seconds);
        }
        swarm.fail_routes(&[SITE]);
        expect(&mut swarm, "to web:3", command);
    }
}

#[test]
fn errors_follow_the_release_of_a_new_service() {
    let mut swarm = Swarm::new();
    swarm.release(with_routes(&[SITE], in_stack("shop", "web", service("web", 1))), false);
    swarm.wait(30);
    swarm.release(in_stack("shop", "postgres", service("db", 1)), false);
    swarm.wait(30);
    swarm.fail_routes(&[SITE]);
    expect(&mut swarm, "added shop_postgres", "shoal stack rollback shop 1");
}

#[test]
fn a_job_fails_after_its_release() {
    let mut swarm = Swarm::new();
    for image in ["report", "crash"] {
        let mut job = in_stack("shop", "report", service(image, 1));
        job.mode = ServiceMode::ReplicatedJob {
            max_concurrent: 1,
            total_completions: 1,
        };
        job.task.restart.condition = RestartCondition::None;
        swarm.release(job, false);
        swarm.wait(30);
    }
    let records = swarm.announced();
    assert!(
        records
            .iter()
            .any(|record| record.problem.cause.contains("from report to crash")),
        "{records:#?}"
    );
}

#[test]
fn a_job_that_has_worked_is_advised_to_correct_its_input() {
    let mut swarm = Swarm::new();
    let mut job = labelled("schedule", "*/5 * * * *", service("report", 1));
    job.mode = ServiceMode::ReplicatedJob {
        max_concurrent: 1,
        total_completions: 1,
    };
    job.task.restart.condition = RestartCondition::None;
    swarm.create(job);
    swarm.wait(400);
    swarm.crashing_image = Some("report");
    swarm.crashes_like = "logs-an-unknown-error";
    swarm.wait(400);
    let problem = &swarm.announced()[0].problem;
    assert!(problem.cause.contains("An earlier task succeeded"), "{problem:?}");
    assert!(
        problem.fix.contains("correct the variable, row, key or file"),
        "{problem:?}"
    );
}

#[test]
fn a_certificate_s_expiry_is_announced_although_it_was_predicted() {
    let mut swarm = Swarm::new();
    let expires_at = swarm.host.now + Duration::from_secs(500);
    let mut params = CertificateParams::new(["a.com".to_owned()]).unwrap();
    params.not_after = date_time_ymd(1970, 1, 1) + expires_at.since(Timestamp(0));
    let key = KeyPair::generate().unwrap();
    let pem = params.self_signed(&key).unwrap().pem() + &key.serialize_pem();
    put(&mut swarm.host, "tls", &pem).unwrap();
    let site = labelled("route", "a.com:80", service("web", 1));
    swarm.create(labelled("route.certificate", "tls", site));
    swarm.wait(400);
    swarm.assert_outage("is valid only until");
    let prediction = swarm.announced()[0].id;

    for _ in 0..300 {
        swarm.wait(1);
        swarm.assert_outage("The certificate of a.com");
    }
    swarm.assert_outage("expired at");
    assert_ne!(swarm.announced()[0].id, prediction);
    assert_eq!(swarm.recorded().len(), 2);
}

#[test]
fn rejected_credentials_need_a_login_first() {
    let mut swarm = Swarm::new();
    swarm.create(in_stack("shop", "web", service("error-login.example/web", 1)));
    expect(
        &mut swarm,
        "rejected the credentials",
        "shoal login error-login.example",
    );
}

#[test]
fn a_job_that_ran_out_of_memory_is_announced_once() {
    let mut swarm = Swarm::new();
    let mut job = service("leak", 1);
    job.mode = ServiceMode::GlobalJob;
    job.task.restart.condition = RestartCondition::None;
    job.task.resources.limits.memory_bytes = 32 << 20;
    swarm.create(job);
    swarm.wait(2400);
    let rules: Vec<Rule> = swarm.announced().iter().map(|record| record.problem.rule).collect();
    assert_eq!(rules, [Rule::OutOfMemory]);
}

#[test]
fn no_rollback_is_advised_to_a_version_that_kept_crashing() {
    let mut swarm = Swarm::new();
    swarm.release(in_stack("shop", "web", service("crash:1", 1)), false);
    swarm.wait(300);
    swarm.release(in_stack("shop", "web", service("crash:2", 1)), false);
    swarm.wait(500);
    let mut views = swarm.list(ActorKind::Host, None);
    views.retain(|view| view.problem.rule == Rule::CrashLoop);
    assert_eq!(views.len(), 1);
    assert!(!views[0].problem.fix.contains("rollback"), "{views:#?}");
}

#[test]
fn an_image_that_was_deleted_from_its_registry_is_pushed_again() {
    let mut swarm = Swarm::new();
    swarm.create(service("error-deleted", 1));
    let command = "shoal service update --force --image error-deleted web";
    expect(&mut swarm, "manifest unknown", command);
}

#[test]
fn a_renamed_host_gets_a_new_constraint() {
    let mut swarm = Swarm::new();
    swarm.create(with_volume(on_worker(service("db", 1))));
    swarm.wait(300);
    swarm.worker_name = "db-1";
    swarm.connect();
    let command =
        "shoal service update --constraint-rm 'node.hostname==two' --constraint-add 'node.hostname==db-1' web";
    expect(&mut swarm, "its node.hostname is now db-1", command);
}

#[test]
fn a_crash_with_a_writable_project_path_names_the_command_that_sends_edits() {
    let mut swarm = Swarm::new();
    let mut spec = with_volume(in_stack("shop", "web", service("error-killed", 1)));
    let MountKind::Volume { options, .. } = &mut spec.task.container.mounts[0].kind else {
        panic!("expected a volume")
    };
    let image = format!("files@sha256:{}", "0".repeat(64));
    options.labels.insert("shoal.fill-from".to_owned(), image);
    swarm.create(spec);
    swarm.wait(100);
    let fix = &swarm.announced()[0].problem.fix;
    assert!(fix.contains("send it with `shoal up`"), "{fix}");
}
