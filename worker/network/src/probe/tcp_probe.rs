//! Checks that full-size TCP segments reach other hosts. NICs segment and checksum TCP differently from UDP.
//!
//! The probe runs between the hosts' own overlay addresses, so the peer's firewall applies. A result counts only if an
//! unsolicited datagram to the same port gets a reply, which shows that no firewall is blocking it.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};

use shoal_proto::model::NodeId;
use shoal_spawn::boxed;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::frame::{self, Frame, FrameKind};
use crate::limits::{TCP_PROBE_BYTES, TCP_PROBE_FAILURES, TCP_PROBE_TIMEOUT, TCP_PROBES_SERVED_MAX};

/// This host's TCP probes, and the server for other hosts' probes.
#[derive(Debug)]
pub(super) struct TcpProbes {
    local_address: SocketAddr,
    /// The running probes. Each yields whether it passed, or `None` if it was inconclusive.
    trials: JoinSet<(NodeId, Option<bool>)>,
    /// The number of consecutive failures.
    failed: BTreeMap<NodeId, u32>,
    /// The task that serves other hosts. Dropping the set stops it.
    _server: JoinSet<()>,
}

impl TcpProbes {
    /// Starts serving on this host's overlay address. All hosts use the same port.
    pub(super) fn spawn(listener: std::net::TcpListener) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        let local_address = listener.local_addr()?;
        let server = JoinSet::from_iter([boxed(serve(TcpListener::from_std(listener)?))]);
        Ok(Self {
            local_address,
            trials: JoinSet::new(),
            failed: BTreeMap::new(),
            _server: server,
        })
    }

    /// Collects the results of the last round and starts the next.
    pub(super) fn round(&mut self, hosts: &BTreeMap<NodeId, IpAddr>) {
        while let Some(Ok((node, passed))) = self.trials.try_join_next() {
            let failed = self.failed.entry(node).or_default();
            *failed = if passed == Some(false) {
                failed.saturating_add(1)
            } else {
                0
            };
        }
        self.failed.retain(|node, _| hosts.contains_key(node));
        for (&node, &address) in hosts {
            let local_ip = self.local_address.ip();
            let to = SocketAddr::new(address, self.local_address.port());
            self.trials
                .spawn(boxed(async move { (node, trial(local_ip, to).await) }));
        }
    }

    /// Returns the hosts that UDP reaches but TCP does not.
    pub(super) fn black_holed_nodes(&self) -> BTreeSet<NodeId> {
        self.failed
            .iter()
            .filter(|(_, failed)| **failed >= TCP_PROBE_FAILURES)
            .map(|(node, _)| *node)
            .collect()
    }
}

/// Returns whether a TCP exchange with a host ends in time. Returns `None` if a UDP ping to the same port gets no
/// reply, because a firewall may then be the cause.
async fn trial(local_ip: IpAddr, to: SocketAddr) -> Option<bool> {
    let ping = timeout(TCP_PROBE_TIMEOUT, ping_over_udp(local_ip, to)).await;
    if !matches!(ping, Ok(Ok(_))) {
        return None;
    }
    // A refused connection also shows that the path works.
    Some(timeout(TCP_PROBE_TIMEOUT, exchange_over_tcp(to)).await.is_ok())
}

async fn ping_over_udp(local_ip: IpAddr, to: SocketAddr) -> io::Result<usize> {
    let socket = UdpSocket::bind((local_ip, 0)).await?;
    socket.connect(to).await?;
    let ping = Frame {
        kind: FrameKind::Ping,
        token: 0,
        sequence: 0,
    };
    socket.send(&ping.encode()).await?;
    socket.recv(&mut [0; frame::SIZE]).await
}

/// Sends a large block of arbitrary bytes, and waits for the byte with which the server confirms it.
async fn exchange_over_tcp(to: SocketAddr) -> io::Result<u8> {
    let mut stream = TcpStream::connect(to).await?;
    // Close with a reset, so that neither kernel keeps any state.
    stream.set_zero_linger()?;
    stream.write_all(&[7; TCP_PROBE_BYTES]).await?;
    stream.read_u8().await
}

async fn serve(listener: TcpListener) {
    let mut served = JoinSet::new();
    loop {
        let accepted = listener.accept().await;
        while served.try_join_next().is_some() {}
        match accepted {
            // Close excess connections at once. Leaving them waiting would look like a black hole, which anyone could
            // trigger.
            Ok(_) if served.len() >= TCP_PROBES_SERVED_MAX => {}
            Ok((stream, _)) => drop(served.spawn(boxed(timeout(TCP_PROBE_TIMEOUT, answer(stream))))),
            Err(error) if error.kind() == ErrorKind::ConnectionAborted => {}
            Err(error) => return tracing::warn!(%error, "stopped accepting TCP probes from other hosts"),
        }
    }
}

async fn answer(mut stream: TcpStream) -> io::Result<()> {
    stream.read_exact(&mut vec![0; TCP_PROBE_BYTES]).await?;
    stream.write_u8(1).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn idle_connections_do_not_stall_probes() {
        let probes = TcpProbes::spawn(std::net::TcpListener::bind("127.0.0.1:0").unwrap()).unwrap();
        assert_eq!(exchange_over_tcp(probes.local_address).await.unwrap(), 1);
        let connect = |_| std::net::TcpStream::connect(probes.local_address).unwrap();
        let _idle: Vec<_> = (0..TCP_PROBES_SERVED_MAX).map(connect).collect();
        assert!(
            exchange_over_tcp(probes.local_address).await.is_err(),
            "the connection must be closed"
        );
    }
}
