//! Tests hosts with older kernels, with udev, and with a full bridge, and the checks that describe a host.

use std::net::SocketAddr;
use std::process::Command;

use shoal_proto::model::PortProtocol;

use super::fabric::{Fabric, is_dropped, task_address, task_request, within};
use super::mesh::{Mesh, at, one_socket_via_all_hosts, sample_backends};
use crate::{Mechanism, NetworkConfig, NetworkError, NetworkPlanInput, check_host};

/// Hosts 1 and 2 have no egress hook, and only host 1 has the eBPF programs for published ports.
#[tokio::test]
async fn the_mesh_works_and_isolates_without_the_egress_hook() {
    let mesh = Mesh::with(|config| {
        let is_host = |number: &str| config.exec_root.to_string_lossy().ends_with(number);
        let mesh_forwarding = if is_host("-1") {
            Mechanism::Ebpf
        } else {
            Mechanism::Nftables
        };
        NetworkConfig {
            use_egress_hook: is_host("-3"),
            mesh_forwarding,
            ..config
        }
    });
    let mesh = mesh.await;
    for (host, daemon) in mesh.fabric.hosts.iter().zip(&mesh.daemons) {
        for address in [at(host.address()), at(host.address6())] {
            let (tasks, clients) = sample_backends(&mesh.client().namespace, address, 6);
            assert_eq!((tasks.len(), clients.len()), (6, 1), "{address}: {tasks:?}");
            assert!(
                ["192.168.77.4", "fd77::4"].contains(&clients[0].as_str()),
                "{address}: {clients:?}"
            );
        }
        let task = 99 + 2 * host.number;
        let neighbour = SocketAddr::new(task_address(task + 1), 80);
        assert!(
            is_dropped(&host.exec_root.join(format!("netns/task{task}")), neighbour),
            "host {}",
            host.number
        );
        assert_eq!(daemon.verify().await.unwrap(), Vec::<String>::new());
    }
    mesh.publish(&[103]).await;
    one_socket_via_all_hosts(&mesh);
}

/// udev replaces only addresses whose `addr_assign_type` is not 3, `NET_ADDR_SET`.
#[tokio::test]
async fn every_interface_has_an_assigned_mac_address() {
    let fabric = Fabric::new(1);
    let host = &fabric.hosts[0];
    let networks = host.start();
    networks
        .ensure_network(NetworkPlanInput {
            encrypted: true,
            ..host.ingress_spec()
        })
        .await
        .unwrap();
    networks.create_endpoint(task_request(101)).await.unwrap();
    let name = host.namespace.file_name().unwrap().to_str().unwrap();
    let script = "cat /sys/class/net/s[bovwx]*/addr_assign_type";
    let types = Command::new("ip")
        .args(["netns", "exec", name, "sh", "-c", script])
        .output()
        .unwrap();
    // Two bridges, two veths, the VXLAN interface and the TAP device.
    assert_eq!(String::from_utf8(types.stdout).unwrap(), "3\n".repeat(6));

    let links = host.ip("-br link");
    let tap = links.split_whitespace().find(|word| word.starts_with("sw")).unwrap();
    host.ip(&format!("link set {tap} address 02:00:00:00:00:09"));
    let found = networks.verify().await.unwrap();
    assert!(found.iter().any(|line| line.contains("bring up tunnel")), "{found:?}");
    assert!(host.ip(&format!("-br link show {tap}")).contains("02:53:68:6f:61:6c"));
}

#[tokio::test]
async fn a_full_bridge_is_named() {
    let fabric = Fabric::new(1);
    let host = &fabric.hosts[0];
    let networks = host.start_with_ingress().await;
    let (bridge, ..) = networks.bridge().await.unwrap();
    let add = |pair| format!("link add pa{pair} master {bridge} type veth peer name pb{pair}\n");
    let join = |pair| format!("link set pb{pair} master {bridge}\n");
    let batch = host.exec_root.join("ports");
    std::fs::write(&batch, (0..511).map(add).chain((0..511).map(join)).collect::<String>()).unwrap();
    host.ip(&format!("-batch {}", batch.display()));
    networks.create_endpoint(task_request(101)).await.unwrap();
    let error = networks.create_endpoint(task_request(102)).await.unwrap_err();
    assert!(
        matches!(&error, NetworkError::BridgeFull(full) if *full == bridge),
        "{error:?}"
    );
}

#[test]
fn host_checks_name_closed_ports_and_change_nothing() {
    let fabric = Fabric::new(1);
    let host = &fabric.hosts[0];
    let problems = || {
        let checks = within(&host.namespace, || {
            check_host(&[(PortProtocol::Tcp, 2377), (PortProtocol::Udp, 4789)])
        });
        checks
            .into_iter()
            .filter(|check| check.problem.is_some())
            .map(|check| check.name)
            .collect::<Vec<_>>()
    };
    let links = host.ip("-br link").lines().count();
    assert_eq!(problems(), Vec::<String>::new());
    assert_eq!(
        (host.ip("-br link").lines().count(), host.nft()),
        (links, String::new())
    );
    host.run_nft(
        "table inet wall { chain in { type filter hook input priority 0; policy drop; tcp dport 2377 accept; }; }",
    );
    assert_eq!(problems(), ["host firewall, port 4789/udp"]);
}

#[test]
fn only_a_nat_rule_for_all_clients_diverts_a_port() {
    let fabric = Fabric::new(1);
    let host = &fabric.hosts[0];
    for (rule, diverted) in [
        ("tcp dport 443 dnat to 192.0.2.1", vec![443]),
        ("tcp dport { 80, 443 } redirect to 8080", vec![80, 443]),
        ("tcp dport 8443 dnat to 192.0.2.1", vec![]),
        ("iifname virbr0 tcp dport 443 dnat to 192.0.2.1", vec![]),
        ("iifname != eth0 tcp dport 443 dnat to 192.0.2.1", vec![]),
        ("ip daddr 192.0.2.7 tcp dport 443 dnat to 192.0.2.1", vec![]),
        ("ip saddr 10.0.0.0/8 tcp dport 443 dnat to 192.0.2.1", vec![]),
    ] {
        host.run_nft(&format!(
            "table ip old {{ chain pre {{ type nat hook prerouting priority -100; {rule}; }}; }}"
        ));
        let found = within(&host.namespace, || crate::blocked_ports(&[80, 443])).unwrap();
        assert_eq!(found.diverted, diverted, "{rule}");
        assert!(found.closed.is_empty(), "{rule}");
        host.run_nft("delete table ip old");
    }
}

#[test]
fn a_rule_in_another_table_does_not_open_a_port() {
    let fabric = Fabric::new(1);
    let host = &fabric.hosts[0];
    let add_table = |name: &str, rules: &str| {
        host.run_nft(&format!(
            "table {name} {{ chain input {{ type filter hook input priority 0; {rules}; }}; }}"
        ));
    };
    let closed = || within(&host.namespace, || crate::blocked_ports(&[80])).unwrap().closed;
    add_table("ip open", "policy accept; tcp dport 80 accept");
    add_table("ip6 only6", "policy drop; tcp dport 22 accept");
    assert!(closed().is_empty());
    add_table("inet filter", "policy drop; tcp dport 22 accept");
    assert_eq!(closed(), [80]);
    host.run_nft("insert rule inet filter input tcp dport { 80,443 } accept");
    assert!(closed().is_empty());
}

#[test]
fn a_rule_for_the_whole_public_interface_opens_a_port() {
    let fabric = Fabric::new(1);
    let host = &fabric.hosts[0];
    host.ip("route replace default via 192.168.77.200");
    for (rule, closed) in [
        ("iifname up0 accept", vec![]),
        ("iifname tailscale0 accept", vec![80]),
        ("iifname up0 ip saddr 10.0.0.0/8 accept", vec![80]),
        ("iifname up0 ct state established accept", vec![80]),
        ("iifname up0 meta l4proto udp accept", vec![80]),
        ("iifname up0 meta nfproto ipv6 accept", vec![80]),
        ("iifname up0 ip daddr 10.0.0.9 accept", vec![80]),
    ] {
        host.run_nft(&format!(
            "table inet filter {{ chain input {{ type filter hook input priority 0; policy drop; {rule}; }}; }}"
        ));
        let found = within(&host.namespace, || crate::blocked_ports(&[80])).unwrap();
        assert_eq!(found.closed, closed, "{rule}");
        host.run_nft("delete table inet filter");
    }
}
