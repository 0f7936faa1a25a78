//! `shoal swarm`: forming a swarm, entering and leaving it, and what holds for all of it.

mod api;
mod backup;
mod ca;
mod command;
mod form;
mod recover;
mod settings;
mod tokens;

pub(crate) use command::SwarmCommand;
