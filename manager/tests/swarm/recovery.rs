//! Tests of recovery from a lost quorum, and of lost managers that return afterwards.

use std::fs;
use std::time::Duration;

use shoal_manager::{Manager, ManagerError, ManagerExit, RestoreParameters, backup};
use shoal_proto::model::{
    Availability, ControlErrorKind, ControlReply, ControlRequest, Id, NodeId, RestoreHold, Role, Timestamp,
};
use tonic::Code;

use crate::expired_certificates::open_raft_stream;
use crate::host::{Swarm, TestHost, create, leader_of, service_names, with_deadline};
use crate::worker::Worker;

async fn recover(host: &mut TestHost, swarm: &Swarm) {
    host.kill().await;
    host.manager = Some(
        with_deadline("recovery", Manager::recover(swarm.config(host)))
            .await
            .unwrap(),
    );
    host.wait_until_leader().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_of_three_recovers_and_returning_managers_are_demoted() {
    let swarm = Swarm::new();
    let mut hosts = swarm.three_managers().await;
    let (leader, followers) = leader_of(&hosts);
    for number in 0..20 {
        create(&hosts[leader].handle(), &format!("before-{number}"))
            .await
            .unwrap();
    }
    // Recovery uses only the survivor's log, so check that it has these services.
    assert_eq!(service_names(&hosts[followers[0]].handle()).await.len(), 20);
    hosts[leader].kill().await;
    hosts[followers[1]].kill().await;
    let survivor = followers[0];
    let stuck = create(&hosts[survivor].handle(), "during").await.unwrap_err();
    assert_eq!(stuck.kind, ControlErrorKind::Unavailable, "{stuck}");
    recover(&mut hosts[survivor], &swarm).await;
    let handle = hosts[survivor].handle();
    assert_eq!(
        service_names(&handle)
            .await
            .iter()
            .filter(|name| name.starts_with("before-"))
            .count(),
        20
    );
    create(&handle, "after").await.unwrap();
    assert_eq!(role(&handle, hosts[leader].node).await, (Role::Worker, false));
    // A lost manager returns. It learns that it is no longer a member and does not disrupt the swarm.
    hosts[leader].start(&swarm).await;
    let end = with_deadline(
        "the old manager to exit",
        hosts[leader].manager.as_mut().unwrap().wait(),
    )
    .await;
    assert!(matches!(end, ManagerExit::Demoted), "{end:?}");
    create(&handle, "undisturbed").await.unwrap();
    // New managers can join, and the recovered manager restarts from disk normally.
    let mut joined = swarm.join(&hosts[survivor].address).await;
    with_deadline(
        "two voters",
        handle.wait_for_status(|status| status.members.iter().filter(|m| m.is_voter).count() == 2),
    )
    .await
    .unwrap();
    assert_eq!(service_names(&joined.handle()).await, service_names(&handle).await);
    hosts[survivor].kill().await;
    joined.kill().await;
    hosts[survivor].start(&swarm).await;
    joined.start(&swarm).await;
    create(&joined.handle(), "again").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drill_does_not_tell_the_nodes_of_production_that_they_were_removed() {
    let swarm = Swarm::new();
    let production = swarm.bootstrap().await;
    let snapshot = production.handle().snapshot(Duration::from_secs(30)).await.unwrap();
    let file = backup::write(&snapshot, Timestamp(1), None).unwrap();
    let saved = backup::read(&file, None).unwrap();
    let node = NodeId::from_random(rand::random());
    let mut drill = TestHost::new(node, swarm.authority.tls(node, Role::Manager));
    let parameters = RestoreParameters {
        hold: Some(RestoreHold {
            is_drill: true,
            until: None,
            hosts: Vec::new(),
        }),
        description: Worker::description(),
        availability: Availability::Active,
        data_path_address: "127.0.0.1".to_owned(),
    };
    let manager = Manager::restore(swarm.config(&drill), &saved, parameters)
        .await
        .unwrap();
    drill.address = manager.listen_address().to_string();
    drill.manager = Some(manager);
    drill.wait_until_leader().await;

    let errors = [
        open_raft_stream(&production.tls, &drill).await.err(),
        Worker::open(&production.tls, &drill.address).await.err(),
    ];
    for error in errors.map(Option::unwrap) {
        assert_eq!(error.code(), Code::Unavailable, "{error}");
        assert!(error.message().contains("recovery drill"), "{error}");
        assert!(!error.metadata().contains_key("shoal-removed"), "{error:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_recovery_is_completed_by_the_next_start() {
    let swarm = Swarm::new();
    let mut hosts = swarm.three_managers().await;
    let (leader, followers) = leader_of(&hosts);
    create(&hosts[leader].handle(), "web").await.unwrap();
    assert_eq!(service_names(&hosts[followers[0]].handle()).await, ["web"]);
    for host in &mut hosts {
        host.kill().await;
    }
    // Set the flag and leave the log unchanged, as a crash between the two writes would.
    let survivor = &mut hosts[followers[0]];
    let path = survivor.directory.path().join("swarm/member.json");
    let mut member: serde_json::Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    member["raft_id"] = 4711.into();
    member["recovering"] = true.into();
    fs::write(&path, member.to_string()).unwrap();
    survivor.start(&swarm).await;
    survivor.wait_until_leader().await;
    assert_eq!(service_names(&survivor.handle()).await, ["web"]);
    assert_eq!(survivor.handle().local_status().members.len(), 1);
    let member: serde_json::Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    assert_eq!(member.get("recovering"), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_rejects_a_non_member_directory_without_changing_it() {
    let swarm = Swarm::new();
    let node = NodeId::from_random(rand::random());
    let host = TestHost::new(node, swarm.authority.tls(node, Role::Manager));
    let result = Manager::recover(swarm.config(&host)).await;
    assert!(matches!(result, Err(ManagerError::Vacant { .. })), "{result:?}");
    assert!(fs::read_dir(host.directory.path()).unwrap().next().is_none());
}

/// Returns a node's desired role and whether it is a Raft member.
async fn role(handle: &shoal_manager::ManagerHandle, node: NodeId) -> (Role, bool) {
    let reply = handle
        .call(ControlRequest::GetNode {
            reference: node.to_string(),
        })
        .await
        .unwrap()
        .0;
    let ControlReply::Node(view) = reply else {
        unreachable!("the request was for a node")
    };
    (view.node.spec.role, view.node.manager.is_some())
}
