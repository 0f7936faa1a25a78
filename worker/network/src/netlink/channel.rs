//! A netlink socket that batches requests into datagrams and matches each error to its request.
//!
//! It is synchronous: the kernel replies before `send` returns. `route` and `nftables` build the messages. Invariant: a
//! call consumes all of its replies, or later calls skip them by sequence number.

use std::convert::Infallible;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use netlink_packet_core::{
    NLM_F_ACK, NLM_F_DUMP, NLM_F_REQUEST, NetlinkDeserializable, NetlinkHeader, NetlinkMessage, NetlinkPayload,
    NetlinkSerializable,
};
use netlink_sys::{Socket, SocketAddr};
use nix::libc::{MSG_PEEK, MSG_TRUNC};
use nix::sched::{CloneFlags, setns};
use nix::sys::socket::{setsockopt, sockopt};
use nix::sys::time::TimeVal;

use super::namespace::on_temporary_thread;
use crate::limits::{RECEIVE_BUFFER, REPLY_TIMEOUT_SECONDS, REQUESTS_PER_DATAGRAM, SEND_BUFFER};

/// A netlink socket, tied to the namespace in which it was opened.
#[derive(Debug)]
pub(crate) struct Channel {
    socket: Socket,
    sequence: u32,
}

/// A message and the errors to ignore for it.
#[derive(Debug)]
pub(crate) struct NetlinkRequest<M> {
    pub(crate) message: M,
    /// Netlink flags besides REQUEST and ACK.
    pub(crate) flags: u16,
    /// Error codes that mean the change is already in effect.
    pub(crate) tolerated: &'static [i32],
}

/// The first request that the kernel rejected.
#[derive(Debug)]
pub(crate) struct Rejection {
    /// The request's index, or `None` if the whole batch failed.
    pub(crate) position: Option<usize>,
    pub(crate) error: io::Error,
}

/// A message's bytes after the netlink header.
struct Unparsed(Vec<u8>);

impl NetlinkDeserializable for Unparsed {
    type Error = Infallible;

    fn deserialize(_: &NetlinkHeader, payload: &[u8]) -> Result<Self, Infallible> {
        Ok(Self(payload.to_vec()))
    }
}

impl From<io::Error> for Rejection {
    fn from(error: io::Error) -> Self {
        Self { position: None, error }
    }
}

impl Channel {
    /// Opens a socket of a netlink protocol in the calling thread's network namespace.
    pub(crate) fn open(protocol: isize) -> io::Result<Self> {
        let mut socket = Socket::new(protocol)?;
        socket.bind_auto()?;
        socket.connect(&SocketAddr::new(0, 0))?;
        socket.set_cap_ack(true)?;
        setsockopt(&socket.as_fd(), sockopt::SndBufForce, &SEND_BUFFER)?;
        setsockopt(
            &socket.as_fd(),
            sockopt::ReceiveTimeout,
            &TimeVal::new(REPLY_TIMEOUT_SECONDS, 0),
        )?;
        Ok(Self { socket, sequence: 0 })
    }

    /// Opens a socket in the namespace mounted at `namespace`.
    pub(crate) fn open_inside(namespace: &Path, protocol: isize) -> io::Result<Self> {
        on_temporary_thread(|| {
            setns(File::open(namespace)?, CloneFlags::CLONE_NEWNET)?;
            Self::open(protocol)
        })
    }

    /// Sends requests in batches and waits for the kernel to process them. The kernel still attempts the requests that
    /// follow a rejected one in the same datagram.
    pub(crate) fn perform<M>(&mut self, requests: Vec<NetlinkRequest<M>>) -> Result<(), Rejection>
    where
        M: NetlinkSerializable + NetlinkDeserializable,
    {
        let mut earlier_requests = 0;
        let mut requests = requests.into_iter().peekable();
        while requests.peek().is_some() {
            let datagram: Vec<NetlinkRequest<M>> = requests.by_ref().take(REQUESTS_PER_DATAGRAM).collect();
            let count = datagram.len();
            self.perform_datagram(datagram, earlier_requests)?;
            earlier_requests += count;
        }
        Ok(())
    }

    /// Sends one datagram. `earlier_requests` is the number of requests in earlier datagrams, so that a rejection has
    /// its position among all requests.
    fn perform_datagram<M>(
        &mut self,
        requests: Vec<NetlinkRequest<M>>,
        earlier_requests: usize,
    ) -> Result<(), Rejection>
    where
        M: NetlinkSerializable + NetlinkDeserializable,
    {
        let first = self.sequence.wrapping_add(1);
        let count = requests.len();
        let tolerated: Vec<&[i32]> = requests.iter().map(|request| request.tolerated).collect();
        let mut buffer = Vec::new();
        for (position, request) in requests.into_iter().enumerate() {
            // The kernel reports errors unasked, so only the last request needs an ACK, which marks the end.
            let ack = if position + 1 == count { NLM_F_ACK } else { 0 };
            self.append(
                &mut buffer,
                NetlinkPayload::InnerMessage(request.message),
                request.flags | ack,
            );
        }
        self.socket.send(&buffer, 0)?;
        let mut rejection = None;
        self.read_acks(first, |position, error| {
            if let Some(error) = error {
                let is_tolerated = error
                    .raw_os_error()
                    .is_some_and(|code| tolerated[position].contains(&code));
                if !is_tolerated && rejection.is_none() {
                    rejection = Some(Rejection {
                        position: Some(earlier_requests + position),
                        error,
                    });
                }
            }
            position + 1 == count
        })?;
        rejection.map_or(Ok(()), Err)
    }

    /// Sends an atomic batch of messages, each with its flags. The first and last must be the begin and end markers.
    pub(crate) fn transact<M>(&mut self, messages: Vec<(M, u16)>) -> Result<(), Rejection>
    where
        M: NetlinkSerializable + NetlinkDeserializable,
    {
        let first = self.sequence.wrapping_add(1);
        let count = messages.len();
        let mut buffer = Vec::new();
        for (position, (message, flags)) in messages.into_iter().enumerate() {
            // The end marker is never acknowledged, so request an ACK for the message before it.
            let ack = if position + 2 == count { NLM_F_ACK } else { 0 };
            self.append(&mut buffer, NetlinkPayload::InnerMessage(message), flags | ack);
        }
        self.socket.send(&buffer, 0)?;
        let mut rejection = None;
        self.read_acks(first, |position, error| {
            if let Some(error) = error
                && rejection.is_none()
            {
                rejection = Some(Rejection {
                    // Positions do not count the begin marker, whose own error gives `None`.
                    position: position.checked_sub(1),
                    error,
                });
            }
            // An error for the begin marker rejects the whole batch and is the only reply.
            position + 2 == count || position == 0
        })?;
        rejection.map_or(Ok(()), Err)
    }

    /// Requests all objects of a kind.
    pub(crate) fn dump<M>(&mut self, message: M) -> io::Result<Vec<M>>
    where
        M: NetlinkSerializable + NetlinkDeserializable,
    {
        self.query(message, NLM_F_DUMP)
    }

    /// Requests all objects of a kind, and returns each reply's bytes after the netlink header.
    pub(crate) fn dump_unparsed(&mut self, message: impl NetlinkSerializable) -> io::Result<Vec<Vec<u8>>> {
        Ok(self
            .query(message, NLM_F_DUMP)?
            .into_iter()
            .map(|Unparsed(payload)| payload)
            .collect())
    }

    /// Requests one object.
    pub(crate) fn get<M>(&mut self, message: M) -> io::Result<Vec<M>>
    where
        M: NetlinkSerializable + NetlinkDeserializable,
    {
        self.query(message, NLM_F_ACK)
    }

    fn query<M: NetlinkDeserializable>(&mut self, message: impl NetlinkSerializable, flags: u16) -> io::Result<Vec<M>> {
        let mut buffer = Vec::new();
        let sequence = self.append(&mut buffer, NetlinkPayload::InnerMessage(message), flags);
        self.socket.send(&buffer, 0)?;
        let mut found = Vec::new();
        loop {
            // The kernel fills the datagrams of a dump up to the size of the largest buffer that it has been offered.
            let mut datagram = Vec::with_capacity(RECEIVE_BUFFER);
            // Peek at the datagram's length first, in case it is larger still.
            let length = self.socket.recv(&mut datagram, MSG_PEEK | MSG_TRUNC)?;
            datagram.clear();
            datagram.reserve(length);
            self.socket.recv(&mut datagram, 0)?;
            for message in messages::<M>(&datagram) {
                let message = message?;
                if message.header.sequence_number != sequence {
                    continue;
                }
                match message.payload {
                    NetlinkPayload::InnerMessage(inner) => found.push(inner),
                    NetlinkPayload::Done(_) => return Ok(found),
                    NetlinkPayload::Error(error) if error.code.is_none() => return Ok(found),
                    NetlinkPayload::Error(error) => return Err(error.to_io()),
                    _ => {}
                }
            }
        }
    }

    /// Reads ACKs and errors, starting at sequence number `first`, until `finished` returns true. `finished` gets the
    /// position of the request in its datagram, and the error unless the reply is an ACK.
    fn read_acks(&self, first: u32, mut finished: impl FnMut(usize, Option<io::Error>) -> bool) -> io::Result<()> {
        loop {
            let (datagram, _) = self.socket.recv_from_full()?;
            for (sequence, code) in error_codes(&datagram) {
                let position = sequence.wrapping_sub(first) as usize;
                // Skip replies that an earlier call left unread. Their positions wrap around to large numbers.
                if position > self.sequence.wrapping_sub(first) as usize {
                    continue;
                }
                let error = (code != 0).then(|| io::Error::from_raw_os_error(-code));
                if finished(position, error) {
                    return Ok(());
                }
            }
        }
    }

    /// Encodes a request at the end of `buffer`, and returns its sequence number.
    fn append<M: NetlinkSerializable>(&mut self, buffer: &mut Vec<u8>, payload: NetlinkPayload<M>, flags: u16) -> u32 {
        self.sequence = self.sequence.wrapping_add(1);
        let mut message = NetlinkMessage::new(Default::default(), payload);
        message.header.flags = NLM_F_REQUEST | flags;
        message.header.sequence_number = self.sequence;
        message.finalize();
        let start = buffer.len();
        buffer.resize(start + aligned(message.buffer_len()), 0);
        message.serialize(&mut buffer[start..start + message.buffer_len()]);
        self.sequence
    }
}

/// Parses the messages in a datagram.
fn messages<M: NetlinkDeserializable>(datagram: &[u8]) -> impl Iterator<Item = io::Result<NetlinkMessage<M>>> {
    frames(datagram).map(|frame| {
        NetlinkMessage::deserialize(frame)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error.to_string()))
    })
}

/// Returns the sequence number and code of each ACK or error in a datagram.
fn error_codes(datagram: &[u8]) -> impl Iterator<Item = (u32, i32)> {
    const KIND_ERROR: u16 = 2;
    frames(datagram).filter_map(|frame| {
        // The type and the sequence number are in `struct nlmsghdr`. The error code follows that header.
        let kind = u16::from_ne_bytes(bytes_at(frame, 4)?);
        let sequence = u32::from_ne_bytes(bytes_at(frame, 8)?);
        let code = i32::from_ne_bytes(bytes_at(frame, 16)?);
        (kind == KIND_ERROR).then_some((sequence, code))
    })
}

/// Splits a datagram into messages by their length fields.
fn frames(datagram: &[u8]) -> impl Iterator<Item = &[u8]> {
    const HEADER: usize = 16;
    let mut rest = datagram;
    std::iter::from_fn(move || {
        let length = u32::from_ne_bytes(bytes_at(rest, 0)?) as usize;
        let frame = rest.get(..length).filter(|frame| frame.len() >= HEADER)?;
        rest = rest.get(aligned(length)..).unwrap_or_default();
        Some(frame)
    })
}

fn bytes_at<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

fn aligned(length: usize) -> usize {
    length.next_multiple_of(4)
}
