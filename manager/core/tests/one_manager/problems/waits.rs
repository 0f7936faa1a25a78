//! The alert of a failing site says what its tasks wait for.

use std::net::SocketAddr;
use std::sync::Arc;

use shoal_manager_core::Input;
use shoal_proto::model::{
    ControlRequest, HealthReport, IpamConfig, LoggedError, MainClient, Mount, MountKind, NetworkSpec, PeerWait,
    ProbeFault, ProbeFinding, Problem, ServiceSpec, Task, TaskActivity, TaskLoad, TaskState, short_container_id,
};

use super::advice::probed;
use super::incidents::with_volume;
use super::surroundings::attached;
use super::{SITE, Swarm, in_stack, on_manager, service};
use crate::host::{SESSION, node};

/// The only fault that `fail_with` reports as immediate.
const FAST_ERROR: ProbeFault = ProbeFault::Status(500);

/// Runs a probed site, its API and its database, and a database of another stack, all on the manager.
pub(super) fn chain_of_services() -> Swarm {
    chain_with(|_| {})
}

pub(super) fn chain_with(edit: fn(&mut ServiceSpec)) -> Swarm {
    let mut swarm = Swarm::new();
    let spec = Box::new(NetworkSpec {
        name: "net".to_owned(),
        ipam: vec![IpamConfig {
            subnet: "10.9.0.0/24".parse().unwrap(),
            range: None,
            gateway: None,
        }],
        ..NetworkSpec::default()
    });
    swarm.host.request(ControlRequest::CreateNetwork { spec }).unwrap();
    for (stack, name) in [("bank", "vault"), ("shop", "db"), ("shop", "api"), ("shop", "web")] {
        let mut spec = attached(name, on_manager(in_stack(stack, name, service(name, 1))));
        edit(&mut spec);
        swarm.create(if name == "web" { probed(spec) } else { spec });
    }
    swarm.wait(30);
    swarm
}

pub(super) fn task(swarm: &Swarm, service: &str) -> Arc<Task> {
    let mut tasks = swarm.host.plane.tables().tasks();
    let is_current = |task: &&Arc<Task>| task.service_name == service && task.desired <= TaskState::Running;
    Arc::clone(tasks.find(is_current).unwrap())
}

pub(super) fn address(swarm: &Swarm, service: &str, port: u16) -> SocketAddr {
    let network = swarm.host.plane.tables().network_named("net").unwrap().id;
    let task = task(swarm, service);
    let attachment = task.attachments.iter().find(|it| it.network == network).unwrap();
    SocketAddr::new(attachment.address.address, port)
}

/// Returns the services whose activity the node should report.
pub(super) fn observed(swarm: &Swarm) -> Vec<&str> {
    let assigned = swarm.host.assignments.tasks.values();
    let observed = assigned.filter(|assigned| assigned.reports_activity);
    let mut names: Vec<&str> = observed.map(|assigned| assigned.task.service_name.as_str()).collect();
    names.sort_unstable();
    names
}

pub(super) fn fail_with(
    swarm: &mut Swarm,
    fault: ProbeFault,
    services: &[(&str, TaskLoad, Option<PeerWait>)],
) -> Problem {
    fail_and_log(swarm, fault, services, None)
}

/// Fails the probe until the problem is announced. The node reports a service's activity only once it is asked to.
fn fail_and_log(
    swarm: &mut Swarm,
    fault: ProbeFault,
    services: &[(&str, TaskLoad, Option<PeerWait>)],
    logged_error: Option<LoggedError>,
) -> Problem {
    for _ in 0..80 {
        let mut report = HealthReport::default();
        report.route_probes.push(ProbeFinding {
            url: SITE.to_owned(),
            task: "shop_web.1".to_owned(),
            fault,
            is_late: fault != FAST_ERROR,
        });
        for (name, load, wait) in services.iter().filter(|(name, ..)| observed(swarm).contains(name)) {
            report.task_activity.push(TaskActivity {
                user_commands: Vec::new(),
                logged_since: None,
                mount_fault: None,
                main_client: None,
                accepts_connections: false,
                listens_only_on_loopback: false,
                task: task(swarm, name).id,
                load: *load,
                wait: *wait,
                logged_error,
            });
        }
        send(swarm, report);
        swarm.wait(5);
        if let [record] = swarm.announced().as_slice() {
            return record.problem.clone();
        }
    }
    panic!("{:#?}", swarm.announced());
}

pub(super) fn send(swarm: &mut Swarm, report: HealthReport) {
    swarm.host.input(Input::Health {
        node: node(),
        session: SESSION,
        report: Box::new(report),
    });
}

#[test]
fn the_fix_concerns_the_end_of_a_chain_and_only_a_failure_is_observed() {
    let mut swarm = chain_of_services();
    assert!(observed(&swarm).is_empty());
    let api = PeerWait::Answer(address(&swarm, "shop_api", 8000));
    let database = PeerWait::Answer(address(&swarm, "shop_db", 5432));
    let activity = [
        ("shop_web", TaskLoad::Idle, Some(api)),
        ("shop_api", TaskLoad::Idle, Some(database)),
        ("shop_db", TaskLoad::Busy, None),
    ];
    let problem = fail_with(&mut swarm, ProbeFault::Slow, &activity);
    let chain = "Task shop_web.1 on one waits for an answer from shop_api on port 8000. Task shop_api.1 on one waits for \
                 an answer from shop_db on port 5432. Task shop_db.1 is busy";
    assert!(problem.cause.contains(chain), "{problem:?}");
    let first_command = problem.fix.split('`').nth(1).unwrap();
    assert!(first_command.starts_with("shoal service exec shop_db"), "{problem:?}");
    assert_eq!(observed(&swarm), ["shop_api", "shop_db", "shop_web"]);

    send(&mut swarm, HealthReport::default());
    swarm.report(HealthReport::default());
    swarm.wait(5);
    assert!(observed(&swarm).is_empty());
}

#[test]
fn a_paused_server_is_the_only_cause() {
    let mut swarm = chain_of_services();
    let api = PeerWait::Answer(address(&swarm, "shop_api", 8000));
    let activity = [
        ("shop_web", TaskLoad::Idle, Some(api)),
        ("shop_api", TaskLoad::Paused, None),
    ];
    let problem = fail_with(&mut swarm, ProbeFault::Status(504), &activity);
    assert!(problem.cause.ends_with("Task shop_api.1 is paused."), "{problem:?}");
    let container = short_container_id(task(&swarm, "shop_api").id);
    let fix = format!("On one, run `shoal unpause {container}`. For details");
    assert!(problem.fix.starts_with(&fix), "{problem:?}");
}

#[test]
fn an_unreachable_address_from_extra_hosts_is_named() {
    let mut swarm = chain_with(|spec| spec.task.container.hosts.push("203.0.113.5 maps.example".to_owned()));
    let wait = PeerWait::Connection(SocketAddr::from(([203, 0, 113, 5], 443)));
    let problem = fail_with(
        &mut swarm,
        ProbeFault::Timeout,
        &[("shop_web", TaskLoad::Idle, Some(wait))],
    );
    assert!(
        problem.cause.contains("extra_hosts give to maps.example"),
        "{problem:?}"
    );
    assert!(problem.fix.starts_with("If that server has moved"), "{problem:?}");
}

#[test]
fn each_wait_has_its_own_advice() {
    let outside = SocketAddr::from(([203, 0, 113, 5], 443));
    let unused = SocketAddr::from(([10, 9, 0, 200], 5432));
    for (wait, cause, fix) in [
        (PeerWait::Connection(outside), "a firewall", "nft list ruleset"),
        (PeerWait::Answer(outside), "from 203.0.113.5:443", "is slow or hangs"),
        (PeerWait::Connection(unused), "where no task has it", "--force shop_web"),
        (PeerWait::NameLookup, "waits for a name server", "/etc/resolv.conf"),
    ] {
        let mut swarm = chain_of_services();
        let activity = [("shop_web", TaskLoad::Idle, Some(wait))];
        let problem = fail_with(&mut swarm, ProbeFault::Timeout, &activity);
        assert!(
            problem.cause.contains(cause) && problem.fix.contains(fix),
            "{problem:?}"
        );
    }
}

#[test]
fn an_address_that_no_task_has_is_the_only_cause_even_after_a_release() {
    let mut swarm = chain_of_services();
    swarm.wait(1000);
    let api = attached("api", on_manager(in_stack("shop", "api", service("api:2", 1))));
    swarm.release(api, false);
    swarm.wait(30);
    let wait = PeerWait::Connection(SocketAddr::from(([10, 9, 0, 200], 8000)));
    let problem = fail_with(
        &mut swarm,
        ProbeFault::Timeout,
        &[("shop_web", TaskLoad::Idle, Some(wait))],
    );
    assert!(
        problem.fix.starts_with("So that it looks the address up"),
        "{problem:?}"
    );
    assert!(!problem.fix.contains("rollback"), "{problem:?}");
}

#[test]
fn an_address_that_no_task_has_is_blamed_on_the_removal_of_a_service() {
    let mut swarm = chain_of_services();
    swarm.wait(1000);
    let wait = PeerWait::Connection(address(&swarm, "shop_api", 8000));
    let reference = "shop_api".to_owned();
    swarm.send(ControlRequest::RemoveService { reference });
    swarm.wait(30);
    let problem = fail_with(
        &mut swarm,
        ProbeFault::Timeout,
        &[("shop_web", TaskLoad::Idle, Some(wait))],
    );
    assert!(problem.cause.contains("where no task has it"), "{problem:?}");
    assert!(problem.cause.contains("removed shop_api"), "{problem:?}");
    let first_command = problem.fix.split('`').nth(1).unwrap();
    assert!(first_command.starts_with("shoal stack rollback shop"), "{problem:?}");
    let restart = "so then run `shoal service update --force shop_web`";
    assert!(problem.fix.contains(restart), "{problem:?}");
}

#[test]
fn a_wait_for_the_tasks_own_host_points_to_its_firewall() {
    let mut swarm = chain_of_services();
    let gateway = swarm.host.plane.tables().node(node()).unwrap().ingress_address.unwrap();
    let wait = PeerWait::Connection(SocketAddr::new(gateway.address, 7000));
    let problem = fail_with(
        &mut swarm,
        ProbeFault::Timeout,
        &[("shop_web", TaskLoad::Idle, Some(wait))],
    );
    assert!(problem.cause.contains("port 7000 of its own host"), "{problem:?}");
    let command = problem.fix.split('`').nth(1).unwrap();
    assert!(command.ends_with("to any port 7000 proto tcp"), "{problem:?}");
}

#[test]
fn a_site_that_fails_at_once_waits_for_nothing() {
    let mut swarm = chain_of_services();
    let long_poll = PeerWait::Answer(address(&swarm, "shop_api", 8000));
    let problem = fail_with(&mut swarm, FAST_ERROR, &[("shop_web", TaskLoad::Idle, Some(long_poll))]);
    assert!(problem.cause.contains("The program itself answers"), "{problem:?}");
}

#[test]
fn a_site_that_calls_itself_needs_more_workers() {
    let mut swarm = chain_of_services();
    let itself = PeerWait::Answer(address(&swarm, "shop_web", 8080));
    let problem = fail_with(
        &mut swarm,
        ProbeFault::Timeout,
        &[("shop_web", TaskLoad::Idle, Some(itself))],
    );
    assert!(problem.cause.contains("calls itself"), "{problem:?}");
    assert!(problem.fix.contains("give shop_web more workers"), "{problem:?}");
    assert_eq!(problem.fix.matches("--force shop_web").count(), 1, "{problem:?}");
}

#[test]
fn a_busy_site_gets_a_rate_limit() {
    let mut swarm = chain_of_services();
    let problem = fail_with(&mut swarm, ProbeFault::Timeout, &[("shop_web", TaskLoad::Busy, None)]);
    assert!(problem.cause.contains("The program is busy"), "{problem:?}");
    assert!(problem.fix.contains("shoal.route.rate-limit=60/1m"), "{problem:?}");
}

#[test]
fn a_service_of_another_stack_is_neither_named_nor_observed() {
    let mut swarm = chain_of_services();
    let vault = PeerWait::Answer(address(&swarm, "bank_vault", 8200));
    let activity = [
        ("shop_web", TaskLoad::Idle, Some(vault)),
        ("bank_vault", TaskLoad::Paused, None),
    ];
    let problem = fail_with(&mut swarm, ProbeFault::Timeout, &activity);
    assert!(problem.cause.contains("a service of another stack"), "{problem:?}");
    assert!(!format!("{problem:?}").contains("bank"), "{problem:?}");
    assert_eq!(observed(&swarm), ["shop_api", "shop_db", "shop_web"]);
}

#[test]
fn the_client_that_has_used_up_the_connections_is_the_one_to_restart() {
    let mut swarm = chain_with(|spec| match spec.name.as_str() {
        "shop_web" => spec.task.container.env.push("UPSTREAM=api".to_owned()),
        "shop_api" => spec.task.container.env.push("DATABASE_HOST=db".to_owned()),
        _ => {}
    });
    let main_client = MainClient {
        address: address(&swarm, "shop_api", 0).ip(),
        connections: 97,
    };
    for _ in 0..30 {
        let mut report = HealthReport::default();
        report.route_probes.push(ProbeFinding {
            url: SITE.to_owned(),
            task: "shop_web.1".to_owned(),
            fault: FAST_ERROR,
            is_late: false,
        });
        for name in observed(&swarm) {
            report.task_activity.push(TaskActivity {
                user_commands: Vec::new(),
                accepts_connections: false,
                listens_only_on_loopback: false,
                task: task(&swarm, name).id,
                load: TaskLoad::Idle,
                wait: None,
                logged_error: Some(LoggedError::ConnectionLimit),
                logged_since: None,
                mount_fault: None,
                main_client: (name == "shop_db").then_some(main_client),
            });
        }
        send(&mut swarm, report);
        swarm.wait(5);
    }
    swarm.assert_outage("Service shop_api has most of the connections to shop_db");
    let fix = &swarm.announced()[0].problem.fix;
    assert_eq!(fix.split('`').nth(1), Some("shoal service update --force shop_api"));
}

#[test]
fn a_site_that_waits_for_php_fpm_may_have_too_few_workers() {
    let mut swarm = chain_of_services();
    let wait = PeerWait::Answer(address(&swarm, "shop_api", 9000));
    let services = [
        ("shop_web", TaskLoad::Idle, Some(wait)),
        ("shop_api", TaskLoad::Idle, None),
    ];
    let problem = fail_with(&mut swarm, ProbeFault::Timeout, &services);
    assert!(problem.fix.contains("pm.max_children"), "{problem:?}");
    assert!(problem.fix.contains("shoal.route.rate-limit"), "{problem:?}");
}

#[test]
fn status_503_may_be_the_program_s_maintenance_mode() {
    for (status, is_named) in [(503, true), (500, false)] {
        let problem = fail_with(&mut chain_of_services(), ProbeFault::Status(status), &[]);
        assert_eq!(problem.fix.contains("maintenance mode"), is_named, "{problem:?}");
    }
}

#[test]
fn status_404_may_mean_that_files_are_gone_from_a_volume() {
    let mut swarm = chain_with(|spec| {
        *spec = with_volume(spec.clone());
        let volume = MountKind::Volume {
            source: "www".to_owned(),
            options: Default::default(),
        };
        let settings = MountKind::Bind {
            source: "/srv/settings".to_owned(),
            options: Default::default(),
        };
        let mounts = &mut spec.task.container.mounts;
        mounts.extend([Mount::new(volume, "/www"), Mount::new(settings, "/settings")]);
    });
    swarm.wait(1000);
    let problem = fail_with(&mut swarm, ProbeFault::Status(404), &[]);
    let command = problem.fix.split('`').nth(1);
    assert_eq!(
        command,
        Some("shoal service exec shop_web ls -lL /data /www"),
        "{problem:?}"
    );
    assert!(problem.cause.contains("/srv/settings"), "{problem:?}");
}

#[test]
fn an_exception_adds_nothing_to_missing_files_or_to_a_wait() {
    for fault in [ProbeFault::Status(404), ProbeFault::Status(504)] {
        let mut swarm = chain_of_services();
        let api = PeerWait::Answer(address(&swarm, "shop_api", 8000));
        let activity = [("shop_web", TaskLoad::Idle, Some(api))];
        let problem = fail_and_log(&mut swarm, fault, &activity, Some(LoggedError::Exception));
        assert!(problem.cause.contains("gets status"), "{problem:?}");
        assert!(!problem.cause.contains("exception"), "{problem:?}");
    }
}

#[test]
fn long_polls_that_use_up_a_web_server_s_connections_are_no_hang() {
    let mut swarm = chain_of_services();
    let long_poll = PeerWait::Answer(address(&swarm, "shop_api", 8000));
    let services = [("shop_web", TaskLoad::Idle, Some(long_poll))];
    let error = Some(LoggedError::WebServerLimit);
    let problem = fail_and_log(&mut swarm, ProbeFault::Timeout, &services, error);
    assert!(problem.fix.starts_with("Raise worker_connections"), "{problem:?}");
}

#[test]
fn the_sessions_of_mysql_are_listed_before_its_restart() {
    let mut swarm = chain_of_services();
    let wait = PeerWait::Answer(address(&swarm, "shop_db", 3306));
    let services = [
        ("shop_web", TaskLoad::Idle, Some(wait)),
        ("shop_db", TaskLoad::Idle, None),
    ];
    let fix = fail_with(&mut swarm, ProbeFault::Timeout, &services).fix;
    let (before_restart, _) = fix.split_once("update --force shop_db").unwrap();
    assert!(before_restart.contains("show full processlist"), "{fix}");
}

#[test]
fn a_paused_redis_is_resumed_before_a_restart_can_lose_its_data() {
    let mut swarm = chain_of_services();
    let wait = PeerWait::Answer(address(&swarm, "shop_api", 6379));
    let services = [
        ("shop_web", TaskLoad::Idle, Some(wait)),
        ("shop_api", TaskLoad::Idle, None),
    ];
    let fix = fail_with(&mut swarm, ProbeFault::Timeout, &services).fix;
    let (before_restart, _) = fix.split_once("update --force shop_api").unwrap();
    assert!(before_restart.contains("redis-cli client unpause"), "{fix}");
}
