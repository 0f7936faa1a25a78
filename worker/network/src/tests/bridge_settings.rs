//! Tests `--icc`, `--ip`, `--bip`, `--mtu` and the address pools, including restarts that change them.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::Command;

use super::fabric::{Fabric, TestHost, is_dropped, serve, within};
use super::local::{greeting, local, on, own_address, port, request};
use crate::{
    AddressPool, Attachment, AttachmentNetwork, BridgeSettings, Endpoint, LocalNetwork, NetworkConfig, NetworkError,
    Networks,
};

fn try_start(host: &TestHost, bridges: BridgeSettings) -> Result<Networks, NetworkError> {
    let reserved_subnets = vec!["10.61.0.0/24".parse().unwrap()];
    let config = NetworkConfig {
        bridges,
        // A dropped actor's thread ends a little later, and its first verification could undo the next actor's work.
        verify_period: None,
        ..host.config()
    };
    host.start_actor(config, async |actor| actor.open_local(reserved_subnets).await)
}

fn on_bridge() -> Vec<Attachment> {
    vec![Attachment::plain(AttachmentNetwork::Bridge, None)]
}

/// Makes a container send its packets for a neighbour to the host instead.
fn route_through_host(from: &Endpoint, to: &Endpoint) {
    let [to, gateway] = [own_address(to).ip(), from.host.unwrap()].map(|address| address.to_string());
    let add = || {
        Command::new("ip")
            .args(["route", "add", &to, "via", &gateway])
            .status()
            .unwrap()
    };
    assert!(within(&from.netns_path, add).success());
}

#[tokio::test]
async fn icc_applies_to_running_containers_and_leaves_published_ports_open() {
    // The second host has br_netfilter turned on.
    let fabric = Fabric::new(2);
    for host in &fabric.hosts {
        let restart = async |inter_container| {
            let networks = try_start(
                host,
                BridgeSettings {
                    inter_container,
                    ..BridgeSettings::default()
                },
            )
            .unwrap();
            networks.set_services(Vec::new(), Vec::new()).await.unwrap();
            networks
        };
        let networks = restart(true).await;
        let a = networks
            .create_endpoint(request("a", on_bridge(), vec![port(None, 8080)]))
            .await
            .unwrap();
        let b = networks
            .create_endpoint(request("b", on_bridge(), Vec::new()))
            .await
            .unwrap();
        serve(&a, "a");
        greeting(&b.netns_path, own_address(&a)).unwrap();
        drop(networks);

        let networks = restart(false).await;
        let c = networks
            .create_endpoint(request("c", on_bridge(), Vec::new()))
            .await
            .unwrap();
        serve(&c, "c");
        assert!(is_dropped(&b.netns_path, own_address(&a)));
        assert!(is_dropped(
            &b.netns_path,
            SocketAddr::new(a.ipv6_addresses[0].1.address, 80)
        ));
        assert!(is_dropped(&b.netns_path, own_address(&c)));
        greeting(&b.netns_path, (host.address(), 8080)).unwrap();
        route_through_host(&a, &c);
        route_through_host(&c, &a);
        assert!(is_dropped(&c.netns_path, own_address(&a)));
        drop(networks);

        let _networks = restart(true).await;
        greeting(&b.netns_path, own_address(&c)).unwrap();
        greeting(&c.netns_path, own_address(&a)).unwrap();
    }
}

#[tokio::test]
async fn containers_of_an_isolated_network_cannot_use_the_host_as_a_router() {
    let fabric = Fabric::new(1);
    let networks = try_start(&fabric.hosts[0], BridgeSettings::default()).unwrap();
    networks
        .ensure_local(LocalNetwork {
            isolated: true,
            ..local(1)
        })
        .await
        .unwrap();
    let a = networks
        .create_endpoint(request("a", vec![on(1)], Vec::new()))
        .await
        .unwrap();
    let b = networks
        .create_endpoint(request("b", vec![on(1)], Vec::new()))
        .await
        .unwrap();
    serve(&a, "a");
    route_through_host(&a, &b);
    route_through_host(&b, &a);
    greeting(&fabric.hosts[0].namespace, own_address(&a)).unwrap();
    assert!(is_dropped(&b.netns_path, own_address(&a)));
}

#[tokio::test]
async fn the_default_host_ip_applies_only_to_the_default_bridge() {
    let fabric = Fabric::new(1);
    let loopback = Some(IpAddr::V4(Ipv4Addr::LOCALHOST));
    let settings = BridgeSettings {
        default_host_ip: loopback,
        ..BridgeSettings::default()
    };
    let networks = try_start(&fabric.hosts[0], settings).unwrap();
    networks.ensure_local(local(1)).await.unwrap();
    for (name, attachments, host_ip, expected) in [
        ("default", on_bridge(), None, loopback),
        ("all", on_bridge(), Some(Ipv4Addr::UNSPECIFIED), None),
        ("user", vec![on(1)], None, None),
        ("gateway", vec![Attachment::gateway_bridge()], None, None),
    ] {
        let endpoint = networks
            .create_endpoint(request(name, attachments, vec![port(host_ip, 0)]))
            .await
            .unwrap();
        assert_eq!(endpoint.host_ports[0].host_ip, expected, "{name}");
    }
}

#[tokio::test]
async fn a_changed_bridge_address_is_applied_or_refused() {
    let fabric = Fabric::new(1);
    let host = &fabric.hosts[0];
    let start = |bip: &str| {
        try_start(
            host,
            BridgeSettings {
                bridge_address: bip.parse().ok(),
                ..Default::default()
            },
        )
    };
    let networks = start("").unwrap();
    networks.ensure_local(local(1)).await.unwrap();
    networks
        .create_endpoint(request("a", on_bridge(), Vec::new()))
        .await
        .unwrap();
    drop(networks);
    for (bip, expected) in [
        ("10.200.0.2/24", "attached to the default bridge at 172.17.0.1/16"),
        ("10.93.0.1/16", "overlaps the network 10.93.1.0/24"),
        ("10.61.0.1/24", "overlaps the network 10.61.0.0/24"),
        ("10.200.0.0/24", "the bridge's own IPv4 address"),
    ] {
        let error = start(bip).unwrap_err().to_string();
        assert!(error.contains(bip) && error.contains(expected), "{error}");
    }
    start("172.17.0.1/16").unwrap().adopt(Vec::new()).await.unwrap();

    drop(start("10.200.0.2/24").unwrap());
    assert!(!host.ip("-4 address").contains("172.17."));
    // The address stays without the flag.
    let networks = start("").unwrap();
    networks.set_services(Vec::new(), Vec::new()).await.unwrap();
    for (name, address) in [("a", "10.200.0.1/24"), ("b", "10.200.0.3/24")] {
        let endpoint = networks
            .create_endpoint(request(name, on_bridge(), vec![port(None, 0)]))
            .await
            .unwrap();
        assert_eq!(endpoint.addresses[0].1.to_string(), address);
        serve(&endpoint, name);
        let published = (Ipv4Addr::LOCALHOST, endpoint.host_ports[0].published);
        assert_eq!(greeting(&host.namespace, published), Ok(format!("{name} 10.200.0.2")));
    }
}

#[tokio::test]
async fn subnets_come_from_the_pools_and_stored_ones_stay() {
    let fabric = Fabric::new(1);
    let host = &fabric.hosts[0];
    let pools = |pools: &[(&str, u8)]| {
        let pool = |(base, size): &(&str, u8)| AddressPool {
            base: base.parse().unwrap(),
            size: *size,
        };
        BridgeSettings {
            address_pools: pools.iter().map(pool).collect(),
            ..BridgeSettings::default()
        }
    };
    host.ip("route add 172.16.0.0/12 dev up0");
    host.ip("route add fd61::/64 dev up0");
    let error = try_start(host, pools(&[("172.20.0.0/16", 24)]))
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("172.20.0.0/16") && error.contains("--default-address-pool"),
        "{error}"
    );
    let networks = try_start(host, BridgeSettings::default()).unwrap();
    assert_eq!(networks.bridge().await.unwrap().1.to_string(), "192.168.0.0/20");
    drop(networks);

    let networks = try_start(host, pools(&[("10.61.0.0/16", 24), ("fd61::/48", 64)])).unwrap();
    assert_eq!(networks.bridge().await.unwrap().1.to_string(), "192.168.0.0/20");
    assert_eq!(
        networks.free_subnet(false, Vec::new()).await.unwrap().to_string(),
        "fd61:0:0:1::/64"
    );
    networks.teardown().await.unwrap();
    // The first subnet of the pool is reserved.
    let networks = try_start(host, pools(&[("10.61.0.0/16", 24)])).unwrap();
    assert_eq!(networks.bridge().await.unwrap().1.to_string(), "10.61.1.0/24");
}

#[tokio::test]
async fn the_mtu_applies_to_the_default_bridge_and_new_containers() {
    let fabric = Fabric::new(1);
    let host = &fabric.hosts[0];
    for (container, mtu) in [("a", Some(1400)), ("b", Some(1200)), ("c", None)] {
        let networks = try_start(
            host,
            BridgeSettings {
                mtu,
                ..BridgeSettings::default()
            },
        )
        .unwrap();
        let endpoint = networks
            .create_endpoint(request(container, on_bridge(), Vec::new()))
            .await
            .unwrap();
        for link in [&networks.bridge().await.unwrap().0, &endpoint.links[0]] {
            let shown = host.ip(&format!("link show {link}"));
            assert!(shown.contains(&format!("mtu {} ", mtu.unwrap_or(1500))), "{shown}");
        }
        networks.close().await.unwrap();
    }
}
