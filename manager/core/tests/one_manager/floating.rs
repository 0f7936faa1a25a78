//! Tests of the admission of floating addresses, of who may read their command, and of restored swarms.

use shoal_manager_core::store::StoreSnapshot;
use shoal_manager_core::{ControlPlane, Input, PlaneConfig, RecoveryNode, RequestId, RestoreNode, restore_backup};
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    Actor, ActorKind, Availability, ControlError, ControlReply, ControlRequest, HostRoute, IpamConfig, NetworkSpec,
    NodeDescription, Rotation,
};
use shoal_syntax::label::{FLOATING_ADDRESSES, FLOATING_COMMAND, FLOATING_PAUSED};

use super::host::{TestHost, description, node};

fn current() -> NodeDescription {
    let routes = vec![HostRoute {
        subnet: "192.168.1.0/24".parse().unwrap(),
        is_direct: true,
    }];
    let peer_address = Some("192.168.1.2:2377".to_owned());
    NodeDescription {
        format_version: FormatVersion::CURRENT,
        routes,
        peer_address,
        ..description()
    }
}

fn swarm() -> TestHost {
    let mut host = TestHost::swarm();
    host.open_with(current());
    host
}

fn try_label(host: &mut TestHost, key: &str, value: &str) -> Result<ControlReply, ControlError> {
    let cluster = host.plane.tables().cluster().unwrap();
    let mut spec = Box::new(cluster.spec.clone());
    spec.labels.insert(key.to_owned(), value.to_owned());
    let version = cluster.meta.version;
    host.request(ControlRequest::UpdateCluster {
        version,
        spec,
        rotation: Rotation::default(),
    })
}

#[test]
fn unusable_addresses_and_commands_are_refused() {
    let mut host = swarm();
    let ingress = host
        .plane
        .tables()
        .ingress()
        .unwrap()
        .subnet
        .unwrap()
        .address
        .to_string();
    let many: Vec<String> = (10..27).map(|last| format!("192.168.1.{last}")).collect();
    let mut cases = vec![
        (FLOATING_ADDRESSES, "192.168.1.9/24", "without a prefix length"),
        (FLOATING_ADDRESSES, " ", "at least one entry"),
        (FLOATING_ADDRESSES, "fd00::9,fd00:0::9", "list each address once"),
        (FLOATING_ADDRESSES, "192.168.1.2", "is the address of node"),
        (
            FLOATING_ADDRESSES,
            "192.168.1.255",
            "broadcast address of 192.168.1.0/24",
        ),
        (FLOATING_ADDRESSES, &ingress, "in a subnet of network ingress"),
        (FLOATING_COMMAND, "a\0b", "use a shell command"),
        (FLOATING_PAUSED, "yes", "invalid value"),
        ("shoal.floating.address", "192.168.1.9", "unknown option"),
    ];
    let many = many.join(",");
    cases.push((FLOATING_ADDRESSES, &many, "at most 16"));
    for special in [
        "0.0.0.0",
        "127.0.0.1",
        "224.0.0.1",
        "255.255.255.255",
        "::",
        "fe80::1",
        "::ffff:1.2.3.4",
    ] {
        cases.push((FLOATING_ADDRESSES, special, "use a unicast address"));
    }
    for (key, value, expected) in cases {
        let message = try_label(&mut host, key, value).unwrap_err().message;
        assert!(message.contains(expected), "{value}: {message}");
    }
}

#[test]
fn networks_avoid_floating_addresses() {
    let mut host = swarm();
    let create = |host: &mut TestHost, name: &str, ipam| {
        let spec = Box::new(NetworkSpec {
            name: name.to_owned(),
            ipam,
            ..NetworkSpec::default()
        });
        host.request(ControlRequest::CreateNetwork { spec })?;
        Ok::<_, ControlError>(host.plane.tables().network_named(name).unwrap().subnet.unwrap())
    };
    let subnet = create(&mut host, "a", Vec::new()).unwrap();
    host.request(ControlRequest::RemoveNetwork {
        reference: "a".to_owned(),
    })
    .unwrap();
    try_label(
        &mut host,
        FLOATING_ADDRESSES,
        &subnet.address_from_bits(subnet.bounds().0 + 9).unwrap().to_string(),
    )
    .unwrap();
    assert_ne!(create(&mut host, "b", Vec::new()).unwrap(), subnet);
    let error = create(
        &mut host,
        "c",
        vec![IpamConfig {
            subnet,
            range: None,
            gateway: None,
        }],
    )
    .unwrap_err();
    assert!(error.message.contains("contains the floating address"), "{error}");
}

#[test]
fn a_viewer_can_neither_read_nor_set_the_command() {
    let mut host = swarm();
    try_label(&mut host, FLOATING_COMMAND, "TOKEN=hunter2 assign").unwrap();
    let cluster = host.plane.tables().cluster().unwrap().clone();
    let spec = Box::new(cluster.spec.clone());
    let update = ControlRequest::UpdateCluster {
        version: cluster.meta.version,
        spec,
        rotation: Rotation::default(),
    };
    for (request, is_allowed) in [
        (ControlRequest::GetCluster, true),
        (ControlRequest::GetFloating, true),
        (update, false),
    ] {
        let actor = Actor {
            name: "task".to_owned(),
            kind: ActorKind::Task,
        };
        host.input(Input::ClientRequest {
            id: RequestId(900),
            request,
            actor,
        });
        let (_, reply) = host.replies.pop().unwrap();
        assert!(
            reply.is_ok() == is_allowed && !format!("{reply:?}").contains("hunter2"),
            "{reply:?}"
        );
    }
}

/// Replaces the swarm with one that is restored from its backup.
pub(crate) fn restore(host: &mut TestHost) {
    let backup = StoreSnapshot::new(host.plane.tables(), Vec::new(), Vec::new())
        .encode()
        .unwrap();
    let restore_node = RestoreNode {
        manager: RecoveryNode {
            raft_id: 77,
            node: node(),
            address: "192.168.1.2:2377".to_owned(),
        },
        description: current(),
        availability: Availability::Active,
        data_path_address: "192.168.1.2".to_owned(),
    };
    let restored = restore_backup(&backup, &restore_node, host.now).unwrap().restored();
    host.plane = ControlPlane::new(PlaneConfig::new(77, node(), [5, 6, 7, 8]), restored.clone()).unwrap();
    host.disk = restored;
    host.advance(std::time::Duration::from_secs(2));
}

#[test]
fn a_restored_swarm_is_paused() {
    let mut host = swarm();
    try_label(&mut host, FLOATING_COMMAND, "true").unwrap();
    try_label(&mut host, FLOATING_ADDRESSES, "192.168.1.9").unwrap();
    assert_eq!(host.plane.tables().floating_addresses().count(), 1);
    restore(&mut host);
    host.open_with(current());
    assert!(host.plane.tables().floating_addresses().next().unwrap().is_released);
    try_label(&mut host, FLOATING_PAUSED, "false").unwrap();
    let record = host.plane.tables().floating_addresses().next().unwrap();
    assert!(!record.is_released && !record.terms.probes_first, "{record:?}");
}

#[test]
fn without_a_command_an_address_is_probed_again_after_a_pause() {
    let mut host = swarm();
    try_label(&mut host, FLOATING_ADDRESSES, "192.168.1.9").unwrap();
    restore(&mut host);
    host.open_with(current());
    assert_eq!(host.plane.tables().floating_addresses().count(), 0);
    try_label(&mut host, FLOATING_PAUSED, "false").unwrap();
    let record = host.plane.tables().floating_addresses().next().unwrap();
    assert!(record.terms.probes_first, "{record:?}");
}
