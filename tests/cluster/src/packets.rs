//! Captures packets on the test network's switch and injects packets that no daemon would send.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Read;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use nix::sched::{CloneFlags, setns};
use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, setsockopt, socket, sockopt};
use nix::sys::time::TimeVal;

use crate::Lan;

/// Statistics of a packet capture.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CaptureStats {
    /// IPv4 UDP frames, counted by destination port.
    pub udp: BTreeMap<u16, usize>,
    /// The VNIs seen in unencrypted VXLAN frames.
    pub vnis: BTreeSet<u32>,
    /// Number of frames that contain the marker.
    pub marked: usize,
}

/// A packet capture running on the switch.
#[derive(Debug)]
pub struct PacketCapture {
    stop: Arc<AtomicBool>,
    listener: JoinHandle<CaptureStats>,
}

impl PacketCapture {
    /// Starts capturing, and searches each frame for `marker`.
    #[must_use]
    pub fn start(lan: &Lan, marker: &str) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let (stopped, marker) = (Arc::clone(&stop), marker.as_bytes().to_vec());
        let namespace = lan.switch_namespace();
        let (ready, opened) = std::sync::mpsc::sync_channel(1);
        let listener = std::thread::spawn(move || {
            enter(&namespace);
            let packet_socket = socket(
                AddressFamily::Packet,
                SockType::Raw,
                SockFlag::SOCK_CLOEXEC,
                SockProtocol::EthAll,
            )
            .expect("failed to open a packet socket on the switch");
            setsockopt(&packet_socket, sockopt::RcvBufForce, &(64 << 20))
                .expect("failed to set the receive buffer size");
            setsockopt(&packet_socket, sockopt::ReceiveTimeout, &TimeVal::new(0, 50_000))
                .expect("failed to set the receive timeout");
            ready.send(()).expect("failed to signal readiness");
            let mut socket = File::from(packet_socket);
            let (mut stats, mut frame) = (CaptureStats::default(), vec![0; 1 << 17]);
            while !stopped.load(Ordering::Relaxed) {
                if let Ok(length) = socket.read(&mut frame) {
                    stats.record(&frame[..length], &marker);
                }
            }
            stats
        });
        opened.recv().expect("the capture thread failed to start");
        Self { stop, listener }
    }

    /// Stops capturing and returns the statistics.
    #[must_use]
    pub fn finish(self) -> CaptureStats {
        self.stop.store(true, Ordering::Relaxed);
        self.listener.join().expect("the capture thread panicked")
    }
}

impl CaptureStats {
    fn record(&mut self, frame: &[u8], marker: &[u8]) {
        self.marked += usize::from(frame.windows(marker.len()).any(|bytes| bytes == marker));
        // Ethernet, IPv4 without options, UDP.
        let is_udp = frame.len() > 42 && frame[12..15] == [8, 0, 0x45] && frame[23] == 17;
        if !is_udp {
            return;
        }
        let port = u16::from_be_bytes([frame[36], frame[37]]);
        *self.udp.entry(port).or_default() += 1;
        if port == 4789 && frame.len() > 50 {
            self.vnis
                .insert(u32::from_be_bytes([0, frame[46], frame[47], frame[48]]));
        }
    }
}

/// Builds a VXLAN packet that carries a UDP datagram between two containers. Their MAC addresses are derived from their
/// IP addresses.
#[must_use]
pub fn forged_vxlan(vni: u32, from: [u8; 4], to: [u8; 4], port: u16, data: &[u8]) -> Vec<u8> {
    let [_, v0, v1, v2] = vni.to_be_bytes();
    let mut packet = vec![8, 0, 0, 0, v0, v1, v2, 0];
    packet.extend_from_slice(&[
        2, 0x42, to[0], to[1], to[2], to[3], 2, 0x42, from[0], from[1], from[2], from[3], 8, 0,
    ]);
    let length = 28 + data.len() as u16;
    let mut header = vec![0x45, 0];
    header.extend_from_slice(&length.to_be_bytes());
    header.extend_from_slice(&[0, 0, 0x40, 0, 64, 17, 0, 0]);
    header.extend_from_slice(&from);
    header.extend_from_slice(&to);
    let (pairs, _) = header.as_chunks();
    let mut sum: u32 = pairs.iter().map(|pair| u32::from(u16::from_be_bytes(*pair))).sum();
    sum = (sum & 0xffff) + (sum >> 16);
    let sum = !(((sum & 0xffff) + (sum >> 16)) as u16);
    header[10..12].copy_from_slice(&sum.to_be_bytes());
    packet.extend_from_slice(&header);
    packet.extend_from_slice(&port.to_be_bytes());
    packet.extend_from_slice(&port.to_be_bytes());
    // The UDP length, followed by a zero checksum, which means none.
    packet.extend_from_slice(&(length - 20).to_be_bytes());
    packet.extend_from_slice(&[0, 0]);
    packet.extend_from_slice(data);
    packet
}

/// Sends a UDP datagram from a network namespace.
pub fn send_from(namespace: &Path, packet: &[u8], to: SocketAddr) {
    in_netns(namespace, || {
        let any: IpAddr = if to.is_ipv4() { [0; 4].into() } else { [0; 16].into() };
        let socket = UdpSocket::bind(SocketAddr::new(any, 0)).expect("failed to bind a UDP socket");
        socket
            .set_write_timeout(Some(Duration::from_secs(1)))
            .expect("failed to set the write timeout");
        socket.send_to(packet, to).expect("failed to send the datagram");
    });
}

/// Runs `work` on a thread in a network namespace. Sockets that it creates stay in that namespace.
///
/// # Panics
/// Panics if the namespace cannot be entered or `work` panics.
pub fn in_netns<T: Send>(namespace: &Path, work: impl FnOnce() -> T + Send) -> T {
    let inside = || {
        enter(namespace);
        work()
    };
    std::thread::scope(|scope| {
        scope
            .spawn(inside)
            .join()
            .expect("the thread in the namespace panicked")
    })
}

fn enter(namespace: &Path) {
    let file = File::open(namespace).expect("failed to open the namespace");
    setns(file, CloneFlags::CLONE_NEWNET).expect("failed to enter the namespace");
}
