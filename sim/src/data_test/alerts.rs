//! Problems and their notifications, from the fault to the receiver, with the default delays.

mod generated;
mod harness;
mod notifier;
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
fn crowd(it: &mut Harness, host: HostId) {
    let others = (1..20).map(|number| pinned(&format!("misc_{number}"), host));
    it.deploy(others.chain([pinned("shop_db", host), service("shop_web", 5)]));
}

fn expect_one_loss(it: &Harness, host: HostId) {
    let name = hostname(host);
    assert_eq!(
        it.receiver.transcript(OPS),
        [format!("node_down {name}"), format!("resolved {name}")]
    );
    assert_eq!(
        it.receiver.transcript(SHOP),
        ["no_running_task shop_db", "resolved shop_db"]
    );
}

#[test]
fn a_lost_host_is_one_message_and_a_stack_hears_only_of_its_service() {
    let mut it = Harness::new(0);
    crowd(&mut it, WORKER);
    it.power_off(WORKER);
    it.run_for(seconds(55));
    assert_eq!(it.receiver.transcript(OPS), NOTHING);
    it.run_for(seconds(30));
    it.swarm.repair(WORKER);
    it.settle();
    expect_one_loss(&it, WORKER);
    for message in &it.receiver.messages {
        assert_eq!(
            message.affected.contains("misc_1"),
            message.channel == OPS,
            "{message:?}"
        );
    }
    assert_eq!(it.receiver.repetitions, 0);
}

#[test]
fn a_lost_host_is_reported_within_five_seconds_of_its_delay() {
    for seed in 0..8 {
        let mut it = Harness::new(seed);
        it.run_for(Duration::from_millis(seed * 370));
        let follower = HostId((it.leader().0 + 1) % MANAGERS);
        let host = [it.leader(), it.leader(), follower, WORKER][seed as usize % 4];
        let lost_at = it.now();
        it.power_off(host);
        it.await_message();
        assert_eq!(it.receiver.transcript(OPS), [format!("node_down {}", hostname(host))]);
        let delay = it.now().since(lost_at);
        println!("seed {seed}: reported after {delay:?}");
        assert!(delay <= NODE_DOWN_DUE, "seed {seed}: {delay:?}");
    }
}

#[test]
fn a_lost_leader_is_one_message() {
    let mut it = Harness::new(1);
    let leader = it.leader();
    crowd(&mut it, leader);
    it.power_off(leader);
    // The quorum is at risk for longer than that rule's delay.
    it.run_for(seconds(330));
    it.swarm.repair(leader);
    it.settle();
    expect_one_loss(&it, leader);
    assert_eq!(it.receiver.repetitions, 0);
}

#[test]
fn a_manager_whose_node_still_works_is_one_message() {
    let mut it = Harness::new(11);
    let follower = HostId((it.leader().0 + 1) % MANAGERS);
    it.swarm.world.hosts[follower.0].manager = None;
    it.run_for(seconds(330));
    assert_eq!(
        it.receiver.transcript(OPS),
        [format!("manager_unreachable {}", hostname(follower))]
    );
    assert_eq!(it.receiver.messages[0].affected, "");
}

#[test]
fn new_leaders_neither_repeat_nor_resolve_a_problem() {
    let mut it = Harness::new(2);
    crowd(&mut it, WORKER);
    let due = it.now() + NODE_DOWN_DUE;
    it.power_off(WORKER);
    it.run_for(seconds(30));
    it.interrupt(it.leader(), seconds(3));
    it.run_for(due.since(it.now()));
    assert_eq!(it.receiver.transcript(OPS), ["node_down h3"]);
    it.run_for(seconds(5));
    it.interrupt(it.leader(), seconds(3));
    it.run_for(seconds(20));
    it.swarm.repair(WORKER);
    let returned_at = it.now();
    it.interrupt(it.leader(), seconds(3));
    it.run_for(seconds(60));
    it.interrupt(it.leader(), seconds(3));
    assert_eq!(it.receiver.transcript(OPS), ["node_down h3"]);
    it.settle();
    expect_one_loss(&it, WORKER);
    assert_eq!(it.receiver.repetitions, 0);
    let quiet = it.receiver.messages.last().unwrap().at.since(returned_at);
    assert!(
        (seconds(300)..seconds(310)).contains(&quiet),
        "resolved {quiet:?} after the return"
    );
}

#[test]
fn a_leader_that_fails_while_it_sends_causes_a_repetition_with_the_same_id() {
    let mut it = Harness::new(3);
    it.power_off(WORKER);
    it.await_message();
    it.interrupt(it.leader(), seconds(20));
    assert_eq!(it.receiver.transcript(OPS), ["node_down h3"]);
    assert_eq!(it.receiver.repetitions, 1);
}

#[test]
fn a_crash_loop_is_one_message() {
    let mut it = Harness::new(4);
    it.deploy([service("shop_api", 3)]);
    it.crashing.insert("shop_api".to_owned());
    it.run_for(seconds(120));
    assert_eq!(it.receiver.transcript(OPS), ["crash_loop shop_api"]);
    it.interrupt(it.leader(), seconds(3));
    // The restart delay grows to its maximum.
    it.run_for(seconds(500));
    it.crashing.clear();
    it.release("shop_api");
    it.settle();
    for channel in [OPS, SHOP] {
        assert_eq!(
            it.receiver.transcript(channel),
            ["crash_loop shop_api", "resolved shop_api"]
        );
    }
}

#[test]
fn a_flapping_node_or_service_is_one_message() {
    let mut it = Harness::new(5);
    let on_worker = (0..5).map(|number| pinned(&format!("misc_{number}"), WORKER));
    it.deploy(on_worker.chain([pinned("shop_api", OTHER_WORKER)]));
    // No absence is as long as the delay, and each task runs long enough to count as stable.
    for absence in [40, 40, 20, 40, 10, 40, 40] {
        it.crash("shop_api");
        it.power_off(WORKER);
        it.run_for(seconds(absence));
        it.swarm.repair(WORKER);
        it.run_for(seconds(75 - absence));
    }
    assert_eq!(it.receiver.transcript(OPS), ["node_down h3", "crash_loop shop_api"]);
}

#[test]
fn planned_work_sends_nothing() {
    let mut it = Harness::new(6);
    it.deploy([
        pinned("shop_db", WORKER),
        pinned("misc_db", it.leader()),
        service("shop_web", 5),
        slow("shop_app"),
    ]);
    // Longer than the delay of a quorum at risk.
    it.reboot(it.leader(), seconds(320));
    it.reboot(WORKER, seconds(90));
    it.restart(it.leader(), seconds(90));
    it.restart(WORKER, seconds(90));
    it.drain(OTHER_WORKER, seconds(90));
    it.release("shop_app");
    it.finish_release("shop_app");
    it.settle();
    assert!(it.receiver.messages.is_empty(), "{:#?}", it.receiver.messages);
}

#[test]
fn maintenance_sends_nothing_until_its_host_is_overdue() {
    let mut it = Harness::new(6);
    it.deploy([pinned("shop_db", WORKER), service("shop_web", 5)]);
    begin_maintenance(&mut it.swarm, WORKER);
    // A command such as the distribution's upgrade runs first, and the host does not announce its shutdown.
    it.run_for(seconds(400));
    it.power_off(WORKER);
    it.run_for(seconds(14 * 60));
    assert_eq!(it.receiver.transcript(OPS), NOTHING);
    assert_eq!(it.receiver.transcript(SHOP), NOTHING);
    it.await_message();
    assert_eq!(it.receiver.transcript(OPS), [format!("node_down {}", hostname(WORKER))]);
    let mut records = it.swarm.tables().unwrap().problem_records();
    assert!(records.any(|record| record.problem.fix.contains("--label-rm shoal.maintenance h3")));
}

#[test]
fn a_lost_quorum_and_its_end_arrive_once() {
    for keeps_leader in [true, false] {
        let mut it = Harness::new(7);
        it.deploy([service("shop_web", 5)]);
        let survivor = (it.leader().0 + usize::from(!keeps_leader)) % MANAGERS;
        let lost = [1, 2].map(|offset| HostId((survivor + offset) % MANAGERS));
        lost.into_iter().for_each(|host| it.power_off(host));
        it.run_for(seconds(65));
        assert_eq!(it.receiver.transcript(OPS), ["no_leader swarm"]);
        it.run_for(seconds(60));
        lost.into_iter().for_each(|host| it.swarm.repair(host));
        it.settle();
        assert_eq!(it.receiver.transcript(OPS), ["no_leader swarm", "resolved swarm"]);
        assert_eq!(it.receiver.transcript(SHOP), NOTHING);
        assert_eq!(it.receiver.repetitions, 0);
    }
}

#[test]
fn a_manager_that_speaks_after_the_end_of_another_outage_gets_its_own_resolution() {
    let mut it = Harness::new(8);
    it.swarm.begin_fault(HostId(0), Fault::Partition);
    it.run_for(seconds(70));
    it.swarm.begin_fault(HostId(1), Fault::Partition);
    it.run_for(seconds(5));
    it.swarm.repair(HostId(0));
    it.swarm.begin_fault(HostId(1), Fault::Partition);
    it.run_for(seconds(70));
    it.swarm.repair(HostId(1));
    it.run_for(seconds(20));
    let mut outages = it.receiver.transcript(OPS);
    outages.retain(|line| line.ends_with("swarm"));
    assert_eq!(
        outages,
        ["no_leader swarm", "resolved swarm", "no_leader swarm", "resolved swarm"]
    );
}

#[test]
fn an_outage_of_the_receiver_loses_nothing() {
    let mut it = Harness::new(9);
    it.receiver.is_down = true;
    it.power_off(WORKER);
    it.run_for(seconds(70));
    it.swarm.repair(WORKER);
    it.power_off(OTHER_WORKER);
    it.interrupt(it.leader(), seconds(3));
    it.run_for(seconds(320));
    it.receiver.is_down = false;
    it.await_message();
    it.run_for(seconds(30));
    // The resolution of a problem that began and ended in the outage says both.
    assert_eq!(it.receiver.transcript(OPS), ["resolved h3", "node_down h4"]);
}

#[test]
fn a_silence_hides_what_heals_in_its_time_and_delays_the_rest() {
    let mut it = Harness::new(10);
    it.deploy([pinned("shop_db", WORKER), pinned("shop_cache", OTHER_WORKER)]);
    for host in [WORKER, OTHER_WORKER] {
        let scope = SilenceScope {
            node: hostname(host),
            ..SilenceScope::default()
        };
        it.alert(AlertRequest::AddSilence {
            scope,
            duration: seconds(150),
            comment: String::new(),
        });
        it.power_off(host);
    }
    let end = it.now() + seconds(150);
    it.run_for(seconds(90));
    it.swarm.repair(WORKER);
    it.interrupt(it.leader(), seconds(3));
    it.run_for(end.since(it.now()) - seconds(1));
    assert!(it.receiver.messages.is_empty(), "{:#?}", it.receiver.messages);
    it.run_for(seconds(6));
    assert_eq!(it.receiver.transcript(OPS), ["node_down h4"]);
    assert_eq!(it.receiver.transcript(SHOP), ["no_running_task shop_cache"]);
}
