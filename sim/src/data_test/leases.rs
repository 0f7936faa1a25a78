//! At-most-one tasks whose lease runs out just as something else happens, which random faults rarely arrange.
//!
//! An at-most-one task may run only while its node holds a lease from the leader. Its replacement must not start before
//! that lease has expired.

use shoal_proto::model::{AT_MOST_ONE, LEASE_EXPIRY, NodeState};

use super::backups::{labelled, seconds};
use super::swarm::{Fault, MANAGERS, Swarm};
use crate::network::{HostId, LinkConditions};

const NANOS_PER_HOUR: i64 = 3_600_000_000_000;

/// Starts the task, and returns its host once no lease of an earlier leader can be left.
fn start(seed: u64) -> (Swarm, HostId) {
    let mut spec = labelled(&[(AT_MOST_ONE, "true")]);
    spec.task.container.mounts.clear();
    let mut swarm = Swarm::new(seed, Some(spec), "leases");
    swarm.run_for(LEASE_EXPIRY);
    let host = runners(&swarm)[0];
    (swarm, host)
}

/// Returns the host of each running container.
fn runners(swarm: &Swarm) -> Vec<HostId> {
    swarm
        .world
        .hosts
        .iter()
        .flat_map(|host| host.kernel.running().map(|_| host.id))
        .collect()
}

fn expect_replacement(swarm: &mut Swarm, old: HostId) {
    swarm.run_while("the task is replaced", |swarm| {
        runners(swarm).iter().all(|host| *host == old)
    });
    assert_eq!(runners(swarm).len(), 1, "{}: two tasks run", swarm.case);
}

// In these tests the daemon is killed, so its task runs until the keeper ends it.

#[test]
fn a_replacement_waits_for_the_last_renewal() {
    let (mut swarm, host) = start(0);
    swarm.begin_fault(host, Fault::Kill);
    expect_replacement(&mut swarm, host);
}

#[test]
fn a_new_leader_waits_for_a_renewal_that_it_has_not_seen() {
    let (mut swarm, host) = start(1);
    let lease = swarm.world.hosts[host.0].kernel.lease;
    swarm.run_while("the lease is renewed", |swarm| {
        swarm.world.hosts[host.0].kernel.lease == lease
    });
    swarm.begin_fault(host, Fault::Kill);
    swarm.world.feed_manager(
        swarm.world.leader().unwrap(),
        shoal_manager_core::Input::TransferLeadership,
    );
    expect_replacement(&mut swarm, host);
}

#[test]
fn a_new_leader_whose_clock_is_ahead_does_not_trust_the_stored_expiry() {
    let (mut swarm, host) = start(2);
    let leader = swarm.world.leader().unwrap();
    for follower in (0..MANAGERS).filter(|manager| *manager != leader.0) {
        swarm.world.hosts[follower].clock_offset += NANOS_PER_HOUR;
    }
    swarm.begin_fault(host, Fault::Kill);
    let node = swarm.world.hosts[host.0].node;
    swarm.run_until("the expiry is stored", |tables| {
        tables.node(node).unwrap().status.state != NodeState::Ready
    });
    swarm
        .world
        .feed_manager(leader, shoal_manager_core::Input::TransferLeadership);
    expect_replacement(&mut swarm, host);
}

/// The world checks each lease against the request that was granted.
#[test]
fn a_grant_that_arrives_after_the_next_request_counts_from_its_own() {
    let (mut swarm, host) = start(3);
    let slow = LinkConditions {
        delay_max: 2_900_000,
        ..LinkConditions::HEALTHY
    };
    swarm.world.network.set_pair(swarm.world.leader().unwrap(), host, slow);
    let lease = swarm.world.hosts[host.0].kernel.lease;
    swarm.run_for(seconds(60));
    assert!(swarm.world.hosts[host.0].kernel.lease > lease, "no grant arrived");
}
