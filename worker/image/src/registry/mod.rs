//! Registry client: the OCI distribution protocol, search, and plain downloads over the same transport.
//!
//! Owns transport (proxies, TLS, mirrors, redirects, retries), authentication and the mapping of error responses. Callers
//! interpret manifests and store content. Invariants: returned content matches the requested digest. Credentials are
//! sent only to the registry and the token service it names, never across a redirect to another host and never to a
//! mirror.

mod auth;
mod blob;
mod connector;
mod download;
mod errors;
mod listing;
mod rate_limit;
mod retry;
mod session;
mod tls;
mod transport;
mod upload;
mod url;

pub(super) use blob::DownloadEvent;
pub use download::Downloaded;
pub use listing::SearchResult;
pub(super) use session::{ManifestContent, Session};
pub(super) use transport::RegistryState;
pub(super) use upload::BlobSource;

#[cfg(test)]
mod tests;
