//! `shoal volume`: manages local volumes and cluster volumes.

mod command;
mod copies;
mod create;
mod list;

pub(crate) use command::VolumeCommand;
