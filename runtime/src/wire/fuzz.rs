//! Gives the fuzz target in `tests/fuzz` access to the decoder and the messages, without a socket.

use std::os::fd::OwnedFd;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Decoder, Frame, KeeperRequest, Kind, Response, StoredFd};
use crate::state::Event;

/// Decodes a stream that arrives in `pieces`, up to its first malformed frame. Returns each frame with its message
/// parsed and encoded again, or `None` in place of a frame whose body is not a message.
pub fn reencode_frames<'a>(
    pieces: impl Iterator<Item = &'a [u8]>,
    mut descriptors: Vec<OwnedFd>,
) -> Vec<Option<Vec<u8>>> {
    let mut decoder = Decoder::default();
    let mut frames = Vec::new();
    for piece in pieces {
        if decoder.push(piece, std::mem::take(&mut descriptors)).is_err() {
            break;
        }
        loop {
            match decoder.next() {
                Ok(Some(frame)) => frames.push(reencode(frame)),
                Ok(None) => break,
                Err(_) => return frames,
            }
        }
    }
    frames
}

fn reencode(frame: Frame) -> Option<Vec<u8>> {
    let body = match frame.kind {
        Kind::Request => reencode_body::<KeeperRequest>(&frame.body),
        Kind::Response => reencode_body::<Response>(&frame.body),
        Kind::Event => reencode_body::<Event>(&frame.body),
        Kind::StoredFd => reencode_body::<StoredFd>(&frame.body),
    }?;
    Frame { body, ..frame }.encode().ok()
}

fn reencode_body<T: Serialize + DeserializeOwned>(body: &[u8]) -> Option<Vec<u8>> {
    serde_json::to_vec(&serde_json::from_slice::<T>(body).ok()?).ok()
}
