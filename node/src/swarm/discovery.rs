//! LAN discovery, which finds managers after all their known addresses have become invalid.
//!
//! A node broadcasts a UDP query on its LANs to the ports on which managers listen, and each manager of the swarm
//! replies with its port. A reply is only a hint: the manager is authenticated by its certificate when the node
//! connects. A reply is never longer than its query, so it cannot be used for amplification attacks.
//!
//! Managers reply only to nodes that have connected to their swarm before. A swarm restored from a backup has the same
//! cluster ID and CA as the original, so each would otherwise attract the other's nodes whenever those lost their
//! leader.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};

use futures_util::future::join_all;
use nix::net::if_::if_nametoindex;
use shoal_manager::ManagerHandle;
use shoal_proto::model::{ClusterId, NodeId};
use shoal_spawn::boxed;
use tokio::net::UdpSocket;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use super::address::{InterfaceAddress, lan_addresses};
use crate::limits::{DISCOVERED_MANAGERS_MAX, DISCOVERY_TIMEOUT};

/// The link-local all-nodes multicast address.
const ALL_HOSTS: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
/// Maximum size of a valid discovery datagram.
const DATAGRAM_BYTES_MAX: usize = 128;

/// Replies to discovery queries until it is dropped.
#[derive(Debug)]
pub(super) struct Responder {
    _task: JoinSet<()>,
}

impl Responder {
    /// Starts the responder for the manager that listens on `port`.
    ///
    /// # Errors
    /// Fails if the UDP port is in use.
    pub(super) async fn open(manager: ManagerHandle, port: u16) -> io::Result<Self> {
        // Fall back to IPv4 on a host without IPv6.
        let socket = match UdpSocket::bind((Ipv6Addr::UNSPECIFIED, port)).await {
            Ok(socket) => socket,
            Err(_) => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)).await?,
        };
        let mut task = JoinSet::new();
        task.spawn(boxed(async move {
            respond(socket, manager.cluster(), port, |node| manager.has_node_connected(node)).await
        }));
        Ok(Self { _task: task })
    }
}

/// Replies to each query for `cluster` whose node `is_known`, until the socket fails.
async fn respond<F: Future<Output = bool>>(
    socket: UdpSocket,
    cluster: ClusterId,
    port: u16,
    is_known: impl Fn(NodeId) -> F,
) {
    let mut buffer = [0; DATAGRAM_BYTES_MAX];
    let reply = DiscoveryMessage::Reply { cluster, port }.to_text();
    loop {
        let (length, from) = match socket.recv_from(&mut buffer).await {
            Ok(received) => received,
            Err(error) => {
                tracing::warn!(%error, "stopped answering discovery queries");
                return;
            }
        };
        let Some(DiscoveryMessage::Query(requester)) = DiscoveryMessage::parse(&buffer[..length]) else {
            continue;
        };
        if requester.cluster != cluster || !is_known(requester.node).await {
            continue;
        }
        if let Err(error) = socket.send_to(reply.as_bytes(), from).await {
            tracing::debug!(%from, %error, "failed to reply to a discovery query");
        }
    }
}

/// Discovers the swarm's managers on the LANs of `host` that listen on one of `ports`.
pub(super) async fn discover(requester: Requester, ports: &[u16], host: &[InterfaceAddress]) -> Vec<SocketAddr> {
    let until = Instant::now() + DISCOVERY_TIMEOUT;
    let searches = lan_addresses(host).map(|from| discover_from(from, requester, ports, until));
    let is_local = |found: &SocketAddr| host.iter().any(|entry| entry.address == found.ip());
    let mut found: Vec<SocketAddr> = join_all(searches)
        .await
        .into_iter()
        .flatten()
        .filter(|address| !is_local(address))
        .collect();
    found.sort();
    found.dedup();
    found.truncate(DISCOVERED_MANAGERS_MAX);
    found
}

/// Sends a query from one of this host's addresses, and collects the managers that reply before `until`.
async fn discover_from(
    from: &InterfaceAddress,
    requester: Requester,
    ports: &[u16],
    until: Instant,
) -> Vec<SocketAddr> {
    let mut found = Vec::new();
    let socket = match send_query(from, requester, ports).await {
        Ok(socket) => socket,
        Err(error) => {
            tracing::debug!(interface = from.interface, %error, "failed to send a discovery query on this interface");
            return found;
        }
    };
    let mut buffer = [0; DATAGRAM_BYTES_MAX];
    while let Ok(Ok((length, sender))) = timeout_at(until, socket.recv_from(&mut buffer)).await {
        if let Some(DiscoveryMessage::Reply { cluster, port }) = DiscoveryMessage::parse(&buffer[..length])
            && cluster == requester.cluster
            && found.len() < DISCOVERED_MANAGERS_MAX
        {
            found.push(SocketAddr::new(sender.ip(), port));
        }
    }
    found
}

/// Broadcasts a query from this source address, which also selects the interface.
async fn send_query(from: &InterfaceAddress, requester: Requester, ports: &[u16]) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind((from.address, 0)).await?;
    socket.set_broadcast(true)?;
    let query = DiscoveryMessage::Query(requester).to_text();
    for port in ports {
        let destination = match from.address {
            IpAddr::V4(_) => SocketAddr::from((Ipv4Addr::BROADCAST, *port)),
            IpAddr::V6(_) => SocketAddrV6::new(ALL_HOSTS, *port, 0, if_nametoindex(from.interface.as_str())?).into(),
        };
        socket.send_to(query.as_bytes(), destination).await?;
    }
    Ok(socket)
}

/// The node that sends a query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Requester {
    pub(super) cluster: ClusterId,
    pub(super) node: NodeId,
}

/// A discovery datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DiscoveryMessage {
    Query(Requester),
    Reply { cluster: ClusterId, port: u16 },
}

const QUERY_PREFIX: &str = "shoal: who here manages this swarm?";
const REPLY_PREFIX: &str = "shoal: I do, at this port:";

impl DiscoveryMessage {
    fn to_text(self) -> String {
        match self {
            Self::Query(Requester { cluster, node }) => format!("{QUERY_PREFIX} {cluster} {node}"),
            Self::Reply { cluster, port } => format!("{REPLY_PREFIX} {cluster} {port}"),
        }
    }

    fn parse(datagram: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(datagram).ok()?;
        if let Some(requester) = text.strip_prefix(QUERY_PREFIX) {
            let (cluster, node) = requester.trim_start().split_once(' ')?;
            return Some(Self::Query(Requester {
                cluster: cluster.parse().ok()?,
                node: node.parse().ok()?,
            }));
        }
        let (cluster, port) = text.strip_prefix(REPLY_PREFIX)?.trim_start().split_once(' ')?;
        Some(Self::Reply {
            cluster: cluster.parse().ok()?,
            port: port.parse().ok()?,
        })
    }
}

#[cfg(test)]
mod formats;

#[cfg(test)]
mod tests {
    use shoal_proto::model::Id;

    use super::*;

    #[test]
    fn messages_round_trip() {
        let cluster = ClusterId::from_random(7);
        let messages = [
            DiscoveryMessage::Query(Requester {
                cluster,
                node: NodeId::from_random(1),
            }),
            DiscoveryMessage::Reply { cluster, port: 65535 },
        ];
        for message in messages {
            assert_eq!(DiscoveryMessage::parse(message.to_text().as_bytes()), Some(message));
            assert!(message.to_text().len() <= DATAGRAM_BYTES_MAX);
        }
        assert!(
            messages[1].to_text().len() <= messages[0].to_text().len(),
            "a reply must not be longer than its query"
        );
        let rest = [
            b"".as_slice(),
            b"\xff\xff",
            QUERY_PREFIX.as_bytes(),
            REPLY_PREFIX.as_bytes(),
            b"shoal: I do, at this port: x 70000",
        ];
        assert!(
            rest.into_iter()
                .all(|datagram| DiscoveryMessage::parse(datagram).is_none())
        );
    }

    #[tokio::test]
    async fn manager_replies_only_to_known_nodes_of_its_swarm() {
        let ours = ClusterId::from_random(7);
        let theirs = ClusterId::from_random(8);
        let member = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let manager = socket.local_addr().unwrap();
        let mut task = JoinSet::new();
        let [known, unknown] = [1, 2].map(NodeId::from_random);
        task.spawn(respond(socket, ours, 2377, move |node| {
            std::future::ready(node == known)
        }));
        let stranger = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        for (from, cluster, node) in [
            (&stranger, theirs, known),
            (&stranger, ours, unknown),
            (&member, ours, known),
        ] {
            from.send_to(
                DiscoveryMessage::Query(Requester { cluster, node })
                    .to_text()
                    .as_bytes(),
                manager,
            )
            .await
            .unwrap();
        }
        let mut buffer = [0; DATAGRAM_BYTES_MAX];
        let length = member.recv(&mut buffer).await.unwrap();
        assert_eq!(
            DiscoveryMessage::parse(&buffer[..length]),
            Some(DiscoveryMessage::Reply {
                cluster: ours,
                port: 2377
            })
        );
        assert!(
            stranger.into_std().unwrap().recv(&mut buffer).is_err(),
            "the earlier queries must get no reply"
        );
    }
}
