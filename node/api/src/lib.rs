//! The Docker Engine API: Rust types for its JSON and, with the `server` feature, an HTTP server. The server calls a
//! `Backend`, whose traits this crate declares and the daemon implements.
//!
//! This crate owns everything on the wire: paths, queries, bodies, API versions, status codes and streams. It does not
//! depend on the store, the runtime or the domain model. Clients that need only the types use
//! `default-features = false`.

pub mod types;

#[cfg(feature = "server")]
mod backend;
#[cfg(feature = "server")]
mod caller;
#[cfg(feature = "server")]
mod error;
#[cfg(feature = "server")]
pub mod fields;
#[cfg(feature = "server")]
mod limits;
#[cfg(feature = "server")]
mod server;

#[cfg(feature = "server")]
pub use backend::*;
#[cfg(feature = "server")]
pub use caller::{Caller, CallerKind};
#[cfg(feature = "server")]
pub use error::{ApiError, ErrorKind};
#[cfg(feature = "server")]
pub use server::{
    ListenAccess, ListenAddress, ListenError, Listener, PeerServer, ServerTls, TlsError, TlsFiles, endpoint_table,
    get_from_node, remove_volume_from_node, serve, serve_with_idle_timeout,
};

/// The response header that confirms that logs were filtered by the parameter `grep`. A daemon before format version 14
/// ignores the parameter, which a client can tell by the missing header.
pub const GREP_HEADER: &str = "x-shoal-grep";
