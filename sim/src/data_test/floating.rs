//! Tests floating addresses: IP addresses that the leader gives to one node, the *holder*, and moves if that node
//! fails. The *command* is the user's `shoal.floating.command`, which the leader runs when the holders or serving nodes
//! change.
//!
//! [`lan`] checks the invariants. The times that `run_for` and `run_until` take are in seconds.

mod lan;

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    Availability, ControlRequest, Departure, FloatingRole, HealthReport, HostRoute, NodeStatus, Rule,
};

use super::swarm::{Fault, HOSTS, MANAGERS, seeds};
use crate::network::{Cut, HostId, HostSet};
use crate::rng::SimRng;
pub(super) use lan::Events;
use lan::Lan;

const ADDRESS: &str = "198.51.100.9";
const FLOATING_COMMAND: &str = "shoal.floating.command";
const PROXY_NODES: &str = "shoal.proxy.nodes";

/// Returns a LAN with one floating address, and the host that holds it.
fn held(seed: u64) -> (Lan, HostId) {
    let mut lan = Lan::new(seed);
    let holder = lan.float(ADDRESS)[0];
    (lan, holder)
}

/// Gives the address to this host, whatever the leader would prefer.
fn pin(lan: &mut Lan, host: HostId) {
    lan.label(PROXY_NODES, &format!("node.hostname==h{}", host.0)).unwrap();
    assert_eq!(lan.float(ADDRESS), [host]);
    lan.label(PROXY_NODES, "").unwrap();
}

#[test]
fn addresses_avoid_the_leader_and_each_other_and_go_when_they_are_removed() {
    let mut lan = Lan::new(0);
    let holders = lan.float("198.51.100.9,198.51.100.10,2001:db8::9,2001:db8::a");
    assert_eq!(holders.iter().collect::<BTreeSet<_>>().len(), 4);
    assert!(!holders.contains(&lan.leader()));
    assert_eq!(lan.float(ADDRESS), holders[..1]);
    assert_eq!(lan.swarm.tables().unwrap().floating_addresses().count(), 1);
    lan.label("shoal.floating.paused", "true").unwrap();
    lan.run_until(1, |lan| lan.role(holders[0]).is_none());
}

#[test]
fn a_lost_holder_is_replaced_and_does_not_get_the_address_back() {
    for (seed, fault) in [(0, Fault::Reboot), (1, Fault::Partition)] {
        for is_leader in [false, true] {
            let mut lan = Lan::new(seed);
            let holder = if is_leader { lan.leader() } else { HostId(MANAGERS) };
            pin(&mut lan, holder);
            lan.fail(holder, fault);
            // Simulated nodes probe once a second, and leave a silent leader only when their session times out.
            let limit_seconds = if is_leader { 12 } else { 2 };
            lan.run_until(limit_seconds, |lan| lan.server().is_some());
            let successor = lan.server().unwrap();
            assert!(
                matches!(lan.role(successor), Some(FloatingRole::Hold { previous: None, terms }) if !terms.probes_first)
            );
            lan.run_for(5);
            lan.must_serve = true;
            lan.repair(holder);
            assert_eq!(lan.settle(), [successor]);
        }
    }
}

#[test]
fn a_holder_that_is_cut_off_from_the_managers_yields_to_its_successor() {
    for seed in 0..4 {
        let mut lan = Lan::new(seed);
        let holder = HostId(MANAGERS);
        pin(&mut lan, holder);
        lan.must_serve = true;
        lan.swarm.world.network.cut(Cut {
            from: HostSet::first(MANAGERS),
            to: HostSet::default().with(holder),
        });
        lan.run_until(5, |lan| lan.server() != Some(holder));
        let successor = lan.server();
        let end = lan.now() + Duration::from_secs(10);
        lan.run_until(11, |lan| lan.server() != successor || lan.now() >= end);
        assert_eq!(lan.server(), successor, "seed {seed}");
    }
}

#[test]
fn a_holder_without_a_session_drops_an_address_that_another_host_announces() {
    let mut lan = Lan::new(0);
    let holder = HostId(MANAGERS);
    pin(&mut lan, holder);
    lan.fail(holder, Fault::Partition);
    lan.run_for(10);
    // It returns to the LAN, but still reaches no manager.
    lan.swarm.world.network.clear_faults();
    lan.swarm.world.network.cut(Cut {
        from: HostSet::first(MANAGERS),
        to: HostSet::default().with(holder),
    });
    assert_ne!(lan.settle(), [holder]);
}

#[test]
fn restarts_of_daemons_and_changes_of_the_leader_move_nothing() {
    let (mut lan, holder) = held(0);
    lan.must_serve = true;
    for (host, is_announced) in [(holder, false), (holder, true), (lan.leader(), false)] {
        if is_announced {
            lan.swarm.world.announce(host, Departure::Restart);
            lan.run_for(1);
        }
        lan.fail(host, Fault::Kill);
        lan.run_for(7);
        lan.repair(host);
        assert_eq!(lan.settle(), [holder]);
    }
}

#[test]
fn an_address_moves_before_it_expires_on_a_holder_without_a_daemon() {
    let (mut lan, holder) = held(0);
    lan.swarm.world.announce(holder, Departure::Restart);
    lan.run_for(1);
    lan.fail(holder, Fault::Kill);
    lan.run_for(12);
    let record = lan.swarm.tables().unwrap().floating_addresses().next().unwrap();
    assert_ne!(record.holder, lan.swarm.world.hosts[holder.0].node);
}

#[test]
fn the_holder_keeps_the_address_without_a_quorum_even_if_its_daemon_restarts() {
    let mut lan = Lan::new(1);
    let holder = HostId(MANAGERS);
    pin(&mut lan, holder);
    lan.must_serve = true;
    for host in 0..MANAGERS {
        lan.fail(HostId(host), Fault::Reboot);
    }
    lan.run_for(10);
    lan.fail(holder, Fault::Kill);
    lan.run_for(1);
    lan.repair(holder);
    lan.run_for(70);
    for host in 0..MANAGERS {
        lan.repair(HostId(host));
    }
    assert_eq!(lan.settle(), [holder]);
}

#[test]
fn a_drain_and_maintenance_end_only_after_the_handover() {
    for finished in [NodeStatus::DRAINED, "ready to reboot"] {
        let (mut lan, holder) = held(0);
        let node = lan
            .swarm
            .tables()
            .unwrap()
            .node(lan.swarm.world.hosts[holder.0].node)
            .unwrap()
            .clone();
        let mut spec = node.spec.clone();
        if finished != NodeStatus::DRAINED {
            spec.labels.insert("shoal.maintenance".to_owned(), "true".to_owned());
        } else {
            spec.availability = Availability::Drain;
        }
        lan.must_serve = true;
        let began = lan.now();
        lan.swarm.submit(ControlRequest::UpdateNode {
            node: node.id,
            version: node.meta.version,
            spec,
        });
        lan.run_until(1, |lan| {
            lan.role(holder) == Some(FloatingRole::HandOver) && lan.server() != Some(holder)
        });
        let previous = Some(lan.swarm.world.hosts[holder.0].ip());
        let role = lan.role(lan.server().unwrap());
        assert!(matches!(role, Some(FloatingRole::Hold { previous: found, .. }) if found == previous));
        lan.run_until(7, |lan| lan.message(holder).starts_with(finished));
        assert!(lan.now().since(began).as_secs() >= 5);
        assert_ne!(lan.settle(), [holder]);
    }
}

#[test]
fn a_host_hands_over_before_it_shuts_down() {
    let (mut lan, holder) = held(1);
    lan.must_serve = true;
    lan.swarm
        .world
        .feed_agent(holder, shoal_worker_core::Input::HostShutdown);
    lan.run_until(7, |lan| {
        lan.swarm.world.hosts[holder.0]
            .agent
            .as_ref()
            .unwrap()
            .core
            .is_shut_down()
    });
    assert_eq!(lan.role(holder), None);
    lan.fail(holder, Fault::Reboot);
    assert_ne!(lan.settle(), [holder]);
}

#[test]
fn the_last_node_that_can_serve_keeps_the_address_and_older_nodes_get_none() {
    let mut lan = Lan::new(0);
    lan.label(PROXY_NODES, "node.role==worker").unwrap();
    lan.describe(HostId(3), |description| description.format_version = FormatVersion::V14);
    assert_eq!(lan.float(ADDRESS), [HostId(4)]);
    lan.swarm.set_availability(HostId(4), Availability::Drain);
    assert_eq!(lan.settle(), [HostId(4)]);
    assert_eq!(lan.message(HostId(4)), NodeStatus::DRAINED);
    assert_eq!(lan.problem(Rule::FloatingAddressDown), None);
    lan.fail(HostId(4), Fault::Reboot);
    lan.run_for(15);
    assert_eq!(
        lan.problem(Rule::FloatingAddressDown).unwrap(),
        format!("{ADDRESS}: its holder h4 is unreachable.")
    );
    lan.describe(HostId(3), |description| {
        description.format_version = FormatVersion::CURRENT
    });
    assert_eq!(lan.settle(), [HostId(3)]);
}

#[test]
fn a_new_address_goes_to_a_node_that_can_probe_it() {
    for (earlier, current) in [(HostId(3), HostId(4)), (HostId(4), HostId(3))] {
        let mut lan = Lan::new(0);
        lan.label(PROXY_NODES, "node.role==worker").unwrap();
        lan.describe(earlier, |description| description.format_version = FormatVersion::V16);
        assert_eq!(lan.float("2001:db8::9"), [current]);
    }
}

/// Returns a LAN whose hosts all have the subnet of [`ADDRESS`], and its leader, which finds that address in use.
fn in_use_at_the_leader(command: &str) -> (Lan, HostId) {
    let mut lan = Lan::new(0);
    lan.label(FLOATING_COMMAND, command).unwrap();
    let route = HostRoute {
        subnet: "198.51.100.0/24".parse().unwrap(),
        is_direct: true,
    };
    for host in (0..HOSTS).map(HostId) {
        lan.describe(host, |description| description.routes = vec![route]);
    }
    let leader = lan.leader();
    pin(&mut lan, leader);
    let report = HealthReport {
        floating_conflicts: [(ADDRESS.parse().unwrap(), "a printer".to_owned())].into(),
        ..HealthReport::default()
    };
    lan.report(leader, report);
    lan.run_for(1);
    (lan, leader)
}

#[test]
fn an_address_in_use_is_probed_again_after_the_loss_of_its_holder_and_leader() {
    let (mut lan, leader) = in_use_at_the_leader("");
    lan.label(FLOATING_COMMAND, "true").unwrap();
    lan.fail(leader, Fault::Reboot);
    lan.run_until(12, |lan| lan.server().is_some());
    let successor = lan.server().unwrap();
    // This report is from before its own probe.
    lan.report(successor, HealthReport::default());
    lan.run_for(1);
    let role = lan.role(successor);
    assert!(matches!(role, Some(FloatingRole::Hold { terms, .. }) if terms.probes_first));
}

#[test]
fn a_probe_lasts_until_its_own_result_is_reported() {
    let (mut lan, holder) = in_use_at_the_leader("true");
    let is_probing = |lan: &mut Lan| lan.status().addresses[0].is_probing;
    let add_again = |lan: &mut Lan| {
        for list in ["", ADDRESS] {
            lan.label("shoal.floating.addresses", list).unwrap();
            lan.run_for(1);
        }
    };
    let is_routed = |lan: &Lan| {
        lan.runs
            .iter()
            .any(|run| run.environment["SHOAL_HOLDERS"].contains(ADDRESS))
    };
    lan.label(PROXY_NODES, &format!("node.hostname==h{}", holder.0))
        .unwrap();
    assert!(!is_probing(&mut lan));

    // The same result again causes no report.
    add_again(&mut lan);
    assert!(is_probing(&mut lan));
    lan.run_for(11);
    assert!(!is_probing(&mut lan));

    add_again(&mut lan);
    lan.report(holder, HealthReport::default());
    lan.run_for(11);
    assert!(is_probing(&mut lan) && !is_routed(&lan));
    let report = HealthReport {
        floating_free: [ADDRESS.parse().unwrap()].into(),
        ..HealthReport::default()
    };
    lan.report(holder, report);
    lan.run_until(10, is_routed);
    assert!(!is_probing(&mut lan));
}

#[test]
fn a_later_command_ignores_the_gateway_and_a_pause_does_not_lift_the_probe() {
    let (mut lan, holder) = in_use_at_the_leader("");
    assert!(lan.status().addresses[0].is_in_use);
    lan.label(FLOATING_COMMAND, "true").unwrap();
    lan.run_for(1);
    let role = lan.role(holder);
    assert!(matches!(role, Some(FloatingRole::Hold { terms, .. }) if terms.probes_first && terms.ignores_gateway));

    lan.label("shoal.floating.paused", "true").unwrap();
    lan.run_for(1);
    lan.label("shoal.floating.paused", "").unwrap();
    let next = lan.settle()[0];
    assert!(matches!(lan.role(next), Some(FloatingRole::Hold { terms, .. }) if terms.probes_first));
}

#[test]
fn a_command_does_not_lift_the_probe_unless_the_address_is_stated_to_be_routed() {
    const ROUTED: &str = "shoal.floating.routed";
    let (mut lan, holder) = in_use_at_the_leader("true");
    let probes = |lan: &Lan| matches!(lan.role(holder), Some(FloatingRole::Hold { terms, .. }) if terms.probes_first);
    lan.label(ROUTED, "203.0.113.1").unwrap();
    lan.run_for(1);
    assert!(probes(&lan));
    let fault = lan.status().addresses.remove(0).fault.unwrap();
    assert!(
        fault.contains("in use by a printer") && fault.contains(ROUTED),
        "{fault}"
    );

    let is_routed = |lan: &Lan| lan.runs.last().unwrap().environment["SHOAL_HOLDERS"].contains(ADDRESS);
    lan.run_for(5);
    assert!(!is_routed(&lan));

    lan.label(ROUTED, ADDRESS).unwrap();
    lan.run_until(10, is_routed);
    assert!(!probes(&lan));
    let view = lan.status().addresses.remove(0);
    assert_eq!((view.fault, view.warning), (None, None));

    // Now the address is held without a probe or a statement, as after an upgrade.
    lan.label(ROUTED, "").unwrap();
    // A problem is listed once it has lasted for this long.
    lan.run_for(4);
    assert!(!probes(&lan));
    let cause = lan.problem(Rule::FloatingAddressDown).unwrap();
    assert!(cause.contains("a printer answers for it too"), "{cause}");
}

#[test]
fn an_ipv6_address_outside_the_lans_causes_a_warning() {
    let mut lan = Lan::new(0);
    let route = HostRoute {
        subnet: "fd00::/64".parse().unwrap(),
        is_direct: true,
    };
    lan.describe(HostId(0), |description| description.routes = vec![route]);
    lan.float("fd00::9");
    assert_eq!(lan.status().addresses[0].warning, None);
    lan.float("2001:db8::9");
    assert!(lan.status().addresses[0].warning.is_some());
}

#[test]
fn an_address_leaves_a_closed_firewall_only_for_an_open_one() {
    let (mut lan, holder) = held(0);
    let closed = HealthReport {
        closed_route_ports: vec![80],
        ..HealthReport::default()
    };
    for host in (0..HOSTS).map(HostId) {
        lan.report(host, closed.clone());
    }
    assert_eq!(lan.settle(), [holder]);
    let opened = lan.leader();
    lan.report(opened, HealthReport::default());
    assert_eq!(lan.settle(), [opened]);
}

#[test]
fn an_address_of_a_lan_stays_on_that_lan() {
    let mut lan = Lan::new(0);
    let leader = lan.leader();
    let route = HostRoute {
        subnet: "198.51.100.0/24".parse().unwrap(),
        is_direct: true,
    };
    lan.describe(leader, |description| description.routes = vec![route]);
    assert_eq!(lan.float(ADDRESS), [leader]);
    lan.swarm.set_availability(leader, Availability::Drain);
    assert_eq!(lan.settle(), [leader]);
    lan.label(FLOATING_COMMAND, "route").unwrap();
    assert_ne!(lan.settle(), [leader]);
}

#[test]
fn an_address_leaves_a_failed_proxy_and_does_not_circle_between_nodes_that_cannot_hold_it() {
    let (mut lan, first) = held(0);
    lan.report(
        first,
        HealthReport {
            proxy_error: Some("port 80 is taken".to_owned()),
            ..HealthReport::default()
        },
    );
    let mut tried = vec![first];
    for _ in 1..HOSTS {
        let holder = lan.settle()[0];
        assert!(!tried.contains(&holder), "{tried:?}");
        // A node's error ends with its role.
        for host in &tried[1..] {
            lan.report(*host, HealthReport::default());
        }
        lan.report(
            holder,
            HealthReport {
                floating_error: Some("no".to_owned()),
                ..HealthReport::default()
            },
        );
        tried.push(holder);
    }
    assert_eq!(lan.settle(), tried[HOSTS - 1..]);
    assert_eq!(
        lan.problem(Rule::FloatingAddressDown).unwrap(),
        format!("{ADDRESS}: h{}: no.", tried[HOSTS - 1].0)
    );
}

#[test]
fn the_command_is_retried_with_the_newest_facts_and_holds_up_a_handover() {
    let (mut lan, holder) = held(0);
    lan.command_result = Some(Err("ended with exit status: 1".to_owned()));
    lan.label(FLOATING_COMMAND, "assign").unwrap();
    lan.run_until(20, |lan| lan.runs.len() == 5);
    let pauses: Vec<u64> = lan
        .runs
        .windows(2)
        .map(|pair| pair[1].started.since(pair[0].started).as_secs())
        .collect();
    assert_eq!(pauses, [1, 2, 4, 8]);
    assert!(
        lan.problem(Rule::FloatingCommandFailing)
            .unwrap()
            .contains("exit status: 1")
    );
    // A move ends the pause. The facts change again while that run hangs.
    lan.command_result = None;
    lan.swarm.set_availability(holder, Availability::Drain);
    lan.run_for(10);
    assert_eq!(lan.role(holder), Some(FloatingRole::HandOver));
    let second = lan.server().unwrap();
    lan.swarm.set_availability(second, Availability::Drain);
    lan.run_for(1);
    lan.command_result = Some(Ok(()));
    let third = lan.settle()[0];
    let line = |host: HostId| {
        let host = &lan.swarm.world.hosts[host.0];
        format!("{ADDRESS} h{} {} {}", host.id.0, host.node, host.ip())
    };
    let told: Vec<&String> = lan.runs[5..]
        .iter()
        .map(|run| &run.environment["SHOAL_HOLDERS"])
        .collect();
    assert_eq!(told, [&line(second), &line(third)]);
    assert!(lan.status().command.unwrap().is_current);
    assert_eq!(lan.problem(Rule::FloatingCommandFailing), None);
}

#[test]
fn the_command_follows_the_serving_nodes_without_an_address_and_never_gets_none() {
    let mut lan = Lan::new(1);
    lan.label(PROXY_NODES, "node.role==worker").unwrap();
    lan.label(FLOATING_COMMAND, "publish").unwrap();
    lan.settle();
    let leader = lan.leader();
    // Only the new leader runs it again.
    for host in [HostId(3), leader] {
        lan.fail(host, Fault::Kill);
        lan.run_for(10);
        lan.repair(host);
        lan.settle();
    }
    for host in [3, 4] {
        lan.fail(HostId(host), Fault::Reboot);
        lan.settle();
    }
    let count = |name: &str| Vec::from_iter(lan.runs.iter().map(|run| run.environment[name].split(' ').count()));
    assert_eq!(count("SHOAL_SERVING_NAMES"), [2, 2, 1]);
    let facts = &lan.runs[2].environment;
    assert_eq!(
        [&facts["SHOAL_SERVING_NAMES"], &facts["SHOAL_SERVING_ADDRESSES"]],
        ["h4", "192.0.2.5"]
    );
    assert_eq!(facts["SHOAL_HOLDERS"], "");
}

#[test]
fn after_any_faults_each_address_has_one_holder_and_the_command_knows_it() {
    for seed in seeds("0..3") {
        let mut lan = Lan::new(seed);
        let mut rng = SimRng::new(seed);
        lan.label(FLOATING_COMMAND, "assign").unwrap();
        lan.float("198.51.100.9,198.51.100.10,2001:db8::9");
        for _ in 0..12 {
            let hosts = [(); 2].map(|()| HostId(*rng.one_of(&[0, 1, 2, 3, 4]).unwrap()));
            let fault = *rng.one_of(&[Fault::Kill, Fault::Reboot, Fault::Partition]).unwrap();
            for host in hosts {
                lan.fail(host, fault);
                lan.run_for(rng.millis(0..5000).as_secs());
            }
            for host in hosts {
                lan.repair(host);
            }
            lan.run_for(rng.millis(0..4000).as_secs());
        }
        lan.run_for(10);
        let holders = lan.settle();
        let facts = &lan.runs.last().unwrap().environment;
        let told = facts["SHOAL_HOLDERS"]
            .lines()
            .map(|line| line.split(' ').nth(1).unwrap().to_owned());
        assert!(
            told.eq(holders.iter().map(|host| format!("h{}", host.0))),
            "seed {seed}: {facts:?}"
        );
        assert_eq!(facts["SHOAL_SERVING_NAMES"].split(' ').count(), HOSTS, "seed {seed}");
    }
}
