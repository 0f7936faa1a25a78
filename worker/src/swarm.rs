//! The worker's swarm interface: what it needs to open a session, and the events it passes to the node.

use std::error::Error;
use std::fmt::Debug;
use std::net::IpAddr;
use std::sync::Arc;

use shoal_proto::model::{NodeCertificate, NodeId, Role};
use tonic::transport::Channel;

/// Opens connections to managers. The node's implementation uses its certificate; tests use plaintext.
#[shoal_boxed_async::boxed_async]
pub trait Connect: Debug + Send + Sync {
    /// Connects to the manager at `address` (host:port).
    ///
    /// # Errors
    /// Fails if the connection cannot be established. An unreachable manager may not be detected until the first call.
    async fn connect(&self, address: &str) -> Result<Channel, Box<dyn Error + Send + Sync>>;
}

/// What a worker needs to open a session with a swarm.
#[derive(Debug, Clone)]
pub struct SwarmSession {
    pub node: NodeId,
    /// host:port of the managers known so far; the session keeps its own list up to date.
    pub managers: Vec<String>,
    /// The address at which this node receives overlay traffic.
    pub data_path_address: IpAddr,
    pub connect: Arc<dyn Connect>,
    /// The certificate that the connections present. It is reported to the managers.
    pub certificate: NodeCertificate,
}

/// The swarm's certificate authority, as reported by the managers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Authority {
    /// The trusted root CA in PEM format.
    pub root_pem: String,
    /// Fingerprint of the root CA that currently signs. Empty if the manager does not report it.
    pub issuer: String,
}

/// Events from the session that the node must handle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WorkerEvent {
    /// host:port of every manager, leader first. The node persists them for the next start.
    Managers(Vec<String>),
    /// The node's desired role. If it differs from the certificate's role, the node renews the certificate.
    RoleWanted(Role),
    /// The current CA. If it differs from the certificate's issuer or the trusted root, the node renews the
    /// certificate.
    Authority(Authority),
    /// A manager rejected this node's certificate, most likely because it expired. The node renews it.
    CertificateRejected,
    /// The managers removed this node, and its tasks were stopped.
    Removed,
    /// No known manager responds or is the leader. Repeated at growing intervals while this lasts.
    NoLeader,
}
