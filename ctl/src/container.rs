//! `shoal container`: the containers of one node.
//!
//! `options`, `network_options` and `ports` convert flags to the request that `create` sends. `run` starts a container
//! and attaches to it through `streams`, which `exec` shares. `lifecycle` has the commands that only name containers.

mod command;
mod copy;
mod create;
mod exec;
mod lifecycle;
mod list;
mod logs;
mod network_options;
mod optional_list;
mod options;
mod ports;
mod run;
mod stats;
mod streams;

pub(crate) use command::{ContainerCommand, ContainerShortcut};
pub(crate) use copy::{CopyFlags, Transfer};
pub(crate) use exec::{ExecArgs, ExecFlags};
pub(crate) use list::ListArgs;
pub(crate) use logs::LogsArgs;
pub(crate) use run::{check_terminal, run_one_off};
