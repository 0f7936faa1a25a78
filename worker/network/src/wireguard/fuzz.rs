//! Gives the fuzz target in `tests/fuzz` access to segmentation and coalescing, without a device, socket or session.

use super::coalesce::Coalescer;
use super::frame::{HEADER, Header, IPV6};
use super::segment::{clamp_segment_size, segments};
use super::session::{MESSAGE_MAX, OVERHEAD};

/// Splits a frame from the device into packets, with TCP segments of at most `longest` bytes. As in the tunnel, only IPv6
/// packets pass.
#[must_use]
pub fn split_frame(frame: &[u8], longest: usize) -> Vec<Vec<u8>> {
    let is_ipv6 = |packet: &[u8]| packet.len() > IPV6 && packet[0] >> 4 == 6;
    let mut packets = Vec::new();
    if let Some(header) = Header::read(frame)
        && is_ipv6(&frame[HEADER..])
    {
        let mut packet = frame[HEADER..].to_vec();
        let header = clamp_segment_size(&header, &packet, longest);
        segments(&header, &mut packet, |packet| packets.push(packet.to_vec()));
    }
    packets.retain(|packet| is_ipv6(packet));
    packets
}

/// Merges decrypted packets into frames for the device.
#[must_use]
pub fn merge_packets(packets: &[Vec<u8>], vxlan_port: u16) -> Vec<Vec<u8>> {
    let mut coalescer = Coalescer::new(vxlan_port, true);
    let mut frames = Vec::new();
    let mut out = |frame: &[u8]| frames.push(frame.to_vec());
    for packet in packets {
        let (reservation, buffer) = coalescer.reserve((packet.len() + OVERHEAD).max(MESSAGE_MAX));
        // Decryption may write to the whole reservation, so fill it with junk that must never appear in a frame.
        buffer.fill(0xee);
        buffer[..packet.len()].copy_from_slice(packet);
        coalescer.commit(reservation, packet.len(), &mut out);
    }
    coalescer.flush(&mut out);
    frames
}
