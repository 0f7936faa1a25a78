//! An incident gives one message, whose fix begins with what ends it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use shoal_manager_core::alerts::{Planner, Standing};
use shoal_manager_core::problems::without_leader;
use shoal_manager_core::{Input, explain};
use shoal_proto::model::{
    ActorKind, AlertChannelSpec, AlertRequest, ControlRequest, FailingRoute, FailureSummary, HealthReport, HostPause,
    Id, Mount, MountKind, NodePressure, PathFaults, ProbeFault, ProbeFinding, ProblemRecord, Release, ReleasePolicy,
    ReleaseTarget, RestartCondition, RevisionId, Rule, Sensitive, ServiceMode, ServiceSpec, Severity, SilenceScope,
    StackSpecs, TaskReport, TaskState, TaskStatus, Timestamp, VolumeReport, Workload, container_id, short_container_id,
};

use super::advice::{edit_web, probed};
use super::causes::{expect, labelled};
use super::{SITE, Swarm, WORKER_SESSION, in_stack, on_manager, on_worker, service, shop, with_routes, worker};
use crate::host::{SESSION, node};

fn job(image: &str) -> ServiceSpec {
    let mut spec = labelled("schedule", "* * * * *", service(image, 1));
    spec.mode = ServiceMode::ReplicatedJob {
        max_concurrent: 1,
        total_completions: 1,
    };
    spec
}

pub(super) fn with_volume(mut spec: ServiceSpec) -> ServiceSpec {
    let kind = MountKind::Volume {
        source: "data".to_owned(),
        options: Default::default(),
    };
    spec.task.container.mounts.push(Mount::new(kind, "/data"));
    spec
}

fn report_throttled(swarm: &mut Swarm, fault: ProbeFault) {
    let id = swarm.host.plane.tables().service_named("web").unwrap().id;
    swarm.report(HealthReport {
        throttled: vec![(Workload::Service(id), 90)],
        route_probes: vec![ProbeFinding {
            url: SITE.to_owned(),
            task: "web.1".to_owned(),
            fault,
            is_late: false,
        }],
        ..HealthReport::default()
    });
}

#[test]
fn a_refused_request_has_the_advice_for_its_status() {
    for (status, cause, advice) in [
        (404, "may be missing from /srv/site", "On two, check"),
        (403, "lacks the permission", "owners and modes"),
        (400, "gets status 400", "shoal.route.task-tls"),
    ] {
        let mut swarm = Swarm::new();
        let mut spec = on_worker(probed(service("web", 1)));
        let kind = MountKind::Bind {
            source: "/srv/site".to_owned(),
            options: Default::default(),
        };
        spec.task.container.mounts.push(Mount::new(kind, "/www"));
        swarm.create(spec);
        swarm.wait(30);
        report_throttled(&mut swarm, ProbeFault::Status(status));
        swarm.wait(100);
        swarm.assert_outage(cause);
        let fix = &swarm.announced()[0].problem.fix;
        assert!(fix.contains(advice), "{fix}");
        assert_eq!(fix.starts_with("On two, check"), status != 400, "{fix}");
    }
}

/// Applies the edits to a service with a volume, `pause` seconds apart, and returns the causes of the warnings.
fn warnings_after(pause: u64, edits: &[fn(&mut ServiceSpec)]) -> Vec<String> {
    let mut swarm = Swarm::new();
    swarm.create(with_volume(on_manager(service("db", 1))));
    swarm.wait(30);
    for edit in edits {
        edit_web(&mut swarm, edit);
        swarm.wait(pause);
    }
    swarm.wait(60);
    let mut events = swarm.records(true);
    events.retain(|event| event.problem.severity == Severity::Warning);
    for event in &events {
        assert!(
            event.problem.fix.contains("`shoal service update --mount-add src="),
            "{event:?}"
        );
    }
    events.iter().map(|event| event.problem.cause.clone()).collect()
}

fn name_volume(spec: &mut ServiceSpec, name: &str) {
    if let MountKind::Volume { source, .. } = &mut spec.task.container.mounts[0].kind {
        name.clone_into(source);
    }
}

#[test]
fn an_update_that_takes_a_volume_away_gives_one_message_and_its_repair_none() {
    let remove = |spec: &mut ServiceSpec| spec.task.container.mounts.clear();
    let add = |spec: &mut ServiceSpec| *spec = with_volume(spec.clone());
    let restart = |spec: &mut ServiceSpec| spec.task.force_update += 1;
    let stop = |spec: &mut ServiceSpec| spec.mode = service("db", 0).mode;
    for causes in [
        warnings_after(60, &[remove, add]),
        warnings_after(1, &[remove, restart]),
        warnings_after(60, &[stop, remove]),
    ] {
        assert_eq!(causes.len(), 1, "{causes:#?}");
        assert!(causes[0].contains("no longer gets the volume data"), "{causes:#?}");
    }
    let mistype = |spec: &mut ServiceSpec| name_volume(spec, "dta");
    let correct = |spec: &mut ServiceSpec| name_volume(spec, "data");
    let causes = warnings_after(60, &[mistype, restart, correct]);
    assert_eq!(causes.len(), 1, "{causes:#?}");
    assert!(causes[0].contains("gets the volume dta"), "{causes:#?}");

    let mistype_again = |spec: &mut ServiceSpec| name_volume(spec, "dat");
    let causes = warnings_after(60, &[mistype, mistype_again, correct]);
    assert_eq!(causes.len(), 2, "{causes:#?}");
    let names_first = |cause: &String| cause.contains("Before an earlier update, it had the volume data");
    assert!(causes.iter().any(names_first), "{causes:#?}");
    let causes = warnings_after(60, &[mistype, mistype_again, correct, mistype]);
    assert_eq!(causes.len(), 3, "{causes:#?}");

    let add_uploads = |spec: &mut ServiceSpec| {
        let uploads = Mount::new(spec.task.container.mounts[0].kind.clone(), "/uploads");
        spec.task.container.mounts.insert(0, uploads);
        name_volume(spec, "uploads");
        spec.task.container.mounts.reverse();
    };
    let correct_and_drop_uploads = |spec: &mut ServiceSpec| {
        name_volume(spec, "data");
        spec.task.container.mounts.truncate(1);
    };
    let causes = warnings_after(60, &[add_uploads, mistype, correct_and_drop_uploads]);
    assert_eq!(causes.len(), 2, "{causes:#?}");
    let is_about_uploads = |cause: &String| cause.contains("volume uploads") && !cause.contains("dta");
    assert!(causes.iter().any(is_about_uploads), "{causes:#?}");

    let drop_data = |spec: &mut ServiceSpec| drop(spec.task.container.mounts.remove(0));
    let causes = warnings_after(60, &[add_uploads, drop_data, correct]);
    assert_eq!(causes.len(), 2, "a repair at the wrong path hides uploads: {causes:#?}");
}

#[test]
fn a_release_that_ends_before_its_update_announces_each_lost_volume_once() {
    let mut swarm = Swarm::new();
    let mut spec = with_volume(on_manager(in_stack("shop", "db", service("db", 1))));
    let policy = ReleasePolicy {
        is_compose: true,
        ..ReleasePolicy::default()
    };
    for name in ["data", "dta", "dat", "data"] {
        name_volume(&mut spec, name);
        swarm.release_with(spec.clone(), policy);
        swarm.wait(60);
    }
    let mut events = swarm.records(true);
    events.retain(|event| event.problem.severity == Severity::Warning);
    let mut openings: Vec<_> = events.iter().map(|event| &event.problem.cause[..16]).collect();
    openings.sort_unstable();
    assert_eq!(openings, ["Since revision 2", "Since revision 3"]);
}

#[test]
fn the_second_of_two_quick_releases_is_a_suspect_too() {
    let mut swarm = Swarm::new();
    for (image, seconds) in [("web:1", 1000), ("web:2", 60), ("web:3", 20)] {
        swarm.release(with_routes(&[SITE], in_stack("shop", "web", service(image, 1))), false);
        swarm.wait(seconds);
    }
    swarm.fail_routes(&[SITE]);
    expect(&mut swarm, "This began after revision 2", "shoal stack rollback shop 1");
    let fix = &swarm.announced()[0].problem.fix;
    assert!(fix.contains("suspect revision 3"), "{fix}");
    assert!(fix.contains("`shoal stack rollback shop 2`"), "{fix}");
}

#[test]
fn a_hung_run_is_reported_and_replaced() {
    let mut swarm = Swarm::new();
    swarm.create(job("hang"));
    swarm.wait(550);
    assert!(swarm.announced().is_empty());
    expect(
        &mut swarm,
        "has not ended",
        "shoal service update --detach --label-add shoal.schedule.concurrency=replace --force web",
    );
    for policy in ["replace", "forbid"] {
        edit_web(&mut swarm, |spec| {
            spec.labels
                .insert("shoal.schedule.concurrency".to_owned(), policy.to_owned());
            spec.task.force_update = 1;
            spec.task.container.image = "works".to_owned();
        });
        swarm.wait(1);
    }
    swarm.wait(400);
    assert_eq!(swarm.recorded(), [(Rule::JobFailed, false)]);
}

#[test]
fn runs_without_gaps_are_reported_with_a_history_of_one() {
    let mut swarm = Swarm::new();
    let spec = labelled("schedule.concurrency", "replace", job("endless"));
    swarm.create(labelled("schedule.history", "1", spec));
    swarm.wait(300);
    assert_eq!(swarm.recorded(), [(Rule::JobFailed, true)]);
}

#[test]
fn a_failed_run_is_blamed_on_the_release_of_the_site_that_it_calls() {
    let suspicion = "It may need shop_web, which has changed";
    assert!(cause_after_release_of_site("crash").contains(suspicion));
    assert!(!cause_after_release_of_site("logs-and-finds-damage").contains(suspicion));
}

#[test]
fn a_worker_s_unknown_error_is_not_blamed_on_the_release_of_a_site() {
    let site = |image: &str| with_routes(&[SITE], in_stack("shop", "web", service(image, 1)));
    let mut swarm = Swarm::new();
    swarm.release(site("web:1"), false);
    swarm.wait(1000);
    swarm.release(site("web:2"), false);
    swarm.wait(30);
    let mut worker = in_stack("shop", "worker", service("crash", 1));
    worker.task.container.env.push("API=http://web:8000".to_owned());
    swarm.create(worker);
    swarm.wait(200);
    let records = swarm.announced();
    assert_eq!(records.len(), 1, "{records:#?}");
    assert!(!records[0].problem.cause.contains("shop_web"), "{records:#?}");
}

/// Releases a site shortly before the first run of a job that calls it, and that has this image.
fn cause_after_release_of_site(image: &str) -> String {
    let site = |image: &str| with_routes(&[SITE], in_stack("shop", "web", service(image, 1)));
    let mut swarm = Swarm::new();
    let into_hour = swarm.host.now.since(Timestamp::default()).as_secs() % 3600;
    swarm.wait(3601 - into_hour);
    swarm.release(site("web:1"), false);
    let mut invoices = in_stack("shop", "invoices", job(image));
    invoices
        .labels
        .insert("shoal.schedule".to_owned(), "@hourly".to_owned());
    invoices.task.container.args = vec!["curl".to_owned(), "http://web:8000/invoices".to_owned()];
    invoices.task.restart.condition = RestartCondition::None;
    swarm.release(invoices, false);
    swarm.wait(3500);
    assert_eq!(swarm.announced(), []);
    swarm.release(site("web:2"), false);
    swarm.wait(200);
    let records = swarm.announced();
    assert_eq!(records.len(), 1, "{records:#?}");
    records[0].problem.cause.clone()
}

#[test]
fn a_run_that_fails_its_release_gives_one_message() {
    // Problems are evaluated once a second, so the whole revert may fall between two evaluations.
    for millis in [0, 250, 500, 750] {
        let messages = messages_of_failed_run(Duration::from_millis(millis));
        assert_eq!(messages.len(), 1, "after {millis} ms: {messages:#?}");
    }
}

/// Releases a scheduled job that fails. `offset` shifts the evaluations against the schedule.
fn messages_of_failed_run(offset: Duration) -> Vec<Arc<ProblemRecord>> {
    let mut swarm = Swarm::new();
    swarm.host.now = swarm.host.now + offset;
    let report = |image: &str| {
        let mut spec = in_stack("shop", "report", job(image));
        spec.task.restart.condition = RestartCondition::None;
        spec
    };
    swarm.release(report("works"), true);
    swarm.wait(10);
    let release = Box::new(Release {
        id: RevisionId::from_random(swarm.host.plane.tables().index().into()),
        stack: "shop".to_owned(),
        policy: ReleasePolicy {
            is_atomic: true,
            // A run begins within this time.
            monitor: Duration::from_secs(70),
            ..ReleasePolicy::default()
        },
        target: ReleaseTarget::Specs(StackSpecs {
            services: vec![(report("crash"), Vec::new())],
            ..StackSpecs::default()
        }),
    });
    swarm.host.request(ControlRequest::Release { release }).unwrap();
    swarm.wait(200);
    let mut messages = swarm.records(false);
    messages.retain(|record| record.problem.caused_by.is_none() && record.problem.rule != Rule::Release);
    messages
}

#[test]
fn a_release_stays_cleared_when_its_successful_runs_leave_the_history() {
    let mut swarm = Swarm::new();
    for image in ["report:1", "report:2"] {
        let mut spec = in_stack("shop", "report", job(image));
        spec.task.restart.condition = RestartCondition::None;
        swarm.release(spec, false);
        swarm.wait(10);
    }
    swarm.crashing_image = Some("report:2");
    swarm.crashes_like = "done";
    swarm.wait(130);
    swarm.crashes_like = "crash";
    swarm.wait(400);
    let problem = &swarm.list(ActorKind::Host, None)[0].problem;
    assert_eq!(problem.rule, Rule::JobFailed);
    assert!(!problem.fix.contains("rollback"), "{problem:#?}");
}

#[test]
fn raising_the_limit_of_a_killed_job_sends_no_second_message() {
    let mut swarm = Swarm::new();
    let mut spec = labelled("schedule", "0 0 1 1 *", job("leak"));
    spec.task.restart.condition = RestartCondition::None;
    spec.task.resources.limits.memory_bytes = 64 << 20;
    swarm.create(spec);
    edit_web(&mut swarm, |spec| spec.task.force_update = 1);
    swarm.wait(90);
    let first = swarm.announced().remove(0);
    assert!(first.problem.fix.contains("--force web` runs the job"), "{first:?}");
    edit_web(&mut swarm, |spec| spec.task.resources.limits.memory_bytes *= 2);
    swarm.wait(90);
    assert_eq!(swarm.recorded(), [(Rule::OutOfMemory, true)]);
}

#[test]
fn an_update_replaces_the_waiting_retry_of_a_scheduled_run() {
    let mut swarm = Swarm::new();
    let mut spec = labelled("schedule", "0 0 1 1 *", job("leak"));
    spec.task.resources.limits.memory_bytes = 64 << 20;
    swarm.create(spec);
    edit_web(&mut swarm, |spec| spec.task.force_update = 1);
    swarm.wait(200);
    edit_web(&mut swarm, |spec| "works".clone_into(&mut spec.task.container.image));
    swarm.wait(3);
    let tables = swarm.host.plane.tables();
    let state = tables.service_named("web").unwrap().cron_state.as_ref().unwrap();
    assert!(state.runs.iter().all(|run| run.end.is_some()), "{state:?}");
    swarm.wait(90);
    assert_eq!(swarm.announced().len(), 1);
}

#[test]
fn an_update_replaces_a_scheduled_run_that_fits_on_no_node() {
    let mut swarm = Swarm::new();
    let mut spec = labelled("schedule", "0 0 1 1 *", job("works"));
    spec.task.resources.reservations.memory_bytes = 1 << 50;
    swarm.create(spec);
    edit_web(&mut swarm, |spec| spec.task.force_update = 1);
    swarm.wait(30);
    edit_web(&mut swarm, |spec| spec.task.resources.reservations.memory_bytes = 0);
    swarm.wait(10);
    let tables = swarm.host.plane.tables();
    let state = tables.service_named("web").unwrap().cron_state.as_ref().unwrap();
    assert!(state.runs.iter().all(|run| run.end.is_some()), "{state:?}");
}

#[test]
fn neither_a_raised_limit_nor_an_update_during_the_incident_is_blamed() {
    let mut swarm = Swarm::new();
    let mut spec = probed(service("web", 1));
    spec.task.resources.limits.nano_cpus = 50_000_000;
    swarm.create(spec);
    edit_web(&mut swarm, |spec| spec.task.resources.limits.nano_cpus *= 2);
    swarm.wait(30);
    report_throttled(&mut swarm, ProbeFault::Timeout);
    expect(&mut swarm, "CPU limit", "shoal service update --limit-cpu 1 web");
    edit_web(&mut swarm, |spec| spec.task.container.image = "web:2".to_owned());
    swarm.wait(10);
    report_throttled(&mut swarm, ProbeFault::Slow);
    swarm.wait(5);
    let listed = format!("{:?}", swarm.list(ActorKind::Host, None));
    assert!(listed.contains("are slow") && !listed.contains("rollback"), "{listed}");
}

#[test]
fn a_blocked_port_that_breaks_a_site_is_one_critical_problem() {
    let mut swarm = shop();
    swarm.set_label("shoal.alert-delay", "60s").unwrap();
    swarm.host.input(Input::PathFaults {
        node: worker(),
        session: WORKER_SESSION,
        faults: PathFaults {
            unreachable: [node()].into(),
            ..PathFaults::default()
        },
    });
    swarm.wait(45);
    swarm.fail_routes(&[SITE]);
    swarm.wait(120);
    swarm.assert_outage("reports a fault in its link to ");
}

#[test]
fn a_port_that_is_blocked_after_a_release_is_blamed_instead() {
    let mut swarm = shop();
    swarm.set_label("shoal.alert-delay", "30s").unwrap();
    swarm.wait(200);
    swarm.release(on_worker(in_stack("shop", "db", service("db:2", 1))), false);
    swarm.wait(120);
    swarm.host.input(Input::PathFaults {
        node: worker(),
        session: WORKER_SESSION,
        faults: PathFaults {
            unreachable: [node()].into(),
            ..PathFaults::default()
        },
    });
    swarm.wait(10);
    swarm.fail_routes(&[SITE]);
    swarm.wait(120);
    swarm.assert_outage("reports a fault in its link to ");
}

#[test]
fn a_full_disk_names_the_services_with_data() {
    let mut swarm = Swarm::new();
    swarm.create(with_volume(on_worker(service("db", 1))));
    swarm.host.input(Input::Shortage {
        node: worker(),
        session: WORKER_SESSION,
        shortage: NodePressure {
            disk_space: true,
            ..NodePressure::default()
        },
    });
    expect(&mut swarm, "the data of web", "shoal system df -v");
}

fn set_disk_full(swarm: &mut Swarm, disk_space: bool) {
    swarm.host.input(Input::Shortage {
        node: worker(),
        session: WORKER_SESSION,
        shortage: NodePressure {
            disk_space,
            ..NodePressure::default()
        },
    });
}

#[test]
fn a_task_that_waits_for_its_restart_after_a_full_disk_sends_no_second_message() {
    let mut swarm = Swarm::new();
    let mut spec = with_volume(on_worker(service("db", 1)));
    spec.task.restart.delay = Some(Duration::from_secs(60));
    swarm.create(spec);
    set_disk_full(&mut swarm, true);
    swarm.crashing_image = Some("db");
    swarm.wait(270);
    set_disk_full(&mut swarm, false);
    swarm.crashing_image = None;
    swarm.wait(100);
    assert!(swarm.recorded().contains(&(Rule::CrashLoop, true)));
    assert_eq!(swarm.announced().len(), 1, "{:#?}", swarm.announced());
}

#[test]
fn a_task_starts_soon_after_its_disk_has_room_again() {
    let mut swarm = Swarm::new();
    swarm.create(with_volume(on_worker(service("db", 1))));
    set_disk_full(&mut swarm, true);
    swarm.crashing_image = Some("db");
    swarm.wait(900);
    let tasks = swarm.host.plane.tables().tasks();
    assert_eq!(tasks.map(|task| task.failures).max(), Some(3));
}

#[test]
fn an_update_that_removes_the_own_certificate_is_named() {
    let mut swarm = Swarm::new();
    let spec = labelled("route", "a.com:80", service("web", 1));
    swarm.create(spec.clone());
    swarm.host = swarm.host.restart_with(|pending| {
        let id = pending.tables().service_named("web").unwrap().id;
        let earlier = labelled("route.certificate", "a-com", spec);
        pending.change(id, |service| service.previous_spec = Some(earlier.into()));
    });
    swarm.connect();
    expect(
        &mut swarm,
        "removed its label",
        "shoal service update --label-add shoal.route.certificate=a-com web",
    );
}

#[test]
fn the_repair_of_a_certificate_is_in_the_fix() {
    let mut swarm = Swarm::new();
    swarm.create(labelled("route", "a.com:80", service("web", 1)));
    expect(&mut swarm, "ACME is off", "shoal swarm update --acme-email ADDRESS");
}

#[test]
fn the_wait_for_the_volumes_of_a_lost_node_is_its_effect() {
    let mut swarm = Swarm::new();
    swarm.set_label("shoal.alert-delay", "1s").unwrap();
    swarm.host.input(Input::LocalVolumes {
        node: node(),
        session: SESSION,
        report: VolumeReport::default(),
    });
    swarm.host.input(Input::PathFaults {
        node: node(),
        session: SESSION,
        faults: PathFaults {
            daemon_away: [worker()].into(),
            ..PathFaults::default()
        },
    });
    swarm.is_worker_up = false;
    swarm.wait(30);
    let mut spec = labelled("home", "true", with_volume(job("report")));
    spec.labels.remove("shoal.schedule");
    swarm.create(spec);
    swarm.wait(10);
    assert!(swarm.recorded().contains(&(Rule::TasksPending, true)));
    swarm.assert_outage("Node two");
}

#[test]
fn a_lost_node_does_not_affect_a_site_whose_probe_passes() {
    let mut swarm = Swarm::new();
    swarm.create(on_worker(in_stack("shop", "db", service("db", 1))));
    let site = probed(on_manager(in_stack("shop", "web", service("web", 1))));
    swarm.create(labelled("depends-on", "db", site));
    swarm.wait(30);
    swarm.is_worker_up = false;
    swarm.wait(200);
    let views = swarm.list(ActorKind::Host, None);
    let names = Vec::from_iter(views[0].affected.iter().map(|subject| subject.name.as_str()));
    assert_eq!(names, ["shop_db"]);
}

#[test]
fn errors_that_outlast_a_lost_node_for_a_moment_are_no_news() {
    let mut swarm = Swarm::new();
    swarm.set_label("shoal.alert-delay", "30s").unwrap();
    swarm.create(on_worker(with_routes(&[SITE], service("web", 1))));
    swarm.wait(30);
    swarm.is_worker_up = false;
    swarm.wait(30);
    swarm.fail_routes(&[SITE]);
    swarm.wait(90);
    swarm.revive_worker();
    swarm.wait(90);
    swarm.assert_outage("Node two");
}

#[test]
fn a_crash_loop_after_the_return_of_its_node_is_news() {
    let mut swarm = Swarm::new();
    swarm.create(on_worker(service("db", 1)));
    swarm.wait(30);
    swarm.is_worker_up = false;
    swarm.wait(200);
    edit_web(&mut swarm, |spec| spec.task.container.image = "crash".to_owned());
    swarm.revive_worker();
    swarm.wait(120);
    let rules: Vec<Rule> = swarm.announced().iter().map(|record| record.problem.rule).collect();
    assert!(rules.contains(&Rule::CrashLoop), "{rules:?}");
}

#[test]
fn an_unhealthy_database_stands_only_for_an_outage_that_begins_with_it() {
    for (seconds_before_outage, messages) in [(10, 1), (300, 2)] {
        let mut swarm = Swarm::new();
        let site = probed(in_stack("shop", "web", service("web", 1)));
        let mut db = in_stack("shop", "db", service("falls-sick", 1));
        for (key, value) in [("shoal.compose.container", "1"), ("com.docker.compose.service", "db")] {
            db.task.container.labels.insert(key.to_owned(), value.to_owned());
        }
        swarm.create(db);
        swarm.create(labelled("depends-on", "db:started", site));
        swarm.wait(seconds_before_outage);
        swarm.fail_routes(&[SITE]);
        swarm.wait(130);
        let records = swarm.announced();
        assert_eq!(records.len(), messages, "{records:#?}");
        let problem = &records[0].problem;
        assert_eq!(problem.title, "Service shop_db has no healthy task");
        assert!(problem.fix.contains("--force-recreate"), "{problem:?}");
    }
}

#[test]
fn a_host_that_runs_out_of_memory_gives_one_message() {
    let mut swarm = Swarm::new();
    for stack in ["blog", "shop"] {
        let mut spec = on_worker(in_stack(stack, "web", service("leak", 1)));
        spec.task.restart.condition = RestartCondition::None;
        swarm.create(spec);
    }
    swarm.wait(100);
    swarm.assert_outage("its host ran out of memory");
}

#[test]
fn a_start_that_outlasts_its_health_check_gives_one_message() {
    let mut swarm = Swarm::new();
    swarm.create(probed(service("warms-up", 1)));
    // A site's first start is no outage, so give it an earlier spec.
    edit_web(&mut swarm, |spec| {
        spec.labels.insert("edited".to_owned(), String::new());
    });
    swarm.wait(170);
    swarm.assert_outage("no running task");
    let first = swarm.announced().remove(0);
    assert!(first.problem.fix.contains("--health-start-period 5m web`"), "{first:?}");
    swarm.wait(300);
    assert!(swarm.recorded().contains(&(Rule::CrashLoop, true)));
    swarm.assert_outage("no running task");
    assert_eq!(swarm.announced()[0].id, first.id);
}

#[test]
fn a_crash_loop_names_the_site_behind_a_chain_and_the_end_of_the_backoff() {
    let mut swarm = Swarm::new();
    swarm.create(in_stack("shop", "db", service("error-killed", 1)));
    swarm.create(labelled("depends-on", "db", in_stack("shop", "api", service("api", 1))));
    swarm.create(labelled(
        "depends-on",
        "api",
        probed(in_stack("shop", "web", service("web", 1))),
    ));
    swarm.wait(200);
    let views = swarm.list(ActorKind::Host, None);
    let view = views
        .iter()
        .find(|view| view.problem.subject.name == "shop_db")
        .unwrap();
    assert!(view.affected.iter().any(|subject| subject.name == SITE), "{view:?}");
    assert!(
        view.problem.fix.contains("--force shop_db` ends the restart backoff"),
        "{view:?}"
    );
}

#[test]
fn a_failing_worker_does_not_hide_the_outage_of_its_site() {
    let mut swarm = Swarm::new();
    swarm.create(probed(in_stack("shop", "web", service("web", 1))));
    swarm.create(labelled(
        "depends-on",
        "web",
        in_stack("shop", "worker", service("error-killed", 1)),
    ));
    swarm.wait(60);
    swarm.fail_routes(&[SITE]);
    swarm.wait(130);
    let announced = swarm.announced();
    let mut names: Vec<&str> = announced
        .iter()
        .map(|record| record.problem.subject.name.as_str())
        .collect();
    names.sort_unstable();
    assert_eq!(names, [SITE, "shop_worker"]);
}

/// Returns a swarm with a working site, and a worker that depends on it.
fn site_and_worker() -> Swarm {
    let mut swarm = Swarm::new();
    swarm.create(probed(in_stack("shop", "web", service("web", 1))));
    swarm.create(labelled(
        "depends-on",
        "web",
        in_stack("shop", "worker", service("worker", 1)),
    ));
    swarm.wait(600);
    swarm
}

#[test]
fn a_silenced_site_neither_stands_for_its_worker_nor_is_affected_by_it() {
    let mut swarm = site_and_worker();
    let request = Box::new(AlertRequest::AddSilence {
        scope: SilenceScope {
            service: "shop_web".to_owned(),
            ..SilenceScope::default()
        },
        duration: Duration::from_hours(1),
        comment: "work".to_owned(),
    });
    swarm.host.request(ControlRequest::Alert { request }).unwrap();
    swarm.fail_routes(&[SITE]);
    swarm.wait(100);
    swarm.crashing_image = Some("worker");
    swarm.wait(300);
    let views = swarm.list(ActorKind::Host, None);
    let worker = views.iter().find(|view| view.problem.rule == Rule::CrashLoop).unwrap();
    assert_eq!(worker.problem.caused_by, None);
    assert!(worker.affected.is_empty(), "{worker:#?}");
}

#[test]
fn a_worker_that_fails_just_after_its_site_is_listed_under_it() {
    let mut swarm = site_and_worker();
    swarm.fail_routes(&[SITE]);
    swarm.wait(100);
    swarm.crashing_image = Some("worker");
    swarm.wait(300);
    swarm.assert_outage(SITE);
    let views = swarm.list(ActorKind::Host, None);
    let site = views
        .iter()
        .find(|view| view.problem.rule == Rule::RouteErrors)
        .unwrap();
    assert!(!site.problem.fix.contains("shop_worker"), "{site:#?}");

    swarm.fail_routes(&[]);
    swarm.report(HealthReport::default());
    swarm.wait(600);
    swarm.assert_outage("The tasks of service shop_worker keep exiting");
}

#[test]
fn a_run_that_the_user_has_stopped_is_described_as_stopped() {
    let mut swarm = Swarm::new();
    swarm.create(labelled("schedule", "0 * * * *", job("endless")));
    edit_web(&mut swarm, |spec| spec.task.force_update = 1);
    swarm.wait(30);
    edit_web(&mut swarm, |spec| *spec = labelled("stopped", "true", spec.clone()));
    swarm.wait(30);
    edit_web(&mut swarm, |spec| {
        spec.labels.remove("shoal.stopped");
    });
    swarm.wait(30);
    let records = swarm.announced();
    assert_eq!(records.len(), 1, "{records:#?}");
    assert!(records[0].problem.cause.contains("was stopped"), "{records:#?}");
}

#[test]
fn a_job_that_fails_after_a_kill_may_have_left_a_lock() {
    for (image, has_hint) in [("leaves-lock", true), ("crash", false)] {
        let mut swarm = Swarm::new();
        let mut job = with_volume(service(image, 1));
        job.mode = ServiceMode::ReplicatedJob {
            max_concurrent: 1,
            total_completions: 1,
        };
        swarm.create(job);
        swarm.wait(60);
        let problem = &swarm.announced()[0].problem;
        assert_eq!(
            problem.cause.contains("An earlier task was killed"),
            has_hint,
            "{problem:?}"
        );
        assert_eq!(
            problem.fix.contains("`shoal service run --entrypoint '' web COMMAND`"),
            has_hint,
            "{problem:?}"
        );
    }
}

#[test]
fn a_slow_site_names_the_release_of_its_backend() {
    let backend = |image| in_stack("shop", "api", service(image, 1));
    let mut swarm = Swarm::new();
    swarm.release(backend("api:1"), false);
    swarm.release(probed(in_stack("shop", "web", service("web", 1))), false);
    swarm.wait(1000);
    swarm.release(backend("api:2"), false);
    swarm.wait(20);
    swarm.report(HealthReport {
        route_probes: vec![ProbeFinding {
            url: SITE.to_owned(),
            task: "shop_web.1".to_owned(),
            fault: ProbeFault::Slow,
            is_late: false,
        }],
        ..HealthReport::default()
    });
    expect(&mut swarm, "shop_api, which has changed", "shoal stack rollback shop 2");
}

#[test]
fn a_forgotten_pause_is_announced_after_an_hour() {
    let mut swarm = Swarm::new();
    swarm.set_label("shoal.alert-delay", "10s").unwrap();
    swarm.create(probed(service("web", 1)));
    let set_pause = |swarm: &mut Swarm, pause| {
        let host = "a.example".to_owned();
        swarm.send(ControlRequest::PauseHost { host, pause });
    };
    set_pause(&mut swarm, Some(HostPause::default()));
    swarm.wait(3400);
    assert_eq!(swarm.recorded(), [(Rule::RouteErrors, true)]);
    assert_eq!(swarm.announced(), []);
    expect(&mut swarm, "maintenance page", "shoal route resume a.example");
    set_pause(&mut swarm, None);
    swarm.wait(90);
    assert_eq!(swarm.recorded(), [(Rule::RouteErrors, false)]);
}

#[test]
fn only_the_removal_of_a_probed_site_is_announced() {
    for (spec, messages) in [
        (probed(service("web", 1)), 1),
        (with_routes(&[SITE], service("web", 1)), 0),
    ] {
        let mut swarm = Swarm::new();
        let request = Box::new(AlertRequest::AddChannel(AlertChannelSpec {
            name: "ops".to_owned(),
            url: Sensitive("http://127.0.0.1:1/".to_owned()),
            ..Default::default()
        }));
        swarm.send(ControlRequest::Alert { request });
        swarm.create(spec);
        let reference = "web".to_owned();
        swarm.send(ControlRequest::RemoveService { reference });
        let mut planner = Planner::new(node(), without_leader, None);
        let mut titles = BTreeSet::new();
        for _ in 0..60 {
            swarm.wait(1);
            let due = planner.plan(swarm.host.plane.tables(), &Standing::Leader, swarm.host.now);
            let items = due.messages.iter().flat_map(|message| &message.items);
            titles.extend(items.map(|item| item.problem.title.clone()));
        }
        assert_eq!(titles.len(), messages, "{titles:?}");
        assert!(
            titles
                .iter()
                .all(|title| title.contains("leaves a.example without a route"))
        );
    }
}

#[test]
fn the_end_of_a_job_s_schedule_is_announced() {
    let mut swarm = Swarm::new();
    swarm.create(job("works"));
    edit_web(&mut swarm, |spec| {
        let misplaced = spec.labels.remove_entry("shoal.schedule");
        spec.task.container.labels.extend(misplaced);
    });
    swarm.wait(10);
    let mut events = swarm.records(true);
    events.retain(|event| event.problem.title == "Job web is no longer scheduled");
    assert_eq!(events.len(), 1, "{:#?}", swarm.records(true));
    assert!(events[0].problem.cause.contains("to its containers"), "{events:#?}");
}

#[test]
fn a_site_that_fails_in_a_new_container_is_shown_the_earlier_one() {
    let mut swarm = Swarm::new();
    swarm.create(on_worker(probed(service("web", 1))));
    swarm.wait(1200);
    let first = swarm.host.plane.tables().tasks().next().unwrap().id;
    let status = TaskStatus {
        container_id: Some(container_id(first)),
        ..TaskStatus::new(TaskState::Failed, "", swarm.host.now)
    };
    swarm.host.input(Input::Reports {
        node: worker(),
        session: WORKER_SESSION,
        reports: vec![TaskReport { task: first, status }],
    });
    swarm.wait(30);
    report_throttled(&mut swarm, ProbeFault::Status(500));
    expect(&mut swarm, "got a new container", "shoal service logs --tail 20 web");
    let fix = &swarm.announced()[0].problem.fix;
    assert!(
        fix.contains(&format!("shoal cp {}:", short_container_id(first))),
        "{fix}"
    );
}

#[test]
fn a_renamed_volume_is_announced_and_its_return_is_not() {
    let mut swarm = Swarm::new();
    for name in ["data", "db-data", "data", "db-data"] {
        let mut spec = in_stack("shop", "db", service("db", 1));
        let kind = MountKind::Volume {
            source: name.to_owned(),
            options: Default::default(),
        };
        spec.task.container.mounts.push(Mount::new(kind, "/data"));
        swarm.release(spec, true);
        swarm.wait(30);
    }
    let mut events = swarm.records(true);
    events.retain(|event| event.problem.title == "Service shop_db no longer has its earlier data");
    assert_eq!(events.len(), 2, "{:#?}", swarm.records(true));
    let cause = "Since revision 2 of stack shop, shop_db gets the volume db-data at /data in place of data";
    assert!(events[0].problem.cause.starts_with(cause), "{events:#?}");
    assert!(events[1].problem.cause.starts_with("Since revision 4"), "{events:#?}");
}

#[test]
fn a_mistyped_path_is_announced_and_its_correction_is_not() {
    let mut swarm = Swarm::new();
    swarm.create(with_routes(&[SITE], in_stack("shop", "web", service("web", 1))));
    for path in ["api", "apl", "api"] {
        let api = with_routes(&[&format!("{SITE}/{path}")], in_stack("shop", "api", service("api", 1)));
        swarm.release(labelled("route.probe", "/", api), false);
        swarm.wait(30);
    }
    let mut events = swarm.records(true);
    events.retain(|event| event.problem.title.contains("no longer serves"));
    assert_eq!(events.len(), 1, "{:#?}", swarm.records(true));
    assert_eq!(
        events[0].problem.title,
        "Service shop_api no longer serves http://a.example/api"
    );
}

#[test]
fn only_the_first_allow_list_of_a_public_route_is_announced() {
    let mut swarm = Swarm::new();
    let web = with_routes(&[SITE], in_stack("shop", "web", service("web", 1)));
    let admin = with_routes(
        &["http://admin.example"],
        in_stack("shop", "admin", service("admin", 1)),
    );
    for spec in [
        web.clone(),
        labelled("route.allow", "10.0.0.0/8", web.clone()),
        labelled("route.allow", "10.1.0.0/16", web),
        labelled("route.allow", "10.0.0.0/8", admin),
    ] {
        swarm.release(spec, false);
        swarm.wait(30);
    }
    let mut events = swarm.records(true);
    events.retain(|event| event.problem.severity == Severity::Warning);
    let titles: Vec<&str> = events.iter().map(|event| event.problem.title.as_str()).collect();
    assert_eq!(titles, ["Service shop_web has restricted http://a.example"]);
}

#[test]
fn the_first_password_of_a_public_route_is_announced() {
    let mut swarm = Swarm::new();
    let users = "ann:$2y$05$abcdefghijklmnopqrstuuMFMJ8FT7ZzR0u5CYPoNAvPq6p0TGSmu";
    crate::supplied_certificates::put(&mut swarm.host, "users", users).unwrap();
    swarm.create(with_routes(&[SITE], service("web", 1)));
    edit_web(&mut swarm, |spec| {
        *spec = labelled("route.basic-auth", "users", spec.clone())
    });
    swarm.wait(60);
    let mut events = swarm.records(true);
    events.retain(|event| event.problem.cause.contains("status 401"));
    assert_eq!(events.len(), 1, "{:#?}", swarm.records(true));
}

#[test]
fn an_update_that_adds_an_allow_list_is_announced_once() {
    for image in ["web", "newer"] {
        let mut swarm = Swarm::new();
        swarm.create(with_routes(&[SITE], service("web", 1)));
        edit_web(&mut swarm, |spec| {
            *spec = labelled("route.allow", "10.0.0.0/8", spec.clone());
            image.clone_into(&mut spec.task.container.image);
        });
        swarm.wait(60);
        let mut events = swarm.records(true);
        events.retain(|event| event.problem.title.contains("has restricted"));
        assert_eq!(events.len(), 1, "{image}: {:#?}", swarm.records(true));
    }
}

#[test]
fn errors_name_the_release_that_has_changed_a_job_s_schedule() {
    let mut swarm = Swarm::new();
    swarm.release(with_routes(&[SITE], in_stack("shop", "web", service("web", 1))), false);
    for (schedule, seconds) in [("0 3 29 2 *", 1000), ("* * * * *", 70)] {
        swarm.release(
            labelled("schedule", schedule, in_stack("shop", "rebuild", job("works"))),
            false,
        );
        swarm.wait(seconds);
    }
    swarm.fail_routes(&[SITE]);
    expect(
        &mut swarm,
        "changed the schedule of job shop_rebuild",
        "shoal stack rollback shop 2",
    );
}

#[test]
fn a_run_that_still_retries_is_not_forced() {
    let mut swarm = Swarm::new();
    swarm.create(job("crash"));
    swarm.wait(200);
    let fix = &swarm.announced()[0].problem.fix;
    assert!(fix.contains("retried by itself") && !fix.contains("--force"), "{fix}");
    let tables = swarm.host.plane.tables();
    let explanation = explain::service(tables, tables.service_named("web").unwrap(), swarm.host.now);
    let remedy = &explanation.tasks[0].remedy;
    assert!(
        remedy.contains("service logs") && !remedy.contains("--force"),
        "{remedy}"
    );
}

#[test]
fn a_scheduled_job_without_replicas_is_announced_and_completes_no_run() {
    let mut swarm = Swarm::new();
    swarm.create(job("works"));
    edit_web(&mut swarm, |spec| {
        spec.mode = ServiceMode::ReplicatedJob {
            max_concurrent: 1,
            total_completions: 0,
        };
    });
    swarm.wait(130);
    let events = swarm.records(true);
    let is_announced = events
        .iter()
        .any(|event| event.problem.title == "Job web no longer runs");
    assert!(is_announced, "{events:#?}");
    let tables = swarm.host.plane.tables();
    let state = tables.service_named("web").unwrap().cron_state.as_ref().unwrap();
    assert!(state.runs.is_empty() && state.last_skipped.is_some(), "{state:?}");
}

#[test]
fn a_steady_error_rate_near_one_half_gives_one_message() {
    let mut swarm = Swarm::new();
    swarm.create(with_routes(&[SITE], service("web", 1)));
    for (error_percent, severity) in [
        (45, Severity::Warning),
        (55, Severity::Warning),
        (80, Severity::Critical),
    ] {
        let mut report = HealthReport::default();
        report.failing_routes.push(FailingRoute {
            service: "web".to_owned(),
            url: SITE.to_owned(),
            error_percent,
            is_down: false,
            is_ongoing: false,
            connect_fault: None,
            failures: FailureSummary::default(),
        });
        swarm.report(report);
        swarm.wait(400);
        assert_eq!(swarm.announced()[0].problem.severity, severity, "{error_percent}");
    }
}
