//! The connection to a swarm.
//!
//! [`select`] chooses the daemon from flags, the environment and Docker's contexts. The result is an [`Endpoint`]: an
//! address ([`host`]) that is reached directly, over TLS or through [`ssh`], or else another manager of its swarm. A
//! [`Client`] builds each request as a [`Call`], and [`stream`] reads streaming responses. [`registry_auth`] supplies
//! registry credentials, which [`credential_store`] saves and erases.

mod call;
mod client;
mod config;
mod connections;
pub mod credential_store;
mod dialer;
mod endpoint;
pub mod host;
pub mod limits;
mod managers;
mod proxy_variables;
pub mod registry_auth;
pub mod select;
pub mod ssh;
pub mod stream;
mod tls;

pub use call::{Call, Filters, header_text};
pub use client::Client;
pub use config::{ConfigDir, SwarmContext};
pub use connections::RequestBody;
pub use dialer::{Stream, read_hijacked};
pub use endpoint::Endpoint;
