//! The actor for one peer. It keeps one `Deliver` call open and reconnects with backoff.

use std::time::Duration;

use bytes::Bytes;
use shoal_manager_core::Member;
use shoal_proto::grpc::raft_client::RaftClient;
use shoal_proto::grpc::{RaftBatch, RaftMember};
use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_stream::wrappers::ReceiverStream;

use super::{Certificates, PeerEvent};
use crate::grpc::REMOVED;
use crate::limits::{BATCH_BYTES, BATCHES_IN_FLIGHT, RECONNECT_BACKOFF};
use crate::tls::ManagerConnector;

/// Sends queued messages to one peer for as long as it is a member.
pub(super) struct Peer {
    pub(super) member: Member,
    /// This manager.
    pub(super) own: Member,
    pub(super) connector: ManagerConnector,
    pub(super) certificates: Certificates,
    pub(super) messages: mpsc::Receiver<Bytes>,
    pub(super) events: mpsc::Sender<PeerEvent>,
}

impl Peer {
    pub(super) async fn run(mut self) {
        let mut delays = RECONNECT_BACKOFF.start();
        loop {
            let expected = self.certificates.expected_peer(self.member.node);
            match self.connector.connect_member(&self.member.address, expected).await {
                Ok(channel) => {
                    delays.reset();
                    self.report(PeerEvent::Reachable(self.member.raft_id)).await;
                    self.deliver(RaftClient::new(channel)).await;
                }
                Err(error) => {
                    let error = &error as &dyn std::error::Error;
                    tracing::debug!(peer = ?self.member, error, "failed to reach a manager");
                }
            }
            if self.messages.is_closed() {
                return;
            }
            // Queued messages will be stale by the time the peer is back.
            while self.messages.try_recv().is_ok() {}
            self.report(PeerEvent::Unreachable(self.member.raft_id)).await;
            sleep(jittered(delays.advance())).await;
        }
    }

    /// Sends until the call breaks or the queue is closed.
    async fn deliver(&mut self, mut client: RaftClient<tonic::transport::Channel>) {
        let (batches, stream) = mpsc::channel(BATCHES_IN_FLIGHT);
        let call = client.deliver(ReceiverStream::new(stream));
        let sender = RaftMember {
            raft_id: self.own.raft_id,
            node_id: self.own.node.to_string(),
            address: self.own.address.clone(),
        };
        let pump = async {
            let greeting = RaftBatch {
                messages: Vec::new(),
                sender: Some(sender),
            };
            if batches.send(greeting).await.is_err() {
                return;
            }
            while let Some(batch) = next_batch(&mut self.messages).await {
                if batches.send(batch).await.is_err() {
                    return;
                }
            }
        };
        let broken = tokio::select! {
            result = call => result.err(),
            () = pump => None,
        };
        if let Some(status) = broken {
            if status.metadata().contains_key(REMOVED) {
                self.report(PeerEvent::Removed).await;
            }
            tracing::debug!(peer = ?self.member, %status, "lost the connection to a manager");
        }
    }

    async fn report(&self, event: PeerEvent) {
        // Fails only if the driver has exited, which also stops this actor.
        let _ = self.events.send(event).await;
    }
}

/// Batches queued messages into one frame, up to a size limit.
async fn next_batch(queue: &mut mpsc::Receiver<Bytes>) -> Option<RaftBatch> {
    let first = queue.recv().await?;
    let mut bytes = first.len();
    let mut messages = vec![first];
    while bytes < BATCH_BYTES
        && let Ok(message) = queue.try_recv()
    {
        bytes += message.len();
        messages.push(message);
    }
    Some(RaftBatch { messages, sender: None })
}

/// Returns between half and all of `pause`, so that the managers do not all reconnect to a returning peer at once.
fn jittered(pause: Duration) -> Duration {
    pause.mul_f64(rand::random_range(0.5..=1.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn batches_what_is_queued() {
        let (sender, mut queue) = mpsc::channel(10);
        for length in [10, BATCH_BYTES, 20] {
            sender.try_send(Bytes::from(vec![0; length])).unwrap();
        }
        drop(sender);
        let lengths = |batch: RaftBatch| batch.messages.iter().map(Bytes::len).collect::<Vec<_>>();
        assert_eq!(next_batch(&mut queue).await.map(lengths), Some(vec![10, BATCH_BYTES]));
        assert_eq!(next_batch(&mut queue).await.map(lengths), Some(vec![20]));
        assert_eq!(next_batch(&mut queue).await.map(lengths), None);
    }
}
