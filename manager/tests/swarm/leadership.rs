//! Tests of leader failover.

use std::time::Instant;

use shoal_manager::ManagerExit;
use shoal_proto::model::{ControlErrorKind, ControlRequest, Timestamp};
use tokio::task::JoinSet;

use crate::host::{DEADLINE, Swarm, create, leader_of, service_names, with_deadline};

#[tokio::test(flavor = "multi_thread")]
async fn a_write_is_accepted_soon_after_the_leader_is_gone() {
    let swarm = Swarm::new();
    let mut hosts = swarm.three_managers().await;
    create(&hosts[0].handle(), "before").await.unwrap();
    let (leader, followers) = leader_of(&hosts);
    hosts[leader].kill().await;
    let gone = Instant::now();
    create(&hosts[followers[0]].handle(), "after").await.unwrap();
    println!("leader gone -> next write accepted: {:?}", gone.elapsed());
    for follower in followers {
        assert_eq!(service_names(&hosts[follower].handle()).await, ["after", "before"]);
    }
    hosts[leader].start(&swarm).await;
    assert_eq!(service_names(&hosts[leader].handle()).await, ["after", "before"]);
}

/// The leader fails after committing some deletes but before replying to them.
#[tokio::test(flavor = "multi_thread")]
async fn delete_succeeds_even_if_its_reply_is_lost() {
    let swarm = Swarm::new();
    let mut hosts = swarm.three_managers().await;
    let (leader, followers) = leader_of(&hosts);
    let follower = hosts[followers[0]].handle();
    let names: Vec<String> = (0..50).map(|number| format!("web{number}")).collect();
    for name in &names {
        create(&follower, name).await.unwrap();
    }
    follower.snapshot(DEADLINE).await.unwrap();
    let mut removals = JoinSet::new();
    for reference in names {
        let follower = follower.clone();
        removals.spawn(async move { follower.call(ControlRequest::RemoveService { reference }).await });
    }
    with_deadline("a reply", removals.join_next())
        .await
        .unwrap()
        .unwrap()
        .unwrap();
    hosts[leader].kill().await;
    while let Some(result) = with_deadline("a reply", removals.join_next()).await {
        result.unwrap().unwrap();
    }
    assert_eq!(service_names(&follower).await, [""; 0]);
    let error = follower
        .call(ControlRequest::RemoveService {
            reference: "web1".to_owned(),
        })
        .await
        .unwrap_err();
    assert_eq!(error.kind, ControlErrorKind::NotFound);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_leader_with_a_quorum_returns_a_snapshot() {
    let swarm = Swarm::new();
    let mut hosts = swarm.three_managers().await;
    create(&hosts[0].handle(), "web").await.unwrap();
    let (leader, followers) = leader_of(&hosts);
    let handle = hosts[leader].handle();
    let snapshot = handle.leader_snapshot().await.unwrap();
    assert_eq!(
        (snapshot.services.len(), snapshot.nodes().count(), snapshot.voters().0),
        (1, 3, 3)
    );
    assert_eq!(snapshot.analyze_node_loss(Timestamp(0)).unwrap().domains.len(), 3);
    assert!(handle.commit_latency().buckets().iter().any(|(_, count)| *count > 0));
    assert!(hosts[followers[0]].handle().leader_snapshot().await.is_none());
    for follower in followers {
        hosts[follower].kill().await;
    }
    assert!(handle.leader_snapshot().await.is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn graceful_stop_transfers_leadership() {
    let swarm = Swarm::new();
    let mut hosts = swarm.three_managers().await;
    let (leader, followers) = leader_of(&hosts);
    let stopped = Instant::now();
    let end = with_deadline("the stop", hosts[leader].manager.take().unwrap().shutdown()).await;
    assert!(matches!(end, ManagerExit::Stopped), "{end:?}");
    create(&hosts[followers[0]].handle(), "after").await.unwrap();
    println!(
        "leader stopped gracefully -> next write accepted: {:?}",
        stopped.elapsed()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_without_quorum_fail_with_dockers_message() {
    let swarm = Swarm::new();
    let mut hosts = swarm.three_managers().await;
    let (leader, followers) = leader_of(&hosts);
    hosts[leader].kill().await;
    hosts[followers[0]].kill().await;
    let error = create(&hosts[followers[1]].handle(), "web").await.unwrap_err();
    assert_eq!(error.kind, ControlErrorKind::Unavailable, "{error}");
    assert!(error.message.contains("The swarm does not have a leader"), "{error}");
    hosts[leader].start(&swarm).await;
    create(&hosts[followers[1]].handle(), "web").await.unwrap();
}
