//! `shoal container`: lists and inspects the containers of one node, runs commands in them (`exec`) and shows their
//! output (`logs`).

mod command;
mod exec;
mod list;
mod logs;

pub(crate) use command::ContainerCommand;
pub(crate) use exec::ExecArgs;
pub(crate) use list::ListArgs;
pub(crate) use logs::LogsArgs;
