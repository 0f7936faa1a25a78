//! Tests segmentation, encryption and coalescing without a kernel.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::{Duration, Instant};

use proptest::prelude::*;
use shoal_proto::model::TunnelKey;

use super::TunnelPeer;
use super::coalesce::Coalescer;
use super::frame::{
    Checksum, GSO_TCP4, GSO_TCP6, GSO_TUNNEL_IPV6, GSO_UDP, HEADER, Header, IPV6, Layout, NEEDS_CHECKSUM, pseudo_header,
};
use super::keyring::{KeyStep, Keyring};
use super::peers::{Recipient, SessionTable};
use super::segment::{clamp_segment_size, segments};
use super::session::{Decrypted, OwnKey, Session};
use crate::limits::{TUNNEL_HANDSHAKE_RETRY_MAX, TUNNEL_HANDSHAKES_PER_SECOND};

const VXLAN_PORT: u16 = 4788;
const NETWORK: usize = IPV6 + 8 + 8 + 14;

/// A container's packet: its protocols, its data and its position in the connection.
#[derive(Debug, Clone)]
struct TestPacket {
    inner_v6: bool,
    tcp: bool,
    flags: u8,
    port: u16,
    sequence: u32,
    data: Vec<u8>,
}

impl TestPacket {
    fn tcp(sequence: u32, data: &[u8]) -> Self {
        Self {
            inner_v6: false,
            tcp: true,
            flags: 0x10,
            port: 40_000,
            sequence,
            data: data.to_vec(),
        }
    }

    /// Builds the VXLAN packet as the kernel passes it: with lengths for the whole GSO packet and a pseudo-header-only
    /// checksum.
    fn packet(&self) -> (Header, Vec<u8>) {
        let transport = if self.tcp { 32 } else { 8 };
        let network = if self.inner_v6 { IPV6 } else { 20 };
        let inner = network + transport + self.data.len();
        let outer = 8 + 8 + 14 + inner;
        let mut packet = vec![0x60, 0, 0, 0];
        packet.extend_from_slice(&(outer as u16).to_be_bytes());
        packet.extend_from_slice(&[17, 64]);
        packet.extend_from_slice(&address(1).octets());
        packet.extend_from_slice(&address(2).octets());
        packet.extend_from_slice(&self.port.wrapping_add(7).to_be_bytes());
        packet.extend_from_slice(&VXLAN_PORT.to_be_bytes());
        packet.extend_from_slice(&(outer as u16).to_be_bytes());
        packet.extend_from_slice(&[0, 0, 8, 0, 0, 0, 0, 3, 9, 0]);
        packet.extend_from_slice(&[2, 0x42, 10, 7, 0, 2, 2, 0x42, 10, 7, 0, 1]);
        packet.extend_from_slice(if self.inner_v6 { &[0x86, 0xdd] } else { &[8, 0] });
        let protocol = if self.tcp { 6 } else { 17 };
        if self.inner_v6 {
            packet.extend_from_slice(&[0x60, 0, 0, 0]);
            packet.extend_from_slice(&((inner - IPV6) as u16).to_be_bytes());
            packet.extend_from_slice(&[protocol, 64]);
            packet.extend_from_slice(&address(3).octets());
            packet.extend_from_slice(&address(4).octets());
        } else {
            packet.extend_from_slice(&[0x45, 0]);
            packet.extend_from_slice(&(inner as u16).to_be_bytes());
            packet.extend_from_slice(&[0x12, 0x34, 0x40, 0, 64, protocol, 0, 0]);
            packet.extend_from_slice(&[10, 7, 0, 1, 10, 7, 0, 2]);
            let sum = Checksum::default().add(&packet[NETWORK..]).complement();
            packet[NETWORK + 10..NETWORK + 12].copy_from_slice(&sum);
        }
        let begin = packet.len();
        packet.extend_from_slice(&self.port.to_be_bytes());
        packet.extend_from_slice(&80u16.to_be_bytes());
        if self.tcp {
            packet.extend_from_slice(&self.sequence.to_be_bytes());
            packet.extend_from_slice(&7u32.to_be_bytes());
            packet.extend_from_slice(&[0x80, self.flags, 0x20, 0, 0, 0, 0, 0]);
            packet.extend_from_slice(&[1, 1, 8, 10, 0, 0, 0, 9, 0, 0, 0, 8]);
        } else {
            packet.extend_from_slice(&((8 + self.data.len()) as u16).to_be_bytes());
            packet.extend_from_slice(&[0, 0]);
        }
        packet.extend_from_slice(&self.data);
        let offset = if self.tcp { 16 } else { 6 };
        let sum = pseudo_header(&packet[NETWORK..], packet.len() - begin)
            .unwrap()
            .folded();
        packet[begin + offset..begin + offset + 2].copy_from_slice(&sum);
        let kind = match (self.tcp, self.inner_v6) {
            (true, false) => GSO_TCP4,
            (true, true) => GSO_TCP6,
            (false, _) => GSO_UDP,
        };
        let header = Header {
            flags: NEEDS_CHECKSUM,
            gso_type: kind | GSO_TUNNEL_IPV6,
            headers: (begin + transport) as u16,
            gso_size: 1318,
            checksum_start: begin as u16,
            checksum_offset: offset as u16,
            outer_transport: IPV6 as u16,
            inner_network: NETWORK as u16,
        };
        (header, packet)
    }

    fn segments(&self, size: u16) -> Vec<Vec<u8>> {
        let (header, mut packet) = self.packet();
        let mut out = Vec::new();
        let sent = segments(
            &Header {
                gso_size: size,
                ..header
            },
            &mut packet,
            |packet| out.push(packet.to_vec()),
        );
        assert!(sent);
        out
    }
}

fn address(last: u16) -> Ipv6Addr {
    Ipv6Addr::new(0xfd53, 0, 0, 0, 0, 0, 0, last)
}

/// Checks every length and checksum of a packet and returns its layout.
fn checked(packet: &[u8]) -> Layout {
    let layout = Layout::from_vxlan(packet, VXLAN_PORT).expect("a valid VXLAN packet");
    let word = |at: usize| usize::from(u16::from_be_bytes([packet[at], packet[at + 1]]));
    assert_eq!(word(4), packet.len() - IPV6);
    assert_eq!(word(IPV6 + 4), packet.len() - IPV6);
    if packet[NETWORK] >> 4 == 4 {
        assert_eq!(word(NETWORK + 2), packet.len() - NETWORK);
        assert!(Checksum::default().add(&packet[NETWORK..NETWORK + 20]).is_valid());
    } else {
        assert_eq!(word(NETWORK + 4), packet.len() - NETWORK - IPV6);
    }
    let transport = &packet[layout.transport..];
    assert!(
        pseudo_header(&packet[NETWORK..], transport.len())
            .unwrap()
            .add(transport)
            .is_valid()
    );
    layout
}

/// Coalesces packets and returns the resulting frames.
fn coalesced(packets: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let mut coalescer = Coalescer::new(VXLAN_PORT, true);
    let mut frames = Vec::new();
    let mut out = |frame: &[u8]| frames.push(frame.to_vec());
    for packet in packets {
        let (reservation, buffer) = coalescer.reserve(packet.len() + 16);
        buffer.fill(0xee);
        buffer[..packet.len()].copy_from_slice(packet);
        coalescer.commit(reservation, packet.len(), &mut out);
        // Some messages contain no packet.
        let (reservation, buffer) = coalescer.reserve(148);
        buffer.fill(0xdd);
        coalescer.commit(reservation, 0, &mut out);
    }
    coalescer.flush(&mut out);
    frames
}

proptest! {
    #[test]
    fn segments_are_valid_and_coalesce_again(
        inner_v6: bool,
        sequence: u32,
        data in prop::collection::vec(any::<u8>(), 1..20_000),
        size in 1u16..1400,
        push: bool,
    ) {
        prop_assume!(data.len() / usize::from(size) < 1000);
        let flags = if push { 0x18 } else { 0x10 };
        let sent = TestPacket { inner_v6, flags, ..TestPacket::tcp(sequence, &data) };
        let packets = sent.segments(size);
        prop_assert_eq!(packets.len(), data.len().div_ceil(usize::from(size)));
        let mut seen = Vec::new();
        for (number, packet) in packets.iter().enumerate() {
            let layout = checked(packet);
            let at = u32::from_be_bytes(packet[layout.transport + 4..layout.transport + 8].try_into().unwrap());
            prop_assert_eq!(at, sequence.wrapping_add(seen.len() as u32));
            let is_last = number + 1 == packets.len();
            prop_assert_eq!(packet[layout.transport + 13], if is_last { flags } else { 0x10 });
            seen.extend_from_slice(&packet[layout.payload..]);
        }
        prop_assert_eq!(&seen, &data);
        let frames = coalesced(&packets);
        let mut seen = Vec::new();
        for frame in &frames {
            let header = Header::read(frame).unwrap();
let packet = &frame[HEADER..];
            let layout = Layout::from_vxlan(packet, VXLAN_PORT).unwrap();
            seen.extend_from_slice(&packet[layout.payload..]);
            // If the kernel segments the frame again, the packets must be valid.
            let mut again = packet.to_vec();
            let is_sent = segments(&header, &mut again, |packet| {
                checked(packet);
            });
            prop_assert!(is_sent);
        }
        prop_assert_eq!(&seen, &data);
        if packets.len() > 2 && usize::from(size) > 200 {
            prop_assert!(frames.len() < packets.len(), "{} of {}", frames.len(), packets.len());
        }
    }

    #[test]
    fn datagrams_are_segmented_but_never_coalesced(data in prop::collection::vec(any::<u8>(), 1..9000), size in 1u16..1400) {
        prop_assume!(data.len() / usize::from(size) < 500);
        let sent = TestPacket { tcp: false, ..TestPacket::tcp(0, &data) };
        let packets = sent.segments(size);
        packets.iter().for_each(|packet| {
            checked(packet);
        });
        prop_assert_eq!(coalesced(&packets).len(), packets.len());
    }

    #[test]
    fn arbitrary_input_does_not_panic(
        frame in prop::collection::vec(any::<u8>(), 0..400),
        header in any::<[u8; 24]>(),
        lengths in prop::collection::vec(0usize..300, 0..6),
    ) {
        let mut packet = frame.clone();
        let mut whole = header.to_vec();
        whole.extend_from_slice(&[0; 14]);
        if let Some(header) = Header::read(&whole) {
            segments(&header, &mut packet, |_| {});
        }
        let pieces: Vec<Vec<u8>> = lengths.iter().map(|length| frame.iter().copied().take(*length).collect()).collect();
        let sent: usize = coalesced(&pieces).iter().map(|frame| frame.len() - HEADER).sum();
        prop_assert_eq!(sent, pieces.iter().map(Vec::len).sum::<usize>());
    }

    #[test]
    fn a_corrupt_packet_is_not_coalesced(at in 0usize..1000, bit in 0u8..8) {
        let mut packets = TestPacket::tcp(1, &[7; 5000]).segments(1000);
        let offset = checked(&packets[2]).payload + at;
        packets[2][offset] ^= 1 << bit;
        let frames = coalesced(&packets);
        let holds = |frame: &Vec<u8>| frame.ends_with(&packets[2]) && frame.len() == HEADER + packets[2].len();
        prop_assert!(frames.iter().any(holds), "it must pass unchanged, so that the receiver rejects it");
    }
}

#[test]
fn tcp_is_clamped_to_the_underlay_mtu_but_udp_is_not() {
    for (tcp, longest) in [(true, 1340), (false, NETWORK + 20 + 8 + 1318)] {
        let sent = TestPacket {
            tcp,
            ..TestPacket::tcp(1, &[7; 20_000])
        };
        let (header, mut packet) = sent.packet();
        let mut lengths = Vec::new();
        let header = clamp_segment_size(&header, &packet, 1340);
        let take = |packet: &[u8]| {
            checked(packet);
            lengths.push(packet.len());
        };
        assert!(segments(&header, &mut packet, take));
        assert_eq!(lengths.iter().max(), Some(&longest));
    }
    let (header, packet) = TestPacket::tcp(1, &[7; 20_000]).packet();
    assert_eq!(clamp_segment_size(&header, &packet, 1440), header);
    assert_eq!(
        clamp_segment_size(&header, &packet, 40),
        header,
        "no room for any payload, so the kernel must fragment it"
    );
}

#[test]
fn connections_are_not_mixed() {
    let one = TestPacket::tcp(1, &[1; 4000]).segments(1000);
    let other = TestPacket {
        port: 40_001,
        ..TestPacket::tcp(1, &[2; 4000])
    }
    .segments(1000);
    let mixed: Vec<Vec<u8>> = one
        .iter()
        .zip(&other)
        .flat_map(|(one, other)| [one.clone(), other.clone()])
        .collect();
    assert_eq!(coalesced(&mixed).len(), 8);
    let sequential = [one, other].concat();
    assert_eq!(coalesced(&sequential).len(), 2);
    let mut gap = TestPacket::tcp(1, &[1; 4000]).segments(1000);
    gap.remove(1);
    assert_eq!(coalesced(&gap).len(), 2, "packets must not be merged across a gap");
}

/// Builds the tables of two nodes from their keys.
fn tables(one: Vec<OwnKey>, other: Vec<OwnKey>) -> (SessionTable, SessionTable) {
    let peer = |last: u16, keys: &[OwnKey]| TunnelPeer {
        address: address(last),
        endpoint: SocketAddr::new(IpAddr::from(Ipv4Addr::new(10, 0, 0, last as u8)), 4790),
        keys: keys.iter().map(|key| key.public).collect(),
    };
    let first = peer(1, &one);
    let second = peer(2, &other);
    (
        SessionTable::default().replaced(one, &[second]),
        SessionTable::default().replaced(other, &[first]),
    )
}

fn session_to(table: &SessionTable, last: u16) -> &Session {
    table.peer(address(last)).expect("the peer is in the table").session()
}

/// Delivers a message to a table. Returns the decrypted packet and the reply, if any.
fn deliver(table: &SessionTable, message: &[u8]) -> (Option<Vec<u8>>, Option<Vec<u8>>) {
    let from = IpAddr::from([10, 0, 0, 9]);
    let Recipient::Session(_, session) = table.recipient(from, message) else {
        return (None, None);
    };
    let mut buffer = vec![0; 2000];
    match session.decrypt(from, message, &mut buffer) {
        Ok(Decrypted::Packet(length)) => (Some(buffer[..length].to_vec()), None),
        Ok(Decrypted::Reply(length)) => (None, Some(buffer[..length].to_vec())),
        Ok(Decrypted::Nothing) | Err(_) => (None, None),
    }
}

/// Starts a handshake on a session and exchanges messages until neither side replies.
fn handshake(initiator: &SessionTable, session: &Session, other: &SessionTable) {
    let mut buffer = [0; 148];
    let length = session
        .run_timers(Instant::now(), &mut buffer)
        .expect("a handshake begins");
    let mut waiting = Some(buffer[..length].to_vec());
    let mut to = [other, initiator].into_iter().cycle();
    while let (Some(message), Some(table)) = (waiting.take(), to.next()) {
        waiting = deliver(table, &message).1;
    }
}

fn encrypted(table: &SessionTable, to: u16, packet: &[u8]) -> Vec<u8> {
    let mut buffer = vec![0; 2000];
    let length = session_to(table, to).encrypt(packet, &mut buffer);
    buffer.truncate(length);
    buffer
}

#[test]
fn packets_pass_only_between_known_peers() {
    let (one, other) = tables(vec![OwnKey::new([1; 32])], vec![OwnKey::new([2; 32])]);
    handshake(&one, session_to(&one, 2), &other);
    assert!(session_to(&one, 2).is_ready() && session_to(&other, 1).is_ready());
    let packet = TestPacket::tcp(1, b"secret").segments(1000).remove(0);
    let message = encrypted(&one, 2, &packet);
    assert!(!message.windows(6).any(|bytes| bytes == b"secret"));
    let mut damaged = message.clone();
    *damaged.last_mut().unwrap() ^= 1;
    assert_eq!(deliver(&other, &damaged), (None, None));
    assert_eq!(deliver(&other, &message).0, Some(packet));
    assert_eq!(
        deliver(&other, &message),
        (None, None),
        "a replayed message must be rejected"
    );
    let (stranger, _) = tables(vec![OwnKey::new([3; 32])], vec![OwnKey::new([2; 32])]);
    handshake(&stranger, session_to(&stranger, 2), &other);
    assert!(
        !session_to(&stranger, 2).is_ready(),
        "an unknown peer must get no reply"
    );
}

#[test]
fn simultaneous_handshakes_succeed() {
    let (one, other) = tables(vec![OwnKey::new([1; 32])], vec![OwnKey::new([2; 32])]);
    let begin = |table: &SessionTable, peer: u16| {
        let mut buffer = [0; 148];
        let length = session_to(table, peer)
            .run_timers(Instant::now(), &mut buffer)
            .expect("a handshake begins");
        buffer[..length].to_vec()
    };
    let first = begin(&one, 2);
    let second = begin(&other, 1);
    let to_one = deliver(&other, &first).1.expect("an answer");
    let to_other = deliver(&one, &second).1.expect("an answer");
    for (table, message, back) in [(&one, to_one, &other), (&other, to_other, &one)] {
        let confirmed = deliver(table, &message).1.expect("a confirmation");
        assert_eq!(deliver(back, &confirmed), (None, None));
    }
    let packet = TestPacket::tcp(1, b"both ways").segments(1000).remove(0);
    assert_eq!(deliver(&other, &encrypted(&one, 2, &packet)).0.as_ref(), Some(&packet));
    assert_eq!(deliver(&one, &encrypted(&other, 1, &packet)).0.as_ref(), Some(&packet));
}

#[test]
fn a_handshake_flood_triggers_a_cookie() {
    let (one, other) = tables(vec![OwnKey::new([1; 32])], vec![OwnKey::new([2; 32])]);
    let mut buffer = [0; 148];
    let length = session_to(&one, 2)
        .run_timers(Instant::now(), &mut buffer)
        .expect("a handshake begins");
    let from = IpAddr::from([10, 0, 0, 9]);
    let mut recipients = (0..=TUNNEL_HANDSHAKES_PER_SECOND).map(|_| other.recipient(from, &buffer[..length]));
    let Some(Recipient::Cookie(cookie)) = recipients.find(|recipient| matches!(recipient, Recipient::Cookie(_))) else {
        panic!("no cookie was sent")
    };
    assert_eq!(deliver(&one, &cookie), (None, None), "the initiator stores the cookie");
    let again = session_to(&one, 2)
        .run_timers(Instant::now() + TUNNEL_HANDSHAKE_RETRY_MAX, &mut buffer)
        .expect("the handshake is retried");
    assert!(
        matches!(other.recipient(from, &buffer[..again]), Recipient::Session(..)),
        "the retry carries the cookie"
    );
}

#[test]
fn packets_queued_before_the_handshake_are_delivered() {
    let (one, other) = tables(vec![OwnKey::new([1; 32])], vec![OwnKey::new([2; 32])]);
    let packet = TestPacket::tcp(1, b"early").segments(1000).remove(0);
    // boringtun returns the handshake initiation instead.
    let initiation = encrypted(&one, 2, &packet);
    let answer = deliver(&other, &initiation).1.expect("the handshake is answered");
    let keepalive = deliver(&one, &answer).1.expect("the handshake is confirmed");
    assert_eq!(deliver(&other, &keepalive), (None, None));
    let mut buffer = vec![0; 2000];
    let length = session_to(&one, 2)
        .next_queued(&mut buffer)
        .expect("the packet was queued");
    assert_eq!(deliver(&other, &buffer[..length]).0, Some(packet));
    assert_eq!(session_to(&one, 2).next_queued(&mut buffer), None);
}

#[test]
fn key_rotation_loses_no_packet() {
    let (old, new, fixed) = (OwnKey::new([1; 32]), OwnKey::new([11; 32]), OwnKey::new([2; 32]));
    let (mut one, mut other) = tables(vec![old.clone()], vec![fixed.clone()]);
    handshake(&one, session_to(&one, 2), &other);
    let packet = TestPacket::tcp(1, b"on and on").segments(1000).remove(0);
    let flows = |one: &SessionTable, other: &SessionTable| {
        assert_eq!(deliver(other, &encrypted(one, 2, &packet)).0.as_ref(), Some(&packet));
        assert_eq!(deliver(one, &encrypted(other, 1, &packet)).0.as_ref(), Some(&packet));
    };
    flows(&one, &other);
    let in_flight = encrypted(&other, 1, &packet);
    let named = |keys: &[&OwnKey], last: u16| TunnelPeer {
        address: address(last),
        endpoint: one.peer(address(2)).unwrap().endpoint,
        keys: keys.iter().map(|key| key.public).collect(),
    };
    // The node uses both keys, but its peer does not know the new one yet.
    let second = one.replaced(vec![old.clone(), new.clone()], &[named(&[&fixed], 2)]);
    let both_keys = named(&[&old, &new], 1);
    let new_key_only = named(&[&new], 1);
    one = second;
    flows(&one, &other);
    handshake(&one, &one.peer(address(2)).unwrap().sessions[0], &other);
    assert_eq!(
        session_to(&one, 2).own,
        old.public,
        "the peer must not accept a key that it does not know"
    );
    other = other.replaced(vec![fixed.clone()], &[both_keys]);
    flows(&one, &other);
    handshake(&other, &other.peer(address(1)).unwrap().sessions[0], &one);
    assert_eq!(session_to(&one, 2).own, new.public);
    assert_eq!(session_to(&other, 1).peer, new.public);
    flows(&one, &other);
    assert_eq!(
        deliver(&one, &in_flight).0.as_ref(),
        Some(&packet),
        "a packet in flight must still arrive"
    );
    let last = one.replaced(
        vec![new],
        &[TunnelPeer {
            keys: vec![fixed.public],
            ..named_peer(&one, 2)
        }],
    );
    flows(&last, &other);
    other = other.replaced(vec![fixed], &[new_key_only]);
    flows(&last, &other);
}

fn named_peer(table: &SessionTable, last: u16) -> TunnelPeer {
    let peer = table.peer(address(last)).unwrap();
    TunnelPeer {
        address: peer.address,
        endpoint: peer.endpoint,
        keys: Vec::new(),
    }
}

#[test]
fn keys_survive_a_restart_and_rotate_in_steps() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("tunnel.keys");
    let at = Duration::from_secs;
    let age = at(3600);
    let begin = at(1_000_000);
    let mut ring = Keyring::open(&path, begin).unwrap();
    let first = ring.public();
    assert_eq!(first.len(), 1);
    let mode = std::os::unix::fs::MetadataExt::mode(&std::fs::metadata(&path).unwrap());
    assert_eq!(mode & 0o777, 0o600);
    assert_eq!(ring.step(begin + at(3599), age, true), KeyStep::Keep);
    assert_eq!(ring.step(begin + age, age, true), KeyStep::Add);
    ring.apply_step(KeyStep::Add, begin + age).unwrap();
    let both = ring.public();
    assert_eq!((both.len(), both[0]), (2, first[0]));
    let later = begin + age + at(60);
    assert_eq!(ring.step(later - at(1), age, true), KeyStep::Keep);
    assert_eq!(
        ring.step(later, age, false),
        KeyStep::Keep,
        "a peer does not know the new key yet"
    );
    assert_eq!(Keyring::open(&path, later).unwrap().public(), both);
    assert_eq!(ring.step(later, age, true), KeyStep::RemoveOld);
    ring.apply_step(KeyStep::RemoveOld, later).unwrap();
    assert_eq!(Keyring::open(&path, later).unwrap().public(), both[1..]);
    assert_eq!(
        ring.step(later, age, true),
        KeyStep::Keep,
        "a key's age counts from its creation, not from its activation"
    );
    std::fs::write(&path, "torn").unwrap();
    Keyring::open(&path, later).unwrap_err();
    assert_eq!(std::fs::read(&path).unwrap(), b"torn");
    ring.remove().unwrap();
    let fresh: Vec<TunnelKey> = Keyring::open(&path, later).unwrap().public();
    assert!(fresh.len() == 1 && !both.contains(&fresh[0]));
    ring.remove().unwrap();
    ring.remove().unwrap();
    assert!(!path.exists());
}
