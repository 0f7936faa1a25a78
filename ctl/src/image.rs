//! `shoal image` and `shoal builder`: builds, transfers, lists and removes the images of one node.

mod build;
mod build_context;
mod build_session;
mod build_ssh;
mod command;
mod fetch;
mod list;
mod publish;

pub(crate) use build::build_for_stack;
pub(crate) use command::{BuilderCommand, ImageCommand, ImageRemoveArgs, ImageShortcut};
pub(crate) use fetch::{LoadArgs, PullArgs};
pub(crate) use list::ImageListArgs;
pub(crate) use publish::send as push_image;
