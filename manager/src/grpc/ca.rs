//! The `CertificateAuthority` service. Anyone can fetch the root CA; issuing a certificate requires a join token or an
//! existing certificate.
//!
//! Only the leader issues certificates, because only it knows the current roles. A follower forwards the request and
//! names the node that it is for. A certificate is returned only after its node is in the Raft log.

use shoal_manager_core::{Answer, Input};
use shoal_proto::grpc::certificate_authority_server::CertificateAuthority;
use shoal_proto::grpc::{IssueReply, IssueRequest, RootReply, RootRequest};
use shoal_proto::model::{Availability, Cluster, Id, NodeId, Role};
use tonic::{Request, Response, Status, async_trait};

use super::status::{parse_node, to_status};
use super::{Services, deadline, with_timeout};
use crate::ca::{CaError, IssueParams, JoinToken, role_name};
use crate::driver::{Message, PlaneRequest};
use crate::leader_client::FORWARDED;
use crate::limits::{REQUEST_BYTES, REQUEST_TIMEOUT};
use crate::signing::{Signer, SigningError};
use crate::tls::wall_clock;

#[async_trait]
impl CertificateAuthority for Services {
    async fn root(&self, _request: Request<RootRequest>) -> Result<Response<RootReply>, Status> {
        let root_pem = self.cluster_settings()?.root_ca.certificate_pem.clone();
        Ok(Response::new(RootReply { root_pem }))
    }

    async fn issue(&self, request: Request<IssueRequest>) -> Result<Response<IssueReply>, Status> {
        let time_limit = deadline(&request, REQUEST_TIMEOUT);
        with_timeout(time_limit, async {
            let leader = self.forward_target(&request).await?;
            // A request without a join token renews the certificate of an existing node.
            let renewing_node = if request.get_ref().token.is_empty() {
                Some(self.renewal_subject(&request).await?)
            } else {
                None
            };
            let remote = super::Caller::from_request(&request)?.remote;
            let mut issue_request = request.into_inner();
            if issue_request.request_pem.len() > REQUEST_BYTES {
                return Err(Status::invalid_argument(format!(
                    "the certificate request exceeds {REQUEST_BYTES} bytes"
                )));
            }
            if let Some(leader) = leader {
                issue_request.node_id = renewing_node.map(|node| node.to_string()).unwrap_or_default();
                return self
                    .manager
                    .leader()
                    .issue(&leader, issue_request, time_limit)
                    .await
                    .map(Response::new);
            }
            let issued = match renewing_node {
                Some(node) => self.renew(node, &issue_request).await,
                None => self.admit(&issue_request).await,
            };
            match issued {
                Ok(reply) => Ok(Response::new(reply)),
                Err(status) => {
                    self.rejections
                        .log(remote.ip(), status.message(), "rejected a certificate request");
                    Err(status)
                }
            }
        })
        .await
    }
}

impl Services {
    /// Returns the node whose certificate is to be renewed: the caller, or the named node if a manager forwarded the
    /// request.
    async fn renewal_subject(&self, request: &Request<IssueRequest>) -> Result<NodeId, Status> {
        let (cert, _) = self.authenticate_allow_expired(request).await?;
        let identity = cert.holder;
        let node_id = &request.get_ref().node_id;
        let subject = if node_id.is_empty() {
            identity.node
        } else {
            parse_node(node_id)?
        };
        if subject == identity.node {
            return Ok(subject);
        }
        if !request.metadata().contains_key(FORWARDED) || identity.role != Role::Manager {
            let text = format!("node {} cannot renew the certificate of node {subject}", identity.node);
            return Err(Status::permission_denied(text));
        }
        self.authorize_manager(request).await?;
        Ok(subject)
    }

    /// Issues the first certificate of a node that presents a join token, and adds the node to the swarm.
    async fn admit(&self, issue_request: &IssueRequest) -> Result<IssueReply, Status> {
        let cluster = self.cluster_settings()?;
        // Check the syntax first, so that a malformed token gets a more helpful error than a wrong one.
        let _: JoinToken = issue_request
            .token
            .parse()
            .map_err(|error| Status::invalid_argument(format!("{error}")))?;
        let availability = parse_availability(&issue_request.availability)?;
        let role = role_of_token(&issue_request.token, &cluster)?;
        let node = NodeId::from_random(rand::random());
        // Sign before creating the node, so that an invalid CSR leaves no node behind.
        let reply = self.sign(&cluster, &issue_request.request_pem, node, role).await?;
        let admit = PlaneRequest::Admit {
            node,
            role,
            availability,
        };
        match self.manager.mailbox().request(admit).await {
            Ok((Answer::Admitted { .. }, _)) => Ok(reply),
            Ok(_) => Err(Status::internal("unexpected reply type")),
            Err(error) => Err(to_status(error)),
        }
    }

    /// Issues a certificate with the node's current role, and tells the control plane which role it has.
    async fn renew(&self, node: NodeId, issue_request: &IssueRequest) -> Result<IssueReply, Status> {
        let cluster = self.cluster_settings()?;
        let stopped = |_| Status::unavailable("this manager has stopped");
        let auth = self.manager.mailbox().node_auth(node).await.map_err(stopped)?;
        let role = auth.map(|auth| auth.role).ok_or_else(|| {
            Status::not_found(format!(
                "node {node} was removed from the swarm: leave the swarm and join it again"
            ))
        })?;
        let reply = self.sign(&cluster, &issue_request.request_pem, node, role).await?;
        let issued = Message::Inputs(vec![Input::CertificateRole { node, role }]);
        self.manager
            .mailbox()
            .send(issued)
            .await
            .map_err(|_| Status::unavailable("this manager has stopped"))?;
        Ok(reply)
    }

    async fn sign(&self, cluster: &Cluster, request_pem: &str, node: NodeId, role: Role) -> Result<IssueReply, Status> {
        let signer = Signer::new(
            &cluster.root_ca,
            &cluster.spec,
            Some(self.manager.client_cert_resolver()),
        );
        let expiry = cluster.spec.ca.node_certificate_expiry;
        let issuance = IssueParams {
            node,
            role,
            cluster: cluster.id,
            expiry,
        };
        let now = wall_clock();
        let certificate_pem = signer.sign(request_pem, &issuance, now).await.map_err(signing_status)?;
        let unlock_key = if role == Role::Manager {
            cluster.unlock_key.as_ref()
        } else {
            None
        };
        Ok(IssueReply {
            certificate_pem,
            root_pem: cluster.root_ca.certificate_pem.clone(),
            node_id: node.to_string(),
            cluster_id: cluster.id.to_string(),
            role: role_name(role).trim_start_matches("swarm-").to_owned(),
            unlock_key: unlock_key.map(|key| key.0.clone()).unwrap_or_default(),
            time_ns: now.0,
        })
    }

    fn cluster_settings(&self) -> Result<std::sync::Arc<Cluster>, Status> {
        let cluster = self.manager.view().cluster.clone();
        cluster.ok_or_else(|| Status::unavailable("this manager has not caught up with the others yet; try again"))
    }
}

/// Converts a signing error to a status. Only an unreadable CSR is the caller's fault.
fn signing_status(error: SigningError) -> Status {
    let SigningError::Ca(cause) = &error else {
        return Status::unavailable(shoal_fs::chain(&error));
    };
    match cause {
        CaError::Read {
            what: "certificate request",
            ..
        } => Status::invalid_argument(cause.to_string()),
        _ => Status::internal(cause.to_string()),
    }
}

/// Returns the role that a join token grants. Both tokens are always compared, so that timing does not reveal which one
/// matched.
fn role_of_token(presented: &str, cluster: &Cluster) -> Result<Role, Status> {
    let presented = presented.trim();
    let manager = JoinToken::matches(presented, &cluster.join_tokens.manager);
    let worker = JoinToken::matches(presented, &cluster.join_tokens.worker);
    match (manager, worker) {
        (true, _) => Ok(Role::Manager),
        (false, true) => Ok(Role::Worker),
        (false, false) => Err(Status::permission_denied(
            "A valid join token is necessary to join this cluster: this token is for another swarm or was rotated; \
             print the current one with 'swarm join-token worker' on a manager",
        )),
    }
}

fn parse_availability(text: &str) -> Result<Availability, Status> {
    match text {
        "" | "active" => Ok(Availability::Active),
        "pause" => Ok(Availability::Pause),
        "drain" => Ok(Availability::Drain),
        other => Err(Status::invalid_argument(format!(
            "invalid availability '{other}': expected active, pause or drain"
        ))),
    }
}
