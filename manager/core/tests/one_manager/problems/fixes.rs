//! Follows the fixes of the rules that real daemons cannot show in a short test. Each test has its rule's name, by which
//! tests/cluster/tests/cluster/fixes.rs finds it.

use rcgen::{CertificateParams, KeyPair, date_time_ymd};
use shoal_manager_core::Input;
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{HealthReport, NodeDescription, NodePressure, Rule, ShippingFailure, UpdateOrder, Workload};

use super::{SESSION, SITE, Swarm, WORKER_SESSION, node, on_worker, service, with_routes, worker};
use crate::changes::change;
use crate::host::description;

fn impatient_swarm() -> Swarm {
    let mut swarm = Swarm::new();
    swarm.set_label("shoal.alert-delay", "1s").unwrap();
    swarm
}

/// Waits for a slow pass, checks that the rule fires with `advice` in its fix, and returns the text after that.
#[track_caller]
fn expect_fix(swarm: &mut Swarm, rule: Rule, advice: &str) -> String {
    swarm.wait(35);
    let records = swarm.records(false);
    let open = records
        .iter()
        .find(|record| record.problem.rule == rule && record.end.is_none());
    let Some((_, rest)) = open.and_then(|record| record.problem.fix.split_once(advice)) else {
        panic!("no {rule} advises {advice:?}: {records:#?}");
    };
    rest.to_owned()
}

#[track_caller]
fn expect_end(swarm: &mut Swarm, rule: Rule) {
    swarm.wait(35);
    let recorded = swarm.recorded();
    assert!(recorded.contains(&(rule, false)), "{recorded:?}");
    assert!(recorded.iter().all(|(_, is_open)| !is_open), "{recorded:?}");
}

#[test]
fn mixed_versions() {
    let with_version = |hostname: &str, version: &str| NodeDescription {
        hostname: hostname.to_owned(),
        engine_version: version.to_owned(),
        format_version: FormatVersion::CURRENT,
        ..description()
    };
    let mut swarm = impatient_swarm();
    swarm.host.open_with(with_version("one", "1.0"));
    swarm.host.input(Input::SessionOpened {
        node: worker(),
        session: WORKER_SESSION,
        description: Box::new(with_version("two", "1.1")),
        observed_address: [10, 0, 0, 2].into(),
        data_path_address: None,
    });
    expect_fix(&mut swarm, Rule::MixedVersions, "finish the upgrade");
    swarm.host.open_with(with_version("one", "1.1"));
    expect_end(&mut swarm, Rule::MixedVersions);
}

#[test]
fn node_pressure() {
    // The worker's processes wait while one of its tasks has no CPU limit.
    let measure = |swarm: &mut Swarm| {
        let cpu = worker_cpu_limit(swarm) == 0;
        swarm.host.input(Input::Shortage {
            node: worker(),
            session: WORKER_SESSION,
            shortage: NodePressure {
                cpu,
                ..NodePressure::default()
            },
        });
    };
    let mut swarm = impatient_swarm();
    swarm.create(on_worker(service("web", 1)));
    measure(&mut swarm);
    expect_fix(&mut swarm, Rule::NodePressure, "reservations and limits");
    change(&mut swarm.host, |spec| {
        spec.task.resources.limits.nano_cpus = 500_000_000
    });
    swarm.wait(10);
    measure(&mut swarm);
    expect_end(&mut swarm, Rule::NodePressure);
}

/// Returns the limit of the worker's only task, in billionths of a CPU.
fn worker_cpu_limit(swarm: &Swarm) -> i64 {
    let mut tasks = swarm.host.plane.tables().node_tasks(worker());
    let task = tasks.find(|task| !task.status.state.is_terminal()).unwrap();
    task.spec.resources.limits.nano_cpus
}

#[test]
fn cpu_throttled() {
    // The program needs 0.8 CPUs.
    let measure = |swarm: &mut Swarm| {
        let mut report = HealthReport::default();
        if worker_cpu_limit(swarm) < 800_000_000 {
            let id = swarm.host.plane.tables().service_named("web").unwrap().id;
            report.throttled.push((Workload::Service(id), 60));
        }
        swarm.report(report);
    };
    let mut swarm = impatient_swarm();
    let mut spec = on_worker(service("web", 1));
    spec.task.resources.limits.nano_cpus = 500_000_000;
    swarm.create(spec);
    measure(&mut swarm);
    let arguments = expect_fix(&mut swarm, Rule::CpuThrottled, "--limit-cpu ");
    let cpus: f64 = arguments.split(' ').next().unwrap().parse().unwrap();
    change(&mut swarm.host, |spec| {
        spec.task.resources.limits.nano_cpus = (cpus * 1e9) as i64
    });
    swarm.wait(10);
    measure(&mut swarm);
    expect_end(&mut swarm, Rule::CpuThrottled);
}

#[test]
fn node_certificate_expiring() {
    let mut swarm = impatient_swarm();
    swarm.report(HealthReport {
        certificate_expiry: Some(swarm.host.now),
        ..HealthReport::default()
    });
    expect_fix(&mut swarm, Rule::NodeCertificateExpiring, "why the renewal fails");
    // The renewal has succeeded.
    swarm.report(HealthReport::default());
    expect_end(&mut swarm, Rule::NodeCertificateExpiring);
}

#[test]
fn channel_failing_for_a_log_collector() {
    let mut swarm = impatient_swarm();
    swarm.report(HealthReport {
        shipping_failure: Some(Box::new(ShippingFailure {
            workload: Workload::Container("web".to_owned()),
            reason: "logs.test:514: Connection refused".to_owned(),
        })),
        ..HealthReport::default()
    });
    expect_fix(&mut swarm, Rule::ChannelFailing, "Start the collector");
    assert_eq!(swarm.recorded(), [(Rule::ChannelFailing, true)]);
    swarm.report(HealthReport::default());
    // The problem stays open until every node has reported.
    swarm.host.input(Input::Health {
        node: node(),
        session: SESSION,
        report: Box::new(HealthReport::default()),
    });
    expect_end(&mut swarm, Rule::ChannelFailing);
}

#[test]
fn root_certificate_expiring() {
    // The daemon makes the new root of a rotation, so store one in its place. The host's clock is in November 2023.
    let set_root = |swarm: &mut Swarm, last_year: i32| {
        let mut params = CertificateParams::default();
        params.not_after = date_time_ymd(last_year, 12, 1);
        let pem = params.self_signed(&KeyPair::generate().unwrap()).unwrap().pem();
        swarm.host = swarm
            .host
            .restart_with(|pending| pending.change_cluster(|cluster| cluster.root_ca.certificate_pem = pem));
        swarm.connect();
    };
    let mut swarm = impatient_swarm();
    set_root(&mut swarm, 2023);
    expect_fix(&mut swarm, Rule::RootCertificateExpiring, "--rotate");
    set_root(&mut swarm, 2043);
    expect_end(&mut swarm, Rule::RootCertificateExpiring);
}

#[test]
fn update_stuck() {
    let mut swarm = impatient_swarm();
    let mut spec = service("web:1", 1);
    spec.update.order = UpdateOrder::StartFirst;
    swarm.create(spec);
    change(&mut swarm.host, |spec| spec.task.container.image = "hang".to_owned());
    swarm.wait(31 * 60);
    expect_fix(&mut swarm, Rule::UpdateStuck, "explain web");
    change(&mut swarm.host, |spec| spec.task.container.image = "web:2".to_owned());
    expect_end(&mut swarm, Rule::UpdateStuck);
}

#[test]
fn would_not_survive_node_loss() {
    let mut swarm = impatient_swarm();
    swarm.create(on_worker(service("web", 1)));
    swarm.wait(600);
    expect_fix(&mut swarm, Rule::WouldNotSurviveNodeLoss, "survive");
    change(&mut swarm.host, |spec| spec.task.placement.constraints.clear());
    swarm.wait(610);
    expect_end(&mut swarm, Rule::WouldNotSurviveNodeLoss);
}

#[test]
fn a_lost_node_without_data_is_retired() {
    let mut swarm = impatient_swarm();
    swarm.is_worker_up = false;
    swarm.wait(90);
    let rest = expect_fix(&mut swarm, Rule::NodeDown, &format!("`shoal node retire {}`", worker()));
    assert!(!rest.contains("abandon"), "{rest}");
}

#[test]
fn node_address_changed() {
    for (routes, events) in [(&[SITE][..], 1), (&[], 0)] {
        let mut swarm = Swarm::new();
        let mut spec = service("web", 1);
        if !routes.is_empty() {
            spec = with_routes(routes, spec);
        }
        swarm.create(spec);
        for _ in 0..2 {
            swarm.host.input(Input::SessionOpened {
                node: worker(),
                session: WORKER_SESSION,
                description: Box::new(NodeDescription {
                    format_version: FormatVersion::CURRENT,
                    ..description()
                }),
                observed_address: [10, 0, 0, 12].into(),
                data_path_address: None,
            });
            swarm.wait(10);
        }
        let mut records = swarm.records(true);
        records.retain(|record| record.problem.rule == Rule::NodeAddressChanged);
        assert_eq!(records.len(), events, "{records:?}");
        for record in records {
            assert!(
                record.problem.fix.starts_with("Replace 10.0.0.2 with 10.0.0.12"),
                "{record:?}"
            );
        }
    }
}
