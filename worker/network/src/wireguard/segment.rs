//! Splits a GSO packet from the kernel into individual packets.
//!
//! Each later segment's headers are written in front of its payload, over the end of the previous segment, which has
//! already been sent. Only headers are copied. The caller encrypts the packets.

use super::frame::{Checksum, GSO_NONE, Header, Layout, NEEDS_CHECKSUM, pseudo_header};

/// The maximum header size of a GSO packet: IPv6, UDP, VXLAN, Ethernet, IPv6 and TCP with all options, plus a margin.
const HEADERS_MAX: usize = 256;

/// Returns the header with its segment size reduced so that no packet exceeds `longest` bytes. This applies only to
/// TCP, because a UDP datagram cannot be split.
pub(super) fn clamp_segment_size(header: &Header, packet: &[u8], longest: usize) -> Header {
    let Some(layout) = Layout::from_header(packet, header) else {
        return *header;
    };
    if !layout.is_tcp || layout.payload >= longest {
        return *header;
    }
    let payload_max = u16::try_from(longest - layout.payload).unwrap_or(u16::MAX);
    Header {
        gso_size: header.gso_size.min(payload_max),
        ..*header
    }
}

/// Passes each packet of a frame to `take`, in order. Returns false if the frame is malformed.
pub(super) fn segments(header: &Header, packet: &mut [u8], mut take: impl FnMut(&[u8])) -> bool {
    if header.gso_type == GSO_NONE {
        if header.flags & NEEDS_CHECKSUM != 0 && !complete_checksum(header, packet) {
            return false;
        }
        take(packet);
        return true;
    }
    let Some(layout) = Layout::from_header(packet, header) else {
        return false;
    };
    let header_bytes = layout.payload;
    let segment_size = usize::from(header.gso_size);
    if segment_size == 0 || header_bytes > HEADERS_MAX || packet.len() <= header_bytes {
        return false;
    }
    let mut template = [0; HEADERS_MAX];
    template[..header_bytes].copy_from_slice(&packet[..header_bytes]);
    let count = (packet.len() - header_bytes).div_ceil(segment_size);
    let mut copied = Vec::new();
    for number in 0..count {
        let begin = header_bytes + number * segment_size;
        let end = packet.len().min(begin + segment_size);
        let segment = if number == 0 || segment_size >= header_bytes {
            // The previous segment has been sent, so its end may be overwritten.
            &mut packet[begin - header_bytes..end]
        } else {
            // The segments are shorter than the headers, so this one is assembled in a separate buffer.
            copied.clear();
            copied.resize(header_bytes, 0);
            copied.extend_from_slice(&packet[begin..end]);
            &mut copied[..]
        };
        segment[..header_bytes].copy_from_slice(&template[..header_bytes]);
        let position = Position {
            number,
            offset: number * segment_size,
            is_last: number + 1 == count,
        };
        finish(&layout, segment, position);
        take(segment);
    }
    true
}

/// Completes a checksum that covers only the pseudo-header. Returns false if its offset is out of bounds.
fn complete_checksum(header: &Header, packet: &mut [u8]) -> bool {
    let start = usize::from(header.checksum_start);
    let at = start + usize::from(header.checksum_offset);
    if at + 2 > packet.len() {
        return false;
    }
    let sum = Checksum::default().add(&packet[start..]).complement();
    // For UDP, zero means no checksum. For TCP the two values are equivalent.
    let sum = if sum == [0, 0] { [0xff, 0xff] } else { sum };
    packet[at..at + 2].copy_from_slice(&sum);
    true
}

/// Where a segment is in its GSO packet.
#[derive(Clone, Copy)]
struct Position {
    number: usize,
    /// The payload bytes before the segment.
    offset: usize,
    is_last: bool,
}

/// Adjusts the copied headers for one segment: the IPv4 ID, the lengths, the TCP sequence number and flags, and the
/// checksum.
fn finish(layout: &Layout, segment: &mut [u8], position: Position) {
    let Position {
        number,
        offset,
        is_last,
    } = position;
    let network = &mut segment[layout.network..];
    if network[0] >> 4 == 4 {
        let id = u16::from_be_bytes([network[4], network[5]]).wrapping_add(number as u16);
        network[4..6].copy_from_slice(&id.to_be_bytes());
    }
    layout.set_lengths(segment);
    let transport = layout.transport;
    if layout.is_tcp {
        let sequence = segment[transport + 4..transport + 8]
            .first_chunk()
            .map_or(0, |bytes| u32::from_be_bytes(*bytes));
        let sequence = sequence.wrapping_add(offset as u32);
        segment[transport + 4..transport + 8].copy_from_slice(&sequence.to_be_bytes());
        // FIN and PSH belong only on the last segment, and CWR only on the first.
        let flags = &mut segment[transport + 13];
        if !is_last {
            *flags &= !(TCP_FIN | TCP_PUSH);
        }
        if number > 0 {
            *flags &= !TCP_CWR;
        }
    }
    let at = layout.checksum();
    segment[at..at + 2].fill(0);
    let Some(sum) = pseudo_header(&segment[layout.network..], segment.len() - transport) else {
        return;
    };
    let sum = sum.add(&segment[transport..]).complement();
    // As in `complete_checksum`, zero would mean no checksum.
    let sum = if sum == [0, 0] { [0xff, 0xff] } else { sum };
    segment[at..at + 2].copy_from_slice(&sum);
}

const TCP_FIN: u8 = 0x01;
const TCP_PUSH: u8 = 0x08;
const TCP_CWR: u8 = 0x80;
