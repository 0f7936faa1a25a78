//! Streams between any two nodes of a swarm, over mutual TLS.
//!
//! A stream is one TLS connection to the node's listen address, with the ALPN protocol [`PROTOCOL`]. The caller names
//! a service, and that service's [`Handler`] gets the stream. Bulk data therefore never shares a connection with
//! heartbeats or Raft. On a manager, the manager's listener owns the port and passes these connections to
//! [`Peers::accept`]; a worker runs a [`Listener`].
//!
//! Both ends have an unexpired certificate of the same swarm. That does not prove that a node still has its role or is
//! still a member, so a handler authorizes each request through its [`Caller`].

mod caller;
mod limits;
mod listener;
mod pausable;
mod peers;
mod stream;

pub use caller::{Caller, Managers};
pub use listener::Listener;
pub use pausable::PausableStream;
pub use peers::{CertificateHolder, Credentials, Handler, PROTOCOL, PeerError, Peers};
pub use stream::Stream;

#[cfg(test)]
mod tests;
