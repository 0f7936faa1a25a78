//! API backend for the audit log.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use async_trait::async_trait;
use shoal_api::types::{AuditEntry, AuditLog};
use shoal_api::{ApiError, AuditBackend, AuditQuery, Caller};
use shoal_proto::format::FormatVersion;
use shoal_proto::model::Node;

use super::control_of;
use super::remote::NodeQueries;
use crate::audit::{AuditFiles, merge, search};
use crate::convert;
use crate::limits::{NODE_AUDIT_TIMEOUT, NODES_ASKED_AT_ONCE};
use crate::swarm::now;

#[derive(Debug, Clone)]
pub(super) struct Audit {
    pub(super) nodes: NodeQueries,
    pub(super) files: Arc<Mutex<AuditFiles>>,
}

impl Audit {
    fn files(&self) -> MutexGuard<'_, AuditFiles> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[async_trait]
impl AuditBackend for Audit {
    async fn pace(&self, caller: &Caller) -> Result<(), ApiError> {
        if caller.is_admin() {
            return Ok(());
        }
        let wait = self.files().turn(caller, Instant::now());
        let wait = wait.ok_or_else(|| {
            ApiError::unavailable("too many changes, sign-ins or refused requests: try again in a few seconds")
        })?;
        if !wait.is_zero() {
            tokio::time::sleep(wait).await;
        }
        Ok(())
    }

    fn check_writable(&self) -> Result<(), ApiError> {
        self.files().failure.as_ref().map_or(Ok(()), |error| {
            Err(ApiError::unavailable(format!(
                "this manager failed to write its audit log ({error}): try again, or use another manager"
            )))
        })
    }

    fn record(&self, caller: &Caller, entry: AuditEntry) {
        let node = nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned();
        let user = if entry.user.is_empty() { caller.name.clone() } else { entry.user };
        self.files().append(
            caller,
            AuditEntry { time: convert::timestamp(now()), node, user, address: caller.address.clone(), ..entry },
        );
    }

    async fn node_entries(&self, query: AuditQuery) -> Result<AuditLog, ApiError> {
        let histories = self.files().histories().map_err(|error| ApiError::from_source(&error))?;
        tokio::task::spawn_blocking(move || search(histories, &query))
            .await
            .map_err(|error| ApiError::from_source(&error))
    }

    async fn swarm_entries(&self, query: AuditQuery, encoded: &str) -> Result<AuditLog, ApiError> {
        let Ok(control) = control_of(&self.nodes.swarm) else {
            let note =
                self.nodes.swarm.view().node.map(|_| "this node shows only its own entries: ask a manager".to_owned());
            return Ok(AuditLog { errors: Vec::from_iter(note), ..self.node_entries(query).await? });
        };
        let nodes: Vec<Node> = control.tables().await?.nodes().map(|node| Node::clone(node)).collect();
        let mut log = AuditLog::default();
        // In groups, which bounds the memory.
        for group in nodes.chunks(NODES_ASKED_AT_ONCE) {
            for (node, result) in self
                .nodes
                .ask(
                    group.to_vec(),
                    |_| format!("/shoal/node/audit?{encoded}"),
                    |_| self.node_entries(query.clone()),
                    NODE_AUDIT_TIMEOUT,
                )
                .await
            {
                let name = node.description.hostname;
                match result {
                    Ok(own) => {
                        log.truncated |= own.truncated;
                        merge(
                            &mut log,
                            own.entries.into_iter().map(|entry| AuditEntry { node: name.clone(), ..entry }),
                            query.limit,
                        );
                    }
                    Err(_) if node.description.format_version < FormatVersion::V10 => {
                        log.errors.push(format!("node {name} keeps no audit log: upgrade it"))
                    }
                    Err(error) => log.errors.push(error),
                }
            }
        }
        Ok(log)
    }
}
