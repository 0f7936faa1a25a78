//! The container supervisor (the keeper). It starts containers, holds their pidfds, output pipes and terminals, reaps
//! them and records their exit status. It is a single thread with one epoll loop and no network access; its only input
//! is its socket.
//!
//! `event_loop` owns the parts and coordinates them. Each part owns its state, and borrows `base` for the facilities
//! that all share.
//!
//! State that must outlive the keeper is in its state directory (`record`), from which a new keeper recovers everything
//! else (`event_loop::recover`). Containers are unaffected when the keeper is replaced. After an upgrade, the keeper
//! executes the new program in place (`takeover`, `handover`).

mod attach;
mod background;
mod base;
mod cleanup;
mod clients;
mod container;
mod daemon;
mod error;
mod event_loop;
mod exec;
mod fifo;
mod format;
mod handover;
mod held;
mod host;
mod launch;
mod lease;
mod log;
mod oom;
mod options;
mod poll;
mod prefork;
mod record;
mod spawn;
mod streams;
mod table;
mod takeover;
mod terminal;
mod timers;
mod unreadable;

pub use cleanup::cleanup;
pub use daemon::keep;
pub use error::KeepError;
pub use options::{KeepOptions, OptionsError, TakeoverOptions};
pub use takeover::take_over;
