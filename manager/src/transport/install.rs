//! Sends snapshots to one peer. Each is one chunked `Install` call on its own connection, so it does not delay
//! heartbeats.

use bytes::Bytes;
use shoal_manager_core::{Member, SnapshotOutcome};
use shoal_proto::grpc::SnapshotChunk;
use shoal_proto::grpc::raft_client::RaftClient;
use shoal_spawn::spawn_blocking;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::{Certificates, OutgoingSnapshot, PeerEvent};
use crate::limits::{SNAPSHOT_CHUNK_BYTES, SNAPSHOT_TIMEOUT};
use crate::tls::ManagerConnector;

/// Sends the snapshots that are queued for one peer.
pub(super) struct InstallJob {
    pub(super) member: Member,
    pub(super) connector: ManagerConnector,
    pub(super) certificates: Certificates,
    pub(super) snapshots: mpsc::Receiver<OutgoingSnapshot>,
    pub(super) events: mpsc::Sender<PeerEvent>,
}

impl InstallJob {
    pub(super) async fn run(mut self) {
        while let Some(snapshot) = self.snapshots.recv().await {
            let index = snapshot.store.index();
            let outcome = match timeout(SNAPSHOT_TIMEOUT, self.install(snapshot)).await {
                Ok(Ok(())) => SnapshotOutcome::Delivered,
                Ok(Err(error)) => {
                    let error = &*error as &dyn std::error::Error;
                    tracing::warn!(peer = ?self.member, index, error, "failed to send a snapshot");
                    SnapshotOutcome::Failed
                }
                Err(_) => {
                    tracing::warn!(peer = ?self.member, index, "timed out sending a snapshot");
                    SnapshotOutcome::Failed
                }
            };
            // Fails only if the driver has exited, which also stops this actor.
            let _ = self
                .events
                .send(PeerEvent::SnapshotSent {
                    to: self.member.raft_id,
                    outcome,
                })
                .await;
        }
    }

    async fn install(&self, snapshot: OutgoingSnapshot) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        let OutgoingSnapshot { message, store } = snapshot;
        // Encoding takes seconds for a large swarm, so use a blocking thread.
        let data = spawn_blocking(move || store.encode()).await??;
        let expected_peer = self.certificates.expected_peer(self.member.node);
        let channel = self
            .connector
            .connect_member(&self.member.address, expected_peer)
            .await?;
        RaftClient::new(channel)
            .install(tokio_stream::iter(chunks(message, data.into())))
            .await?;
        Ok(())
    }
}

/// Splits a snapshot into chunks. The first chunk carries the Raft message.
fn chunks(message: Bytes, data: Bytes) -> impl Iterator<Item = SnapshotChunk> + Send + 'static {
    let count = data.len().div_ceil(SNAPSHOT_CHUNK_BYTES).max(1);
    (0..count).map(move |index| {
        let from = index * SNAPSHOT_CHUNK_BYTES;
        let to = (from + SNAPSHOT_CHUNK_BYTES).min(data.len());
        let message = if index == 0 { message.clone() } else { Bytes::new() };
        SnapshotChunk {
            message,
            data: data.slice(from..to),
            last: index + 1 == count,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_into_chunks() {
        for (length, expected) in [(0, 1), (1, 1), (SNAPSHOT_CHUNK_BYTES, 1), (SNAPSHOT_CHUNK_BYTES + 1, 2)] {
            let data = Bytes::from(vec![3; length]);
            let all: Vec<_> = chunks(Bytes::from_static(b"m"), data).collect();
            assert_eq!(all.len(), expected);
            assert_eq!(all.iter().map(|chunk| chunk.data.len()).sum::<usize>(), length);
            assert_eq!(all.iter().filter(|chunk| chunk.last).count(), 1);
            assert!(all.last().unwrap().last);
            assert!(
                all.iter()
                    .enumerate()
                    .all(|(index, chunk)| chunk.message.is_empty() == (index > 0))
            );
        }
    }
}
