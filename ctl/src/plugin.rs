//! `shoal plugin`: installs and manages the managed plugins of one node.

mod command;
mod list;
mod transfer;

pub(crate) use command::PluginCommand;
