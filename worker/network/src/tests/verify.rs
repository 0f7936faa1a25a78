//! What somebody else changed in the kernel is found, told, and made good.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use super::fabric::{Fabric, connect, ingress, serve, service, task_address, task_request, within};
use super::names::{Stage, VIP};
use crate::ebpf::{SetChange, VipPrograms};
use crate::{Mechanism, NetworkConfig};

fn nft(namespace: &Path, arguments: &[&str]) -> String {
    let output = within(namespace, || Command::new("nft").args(arguments).output().unwrap());
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test]
async fn published_ports_and_hosts_of_addresses() {
    let fabric = Fabric::new(2);
    let (host, client) = (&fabric.hosts[0], &fabric.hosts[1]);
    // Nothing is found but when it is asked for.
    let config = NetworkConfig { verify_period: Duration::from_secs(3600), ..host.config() };
    let networks = host.start_swarm(config);
    networks.ensure_network(host.ingress_wish()).await.unwrap();
    serve(&networks.create_endpoint(task_request(101)).await.unwrap(), "task101");
    networks.set_peers(ingress(), vec![client.peer(&[task_address(103)])]).await.unwrap();
    networks.set_services(vec![service(8080, &[101])], Vec::new()).await.unwrap();
    assert_eq!(networks.verify().await.unwrap(), Vec::<String>::new());

    let listed = nft(&host.namespace, &["list", "tables", "inet"]);
    let table = listed.split_whitespace().find(|word| word.starts_with("shoal")).unwrap();
    nft(&host.namespace, &["delete", "element", "inet", table, "services", "{ tcp . 8080 }"]);
    let links = host.ip("-br link");
    let tunnel = links.split_whitespace().find(|word| word.starts_with("sx")).unwrap();
    let arguments = ["fdb", "del", "02:42:0a:00:00:67", "dev", tunnel, "dst", "192.168.77.2", "self"];
    let removed = within(&host.namespace, || Command::new("bridge").args(arguments).status().unwrap());
    assert!(removed.success());

    let found = networks.verify().await.unwrap();
    assert!(
        found.contains(&"published port 8080/tcp: shows nothing, should show 10.0.0.101:80".to_owned()),
        "{found:?}"
    );
    assert!(found.contains(&"host of 10.0.0.103: shows nothing, should show 192.168.77.2".to_owned()), "{found:?}");
    assert_eq!(networks.verify().await.unwrap(), Vec::<String>::new());
    within(&client.namespace, || connect((host.address(), 8080).into()).unwrap());
}

/// Things that people and other programs do to a host in passing.
#[tokio::test]
async fn links_addresses_neighbours_routes_and_settings() {
    let fabric = Fabric::new(2);
    let (host, other) = (&fabric.hosts[0], &fabric.hosts[1]);
    let config = NetworkConfig { verify_period: Duration::from_secs(3600), ..host.config() };
    let networks = host.start_swarm(config);
    networks.ensure_network(host.ingress_wish()).await.unwrap();
    networks.set_peers(ingress(), vec![other.peer(&[task_address(103)])]).await.unwrap();
    let endpoint = networks.create_endpoint(task_request(101)).await.unwrap();
    serve(&endpoint, "task101");
    networks.set_services(vec![service(8080, &[101])], Vec::new()).await.unwrap();
    assert_eq!(networks.verify().await.unwrap(), Vec::<String>::new());
    let links = host.ip("-br link");
    let mut of_mesh = links.split_whitespace().filter(|word| word.ends_with("-1000"));
    let (one, two) = (of_mesh.next().unwrap(), of_mesh.next().unwrap());
    let (tunnel, bridge) = if one.starts_with("sx") { (one, two) } else { (two, one) };
    let spoilt = [
        (vec![format!("link set {tunnel} down"), format!("link set {tunnel} up")], "add neighbour 10.0.0.103"),
        (vec![format!("link set {tunnel} down")], "raise link sx"),
        (vec![format!("link set {tunnel} nomaster")], "join sx"),
        (vec![format!("link set {tunnel} mtu 1000")], "set mtu of sx"),
        (vec![format!("addr flush dev {bridge}")], "add address 10.0.0."),
        (vec![format!("neigh flush dev {bridge} nud permanent")], "add neighbour 10.0.0.103"),
        (vec![format!("route flush dev {bridge}")], "add route 10.0.0.0/24"),
        (vec![format!("link del {tunnel}")], "add vxlan sx"),
        (vec![format!("link del {bridge}")], "join sv"),
    ];
    for (deeds, expected) in spoilt {
        deeds.iter().for_each(|deed| drop(host.ip(deed)));
        let found = networks.verify().await.unwrap();
        assert!(found.iter().any(|line| line.contains(expected)), "{deeds:?}: {found:?}");
        assert_eq!(networks.verify().await.unwrap(), Vec::<String>::new(), "after {deeds:?}");
    }
    within(&other.namespace, || connect((host.address(), 8080).into()).unwrap());
    let forwards = "/proc/sys/net/ipv4/ip_forward";
    within(&host.namespace, || std::fs::write(forwards, "0").unwrap());
    assert_eq!(networks.verify().await.unwrap(), ["IPv4 forwarding was disabled"]);
    assert_eq!(within(&host.namespace, || std::fs::read_to_string(forwards).unwrap()), "1\n");
    within(&host.namespace, || std::fs::write("/proc/sys/net/ipv6/conf/all/forwarding", "0").unwrap());
    let expected = ["the IPv6 forwarding filter was missing or modified", "IPv6 forwarding was disabled"];
    assert_eq!(networks.verify().await.unwrap(), expected);
    assert_eq!(networks.verify().await.unwrap(), Vec::<String>::new());
    let flush = || Command::new("ip").args(["-4", "address", "flush", "dev", "eth0"]).status().unwrap();
    assert!(within(&endpoint.netns_path, flush).success());
    let found = networks.verify().await.unwrap();
    assert_eq!(
        found,
        ["container task101 undid, and has it again when it is replaced: add address 172.17.0.2/16 dev eth0"]
    );
}

async fn virtual_addresses(translation: Mechanism, expected: &str) {
    let stage = Stage::new(translation).await;
    assert_eq!(stage.networks.verify().await.unwrap(), Vec::<String>::new());
    if translation == Mechanism::Ebpf {
        let mut programs = VipPrograms::open(&stage.host().exec_root).unwrap();
        programs.perform(&vec![SetChange::Forgotten { key: VIP.into() }].into()).unwrap();
    } else {
        nft(&stage.client, &["delete", "element", "inet", "shoal-names", "vips", &format!("{{ {VIP} }}")]);
    }
    assert_eq!(stage.networks.verify().await.unwrap(), [expected]);
    assert_eq!(stage.networks.verify().await.unwrap(), Vec::<String>::new());
    assert_eq!(stage.answers(30).len(), 3);
}

#[tokio::test]
async fn virtual_addresses_by_programs() {
    let expected = "virtual address 10.91.1.2: shows nothing, should show 10.91.1.11 10.91.1.12 10.91.1.13";
    virtual_addresses(Mechanism::Ebpf, expected).await;
}

#[tokio::test]
async fn virtual_addresses_by_rules() {
    let expected =
        "virtual address 10.91.1.2 in container client: shows nothing, should show 10.91.1.11 10.91.1.12 10.91.1.13";
    virtual_addresses(Mechanism::Nftables, expected).await;
}
