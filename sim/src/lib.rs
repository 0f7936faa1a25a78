//! A deterministic, single-threaded simulator of whole swarms: control planes, workers, network, disks and clock.
//!
//! The manager and worker cores are the real ones. Everything around them is modelled, but none of their decisions are.
//! A world handles one event after another from its queue. Time comes from the queue and randomness from the seed, so a
//! seed reproduces its run exactly. A scenario drives the world: [`fault_test`] injects faults and checks invariants,
//! and [`stack_sim`] simulates a user's stack.

#![forbid(unsafe_code)]
#![cfg_attr(
    not(feature = "fault-test"),
    allow(dead_code, reason = "only the fault test injects every kind of fault")
)]

#[cfg(test)]
mod data_test;
mod event;
#[cfg(feature = "fault-test")]
pub mod fault_test;
mod host;
mod limits;
mod network;
mod queue;
mod raft_message;
mod rng;
mod scenario;
pub mod stack_sim;
mod stream;
mod text;
mod trace;
#[cfg(test)]
mod traffic_test;
mod world;
