//! Tests host-local bridges: isolation, published ports, connect and disconnect, and restarts.

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Instant;

use shoal_proto::model::{Cidr, Id, NetworkId, PortProtocol};

use super::fabric::{Fabric, TestHost, connect, serve, within};
use super::floating::until;
use crate::limits::CONNTRACK_FLUSH_INTERVAL_MIN;
use crate::{
    Attachment, AttachmentNetwork, Endpoint, EndpointRequest, HostPort, LocalMedium, LocalNetwork, NetworkError,
    Networks,
};

const SHORT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);

fn start(host: &TestHost) -> Networks {
    host.start_local(host.config())
}

pub(super) fn local(number: u8) -> LocalNetwork {
    LocalNetwork {
        id: NetworkId::from_random(number.into()),
        subnet: Cidr {
            address: IpAddr::from([10, 93, number, 0]),
            prefix: 24,
        },
        range: None,
        gateway: IpAddr::from([10, 93, number, 1]),
        extra_subnets: Vec::new(),
        reserved: Vec::new(),
        medium: LocalMedium::Bridge,
        internal: false,
        isolated: false,
        masquerade: true,
        source_addresses: Vec::new(),
        interface_prefix: None,
        is_migrated: false,
        mtu: None,
        bridge_name: None,
    }
}

pub(super) fn on(number: u8) -> Attachment {
    Attachment::plain(AttachmentNetwork::Local(NetworkId::from_random(number.into())), None)
}

pub(super) fn request(container: &str, attachments: Vec<Attachment>, host_ports: Vec<HostPort>) -> EndpointRequest {
    EndpointRequest {
        container_id: container.to_owned(),
        attachments,
        host_ports,
        ..EndpointRequest::default()
    }
}

pub(super) fn port(host_ip: Option<Ipv4Addr>, published: u16) -> HostPort {
    HostPort {
        protocol: PortProtocol::Tcp,
        host_ip: host_ip.map(IpAddr::V4),
        published,
        target: 80,
    }
}

pub(super) fn own_address(endpoint: &Endpoint) -> SocketAddr {
    SocketAddr::from((endpoint.addresses[0].1.address, 80))
}

pub(super) fn greeting(from: &Path, to: impl Into<SocketAddr>) -> Result<String, ErrorKind> {
    let to = to.into();
    within(from, || connect(to))
        .map(|(_, greeting)| greeting)
        .map_err(|error| error.kind())
}

#[tokio::test]
async fn bridges_are_isolated_except_for_published_ports() {
    let fabric = Fabric::new(2);
    let host = &fabric.hosts[0];
    let other = &fabric.hosts[1];
    let networks = start(host);
    for number in [1, 2] {
        networks.ensure_local(local(number)).await.unwrap();
    }
    networks
        .ensure_local(LocalNetwork {
            internal: true,
            ..local(3)
        })
        .await
        .unwrap();
    networks
        .ensure_local(LocalNetwork {
            isolated: true,
            ..local(4)
        })
        .await
        .unwrap();
    let mut endpoints = Vec::new();
    for (name, number, ports) in [
        ("a", 1, vec![port(None, 8080)]),
        ("b", 1, vec![]),
        ("c", 2, vec![]),
        ("d", 3, vec![]),
        ("e", 3, vec![]),
        ("f", 4, vec![]),
        ("g", 4, vec![]),
    ] {
        let endpoint = networks
            .create_endpoint(request(name, vec![on(number)], ports))
            .await
            .unwrap();
        serve(&endpoint, name);
        endpoints.push(endpoint);
    }
    let [a, b, c, d, e, f, g] = endpoints.as_slice() else {
        panic!("{endpoints:?}")
    };
    let from = |one: &Endpoint, to: &Endpoint| greeting(&one.netns_path, own_address(to));
    assert_eq!(from(b, a), Ok("a 10.93.1.3".to_owned()));
    assert_eq!(from(e, d), Ok("d 10.93.3.3".to_owned()));
    for (one, to) in [(c, a), (a, c), (d, a), (a, d), (f, g)] {
        assert!(from(one, to).is_err(), "{one:?} reaches {to:?}");
    }
    // Everyone can use the published port. Only the host can use the container's address, even if others have a route
    // to it.
    let published = SocketAddr::from((host.address(), 8080));
    assert_eq!(greeting(&other.namespace, published), Ok("a 192.168.77.2".to_owned()));
    assert!(greeting(&c.netns_path, published).unwrap().starts_with("a "));
    assert_eq!(greeting(&host.namespace, own_address(a)), Ok("a 10.93.1.1".to_owned()));
    assert_eq!(greeting(&host.namespace, own_address(g)), Ok("g 10.93.4.1".to_owned()));
    other.ip("route add 10.93.0.0/16 via 192.168.77.1");
    assert_eq!(greeting(&other.namespace, own_address(a)), Err(ErrorKind::TimedOut));
    // Outbound traffic is masqueraded to the host's address, and blocked from an internal network.
    let listener = within(&other.namespace, || std::net::TcpListener::bind("0.0.0.0:99").unwrap());
    let external = SocketAddr::from((other.address(), 99));
    let stream = within(&a.netns_path, || std::net::TcpStream::connect(external).unwrap());
    assert_eq!(listener.accept().unwrap().1.ip(), host.address());
    drop(stream);
    assert!(within(&d.netns_path, || std::net::TcpStream::connect(external)).is_err());
    networks.teardown().await.unwrap();
}

#[tokio::test]
async fn a_migrated_bridge_has_its_subnet_only_while_it_has_containers() {
    let fabric = Fabric::new(2);
    let host = &fabric.hosts[0];
    // The other host stands for a container of Docker in the same subnet.
    let other = &fabric.hosts[1];
    other.ip("address add 10.93.1.2/32 dev lo");
    other.ip("route add 10.93.1.1/32 via 192.168.77.1");
    host.ip("route add 10.93.1.0/24 via 192.168.77.2");
    let networks = start(host);
    networks
        .ensure_local(LocalNetwork {
            is_migrated: true,
            ..local(1)
        })
        .await
        .unwrap();
    let _on_host = within(&host.namespace, || std::net::TcpListener::bind("10.93.1.1:99").unwrap());
    let _in_docker = within(&other.namespace, || {
        std::net::TcpListener::bind("10.93.1.2:99").unwrap()
    });
    let assert_docker_has_the_subnet = || {
        within(&host.namespace, || std::net::TcpStream::connect("10.93.1.2:99")).unwrap();
        within(&other.namespace, || std::net::TcpStream::connect("10.93.1.1:99")).unwrap();
    };
    assert_docker_has_the_subnet();

    let endpoint = networks
        .create_endpoint(request("a", vec![on(1)], vec![]))
        .await
        .unwrap();
    serve(&endpoint, "a");
    assert_eq!(own_address(&endpoint).to_string(), "10.93.1.129:80");
    within(&host.namespace, || std::net::TcpStream::connect("10.93.1.1:99")).unwrap();
    assert_eq!(
        greeting(&host.namespace, own_address(&endpoint)),
        Ok("a 10.93.1.1".to_owned())
    );

    networks.remove_endpoint("a").await.unwrap();
    assert_docker_has_the_subnet();
    networks.teardown().await.unwrap();
}

#[tokio::test]
async fn default_drop_firewall_does_not_block_local_networks() {
    let fabric = Fabric::new(2);
    let host = &fabric.hosts[0];
    let other = &fabric.hosts[1];
    let rules = "table ip filter { chain FORWARD { type filter hook forward priority 0; policy drop; }; }";
    within(&host.namespace, || {
        assert!(std::process::Command::new("nft").arg(rules).status().unwrap().success())
    });
    let networks = start(host);
    networks.ensure_local(local(1)).await.unwrap();
    networks
        .ensure_local(LocalNetwork {
            internal: true,
            ..local(2)
        })
        .await
        .unwrap();
    let a = networks
        .create_endpoint(request("a", vec![on(1)], vec![port(None, 8080)]))
        .await
        .unwrap();
    let b = networks
        .create_endpoint(request("b", vec![on(2)], vec![]))
        .await
        .unwrap();
    serve(&a, "a");
    let published = SocketAddr::from((host.address(), 8080));
    assert_eq!(greeting(&other.namespace, published), Ok("a 192.168.77.2".to_owned()));
    let listener = within(&other.namespace, || std::net::TcpListener::bind("0.0.0.0:99").unwrap());
    let external = SocketAddr::from((other.address(), 99));
    let stream = within(&a.netns_path, || {
        std::net::TcpStream::connect_timeout(&external, SHORT_TIMEOUT).unwrap()
    });
    assert_eq!(listener.accept().unwrap().1.ip(), host.address());
    drop(stream);
    assert!(
        within(&b.netns_path, || std::net::TcpStream::connect_timeout(
            &external,
            SHORT_TIMEOUT
        ))
        .is_err()
    );

    // A container with its own MAC address takes over the IP address. The second container keeps the bridge's carrier
    // up, so the kernel does not flush the neighbour table.
    let bystander = request("bystander", vec![on(1)], vec![]);
    networks.create_endpoint(bystander).await.unwrap();
    networks.remove_endpoint("a").await.unwrap();
    let mut attachment = on(1);
    attachment.address = Some(a.addresses[0].1);
    attachment.options.mac = Some("02:00:00:00:00:09".parse().unwrap());
    let successor = request("c", vec![attachment], vec![port(None, 8080)]);
    let c = networks.create_endpoint(successor).await.unwrap();
    serve(&c, "c");
    assert_eq!(greeting(&other.namespace, published), Ok("c 192.168.77.2".to_owned()));
    within(&c.netns_path, || {
        std::net::TcpStream::connect_timeout(&external, SHORT_TIMEOUT).unwrap()
    });
    assert_eq!(listener.accept().unwrap().1.ip(), host.address());
    networks.teardown().await.unwrap();
}

#[tokio::test]
async fn the_flush_of_a_removed_address_spares_the_connections_of_its_next_owner() {
    let fabric = Fabric::new(2);
    let host = &fabric.hosts[0];
    let other = &fabric.hosts[1];
    let networks = start(host);
    networks.ensure_local(local(1)).await.unwrap();
    let earlier = request("earlier", vec![on(1)], vec![]);
    networks.create_endpoint(earlier).await.unwrap();
    let first = request("first", vec![on(1)], vec![port(None, 8080)]);
    let first = networks.create_endpoint(first).await.unwrap();
    // The flush for the earlier container delays the next one.
    networks.remove_endpoint("earlier").await.unwrap();
    networks.remove_endpoint("first").await.unwrap();

    let mut attachment = on(1);
    attachment.address = Some(first.addresses[0].1);
    let successor = request("successor", vec![attachment], vec![port(None, 8080)]);
    let successor = networks.create_endpoint(successor).await.unwrap();
    let listener = within(&successor.netns_path, || {
        std::net::TcpListener::bind("0.0.0.0:80").unwrap()
    });
    let published = SocketAddr::from((host.address(), 8080));
    let client = within(&other.namespace, || {
        std::net::TcpStream::connect_timeout(&published, SHORT_TIMEOUT).unwrap()
    });
    let (server, _) = listener.accept().unwrap();

    // Only the server sends, because a packet from the client would create the translation again.
    client.set_read_timeout(Some(SHORT_TIMEOUT)).unwrap();
    let flush_is_due_at = Instant::now() + CONNTRACK_FLUSH_INTERVAL_MIN * 2;
    until(|| {
        (&server).write_all(b"news").unwrap();
        let mut received = [0; 4];
        (&client).read_exact(&mut received).unwrap();
        assert_eq!(&received, b"news");
        Instant::now() > flush_is_due_at
    });
    networks.teardown().await.unwrap();
}

#[tokio::test]
async fn a_port_on_loopback_is_reachable_only_from_the_host() {
    let fabric = Fabric::new(2);
    let host = &fabric.hosts[0];
    let other = &fabric.hosts[1];
    let networks = start(host);
    networks.ensure_local(local(1)).await.unwrap();
    let ports = vec![
        port(Some(Ipv4Addr::LOCALHOST), 8080),
        port(Some(Ipv4Addr::LOCALHOST), 0),
    ];
    let endpoint = networks
        .create_endpoint(request("a", vec![on(1)], ports))
        .await
        .unwrap();
    serve(&endpoint, "a");
    let chosen = endpoint.host_ports[1].published;
    for number in [8080, chosen] {
        assert!(
            greeting(&host.namespace, (Ipv4Addr::LOCALHOST, number))
                .unwrap()
                .starts_with("a ")
        );
        assert_eq!(
            greeting(&host.namespace, (host.address(), number)),
            Err(ErrorKind::ConnectionRefused)
        );
        assert_eq!(
            greeting(&other.namespace, (host.address(), number)),
            Err(ErrorKind::ConnectionRefused)
        );
    }
    // This holds even if the host accepts loopback addresses on its uplink and another host routes them there.
    within(&host.namespace, || {
        std::fs::write("/proc/sys/net/ipv4/conf/up0/route_localnet", "1").unwrap()
    });
    within(&other.namespace, || {
        std::fs::write("/proc/sys/net/ipv4/conf/up0/route_localnet", "1").unwrap()
    });
    other.ip("addr del 127.0.0.1/8 dev lo");
    other.ip("route add 127.0.0.0/8 via 192.168.77.1 dev up0");
    assert_eq!(
        greeting(&other.namespace, (Ipv4Addr::LOCALHOST, 8080)),
        Err(ErrorKind::ConnectionRefused)
    );
    // An address that the host does not have is rejected rather than replaced by the wildcard.
    let foreign = port(Some(Ipv4Addr::new(192, 168, 77, 9)), 8081);
    let refused = networks
        .create_endpoint(request("b", vec![on(1)], vec![foreign]))
        .await
        .unwrap_err();
    assert!(matches!(refused, NetworkError::UnknownHostAddress(_)), "{refused}");
    networks.teardown().await.unwrap();
}

#[tokio::test]
async fn networks_connect_and_disconnect_while_a_container_runs() {
    let fabric = Fabric::new(1);
    let host = &fabric.hosts[0];
    let networks = start(host);
    for number in [1, 2] {
        networks.ensure_local(local(number)).await.unwrap();
    }
    let a = networks
        .create_endpoint(request("a", vec![on(1)], vec![port(None, 8080)]))
        .await
        .unwrap();
    let b = networks
        .create_endpoint(request("b", vec![on(2)], Vec::new()))
        .await
        .unwrap();
    serve(&a, "a");
    serve(&b, "b");
    let named = Attachment {
        address: Some("10.93.2.77/24".parse().unwrap()),
        ..on(2)
    };
    let connected = networks.connect("a", named).await.unwrap();
    assert_eq!(connected.addresses[1].1.to_string(), "10.93.2.77/24");
    assert_eq!(greeting(&a.netns_path, own_address(&b)), Ok("b 10.93.2.77".to_owned()));
    let again = networks.connect("a", on(2)).await.unwrap_err();
    assert!(
        matches!(again, NetworkError::Attachment { attached: true, .. }),
        "{again}"
    );
    let taken = networks
        .connect(
            "b",
            Attachment {
                address: Some("10.93.1.2/24".parse().unwrap()),
                ..on(1)
            },
        )
        .await;
    assert!(matches!(taken, Err(NetworkError::AddressTaken(_))), "{taken:?}");
    let used = networks.remove_local(on(2).network.local()).await.unwrap_err();
    assert!(matches!(used, NetworkError::Attached { .. }), "{used}");
    // After the first network is disconnected, published ports and the default route move to the other.
    networks.disconnect("a", on(1).network).await.unwrap();
    let address = (Ipv4Addr::LOCALHOST, 8080);
    assert!(greeting(&host.namespace, address).unwrap().starts_with("a "));
    let routes = within(&a.netns_path, || {
        std::fs::read_to_string("/proc/thread-self/net/route").unwrap()
    });
    let default = routes
        .lines()
        .filter(|line| line.split_whitespace().nth(1) == Some("00000000"));
    assert_eq!(
        default.map(|line| line.split_whitespace().next()).collect::<Vec<_>>(),
        [Some("eth1")],
        "{routes}"
    );
    networks.connect("a", on(1)).await.unwrap();
    networks.disconnect("a", on(2).network).await.unwrap();
    assert!(greeting(&host.namespace, address).unwrap().starts_with("a "));
    assert!(
        networks
            .disconnect("a", on(2).network)
            .await
            .unwrap_err()
            .to_string()
            .contains("not connected to")
    );
    networks.teardown().await.unwrap();
}

#[tokio::test]
async fn a_restart_adopts_bridges_and_containers() {
    let fabric = Fabric::new(1);
    let host = &fabric.hosts[0];
    let networks = start(host);
    let named = LocalNetwork {
        bridge_name: Some("br-own".to_owned()),
        ..local(1)
    };
    assert_eq!(networks.ensure_local(named.clone()).await.unwrap(), "br-own");
    let generated = networks.ensure_local(local(2)).await.unwrap();
    let endpoint = networks
        .create_endpoint(request("a", vec![on(1), on(2)], vec![port(None, 8080)]))
        .await
        .unwrap();
    serve(&endpoint, "a");
    networks
        .create_endpoint(request("b", vec![on(2)], Vec::new()))
        .await
        .unwrap();
    drop(networks);
    let networks = start(host);
    assert_eq!(networks.ensure_local(named).await.unwrap(), "br-own");
    assert_eq!(networks.ensure_local(local(2)).await.unwrap(), generated);
    assert_eq!(
        networks.adopt(vec!["a".to_owned()]).await.unwrap(),
        [("a".to_owned(), endpoint)]
    );
    networks.set_services(Vec::new(), Vec::new()).await.unwrap();
    assert!(
        greeting(&host.namespace, (Ipv4Addr::LOCALHOST, 8080))
            .unwrap()
            .starts_with("a ")
    );
    assert_eq!(networks.verify().await.unwrap(), Vec::<String>::new());
    // An overlapping network is rejected, and a free subnet overlaps nothing.
    let overlap = networks
        .ensure_local(LocalNetwork {
            id: NetworkId::from_random(9),
            ..local(2)
        })
        .await
        .unwrap_err();
    assert!(matches!(overlap, NetworkError::Overlap { .. }), "{overlap}");
    let free = networks
        .free_subnet(true, vec!["172.16.0.0/13".parse().unwrap()])
        .await
        .unwrap();
    assert_eq!(free.to_string(), "172.24.0.0/16");
    networks.remove_endpoint("a").await.unwrap();
    networks.remove_local(on(1).network.local()).await.unwrap();
    assert!(!host.ip("-o link").contains("br-own"));
    networks.teardown().await.unwrap();
    assert!(!host.ip("-o link").contains(&generated));
}

impl AttachmentNetwork {
    fn local(self) -> NetworkId {
        match self {
            Self::Local(id) => id,
            other => panic!("{other:?}"),
        }
    }
}
