//! `shoal network`: manages local and swarm-scoped networks.

mod change;
mod command;
mod connection;
mod verify;

pub(crate) use command::NetworkCommand;
