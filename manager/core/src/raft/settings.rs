//! The raft-rs configuration.

use raft::Config;

use crate::PlaneConfig;
use crate::limits::{APPEND_BYTES, APPENDS_IN_FLIGHT, APPLIED_BYTES, ELECTION_TIMEOUT_SPREAD};

/// Returns the configuration for a member that has applied its log up to `applied`.
pub(super) fn settings(config: &PlaneConfig, applied: u64) -> Config {
    Config {
        id: config.raft_id,
        election_tick: config.election_ticks,
        heartbeat_tick: config.heartbeat_ticks,
        applied,
        max_size_per_msg: APPEND_BYTES,
        max_inflight_msgs: APPENDS_IN_FLIGHT,
        max_committed_size_per_ready: APPLIED_BYTES as u64,
        check_quorum: true,
        pre_vote: true,
        min_election_tick: config.election_ticks,
        // This only bounds the timeouts that `ElectionTimeout` sets.
        max_election_tick: config.election_ticks * ELECTION_TIMEOUT_SPREAD,
        ..Config::default()
    }
}
