//! `shoal volume`: volumes of the daemon's host, and cluster volumes.

mod command;
mod create;
mod list;

pub(crate) use command::VolumeCommand;
