//! Decides when a node may go down for a reboot, an upgrade or its retirement.
//!
//! A *run* is one command that takes nodes down in turn. A swarm has at most one, and its client renews it every few
//! seconds. The run asks for a *grant* for each node. [`requests`] handles the client's requests, [`spare`] judges
//! whether the swarm can spare a node, and [`labels`] applies the same rules to clients that only set labels.
//!
//! Invariant: every judgement counts the nodes in maintenance as down, even while they still answer.

pub(crate) mod labels;
pub(crate) mod requests;
mod runs;
mod spare;

pub(crate) use runs::{describe, members_during_maintenance, members_during_run, state, view};
