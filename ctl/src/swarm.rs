//! `shoal swarm`: creates, joins and leaves a swarm, and manages swarm-wide settings.

mod api;
mod backup;
mod backup_flags;
mod ca;
mod command;
mod dns_flags;
mod floating;
mod init_join;
mod recover;
mod route_flags;
mod settings;
mod tokens;

pub(crate) use api::fetch_unlock_key;
pub(crate) use backup::{RestoreFlags, restore, save_backup};
pub(crate) use command::SwarmCommand;
pub(crate) use settings::limited_logs;
