//! `shoal service`. `create` and `update` convert flags to specs (`flags`, `merge`, `spec`) and resolve names
//! (`references`). `watch` waits for convergence, which `progress` evaluates. `list`, `tasks`, `endpoints`, `inspect`,
//! `logs` and `stats` show the current state. `exec`, `copy` and `port_forward` reach the task that `selector` picks.

mod command;
mod copy;
mod create;
mod endpoints;
mod exec;
mod flags;
mod host_access;
mod inspect;
mod list;
mod logs;
mod merge;
mod port_forward;
mod pretty;
mod progress;
mod references;
mod run;
mod scale;
mod selector;
mod spec;
mod stats;
mod tasks;
mod update;
mod watch;

pub(crate) use command::ServiceCommand;
pub(crate) use copy::copy_with_tasks;
pub(crate) use create::CreateArgs;
pub(crate) use exec::exec_in_task;
pub(crate) use host_access::check_host_access;
pub(crate) use list::list_services;
pub(crate) use logs::print_logs;
pub(crate) use run::{run_task, set_command};
pub(crate) use stats::print_stats;
pub(crate) use tasks::{TaskListFlags, render_tasks, slot_or_node};
pub(crate) use watch::{watch_start, watch_without_progress};
