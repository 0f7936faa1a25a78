//! Tests of nodes whose certificates expired while they were offline.

use shoal_manager::ca::Identity;
use shoal_manager::tls::{ManagerConnector, NodeTls};
use shoal_proto::grpc::raft_client::RaftClient;
use shoal_proto::model::{ControlReply, ControlRequest, NodeId, Role};
use tonic::{Code, Status};

use crate::access::{control, renew};
use crate::host::{Swarm, TestHost, create, leader_of, service_names, with_deadline};
use crate::worker::Worker;

#[tokio::test(flavor = "multi_thread")]
async fn managers_with_expired_certificates_elect_a_leader_and_renew() {
    let swarm = Swarm::new();
    let mut hosts = swarm.three_managers().await;
    create(&hosts[0].handle(), "web").await.unwrap();
    for host in &mut hosts {
        host.kill().await;
        host.tls = swarm.authority.expired_tls(host.node, Role::Manager);
    }
    for host in &mut hosts {
        host.start(&swarm).await;
    }
    let has_leader = |status: &shoal_manager::LocalStatus| status.members.iter().any(|member| member.is_leader);
    with_deadline("a leader", hosts[0].handle().wait_for_status(has_leader))
        .await
        .unwrap();
    let leader = hosts[0]
        .handle()
        .local_status()
        .members
        .into_iter()
        .find(|member| member.is_leader)
        .unwrap();
    let leader = hosts.iter().find(|host| host.node == leader.member.node).unwrap();
    leader.wait_until_leader().await;
    assert_eq!(service_names(&leader.handle()).await, ["web"]);
    for host in &hosts {
        let renewed = Identity::from_pem(&renew(&host.tls, &leader.address, "").await.unwrap()).unwrap();
        assert_eq!((renewed.node, renewed.role), (host.node, Role::Manager));
        let error = control(&host.tls, &leader.address).await.unwrap_err();
        assert_eq!(
            error.code(),
            Code::Unavailable,
            "the leader's own certificate has expired: {error}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_certificate_is_accepted_only_for_renewal() {
    let swarm = Swarm::new();
    let hosts = swarm.three_managers().await;
    let (worker, _) = swarm.admit(&hosts[0].address, &swarm.tokens.worker).await.unwrap();
    let expired = swarm.authority.expired_tls(worker, Role::Worker);
    let (leader, _) = leader_of(&hosts);
    let error = Worker::open(&expired, &hosts[leader].address).await.err().unwrap();
    assert_eq!(error.code(), Code::Unauthenticated, "{error}");
    let error = control(
        &swarm.authority.expired_tls(hosts[0].node, Role::Manager),
        &hosts[0].address,
    )
    .await
    .unwrap_err();
    assert_eq!(error.code(), Code::Unauthenticated, "{error}");
    for host in &hosts {
        renew(&expired, &host.address, "").await.unwrap();
    }
    // Once the node has presented a newer certificate, a copy of the old one and its key is useless.
    Worker::open(&swarm.authority.tls(worker, Role::Worker), &hosts[leader].address)
        .await
        .unwrap();
    // The leader stores that certificate in the background.
    let refusal = async {
        loop {
            if let Err(error) = renew(&expired, &hosts[leader].address, "").await {
                return error;
            }
        }
    };
    let error = with_deadline("the refusal of the old certificate", refusal).await;
    assert_eq!(error.code(), Code::Unauthenticated, "{error}");
    assert!(error.message().contains("has since presented a newer one"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn node_removed_while_offline_is_rejected() {
    let swarm = Swarm::new();
    let host = swarm.bootstrap().await;
    let (node, _) = swarm.admit(&host.address, &swarm.tokens.manager).await.unwrap();
    let expired = swarm.authority.expired_tls(node, Role::Manager);
    open_raft_stream(&expired, &host).await.unwrap();
    remove(&host, node).await;
    let errors = [
        renew(&expired, &host.address, "").await.err(),
        open_raft_stream(&expired, &host).await.err(),
        Worker::open(&expired, &host.address).await.err(),
    ];
    for error in errors.map(Option::unwrap) {
        assert_eq!(error.code(), Code::PermissionDenied, "{error}");
        assert!(error.message().contains("was removed from the swarm"), "{error}");
        assert!(error.metadata().contains_key("shoal-removed"), "{error:?}");
    }
}

/// Opens a Raft stream and sends no messages.
pub(crate) async fn open_raft_stream(tls: &NodeTls, to: &TestHost) -> Result<(), Status> {
    let channel = ManagerConnector::new(&tls.client_allow_expired)
        .connect(&to.address)
        .await
        .unwrap();
    with_deadline("a reply", RaftClient::new(channel).deliver(tokio_stream::iter([])))
        .await
        .map(|_| ())
}

async fn remove(host: &TestHost, node: NodeId) {
    let request = ControlRequest::RemoveNode {
        reference: node.to_string(),
        force: true,
    };
    let (reply, _) = with_deadline("the removal", host.handle().call(request)).await.unwrap();
    assert!(matches!(reply, ControlReply::Done), "{reply:?}");
}
