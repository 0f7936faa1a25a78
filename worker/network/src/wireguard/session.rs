//! One WireGuard session, between one key of this node and one key of a peer.
//!
//! boringtun implements the protocol. This module adds the locking, decides when to start a handshake, and tracks
//! whether the session can carry packets. Invariant: `encrypt` and `decrypt` return boringtun's output unchanged.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use boringtun::noise::errors::WireGuardError;
use boringtun::noise::rate_limiter::RateLimiter;
use boringtun::noise::{Tunn, TunnResult};
use boringtun::x25519::{PublicKey, StaticSecret};
use shoal_proto::model::TunnelKey;

use crate::limits::{
    TUNNEL_HANDSHAKE_RETRY_MAX, TUNNEL_HANDSHAKE_RETRY_MIN, TUNNEL_HANDSHAKES_PER_SECOND, TUNNEL_KEEPALIVE,
    TUNNEL_PEER_TIMEOUT,
};

/// The number of bytes that encryption adds.
pub(super) const OVERHEAD: usize = 32;

/// The message type of data packets and keepalives.
const PACKET: u8 = 4;

/// The size of the largest control message.
pub(super) const MESSAGE_MAX: usize = 148;

/// One of this node's key pairs, with its handshake rate limiter.
#[derive(Clone)]
pub(super) struct OwnKey {
    secret: StaticSecret,
    pub(super) public: TunnelKey,
    pub(super) limiter: Arc<RateLimiter>,
}

impl OwnKey {
    pub(super) fn new(secret: [u8; 32]) -> Self {
        let secret = StaticSecret::from(secret);
        let public = PublicKey::from(&secret);
        let limiter = Arc::new(RateLimiter::new(&public, TUNNEL_HANDSHAKES_PER_SECOND));
        Self {
            secret,
            public: TunnelKey(public.to_bytes()),
            limiter,
        }
    }

    pub(super) fn secret(&self) -> &StaticSecret {
        &self.secret
    }
}

impl std::fmt::Debug for OwnKey {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "OwnKey({})", self.public)
    }
}

/// The session for one pair of keys.
pub(super) struct Session {
    /// The public keys of this node and of the peer.
    pub(super) own: TunnelKey,
    pub(super) peer: TunnelKey,
    /// The 24-bit receiver index by which the peer's messages identify this session.
    pub(super) index: u32,
    state: Mutex<State>,
    /// Whether the session is established.
    ready: AtomicBool,
}

struct State {
    tunnel: Tunn,
    /// The handshakes that were started without success. The pause between them grows with their number.
    attempts: u32,
    /// When the latest of those handshakes was started.
    attempted: Option<Instant>,
    /// When the peer last sent authenticated data; initially the creation time.
    last_received: Instant,
}

/// The result of decrypting a message.
#[derive(Debug)]
pub(super) enum Decrypted {
    /// A packet of this length is in the buffer.
    Packet(usize),
    /// A reply of this length is in the buffer and must be sent to the peer.
    Reply(usize),
    Nothing,
}

impl Session {
    pub(super) fn new(own: &OwnKey, peer: TunnelKey, index: u32) -> Self {
        let public = PublicKey::from(peer.0);
        let limiter = Some(Arc::clone(&own.limiter));
        let tunnel = Tunn::new(own.secret.clone(), public, None, Some(TUNNEL_KEEPALIVE), index, limiter);
        let state = Mutex::new(State {
            tunnel,
            attempts: 0,
            attempted: None,
            last_received: Instant::now(),
        });
        Self {
            own: own.public,
            peer,
            index,
            state,
            ready: AtomicBool::new(false),
        }
    }

    /// Returns whether the session is established.
    pub(super) fn is_ready(&self) -> bool {
        self.ready.load(Ordering::Relaxed)
    }

    /// Returns whether the peer has sent data in this session recently.
    pub(super) fn is_alive(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.lock().last_received) < TUNNEL_PEER_TIMEOUT
    }

    /// Encrypts a packet into `buffer` and returns the length to send. Without an established session, boringtun queues
    /// the packet and the buffer may hold a handshake message instead.
    pub(super) fn encrypt(&self, packet: &[u8], buffer: &mut [u8]) -> usize {
        let mut state = self.lock();
        match state.tunnel.encapsulate(packet, buffer) {
            TunnResult::WriteToNetwork(message) => message.len(),
            _ => 0,
        }
    }

    /// Decrypts a message into `buffer`.
    pub(super) fn decrypt(&self, from: IpAddr, message: &[u8], buffer: &mut [u8]) -> Result<Decrypted, WireGuardError> {
        let mut state = self.lock();
        let decrypted = match state.tunnel.decapsulate(Some(from), message, buffer) {
            TunnResult::WriteToTunnelV6(packet, _) => Decrypted::Packet(packet.len()),
            TunnResult::WriteToNetwork(reply) => Decrypted::Reply(reply.len()),
            TunnResult::Done | TunnResult::WriteToTunnelV4(..) => Decrypted::Nothing,
            TunnResult::Err(error) => return Err(error),
        };
        // Only data counts: a peer that keeps sending handshakes may not be receiving the replies.
        if message.first() == Some(&PACKET) {
            state.last_received = Instant::now();
        }
        if !self.is_ready() {
            self.update_ready(&mut state);
        }
        Ok(decrypted)
    }

    /// Returns the next message that boringtun queued while there was no session, or `None` when there are no more.
    pub(super) fn next_queued(&self, buffer: &mut [u8]) -> Option<usize> {
        // An empty datagram asks boringtun for its next queued message.
        match self.lock().tunnel.decapsulate(None, &[], buffer) {
            TunnResult::WriteToNetwork(message) => Some(message.len()),
            _ => None,
        }
    }

    /// Runs boringtun's timers and starts a handshake if there is no session. Both sides may start one at the same
    /// time, and both then get a session. Returns the length of the message to send, if any.
    pub(super) fn run_timers(&self, now: Instant, buffer: &mut [u8]) -> Option<usize> {
        let mut state = self.lock();
        let pending = match state.tunnel.update_timers(buffer) {
            TunnResult::WriteToNetwork(message) => Some(message.len()),
            _ => None,
        };
        self.update_ready(&mut state);
        if pending.is_some() || self.is_ready() {
            return pending;
        }
        let pause = TUNNEL_HANDSHAKE_RETRY_MIN
            .saturating_mul(state.attempts)
            .min(TUNNEL_HANDSHAKE_RETRY_MAX);
        if state
            .attempted
            .is_some_and(|started| now.duration_since(started) < pause)
        {
            return None;
        }
        state.attempts = state.attempts.saturating_add(1);
        state.attempted = Some(now);
        match state.tunnel.format_handshake_initiation(buffer, true) {
            TunnResult::WriteToNetwork(message) => Some(message.len()),
            _ => None,
        }
    }

    /// Copies boringtun's view of whether the session is established into `ready`, which can be read without the lock.
    fn update_ready(&self, state: &mut State) {
        let ready = state.tunnel.time_since_last_handshake().is_some();
        if ready {
            state.attempts = 0;
            state.attempted = None;
        }
        self.ready.store(ready, Ordering::Relaxed);
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl std::fmt::Debug for Session {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            out,
            "Session({} to {}, {})",
            self.own,
            self.peer,
            if self.is_ready() { "ready" } else { "not ready" }
        )
    }
}
