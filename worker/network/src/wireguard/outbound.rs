//! Sends the WireGuard tunnel's outgoing traffic: reads packets from the TAP device, splits GSO packets into segments,
//! encrypts them, and sends them to the peers.
//!
//! There is one thread per device queue. The kernel keeps a connection's packets in one queue, which preserves their
//! order.

use std::net::{Ipv6Addr, SocketAddr};
use std::sync::Arc;

use super::context::TunnelContext;
use super::frame::{HEADER, Header, IPV6, PACKET_MAX};
use super::peers::{Peer, SessionTable};
use super::segment::{clamp_segment_size, segments};
use super::session::{MESSAGE_MAX, OVERHEAD};
use super::socket::{BYTES_MAX, SEGMENTS_MAX, TunnelSocket};
use crate::limits::{PROBE_ETHERTYPE, TUNNEL_STOP_WAIT};
use crate::netlink::TunQueue;

/// Forwards packets until the tunnel stops or its device is deleted.
pub(super) fn run(context: &TunnelContext, queue: &TunQueue, socket: &TunnelSocket) {
    let mut frame = vec![0; HEADER + PACKET_MAX];
    let mut batch = Batch::new();
    let wait_millis = TUNNEL_STOP_WAIT.as_millis() as u16;
    while !context.is_stopping() {
        let Ok(is_ready) = queue.wait(wait_millis) else { return };
        if !is_ready {
            continue;
        }
        let table = context.table();
        let mut frames_read = 0;
        // Bound the batch so that the peer table is reloaded even under constant load.
        while frames_read < READS_PER_BATCH
            && let Ok(length) = queue.read(&mut frame)
        {
            frames_read += 1;
            if let (Some(header), Some(packet)) = (Header::read(&frame), frame.get_mut(HEADER..length)) {
                let header = clamp_segment_size(&header, packet, context.unfragmented_max);
                send(&table, &header, packet, &mut batch, socket);
            }
        }
        batch.flush(socket);
    }
}

/// The number of frames that are read before the peer table is reloaded.
const READS_PER_BATCH: usize = 64;

/// Splits a packet from the device into segments, and encrypts each into the batch. Drops a packet for an unknown peer.
fn send(table: &SessionTable, header: &Header, packet: &mut [u8], batch: &mut Batch, socket: &TunnelSocket) {
    let Some(destination) = destination(packet) else { return };
    let Some(peer) = table.peer(destination).cloned() else {
        return;
    };
    let session = Arc::clone(peer.session());
    // The kernel sends a batch without the flag "don't fragment", so a path MTU probe in it would pass a narrow link.
    let travels_alone = is_probe(packet);
    if travels_alone {
        batch.flush(socket);
    }
    let is_well_formed = segments(header, packet, |packet| {
        let buffer = batch.reserve(&peer, OVERHEAD + packet.len(), socket);
        let length = session.encrypt(packet, buffer);
        batch.commit(length, socket);
    });
    if travels_alone {
        batch.flush(socket);
    }
    if !is_well_formed {
        tracing::trace!(?header, "dropped a malformed frame");
    }
}

/// Returns whether a VXLAN packet carries a probe frame.
fn is_probe(packet: &[u8]) -> bool {
    // The EtherType follows the UDP and VXLAN headers of 8 bytes each, and two MAC addresses.
    const ETHERTYPE: usize = IPV6 + 8 + 8 + 12;
    packet.get(ETHERTYPE..ETHERTYPE + 2) == Some(&PROBE_ETHERTYPE.to_be_bytes())
}

/// Returns the destination address of an IPv6 packet, or `None` for any other packet.
fn destination(packet: &[u8]) -> Option<Ipv6Addr> {
    let bytes: [u8; 16] = packet.get(24..IPV6)?.try_into().ok()?;
    (packet[0] >> 4 == 6).then(|| Ipv6Addr::from(bytes))
}

/// Datagrams to one peer that are sent in one GSO call. All have the same length, except that the last may be shorter.
#[derive(Debug)]
struct Batch {
    bytes: Vec<u8>,
    /// The length of the datagrams at the start of `bytes`.
    used: usize,
    count: usize,
    /// The length of the first datagram.
    segment: usize,
    to: Option<SocketAddr>,
}

impl Batch {
    fn new() -> Self {
        Self {
            bytes: vec![0; BYTES_MAX + MESSAGE_MAX],
            used: 0,
            count: 0,
            segment: 0,
            to: None,
        }
    }

    /// Returns the space for the next datagram. First flushes the batch if the datagram cannot join it.
    fn reserve(&mut self, peer: &Peer, length: usize, socket: &TunnelSocket) -> &mut [u8] {
        let has_no_short_datagram = self.used == self.count * self.segment;
        let fits = has_no_short_datagram
            && self.count < SEGMENTS_MAX
            && length <= self.segment
            && self.used + length <= BYTES_MAX;
        let can_join = fits && self.to == Some(peer.endpoint);
        if self.count > 0 && !can_join {
            self.flush(socket);
        }
        self.to = Some(peer.endpoint);
        // boringtun may write a handshake message instead of the packet, so there must be room for either.
        let length = length.max(MESSAGE_MAX);
        if self.used + length > self.bytes.len() {
            // Only a packet larger than any MTU gets here.
            self.bytes.resize(self.used + length, 0);
        }
        &mut self.bytes[self.used..]
    }

    /// Adds the `length` bytes that were written into the reserved space.
    fn commit(&mut self, length: usize, socket: &TunnelSocket) {
        if length == 0 {
            return;
        }
        if self.count > 0 && length > self.segment {
            // boringtun produced a longer control message instead of the packet, so send it separately.
            let alone = self.bytes[self.used..self.used + length].to_vec();
            let to = self.to;
            self.flush(socket);
            deliver(socket, &alone, length, to);
            return;
        }
        if self.count == 0 {
            self.segment = length;
        }
        self.used += length;
        self.count += 1;
    }

    fn flush(&mut self, socket: &TunnelSocket) {
        if self.count > 0 {
            deliver(socket, &self.bytes[..self.used], self.segment, self.to);
        }
        self.used = 0;
        self.count = 0;
        self.segment = 0;
    }
}

/// Sends datagrams. If that fails they are dropped, as on any link, and the sender retransmits.
fn deliver(socket: &TunnelSocket, bytes: &[u8], segment: usize, to: Option<SocketAddr>) {
    let Some(to) = to else { return };
    if let Err(error) = socket.send(bytes, segment, to) {
        tracing::trace!(%to, %error, "dropped datagrams");
    }
}
