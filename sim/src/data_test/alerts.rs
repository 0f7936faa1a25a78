//! Problems and their notifications, from the fault to the receiver, with the default delays.

mod generated;
mod harness;
mod notifier;
mod outages;
mod receiver;

use std::time::Duration;

use shoal_proto::model::{AlertRequest, SilenceScope};

use super::maintenance::begin_maintenance;
use super::swarm::{Fault, MANAGERS};
use crate::network::HostId;
use harness::{Harness, OPS, SHOP, hostname, pinned, service, slow};

const WORKER: HostId = HostId(MANAGERS);
const OTHER_WORKER: HostId = HostId(MANAGERS + 1);

/// The documented delay of `node_down`, and the 5 seconds by which its message may be late.
const NODE_DOWN_DUE: Duration = Duration::from_secs(65);

const NOTHING: [&str; 0] = [];

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// Gives a host twenty services that cannot leave it, of which one is in the stack `shop`.
fn crowd(harness: &mut Harness, host: HostId) {
    let others = (1..20).map(|number| pinned(&format!("misc_{number}"), host));
    harness.deploy(others.chain([pinned("shop_db", host), service("shop_web", 5)]));
}

/// Checks that each channel got one alert and one resolution: `OPS` about the host, and `SHOP` about its service.
fn expect_one_loss(harness: &Harness, host: HostId) {
    let name = hostname(host);
    assert_eq!(
        harness.receiver.transcript(OPS),
        [format!("node_down {name}"), format!("resolved {name}")]
    );
    assert_eq!(
        harness.receiver.transcript(SHOP),
        ["no_running_task shop_db", "resolved shop_db"]
    );
}

#[test]
fn a_lost_host_is_one_message_and_a_stack_hears_only_of_its_service() {
    let mut harness = Harness::new(0);
    crowd(&mut harness, WORKER);
    harness.power_off(WORKER);
    harness.run_for(seconds(55));
    assert_eq!(harness.receiver.transcript(OPS), NOTHING);
    harness.run_for(seconds(30));
    harness.swarm.repair(WORKER);
    harness.settle();
    expect_one_loss(&harness, WORKER);
    for message in &harness.receiver.messages {
        assert_eq!(
            message.affected.contains("misc_1"),
            message.channel == OPS,
            "{message:?}"
        );
    }
    assert_eq!(harness.receiver.repetitions, 0);
}

#[test]
fn a_lost_host_is_reported_within_five_seconds_of_its_delay() {
    for seed in 0..8 {
        let mut harness = Harness::new(seed);
        harness.run_for(Duration::from_millis(seed * 370));
        let follower = HostId((harness.leader().0 + 1) % MANAGERS);
        let candidates = [harness.leader(), harness.leader(), follower, WORKER];
        let host = candidates[seed as usize % candidates.len()];
        let lost_at = harness.now();
        harness.power_off(host);
        harness.await_message();
        assert_eq!(
            harness.receiver.transcript(OPS),
            [format!("node_down {}", hostname(host))]
        );
        let delay = harness.now().since(lost_at);
        println!("seed {seed}: reported after {delay:?}");
        assert!(delay <= NODE_DOWN_DUE, "seed {seed}: {delay:?}");
    }
}

#[test]
fn a_lost_leader_is_one_message() {
    let mut harness = Harness::new(1);
    let leader = harness.leader();
    crowd(&mut harness, leader);
    harness.power_off(leader);
    // The quorum is at risk for longer than that rule's delay.
    harness.run_for(seconds(330));
    harness.swarm.repair(leader);
    harness.settle();
    expect_one_loss(&harness, leader);
    assert_eq!(harness.receiver.repetitions, 0);
}

#[test]
fn manager_unreachable_is_one_message_and_ends_with_a_restart_of_its_daemon() {
    let mut harness = Harness::new(11);
    let follower = HostId((harness.leader().0 + 1) % MANAGERS);
    harness.swarm.world.hosts[follower.0].manager = None;
    harness.run_for(seconds(330));
    assert_eq!(
        harness.receiver.transcript(OPS),
        [format!("manager_unreachable {}", hostname(follower))]
    );
    assert_eq!(harness.receiver.messages[0].affected, "");
    let fix = &harness.receiver.messages[0].problem.fix;
    assert!(fix.contains(&format!("shoald` on {}", hostname(follower))), "{fix}");
    harness.interrupt(follower, seconds(1));
    harness.settle();
}

#[test]
fn new_leaders_neither_repeat_nor_resolve_a_problem() {
    let mut harness = Harness::new(2);
    crowd(&mut harness, WORKER);
    let due = harness.now() + NODE_DOWN_DUE;
    harness.power_off(WORKER);
    harness.run_for(seconds(30));
    harness.interrupt(harness.leader(), seconds(3));
    harness.run_for(due.since(harness.now()));
    assert_eq!(harness.receiver.transcript(OPS), ["node_down h3"]);
    harness.run_for(seconds(5));
    harness.interrupt(harness.leader(), seconds(3));
    harness.run_for(seconds(20));
    harness.swarm.repair(WORKER);
    let returned_at = harness.now();
    harness.interrupt(harness.leader(), seconds(3));
    harness.run_for(seconds(60));
    harness.interrupt(harness.leader(), seconds(3));
    assert_eq!(harness.receiver.transcript(OPS), ["node_down h3"]);
    harness.settle();
    expect_one_loss(&harness, WORKER);
    assert_eq!(harness.receiver.repetitions, 0);
    let quiet = harness.receiver.messages.last().unwrap().at.since(returned_at);
    assert!(
        (seconds(300)..seconds(310)).contains(&quiet),
        "resolved {quiet:?} after the return"
    );
}

#[test]
fn a_leader_that_fails_while_it_sends_causes_a_repetition_with_the_same_id() {
    let mut harness = Harness::new(3);
    harness.power_off(WORKER);
    harness.await_message();
    harness.interrupt(harness.leader(), seconds(20));
    assert_eq!(harness.receiver.transcript(OPS), ["node_down h3"]);
    assert_eq!(harness.receiver.repetitions, 1);
}

#[test]
fn a_crash_loop_is_one_message() {
    let mut harness = Harness::new(4);
    harness.deploy([service("shop_api", 3)]);
    harness.crashing.insert("shop_api".to_owned());
    harness.run_for(seconds(120));
    assert_eq!(harness.receiver.transcript(OPS), ["crash_loop shop_api"]);
    harness.interrupt(harness.leader(), seconds(3));
    // The restart delay grows to its maximum.
    harness.run_for(seconds(500));
    harness.crashing.clear();
    harness.release("shop_api");
    harness.settle();
    for channel in [OPS, SHOP] {
        assert_eq!(
            harness.receiver.transcript(channel),
            ["crash_loop shop_api", "resolved shop_api"]
        );
    }
}

#[test]
fn a_flapping_node_or_service_is_one_message() {
    let mut harness = Harness::new(5);
    let on_worker = (0..5).map(|number| pinned(&format!("misc_{number}"), WORKER));
    harness.deploy(on_worker.chain([pinned("shop_api", OTHER_WORKER)]));
    // No absence is as long as the delay, and each task runs long enough to count as stable.
    for absence in [40, 40, 20, 40, 10, 40, 40] {
        harness.crash("shop_api");
        harness.power_off(WORKER);
        harness.run_for(seconds(absence));
        harness.swarm.repair(WORKER);
        harness.run_for(seconds(75 - absence));
    }
    assert_eq!(
        harness.receiver.transcript(OPS),
        ["node_down h3", "crash_loop shop_api"]
    );
}

#[test]
fn planned_work_sends_nothing() {
    let mut harness = Harness::new(6);
    harness.deploy([service("shop_web", 5), slow("shop_app")]);
    // Longer than the delay of a quorum at risk.
    harness.reboot(harness.leader(), seconds(320));
    harness.reboot(WORKER, seconds(90));
    harness.restart(harness.leader(), seconds(90));
    harness.restart(WORKER, seconds(90));
    harness.drain(OTHER_WORKER, seconds(90));
    harness.release("shop_app");
    harness.finish_release("shop_app");
    harness.settle();
    assert!(harness.receiver.messages.is_empty(), "{:#?}", harness.receiver.messages);
}

#[test]
fn maintenance_sends_nothing_until_its_host_is_overdue() {
    let mut harness = Harness::new(6);
    harness.deploy([pinned("shop_db", WORKER), service("shop_web", 5)]);
    begin_maintenance(&mut harness.swarm, WORKER);
    // A command such as the distribution's upgrade runs first, and the host does not announce its shutdown.
    harness.run_for(seconds(400));
    harness.power_off(WORKER);
    harness.run_for(seconds(14 * 60));
    assert_eq!(harness.receiver.transcript(OPS), NOTHING);
    assert_eq!(harness.receiver.transcript(SHOP), NOTHING);
    harness.await_message();
    assert_eq!(
        harness.receiver.transcript(OPS),
        [format!("node_down {}", hostname(WORKER))]
    );
    let mut records = harness.swarm.tables().unwrap().problem_records();
    assert!(records.any(|record| record.problem.fix.contains("--label-rm shoal.maintenance h3")));
}

#[test]
fn a_lost_quorum_and_its_end_arrive_once() {
    for keeps_leader in [true, false] {
        let mut harness = Harness::new(7);
        harness.deploy([service("shop_web", 5)]);
        let leader = harness.leader().0;
        let survivor = if keeps_leader { leader } else { (leader + 1) % MANAGERS };
        let lost = [1, 2].map(|offset| HostId((survivor + offset) % MANAGERS));
        for host in lost {
            harness.power_off(host);
        }
        harness.run_for(seconds(65));
        assert_eq!(harness.receiver.transcript(OPS), ["no_leader swarm"]);
        harness.run_for(seconds(60));
        for host in lost {
            harness.swarm.repair(host);
        }
        harness.settle();
        assert_eq!(harness.receiver.transcript(OPS), ["no_leader swarm", "resolved swarm"]);
        assert_eq!(harness.receiver.transcript(SHOP), NOTHING);
        assert_eq!(harness.receiver.repetitions, 0);
    }
}

#[test]
fn each_manager_that_announces_a_lost_quorum_gets_a_resolution() {
    let mut harness = Harness::new(8);
    let isolated = [HostId(0), HostId(1)];
    for host in isolated {
        harness.swarm.begin_fault(host, Fault::Partition);
    }
    harness.run_for(seconds(120));
    assert!(harness.receiver.open(OPS).len() > 1);
    for host in isolated {
        harness.swarm.repair(host);
    }
    harness.settle();
    assert!(harness.receiver.open(OPS).is_empty());
}

#[test]
fn a_manager_that_speaks_after_the_end_of_another_outage_gets_its_own_resolution() {
    let mut harness = Harness::new(8);
    harness.swarm.begin_fault(HostId(0), Fault::Partition);
    harness.run_for(seconds(70));
    harness.swarm.begin_fault(HostId(1), Fault::Partition);
    harness.run_for(seconds(5));
    harness.swarm.repair(HostId(0));
    harness.swarm.begin_fault(HostId(1), Fault::Partition);
    harness.run_for(seconds(70));
    harness.swarm.repair(HostId(1));
    harness.run_for(seconds(20));
    let mut outages = harness.receiver.transcript(OPS);
    outages.retain(|line| line.ends_with("swarm"));
    assert_eq!(
        outages,
        ["no_leader swarm", "resolved swarm", "no_leader swarm", "resolved swarm"]
    );
}

#[test]
fn an_outage_of_the_receiver_loses_nothing() {
    let mut harness = Harness::new(9);
    harness.receiver.is_down = true;
    harness.power_off(WORKER);
    harness.run_for(seconds(70));
    harness.swarm.repair(WORKER);
    harness.power_off(OTHER_WORKER);
    harness.interrupt(harness.leader(), seconds(3));
    harness.run_for(seconds(320));
    harness.receiver.is_down = false;
    harness.await_message();
    harness.run_for(seconds(30));
    // The problem of h3 began and ended during the outage, so only its resolution is sent.
    assert_eq!(harness.receiver.transcript(OPS), ["resolved h3", "node_down h4"]);
}

#[test]
fn a_silence_hides_what_heals_in_its_time_and_delays_the_rest() {
    let mut harness = Harness::new(10);
    harness.deploy([pinned("shop_db", WORKER), pinned("shop_cache", OTHER_WORKER)]);
    for host in [WORKER, OTHER_WORKER] {
        let scope = SilenceScope {
            node: hostname(host),
            ..SilenceScope::default()
        };
        harness.alert(AlertRequest::AddSilence {
            scope,
            duration: seconds(150),
            comment: String::new(),
        });
        harness.power_off(host);
    }
    let end = harness.now() + seconds(150);
    harness.run_for(seconds(90));
    harness.swarm.repair(WORKER);
    harness.interrupt(harness.leader(), seconds(3));
    harness.run_for(end.since(harness.now()) - seconds(1));
    assert!(harness.receiver.messages.is_empty(), "{:#?}", harness.receiver.messages);
    harness.run_for(seconds(6));
    assert_eq!(harness.receiver.transcript(OPS), ["node_down h4"]);
    assert_eq!(harness.receiver.transcript(SHOP), ["no_running_task shop_cache"]);
}
