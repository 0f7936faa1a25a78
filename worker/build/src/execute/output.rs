//! Relays the output of a `RUN` step to the client.
//!
//! The output is read as fast as it comes. If the client falls too far behind, the oldest part is dropped, because the
//! last lines say why a step failed.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use shoal_engine::{OUTPUT_DROPPED, OutputStream};
use tokio::sync::mpsc;

use super::job::Client;
use crate::events::{Event, Step};
use crate::limits::{OUTPUT_BACKLOG_BYTES_MAX, OUTPUT_CHUNK_OVERHEAD_BYTES};

type Chunk = (OutputStream, Bytes);

/// Returns when the output has ended and the client has received it.
pub(super) async fn relay(client: &Client, step: &Arc<Step>, mut output: mpsc::Receiver<Chunk>) {
    let mut backlog = Backlog::default();
    loop {
        let next = match backlog.pop() {
            None => output.recv().await,
            queued => queued,
        };
        let Some((stream, data)) = next else { return };
        let mut send = pin!(client.send(Event::Output { step: Arc::clone(step), stream, data }));
        loop {
            tokio::select! {
                biased;
                () = &mut send => break,
                Some(chunk) = output.recv() => backlog.push(chunk),
            }
        }
    }
}

#[derive(Default)]
struct Backlog {
    chunks: VecDeque<Chunk>,
    bytes: usize,
    has_dropped: bool,
}

impl Backlog {
    fn push(&mut self, chunk: Chunk) {
        self.bytes += chunk.1.len() + OUTPUT_CHUNK_OVERHEAD_BYTES;
        self.chunks.push_back(chunk);
        while self.bytes > OUTPUT_BACKLOG_BYTES_MAX {
            self.remove_oldest();
            self.has_dropped = true;
        }
    }

    /// Returns the oldest chunk, or first a notice if any were dropped before it.
    fn pop(&mut self) -> Option<Chunk> {
        if std::mem::take(&mut self.has_dropped) {
            return Some((OutputStream::Stderr, Bytes::from_static(OUTPUT_DROPPED)));
        }
        self.remove_oldest()
    }

    fn remove_oldest(&mut self) -> Option<Chunk> {
        self.chunks.pop_front().inspect(|(_, data)| self.bytes -= data.len() + OUTPUT_CHUNK_OVERHEAD_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_backlog_keeps_the_end_and_reports_the_gap() {
        let (mut backlog, half) = (Backlog::default(), Bytes::from(vec![b'x'; OUTPUT_BACKLOG_BYTES_MAX / 2]));
        for data in [Bytes::from("first"), half.clone(), half.clone(), Bytes::from("last")] {
            backlog.push((OutputStream::Stdout, data));
        }
        let sent: Vec<Bytes> = std::iter::from_fn(|| backlog.pop()).map(|(_, data)| data).collect();
        assert!(sent == [Bytes::from_static(OUTPUT_DROPPED), half, Bytes::from("last")]);
        assert_eq!(backlog.bytes, 0);
    }
}
