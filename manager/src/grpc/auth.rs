//! Authenticates and authorizes gRPC callers by their TLS certificates.

use std::net::SocketAddr;

use shoal_proto::model::{ClusterId, NodeId, Role, Timestamp};
use tonic::{Request, Status};

use crate::ca::{CaError, Identity, Validity};

/// The other end of a connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Caller {
    pub(crate) remote: SocketAddr,
    certificate: Certificate,
}

#[derive(Debug, Clone, Copy)]
enum Certificate {
    None,
    /// Signed by the swarm's root CA, but not a node certificate.
    Unreadable,
    Node(PeerCert),
}

/// A verified node certificate. The handshake proved that the swarm's root CA signed it and that the caller holds its
/// key.
#[derive(Debug, Clone, Copy)]
pub(super) struct PeerCert {
    pub(super) holder: Identity,
    pub(super) not_before: Timestamp,
    /// An expired certificate is accepted only for calls that let the node rejoin.
    pub(super) is_expired: bool,
}

impl PeerCert {
    fn parse(der: &[u8], now: Timestamp) -> Result<Self, CaError> {
        let holder = Identity::from_der(der)?;
        let validity = Validity::from_der(der)?;
        Ok(Self {
            holder,
            not_before: validity.not_before,
            is_expired: now > validity.not_after,
        })
    }
}

impl Caller {
    /// Parses the peer's DER certificate and checks its expiry against `now`.
    pub(super) fn new(remote: SocketAddr, certificate: Option<&[u8]>, now: Timestamp) -> Self {
        let certificate = match certificate {
            Some(der) => PeerCert::parse(der, now).map_or(Certificate::Unreadable, Certificate::Node),
            None => Certificate::None,
        };
        Self { remote, certificate }
    }

    /// Returns whether the certificate has the manager role, without checking the swarm ID.
    pub(super) fn is_manager(&self) -> bool {
        matches!(self.certificate, Certificate::Node(cert) if cert.holder.role == Role::Manager)
    }

    /// Returns the sender of `request`.
    pub(super) fn from_request<T>(request: &Request<T>) -> Result<Self, Status> {
        let caller = request.extensions().get::<Self>().copied();
        caller.ok_or_else(|| Status::internal("the connection has no caller information"))
    }

    /// Returns the caller's certificate if it belongs to `cluster`. The certificate may be expired.
    pub(super) fn peer_cert(&self, cluster: ClusterId) -> Result<PeerCert, Status> {
        match self.certificate {
            Certificate::None => Err(Status::unauthenticated(
                "this call requires a node certificate, but none was presented: join the swarm first",
            )),
            Certificate::Unreadable => Err(Status::unauthenticated(
                "the presented certificate is not a node certificate: join the swarm first",
            )),
            Certificate::Node(PeerCert { holder, .. }) if holder.cluster != cluster => {
                Err(Status::permission_denied(format!(
                    "the certificate of node {} belongs to swarm {}, but this is swarm {cluster}: leave that swarm and join this one",
                    holder.node, holder.cluster,
                )))
            }
            Certificate::Node(cert) => Ok(cert),
        }
    }

    /// Returns the caller's identity if it has an unexpired certificate of `cluster`.
    pub(super) fn node(&self, cluster: ClusterId) -> Result<Identity, Status> {
        let cert = self.peer_cert(cluster)?;
        if cert.is_expired {
            return Err(Status::unauthenticated(format!(
                "the certificate of node {} has expired: its shoald renews it automatically, after which this call will succeed",
                cert.holder.node,
            )));
        }
        Ok(cert.holder)
    }

    /// Returns the caller's node ID if it is a manager of `cluster`.
    pub(super) fn manager(&self, cluster: ClusterId) -> Result<NodeId, Status> {
        require_manager(self.node(cluster)?)
    }
}

/// Returns the node ID if the certificate has the manager role.
pub(super) fn require_manager(holder: Identity) -> Result<NodeId, Status> {
    match holder.role {
        Role::Manager => Ok(holder.node),
        Role::Worker => Err(Status::permission_denied(format!(
            "node {} is a worker, but this call requires a manager: promote the node first",
            holder.node,
        ))),
    }
}
