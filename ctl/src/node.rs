//! `shoal node`: lists, inspects and updates the nodes of the swarm.

mod change;
mod command;
mod drain;
mod list;
mod name;
mod show;

pub(crate) use command::NodeCommand;
pub(crate) use name::resolve;
