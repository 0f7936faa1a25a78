//! The advice to undo a release names the right release, and never opens a site.

use std::time::Duration;

use shoal_manager_core::{Input, second_writer_warning};
use shoal_proto::model::{
    ActorKind, ControlReply, ControlRequest, HealthReport, Id, Mount, MountKind, NetworkAttachmentSpec, NetworkSpec,
    OneOff, ProbeFault, ProbeFinding, Release, ReleasePolicy, ReleaseTarget, RevisionId, RevisionState, Rollback, Rule,
    SecretOrConfigId, SecretOrConfigKind, ServiceSpec, Severity, StackSpecs, VolumeOptions,
};

use super::advice::{edit_web, probed};
use super::causes::{expect, labelled};
use super::incidents::with_volume;
use super::waits::task;
use super::{SITE, Swarm, WORKER_SESSION, in_stack, service, with_routes, worker};
use crate::host::{SESSION, node, web};
use crate::routes::labels;
use crate::secrets;

fn site(image: &str) -> ServiceSpec {
    with_routes(&[SITE], in_stack("shop", "web", service(image, 1)))
}

/// Rolls the stack back, and returns the warnings.
fn roll_back(swarm: &mut Swarm, number: u64) -> String {
    warnings_of(swarm, ReleaseTarget::Revision(Some(number)))
}

/// Releases the services together, and returns the warnings.
fn release_all(swarm: &mut Swarm, services: Vec<ServiceSpec>) -> String {
    let specs = StackSpecs {
        services: services.into_iter().map(|spec| (spec, Vec::new())).collect(),
        ..StackSpecs::default()
    };
    warnings_of(swarm, ReleaseTarget::Specs(specs))
}

fn warnings_of(swarm: &mut Swarm, target: ReleaseTarget) -> String {
    let release = Box::new(Release {
        id: RevisionId::from_random(swarm.host.plane.tables().index().into()),
        stack: "shop".to_owned(),
        policy: ReleasePolicy::default(),
        target,
    });
    let reply = swarm.host.request(ControlRequest::Release { release });
    let Ok(ControlReply::Revisions(views)) = reply else {
        panic!("{reply:?}")
    };
    views[0].warnings.join("\n")
}

fn database(name: &str, image: &str, replicas: u64) -> ServiceSpec {
    with_volume(in_stack("shop", name, service(image, replicas)))
}

#[test]
fn a_rollback_warns_if_it_brings_a_database_back_beside_its_successor() {
    // Revision 1 has only the old database, and revision 2 has both.
    for (number, has_both) in [(1, false), (2, true)] {
        let mut swarm = Swarm::new();
        for spec in [database("db", "db:1", 1), database("redis", "db:2", 1)] {
            swarm.release(spec, false);
            swarm.wait(10);
        }
        let reference = "shop_db".to_owned();
        swarm.send(ControlRequest::RemoveService { reference });
        swarm.wait(10);
        let warnings = roll_back(&mut swarm, number);
        let has_warning = warnings.contains("shop_db and shop_redis would both write");
        assert_eq!(has_warning, has_both, "{warnings}");
    }
}

#[test]
fn a_service_rollback_warns_if_it_starts_a_second_writer() {
    let mut swarm = Swarm::new();
    swarm.create(database("redis", "db", 1));
    let tables = swarm.host.plane.tables();
    let idle = database("db", "db", 0);
    let running = database("db", "db", 1);
    assert!(second_writer_warning(tables, &idle, &running).is_some());
    assert_eq!(second_writer_warning(tables, &running, &running), None);
    let mut other_program = running.clone();
    other_program.task.container.args.push("export".to_owned());
    assert_eq!(second_writer_warning(tables, &idle, &other_program), None);
}

#[test]
fn a_rollback_warns_if_it_removes_a_guarded_service() {
    let mut swarm = Swarm::new();
    let admin = in_stack("shop", "admin", service("admin", 1));
    let admin = labelled("route", "http://a.example/admin:80", admin);
    for spec in [site("web:1"), labelled("route.allow", "10.0.0.0/8", admin)] {
        swarm.release(spec, false);
        swarm.wait(10);
    }
    let warnings = roll_back(&mut swarm, 1);
    assert!(
        warnings.contains("removes the route http://a.example/admin of shop_admin"),
        "{warnings}"
    );
}

#[test]
fn errors_at_the_first_start_do_not_hide_a_later_release() {
    let mut swarm = Swarm::new();
    swarm.release(site("web:1"), false);
    swarm.wait(10);
    swarm.fail_routes(&[SITE]);
    swarm.wait(20);
    swarm.fail_routes(&[]);
    swarm.wait(200);
    swarm.release(site("web:2"), false);
    swarm.wait(10);
    swarm.fail_routes(&[SITE]);
    expect(&mut swarm, "revision 2 of stack shop", "shoal stack rollback shop 1");
}

#[test]
fn a_stack_is_not_rolled_back_to_before_its_allow_list() {
    let mut swarm = Swarm::new();
    swarm.release(site("web:1"), false);
    swarm.wait(200);
    swarm.release(labelled("route.allow", "10.0.0.0/8", site("web:2")), false);
    swarm.wait(10);
    swarm.fail_routes(&[SITE]);
    expect(
        &mut swarm,
        "revision 2 of stack shop",
        "shoal service update --image 'web:1' shop_web",
    );
    let fix = &swarm.announced()[0].problem.fix;
    assert!(fix.contains("shoal.route.allow") && !fix.contains("rollback"), "{fix}");
}

#[test]
fn a_service_is_not_rolled_back_to_before_its_allow_list() {
    let mut swarm = Swarm::new();
    swarm.create(with_routes(&[SITE], service("web", 1)));
    edit_web(&mut swarm, |spec| {
        *spec = labelled("route.allow", "10.0.0.0/8", spec.clone());
        spec.task.container.env.push("MODE=broken".to_owned());
    });
    swarm.wait(10);
    swarm.fail_routes(&[SITE]);
    swarm.wait(330);
    let fix = &swarm.announced()[0].problem.fix;
    assert!(
        fix.starts_with("Do not roll back") && !fix.contains("rollback"),
        "{fix}"
    );
}

#[test]
fn a_guarded_path_is_not_handed_to_the_open_route_around_it() {
    let mut swarm = Swarm::new();
    swarm.release(site("web:1"), false);
    swarm.wait(200);
    swarm.release(site("web:2"), false);
    let admin = in_stack("shop", "admin", service("admin", 1));
    let admin = labelled("route", "http://a.example/admin:80", admin);
    swarm.wait(10);
    swarm.release(labelled("route.allow", "10.0.0.0/8", admin), false);
    swarm.wait(10);
    swarm.release(site("web:3"), false);
    swarm.wait(10);
    swarm.fail_routes(&[SITE]);
    swarm.wait(330);
    let fix = &swarm.announced()[0].problem.fix;
    assert!(
        fix.contains("the site of shop_admin") && !fix.contains("rollback"),
        "{fix}"
    );
}

#[test]
fn a_renamed_database_is_not_brought_back_beside_its_successor() {
    let mut swarm = Swarm::new();
    for spec in [site("web:1"), database("db", "db", 1), database("redis", "db", 1)] {
        swarm.release(spec, false);
        swarm.wait(200);
    }
    let reference = "shop_db".to_owned();
    swarm.send(ControlRequest::RemoveService { reference });
    swarm.wait(10);
    swarm.fail_routes(&[SITE]);
    swarm.wait(330);
    let records = swarm.announced();
    let errors = records.iter().find(|record| record.problem.rule == Rule::RouteErrors);
    let fix = &errors.unwrap().problem.fix;
    assert!(fix.contains("both write") && !fix.contains("rollback"), "{fix}");
}

#[test]
fn a_release_of_the_sign_in_service_explains_a_site_s_errors() {
    let mut swarm = Swarm::new();
    swarm.create(with_routes(&["http://auth.example"], service("auth:1", 1)));
    let guarded = probed(in_stack("shop", "site", service("site", 1)));
    swarm.create(labelled("route.forward-auth", "web:80/check", guarded));
    swarm.wait(200);
    edit_web(&mut swarm, |spec| spec.task.container.image = "auth:2".to_owned());
    swarm.wait(10);
    swarm.report(HealthReport {
        route_probes: vec![ProbeFinding {
            url: SITE.to_owned(),
            task: "shop_site.1".to_owned(),
            fault: ProbeFault::NoSignInService,
            is_late: false,
        }],
        ..HealthReport::default()
    });
    expect(&mut swarm, "updated just before", "shoal service update --force web");
}

#[test]
fn an_allow_list_alone_is_not_blamed() {
    let mut swarm = Swarm::new();
    swarm.create(with_routes(&[SITE], service("web", 1)));
    edit_web(&mut swarm, |spec| {
        *spec = labelled("route.allow", "10.0.0.0/8", spec.clone())
    });
    swarm.fail_routes(&[SITE]);
    expect(&mut swarm, "5xx", "shoal service logs --tail 20 web");
}

/// Returns a swarm whose site has just got an atomic release with a `pre_start` step.
fn release_with_migration(site_image: &str, migration_image: &str) -> Swarm {
    let mut swarm = Swarm::new();
    swarm.release(site("web:1"), true);
    swarm.wait(200);
    let migration = OneOff {
        image: migration_image.to_owned(),
        ..OneOff::default()
    };
    let release = Box::new(Release {
        id: RevisionId::from_random(9999),
        stack: "shop".to_owned(),
        policy: ReleasePolicy {
            is_atomic: true,
            monitor: Duration::from_secs(2),
            ..ReleasePolicy::default()
        },
        target: ReleaseTarget::Specs(StackSpecs {
            services: vec![(site(site_image), vec![migration])],
            ..StackSpecs::default()
        }),
    });
    swarm.host.request(ControlRequest::Release { release }).unwrap();
    swarm
}

#[test]
fn a_failed_migration_is_announced_with_its_exit_code() {
    let mut swarm = release_with_migration("web:2", "error-migration");
    expect(&mut swarm, "failed with exit code 3.", "shoal up");
}

#[test]
fn the_rollback_of_a_release_with_a_migration_says_that_the_migration_stays() {
    let mut swarm = release_with_migration("web:2", "migration");
    swarm.wait(40);
    swarm.fail_routes(&[SITE]);
    expect(&mut swarm, "revision 2", "shoal stack rollback shop 1");
    let fix = &swarm.announced()[0].problem.fix;
    assert!(fix.contains("undo or correct that migration"), "{fix}");
}

fn stop(swarm: &mut Swarm, name: &str) {
    let stored = swarm.host.plane.tables().service_named(name).unwrap();
    let request = ControlRequest::UpdateService {
        service: stored.id,
        version: stored.meta.version,
        spec: Box::new(labelled("stopped", "true", stored.spec.clone())),
        rollback: Rollback::No,
    };
    swarm.send(request);
}

#[test]
fn a_stopped_migration_fails_its_release() {
    let mut swarm = release_with_migration("web:2", "endless");
    swarm.wait(10);
    stop(&mut swarm, "shop_web-pre-start");
    swarm.wait(30);
    let tables = swarm.host.plane.tables();
    let failure = tables.stack_revisions("shop").last().unwrap().failure.clone();
    assert_eq!(failure.unwrap().reason, "pre_start step 1/1: its job was stopped");
    assert_eq!(
        tables.service_named("shop_web").unwrap().spec.task.container.image,
        "web:1"
    );
}

#[test]
fn a_migration_that_outlasts_its_revert_explains_the_errors() {
    let mut swarm = release_with_migration("crash", "migrate");
    swarm.wait(60);
    swarm.fail_routes(&[SITE]);
    swarm.wait(120);
    let records = swarm.announced();
    let errors = records.iter().find(|record| record.problem.rule == Rule::RouteErrors);
    let problem = &errors.unwrap().problem;
    assert!(problem.cause.contains("The revert has not undone"), "{problem:?}");
    assert_eq!(problem.fix.split('`').nth(1), Some("shoal up"), "{problem:?}");
}

#[test]
fn a_reverted_release_whose_migration_keeps_the_site_down_gives_one_message() {
    for (stays_down, rule) in [(true, Rule::RouteErrors), (false, Rule::ReleaseFailed)] {
        let mut swarm = release_with_migration("crash", "migrate");
        swarm.fail_routes(&[SITE]);
        swarm.wait(50);
        if !stays_down {
            swarm.fail_routes(&[]);
        }
        swarm.wait(300);
        assert_eq!(swarm.recorded(), [(rule, true)]);
    }
}

/// Returns the fix of the only announced problem, once the site has failed for long enough.
fn fix_for_failing_site(swarm: &mut Swarm) -> String {
    swarm.wait(10);
    swarm.fail_routes(&[SITE]);
    swarm.wait(330);
    swarm.announced()[0].problem.fix.clone()
}

#[test]
fn a_rollback_and_its_advice_name_an_old_volume_a_closed_port_and_a_closed_route() {
    let mut swarm = Swarm::new();
    let mut first = with_volume(with_routes(&[SITE, "http://admin.example"], site("web:1")));
    first.endpoint = web(1).endpoint;
    swarm.release(first, false);
    swarm.wait(200);
    let mut second = site("web:2");
    let kind = MountKind::Volume {
        source: "new".to_owned(),
        options: Default::default(),
    };
    second.task.container.mounts.push(Mount::new(kind, "/new"));
    swarm.release(second, false);
    let fix = fix_for_failing_site(&mut swarm);
    assert!(fix.contains("`shoal stack rollback shop 1`"), "{fix}");
    for text in [fix, roll_back(&mut swarm, 1)] {
        for effect in [
            "the volume data again, which lacks what it has written to new",
            "publishes port 80 of shop_web again",
            "the route http://admin.example again",
        ] {
            assert!(text.contains(effect), "{text}");
        }
    }
}

#[test]
fn a_release_that_repeats_an_undone_one_is_blamed_itself() {
    let mut swarm = Swarm::new();
    swarm.release(site("web:1"), false);
    swarm.wait(200);
    for image in ["web:2", "web:1", "web:2"] {
        swarm.release(site(image), false);
        swarm.wait(30);
    }
    fix_for_failing_site(&mut swarm);
    swarm.assert_outage("after revision 4 of stack shop");
}

#[test]
fn the_advice_says_that_a_rollback_removes_a_route() {
    let mut swarm = Swarm::new();
    swarm.release(site("web:1"), false);
    swarm.wait(200);
    let mut spec = site("web:2");
    let routes = format!("{SITE}:80,http://new.example:80");
    spec.labels.insert("shoal.route".to_owned(), routes);
    swarm.release(spec, false);
    swarm.wait(20);
    let fix = fix_for_failing_site(&mut swarm);
    assert!(
        fix.contains("removes the route http://new.example from shop_web"),
        "{fix}"
    );
}

#[test]
fn a_site_goes_back_alone_if_a_rollback_would_downgrade_its_database() {
    let mut swarm = Swarm::new();
    for spec in [database("db", "db:1", 1), site("web:1")] {
        swarm.release(spec, false);
        swarm.wait(200);
    }
    release_all(&mut swarm, vec![database("db", "db:2", 1), site("web:2")]);
    swarm.wait(20);
    let fix = fix_for_failing_site(&mut swarm);
    assert!(fix.contains("starts a previous image of shop_db on data"), "{fix}");
    assert_eq!(fix.split('`').nth(1), Some("shoal service rollback shop_web"));
}

#[test]
fn a_rollback_names_the_services_with_data_or_routes_that_it_removes_or_brings_back() {
    let mut swarm = Swarm::new();
    for spec in [with_volume(site("web:1")), database("db", "db", 1)] {
        swarm.release(spec, false);
        swarm.wait(10);
    }
    let reference = "shop_web".to_owned();
    swarm.send(ControlRequest::RemoveService { reference });
    swarm.wait(10);
    let warnings = roll_back(&mut swarm, 1);
    for effect in [
        "removes shop_db",
        "starts shop_web again on data, which shop_db uses now",
        "gives shop_web the route",
    ] {
        assert!(warnings.contains(effect), "{warnings}");
    }
}

/// Releases two databases, and a site that switches from the first to the second.
fn switch_database(swarm: &mut Swarm) {
    let mut successor = in_stack("shop", "db17", service("db:17", 1));
    let kind = MountKind::Volume {
        source: "data17".to_owned(),
        options: Default::default(),
    };
    successor.task.container.mounts.push(Mount::new(kind, "/data"));
    let client = |image: &str, server: &str| labelled("depends-on", &format!("{server}:started"), site(image));
    for spec in [database("db", "db:15", 1), successor, client("web:1", "shop_db")] {
        swarm.release(spec, false);
        swarm.wait(200);
    }
    swarm.release(client("web:2", "shop_db17"), false);
}

#[test]
fn the_advice_says_that_a_site_would_return_to_its_old_database() {
    let mut swarm = Swarm::new();
    switch_database(&mut swarm);
    let fix = fix_for_failing_site(&mut swarm);
    assert!(
        fix.contains("use shop_db again, which lacks what it has written to shop_db17"),
        "{fix}"
    );
}

#[test]
fn the_advice_says_that_a_site_would_leave_a_database_outside_the_swarm() {
    let mut swarm = Swarm::new();
    for host in ["db", "db.example.com"] {
        swarm.wait(200);
        let mut spec = site("web:1");
        spec.task.container.env.push(format!("URL=postgres://{host}/shop"));
        swarm.release(spec, false);
    }
    let fix = fix_for_failing_site(&mut swarm);
    assert!(fix.contains("the address of an earlier server"), "{fix}");
    assert!(!fix.contains("db.example.com"), "{fix}");
}

#[test]
fn a_site_is_not_rolled_back_to_a_database_that_was_removed() {
    let mut swarm = Swarm::new();
    switch_database(&mut swarm);
    swarm.wait(5);
    let reference = "shop_db".to_owned();
    swarm.send(ControlRequest::RemoveService { reference });
    let fix = fix_for_failing_site(&mut swarm);
    assert!(fix.contains("no longer exists") && !fix.contains("rollback"), "{fix}");
}

#[test]
fn the_errors_from_before_a_rollback_are_not_blamed_on_another_change() {
    let mut swarm = Swarm::new();
    for image in ["web:1", "web:2"] {
        swarm.wait(200);
        swarm.release(site(image), false);
    }
    fix_for_failing_site(&mut swarm);
    roll_back(&mut swarm, 1);
    swarm.wait(60);
    let listed = swarm.list(ActorKind::Host, None);
    let cause = &listed[0].problem.cause;
    assert!(cause.contains("has just been rolled back"), "{cause}");
}

#[test]
fn a_rollback_after_which_a_site_fails_is_named() {
    let mut swarm = Swarm::new();
    for image in ["web:1", "web:2"] {
        swarm.release(site(image), false);
        swarm.wait(1000);
    }
    roll_back(&mut swarm, 1);
    swarm.wait(30);
    let fix = fix_for_failing_site(&mut swarm);
    assert!(
        fix.contains("To undo that rollback, run `shoal service rollback shop_web`"),
        "{fix}"
    );
}

#[test]
fn a_corrected_release_is_not_undone_while_the_reports_include_earlier_errors() {
    let mut swarm = Swarm::new();
    switch_database(&mut swarm);
    fix_for_failing_site(&mut swarm);
    swarm.release(labelled("depends-on", "shop_db17:started", site("web:3")), false);
    for (seconds, advises_rollback) in [(35, false), (250, true)] {
        swarm.wait(seconds);
        let listed = swarm.list(ActorKind::Host, None);
        let fix = &listed[0].problem.fix;
        assert_eq!(fix.contains("rollback"), advises_rollback, "{fix}");
    }
}

#[test]
fn an_image_that_fails_after_a_revert_may_have_met_converted_files() {
    let mut swarm = Swarm::new();
    swarm.release(database("db", "db:1", 1), true);
    swarm.wait(200);
    swarm.release(database("db", "crash:2", 1), true);
    swarm.wait(3);
    swarm.crashing_image = Some("db:1");
    swarm.wait(400);
    let announced = swarm.announced();
    let problem = &announced[0].problem;
    assert!(
        problem.cause.contains("may have converted the files in data"),
        "{announced:#?}"
    );
    assert!(!problem.fix.contains("rollback"), "{problem:?}");
}

#[test]
fn a_release_does_not_succeed_while_a_kept_task_keeps_exiting() {
    let mut swarm = Swarm::new();
    let mut spec = in_stack("shop", "web", service("web", 1));
    spec.task.restart.delay = Some(Duration::from_secs(40));
    swarm.release(spec.clone(), true);
    swarm.wait(30);
    swarm.crashing_image = Some("web");
    swarm.wait(50);
    spec.labels.insert("team".to_owned(), "sales".to_owned());
    swarm.release(spec, true);
    swarm.wait(600);
    let revisions = swarm.host.plane.tables().stack_revisions("shop");
    assert!(revisions[1].failure.is_some(), "{revisions:#?}");
}

#[test]
fn no_rollback_is_advised_that_removes_a_dependency() {
    let mut swarm = Swarm::new();
    let services = |image: &str| {
        let client = labelled("depends-on", "shop_api:started", site(image));
        vec![in_stack("shop", "api", service("api", 1)), client]
    };
    release_all(&mut swarm, services("web:1"));
    swarm.wait(200);
    let reference = "shop_api".to_owned();
    swarm.send(ControlRequest::RemoveService { reference });
    swarm.wait(10);
    release_all(&mut swarm, services("web:2"));
    let fix = fix_for_failing_site(&mut swarm);
    assert!(fix.contains("that would remove shop_api"), "{fix}");
    assert!(!fix.contains("`shoal stack rollback"), "{fix}");
}

#[test]
fn a_release_warns_if_it_replaces_a_volume() {
    let mut swarm = Swarm::new();
    for image in ["db:1", "db:2"] {
        let warnings = release_all(&mut swarm, vec![database("db", image, 1)]);
        assert!(!warnings.contains("in place of"), "{warnings}");
        swarm.wait(20);
    }
    let mut renamed = database("db", "db:2", 1);
    renamed.task.container.mounts[0].kind = MountKind::Volume {
        source: "pgdata".to_owned(),
        options: Default::default(),
    };
    let warning = release_all(&mut swarm, vec![renamed]);
    assert!(
        warning.contains("gets the volume pgdata at /data in place of data"),
        "{warning}"
    );
}

#[test]
fn a_release_warns_if_it_mounts_a_volume_elsewhere() {
    let mut swarm = Swarm::new();
    let mut spec = database("db", "db:1", 1);
    release_all(&mut swarm, vec![spec.clone()]);
    swarm.wait(20);
    spec.task.container.mounts[0].target = "/var/data".to_owned();
    let warning = release_all(&mut swarm, vec![spec]);
    assert!(warning.contains("data at /var/data in place of /data"), "{warning}");
}

#[test]
fn a_release_that_moves_postgresql_out_of_its_volume_is_announced_and_its_repair_is_not() {
    let mut swarm = Swarm::new();
    for (directory, has_moved) in [("/data/db", false), ("/srv/db", true), ("/data/db", false)] {
        let mut spec = database("db", "db:1", 1);
        spec.task.container.env.push(format!("PGDATA={directory}"));
        let warnings = release_all(&mut swarm, vec![spec]);
        assert_eq!(warnings.contains("is in no volume"), has_moved, "{warnings}");
        swarm.wait(20);
    }
    let mut records = swarm.records(true);
    records.retain(|record| record.problem.title.contains("no longer has its earlier data"));
    assert_eq!(records.len(), 1, "{records:#?}");
}

#[test]
fn an_update_that_moves_postgresql_out_of_its_volume_is_announced() {
    let mut swarm = Swarm::new();
    let mut spec = with_volume(service("web", 1));
    spec.task.container.env = vec!["PGDATA=/data/db".to_owned()];
    swarm.create(spec);
    edit_web(&mut swarm, |spec| {
        spec.task.container.env = vec!["PGDATA=/srv/db".to_owned()]
    });
    swarm.wait(60);
    let mut records = swarm.records(true);
    records.retain(|record| record.problem.title.contains("no longer has its earlier data"));
    assert_eq!(records.len(), 1, "{records:#?}");
    assert!(records[0].problem.fix.contains("`shoal service rollback web`"));
}

#[test]
fn a_release_warns_if_it_takes_a_volume_away() {
    let mut swarm = Swarm::new();
    let writer = database("db", "db:1", 1);
    let mut reader = writer.clone();
    reader.task.container.mounts[0].read_only = true;
    for spec in [&writer, &reader, &writer] {
        let warnings = release_all(&mut swarm, vec![spec.clone()]);
        assert!(!warnings.contains("no longer gets"), "{warnings}");
        swarm.wait(20);
    }
    let mut without_volume = writer;
    without_volume.task.container.mounts.clear();
    let warnings = release_all(&mut swarm, vec![without_volume]);
    assert!(
        warnings.contains("no longer gets the volume data at /data"),
        "{warnings}"
    );
}

#[test]
fn a_release_warns_if_a_route_leads_out_of_an_internal_network() {
    for (internal, has_route) in [(true, true), (true, false), (false, true)] {
        let mut swarm = Swarm::new();
        let spec = Box::new(NetworkSpec {
            name: "back".to_owned(),
            internal,
            ..NetworkSpec::default()
        });
        swarm.host.request(ControlRequest::CreateNetwork { spec }).unwrap();
        let mut web = site("web:1");
        web.labels.retain(|key, _| has_route || key != "shoal.route");
        web.task.networks = vec![NetworkAttachmentSpec {
            target: "back".to_owned(),
            aliases: Vec::new(),
            driver_options: Default::default(),
        }];
        let warnings = release_all(&mut swarm, vec![web]);
        assert_eq!(
            warnings.contains("only internal networks"),
            internal && has_route,
            "{warnings}"
        );
    }
}

#[test]
fn a_change_right_after_a_revert_does_not_hide_the_failed_release() {
    let mut swarm = Swarm::new();
    swarm.release(site("web:1"), true);
    swarm.wait(300);
    swarm.release(site("crash"), true);
    let is_reverted =
        |swarm: &Swarm| swarm.host.plane.tables().stack_revisions("shop")[1].state == RevisionState::Reverted;
    // The reports cause an evaluation each second, and the revert takes a few of these steps between two of them.
    for _ in 0..10_000 {
        if is_reverted(&swarm) {
            break;
        }
        swarm.host.now = swarm.host.now + Duration::from_millis(13);
        swarm.report(HealthReport::default());
        swarm.work(node(), SESSION);
        swarm.work(worker(), WORKER_SESSION);
        swarm.host.input(Input::Tick);
    }
    assert!(is_reverted(&swarm));
    assert_eq!(swarm.recorded(), []);
    let stored = swarm.host.plane.tables().service_named("shop_web").unwrap();
    let spec = ServiceSpec {
        mode: web(3).mode,
        ..stored.spec.clone()
    };
    swarm.send(ControlRequest::UpdateService {
        service: stored.id,
        version: stored.meta.version,
        spec: Box::new(spec),
        rollback: Rollback::No,
    });
    swarm.wait(30);
    assert_eq!(swarm.recorded(), [(Rule::ReleaseFailed, true)]);
    swarm.wait(600);
    assert_eq!(swarm.recorded(), [(Rule::ReleaseFailed, false)]);
}

#[test]
fn the_advice_to_undo_a_rotation_also_asks_to_correct_the_secret() {
    let kind = SecretOrConfigKind::Secret;
    for (new_content, is_rotated) in [("new", true), ("old", false)] {
        let mut swarm = Swarm::new();
        for (image, content) in [("web:1", "old"), ("crash", new_content)] {
            swarm.wait(300);
            let mut web = in_stack("shop", "web", service(image, 1));
            let reference = secrets::reference(kind, SecretOrConfigId::from_random(0), "key", "key");
            web.task.container.secrets_and_configs = vec![reference];
            let mut secret = secrets::spec("key", content.as_bytes());
            secret.labels = labels("com.docker.stack.namespace=shop");
            let specs = StackSpecs {
                secrets_and_configs: vec![(kind, secret)],
                services: vec![(web, Vec::new())],
                ..StackSpecs::default()
            };
            warnings_of(&mut swarm, ReleaseTarget::Specs(specs));
        }
        expect(&mut swarm, "This began after revision 2", "shoal stack rollback shop 1");
        let fix = &swarm.announced()[0].problem.fix;
        assert_eq!(fix.contains("new content of secret key"), is_rotated, "{fix}");
    }
}

#[test]
fn the_advice_to_restart_a_server_warns_if_it_has_no_volume() {
    for has_volume in [false, true] {
        let mut swarm = Swarm::new();
        let mut cache = in_stack("shop", "redis", service("redis", 1));
        if has_volume {
            cache = with_volume(cache);
        }
        release_all(&mut swarm, vec![site("web:1"), cache]);
        swarm.wait(1000);
        swarm.fail_routes(&[SITE]);
        swarm.wait(100);
        let fix = &swarm.announced()[0].problem.fix;
        assert!(fix.contains("`shoal service update --force shop_redis`"), "{fix}");
        assert_eq!(fix.contains("loses any data"), !has_volume, "{fix}");
    }
}

#[test]
fn a_volume_that_is_renamed_for_its_new_device_is_no_loss_of_data() {
    for (first_image, events) in [("error-device", 0), ("crash", 1), ("db", 1)] {
        let mut swarm = Swarm::new();
        for (image, device) in [(first_image, "sdb"), ("db", "sdc")] {
            let mut options = VolumeOptions::default();
            options
                .driver_options
                .insert("device".to_owned(), format!("/dev/{device}"));
            let source = device.to_owned();
            let mut spec = in_stack("shop", "db", service(image, 1));
            spec.task.container.mounts = vec![Mount::new(MountKind::Volume { source, options }, "/data")];
            swarm.release(spec, false);
            swarm.wait(300);
        }
        let mut records = swarm.records(true);
        records.retain(|record| record.problem.title.contains("its earlier data"));
        assert_eq!(records.len(), events, "{first_image}");
    }
}

#[test]
fn a_service_that_a_reverted_release_has_broken_gets_no_message_of_its_own() {
    let mut swarm = Swarm::new();
    let mut mailer = in_stack("shop", "mailer", service("mailer", 1));
    mailer.task.restart.delay = Some(Duration::from_secs(5));
    swarm.release(mailer, true);
    swarm.wait(30);
    swarm.release(in_stack("shop", "cache", service("redis:1", 1)), true);
    swarm.wait(1000);
    let policy = ReleasePolicy {
        is_atomic: true,
        monitor: Duration::from_secs(30),
        ..ReleasePolicy::default()
    };
    swarm.release_with(in_stack("shop", "cache", service("redis:2", 1)), policy);
    swarm.crashing_image = Some("mailer");
    let is_reverted = |swarm: &Swarm| {
        let mut revisions = swarm.host.plane.tables().stack_revisions("shop");
        revisions.pop().unwrap().state == RevisionState::Reverted
    };
    for _ in 0..300 {
        if !is_reverted(&swarm) {
            swarm.wait(1);
        }
    }
    swarm.crashing_image = None;
    swarm.wait(200);
    assert_eq!(swarm.recorded(), [(Rule::ReleaseFailed, true)]);
    let cause = &swarm.announced()[0].problem.cause;
    assert!(cause.contains("shop_cache: changed image"), "{cause}");
}

#[test]
fn a_site_s_message_stands_for_the_database_whose_release_it_blames() {
    for image in ["crash", "hang", "warms-up"] {
        let mut swarm = Swarm::new();
        swarm.set_label("shoal.alert-delay", "30s").unwrap();
        for spec in [database("db", "db:1", 1), site("web:1")] {
            swarm.release(spec, true);
            swarm.wait(1000);
        }
        swarm.release(database("db", image, 1), true);
        for _ in 0..180 {
            swarm.wait(5);
            let is_reverted = task(&swarm, "shop_db").spec.container.image == "db:1";
            swarm.fail_routes(if is_reverted { &[] } else { &[SITE] });
        }
        let mut records = swarm.records(false);
        records.retain(|record| record.problem.caused_by.is_none() && record.problem.severity > Severity::Info);
        assert_eq!(records.len(), 1, "{image}: {records:#?}");
    }
}

#[test]
fn a_worker_that_keeps_exiting_after_the_revert_gives_one_message_that_names_the_release() {
    let mut swarm = Swarm::new();
    let mut mailer = in_stack("shop", "mailer", service("mailer", 1));
    mailer.task.restart.delay = Some(Duration::from_secs(5));
    for spec in [mailer, site("web:1")] {
        swarm.release(spec, true);
        swarm.wait(1000);
    }
    let policy = ReleasePolicy {
        is_atomic: true,
        monitor: Duration::from_secs(30),
        ..ReleasePolicy::default()
    };
    swarm.release_with(site("web:2"), policy);
    swarm.crashing_image = Some("mailer");
    swarm.wait(400);
    assert_eq!(swarm.recorded(), [(Rule::CrashLoop, true)]);
    let cause = &swarm.announced()[0].problem.cause;
    assert!(
        cause.contains("revision 3") && cause.contains("may remain in a queue"),
        "{cause}"
    );
}

#[test]
fn a_database_that_fails_after_its_revert_gets_its_own_message() {
    let mut swarm = Swarm::new();
    swarm.set_label("shoal.alert-delay", "30s").unwrap();
    for spec in [database("db", "db:1", 1), site("web:1")] {
        swarm.release(spec, true);
        swarm.wait(1000);
    }
    let policy = ReleasePolicy {
        is_atomic: true,
        timeout: Some(Duration::from_secs(50)),
        ..ReleasePolicy::default()
    };
    swarm.release_with(database("db", "warms-up", 1), policy);
    swarm.wait(5);
    swarm.fail_routes(&[SITE]);
    swarm.wait(70);
    assert_eq!(task(&swarm, "shop_db").spec.container.image, "db:1");
    swarm.crashing_image = Some("db:1");
    swarm.wait(200);
    let records = swarm.announced();
    assert!(
        records.iter().any(|record| record.problem.subject.name == "shop_db"),
        "{records:#?}"
    );
}
