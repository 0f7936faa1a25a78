//! Finds the servers for which a container waits, from the state of its sockets. No traffic is read.
//!
//! Many programs wait all the time in the background, as for a queue, and an idle connection may end with a message that
//! needs no answer. A wait therefore counts only if it can explain why the container's own clients wait.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use shoal_proto::model::{MainClient, PeerWait};

use crate::firewall::ResolverPorts;
use crate::limits::{DELAYED_ACK, FORWARDING_TIME, HANDSHAKE_SEGMENTS_MAX, MAIN_CLIENT_CONNECTIONS_MIN, WAIT_MIN};
use crate::netlink::{Sockets, TcpConnection};

const DNS_PORT: u16 = 53;

const REDIS_PORT: u16 = 6379;

/// Observes one container repeatedly, about once a second.
#[derive(Debug, Default)]
pub struct WaitObserver {
    /// The inodes of the DNS sockets in the first observation. Some programs, such as nginx, never close theirs.
    first_lookups: Option<BTreeSet<u32>>,
    /// The inodes of the other DNS sockets in the previous observation.
    previous_lookups: BTreeSet<u32>,
    main_client: Option<MainClient>,
    accepts_connections: bool,
    listens_only_on_loopback: bool,
}

impl WaitObserver {
    /// Returns the present waits in the namespace mounted at `namespace`, or `None` if no client waits. It blocks while
    /// the kernel lists the sockets.
    ///
    /// # Errors
    /// Fails if the namespace is gone or the kernel lacks `sock_diag`.
    pub fn observe(&mut self, namespace: &Path) -> io::Result<Option<BTreeSet<PeerWait>>> {
        let sockets = Sockets::read(namespace)?;
        self.main_client = main_client(&sockets);
        self.accepts_connections = sockets.listening_addresses.iter().any(|address| !address.is_loopback());
        self.listens_only_on_loopback = listens_only_on_loopback(&sockets);
        Ok(self.waits(&sockets))
    }

    /// Returns the main client in the last observation.
    #[must_use]
    pub fn main_client(&self) -> Option<MainClient> {
        self.main_client
    }

    /// Returns whether, in the last observation, the container had a TCP server that others could reach.
    #[must_use]
    pub fn accepts_connections(&self) -> bool {
        self.accepts_connections
    }

    /// Returns whether, in the last observation, the container had a TCP server that only it could reach, and no other.
    #[must_use]
    pub fn listens_only_on_loopback(&self) -> bool {
        self.listens_only_on_loopback
    }

    fn waits(&mut self, sockets: &Sockets) -> Option<BTreeSet<PeerWait>> {
        let has_slow_lookup = self.has_slow_lookup(sockets);
        let (incoming, outgoing): (Vec<&TcpConnection>, Vec<&TcpConnection>) = sockets
            .tcp
            .iter()
            .filter(|connection| connection.has_owner && !connection.peer.ip().is_loopback())
            .partition(|connection| sockets.listening.contains(&connection.local_port));
        let requests: Vec<Duration> = incoming.into_iter().filter_map(client_wait).collect();
        let clients: Vec<Duration> = requests.iter().copied().filter(|waited| *waited >= WAIT_MIN).collect();
        let longest = *clients.iter().max()?;

        let mut waits = BTreeSet::new();
        let mut seen = BTreeSet::new();
        for connection in outgoing {
            let age = connection.since_data_sent;
            let (wait, began_with_first_client) = if connection.is_connecting {
                (PeerWait::Connection(connection.peer), false)
            } else if is_stalled_pipeline(connection, &requests, longest) {
                (PeerWait::Answer(connection.peer), true)
            } else if awaits_answer(connection) && (WAIT_MIN..=longest + WAIT_MIN).contains(&age) {
                (PeerWait::Answer(connection.peer), age + WAIT_MIN >= longest)
            } else {
                continue;
            };
            // Several clients wait on several connections, or queue behind the first. One connection among many
            // clients is otherwise taken for background work.
            let is_repeated = !seen.insert(wait);
            if clients.len() == 1 || is_repeated || began_with_first_client {
                waits.insert(wait);
            }
        }
        if has_slow_lookup {
            waits.insert(PeerWait::NameLookup);
        }
        Some(waits)
    }

    /// Returns whether a new DNS socket has stayed open since the previous observation.
    fn has_slow_lookup(&mut self, sockets: &Sockets) -> bool {
        let dns_sockets = sockets.udp.iter().filter(|(_, peer)| is_name_server(**peer));
        let open: BTreeSet<u32> = dns_sockets.map(|(inode, _)| *inode).collect();
        let first = self.first_lookups.get_or_insert_with(|| open.clone());
        let lookups = &open - first;
        let is_slow = !lookups.is_disjoint(&self.previous_lookups);
        self.previous_lookups = lookups;
        is_slow
    }
}

fn main_client(sockets: &Sockets) -> Option<MainClient> {
    let mut counts: BTreeMap<IpAddr, u32> = BTreeMap::new();
    for connection in &sockets.tcp {
        if connection.has_owner && sockets.listening.contains(&connection.local_port) {
            *counts.entry(connection.peer.ip().to_canonical()).or_default() += 1;
        }
    }
    let total: u32 = counts.values().sum();
    let (address, connections) = counts.into_iter().max_by_key(|(_, count)| *count)?;
    let is_main = connections >= MAIN_CLIENT_CONNECTIONS_MIN && connections * 2 > total;
    is_main.then_some(MainClient { address, connections })
}

fn listens_only_on_loopback(sockets: &Sockets) -> bool {
    let mut addresses = sockets.listening_addresses.clone();
    addresses.retain(|address| *address != ResolverPorts::ADDRESS);
    !addresses.is_empty() && addresses.iter().all(IpAddr::is_loopback)
}

/// The embedded resolver's port may have been translated.
fn is_name_server(peer: SocketAddr) -> bool {
    peer.port() == DNS_PORT || peer.ip() == ResolverPorts::ADDRESS
}

/// Returns how long the client of an incoming connection has waited for an answer.
fn client_wait(connection: &TcpConnection) -> Option<Duration> {
    let waited = connection.since_data_received;
    let is_unanswered = !connection.has_sent_data || waited < connection.since_data_sent;
    (connection.segments_received > 0 && is_unanswered).then_some(waited)
}

/// Returns whether the container passes each request on over this one connection, as Redis clients for Node.js do, and
/// has had no answer since the first. `requests` are the waits of its own clients.
fn is_stalled_pipeline(connection: &TcpConnection, requests: &[Duration], longest: Duration) -> bool {
    // A server that only collects logs never answers.
    let should_answer = connection.peer.port() == REDIS_PORT || connection.segments_received > HANDSHAKE_SEGMENTS_MAX;
    let is_silent = should_answer && connection.since_data_received >= longest;
    let follows = |waited: &Duration| waited.abs_diff(connection.since_data_sent) <= FORWARDING_TIME;
    awaits_answer(connection) && is_silent && requests.iter().any(follows)
}

/// Returns whether the last data on an outgoing connection was the container's own.
fn awaits_answer(connection: &TcpConnection) -> bool {
    if !connection.has_sent_data {
        return false;
    }
    if connection.segments_received == 0 || connection.since_data_sent < connection.since_data_received {
        return true;
    }
    // Data in both directions within one jiffy is either a request and its answer, or an answer and the next request.
    // Only the next request is acknowledged later.
    let ack_delay = connection.since_data_sent.saturating_sub(connection.since_ack_received);
    connection.since_data_sent == connection.since_data_received && DELAYED_ACK.contains(&ack_delay)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server() -> SocketAddr {
        SocketAddr::from(([10, 0, 1, 5], 5432))
    }

    /// Returns a connection to the server. The times are in milliseconds.
    fn outgoing(sent: u64, received: u64, acknowledged: u64) -> TcpConnection {
        TcpConnection {
            local_port: 40000,
            peer: server(),
            has_owner: true,
            is_connecting: false,
            since_data_sent: Duration::from_millis(sent),
            since_data_received: Duration::from_millis(received),
            since_ack_received: Duration::from_millis(acknowledged),
            has_sent_data: true,
            segments_received: 100,
        }
    }

    /// Returns the sockets of a container whose client has waited for five seconds.
    fn with_waiting_client() -> Sockets {
        let client = TcpConnection {
            local_port: 80,
            has_sent_data: false,
            ..outgoing(5000, 5000, 5000)
        };
        Sockets {
            listening: [80].into(),
            tcp: vec![client],
            ..Sockets::default()
        }
    }

    #[test]
    fn only_an_unanswered_request_since_the_clients_own_is_a_wait() {
        for (case, connection, is_wait) in [
            ("a slow query", outgoing(4000, 60_000, 3960), true),
            ("a query right after an answer", outgoing(4000, 4000, 3960), true),
            ("a fast answer", outgoing(4000, 4000, 4000), false),
            ("a fast answer, then a keepalive", outgoing(4000, 4000, 100), false),
            ("a slow answer", outgoing(4000, 2000, 2000), false),
            ("a query that has just begun", outgoing(200, 60_000, 160), false),
            ("a long poll from before", outgoing(30_000, 60_000, 29_960), false),
        ] {
            let mut sockets = with_waiting_client();
            sockets.tcp.push(connection);
            let waits = WaitObserver::default().waits(&sockets).unwrap();
            assert_eq!(waits.contains(&PeerWait::Answer(server())), is_wait, "{case}");
        }
    }

    #[test]
    fn a_single_connection_among_several_clients_is_background_work() {
        let connecting = TcpConnection {
            is_connecting: true,
            ..outgoing(0, 0, 0)
        };
        let poll = outgoing(2000, 60_000, 1960);
        for (case, connections, is_wait) in [
            ("a long poll", vec![poll], false),
            ("a blocked connection", vec![connecting], false),
            ("a query for each client", vec![poll, poll], true),
            ("a connection for each client", vec![connecting, connecting], true),
            ("the first client's query", vec![outgoing(4990, 60_000, 4950)], true),
        ] {
            let mut sockets = with_waiting_client();
            sockets.tcp.push(sockets.tcp[0]);
            sockets.tcp.extend(connections);
            let waits = WaitObserver::default().waits(&sockets).unwrap();
            assert_eq!(!waits.is_empty(), is_wait, "{case}");
        }
    }

    #[test]
    fn one_connection_can_carry_the_requests_of_all_clients() {
        let after_handshake = TcpConnection {
            segments_received: 3,
            ..outgoing(290, 60_000, 250)
        };
        let to_redis = TcpConnection {
            peer: SocketAddr::new(server().ip(), REDIS_PORT),
            ..after_handshake
        };
        for (case, connection, is_wait) in [
            ("a command for the latest request", outgoing(290, 60_000, 250), true),
            ("one of the first commands", to_redis, true),
            ("a log line for it over TLS", after_handshake, false),
            ("a log line in between", outgoing(2000, 60_000, 1960), false),
            ("a server that still answers", outgoing(290, 2000, 250), false),
        ] {
            let mut sockets = with_waiting_client();
            let first = sockets.tcp[0];
            for millis in [3000, 300] {
                let since_data_received = Duration::from_millis(millis);
                sockets.tcp.push(TcpConnection {
                    since_data_received,
                    ..first
                });
            }
            sockets.tcp.push(connection);
            let waits = WaitObserver::default().waits(&sockets).unwrap();
            assert_eq!(!waits.is_empty(), is_wait, "{case}");
        }
    }

    #[test]
    fn the_embedded_resolver_is_no_server_on_loopback() {
        for (addresses, expected) in [
            ("127.0.0.11", false),
            ("127.0.0.11 127.0.0.1 ::1", true),
            ("127.0.0.11 127.0.0.1 0.0.0.0", false),
        ] {
            let sockets = Sockets {
                listening_addresses: addresses.split(' ').map(|text| text.parse().unwrap()).collect(),
                ..Sockets::default()
            };
            assert_eq!(listens_only_on_loopback(&sockets), expected, "{addresses}");
        }
    }

    #[test]
    fn the_main_client_has_most_of_many_connections() {
        for (counts, expected) in [([1, 30], Some(30)), ([1, 3], None), ([20, 20], None)] {
            let mut sockets = with_waiting_client();
            let mut client = sockets.tcp.remove(0);
            for (host, count) in [1, 2].into_iter().zip(counts) {
                client.peer = SocketAddr::from(([10, 0, 1, host], 40000));
                sockets.tcp.extend(vec![client; count]);
            }
            sockets.tcp.extend([outgoing(0, 0, 0); 40]);
            assert_eq!(main_client(&sockets).map(|client| client.connections), expected);
        }
    }

    #[test]
    fn nothing_counts_while_no_client_waits() {
        let mut sockets = with_waiting_client();
        sockets.tcp = vec![outgoing(4000, 60_000, 3960)];
        assert_eq!(WaitObserver::default().waits(&sockets), None);
    }

    #[test]
    fn a_lookup_is_slow_if_its_new_socket_stays_open() {
        let mut observer = WaitObserver::default();
        let mut is_slow = |inodes: &[u32]| {
            let mut sockets = with_waiting_client();
            let resolver = SocketAddr::from((ResolverPorts::ADDRESS, DNS_PORT));
            sockets.udp = inodes.iter().map(|inode| (*inode, resolver)).collect();
            observer.waits(&sockets).unwrap().contains(&PeerWait::NameLookup)
        };
        assert!(!is_slow(&[1]));
        assert!(!is_slow(&[1, 2]));
        assert!(!is_slow(&[1, 3]));
        assert!(is_slow(&[1, 3]));
    }
}
