//! Whether TCP passes to other hosts in full segments, which network cards cut and sum otherwise than datagrams.
//!
//! A trial goes between the hosts' own addresses on the network, so the other's firewall has a say. It counts only where a
//! datagram that nobody expected is answered at the same port: there, no firewall is in the way.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};

use shoal_proto::model::NodeId;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::frame::{self, Frame, FrameKind};
use crate::limits::{STREAM_BYTES, STREAM_PATIENCE, STREAMS_FAILED, STREAMS_SERVED};

/// This host's trials, and its part in those of others.
#[derive(Debug)]
pub(super) struct Streams {
    own: SocketAddr,
    /// Whether each passed; `None`: it says nothing.
    trials: JoinSet<(NodeId, Option<bool>)>,
    /// Trials in a row that failed.
    failed: BTreeMap<NodeId, u32>,
    _server: JoinSet<()>,
}

impl Streams {
    /// Answers at this host's address on the network; all hosts have the same port.
    pub(super) fn spawn(listener: std::net::TcpListener) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        let own = listener.local_addr()?;
        let server = JoinSet::from_iter([serve(TcpListener::from_std(listener)?)]);
        Ok(Self { own, trials: JoinSet::new(), failed: BTreeMap::new(), _server: server })
    }

    /// Takes the outcome of the last round, and begins the next.
    pub(super) fn round(&mut self, hosts: &BTreeMap<NodeId, IpAddr>) {
        while let Some(Ok((node, passed))) = self.trials.try_join_next() {
            let failed = self.failed.entry(node).or_default();
            *failed = if passed == Some(false) { failed.saturating_add(1) } else { 0 };
        }
        self.failed.retain(|node, _| hosts.contains_key(node));
        for (&node, &address) in hosts {
            let (own, to) = (self.own.ip(), SocketAddr::new(address, self.own.port()));
            self.trials.spawn(async move { (node, trial(own, to).await) });
        }
    }

    /// Hosts that datagrams reach, and streams do not.
    pub(super) fn stalled(&self) -> BTreeSet<NodeId> {
        self.failed.iter().filter(|(_, failed)| **failed >= STREAMS_FAILED).map(|(node, _)| *node).collect()
    }
}

async fn trial(own: IpAddr, to: SocketAddr) -> Option<bool> {
    timeout(STREAM_PATIENCE, datagram(own, to)).await.ok()?.ok()?;
    // A refusal has passed, too.
    Some(timeout(STREAM_PATIENCE, stream(to)).await.is_ok())
}

async fn datagram(own: IpAddr, to: SocketAddr) -> io::Result<usize> {
    let socket = UdpSocket::bind((own, 0)).await?;
    socket.connect(to).await?;
    socket.send(&Frame { kind: FrameKind::Ask, token: 0, sequence: 0 }.encode()).await?;
    socket.recv(&mut [0; frame::SIZE]).await
}

async fn stream(to: SocketAddr) -> io::Result<u8> {
    let mut stream = TcpStream::connect(to).await?;
    // Nothing of it stays in either kernel.
    stream.set_zero_linger()?;
    stream.write_all(&[7; STREAM_BYTES]).await?;
    stream.read_u8().await
}

async fn serve(listener: TcpListener) {
    let mut served = JoinSet::new();
    loop {
        let accepted = listener.accept().await;
        while served.try_join_next().is_some() {}
        match accepted {
            // Left to wait it would look like a stall, which anybody could cause.
            Ok(_) if served.len() >= STREAMS_SERVED => {}
            Ok((stream, _)) => drop(served.spawn(timeout(STREAM_PATIENCE, answer(stream)))),
            Err(error) if error.kind() == ErrorKind::ConnectionAborted => {}
            Err(error) => return tracing::warn!(%error, "other hosts' trials of TCP are refused from now on"),
        }
    }
}

async fn answer(mut stream: TcpStream) -> io::Result<()> {
    stream.read_exact(&mut vec![0; STREAM_BYTES]).await?;
    stream.write_u8(1).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn idle_connections_keep_no_trial_waiting() {
        let streams = Streams::spawn(std::net::TcpListener::bind("127.0.0.1:0").unwrap()).unwrap();
        assert_eq!(stream(streams.own).await.unwrap(), 1);
        let connect = |_| std::net::TcpStream::connect(streams.own).unwrap();
        let _idle: Vec<_> = (0..STREAMS_SERVED).map(connect).collect();
        assert!(stream(streams.own).await.is_err(), "it is refused");
    }
}
