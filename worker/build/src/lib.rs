//! The Dockerfile builder.
//!
//! [`Builder::build`] is the one entry point. `POST /build` and the BuildKit services adapt their protocols to its
//! request, its [`Session`] and its [`Event`]s. `dockerfile` parses and `plan` decides, both without I/O; `execute`
//! runs the steps. The image store keeps the layers and the cache, and the engine runs the commands.
//!
//! Invariants:
//! - A step that changes files adds one layer, in which its mounts leave no trace.
//! - A step's cache key covers the layers below it and everything that it reads, except secrets, cache mounts, proxy
//!   arguments and the network.
//! - The values of secrets exist only in memory.
//! - Nothing is synced until the build ends.

mod budget;
mod builder;
pub mod buildkit;
mod context;
mod dockerfile;
mod error;
mod events;
mod execute;
mod git;
mod limits;
mod paths;
mod plan;
mod remote;
mod request;
mod resources;
mod select;
mod spool;
mod ssh_agent;

pub use builder::Builder;
pub use context::{ContentSource, Context, ContextEntry};
pub use error::{BuildError, ErrorKind};
pub use events::{Event, Step};
pub use execute::Built;
pub use plan::apply_changes;
pub use remote::is_url;
pub use request::{BuildRequest, CacheMode, ClientServices, NamedContext, Session, Source};
