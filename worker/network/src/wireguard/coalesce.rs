//! Merges consecutive packets of a TCP connection into one GSO packet for the kernel (GRO).
//!
//! Each packet is decrypted directly after the previous payload. Its headers temporarily overwrite the end of that
//! payload, which is saved and restored, so a packet that continues the connection is never copied. Invariants: packets
//! leave in the order in which they arrived, and each one's checksum is verified before merging because the kernel does
//! not check it again.
//!
//! A *frame* is the device's header followed by one packet, which may be merged from several. `frame` describes its
//! format. A [`Layout`] has offsets into a packet, so `layout.payload` is also the total length of its headers.

use super::frame::{
    GSO_TCP4, GSO_TCP6, GSO_TUNNEL_IPV6, HEADER, Header, Layout, NEEDS_CHECKSUM, PACKET_MAX, pseudo_header,
};

/// The number of bytes that decryption may write past the end of a packet.
const SLACK: usize = 64;

/// The maximum size of a merged packet. The length must fit in the inner IPv4 header.
const MERGED_MAX: usize = 65_000;

/// The maximum header size of packets that are merged; the same as in `segment`.
const HEADERS_MAX: usize = 256;

/// A buffer in which a frame is assembled.
#[derive(Debug)]
pub(super) struct Coalescer {
    vxlan_port: u16,
    /// Whether packets are merged at all, which requires that the kernel accepts GSO packets.
    merges: bool,
    /// The device header followed by the packet.
    frame: Vec<u8>,
    /// The packet's length in bytes, or zero if there is none.
    length: usize,
    /// `None` if the buffer is empty.
    flow: Option<Flow>,
    /// The end of the buffered payload, while the next packet's headers overwrite it.
    saved_tail: [u8; HEADERS_MAX],
}

/// The connection that the buffered packet belongs to.
#[derive(Debug, Clone, Copy)]
struct Flow {
    layout: Layout,
    segments: usize,
    /// The payload size of each segment, in bytes.
    segment_size: usize,
    /// The next expected sequence number, or `None` if nothing more may be merged.
    next_sequence: Option<u32>,
}

/// The position in the buffer to which the next packet is decrypted.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reservation {
    begin: usize,
}

impl Coalescer {
    /// Creates an empty buffer for VXLAN packets to `vxlan_port`.
    pub(super) fn new(vxlan_port: u16, merges: bool) -> Self {
        Self {
            vxlan_port,
            merges,
            // Leave space for one more packet after a full frame, because it is decrypted before it is known whether it
            // can be merged.
            frame: vec![0; HEADER + 2 * (PACKET_MAX + SLACK)],
            length: 0,
            flow: None,
            saved_tail: [0; HEADERS_MAX],
        }
    }

    /// Reserves space for a packet of at most `bytes`, including its authentication tag. Each call must be followed by
    /// [`Coalescer::commit`].
    pub(super) fn reserve(&mut self, bytes: usize) -> (Reservation, &mut [u8]) {
        let header_bytes = self.flow.map_or(0, |flow| flow.layout.payload);
        let begin = HEADER + self.length - header_bytes;
        self.saved_tail[..header_bytes].copy_from_slice(&self.frame[begin..begin + header_bytes]);
        (Reservation { begin }, &mut self.frame[begin..begin + bytes])
    }

    /// Adds the packet of `length` bytes that was written into the reservation; zero means none. Frames that cannot
    /// grow further are passed to `out`.
    pub(super) fn commit(&mut self, reservation: Reservation, length: usize, out: &mut impl FnMut(&[u8])) {
        let header_bytes = self.flow.map_or(0, |flow| flow.layout.payload);
        let overlap = reservation.begin..reservation.begin + header_bytes;
        let packet = reservation.begin..reservation.begin + length;
        let frame_continues = length == 0 || self.try_merge(packet.clone());
        if frame_continues {
            // Restoring the end of the previous payload erases the new packet's headers, so that the two payloads are
            // adjacent.
            self.frame[overlap].copy_from_slice(&self.saved_tail[..header_bytes]);
            self.length += length.saturating_sub(header_bytes);
            return;
        }
        // The packet starts a new frame, but its headers overlap the end of the previous one. Swap that end back in for
        // the flush, and then swap the packet's headers in again.
        self.frame[overlap.clone()].swap_with_slice(&mut self.saved_tail[..header_bytes]);
        self.flush(out);
        self.frame[overlap].swap_with_slice(&mut self.saved_tail[..header_bytes]);
        self.frame.copy_within(packet, HEADER);
        self.start_frame(length, out);
    }

    /// Passes the buffered frame, if any, to `out`.
    pub(super) fn flush(&mut self, out: &mut impl FnMut(&[u8])) {
        let length = std::mem::take(&mut self.length);
        if length == 0 {
            return;
        }
        let header = match self.flow.take() {
            Some(flow) if flow.segments > 1 => self.finish(&flow, length),
            _ => Header::default(),
        };
        self.frame[..HEADER].copy_from_slice(&header.bytes());
        out(&self.frame[..HEADER + length]);
    }

    /// Starts a frame with the packet of `length` bytes at the front of the buffer. If nothing can be merged into that
    /// packet, passes it to `out` at once.
    fn start_frame(&mut self, length: usize, out: &mut impl FnMut(&[u8])) {
        self.length = length;
        let packet = &self.frame[HEADER..HEADER + length];
        let layout = if self.merges {
            Layout::from_vxlan(packet, self.vxlan_port)
        } else {
            None
        };
        let layout = layout.filter(|layout| layout.payload <= HEADERS_MAX && may_grow(packet, layout));
        self.flow = layout.map(|layout| {
            let size = length - layout.payload;
            Flow {
                layout,
                segments: 1,
                segment_size: size,
                next_sequence: Some(sequence(packet, &layout).wrapping_add(size as u32)),
            }
        });
        if self.flow.is_none() {
            self.flush(out);
        }
    }

    /// Counts the packet at `range` as the frame's next segment if it continues the connection. Returns whether it did.
    fn try_merge(&mut self, range: std::ops::Range<usize>) -> bool {
        let Some(flow) = &mut self.flow else { return false };
        let layout = flow.layout;
        let packet = &self.frame[range];
        let Some(next) = flow.next_sequence else { return false };
        // If the frame is short, the new packet overlaps its headers, so they cannot be compared.
        let are_headers_overwritten = self.length < 2 * layout.payload;
        if are_headers_overwritten || Layout::from_vxlan(packet, self.vxlan_port) != Some(layout) {
            return false;
        }
        let first_headers = &self.frame[HEADER..HEADER + layout.payload];
        let size = packet.len() - layout.payload;
        let fits = size > 0 && size <= flow.segment_size && self.length + size <= MERGED_MAX;
        let follows = fits && sequence(packet, &layout) == next && same_connection(first_headers, packet, &layout);
        if !follows || !has_valid_checksum(packet, &layout) {
            return false;
        }
        let push = packet[layout.transport + TCP_FLAGS_AT] & TCP_PUSH;
        // Only the last segment of a GSO packet may be shorter or have the PSH flag.
        let is_last_segment = size != flow.segment_size || push != 0;
        flow.next_sequence = if is_last_segment {
            None
        } else {
            Some(next.wrapping_add(size as u32))
        };
        flow.segments += 1;
        self.frame[HEADER + layout.transport + TCP_FLAGS_AT] |= push;
        true
    }

    /// Rewrites the first packet's headers to describe the merged packet, and returns the GSO header.
    fn finish(&mut self, flow: &Flow, length: usize) -> Header {
        let layout = flow.layout;
        let packet = &mut self.frame[HEADER..HEADER + length];
        layout.set_lengths(packet);
        // The outer UDP header needs no checksum, because WireGuard's authentication is stronger.
        let udp_checksum_at = layout.outer_transport + 6;
        packet[udp_checksum_at..udp_checksum_at + 2].fill(0);
        let sum = pseudo_header(&packet[layout.network..], length - layout.transport).unwrap_or_default();
        // With `NEEDS_CHECKSUM`, the TCP checksum field holds only the sum of the pseudo-header.
        let at = layout.checksum();
        packet[at..at + 2].copy_from_slice(&sum.folded());
        let ip_version = packet[layout.network] >> 4;
        let kind = if ip_version == 4 { GSO_TCP4 } else { GSO_TCP6 };
        Header {
            flags: NEEDS_CHECKSUM,
            gso_type: kind | GSO_TUNNEL_IPV6,
            headers: layout.payload as u16,
            gso_size: flow.segment_size as u16,
            checksum_start: layout.transport as u16,
            checksum_offset: layout.checksum_offset() as u16,
            outer_transport: layout.outer_transport as u16,
            inner_network: layout.network as u16,
        }
    }
}

/// Returns whether packets may be merged into this one: TCP data with only the ACK flag and a valid checksum.
fn may_grow(packet: &[u8], layout: &Layout) -> bool {
    layout.is_tcp
        && packet.len() > layout.payload
        && packet[layout.transport + TCP_FLAGS_AT] == TCP_ACK
        && has_valid_checksum(packet, layout)
}

fn has_valid_checksum(packet: &[u8], layout: &Layout) -> bool {
    let transport = &packet[layout.transport..];
    pseudo_header(&packet[layout.network..], transport.len()).is_some_and(|sum| sum.add(transport).is_valid())
}

/// Returns the TCP sequence number.
fn sequence(packet: &[u8], layout: &Layout) -> u32 {
    let at = layout.transport + 4;
    packet[at..at + 4]
        .first_chunk()
        .map_or(0, |bytes| u32::from_be_bytes(*bytes))
}

/// Returns whether the headers differ only in the fields that vary between segments: lengths, the IPv4 ID and checksum,
/// the sequence number, the TCP checksum and the PSH flag.
fn same_connection(first: &[u8], next: &[u8], layout: &Layout) -> bool {
    let Layout {
        outer_transport,
        network,
        transport,
        payload,
        ..
    } = *layout;
    let same = |range: std::ops::Range<usize>| first[range.clone()] == next[range];
    let has_same_ip_header = if first[network] >> 4 == 4 {
        // IPv4: all but the total length and ID (bytes 2..6), and the checksum (10..12).
        same(network..network + 2) && same(network + 6..network + 10) && same(network + 12..transport)
    } else {
        // IPv6: all but the payload length (bytes 4..6).
        same(network..network + 4) && same(network + 6..transport)
    };
    // All outer headers, apart from IPv6's payload length and UDP's length and checksum.
    let has_same_tunnel = || same(0..4) && same(6..outer_transport + 4) && same(outer_transport + 8..network);
    // All but the sequence number (bytes 4..8), the PSH flag and the checksum (16..18).
    let has_same_tcp_header = || {
        let flags = transport + TCP_FLAGS_AT;
        same(transport..transport + 4)
            && same(transport + 8..flags)
            && (first[flags] | TCP_PUSH) == (next[flags] | TCP_PUSH)
            && same(transport + 14..transport + 16)
            && same(transport + 18..payload)
    };
    has_same_ip_header && has_same_tunnel() && has_same_tcp_header()
}

/// The offset of the flags in a TCP header.
const TCP_FLAGS_AT: usize = 13;
const TCP_PUSH: u8 = 0x08;
const TCP_ACK: u8 = 0x10;
