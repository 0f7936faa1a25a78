//! `shoal stack`: deploys and removes the services, networks, secrets and configs of stack files as a unit. Membership
//! is recorded in Docker's label, so both clients can manage the same stack.

mod adoption;
mod allow;
mod builds;
mod command;
mod compose_command;
mod containers;
mod copy;
mod deploy;
mod disk;
mod down;
mod edits;
mod facts;
mod files;
mod history;
mod images;
mod kept_images;
mod list;
mod load;
mod manager_tags;
mod managers;
mod members;
mod name;
mod networks;
mod one_by_one;
mod order;
mod outline;
mod parallel;
mod prepare;
mod project;
mod release;
mod remove;
mod request;
mod secrets;
mod stop;
mod transfer;
mod tree;
mod up;
mod wait;
mod warnings;

pub(crate) use command::StackCommand;
pub(crate) use compose_command::ComposeArgs;
pub(crate) use down::{DownArgs, down};
pub(crate) use load::{FileFlags, config, read_document};
use shoal_plan::select;
pub(crate) use up::{UpArgs, up};
