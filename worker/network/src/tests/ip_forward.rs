//! Tests when Shoal enables IP forwarding, and what the host routes afterwards.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use super::fabric::{Fabric, TestHost, is_dropped, within};
use super::local::{local, on, request};
use crate::{BridgeSettings, LocalNetwork, NetworkConfig, Networks};

const FAR_IPV4: &str = "10.55.0.2:9";
const FAR_IPV6: &str = "[fd55::2]:9";

/// Creates three hosts. The first has forwarding off, the second is on one of its networks, and the third is behind its
/// interface `far`.
fn two_networks() -> Fabric {
    let fabric = Fabric::new(3);
    let [router, near, far] = [0, 1, 2].map(|index| &fabric.hosts[index]);
    router.set("ipv6/conf/all/forwarding", "0");
    router.set("ipv6/conf/default/accept_dad", "0");
    far.ip("link del up0");
    add_veth(router, "far", far, "eth0");
    router.ip("addr add 10.55.0.1/24 dev far");
    router.ip("addr add fd55::1/64 dev far");
    far.ip("addr add 10.55.0.2/24 dev eth0");
    far.ip("addr add fd55::2/64 dev eth0 nodad");
    far.ip("route add default via 10.55.0.1");
    far.ip("route add default via fd55::1");
    near.ip("route add 10.55.0.0/24 via 192.168.77.1");
    near.ip("route add fd55::/64 via fd77::1");
    fabric
}

fn add_veth(host: &TestHost, name: &str, other: &TestHost, other_name: &str) {
    host.ip(&format!(
        "link add {name} up type veth peer name {other_name} netns {}",
        other.namespace.display()
    ));
    other.ip(&format!("link set {other_name} up"));
}

fn start(host: &TestHost, bridges: BridgeSettings) -> Networks {
    let config = NetworkConfig {
        bridges,
        verify_period: None,
        ..host.config()
    };
    host.start_swarm(config)
}

/// Nothing listens on the port, so a refusal shows that packets pass in both directions.
#[track_caller]
fn assert_reaches(from: &Path, to: &str) {
    let to: SocketAddr = to.parse().unwrap();
    let outcome = within(from, || TcpStream::connect_timeout(&to, Duration::from_secs(20)));
    assert_eq!(outcome.unwrap_err().kind(), ErrorKind::ConnectionRefused, "{to}");
}

#[track_caller]
fn assert_dropped(from: &TestHost, targets: &[&str]) {
    for to in targets {
        assert!(is_dropped(&from.namespace, to.parse().unwrap()), "{to} was reached");
    }
}

fn forwarding(host: &TestHost) -> [bool; 2] {
    let read = |setting| std::fs::read_to_string(format!("/proc/sys/net/{setting}")).unwrap() == "1\n";
    within(&host.namespace, || {
        ["ipv4/ip_forward", "ipv6/conf/all/forwarding"].map(read)
    })
}

#[tokio::test]
async fn a_host_routes_between_its_networks_only_if_the_filter_is_turned_off() {
    let fabric = two_networks();
    let router = &fabric.hosts[0];
    let near = &fabric.hosts[1];
    let networks = start(
        router,
        BridgeSettings {
            enable_forwarding: false,
            ..BridgeSettings::default()
        },
    );
    networks.ensure_network(router.ingress_spec()).await.unwrap();
    networks.ensure_local(local(1)).await.unwrap();
    assert_eq!(networks.verify().await.unwrap(), Vec::<String>::new());
    assert_eq!(forwarding(router), [false; 2]);
    drop(networks);

    drop(start(router, BridgeSettings::default()));
    assert_eq!(forwarding(router), [true; 2]);
    assert_dropped(near, &[FAR_IPV4, FAR_IPV6]);

    drop(start(
        router,
        BridgeSettings {
            drop_foreign_forwarding: false,
            ..BridgeSettings::default()
        },
    ));
    assert_reaches(&near.namespace, FAR_IPV4);
    assert_reaches(&near.namespace, FAR_IPV6);

    // Forwarding is already on at this start, but the daemon remembers that it enabled it, even after leaving the
    // swarm.
    start(router, BridgeSettings::default()).teardown().await.unwrap();
    assert_dropped(near, &[FAR_IPV4, FAR_IPV6]);
    let networks = start(router, BridgeSettings::default());
    router.run_nft("flush ruleset");
    networks.verify().await.unwrap();
    assert_dropped(near, &[FAR_IPV4, FAR_IPV6]);
    assert_eq!(networks.verify().await.unwrap(), Vec::<String>::new());
}

#[tokio::test]
async fn an_ip_version_that_the_host_already_forwarded_is_left_alone() {
    let fabric = two_networks();
    let router = &fabric.hosts[0];
    let near = &fabric.hosts[1];
    router.set("ipv4/ip_forward", "1");
    let _networks = start(router, BridgeSettings::default());
    assert_reaches(&near.namespace, FAR_IPV4);
    assert_dropped(near, &[FAR_IPV6]);
}

#[tokio::test]
async fn the_filter_passes_other_daemons_and_bridged_traffic() {
    let fabric = two_networks();
    let [router, near, far] = [0, 1, 2].map(|index| &fabric.hosts[index]);
    router.ip("link add br-lan up type bridge");
    let _first = start(router, BridgeSettings::default());

    // A second daemon, with a bridge name of the user's choice.
    let config = NetworkConfig::new(router.exec_root.join("second"));
    let second = router.start_local(config);
    second
        .ensure_local(LocalNetwork {
            bridge_name: Some("mine".to_owned()),
            ..local(1)
        })
        .await
        .unwrap();
    let endpoint = second
        .create_endpoint(request("a", vec![on(1)], Vec::new()))
        .await
        .unwrap();
    let outcome = within(&endpoint.netns_path, || {
        TcpStream::connect_timeout(&FAR_IPV4.parse().unwrap(), Duration::from_secs(20))
    });
    second.teardown().await.unwrap();
    assert_eq!(outcome.unwrap_err().kind(), ErrorKind::ConnectionRefused);

    // The names of dockerd's bridges.
    let mut name = "far";
    for next in ["docker0", "docker_gwbridge", "br-0123456789ab"] {
        router.ip(&format!("link set {name} down"));
        router.ip(&format!("link set {name} name {next}"));
        router.ip(&format!("link set {next} up"));
        assert_reaches(&near.namespace, FAR_IPV4);
        name = next;
    }

    // The host's own bridge carries frames between its ports, but nothing is routed to it.
    router.set("bridge/bridge-nf-call-iptables", "1");
    router.ip(&format!("addr flush dev {name}"));
    router.ip(&format!("link set {name} master br-lan"));
    router.ip("addr add 10.55.0.1/24 dev br-lan");
    far.ip("neigh flush all");
    assert_reaches(&router.namespace, FAR_IPV4);
    assert_dropped(near, &[FAR_IPV4]);
    near.ip("route del 10.55.0.0/24");
    add_veth(router, "near", near, "eth1");
    router.ip("link set near master br-lan");
    near.ip("addr add 10.55.0.3/24 dev eth1");
    assert_reaches(&near.namespace, FAR_IPV4);
}
