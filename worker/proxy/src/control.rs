//! The control protocol between the daemon and the proxy process. Both always run the same executable. The daemon also
//! uses [`Channel`] to control the WireGuard tunnel's process.
//!
//! A connection begins with one byte that carries descriptors. Then each request gets one reply. Messages have a
//! tag byte and a length of four bytes before them. Between replies, the proxy may send a tag alone, which asks the
//! daemon to sample its load now.

use std::collections::BTreeSet;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::net::IpAddr;
use std::os::fd::{BorrowedFd, OwnedFd};

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
    recvmsg, sendmsg,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use shoal_proto::codec;
use shoal_proto::model::{LoadReport, NodeId, ProbeFinding, ProbeVerdict, RouteDiff, ServiceId, TaskId};
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::UnixStream;

use crate::access_log::LogEntry;
use crate::limits::{DESCRIPTORS_MAX, MESSAGE_BYTES_MAX};
pub use crate::stats::Traffic;

/// The tag before a request or a reply.
const MESSAGE: u8 = 0;
/// The tag with which the proxy asks the daemon to send [`ProxyRequest::Sample`] now. No message follows it.
const URGENT: u8 = 1;

#[derive(Debug, Serialize, Deserialize)]
pub enum ProxyRequest {
    /// Changes the routes. The first `Apply` on a connection replaces the whole table.
    Apply(RouteDiff),
    /// Reads the counters of all routes and tasks, into `routes` and `tasks`.
    Stats,
    /// Reads only the counters of routes, into `service_routes`, and `headerless_peer`.
    RouteStats,
    /// Takes a sample for the leader, into `load`: the open requests of autoscaled services and the counts of canaries.
    Sample,
    /// Reads the access log in memory after this sequence number, into `log`.
    Log(u64),
    /// Advances the probes that are assigned to this node by one tick, and reads their results into `probes`.
    Probe(NodeId),
}

/// The proxy's answer to any request. `is_draining` and `busy_tasks` are always set, and the other fields only for the
/// request that asks for them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reply {
    /// A task that was removed only just now still has open requests.
    pub is_draining: bool,
    /// All removed tasks that still have open requests.
    pub busy_tasks: BTreeSet<TaskId>,
    /// The routes that have had a request.
    pub routes: Vec<Traffic>,
    pub tasks: Vec<Traffic>,
    pub service_routes: Vec<(ServiceId, Traffic)>,
    pub log: Vec<LogEntry>,
    pub load: LoadReport,
    pub probes: ProbeResults,
    /// A load balancer that does not send the PROXY header, although the swarm requires it.
    pub headerless_peer: Option<IpAddr>,
    /// The proxy asked for a sample during the call.
    #[serde(skip)]
    pub is_urgent: bool,
}

/// What a node's probes of routes have found.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeResults {
    pub findings: Vec<ProbeFinding>,
    pub verdicts: Vec<ProbeVerdict>,
}

/// One end of the control connection.
#[derive(Debug)]
pub struct Channel(pub UnixStream);

impl Channel {
    /// Sends the descriptors that begin a connection. The proxy gets the sockets for HTTP and HTTPS.
    pub async fn send_descriptors(&self, descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
        let send = || {
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_MAX))];
            let mut rights = SendAncillaryBuffer::new(&mut space);
            if !rights.push(SendAncillaryMessage::ScmRights(descriptors)) {
                return Err(io::Error::other(format!(
                    "{} descriptors are too many",
                    descriptors.len()
                )));
            }
            Ok(sendmsg(&self.0, &[IoSlice::new(&[0])], &mut rights, SendFlags::NOSIGNAL).map(drop)?)
        };
        self.0.async_io(Interest::WRITABLE, send).await
    }

    /// Sends a request and waits for its reply. The reply notes whether the proxy asked for a sample meanwhile.
    pub async fn call(&mut self, request: &ProxyRequest) -> io::Result<Reply> {
        self.send(request).await?;
        let mut is_urgent = false;
        while self.next_tag().await? == URGENT {
            is_urgent = true;
        }
        Ok(Reply {
            is_urgent,
            ..self.receive().await?
        })
    }

    /// Reads the next tag, and is safe to cancel. Outside a call, the only tag that the daemon gets asks for a sample.
    pub async fn next_tag(&mut self) -> io::Result<u8> {
        self.0.read_u8().await
    }

    pub(crate) async fn send_urgent(&mut self) -> io::Result<()> {
        self.0.write_u8(URGENT).await
    }

    pub async fn receive_descriptors(&self) -> io::Result<Vec<OwnedFd>> {
        let receive = || {
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_MAX))];
            let mut rights = RecvAncillaryBuffer::new(&mut space);
            recvmsg(
                &self.0,
                &mut [IoSliceMut::new(&mut [0])],
                &mut rights,
                RecvFlags::CMSG_CLOEXEC,
            )?;
            match rights.drain().next() {
                Some(RecvAncillaryMessage::ScmRights(descriptors)) => Ok(descriptors.collect()),
                _ => Ok(Vec::new()),
            }
        };
        self.0.async_io(Interest::READABLE, receive).await
    }

    pub async fn send(&mut self, message: &impl Serialize) -> io::Result<()> {
        let bytes = codec::encode(message).map_err(io::Error::other)?;
        let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
        self.0
            .write_all(&[&[MESSAGE][..], &length.to_be_bytes(), &bytes].concat())
            .await
    }

    /// Reads a message after its tag.
    pub async fn receive<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let length = self.0.read_u32().await?;
        if length > MESSAGE_BYTES_MAX {
            return Err(io::Error::other(format!("a message of {length} bytes is too large")));
        }
        let mut bytes = vec![0; length as usize];
        self.0.read_exact(&mut bytes).await?;
        codec::decode(&bytes).map_err(io::Error::other)
    }
}
