//! The container supervisor (the keeper). It starts containers, holds their pidfds, output pipes and terminals, reaps
//! them and records their exit status. It is a single thread with one epoll loop and no network access; its only input
//! is its socket.
//!
//! State that must outlive the keeper is in its state directory (`record`), from which a new keeper recovers everything
//! else (`recover`). Containers are unaffected when the keeper is replaced. After an upgrade, the keeper executes the
//! new program in place (`takeover`, `handover`).

mod attach;
mod cleanup;
mod clients;
mod container;
mod control;
mod daemon;
mod error;
mod exec;
mod fifo;
mod format;
mod handover;
mod held;
mod hooks;
mod host;
mod lease;
mod lifecycle;
mod log;
mod oom;
mod options;
mod output;
mod poll;
mod prefork;
mod record;
mod recover;
mod requests;
mod run;
mod spawn;
mod start;
mod takeover;
mod timers;
mod unreadable;
mod user_namespace;

pub use cleanup::cleanup;
pub use daemon::keep;
pub use error::KeepError;
pub use options::{KeepOptions, OptionsError, TakeoverOptions};
pub use takeover::take_over;
