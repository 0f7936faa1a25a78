//! `shoal node`: lists, inspects and updates the nodes of the swarm, and shows their resource usage.

mod change;
mod command;
mod drain;
mod list;
mod name;
mod remove;
mod samples;
mod show;
mod stats;
mod volumes;

pub(crate) use command::NodeCommand;
pub(crate) use drain::wait_for_drain;
pub(crate) use name::resolve;
pub(crate) use samples::{SampleFlags, Samples};
pub(crate) use volumes::{describe as describe_record, drain_warning, fetch_records};
