//! `shoal stack`: the services, networks, secrets and configs of stack files, deployed and taken down together. The
//! label that docker gives them says what belongs to a stack, so that both clients may take turns.

mod command;
mod deploy;
mod list;
mod load;
mod members;
mod name;
mod remove;

pub(crate) use command::StackCommand;
pub(crate) use load::{config, load};
