//! `shoal node`: the hosts of the swarm, what they are and what they may do.

mod change;
mod command;
mod drain;
mod list;
mod name;
mod show;

pub(crate) use command::NodeCommand;
pub(crate) use name::resolve;
