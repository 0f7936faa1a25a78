//! Tests that external changes to the kernel state are detected, reported and repaired.

use std::net::IpAddr;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use super::fabric::{Fabric, connect, ingress, serve, service, task_address, task_request, within};
use super::vip::{VIP, VipFixture, overlay, overlay_spec, request, task, vip};
use crate::ebpf::{SetChange, VipPrograms};
use crate::netlink::ChangeMonitor;
use crate::{Mechanism, NetworkConfig};

pub(super) fn nft(namespace: &Path, arguments: &[&str]) -> String {
    let output = within(namespace, || Command::new("nft").args(arguments).output().unwrap());
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test]
async fn published_ports_and_peer_entries() {
    let fabric = Fabric::new(2);
    let host = &fabric.hosts[0];
    let client = &fabric.hosts[1];
    let config = NetworkConfig {
        verify_period: None,
        ..host.config()
    };
    let networks = host.start_swarm(config);
    networks.ensure_network(host.ingress_spec()).await.unwrap();
    serve(&networks.create_endpoint(task_request(101)).await.unwrap(), "task101");
    networks
        .set_peers(ingress(), vec![client.peer(&[task_address(103)])])
        .await
        .unwrap();
    networks
        .set_services(vec![service(8080, &[101])], Vec::new())
        .await
        .unwrap();
    assert_eq!(networks.verify().await.unwrap(), Vec::<String>::new());

    let listed = nft(&host.namespace, &["list", "tables", "inet"]);
    let table = listed
        .split_whitespace()
        .find(|word| word.starts_with("shoal"))
        .unwrap();
    nft(
        &host.namespace,
        &["delete", "element", "inet", table, "services", "{ tcp . 8080 }"],
    );
    let links = host.ip("-br link");
    let tunnel = links.split_whitespace().find(|word| word.starts_with("sx")).unwrap();
    let arguments = [
        "fdb",
        "del",
        "02:42:0a:00:00:67",
        "dev",
        tunnel,
        "dst",
        "192.168.77.2",
        "self",
    ];
    let monitor = within(&host.namespace, || ChangeMonitor::open().unwrap());
    let removed = within(&host.namespace, || {
        Command::new("bridge").args(arguments).status().unwrap()
    });
    assert!(removed.success());
    assert!(monitor.take_changed());

    let found = networks.verify().await.unwrap();
    assert!(
        found.contains(&"published port 8080/tcp: found nothing, expected 10.0.0.101:80".to_owned()),
        "{found:?}"
    );
    assert!(
        found.contains(&"host of 10.0.0.103: found nothing, expected 192.168.77.2".to_owned()),
        "{found:?}"
    );
    assert_eq!(networks.verify().await.unwrap(), Vec::<String>::new());
    within(&client.namespace, || connect((host.address(), 8080).into()).unwrap());
}

/// Changes that operators and other programs make to a host by accident.
#[tokio::test]
async fn links_addresses_neighbours_routes_and_settings() {
    let fabric = Fabric::new(2);
    let host = &fabric.hosts[0];
    let other = &fabric.hosts[1];
    let config = NetworkConfig {
        verify_period: None,
        ..host.config()
    };
    let networks = host.start_swarm(config);
    networks.ensure_network(host.ingress_spec()).await.unwrap();
    networks
        .set_peers(ingress(), vec![other.peer(&[task_address(103)])])
        .await
        .unwrap();
    let endpoint = networks.create_endpoint(task_request(101)).await.unwrap();
    serve(&endpoint, "task101");
    networks
        .set_services(vec![service(8080, &[101])], Vec::new())
        .await
        .unwrap();
    assert_eq!(networks.verify().await.unwrap(), Vec::<String>::new());
    let links = host.ip("-br link");
    let mut ingress_links = links.split_whitespace().filter(|word| word.ends_with("-1000"));
    let one = ingress_links.next().unwrap();
    let two = ingress_links.next().unwrap();
    let (tunnel, bridge) = if one.starts_with("sx") { (one, two) } else { (two, one) };
    let cases = [
        (
            vec![format!("link set {tunnel} down"), format!("link set {tunnel} up")],
            "add neighbour 10.0.0.103",
        ),
        (vec![format!("link set {tunnel} down")], "bring up link sx"),
        (vec![format!("link set {tunnel} nomaster")], "attach sx"),
        (vec![format!("link set {tunnel} mtu 1000")], "set mtu of sx"),
        (
            vec![format!("link set {bridge} address 02:00:00:00:00:09")],
            "set mac of so",
        ),
        (vec![format!("addr flush dev {bridge}")], "add address 10.0.0."),
        (
            vec![format!("neigh flush dev {bridge} nud permanent")],
            "add neighbour 10.0.0.103",
        ),
        (vec![format!("route flush dev {bridge}")], "add route 10.0.0.0/24"),
        (vec![format!("link del {tunnel}")], "add vxlan sx"),
        (vec![format!("link del {bridge}")], "attach sv"),
    ];
    for (commands, expected) in cases {
        let monitor = within(&host.namespace, || ChangeMonitor::open().unwrap());
        commands.iter().for_each(|command| drop(host.ip(command)));
        assert!(
            monitor.take_changed(),
            "{commands:?} would not cause a full verification"
        );
        let found = networks.verify().await.unwrap();
        assert!(
            found.iter().any(|line| line.contains(expected)),
            "{commands:?}: {found:?}"
        );
        assert_eq!(
            networks.verify().await.unwrap(),
            Vec::<String>::new(),
            "after {commands:?}"
        );
    }
    within(&other.namespace, || connect((host.address(), 8080).into()).unwrap());
    let forwards = "/proc/sys/net/ipv4/ip_forward";
    within(&host.namespace, || std::fs::write(forwards, "0").unwrap());
    assert_eq!(networks.verify().await.unwrap(), ["IPv4 forwarding was disabled"]);
    assert_eq!(
        within(&host.namespace, || std::fs::read_to_string(forwards).unwrap()),
        "1\n"
    );
    within(&host.namespace, || {
        std::fs::write("/proc/sys/net/ipv6/conf/all/forwarding", "0").unwrap()
    });
    let expected = [
        "the IPv6 forwarding filter was missing or modified",
        "IPv6 forwarding was disabled",
    ];
    assert_eq!(networks.verify().await.unwrap(), expected);
    assert_eq!(networks.verify().await.unwrap(), Vec::<String>::new());
    let flush = || {
        Command::new("ip")
            .args(["-4", "address", "flush", "dev", "eth0"])
            .status()
            .unwrap()
    };
    assert!(within(&endpoint.netns_path, flush).success());
    let found = networks.verify().await.unwrap();
    assert_eq!(
        found,
        ["reverted by container task101 (restored when the container is replaced): add address 172.17.0.2/16 dev eth0"]
    );
}

async fn check_virtual_ips(translation: Mechanism, expected: &str) {
    let fixture = VipFixture::new(translation).await;
    assert_eq!(fixture.networks.verify().await.unwrap(), Vec::<String>::new());
    if translation == Mechanism::Ebpf {
        let mut programs = VipPrograms::open(&fixture.host().exec_root).unwrap();
        programs
            .perform(&vec![SetChange::Removed { key: VIP.into() }].into())
            .unwrap();
    } else {
        nft(
            &fixture.client,
            &[
                "delete",
                "element",
                "inet",
                "shoal-names",
                "vips",
                &format!("{{ {VIP} }}"),
            ],
        );
    }
    assert_eq!(fixture.networks.verify().await.unwrap(), [expected]);
    assert_eq!(fixture.networks.verify().await.unwrap(), Vec::<String>::new());
    assert_eq!(fixture.sample_backends(30).len(), 3);
}

#[tokio::test]
async fn virtual_ips_with_ebpf() {
    let expected = "virtual address 10.91.1.2: found nothing, expected 10.91.1.11 10.91.1.12 10.91.1.13";
    check_virtual_ips(Mechanism::Ebpf, expected).await;
}

#[tokio::test]
async fn virtual_ips_with_nftables() {
    let expected =
        "virtual address 10.91.1.2 in container client: found nothing, expected 10.91.1.11 10.91.1.12 10.91.1.13";
    check_virtual_ips(Mechanism::Nftables, expected).await;
}

/// A periodic verification skips the tables that only the daemon has changed.
#[tokio::test]
async fn a_change_between_the_daemons_own_is_repaired() {
    let fabric = Fabric::new(1);
    let host = &fabric.hosts[0];
    let verify_period = Some(Duration::from_millis(50));
    let networks = host.start_swarm(NetworkConfig {
        verify_period,
        vip_translation: Mechanism::Nftables,
        ..host.config()
    });
    networks.ensure_network(overlay_spec(overlay(), 1)).await.unwrap();
    let client = networks
        .create_endpoint(request("client", overlay(), task(100)))
        .await
        .unwrap()
        .netns_path;
    networks.open_resolver("client").await.unwrap();
    networks.set_services(Vec::new(), vec![vip(&[11, 12])]).await.unwrap();
    nft(
        &client,
        &[
            "delete",
            "element",
            "inet",
            "shoal-names",
            "backends",
            &format!("{{ {VIP} . 0 }}"),
        ],
    );
    networks.set_services(Vec::new(), vec![vip(&[11, 13])]).await.unwrap();
    let begin = Instant::now();
    while networks.programmed_vips().await.unwrap()["client"][&IpAddr::V4(VIP)] != [task(11), task(13)] {
        assert!(begin.elapsed() < Duration::from_secs(30), "the table was not repaired");
    }
}

/// A full verification replaces the tc filters, which another subscriber sees.
#[tokio::test]
async fn a_full_verification_does_not_cause_the_next_one() {
    let fabric = Fabric::new(1);
    let host = &fabric.hosts[0];
    let period = Duration::from_millis(200);
    let networks = host.start_swarm(NetworkConfig {
        verify_period: Some(period),
        ..host.config()
    });
    networks.ensure_network(host.ingress_spec()).await.unwrap();
    for number in (101..).take(4 * crate::limits::ENDPOINTS_PER_SKIPPED_VERIFICATION) {
        networks.create_endpoint(task_request(number)).await.unwrap();
    }
    networks
        .set_services(vec![service(8080, &[101])], Vec::new())
        .await
        .unwrap();
    let monitor = within(&host.namespace, || ChangeMonitor::open().unwrap());
    networks.verify().await.unwrap();
    assert!(monitor.take_changed());
    // Quick verifications repair the ruleset too.
    let await_verification = || {
        host.run_nft("flush ruleset");
        let begin = Instant::now();
        while !host.nft().contains("tcp . 8080") {
            assert!(
                begin.elapsed() < Duration::from_secs(30),
                "the ruleset was not repaired"
            );
        }
    };
    for _ in 0..30 {
        // The second one shows that the first has ended.
        await_verification();
        await_verification();
        if !monitor.take_changed() {
            return;
        }
    }
    panic!("every periodic verification was a full one");
}
