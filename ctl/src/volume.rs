//! `shoal volume`: manages local volumes and cluster volumes.

mod command;
mod create;
mod list;

pub(crate) use command::VolumeCommand;
