//! A maintenance or a release that merely precedes an outage neither excuses nor explains it.

use std::time::Duration;

use shoal_manager_core::Input;
use shoal_proto::model::{
    ActorKind, ControlRequest, FailingRoute, FailureSummary, FillingDisk, HealthReport, Mount, MountKind, NetworkSpec,
    NodePressure, RestartCondition, Rule, ServiceSpec, Severity, TaskReport, TaskState, TaskStatus,
};

use super::super::host::{SESSION, node};
use super::causes::expect;
use super::surroundings::attached;
use super::{SITE, Swarm, WORKER_SESSION, in_stack, on_manager, on_worker, service, shop, with_routes, worker};

fn site(image: &str, replicas: u64) -> ServiceSpec {
    with_routes(&[SITE], in_stack("shop", "web", service(image, replicas)))
}

/// Reports errors in the last three minutes, which may be over.
fn report_rate(swarm: &mut Swarm) {
    swarm.report(HealthReport {
        failing_routes: vec![FailingRoute {
            service: "shop_web".to_owned(),
            url: SITE.to_owned(),
            error_percent: 30,
            is_down: false,
            is_ongoing: false,
            connect_fault: None,
            failures: FailureSummary::default(),
        }],
        ..HealthReport::default()
    });
}

#[test]
fn a_warning_becomes_critical_only_if_the_errors_grow_at_most_proxies() {
    let mut swarm = shop();
    let severity = |swarm: &Swarm| swarm.announced()[0].problem.severity;
    report_rate(&mut swarm);
    swarm.wait(330);
    swarm.fail_routes(&[SITE]);
    swarm.wait(120);
    assert_eq!(severity(&swarm), Severity::Warning);
    swarm.report(HealthReport::default());
    swarm.wait(120);
    assert_eq!(severity(&swarm), Severity::Critical);
}

#[test]
fn a_hang_after_a_maintenance_is_not_excused() {
    let mut swarm = shop();
    swarm.set_maintenance(true);
    swarm.wait(30);
    swarm.set_maintenance(false);
    swarm.wait(35);
    report_rate(&mut swarm);
    swarm.wait(10);
    let listed = format!("{:?}", swarm.list(ActorKind::Host, None));
    assert!(listed.contains(SITE) && !listed.contains("maintenance"), "{listed}");
    swarm.fail_routes(&[SITE]);
    swarm.wait(90);
    swarm.assert_outage(SITE);
}

#[test]
fn the_error_rate_that_a_maintenance_leaves_is_excused() {
    let mut swarm = shop();
    swarm.set_maintenance(true);
    report_rate(&mut swarm);
    swarm.wait(300);
    swarm.set_maintenance(false);
    swarm.wait(190);
    assert!(swarm.announced().is_empty(), "{:#?}", swarm.announced());
}

#[test]
fn crashes_that_go_on_after_a_maintenance_are_not_excused() {
    let mut swarm = Swarm::new();
    swarm.create(on_worker(in_stack("shop", "db", service("db", 1))));
    swarm.set_maintenance(true);
    swarm.wait(5);
    swarm.set_maintenance(false);
    swarm.wait(90);
    swarm.create(on_manager(site("crash", 1)));
    swarm.wait(100);
    swarm.assert_outage("shop_web");
}

#[test]
fn maintenance_does_not_excuse_a_site_without_replicas() {
    let mut swarm = Swarm::new();
    swarm.create(on_worker(in_stack("shop", "db", service("db", 1))));
    swarm.create(site("web", 0));
    swarm.set_maintenance(true);
    swarm.fail_routes(&[SITE]);
    swarm.wait(100);
    swarm.assert_outage("has 0 replicas");
}

#[test]
fn a_site_is_not_listed_under_a_service_on_another_network() {
    for (network_of_site, messages) in [("back", 1), ("front", 2)] {
        let mut swarm = Swarm::new();
        for name in ["back", "front"] {
            let spec = Box::new(NetworkSpec {
                name: name.to_owned(),
                ..NetworkSpec::default()
            });
            swarm.host.request(ControlRequest::CreateNetwork { spec }).unwrap();
        }
        let on_network = |network: &str, spec: ServiceSpec| {
            let mut spec = attached("alias", spec);
            spec.task.networks[0].target = network.to_owned();
            spec
        };
        swarm.create(on_network(network_of_site, site("web", 1)));
        swarm.create(on_network("back", in_stack("shop", "db", service("db", 1))));
        swarm.wait(1000);
        swarm.crashing_image = Some("db");
        swarm.fail_routes(&[SITE]);
        swarm.wait(400);
        assert_eq!(swarm.announced().len(), messages, "{:#?}", swarm.announced());
    }
}

#[test]
fn maintenance_does_not_excuse_a_site_that_had_left_the_node() {
    let mut swarm = Swarm::new();
    for spec in [on_worker(site("web", 1)), on_manager(site("web", 1))] {
        swarm.release(spec, false);
        swarm.wait(80);
    }
    swarm.set_maintenance(true);
    swarm.fail_routes(&[SITE]);
    swarm.wait(100);
    swarm.assert_outage(SITE);
}

#[test]
fn releases_after_which_the_site_has_served_are_not_blamed() {
    let mut swarm = Swarm::new();
    for image in ["app:1", "app:2"] {
        for spec in [site(image, 1), in_stack("shop", "db", service(image, 1))] {
            swarm.release(spec, false);
            swarm.wait(30);
        }
    }
    swarm.wait(360);
    swarm.fail_routes(&[SITE]);
    expect(&mut swarm, "visitor gives up", "shoal service logs --tail 20 shop_web");
    let problem = &swarm.announced()[0].problem;
    assert!(!problem.cause.contains("revision"), "{problem:?}");
    assert!(
        problem.fix.find("--force") < problem.fix.find("rollback"),
        "{problem:?}"
    );
}

#[test]
fn the_delay_of_a_warning_does_not_clear_a_release() {
    let mut swarm = Swarm::new();
    for image in ["web:1", "web:2"] {
        swarm.release(site(image, 1), false);
        swarm.wait(100);
    }
    report_rate(&mut swarm);
    expect(&mut swarm, "revision 2 of stack shop", "shoal stack rollback shop 1");
}

#[test]
fn the_release_that_repaired_a_site_is_not_blamed_for_later_errors() {
    let mut swarm = Swarm::new();
    swarm.set_label("shoal.alert-delay", "30s").unwrap();
    for image in ["web:1", "web:broken"] {
        swarm.wait(200);
        swarm.release(site(image, 1), false);
    }
    swarm.wait(10);
    swarm.fail_routes(&[SITE]);
    swarm.wait(200);
    swarm.release(site("web:repaired", 1), false);
    swarm.wait(10);
    swarm.fail_routes(&[]);
    swarm.report(HealthReport::default());
    swarm.wait(60);
    assert_eq!(swarm.recorded(), [(Rule::RouteErrors, false)]);
    swarm.fail_routes(&[SITE]);
    swarm.wait(40);
    swarm.assert_outage(SITE);
    let problem = &swarm.announced()[0].problem;
    assert!(!problem.fix.contains("rollback"), "{problem:?}");
}

#[test]
fn the_errors_that_a_lost_node_leaves_are_not_blamed_on_a_release() {
    let mut swarm = Swarm::new();
    swarm.create(on_worker(in_stack("shop", "db", service("db", 1))));
    for image in ["web:1", "web:2"] {
        swarm.release(on_manager(site(image, 1)), false);
        swarm.wait(200);
    }
    swarm.is_worker_up = false;
    swarm.fail_routes(&[SITE]);
    swarm.wait(100);
    swarm.revive_worker();
    swarm.wait(17);
    let listed = format!("{:?}", swarm.list(ActorKind::Host, None));
    assert!(
        listed.contains("RouteErrors") && !listed.contains("rollback"),
        "{listed}"
    );
}

/// Makes the running task on the manager fail, and waits for its replacement.
fn exit_once(swarm: &mut Swarm) {
    let tasks = swarm.host.plane.tables().node_tasks(node());
    let mut reports = Vec::new();
    for task in tasks.filter(|task| task.status.state == TaskState::Running) {
        reports.push(TaskReport {
            task: task.id,
            status: TaskStatus {
                ran_from: Some(task.status.timestamp),
                ..TaskStatus::new(TaskState::Failed, "", swarm.host.now)
            },
        });
    }
    assert_eq!(reports.len(), 1);
    swarm.host.input(Input::Reports {
        node: node(),
        session: SESSION,
        reports,
    });
    swarm.wait(30);
}

#[test]
fn the_exits_of_an_ended_incident_do_not_complete_a_crash_loop() {
    let mut swarm = Swarm::new();
    swarm.set_label("shoal.alert-delay", "30s").unwrap();
    let mut spec = on_manager(service("web", 1));
    spec.task.restart.delay = Some(Duration::from_secs(1));
    swarm.create(spec);
    let count_loops = |swarm: &Swarm| {
        let recorded = swarm.recorded();
        recorded.iter().filter(|(rule, _)| *rule == Rule::CrashLoop).count()
    };
    for _ in 0..4 {
        exit_once(&mut swarm);
    }
    swarm.wait(200);
    assert_eq!(count_loops(&swarm), 1);
    assert!(swarm.announced().is_empty(), "{:#?}", swarm.announced());
    for expected in [1, 1, 1, 2] {
        exit_once(&mut swarm);
        assert_eq!(count_loops(&swarm), expected);
    }
}

#[test]
fn a_site_that_fails_again_while_its_node_is_recovering_gets_its_own_message() {
    let mut swarm = shop();
    swarm.is_worker_up = false;
    swarm.wait(20);
    swarm.fail_routes(&[SITE]);
    swarm.wait(100);
    swarm.assert_outage("Node two is down");
    swarm.revive_worker();
    swarm.report(Default::default());
    swarm.fail_routes(&[]);
    swarm.wait(70);
    swarm.fail_routes(&[SITE]);
    swarm.wait(100);
    let rules: Vec<Rule> = swarm.announced().iter().map(|record| record.problem.rule).collect();
    assert_eq!(rules, [Rule::NodeDown, Rule::RouteErrors]);
}

#[test]
fn the_full_disk_of_another_service_hides_no_outage() {
    for (full_path, messages) in [("/srv", 2), ("/var/lib/shoal", 1)] {
        let mut swarm = shop();
        let mut files = on_worker(in_stack("blog", "files", service("files", 1)));
        let kind = MountKind::Bind {
            source: "/srv/files".to_owned(),
            options: Default::default(),
        };
        files.task.container.mounts.push(Mount::new(kind, "/data"));
        swarm.create(files);
        swarm.host.input(Input::Shortage {
            node: worker(),
            session: WORKER_SESSION,
            shortage: NodePressure {
                disk_space: true,
                ..NodePressure::default()
            },
        });
        swarm.report(HealthReport {
            filling_disks: vec![FillingDisk {
                path: full_path.to_owned(),
                used_percent: 100,
                hours_left: None,
            }],
            ..HealthReport::default()
        });
        swarm.fail_routes(&[SITE]);
        swarm.wait(100);
        assert_eq!(swarm.announced().len(), messages, "{full_path}");
    }
}

#[test]
fn a_site_that_stays_down_after_its_node_has_returned_gets_its_own_message() {
    let mut swarm = shop();
    swarm.is_worker_up = false;
    swarm.wait(20);
    swarm.fail_routes(&[SITE]);
    swarm.wait(100);
    swarm.revive_worker();
    swarm.report(HealthReport::default());
    swarm.fail_routes(&[SITE]);
    swarm.wait(120);
    swarm.assert_outage("Node two is down");
    swarm.wait(120);
    assert_eq!(swarm.announced().len(), 2);
}

#[test]
fn the_error_rate_that_a_removed_node_leaves_gets_no_message() {
    let report_rate = |swarm: &mut Swarm| {
        let route = FailingRoute {
            service: "shop_web".to_owned(),
            url: SITE.to_owned(),
            error_percent: 91,
            is_down: false,
            is_ongoing: false,
            connect_fault: None,
            failures: FailureSummary::default(),
        };
        swarm.host.input(Input::Health {
            node: node(),
            session: SESSION,
            report: Box::new(HealthReport {
                failing_routes: vec![route],
                ..HealthReport::default()
            }),
        });
    };
    let mut swarm = shop();
    swarm.is_worker_up = false;
    swarm.wait(20);
    swarm.fail_routes(&[SITE]);
    swarm.wait(400);
    swarm.assert_outage("Node two is down");
    report_rate(&mut swarm);
    swarm.send(ControlRequest::RemoveService {
        reference: "shop_db".to_owned(),
    });
    swarm.send(ControlRequest::RemoveNode {
        reference: "two".to_owned(),
        force: true,
    });
    swarm.wait(60);
    assert!(swarm.announced().is_empty(), "{:#?}", swarm.announced());
}

#[test]
fn a_worker_that_exits_after_its_restarts_were_turned_off_is_announced() {
    for (seconds, messages) in [(20, 0), (200, 1)] {
        let mut swarm = Swarm::new();
        swarm.create(on_manager(service("worker", 1)));
        swarm.wait(30);
        super::advice::edit_web(&mut swarm, |spec| spec.task.restart.condition = RestartCondition::None);
        swarm.wait(seconds);
        let task = super::waits::task(&swarm, "web").id;
        let status = TaskStatus::new(TaskState::Complete, "", swarm.host.now);
        swarm.host.input(Input::Reports {
            node: node(),
            session: SESSION,
            reports: vec![TaskReport { task, status }],
        });
        swarm.wait(100);
        assert_eq!(swarm.announced().len(), messages, "{:#?}", swarm.announced());
    }
}

#[test]
fn a_server_that_exits_with_0_is_announced_and_a_migration_is_not() {
    for (seconds, messages) in [(100, 0), (1900, 1)] {
        let mut swarm = Swarm::new();
        let mut spec = on_manager(service("worker", 1));
        spec.task.restart.condition = RestartCondition::OnFailure;
        swarm.create(spec);
        swarm.wait(seconds);
        let task = swarm.host.plane.tables().tasks().next().unwrap().id;
        let status = TaskStatus::new(TaskState::Complete, "", swarm.host.now);
        swarm.host.input(Input::Reports {
            node: node(),
            session: SESSION,
            reports: vec![TaskReport { task, status }],
        });
        swarm.wait(100);
        assert_eq!(swarm.announced().len(), messages, "{:#?}", swarm.announced());
    }
}
