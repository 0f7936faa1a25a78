//! The peer table that the packet threads read. It is replaced as a whole.
//!
//! Allocates the session indexes. Invariant: a session lives as long as both of its keys are in the table, whatever
//! else changes.
//!
//! A node has one key, or two during a rotation, of which the older is the *active* one. A peer has a session for each
//! pair of one of its keys and one of this node's.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use boringtun::noise::handshake::parse_handshake_anon;
use boringtun::noise::{Packet, Tunn, TunnResult};
use boringtun::x25519::PublicKey;
use shoal_proto::model::TunnelKey;

use super::TunnelPeer;
use super::session::{OwnKey, Session};

/// A peer and its sessions.
#[derive(Debug)]
pub(super) struct Peer {
    pub(super) address: Ipv6Addr,
    pub(super) endpoint: SocketAddr,
    /// Ordered from the newest keys to the oldest.
    pub(super) sessions: Vec<Arc<Session>>,
    /// The session of the active keys, which both sides have known longest.
    oldest: Arc<Session>,
}

impl Peer {
    /// Returns the session to send on: the newest established one, or else that of the active keys.
    pub(super) fn session(&self) -> &Arc<Session> {
        self.sessions
            .iter()
            .find(|session| session.is_ready())
            .unwrap_or(&self.oldest)
    }
}

/// The session that an incoming message belongs to.
#[derive(Debug)]
pub(super) enum Recipient<'a> {
    Session(&'a Arc<Peer>, &'a Arc<Session>),
    /// The handshake rate is too high. The sender must prove its address with this cookie.
    Cookie(Vec<u8>),
    /// The message is malformed or matches no session.
    Unknown,
}

/// All peers and their sessions.
#[derive(Debug, Default)]
pub(super) struct SessionTable {
    /// This node's keys, the active one first.
    pub(super) own: Vec<OwnKey>,
    peers: HashMap<Ipv6Addr, Arc<Peer>>,
    by_index: HashMap<u32, (Arc<Peer>, Arc<Session>)>,
    /// The session index that was allocated most recently.
    last_index: u32,
}

impl SessionTable {
    /// Creates an empty table whose session indexes start after `number`. A random start keeps messages for a previous
    /// run's sessions from matching.
    pub(super) fn numbered_from(number: u32) -> Self {
        Self {
            last_index: number,
            ..Self::default()
        }
    }

    /// Returns a table with these peers and local keys (the active one first). Existing sessions are kept.
    pub(super) fn replaced(&self, own: Vec<OwnKey>, desired: &[TunnelPeer]) -> Self {
        let existing_sessions: BTreeMap<(TunnelKey, TunnelKey), Arc<Session>> = self
            .by_index
            .values()
            .map(|(_, session)| ((session.own, session.peer), Arc::clone(session)))
            .collect();
        let mut table = Self {
            own,
            last_index: self.last_index,
            ..Self::default()
        };
        for desired_peer in desired {
            let mut sessions = Vec::new();
            // Both lists have the oldest key first, and `Peer::sessions` starts with the newest keys.
            for own_key in table.own.clone().iter().rev() {
                for peer_key in desired_peer.keys.iter().rev() {
                    let session = if let Some(known) = existing_sessions.get(&(own_key.public, *peer_key)) {
                        Arc::clone(known)
                    } else {
                        table.last_index = self.next_index(table.last_index);
                        Arc::new(Session::new(own_key, *peer_key, table.last_index))
                    };
                    sessions.push(session);
                }
            }
            let Some(oldest) = sessions.last().cloned() else {
                continue;
            };
            let peer = Arc::new(Peer {
                address: desired_peer.address,
                endpoint: desired_peer.endpoint,
                sessions,
                oldest,
            });
            for session in &peer.sessions {
                table
                    .by_index
                    .insert(session.index, (Arc::clone(&peer), Arc::clone(session)));
            }
            table.peers.insert(desired_peer.address, peer);
        }
        table
    }

    pub(super) fn peer(&self, address: Ipv6Addr) -> Option<&Arc<Peer>> {
        self.peers.get(&address)
    }

    pub(super) fn peers(&self) -> impl Iterator<Item = &Arc<Peer>> {
        self.peers.values()
    }

    /// Finds the session that a message belongs to.
    pub(super) fn recipient(&self, from: IpAddr, message: &[u8]) -> Recipient<'_> {
        // Fast path for data packets: type 4, followed by the receiver index.
        if let [4, 0, 0, 0, a, b, c, d, ..] = message {
            return self.by_receiver_index(u32::from_le_bytes([*a, *b, *c, *d]));
        }
        match Tunn::parse_incoming_packet(message) {
            Ok(Packet::HandshakeInit(_)) => self.initiator(from, message),
            Ok(Packet::HandshakeResponse(response)) => self.by_receiver_index(response.receiver_idx),
            Ok(Packet::PacketCookieReply(reply)) => self.by_receiver_index(reply.receiver_idx),
            Ok(Packet::PacketData(_)) | Err(_) => Recipient::Unknown,
        }
    }

    /// Finds the session for the receiver index in a message. boringtun puts the session's index in the upper 24 bits.
    fn by_receiver_index(&self, number: u32) -> Recipient<'_> {
        self.by_index
            .get(&(number >> 8))
            .map_or(Recipient::Unknown, |(peer, session)| Recipient::Session(peer, session))
    }

    /// Finds the session for a handshake initiation, which has no receiver index. The message's MAC shows which of this
    /// node's keys it is for, and decrypting it reveals the peer's key. A message for none of the keys therefore costs
    /// only a hash for each.
    fn initiator(&self, from: IpAddr, message: &[u8]) -> Recipient<'_> {
        let mut cookie = [0; 64];
        for own in &self.own {
            let initiation = match own.limiter.verify_packet(Some(from), message, &mut cookie) {
                Ok(Packet::HandshakeInit(initiation)) => initiation,
                Err(TunnResult::WriteToNetwork(cookie)) => return Recipient::Cookie(cookie.to_vec()),
                _ => continue,
            };
            let public = PublicKey::from(own.secret());
            let Ok(handshake) = parse_handshake_anon(own.secret(), &public, &initiation) else {
                return Recipient::Unknown;
            };
            let peer_key = TunnelKey(handshake.peer_static_public);
            let found = self
                .by_index
                .values()
                .find(|(_, session)| session.own == own.public && session.peer == peer_key);
            return found.map_or(Recipient::Unknown, |(peer, session)| Recipient::Session(peer, session));
        }
        Recipient::Unknown
    }

    /// Returns the next 24-bit index that no session in this table uses.
    fn next_index(&self, last: u32) -> u32 {
        let mut next = last;
        loop {
            next = next.wrapping_add(1) & 0x00ff_ffff;
            if !self.by_index.contains_key(&next) {
                return next;
            }
        }
    }
}
