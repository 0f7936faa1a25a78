//! `shoal node`: lists, inspects and updates the nodes of the swarm, and shows their resource usage.

mod change;
mod command;
mod list;
mod remove;
mod show;
mod stats;

pub(crate) use command::NodeCommand;
