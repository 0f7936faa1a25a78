//! How hosts of the same links find managers whose addresses nobody knows any longer.
//!
//! Who seeks asks all hosts of its links, at the ports where managers listen, by UDP; each manager of the swarm answers
//! with its port. An answer is a hint and no more: who is there shows by certificate when it is called. It is no longer than
//! its question, so that nobody is flooded by way of it.
//!
//! Only nodes that the swarm has heard before are answered. A backup that is restored beside its swarm has the same identity and
//! authority: each would else draw the other's nodes to itself as soon as these miss their leader.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};

use futures_util::future::join_all;
use nix::net::if_::if_nametoindex;
use shoal_manager::ManagerHandle;
use shoal_proto::model::{ClusterId, NodeId};
use tokio::net::UdpSocket;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use super::address::{InterfaceAddress, of_links};
use crate::limits::{FOUND_MAX, SEEK_TIMEOUT};

/// Every host of a link.
const ALL_HOSTS: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
/// Bytes of the longest datagram that means something here.
const DATAGRAM: usize = 128;

/// Answers those who seek, until it is dropped.
#[derive(Debug)]
pub(super) struct Beacon {
    _answering: JoinSet<()>,
}

impl Beacon {
    /// For the manager that listens at `port`.
    ///
    /// # Errors
    /// When something else on this host has the port.
    pub(super) async fn open(manager: ManagerHandle, port: u16) -> io::Result<Self> {
        // A host without IPv6 has no such address.
        let socket = match UdpSocket::bind((Ipv6Addr::UNSPECIFIED, port)).await {
            Ok(socket) => socket,
            Err(_) => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)).await?,
        };
        let mut answering = JoinSet::new();
        answering.spawn(async move { answer(socket, manager.cluster(), port, |node| manager.has_heard(node)).await });
        Ok(Self { _answering: answering })
    }
}

async fn answer<F: Future<Output = bool>>(
    socket: UdpSocket,
    cluster: ClusterId,
    port: u16,
    knows: impl Fn(NodeId) -> F,
) {
    let mut buffer = [0; DATAGRAM];
    let answer = Word::Manages { cluster, port }.to_text();
    loop {
        match socket.recv_from(&mut buffer).await {
            Ok((length, from)) => {
                if let Some(Word::Seeks(seeker)) = Word::read(&buffer[..length])
                    && seeker.cluster == cluster
                    && knows(seeker.node).await
                    && let Err(error) = socket.send_to(answer.as_bytes(), from).await
                {
                    tracing::debug!(%from, %error, "a host that seeks managers got no answer");
                }
            }
            Err(error) => {
                tracing::warn!(%error, "hosts that seek managers are not answered any longer");
                return;
            }
        }
    }
}

/// Managers of the swarm on the links of `host` that listen at one of these ports.
pub(super) async fn seek(seeker: Seeker, ports: &[u16], host: &[InterfaceAddress]) -> Vec<SocketAddr> {
    let until = Instant::now() + SEEK_TIMEOUT;
    let searches = of_links(host).map(|from| seek_from(from, seeker, ports, until));
    let own = |found: &SocketAddr| host.iter().any(|one| one.address == found.ip());
    let mut found: Vec<SocketAddr> = join_all(searches).await.into_iter().flatten().filter(|one| !own(one)).collect();
    found.sort_unstable();
    found.dedup();
    found.truncate(FOUND_MAX);
    found
}

async fn seek_from(from: &InterfaceAddress, seeker: Seeker, ports: &[u16], until: Instant) -> Vec<SocketAddr> {
    let mut found = Vec::new();
    let socket = match ask(from, seeker, ports).await {
        Ok(socket) => socket,
        Err(error) => {
            tracing::debug!(interface = from.interface, %error, "managers were not sought here");
            return found;
        }
    };
    let mut buffer = [0; DATAGRAM];
    while let Ok(Ok((length, from))) = timeout_at(until, socket.recv_from(&mut buffer)).await {
        if let Some(Word::Manages { cluster: theirs, port }) = Word::read(&buffer[..length])
            && theirs == seeker.cluster
            && found.len() < FOUND_MAX
        {
            found.push(SocketAddr::new(from.ip(), port));
        }
    }
    found
}

/// Asks from this address, which also says on which link.
async fn ask(from: &InterfaceAddress, seeker: Seeker, ports: &[u16]) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind((from.address, 0)).await?;
    socket.set_broadcast(true)?;
    let question = Word::Seeks(seeker).to_text();
    for port in ports {
        let everybody = match from.address {
            IpAddr::V4(_) => SocketAddr::from((Ipv4Addr::BROADCAST, *port)),
            IpAddr::V6(_) => SocketAddrV6::new(ALL_HOSTS, *port, 0, if_nametoindex(from.interface.as_str())?).into(),
        };
        socket.send_to(question.as_bytes(), everybody).await?;
    }
    Ok(socket)
}

/// Who asks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Seeker {
    pub(super) cluster: ClusterId,
    pub(super) node: NodeId,
}

/// What goes to and fro.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Word {
    Seeks(Seeker),
    Manages { cluster: ClusterId, port: u16 },
}

const SEEKS: &str = "shoal: who here manages this swarm?";
const MANAGES: &str = "shoal: I do, at this port:";

impl Word {
    fn to_text(self) -> String {
        match self {
            Self::Seeks(Seeker { cluster, node }) => format!("{SEEKS} {cluster} {node}"),
            Self::Manages { cluster, port } => format!("{MANAGES} {cluster} {port}"),
        }
    }

    fn read(datagram: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(datagram).ok()?;
        if let Some(seeker) = text.strip_prefix(SEEKS) {
            let (cluster, node) = seeker.trim_start().split_once(' ')?;
            return Some(Self::Seeks(Seeker { cluster: cluster.parse().ok()?, node: node.parse().ok()? }));
        }
        let (cluster, port) = text.strip_prefix(MANAGES)?.trim_start().split_once(' ')?;
        Some(Self::Manages { cluster: cluster.parse().ok()?, port: port.parse().ok()? })
    }
}

#[cfg(test)]
mod formats;

#[cfg(test)]
mod tests {
    use shoal_proto::model::Id;

    use super::*;

    #[test]
    fn words_are_read_as_written() {
        let cluster = ClusterId::from_random(7);
        let words =
            [Word::Seeks(Seeker { cluster, node: NodeId::from_random(1) }), Word::Manages { cluster, port: 65535 }];
        for word in words {
            assert_eq!(Word::read(word.to_text().as_bytes()), Some(word));
            assert!(word.to_text().len() <= DATAGRAM);
        }
        assert!(words[1].to_text().len() <= words[0].to_text().len(), "an answer is no longer than its question");
        let rest =
            [b"".as_slice(), b"\xff\xff", SEEKS.as_bytes(), MANAGES.as_bytes(), b"shoal: I do, at this port: x 70000"];
        assert!(rest.into_iter().all(|datagram| Word::read(datagram).is_none()));
    }

    #[tokio::test]
    async fn a_manager_answers_for_its_swarm_alone() {
        let (ours, theirs) = (ClusterId::from_random(7), ClusterId::from_random(8));
        let asker = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let manager = socket.local_addr().unwrap();
        let mut answering = JoinSet::new();
        let [known, unknown] = [1, 2].map(NodeId::from_random);
        answering.spawn(answer(socket, ours, 2377, move |node| std::future::ready(node == known)));
        let stranger = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        for (from, cluster, node) in [(&stranger, theirs, known), (&stranger, ours, unknown), (&asker, ours, known)] {
            from.send_to(Word::Seeks(Seeker { cluster, node }).to_text().as_bytes(), manager).await.unwrap();
        }
        let mut buffer = [0; DATAGRAM];
        let length = asker.recv(&mut buffer).await.unwrap();
        assert_eq!(Word::read(&buffer[..length]), Some(Word::Manages { cluster: ours, port: 2377 }));
        assert!(stranger.into_std().unwrap().recv(&mut buffer).is_err(), "who asked before got no answer");
    }
}
