//! Tests that a new container sends nothing that a bridge would copy to all its ports.

use std::net::{SocketAddrV6, UdpSocket};
use std::time::{Duration, Instant};

use super::fabric::{Fabric, within};
use super::verify::nft;
use super::vip::{overlay, overlay_spec, request, task};
use crate::{Attachment, AttachmentNetwork};

#[tokio::test]
async fn a_new_container_is_silent_and_reachable_at_its_link_local_address() {
    let fabric = Fabric::new(1);
    let networks = fabric.hosts[0].start();
    networks.ensure_network(overlay_spec(overlay(), 1)).await.unwrap();
    let create = async |name: &str, number: u8| {
        let mut request = request(name, overlay(), task(number));
        request
            .attachments
            .push(Attachment::plain(AttachmentNetwork::Bridge, None));
        networks.create_endpoint(request).await.unwrap().netns_path
    };
    let old = create("old", 11).await;
    // The second container's MAC addresses on the overlay network and on the bridge.
    let rule = "ether saddr { 02:42:0a:5b:01:0c, 02:42:ac:11:00:03 } counter";
    let chain = format!("chain frames {{ type filter hook prerouting priority 0; {rule}; }}");
    nft(&old, &[&format!("table ip6 seen {{ {chain}; }}")]);
    let new = create("new", 12).await;
    let begin = Instant::now();
    for link in ["eth0", "eth1"] {
        let reports = || {
            let path = format!("/proc/thread-self/net/dev_snmp6/{link}");
            let text = within(&new, || std::fs::read_to_string(&path).unwrap());
            let count = text.lines().find_map(|line| line.strip_prefix("Icmp6OutMLDv2Reports"));
            count.unwrap().trim().parse::<u32>().unwrap()
        };
        while reports() < 2 {
            assert!(begin.elapsed() < Duration::from_secs(30), "{link} sent no MLD reports");
        }
    }
    let listed = nft(&old, &["list", "table", "ip6", "seen"]);
    assert!(listed.contains("counter packets 0 "), "{listed}");

    // Neighbour discovery is multicast too.
    let server = within(&new, || UdpSocket::bind("[::]:80").unwrap());
    server.set_read_timeout(Some(Duration::from_secs(3))).unwrap();
    for (address, link) in [("fe80::42:aff:fe5b:10c", 2), ("fe80::42:acff:fe11:3", 3)] {
        let to = SocketAddrV6::new(address.parse().unwrap(), 80, 0, link);
        within(&old, || UdpSocket::bind("[::]:0").unwrap().send_to(b"?", to).unwrap());
        assert_eq!(server.recv(&mut [0; 2]).unwrap(), 1);
    }

    // The kernel restores the address if the container takes its interface down and up.
    let mode = within(&new, || {
        std::fs::read_to_string("/proc/sys/net/ipv6/conf/eth0/addr_gen_mode").unwrap()
    });
    assert_eq!(mode, "0\n");
}
