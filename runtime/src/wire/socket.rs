//! Sends and receives bytes on a stream socket, with descriptors as ancillary data (SCM_RIGHTS).

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
};

use crate::limits::MESSAGE_DESCRIPTORS_MAX;
use crate::sys::peer_pid;

/// The result of one read.
#[derive(Debug)]
pub(crate) struct Received {
    /// Number of bytes read into the buffer; 0 means EOF.
    pub(crate) bytes: usize,
    /// The descriptors received with the bytes, marked close-on-exec.
    pub(crate) descriptors: Vec<OwnedFd>,
}

/// Reads available bytes and descriptors.
///
/// # Errors
/// Fails with `WouldBlock` if a non-blocking socket has no data, or as recvmsg(2) does.
pub(crate) fn receive(socket: impl AsFd, buffer: &mut [u8]) -> io::Result<Received> {
    // The kernel closes descriptors that do not fit, so leave room for those of several messages.
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MESSAGE_DESCRIPTORS_MAX * 16))];
    let mut ancillary = RecvAncillaryBuffer::new(&mut space);
    let message = rustix::io::retry_on_intr(|| {
        let mut slices = [IoSliceMut::new(buffer)];
        rustix::net::recvmsg(&socket, &mut slices, &mut ancillary, RecvFlags::CMSG_CLOEXEC)
    })?;
    let mut descriptors = Vec::new();
    for item in ancillary.drain() {
        if let RecvAncillaryMessage::ScmRights(rights) = item {
            descriptors.extend(rights);
        }
    }
    Ok(Received {
        bytes: message.bytes,
        descriptors,
    })
}

/// Sends as many bytes as the socket accepts and returns their number. The descriptors are sent with the first byte.
///
/// # Errors
/// Fails with `WouldBlock` if a non-blocking socket is full, or as sendmsg(2) does.
pub(crate) fn send(socket: impl AsFd, bytes: &[u8], descriptors: &[BorrowedFd<'_>]) -> io::Result<usize> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MESSAGE_DESCRIPTORS_MAX))];
    let mut ancillary = SendAncillaryBuffer::new(&mut space);
    if !descriptors.is_empty() && !ancillary.push(SendAncillaryMessage::ScmRights(descriptors)) {
        return Err(io::Error::from(io::ErrorKind::InvalidInput));
    }
    let sent = rustix::io::retry_on_intr(|| {
        rustix::net::sendmsg(&socket, &[IoSlice::new(bytes)], &mut ancillary, SendFlags::NOSIGNAL)
    })?;
    Ok(sent)
}

/// Sends all bytes over a blocking socket.
pub(crate) fn send_all(socket: impl AsFd, bytes: &[u8], descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
    let mut sent = send(&socket, bytes, descriptors)?;
    while sent < bytes.len() {
        sent += send(&socket, &bytes[sent..], &[])?;
    }
    Ok(())
}

/// Returns the process that listens on a socket, or `None` if there is none in this PID namespace.
pub(crate) fn listener_pid(socket: &Path) -> Option<u32> {
    let connection = UnixStream::connect(socket).ok()?;
    peer_pid(&connection).ok().filter(|pid| *pid != 0)
}
