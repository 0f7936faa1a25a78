//! Connections to a daemon.
//!
//! `select` chooses the daemon from flags, the environment and Docker's contexts (`config`). The result is an `endpoint`:
//! an address (`host`) that is reached directly, over `tls` or through `ssh`. `client` speaks HTTP to it, `call` builds
//! one request, and `stream` reads streaming responses. `stdin` reads standard input, and `registry_auth` supplies
//! registry credentials, which `credential_store` saves and erases. `proxy_variables` supplies the proxy settings for
//! containers and builds. `managers` finds another manager for a user's context.

pub(crate) mod call;
pub(crate) mod client;
mod config;
pub(crate) mod credential_store;
pub(crate) mod endpoint;
pub(crate) mod host;
mod managers;
mod proxy_variables;
pub(crate) mod registry_auth;
pub(crate) mod select;
pub(crate) mod ssh;
pub(crate) mod stdin;
pub(crate) mod stream;
mod tls;

pub(crate) use call::{Call, Filters};
pub(crate) use client::Client;
pub(crate) use config::{ConfigDir, SwarmContext};
pub(crate) use endpoint::Endpoint;
