//! `shoal image`: pulls, loads, lists and removes the images of one node.

mod command;
mod fetch;
mod list;

pub(crate) use command::{ImageCommand, ImageRemoveArgs};
pub(crate) use fetch::{LoadArgs, PullArgs};
pub(crate) use list::ImageListArgs;
