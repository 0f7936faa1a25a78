//! `shoal service`. `create` and `update` turn flags (`flags`, `merge`, `spec`) into specs and look names up
//! (`references`); `watch` waits for convergence by what `progress` decides; `list`, `tasks`,
//! `endpoints`, `inspect` and `logs` show what there is.

mod api;
mod command;
mod create;
mod endpoints;
mod flags;
mod inspect;
mod last_words;
mod list;
mod logs;
mod merge;
mod pretty;
mod progress;
mod references;
mod scale;
mod spec;
mod tasks;
mod update;
mod watch;

pub(crate) use api::{Credentials, Sending, send};
pub(crate) use command::ServiceCommand;
pub(crate) use create::CreateArgs;
pub(crate) use flags::{DeliveryFlags, WaitFlags};
pub(crate) use list::list_services;
pub(crate) use references::{pin_image, with_tag};
pub(crate) use tasks::{TaskListFlags, listed as listed_tasks};
pub(crate) use watch::{passes, watch_beside};
