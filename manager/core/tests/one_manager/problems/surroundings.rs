//! Incidents whose cause lies outside the failing service.

use std::time::Duration;

use rcgen::{CertificateParams, KeyPair, date_time_ymd};
use shoal_manager_core::Input;
use shoal_manager_core::problems::without_leader;
use shoal_proto::model::{
    ActorKind, Availability, ConnectFault, ControlRequest, DiskFault, EndpointMode, FailingRoute, FailureSummary,
    HealthReport, IpamConfig, Mount, MountKind, NetworkAttachmentSpec, NetworkSpec, NodeId, PathFaults, ProbeFault,
    ProbeFinding, ReleasePolicy, RestartCondition, Rollback, Rule, SecretOrConfigKind, ServiceMode, ServiceSpec,
    UpdateOrder,
};

use super::advice::probed;
use super::causes::{expect, labelled};
use super::incidents::with_volume;
use super::{SITE, Swarm, WORKER_SESSION, in_stack, on_worker, service, shop, with_routes, worker};
use crate::changes::{change, update};
use crate::host::{SESSION, get, node};
use crate::secrets::reference;
use crate::supplied_certificates::put;

pub(super) fn attached(alias: &str, mut spec: ServiceSpec) -> ServiceSpec {
    spec.task.networks = vec![NetworkAttachmentSpec {
        target: "net".to_owned(),
        aliases: vec![alias.to_owned()],
        driver_options: Default::default(),
    }];
    spec
}

/// Runs the database with the alias `pg`, and a site that connects to `host`.
fn site_with(database: ServiceSpec, host: &str) -> Swarm {
    let mut swarm = Swarm::new();
    let spec = Box::new(NetworkSpec {
        name: "net".to_owned(),
        ..NetworkSpec::default()
    });
    swarm.host.request(ControlRequest::CreateNetwork { spec }).unwrap();
    swarm.create(attached("pg", database));
    let mut site = with_routes(&[SITE], in_stack("shop", "site", service("web", 1)));
    site.task
        .container
        .env
        .push(format!("URL=postgres://app:pass/word@{host}:5432/app"));
    swarm.create(attached("site", site));
    swarm
}

#[test]
fn a_site_is_listed_only_under_the_database_that_it_names() {
    let mut swarm = site_with(in_stack("data", "db", service("error-killed", 1)), "data_db");
    swarm.create(attached("other", in_stack("another", "db", service("error-killed", 1))));
    for is_reported in [false, true] {
        if is_reported {
            swarm.fail_routes(&[SITE]);
        }
        swarm.wait(70);
        let mut views = swarm.list(ActorKind::Host, None);
        views.retain(|view| view.affected.iter().any(|subject| subject.name == SITE));
        let names: Vec<&str> = views.iter().map(|view| view.problem.subject.name.as_str()).collect();
        assert_eq!(names, ["data_db"]);
    }
}

#[test]
fn a_database_in_another_stack_is_scaled_to_zero_and_removed() {
    for host in ["data_db", "pg"] {
        let mut swarm = site_with(in_stack("data", "db", service("db", 0)), host);
        swarm.fail_routes(&[SITE]);
        expect(&mut swarm, "data_db has 0 replicas", "shoal service scale data_db=1");
        let reference = "data_db".to_owned();
        swarm.send(ControlRequest::RemoveService { reference });
        expect(&mut swarm, "Its settings name ", "shoal up");
        if host == "pg" {
            expect(&mut swarm, "in the variable URL.", "shoal up");
        }
    }
}

#[test]
fn a_database_leaves_the_network() {
    let mut swarm = site_with(service("db", 1), "pg");
    change(&mut swarm.host, |spec| spec.task.networks.clear());
    swarm.wait(30);
    swarm.fail_routes(&[SITE]);
    expect(&mut swarm, "web has left the network", "shoal service rollback web");
}

#[test]
fn a_site_leaves_the_network() {
    let mut swarm = site_with(in_stack("data", "db", service("db", 1)), "pg");
    swarm.create(attached("www", with_routes(&[super::OTHER_SITE], service("web", 1))));
    let mut stored = get(&mut swarm.host).service;
    stored.spec.task.networks.clear();
    let request = update(&mut swarm.host, stored.spec, stored.meta.version);
    swarm.send(request);
    swarm.wait(30);
    swarm.fail_routes(&[super::OTHER_SITE]);
    expect(&mut swarm, "left network net", "shoal service rollback web");
}

#[test]
fn a_database_outside_the_stack_is_updated() {
    let mut swarm = site_with(service("db", 1), "pg");
    change(&mut swarm.host, |spec| {
        spec.task.container.env.push("KEY=new".to_owned())
    });
    swarm.wait(30);
    swarm.fail_routes(&[SITE]);
    expect(&mut swarm, "web, which was updated", "shoal service rollback web");
}

#[test]
fn a_service_of_the_stack_is_removed() {
    let mut swarm = Swarm::new();
    swarm.release(in_stack("shop", "db", service("db", 1)), false);
    swarm.wait(30);
    swarm.release(with_routes(&[SITE], in_stack("shop", "web", service("web", 1))), false);
    swarm.wait(30);
    let reference = "shop_db".to_owned();
    swarm.send(ControlRequest::RemoveService { reference });
    swarm.wait(5);
    swarm.fail_routes(&[SITE]);
    expect(&mut swarm, "removed shop_db", "shoal stack rollback shop 2");
}

#[test]
fn the_node_with_the_data_loses_its_label() {
    let set_label = |swarm: &mut Swarm, key: &str| {
        let stored = swarm.host.plane.tables().node(worker()).unwrap();
        let version = stored.meta.version;
        let mut spec = stored.spec.clone();
        spec.labels.clear();
        spec.labels.insert(key.to_owned(), "yes".to_owned());
        swarm.send(ControlRequest::UpdateNode {
            node: worker(),
            version,
            spec,
        });
    };
    let mut swarm = Swarm::new();
    set_label(&mut swarm, "db");
    let mut spec = service("db", 1);
    spec.labels
        .insert("shoal.wait-for-volumes".to_owned(), "true".to_owned());
    spec.task.placement.constraints.push("node.labels.db==yes".to_owned());
    let kind = MountKind::Volume {
        source: "data".to_owned(),
        options: Default::default(),
    };
    spec.task.container.mounts.push(Mount::new(kind, "/data"));
    swarm.create(spec);
    set_label(&mut swarm, "other");
    expect(&mut swarm, "two", "shoal node update --label-add db=yes two");
    assert!(!swarm.announced()[0].problem.fix.contains("forget"));
}

#[test]
fn a_warning_about_errors_waits_despite_a_short_alert_delay() {
    let mut swarm = shop();
    swarm.set_label("shoal.alert-delay", "5s").unwrap();
    swarm.report(HealthReport {
        failing_routes: vec![FailingRoute {
            service: "shop_web".to_owned(),
            url: SITE.to_owned(),
            error_percent: 9,
            is_down: false,
            is_ongoing: false,
            connect_fault: None,
            failures: FailureSummary::default(),
        }],
        ..HealthReport::default()
    });
    swarm.wait(80);
    assert!(swarm.announced().is_empty());
    swarm.wait(45);
    assert_eq!(swarm.announced()[0].problem.rule, Rule::RouteErrors);
}

#[test]
fn errors_follow_a_default_of_the_swarm() {
    let mut swarm = shop();
    let cluster = swarm.host.plane.tables().cluster().unwrap();
    let version = cluster.meta.version;
    let mut spec = Box::new(cluster.spec.clone());
    spec.labels.insert("shoal.route.timeout".to_owned(), "1s".to_owned());
    swarm.send(ControlRequest::UpdateCluster {
        version,
        spec,
        rotation: Default::default(),
    });
    swarm.fail_routes(&[SITE]);
    expect(
        &mut swarm,
        "swarm's settings",
        "shoal swarm update --label-rm shoal.route.timeout",
    );
}

fn set_availability(swarm: &mut Swarm, node: NodeId, availability: Availability) {
    let stored = swarm.host.plane.tables().node(node).unwrap();
    let version = stored.meta.version;
    let mut spec = stored.spec.clone();
    spec.availability = availability;
    swarm.send(ControlRequest::UpdateNode { node, version, spec });
    swarm.wait(10);
}

#[test]
fn a_host_that_answers_no_probe_is_checked_before_its_daemon() {
    for (unreachable, first_step) in [
        (
            [worker()].into(),
            "From the console of two, check that it is on, that it has the address 10.0.0.2",
        ),
        ([].into(), "If the host is up, run `systemctl restart shoald`"),
    ] {
        let mut swarm = Swarm::new();
        swarm.is_worker_up = false;
        swarm.host.input(Input::PathFaults {
            node: node(),
            session: SESSION,
            faults: PathFaults {
                unreachable,
                ..PathFaults::default()
            },
        });
        swarm.wait(100);
        swarm.assert_outage("Node two is down");
        let fix = &swarm.announced()[0].problem.fix;
        assert!(fix.starts_with(first_step), "{fix}");
    }
}

#[test]
fn a_certificate_in_a_secret_is_blamed_only_just_after_its_expiry() {
    for (minutes_left, is_blamed) in [(-120, false), (5, true), (120, false)] {
        let mut swarm = Swarm::new();
        let mut params = CertificateParams::default();
        let expiry = swarm.host.now.0 / 1_000_000_000 + minutes_left * 60;
        params.not_after = date_time_ymd(1970, 1, 1) + Duration::from_secs(expiry.unsigned_abs());
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        put(&mut swarm.host, "client", &certificate.pem()).unwrap();
        let kind = SecretOrConfigKind::Secret;
        let id = swarm
            .host
            .plane
            .tables()
            .secret_or_config_named(kind, "client")
            .unwrap()
            .id;
        let mut spec = with_routes(&[SITE], service("web", 1));
        spec.task.container.secrets_and_configs = vec![reference(kind, id, "client", "client")];
        swarm.create(spec);
        swarm.wait(360);
        swarm.fail_routes(&[SITE]);
        swarm.wait(120);
        let cause = &swarm.announced()[0].problem.cause;
        assert_eq!(cause.contains("secret client of web expired"), is_blamed, "{cause}");
    }
}

#[test]
fn a_move_is_not_blamed_once_probes_have_passed_on_the_new_node() {
    let mut swarm = Swarm::new();
    set_availability(&mut swarm, node(), Availability::Pause);
    swarm.create(probed(service("web", 1)));
    set_availability(&mut swarm, node(), Availability::Active);
    set_availability(&mut swarm, worker(), Availability::Drain);
    swarm.wait(150);
    swarm.fail_routes(&[SITE]);
    expect(&mut swarm, "5xx status", "shoal service logs --tail 20 web");
}

#[test]
fn a_move_is_blamed_only_if_the_moved_task_fails_the_probe() {
    for is_moved_task_failing in [true, false] {
        let mut swarm = Swarm::new();
        swarm.create(probed(service("web", 2)));
        swarm.wait(600);
        let moved = swarm.host.plane.tables().node_tasks(worker()).next().unwrap().slot;
        set_availability(&mut swarm, worker(), Availability::Drain);
        let failing = if is_moved_task_failing { moved } else { 3 - moved };
        swarm.report(HealthReport {
            route_probes: vec![ProbeFinding {
                url: SITE.to_owned(),
                task: format!("web.{failing}"),
                fault: ProbeFault::Status(500),
                is_late: false,
            }],
            ..HealthReport::default()
        });
        swarm.wait(120);
        let cause = &swarm.announced()[0].problem.cause;
        assert_eq!(cause.contains("moved from"), is_moved_task_failing, "{cause}");
    }
}

#[test]
fn errors_after_a_drain_name_the_move() {
    let moved = "after web.1 moved from two to one";
    let constrain = format!("shoal service update --constraint-add node.id=={} web", worker());
    for (delay, availability, cause, command) in [
        (0, Availability::Active, moved, constrain.as_str()),
        (0, Availability::Drain, moved, "shoal node ls"),
        (
            600,
            Availability::Active,
            "5xx status",
            "shoal service logs --tail 20 web",
        ),
    ] {
        let mut swarm = Swarm::new();
        set_availability(&mut swarm, node(), Availability::Pause);
        swarm.create(with_routes(&[SITE], service("web", 1)));
        set_availability(&mut swarm, node(), Availability::Active);
        set_availability(&mut swarm, worker(), Availability::Drain);
        set_availability(&mut swarm, worker(), availability);
        swarm.wait(delay);
        swarm.fail_routes(&[SITE]);
        expect(&mut swarm, cause, command);
    }
}

#[test]
fn errors_after_a_scale_name_the_empty_volumes() {
    let mut swarm = Swarm::new();
    swarm.create(with_volume(with_routes(&[SITE], service("web", 1))));
    swarm.wait(600);
    change(&mut swarm.host, |spec| {
        spec.mode = ServiceMode::Replicated { replicas: 3 }
    });
    swarm.wait(30);
    swarm.fail_routes(&[SITE]);
    expect(
        &mut swarm,
        "from 1 to 3 replicas. Each node has its own volume",
        "shoal service scale web=1",
    );
}

#[test]
fn a_lost_quorum_names_the_sites_on_other_managers() {
    let swarm = shop();
    let cause_on = |own| without_leader(swarm.host.plane.tables(), own, swarm.host.now).cause;
    assert!(cause_on(worker()).contains("are down if those hosts are"));
    assert!(!cause_on(node()).contains("These sites"));
}

#[test]
fn a_scale_is_not_blamed_for_earlier_exits() {
    let mut swarm = Swarm::new();
    swarm.create(service("crash", 1));
    swarm.wait(20);
    change(&mut swarm.host, |spec| {
        spec.mode = ServiceMode::Replicated { replicas: 2 }
    });
    swarm.wait(100);
    let views = swarm.list(ActorKind::Host, None);
    assert!(!views[0].problem.cause.contains("was scaled"), "{views:?}");
}

#[test]
fn errors_after_a_restart_name_an_unpinned_tag() {
    let mut swarm = Swarm::new();
    swarm.create(on_worker(with_routes(&[SITE], service("web:latest", 1))));
    swarm.wait(600);
    change(&mut swarm.host, |spec| spec.task.force_update += 1);
    swarm.wait(30);
    swarm.fail_routes(&[SITE]);
    expect(&mut swarm, "web:latest may name another image", "shoal image ls");
}

#[test]
fn no_second_writer_is_advised_after_a_scale_to_one() {
    let mut swarm = Swarm::new();
    swarm.create(with_volume(on_worker(with_routes(&[SITE], service("web", 2)))));
    swarm.wait(600);
    change(&mut swarm.host, |spec| {
        spec.mode = ServiceMode::Replicated { replicas: 1 }
    });
    swarm.wait(30);
    swarm.fail_routes(&[SITE]);
    expect(&mut swarm, "5xx status", "shoal service logs --tail 20 web");
}

fn with_small_network() -> Swarm {
    let mut swarm = Swarm::new();
    let spec = Box::new(NetworkSpec {
        name: "net".to_owned(),
        ipam: vec![IpamConfig {
            subnet: "10.9.0.0/28".parse().unwrap(),
            range: None,
            gateway: None,
        }],
        ..NetworkSpec::default()
    });
    swarm.host.request(ControlRequest::CreateNetwork { spec }).unwrap();
    swarm
}

#[test]
fn a_release_that_times_out_on_a_full_network_says_so() {
    let mut swarm = with_small_network();
    let policy = ReleasePolicy {
        is_atomic: true,
        timeout: Some(Duration::from_secs(20)),
        ..ReleasePolicy::default()
    };
    swarm.release_with(attached("web", in_stack("shop", "web", service("web", 20))), policy);
    expect(&mut swarm, "had no free address", "shoal up");
}

#[test]
fn a_full_network_is_one_message_that_names_the_scaling() {
    let mut swarm = with_small_network();
    swarm.create(attached("web", service("web", 2)));
    change(&mut swarm.host, |spec| spec.mode = service("web", 20).mode);
    swarm.wait(10);
    let mut victim = attached("db", service("db", 1));
    "db".clone_into(&mut victim.name);
    swarm.create(victim);
    expect(&mut swarm, "web was scaled from 2 to 20", "shoal service scale web=2");

    let mut stored = get(&mut swarm.host).service;
    stored.spec.mode = service("web", 2).mode;
    let request = update(&mut swarm.host, stored.spec, stored.meta.version);
    swarm.send(request);
    swarm.wait(400);
    assert_eq!(swarm.announced(), []);
}

#[test]
fn a_site_is_restarted_after_its_backend_was_created_again() {
    let mut swarm = Swarm::new();
    let backend = in_stack("shop", "api", service("api", 1));
    swarm.release(backend.clone(), false);
    swarm.release(with_routes(&[SITE], in_stack("shop", "web", service("web", 1))), false);
    swarm.wait(1000);
    let reference = "shop_api".to_owned();
    swarm.send(ControlRequest::RemoveService { reference });
    swarm.wait(10);
    swarm.release(backend, false);
    swarm.wait(10);
    swarm.fail_routes(&[SITE]);
    expect(
        &mut swarm,
        "shop_api was created again",
        "shoal service update --force shop_web",
    );
    let fix = &swarm.announced()[0].problem.fix;
    assert!(!fix.contains("rollback"), "{fix}");
}

#[test]
fn a_site_is_restarted_after_a_release_of_a_backend_without_a_virtual_ip() {
    for mode in [EndpointMode::DnsRoundRobin, EndpointMode::default()] {
        let backend = |image| {
            let mut spec = in_stack("shop", "api", service(image, 1));
            spec.endpoint.mode = mode;
            spec
        };
        let mut swarm = Swarm::new();
        swarm.release(backend("api:1"), false);
        swarm.release(with_routes(&[SITE], in_stack("shop", "web", service("web", 1))), false);
        swarm.wait(1000);
        swarm.release(backend("api:2"), false);
        swarm.wait(20);
        swarm.fail_routes(&[SITE]);
        swarm.wait(200);
        let fix = &swarm.announced()[0].problem.fix;
        let begins_with_restart = fix.split('`').nth(1) == Some("shoal service update --force shop_web");
        assert_eq!(begins_with_restart, mode == EndpointMode::DnsRoundRobin, "{fix}");
        assert!(fix.contains("shoal stack rollback"), "{fix}");
    }
}

/// Returns a swarm with a site, its database and `client`, which uses that database too.
fn with_second_client(mut client: ServiceSpec) -> Swarm {
    let mut swarm = site_with(in_stack("shop", "db", service("db", 1)), "pg");
    swarm.wait(1000);
    client.task.container.env.push("DATABASE_HOST=pg".to_owned());
    swarm.create(client);
    swarm
}

#[test]
fn errors_name_another_client_of_the_database_that_was_scaled_up() {
    let mut swarm = with_second_client(in_stack("shop", "worker", service("worker", 1)));
    swarm.wait(1000);
    let stored = swarm.host.plane.tables().service_named("shop_worker").unwrap().clone();
    let mut spec = Box::new(stored.spec.clone());
    spec.mode = service("worker", 8).mode;
    swarm.send(ControlRequest::UpdateService {
        service: stored.id,
        version: stored.meta.version,
        spec,
        rollback: Rollback::No,
    });
    swarm.wait(10);
    swarm.fail_routes(&[SITE]);
    expect(&mut swarm, "Both use shop_db", "shoal service scale shop_worker=1");
}

#[test]
fn errors_name_a_job_that_has_just_begun_to_use_the_database() {
    let mut job = in_stack("shop", "report", service("endless", 1));
    job.mode = ServiceMode::ReplicatedJob {
        max_concurrent: 1,
        total_completions: 1,
    };
    let mut swarm = with_second_client(job);
    swarm.wait(10);
    swarm.fail_routes(&[SITE]);
    expect(
        &mut swarm,
        "job shop_report started",
        "shoal service logs --tail 20 shop_report",
    );
}

#[test]
fn errors_name_a_job_that_has_just_failed_in_the_database() {
    let mut job = in_stack("shop", "reprice", service("crash", 1));
    job.task.restart.condition = RestartCondition::None;
    job.mode = ServiceMode::ReplicatedJob {
        max_concurrent: 1,
        total_completions: 1,
    };
    let mut swarm = with_second_client(job);
    swarm.wait(10);
    swarm.fail_routes(&[SITE]);
    swarm.wait(100);
    let records = swarm.announced();
    let outage = records.iter().find(|record| record.problem.rule == Rule::RouteErrors);
    let cause = &outage.unwrap().problem.cause;
    assert!(cause.contains("a run of job shop_reprice"), "{cause}");
}

pub(super) fn stalled_disk() -> HealthReport {
    let fault = DiskFault {
        path: "/var/lib/shoal".to_owned(),
        error: None,
    };
    HealthReport {
        disk_fault: Some(Box::new(fault)),
        ..HealthReport::default()
    }
}

#[test]
fn a_stalled_disk_explains_the_errors_and_crashes_that_began_before_its_report() {
    let mut swarm = shop();
    swarm.fail_routes(&[SITE]);
    swarm.wait(20);
    swarm.report(stalled_disk());
    swarm.create(on_worker(service("crash", 1)));
    swarm.wait(200);
    swarm.assert_outage("Node two cannot write to its disk");
    assert!(swarm.recorded().contains(&(Rule::RouteErrors, true)));
    let fix = &swarm.announced()[0].problem.fix;
    assert!(fix.contains("`fsfreeze -u $(stat -c %m /var/lib/shoal)`"), "{fix}");
}

#[test]
fn a_disk_that_pauses_briefly_is_not_announced() {
    let mut swarm = shop();
    swarm.report(stalled_disk());
    swarm.wait(30);
    swarm.report(HealthReport::default());
    swarm.wait(600);
    assert_eq!(swarm.recorded(), []);
}

#[test]
fn a_swarm_in_which_no_node_serves_routes_is_an_outage() {
    let mut swarm = Swarm::new();
    swarm.set_label("shoal.proxy.nodes", "node.labels.egde==true").unwrap();
    swarm.wait(200);
    assert_eq!(swarm.recorded(), []);
    swarm.create(with_routes(&[SITE], service("web", 1)));
    swarm.wait(130);
    swarm.assert_outage("node.labels.egde==true. These sites are down: a.example");
    swarm.set_label("shoal.proxy.nodes", "node.role==manager").unwrap();
    swarm.wait(400);
    assert_eq!(swarm.recorded(), [(Rule::ProxyDown, false)]);
}

#[test]
fn a_route_that_takes_the_path_of_a_probe_is_announced() {
    let mut swarm = Swarm::new();
    let site = with_routes(&[SITE], in_stack("shop", "web", service("web", 1)));
    swarm.create(labelled("route.probe", "/api/health?token=1", site));
    let other = |name: &str| with_routes(&[&format!("{SITE}/{name}")], in_stack("shop", name, service("web", 1)));
    swarm.create(other("ap"));
    swarm.wait(400);
    assert!(swarm.announced().is_empty());
    swarm.create(other("api"));
    swarm.wait(330);
    let records = swarm.announced();
    assert_eq!(records.len(), 1, "{records:#?}");
    let problem = &records[0].problem;
    assert_eq!(problem.title, "Requests for a.example/api/health do not reach shop_web");
    assert!(problem.cause.contains("sends them to shop_api"), "{problem:?}");
    let reference = "shop_api".to_owned();
    swarm.send(ControlRequest::RemoveService { reference });
    // The problem stays open until every node has reported.
    swarm.report(HealthReport::default());
    swarm.fail_routes(&[]);
    swarm.wait(400);
    assert!(swarm.announced().is_empty());
}

#[test]
fn a_second_service_with_the_name_of_a_backend_is_named() {
    for (older_stack, newer_stack) in [("data", "stage"), ("shop", "shop")] {
        let mut swarm = site_with(in_stack(older_stack, "db", service("db", 1)), "pg");
        swarm.wait(1000);
        swarm.create(attached("pg", in_stack(newer_stack, "copy", service("db", 1))));
        swarm.wait(10);
        swarm.fail_routes(&[SITE]);
        swarm.wait(100);
        swarm.assert_outage(&format!(
            "belongs to both {older_stack}_db and the newer {newer_stack}_copy"
        ));
    }
}

#[test]
fn a_site_that_uses_its_host_is_told_of_the_firewall() {
    let mut swarm = Swarm::new();
    let mut site = with_routes(&[SITE], service("web", 1));
    site.task
        .container
        .hosts
        .push("host-gateway host.docker.internal".to_owned());
    swarm.create(site);
    swarm.fail_routes(&[SITE]);
    swarm.wait(100);
    let subnet = swarm.host.plane.tables().ingress().unwrap().subnet.unwrap();
    let fix = &swarm.announced()[0].problem.fix;
    assert!(fix.contains(&format!("ufw allow from {subnet} to any port")), "{fix}");
}

#[test]
fn a_node_that_cannot_create_a_network_is_not_blamed_on_a_firewall() {
    let mut swarm = shop();
    let unanswered = PathFaults {
        unreachable: [worker()].into(),
        ..PathFaults::default()
    };
    let failed = PathFaults {
        network_error: Some("another program has UDP port 4789: give it another port".to_owned()),
        ..PathFaults::default()
    };
    for (node, session, faults) in [(node(), SESSION, unanswered), (worker(), WORKER_SESSION, failed)] {
        swarm.host.input(Input::PathFaults { node, session, faults });
    }
    swarm.wait(10);
    swarm.fail_routes(&[SITE]);
    swarm.wait(400);
    swarm.assert_outage("Node two cannot create a network");
    let fix = &swarm.announced()[0].problem.fix;
    assert!(fix.starts_with("Give it another port. Do that on two"), "{fix}");
}

#[test]
fn a_missing_proxy_header_on_all_nodes_is_one_problem() {
    let mut swarm = Swarm::new();
    for (node, session) in [(node(), SESSION), (worker(), WORKER_SESSION)] {
        let report = HealthReport {
            headerless_peer: Some([192, 0, 2, 1].into()),
            ..HealthReport::default()
        };
        swarm.host.input(Input::Health {
            node,
            session,
            report: Box::new(report),
        });
    }
    expect(
        &mut swarm,
        "lack the PROXY header",
        "shoal swarm update --proxy-protocol=false",
    );
    swarm.assert_outage("requests from 192.0.2.1");
}

#[test]
fn a_nat_rule_on_a_port_of_the_routes_is_reported() {
    let mut swarm = Swarm::new();
    swarm.report(HealthReport {
        diverted_route_ports: vec![443],
        ..HealthReport::default()
    });
    swarm.wait(70);
    assert_eq!(swarm.recorded(), [(Rule::RoutePortClosed, true)]);
    assert!(swarm.announced()[0].problem.cause.contains("TCP for 443 elsewhere"));
}

#[test]
fn a_site_that_fails_on_a_disconnected_node_names_it() {
    let mut swarm = Swarm::new();
    swarm.create(with_routes(&[SITE], on_worker(service("web", 1))));
    swarm.wait(20);
    swarm.is_worker_up = false;
    swarm.host.input(Input::PathFaults {
        node: node(),
        session: SESSION,
        faults: PathFaults {
            daemon_away: [worker()].into(),
            ..PathFaults::default()
        },
    });
    swarm.wait(10);
    swarm.fail_routes(&[SITE]);
    swarm.wait(20);
    let views = swarm.list(ActorKind::Host, None);
    let errors = views.iter().find(|view| view.problem.rule == Rule::RouteErrors);
    let problem = &errors.unwrap().problem;
    assert!(problem.cause.contains("Its node two is not connected"), "{problem:?}");
    assert!(problem.fix.starts_with("If the host is up"), "{problem:?}");
}

fn error_rate(error_percent: u8, is_down: bool) -> HealthReport {
    HealthReport {
        failing_routes: vec![FailingRoute {
            service: "web".to_owned(),
            url: SITE.to_owned(),
            error_percent,
            is_down,
            is_ongoing: false,
            connect_fault: None,
            failures: FailureSummary::default(),
        }],
        ..HealthReport::default()
    }
}

#[test]
fn an_outage_without_a_probe_names_refused_connections_and_no_outdated_rate() {
    let mut swarm = Swarm::new();
    swarm.create(with_routes(&[SITE], service("web", 1)));
    swarm.wait(1000);
    let mut report = error_rate(40, true);
    report.failing_routes[0].connect_fault = Some(ConnectFault::Refused);
    swarm.report(report);
    swarm.wait(100);
    swarm.assert_outage("most or all requests fail. A running task refuses connections");
    let fix = &swarm.announced()[0].problem.fix;
    assert!(fix.contains("has exited, `shoal service update --force web`"), "{fix}");
}

#[test]
fn an_expired_certificate_of_a_task_is_not_blamed_on_a_release() {
    for (fault, cause, blames_release) in [
        (
            ConnectFault::ExpiredCertificate,
            "presents to the proxy has expired",
            false,
        ),
        (ConnectFault::UntrustedCertificate, "lacks the name", true),
        (ConnectFault::Handshake, "serves plain HTTP", true),
    ] {
        let mut swarm = Swarm::new();
        for (image, seconds) in [("web:1", 1000), ("web:2", 60)] {
            swarm.release(with_routes(&[SITE], in_stack("shop", "web", service(image, 1))), false);
            swarm.wait(seconds);
        }
        let mut report = error_rate(100, true);
        report.failing_routes[0].connect_fault = Some(fault);
        swarm.report(report);
        swarm.wait(100);
        swarm.assert_outage(cause);
        let fix = &swarm.announced()[0].problem.fix;
        assert_eq!(fix.starts_with("To undo that release"), blames_release, "{fix}");
        assert!(fix.contains("shoal.route.task-"), "{fix}");
    }
}

#[test]
fn the_errors_of_an_ended_outage_start_no_new_problem() {
    for is_down in [false, true] {
        let mut swarm = Swarm::new();
        swarm.set_label("shoal.alert-delay", "20s").unwrap();
        swarm.create(with_routes(&[SITE], on_worker(service("web", 1))));
        swarm.is_worker_up = false;
        swarm.wait(120);
        swarm.revive_worker();
        swarm.wait(70);
        assert_eq!(swarm.announced(), []);
        swarm.report(error_rate(83, is_down));
        swarm.wait(100);
        assert_eq!(swarm.announced().len(), usize::from(is_down));
    }
}

#[test]
fn errors_that_outlast_a_site_s_outage_are_announced_once_the_rate_is_current() {
    let mut swarm = Swarm::new();
    swarm.set_label("shoal.alert-delay", "20s").unwrap();
    swarm.create(with_routes(&[SITE], service("web", 1)));
    swarm.wait(300);
    swarm.fail_routes(&[]);
    swarm.report(error_rate(100, true));
    swarm.wait(60);
    swarm.report(HealthReport::default());
    swarm.wait(40);
    swarm.report(error_rate(14, false));
    swarm.wait(150);
    assert_eq!(swarm.announced(), []);
    swarm.wait(200);
    assert_eq!(swarm.announced().len(), 1);
}

#[test]
fn an_outage_during_a_slow_stop_names_the_earlier_task_instead_of_the_release() {
    for has_data in [false, true] {
        let site = |image: &str| {
            let mut spec = with_routes(&[SITE], service(image, 1));
            if has_data {
                spec = with_volume(spec);
            }
            spec.task.container.stop_grace_period = Some(Duration::from_hours(1));
            spec.update.order = UpdateOrder::StopFirst;
            in_stack("shop", "web", spec)
        };
        let mut swarm = Swarm::new();
        swarm.release(site("never-stops"), false);
        swarm.wait(600);
        swarm.release(site("web"), false);
        swarm.wait(10);
        swarm.fail_routes(&[SITE]);
        swarm.wait(200);
        swarm.assert_outage("has not exited after its stop signal");
        let fix = &swarm.announced()[0].problem.fix;
        assert!(fix.contains("`shoal kill 0123456789ab`"), "{fix}");
        assert!(!fix.contains("rollback"), "{fix}");
        assert_eq!(fix.contains("may still be writing its data"), has_data, "{fix}");
    }
}

#[test]
fn a_task_that_fails_beside_its_predecessor_on_one_volume_may_lack_a_lock() {
    for order in [UpdateOrder::StartFirst, UpdateOrder::StopFirst] {
        let mut spec = on_worker(with_volume(service("web", 1)));
        spec.update.order = order;
        let mut swarm = Swarm::new();
        swarm.release(in_stack("shop", "web", spec.clone()), false);
        swarm.wait(600);
        "error-migration".clone_into(&mut spec.task.container.image);
        swarm.release(in_stack("shop", "web", spec), false);
        swarm.wait(200);
        let fix = &swarm.announced()[0].problem.fix;
        let has_advice = fix.contains("`shoal service update --update-order stop-first shop_web`");
        assert_eq!(has_advice, order == UpdateOrder::StartFirst, "{fix}");
    }
}

#[test]
fn a_site_is_restarted_after_a_restart_of_its_database() {
    let mut swarm = site_with(in_stack("shop", "db", service("db", 1)), "pg");
    swarm.wait(1000);
    swarm.crashing_image = Some("db");
    swarm.wait(1);
    swarm.crashing_image = None;
    swarm.wait(20);
    swarm.fail_routes(&[SITE]);
    expect(
        &mut swarm,
        "This began after shop_db was restarted at",
        "shoal service update --force shop_site",
    );
}

#[test]
fn the_restart_of_a_cache_without_a_volume_names_the_job_that_may_fill_it() {
    let mut swarm = site_with(in_stack("shop", "cache", service("cache", 1)), "pg");
    let mut job = labelled("schedule", "0 0 29 2 *", in_stack("shop", "warm", service("works", 1)));
    job.mode = ServiceMode::ReplicatedJob {
        max_concurrent: 1,
        total_completions: 1,
    };
    job.task.container.env.push("CACHE_HOST=shop_cache".to_owned());
    swarm.create(job);
    swarm.wait(1000);
    swarm.crashing_image = Some("cache");
    swarm.wait(1);
    swarm.crashing_image = None;
    swarm.wait(20);
    swarm.fail_routes(&[SITE]);
    expect(
        &mut swarm,
        "has lost its contents",
        "shoal service update --force shop_site",
    );
    let fix = &swarm.announced()[0].problem.fix;
    assert!(fix.contains("`shoal service update --force shop_warm`"), "{fix}");
}

#[test]
fn the_sites_that_depend_on_a_removed_service_give_one_message() {
    const ADMIN: &str = "http://admin.shop.test";
    let mut swarm = Swarm::new();
    swarm.create(in_stack("shop", "cache", service("redis", 1)));
    for (name, url) in [("web", SITE), ("admin", ADMIN)] {
        let site = with_routes(&[url], in_stack("shop", name, service(name, 1)));
        swarm.create(labelled("depends-on", "shop_cache", site));
    }
    swarm.wait(1000);
    let reference = "shop_cache".to_owned();
    swarm.send(ControlRequest::RemoveService { reference });
    swarm.fail_routes(&[SITE, ADMIN]);
    swarm.wait(100);
    swarm.assert_outage("shop_cache, which does not exist");
}

#[test]
fn the_return_of_a_removed_service_is_no_news_for_clients_in_their_backoff() {
    let mut swarm = Swarm::new();
    swarm.create(in_stack("shop", "cache", service("redis", 1)));
    for name in ["mail", "export"] {
        let client = in_stack("shop", name, service("client", 1));
        swarm.create(labelled("depends-on", "shop_cache", client));
    }
    swarm.wait(1000);
    let reference = "shop_cache".to_owned();
    swarm.send(ControlRequest::RemoveService { reference });
    swarm.crashing_image = Some("client");
    swarm.wait(200);
    swarm.assert_outage("shop_cache, which does not exist");
    swarm.create(in_stack("shop", "cache", service("redis", 1)));
    swarm.wait(60);
    swarm.assert_outage("keep exiting");
}
