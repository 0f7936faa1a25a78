//! Decisions that follow traffic: the verdict on a canary, and the number of replicas.
//!
//! [`judge`] and [`scaler`] hold the statistics, and `samples` the nodes' reports. `controller` connects them on the
//! leader. Only decisions enter the log, so a new leader begins without evidence, and neither promotes nor scales down
//! until it has gathered its own.

pub(crate) mod controller;
pub mod judge;
mod samples;
pub mod scaler;
