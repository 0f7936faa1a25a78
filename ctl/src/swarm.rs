//! `shoal swarm`: creates, joins and leaves a swarm, and manages swarm-wide settings.

mod backup;
mod backup_flags;
mod ca;
mod command;
mod dns_flags;
mod floating;
mod init_join;
mod maintenance;
mod recover;
mod route_flags;
mod settings;
mod tokens;
mod unlock_text;

pub(crate) use backup::{RestoreFlags, restore};
pub(crate) use command::SwarmCommand;
