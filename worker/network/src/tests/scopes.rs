//! Tests one actor with both scopes: standalone containers on overlay networks, restarts, and leaving the swarm.

use std::io::{Read, Write};
use std::net::SocketAddr;

use super::fabric::{Fabric, TestHost, connect, serve, within};
use super::local::{self, greeting, on, port};
use super::vip::{overlay, overlay_spec, request, task, vip};
use crate::{NetworkActor, NetworkError, NetworkScope, Networks, Peer};

fn start(host: &TestHost) -> NetworkActor {
    host.start_actor(host.config(), async |actor| actor)
}

async fn join(host: &TestHost, actor: &NetworkActor) -> Networks {
    actor
        .open_swarm(host.swarm_config(&host.config()), Vec::new())
        .await
        .unwrap()
}

fn has_objects(host: &TestHost, scope: NetworkScope) -> bool {
    (host.ip("-o link") + &host.nft()).contains(&host.config().tag(scope).to_string())
}

/// Creates the overlay network again, and checks that the interface that container `a` kept does not count as part of it.
async fn assert_overlay_is_unused(host: &TestHost, other: &TestHost, swarm: &Networks) {
    swarm.ensure_network(overlay_spec(overlay(), 1)).await.unwrap();
    let peer = Peer {
        host: other.address().into(),
        addresses: vec![task(12)],
        own: None,
        tunnel: None,
    };
    swarm.set_peers(overlay(), vec![peer]).await.unwrap();
    let neighbours = host.ip("neigh show nud permanent");
    assert!(
        neighbours.contains(&format!("{} ", task(12))),
        "another host now has the address: {neighbours}"
    );
    let repairs = swarm.verify().await.unwrap();
    assert!(
        !repairs
            .iter()
            .any(|repair| repair.contains("reverted by another process")),
        "{repairs:?}"
    );
    swarm.remove_network(overlay()).await.unwrap();
}

#[tokio::test]
async fn a_restart_adopts_both_scopes_and_leaving_removes_only_the_swarm_scope() {
    let fabric = Fabric::new(2);
    let host = &fabric.hosts[0];
    let client = &fabric.hosts[1];
    let actor = start(host);
    let swarm = join(host, &actor).await;
    swarm.ensure_network(overlay_spec(overlay(), 1)).await.unwrap();
    serve(
        &swarm
            .create_endpoint(request("task", overlay(), task(11)))
            .await
            .unwrap(),
        "task",
    );
    swarm.set_services(Vec::new(), vec![vip(&[11])]).await.unwrap();
    assert!(
        !has_objects(host, NetworkScope::Local),
        "a host with only tasks has no default bridge"
    );

    let standalone = actor.open_local(Vec::new()).await.unwrap();
    standalone.ensure_local(local::local(1)).await.unwrap();
    let attachments = [vec![on(1)], request("a", overlay(), task(12)).attachments].concat();
    let a = standalone
        .create_endpoint(local::request("a", attachments, vec![port(None, 8080)]))
        .await
        .unwrap();
    serve(&a, "a");
    standalone.open_resolver("a").await.unwrap();
    let service = SocketAddr::new(vip(&[]).address, 80);
    assert_eq!(greeting(&a.netns_path, service), Ok(format!("task {}", task(12))));
    let (mut stream, _) = within(&client.namespace, || connect((host.address(), 8080).into())).unwrap();
    let mut assert_connected = || {
        stream.write_all(b"x").unwrap();
        stream.read_exact(&mut [0]).unwrap();
    };

    drop((actor, swarm, standalone));
    let actor = start(host);
    let standalone = actor.open_local(Vec::new()).await.unwrap();
    assert_eq!(
        standalone.adopt(vec!["a".to_owned()]).await.unwrap(),
        [("a".to_owned(), a.clone())]
    );
    assert!(
        host.run_nft(&format!(
            "list table inet {}",
            host.config().tag(NetworkScope::Local).table()
        ))
        .contains("4789")
    );
    let swarm = join(host, &actor).await;
    assert_eq!(swarm.adopt(vec!["task".to_owned()]).await.unwrap().len(), 1);
    standalone.open_resolver("a").await.unwrap();
    assert!(greeting(&a.netns_path, service).unwrap().starts_with("task "));
    assert_connected();

    swarm.remove_endpoint("task").await.unwrap();
    let error = swarm.remove_network(overlay()).await.unwrap_err();
    assert!(
        matches!(&error, NetworkError::Attached { container, .. } if container == "a"),
        "{error}"
    );
    actor.begin_leave().await.unwrap();
    swarm.remove_network(overlay()).await.unwrap();
    swarm.teardown().await.unwrap();
    assert!(!has_objects(host, NetworkScope::Swarm));
    assert_connected();
    assert_eq!(standalone.verify().await.unwrap(), Vec::<String>::new());

    drop(swarm);
    let swarm = join(host, &actor).await;
    assert_eq!(swarm.networks().await.unwrap(), []);
    assert_overlay_is_unused(host, client, &swarm).await;

    drop((actor, swarm, standalone));
    let actor = start(host);
    let standalone = actor.open_local(Vec::new()).await.unwrap();
    assert_eq!(standalone.adopt(vec!["a".to_owned()]).await.unwrap().len(), 1);
    assert_overlay_is_unused(host, client, &join(host, &actor).await).await;
    assert!(
        greeting(&client.namespace, (host.address(), 8080))
            .unwrap()
            .starts_with("a ")
    );
}
