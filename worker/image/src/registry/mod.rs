//! Registry client: the pull side of the OCI distribution protocol.
//!
//! Owns transport (proxies, TLS, mirrors, redirects, retries), authentication and the mapping of error responses. Callers
//! interpret manifests and store content. Invariants: returned content matches the requested digest. Credentials are
//! sent only to the registry and the token service it names, never across a redirect to another host and never to a
//! mirror.

mod auth;
mod blob;
mod connector;
mod errors;
mod rate_limit;
mod session;
mod tls;
mod transport;

pub(super) use blob::DownloadEvent;
pub(super) use session::{ManifestContent, Session};
pub(super) use transport::RegistryState;

#[cfg(test)]
mod tests;
