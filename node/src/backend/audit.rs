//! API backend for the audit log. Each node has its own log, and managers also keep copies of each other's entries.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use shoal_api::types::{AuditEntry, AuditLog, AuditResult};
use shoal_api::{ApiError, AuditBackend, AuditQuery, Caller};
use shoal_boxed_async::boxed_async;
use shoal_proto::format::FormatVersion;
use shoal_proto::model::Node;
use shoal_spawn::spawn_blocking;
use tokio::sync::watch;

use super::remote::NodeQueries;
use crate::audit::{AuditFiles, EntryCopy, merge, search};
use crate::convert;
use crate::limits::{AUDIT_COPIES_QUEUED_MAX, NODE_AUDIT_TIMEOUT, NODES_ASKED_AT_ONCE, REMOVED_NODES_NAMED};
use crate::swarm::now;

/// Writes this node's audit log, and reads those of all nodes.
pub(super) struct Audit {
    pub(super) nodes: NodeQueries,
    pub(super) files: Arc<Mutex<AuditFiles>>,
    /// The entries that have yet to be sent to the other managers.
    pub(super) unsent: watch::Sender<Vec<EntryCopy>>,
}

impl Audit {
    pub(super) fn new(nodes: NodeQueries, data_root: &Path) -> Self {
        let files = Arc::new(Mutex::new(AuditFiles::new(data_root.join("audit"))));
        Self {
            nodes,
            files,
            unsent: watch::Sender::default(),
        }
    }

    fn files(&self) -> MutexGuard<'_, AuditFiles> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Merges the logs of the nodes. `encoded` is the query as a query string.
    async fn collect(&self, nodes: &[Node], query: &AuditQuery, encoded: &str) -> AuditLog {
        // Only a manager is trusted to report the entries of other nodes, so only managers are asked for their copies.
        let is_manager = |id| nodes.iter().any(|node| node.id == id && node.manager.is_some());
        let path = |id| format!("/shoal/node/audit?copies={}&{encoded}", is_manager(id));
        let local = |_| {
            self.node_entries(AuditQuery {
                with_copies: true,
                ..query.clone()
            })
        };
        let mut log = AuditLog::default();
        // Asking one group of nodes at a time bounds the memory for their responses.
        for group in nodes.chunks(NODES_ASKED_AT_ONCE) {
            for (node, result) in self.nodes.ask(group.to_vec(), &path, &local, NODE_AUDIT_TIMEOUT).await {
                let name = &node.description.hostname;
                match result {
                    Ok(node_log) => add_node_log(&mut log, &node, node_log, query.limit),
                    Err(_) if node.description.format_version < FormatVersion::V10 => {
                        log.errors.push(format!("node {name} keeps no audit log: upgrade it"))
                    }
                    Err(error) if node.manager.is_some() => log
                        .errors
                        .push(format!("{error}; those that it has copied to other managers are shown")),
                    Err(error) => log.errors.push(error.to_string()),
                }
            }
        }
        log
    }

    /// Returns a warning that names the nodes that were removed after the start of the query's period, because their
    /// logs are gone. The removals are found in the managers' audit logs.
    async fn removed_nodes(&self, managers: &[Node], query: &AuditQuery) -> Option<String> {
        let removals = AuditQuery {
            action: "DELETE /nodes/".to_owned(),
            result: Some(AuditResult::Ok),
            limit: REMOVED_NODES_NAMED,
            ..AuditQuery::default()
        };
        let encoded = format!("action=DELETE%20/nodes/&result=ok&limit={REMOVED_NODES_NAMED}");
        let mut log = self.collect(managers, &removals, &encoded).await;
        log.entries
            .retain(|entry| query.since.is_none_or(|since| entry.time >= since));
        let last_removal = log.entries.last()?.time;
        let mut names: Vec<&str> = log.entries.iter().map(|entry| entry.object.as_str()).collect();
        if log.truncated && names.len() == REMOVED_NODES_NAMED {
            names.push("earlier ones");
        }
        Some(format!(
            "removed nodes took their logs with them ({}; the last at {last_removal}); only what a manager had copied to the others is shown",
            names.join(", ")
        ))
    }
}

/// Adds one node's entries to `log`, without duplicates, and keeps the latest `limit`.
fn add_node_log(log: &mut AuditLog, node: &Node, mut node_log: AuditLog, limit: usize) {
    // A worker's entries are attributed to that worker, whichever node they name.
    if node.manager.is_none() {
        for entry in &mut node_log.entries {
            entry.node.clone_from(&node.description.hostname);
        }
    }
    // An entry can arrive both as the original and as a manager's copy.
    let known: BTreeSet<_> = log.entries.iter().map(|entry| (entry.time, &entry.node)).collect();
    node_log
        .entries
        .retain(|entry| !known.contains(&(entry.time, &entry.node)));
    log.truncated |= node_log.truncated;
    merge(log, node_log.entries, limit);
}

#[boxed_async]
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
        match &self.files().failure {
            Some(error) => Err(ApiError::unavailable(format!(
                "this manager failed to write its audit log ({error}): try again, or use another manager"
            ))),
            None => Ok(()),
        }
    }

    fn record(&self, caller: &Caller, entry: AuditEntry) {
        let node = nix::unistd::gethostname()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        let user = if entry.user.is_empty() {
            caller.name.clone()
        } else {
            entry.user
        };
        let entry = AuditEntry {
            time: convert::timestamp(now()),
            node,
            user,
            address: caller.address.clone(),
            ..entry
        };
        let Some(copy) = self.files().append(caller, entry) else {
            return;
        };
        if self.nodes.swarm.view().manager.is_none() {
            return;
        }
        self.unsent.send_modify(|unsent| {
            if unsent.len() < AUDIT_COPIES_QUEUED_MAX {
                unsent.push(copy);
            } else {
                tracing::warn!("an audit entry is not copied to the other managers, because too many are waiting");
            }
        });
    }

    async fn node_entries(&self, query: AuditQuery) -> Result<AuditLog, ApiError> {
        let histories = self
            .files()
            .histories(query.with_copies)
            .map_err(|error| ApiError::from_source(&error))?;
        spawn_blocking(move || search(histories, &query))
            .await
            .map_err(|error| ApiError::from_source(&error))
    }

    async fn swarm_entries(&self, query: AuditQuery, encoded: &str) -> Result<AuditLog, ApiError> {
        let Ok(control) = self.nodes.swarm.control() else {
            let mut errors = Vec::new();
            let is_in_swarm = self.nodes.swarm.view().node.is_some();
            if is_in_swarm {
                errors.push("this node shows only its own entries: ask a manager".to_owned());
            }
            return Ok(AuditLog {
                errors,
                ..self.node_entries(query).await?
            });
        };
        let mut nodes: Vec<Node> = control.tables().await?.nodes().map(|node| Node::clone(node)).collect();
        let mut log = self.collect(&nodes, &query, encoded).await;
        nodes.retain(|node| node.manager.is_some());
        log.errors.extend(self.removed_nodes(&nodes, &query).await);
        Ok(log)
    }
}
