//! The path from peers to the device: receives, decrypts, checks the sender, merges and writes.
//!
//! There is one thread per socket. The kernel delivers all of a peer's datagrams to the same socket, which preserves
//! their order.

use std::net::{Ipv6Addr, SocketAddr};

use super::coalesce::Coalescer;
use super::context::TunnelContext;
use super::frame::IPV6;
use super::peers::{Peer, Recipient, SessionTable};
use super::session::{Decrypted, MESSAGE_MAX, Session};
use super::socket::TunnelSocket;
use crate::netlink::TunQueue;

/// The maximum size of one receive.
const RECEIVED_MAX: usize = 65_536;

/// Forwards packets until the tunnel stops.
pub(super) fn run(context: &TunnelContext, queue: &TunQueue, socket: &TunnelSocket) {
    let mut buffer = vec![0; RECEIVED_MAX];
    let coalescer = Coalescer::new(context.vxlan_port, queue.supports_gso());
    let mut receiver = Receiver {
        own_address: context.address,
        socket,
        coalescer,
        queue,
    };
    while !context.is_stopping() {
        let Ok(mut received) = socket.receive(&mut buffer, true) else {
            continue;
        };
        let table = context.table();
        let mut receives = 0;
        loop {
            for message in buffer[..received.bytes].chunks(received.segment.max(1)) {
                receiver.handle(&table, received.from, message);
            }
            receives += 1;
            if receives == RECEIVES_PER_BATCH {
                break;
            }
            // Datagrams that arrived in the meantime may continue the same connection.
            match socket.receive(&mut buffer, false) {
                Ok(more) => received = more,
                Err(_) => break,
            }
        }
        receiver.flush();
    }
}

/// The number of receives after which the merged packet is flushed and the peer table is reloaded.
const RECEIVES_PER_BATCH: usize = 64;

/// The state of one receiving thread.
struct Receiver<'a> {
    own_address: Ipv6Addr,
    socket: &'a TunnelSocket,
    queue: &'a TunQueue,
    coalescer: Coalescer,
}

impl Receiver<'_> {
    fn handle(&mut self, table: &SessionTable, from: SocketAddr, message: &[u8]) {
        match table.recipient(from.ip(), message) {
            Recipient::Session(peer, session) => self.decrypt(peer, session, from, message),
            Recipient::Cookie(cookie) => self.send(&cookie, from),
            Recipient::Unknown => tracing::trace!(%from, "dropped a message that matches no session"),
        }
    }

    /// Decrypts a message into the coalescer's buffer, and sends any reply that the protocol requires. If the message
    /// establishes the session, also sends the packets that were waiting for it.
    fn decrypt(&mut self, peer: &Peer, session: &Session, from: SocketAddr, message: &[u8]) {
        let was_ready = session.is_ready();
        let (reservation, buffer) = self.coalescer.reserve(message.len().max(MESSAGE_MAX));
        let mut reply = Vec::new();
        // Every reservation must be committed. A length of zero tells the coalescer that there is no packet to deliver.
        let length = match session.decrypt(from.ip(), message, buffer) {
            Ok(Decrypted::Packet(length)) if has_allowed_addresses(peer, self.own_address, &buffer[..length]) => length,
            Ok(Decrypted::Packet(_) | Decrypted::Nothing) => 0,
            Ok(Decrypted::Reply(length)) => {
                reply.extend_from_slice(&buffer[..length]);
                0
            }
            Err(error) => {
                tracing::trace!(%from, ?error, "failed to decrypt a message");
                0
            }
        };
        let queue = self.queue;
        self.coalescer
            .commit(reservation, length, &mut |frame| write(queue, frame));
        if !reply.is_empty() {
            self.send(&reply, peer.endpoint);
        }
        if !was_ready && session.is_ready() {
            tracing::debug!(peer = %peer.address, ?session, "established a session with a peer");
            let mut buffer = vec![0; RECEIVED_MAX];
            while let Some(length) = session.next_queued(&mut buffer) {
                self.send(&buffer[..length], peer.endpoint);
            }
        }
    }

    fn flush(&mut self) {
        let queue = self.queue;
        self.coalescer.flush(&mut |frame| write(queue, frame));
    }

    fn send(&self, message: &[u8], to: SocketAddr) {
        if let Err(error) = self.socket.send(message, message.len(), to) {
            tracing::debug!(%to, %error, "failed to send a WireGuard message");
        }
    }
}

/// Returns whether the packet is from the peer's own address and to this host's.
fn has_allowed_addresses(peer: &Peer, own_address: Ipv6Addr, packet: &[u8]) -> bool {
    if packet.len() <= IPV6 {
        return false;
    }
    let source = &packet[8..24];
    let destination = &packet[24..IPV6];
    source == peer.address.octets() && destination == own_address.octets()
}

/// Writes a frame. If the kernel's queue is full, the frame is dropped, as on any link.
fn write(queue: &TunQueue, frame: &[u8]) {
    if let Err(error) = queue.write(frame) {
        tracing::trace!(%error, "dropped a frame");
    }
}
