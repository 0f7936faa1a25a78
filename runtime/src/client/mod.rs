//! Client for the container supervisor (the keeper), used by `shoald`. It provides a cheap handle, blocking calls and a
//! bounded event stream.
//!
//! A handle stays valid when the keeper is replaced. It reconnects automatically, restarts the keeper if it was created
//! with `Keeper::launch`, and sends subscribers `Event::Lagged` because they may have missed events.

mod connection;
mod control;
mod error;
mod events;
mod fd_store;
mod handle;
mod launch;
mod mount_namespace;
mod results;
mod takeover;

pub use error::KeeperError;
pub use events::Events;
pub use handle::Keeper;
pub use launch::KeeperOptions;
pub use results::{Attachment, Created, ExecHandle, KeeperInfo, OutputSource, Stdio};
pub use takeover::Takeover;
