//! Tests of authentication and authorization.

use std::sync::Arc;

use shoal_manager::ca::{Identity, JoinToken, KeyAndRequest, TokenSecret};
use shoal_manager::tls::{ManagerConnector, NodeTls};
use shoal_proto::codec::encode;
use shoal_proto::grpc::certificate_authority_client::CertificateAuthorityClient;
use shoal_proto::grpc::control_client::ControlClient;
use shoal_proto::grpc::raft_client::RaftClient;
use shoal_proto::grpc::{ControlCall, IssueRequest, JoinRequest, LeaveRequest, RaftBatch, RootRequest};
use shoal_proto::model::{ControlReply, ControlRequest, Id, NodeId, Role, Rotation, Sensitive};
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Status};

use crate::credentials::Authority;
use crate::host::{Swarm, leader_of, with_deadline};
use crate::worker::Worker;

#[tokio::test(flavor = "multi_thread")]
async fn invalid_token_is_rejected_with_a_fix() {
    let swarm = Swarm::new();
    let host = swarm.bootstrap().await;
    let foreign = JoinToken::new(swarm.authority.root.certificate_pem(), TokenSecret(1)).to_text();
    let error = swarm.admit(&host.address, &foreign).await.unwrap_err();
    assert_eq!(error.code(), Code::PermissionDenied);
    assert!(error.message().contains("A valid join token is necessary"), "{error}");
    let error = swarm
        .admit(&host.address, &Sensitive("nonsense".to_owned()))
        .await
        .unwrap_err();
    assert_eq!(error.code(), Code::InvalidArgument);
    let error = swarm
        .issue(&host.address, "nonsense", &swarm.tokens.worker.0)
        .await
        .unwrap_err();
    assert_eq!(error.code(), Code::InvalidArgument);
    let error = swarm.issue(&host.address, "nonsense", "").await.unwrap_err();
    assert_eq!(error.code(), Code::Unauthenticated);
    let (reply, _) = host.handle().call(ControlRequest::ListNodes).await.unwrap();
    assert!(
        matches!(reply, ControlReply::Nodes(nodes) if nodes.len() == 1),
        "a rejected request created a node"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn rotated_token_is_rejected() {
    let swarm = Swarm::new();
    let host = swarm.bootstrap().await;
    let handle = host.handle();
    let (ControlReply::Cluster(cluster), _) = handle.call(ControlRequest::GetCluster).await.unwrap() else {
        panic!()
    };
    let new = JoinToken::new(swarm.authority.root.certificate_pem(), TokenSecret(2)).to_text();
    let rotation = Rotation {
        worker: Some(new.clone()),
        ..Rotation::default()
    };
    let spec = Box::new(cluster.spec.clone());
    let request = ControlRequest::UpdateCluster {
        version: cluster.meta.version,
        spec,
        rotation,
    };
    handle.call(request).await.unwrap();
    assert_eq!(
        swarm
            .admit(&host.address, &swarm.tokens.worker)
            .await
            .unwrap_err()
            .code(),
        Code::PermissionDenied
    );
    swarm.admit(&host.address, &new).await.unwrap();
    swarm.admit(&host.address, &swarm.tokens.manager).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn any_manager_serves_the_root_ca_and_admits_nodes() {
    let swarm = Swarm::new();
    let hosts = swarm.three_managers().await;
    for host in &hosts {
        let channel = ManagerConnector::new(&swarm.authority.anonymous())
            .connect(&host.address)
            .await
            .unwrap();
        let root = CertificateAuthorityClient::new(channel)
            .root(RootRequest {})
            .await
            .unwrap()
            .into_inner();
        let token: JoinToken = swarm.tokens.worker.0.parse().unwrap();
        token.verify_root(&root.root_pem).unwrap();
        swarm.admit(&host.address, &swarm.tokens.worker).await.unwrap();
    }
    let (reply, _) = hosts[1].handle().call(ControlRequest::ListNodes).await.unwrap();
    assert!(matches!(reply, ControlReply::Nodes(nodes) if nodes.len() == 6));
}

#[tokio::test(flavor = "multi_thread")]
async fn node_can_renew_only_its_own_certificate() {
    let swarm = Swarm::new();
    let hosts = swarm.three_managers().await;
    let (worker, tls) = swarm.admit(&hosts[0].address, &swarm.tokens.worker).await.unwrap();
    for host in &hosts {
        let reply = renew(&tls, &host.address, "").await.unwrap();
        let identity = Identity::from_pem(&reply).unwrap();
        assert_eq!((identity.node, identity.role), (worker, Role::Worker));
        let error = renew(&tls, &host.address, &hosts[0].node.to_string())
            .await
            .unwrap_err();
        assert_eq!(error.code(), Code::PermissionDenied, "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn certificate_of_another_swarm_is_rejected() {
    let swarm = Swarm::new();
    let host = swarm.bootstrap().await;
    // With another root CA, the handshake fails, at the latest on the first call.
    let other_node = NodeId::from_random(5);
    let foreign = Authority::new().tls(other_node, Role::Manager);
    let trusting = NodeTls {
        client: with_trust(&swarm, &foreign),
        ..foreign.clone()
    };
    assert!(control(&trusting, &host.address).await.is_err());
    // With the same root CA but another swarm ID, the handshake succeeds and every call is rejected.
    let mut other = Authority::new();
    other.root = shoal_manager::ca::RootSigner::from_stored(&swarm.authority.root.to_stored()).unwrap();
    let error = control(&other.tls(other_node, Role::Manager), &host.address)
        .await
        .unwrap_err();
    assert_eq!(error.code(), Code::PermissionDenied, "{error}");
    assert!(error.message().contains("this is swarm"), "{error}");
    let error = Worker::open(&other.tls(other_node, Role::Worker), &host.address)
        .await
        .err()
        .unwrap();
    assert_eq!(error.code(), Code::PermissionDenied, "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_cannot_call_manager_only_methods() {
    let swarm = Swarm::new();
    let host = swarm.bootstrap().await;
    let (worker, tls) = swarm.admit(&host.address, &swarm.tokens.worker).await.unwrap();
    let channel = ManagerConnector::new(&tls.client).connect(&host.address).await.unwrap();
    let mut raft = RaftClient::new(channel);
    let node_id = worker.to_string();
    let join = JoinRequest {
        node_id: node_id.clone(),
        address: "127.0.0.1:1".to_owned(),
        ..JoinRequest::default()
    };
    let errors = [
        control(&tls, &host.address).await.err(),
        raft.join(join).await.err(),
        raft.leave(LeaveRequest { node_id }).await.err(),
        raft.deliver(tokio_stream::iter([RaftBatch::default()])).await.err(),
        raft.install(tokio_stream::iter([])).await.err(),
    ];
    for error in errors {
        let error = error.unwrap();
        assert_eq!(error.code(), Code::PermissionDenied, "{error}");
        assert!(
            error
                .message()
                .contains("is a worker, but this call requires a manager"),
            "{error}"
        );
    }
    let anonymous = NodeTls {
        client: swarm.authority.anonymous(),
        ..tls.clone()
    };
    let error = control(&anonymous, &host.address).await.unwrap_err();
    assert_eq!(error.code(), Code::Unauthenticated, "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn forwarded_request_is_not_forwarded_again() {
    let swarm = Swarm::new();
    let hosts = swarm.three_managers().await;
    let (leader, followers) = leader_of(&hosts);
    let channel = ManagerConnector::new(&hosts[leader].tls.client)
        .connect(&hosts[followers[0]].address)
        .await
        .unwrap();
    let call = |forwarded| ControlCall {
        request: encode(&ControlRequest::GetCluster).unwrap().into(),
        forwarded,
        ..Default::default()
    };
    let mut client = ControlClient::new(channel);
    let error = client.call(call(true)).await.unwrap_err();
    assert_eq!(error.code(), Code::FailedPrecondition, "{error}");
    assert_eq!(
        error.metadata().get("shoal-leader").unwrap().to_str().unwrap(),
        hosts[leader].address
    );
    client.call(call(false)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn join_is_rejected_if_the_dial_back_fails() {
    let swarm = Swarm::new();
    let host = swarm.bootstrap().await;
    let (node, tls) = swarm.admit(&host.address, &swarm.tokens.manager).await.unwrap();
    let channel = ManagerConnector::new(&tls.client).connect(&host.address).await.unwrap();
    // The address of another node.
    let request = JoinRequest {
        node_id: node.to_string(),
        address: host.address.clone(),
        ..JoinRequest::default()
    };
    let error = with_deadline("a reply", RaftClient::new(channel).join(request))
        .await
        .unwrap_err();
    assert_eq!(error.code(), Code::FailedPrecondition, "{error}");
    assert!(error.message().contains("could not connect back to node"), "{error}");
    assert_eq!(host.handle().local_status().members.len(), 1);
}

pub(crate) async fn control(tls: &NodeTls, address: &str) -> Result<(), Status> {
    let channel = ManagerConnector::new(&tls.client)
        .connect(address)
        .await
        .map_err(|error| Status::unavailable(error.to_string()))?;
    let call = ControlCall {
        request: encode(&ControlRequest::GetCluster).unwrap().into(),
        forwarded: false,
        ..Default::default()
    };
    with_deadline("a reply", ControlClient::new(channel).call(call))
        .await
        .map(|_| ())
}

/// Sends a renewal for `node`, marked as forwarded by a manager.
pub(crate) async fn forwarded_renewal(tls: &NodeTls, address: &str, node: NodeId) -> Result<String, Status> {
    let mut request = Request::new(renewal(&node.to_string()));
    request
        .metadata_mut()
        .insert("shoal-forwarded", MetadataValue::from_static("1"));
    issue(tls, address, request).await
}

pub(crate) async fn renew(tls: &NodeTls, address: &str, node_id: &str) -> Result<String, Status> {
    issue(tls, address, Request::new(renewal(node_id))).await
}

fn renewal(node_id: &str) -> IssueRequest {
    IssueRequest {
        request_pem: KeyAndRequest::generate().unwrap().request_pem,
        token: String::new(),
        availability: String::new(),
        node_id: node_id.to_owned(),
    }
}

async fn issue(tls: &NodeTls, address: &str, request: Request<IssueRequest>) -> Result<String, Status> {
    let channel = ManagerConnector::new(&tls.client_allow_expired)
        .connect(address)
        .await
        .unwrap();
    let reply = with_deadline("a certificate", CertificateAuthorityClient::new(channel).issue(request)).await?;
    Ok(reply.into_inner().certificate_pem)
}

/// Returns a client configuration that presents `foreign`'s certificate but trusts the swarm's root CA, so that only
/// the server can reject the connection.
fn with_trust(swarm: &Swarm, foreign: &NodeTls) -> Arc<rustls::ClientConfig> {
    let mut config = rustls::ClientConfig::clone(&swarm.authority.anonymous());
    config.client_auth_cert_resolver = Arc::clone(&foreign.client.client_auth_cert_resolver);
    Arc::new(config)
}
