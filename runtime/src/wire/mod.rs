//! The protocol between the client and the keeper, and its framing on their Unix socket. Both ends check the version,
//! length and descriptor count of every message before parsing its body.

mod frame;
pub(crate) mod fuzz;
mod message;
mod socket;

pub(crate) use frame::{Decoder, Frame, FrameError, Kind};
pub(crate) use message::{KeeperRequest, PROTOCOL_VERSION, Response, StoredFd, StoredFdKind, Streams, Welcome};
pub(crate) use socket::{listener_pid, receive, send, send_all};

#[cfg(test)]
mod formats;
