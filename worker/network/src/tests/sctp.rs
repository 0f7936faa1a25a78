//! Tests SCTP to virtual IPs. The first two packets are built by hand, because not every kernel supports SCTP.

use std::net::{IpAddr, UdpSocket};
use std::path::Path;
use std::time::Duration;

use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};

use super::fabric::within;
use super::vip::{VIP, VipFixture, overlay, request, task};
use crate::Mechanism;

/// Chunk types from RFC 9260, section 3.2.
const INIT: u8 = 1;
const INIT_ACK: u8 = 2;
const TAG: u32 = 7;

/// Opens a raw SCTP socket, wrapped in a `UdpSocket` because the system calls are the same.
fn raw_socket(namespace: &Path) -> UdpSocket {
    let raw = within(namespace, || {
        socket(
            AddressFamily::Inet,
            SockType::Raw,
            SockFlag::empty(),
            SockProtocol::Sctp,
        )
        .unwrap()
    });
    let raw = UdpSocket::from(raw);
    raw.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
    raw
}

fn packet(kind: u8, ports: [u16; 2]) -> Vec<u8> {
    let verified = if kind == INIT { 0 } else { TAG };
    let words = [verified, 0, u32::from(kind) << 24 | 20, TAG, 1500, 1 << 16 | 1, 1];
    let mut bytes = [
        ports.map(u16::to_be_bytes).concat(),
        words.map(u32::to_be_bytes).concat(),
    ]
    .concat();
    // CRC32c: RFC 9260, appendix A.
    let shifted = |sum: u32, _| (sum >> 1) ^ ((sum & 1) * 0x82f6_3b78);
    let sum = !bytes
        .iter()
        .fold(!0, |sum, byte| (0..8).fold(sum ^ u32::from(*byte), shifted));
    bytes[8..12].copy_from_slice(&sum.to_le_bytes());
    bytes
}

fn sender(socket: &UdpSocket) -> Option<IpAddr> {
    socket.recv_from(&mut [0; 100]).ok().map(|(_, from)| from.ip())
}

async fn associations_reach_the_current_task(translation: Mechanism) {
    let fixture = VipFixture::new(translation).await;
    let mut client = None;
    for number in [21, 22] {
        let endpoint = fixture
            .networks
            .create_endpoint(request(&format!("t{number}"), overlay(), task(number)))
            .await;
        let server = raw_socket(&endpoint.unwrap().netns_path);
        fixture.set_backends(&[number]).await;
        let client = client.get_or_insert_with(|| raw_socket(&fixture.client));
        let reached = (0..15).map(|tries| u16::from(number) * 100 + tries).find_map(|port| {
            client.send_to(&packet(INIT, [port, 80]), (VIP, 0)).unwrap();
            Some((sender(&server)?, port))
        });
        let (seen, port) = reached.unwrap();
        assert_eq!(seen, task(100));
        server.send_to(&packet(INIT_ACK, [80, port]), (seen, 0)).unwrap();
        assert_eq!(sender(client), Some(VIP.into()));
    }
    assert_eq!(fixture.networks.verify().await.unwrap(), Vec::<String>::new());
}

#[tokio::test]
async fn associations_reach_the_current_task_with_ebpf() {
    associations_reach_the_current_task(Mechanism::Ebpf).await;
}

#[tokio::test]
async fn associations_reach_the_current_task_with_nftables() {
    associations_reach_the_current_task(Mechanism::Nftables).await;
}
