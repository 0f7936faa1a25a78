//! `shoal secret` and `shoal config`, which manage data that tasks see as files. The two commands are nearly identical.

mod change;
mod command;
mod kind;
mod show;
mod update;

pub(crate) use command::{ConfigCommand, SecretCommand};
pub(crate) use kind::Kind;
