//! Sends a manager's new audit entries to the other managers, over the peer service `audit`.
//!
//! Each batch is sent once, just after its requests, and a manager that is unreachable at that time never gets it. The
//! copies can therefore be incomplete, which is why `shoal audit` reports every node whose own log it cannot read.

use std::error::Error;
use std::sync::{Arc, Mutex, PoisonError};

use futures_util::future::join_all;
use shoal_peer::{Caller, Handler, Peers, Stream};
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{Node, NodeState};
use tokio::time::timeout;

use super::audit::Audit;
use crate::audit::{AuditFiles, EntryCopy};
use crate::limits::{AUDIT_COPY_PAUSE, AUDIT_COPY_TIMEOUT};

const SERVICE: &str = "audit";

type Failure = Box<dyn Error + Send + Sync>;

/// Sends this manager's entries and stores those of the others, until cancelled.
pub(super) async fn copy_audit_entries(audit: &Audit) {
    let peers = &audit.nodes.peers;
    let files = Arc::clone(&audit.files);
    peers.serve(SERVICE, Arc::new(Receiver { files }));
    let mut unsent = audit.unsent.subscribe();
    while unsent.wait_for(|unsent| !unsent.is_empty()).await.is_ok() {
        let batch = audit.unsent.send_replace(Vec::new());
        let Some(manager) = audit.nodes.swarm.view().manager.clone() else {
            continue;
        };
        let Some(tables) = manager.tables().await else { continue };
        let mut sends = Vec::new();
        for node in tables.managers() {
            // A manager before format version 12 does not serve `audit`.
            let can_receive =
                node.status.state != NodeState::Down && node.description.format_version >= FormatVersion::V12;
            if node.id != manager.node() && can_receive {
                sends.push(send(peers, node, &batch));
            }
        }
        join_all(sends).await;
        tokio::time::sleep(AUDIT_COPY_PAUSE).await;
    }
}

async fn send(peers: &Peers, node: &Node, batch: &[EntryCopy]) {
    let exchange = async {
        let address = node
            .description
            .peer_address
            .as_deref()
            .ok_or("it does not listen for other nodes")?;
        let mut stream = peers.connect(node.id, address, SERVICE).await?;
        stream.send(batch).await?;
        let stored: Result<(), String> = stream.receive().await?;
        stored.map_err(Failure::from)
    };
    let result = timeout(AUDIT_COPY_TIMEOUT, exchange)
        .await
        .unwrap_or_else(|late| Err(late.into()));
    if let Err(error) = result {
        tracing::warn!(node = %node.id, %error, "failed to copy audit entries to another manager");
    }
}

/// Stores the batches that other managers send.
struct Receiver {
    files: Arc<Mutex<AuditFiles>>,
}

impl Receiver {
    async fn store(&self, caller: &Caller, stream: &mut Stream) -> Result<(), Failure> {
        caller.require_manager().await?;
        let batch: Vec<EntryCopy> = timeout(AUDIT_COPY_TIMEOUT, stream.receive()).await??;
        let mut files = self.files.lock().unwrap_or_else(PoisonError::into_inner);
        for copy in &batch {
            files.append_copy(copy)?;
        }
        Ok(())
    }
}

#[shoal_boxed_async::boxed_async]
impl Handler for Receiver {
    async fn handle(&self, caller: Caller, mut stream: Stream) {
        let stored = self
            .store(&caller, &mut stream)
            .await
            .map_err(|error| error.to_string());
        let _caller_gone = stream.send(&stored).await;
    }
}
