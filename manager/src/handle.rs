//! [`ManagerHandle`], the daemon's cheaply cloneable interface to its manager.
//!
//! Any manager accepts requests. Leader-only requests are forwarded to the leader and retried for a bounded time during
//! an election. Control requests are safe to retry, because names are unique and updates specify the version that they
//! change. An attempt is *lost* if it ends without a reply. It may still have taken effect and so make the retry fail,
//! in which case the error message says so.

mod attempt;
mod leader_search;

use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::client::ResolvesClientCert;
use shoal_manager_core::store::{StoreSnapshot, Tables};
use shoal_manager_core::{Answer, ChangeSet, Leadership, Member, removal_reply};
use shoal_proto::codec::encode;
use shoal_proto::format::FormatVersion;
use shoal_proto::grpc::{LeaveRequest, LogsWanted, LogsWantedOfNode};
use shoal_proto::model::{
    Actor, ActorKind, ClusterId, ControlError, ControlErrorKind, ControlReply, ControlRequest, LogOptions, LogRequest,
    LogTarget, Node, NodeId, Reachability, ServiceId, Timestamp,
};
use tokio::sync::{broadcast, watch};
use tokio::time::{sleep, timeout};
use tonic::Status;

use self::attempt::{Attempt, RequestFailure, forwarded_attempt, leave_attempt, local_attempt, unavailable};
pub use self::leader_search::OtherManagers;
use crate::driver::{CommitLatency, Mailbox, Message, PlaneRequest, View};
use crate::encryption::DataKey;
use crate::error::ManagerError;
use crate::keys::UnlockKey;
use crate::leader_client::LeaderClient;
use crate::limits::{CALL_RETRY, CATCH_UP_POLL, LEADER_WAIT, LOG_NODE_TIMEOUT, REPLY_GRACE, REQUEST_TIMEOUT};
use crate::log_broker::{LogLines, SubscriptionTask, Subscriptions};
use crate::tls::{ConnectError, ManagerConnector};

/// A handle to a running manager.
#[derive(Debug, Clone)]
pub struct ManagerHandle(pub(crate) Arc<ManagerParts>);

/// The identity and the running parts of a manager, which all clones of its handle share.
#[derive(Debug)]
pub(crate) struct ManagerParts {
    pub(crate) node: NodeId,
    pub(crate) cluster: ClusterId,
    pub(crate) raft_id: u64,
    pub(crate) mailbox: Mailbox,
    pub(crate) view: watch::Receiver<View>,
    pub(crate) leadership: watch::Receiver<Leadership>,
    pub(crate) changes: broadcast::Sender<Arc<ChangeSet>>,
    pub(crate) connector: ManagerConnector,
    /// A connector that accepts expired certificates, as Raft peers do.
    pub(crate) expired_ok_connector: ManagerConnector,
    pub(crate) leader: LeaderClient,
    pub(crate) logs: Arc<Subscriptions>,
    pub(crate) commit_latency: Arc<CommitLatency>,
}

/// This manager's view of the Raft group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalStatus {
    /// This manager's Raft ID.
    pub raft_id: u64,
    pub is_leader: bool,
    /// All managers, this one included.
    pub members: Vec<MemberStatus>,
}

/// The status of one Raft member, as seen by this manager.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberStatus {
    pub member: Member,
    pub is_leader: bool,
    /// A new member becomes a voter once it has caught up.
    pub is_voter: bool,
    /// Whether this manager is connected to the member. A manager is always reachable to itself.
    pub reachability: Reachability,
}

/// Where to send a request that only the leader can serve.
enum LeaderLocation {
    /// This manager is the leader.
    Local,
    /// The leader's host:port.
    Remote(String),
}

impl ManagerHandle {
    /// Executes a control request, locally or on the leader. Returns the reply and the log index that it reflects. The
    /// index is zero if a delete succeeded in an attempt whose reply was lost.
    ///
    /// # Errors
    /// Fails with the leader's error, or with `Unavailable` if there is no leader or it did not reply within ten
    /// seconds.
    pub async fn call(&self, request: ControlRequest) -> Result<(ControlReply, u64), ControlError> {
        self.call_as(None, request).await
    }

    /// Like [`Self::call`], with a client's rights and in its name.
    ///
    /// # Errors
    /// Also fails with `Forbidden` if the client lacks a right.
    pub async fn call_as(
        &self,
        actor: Option<&Actor>,
        request: ControlRequest,
    ) -> Result<(ControlReply, u64), ControlError> {
        let has_limited_rights = actor.is_some_and(|actor| actor.kind != ActorKind::Host);
        if has_limited_rights && !self.does_swarm_enforce_rights() {
            return Err(unavailable(
                "the leader may be too old to limit a client's rights: upgrade all managers",
            ));
        }
        let delete_reply = self.reply_if_deleting(&request).await;
        let result = self.retry_on_leader(|leader, remaining| {
            let request = &request;
            async move {
                match leader {
                    LeaderLocation::Local => local_attempt(self.call_locally(request.clone(), actor.cloned()).await),
                    LeaderLocation::Remote(address) => {
                        forwarded_attempt(self.0.leader.call(&address, request, actor, remaining).await)
                    }
                }
            }
        });
        match (result.await, delete_reply) {
            // The object existed and is now gone, so an attempt whose reply was lost deleted it. The log index of that
            // deletion is unknown, so zero is returned.
            (Err(failure), Some(reply)) if failure.lost && failure.error.kind == ControlErrorKind::NotFound => {
                Ok((reply, 0))
            }
            (result, _) => result.map_err(RequestFailure::into_error),
        }
    }

    /// Returns whether the swarm's format version guarantees that the leader checks a client's rights. Version 10
    /// introduced users, and an older leader would ignore the actor and grant everything.
    fn does_swarm_enforce_rights(&self) -> bool {
        let view = self.0.view.borrow();
        view.cluster
            .as_ref()
            .is_some_and(|cluster| cluster.format_version >= FormatVersion::V10)
    }

    /// Returns the success reply for a delete request, if its object exists in this manager's store.
    async fn reply_if_deleting(&self, request: &ControlRequest) -> Option<ControlReply> {
        let reply = removal_reply(request)?;
        let exists = self.0.mailbox.deletes_existing(request.clone()).await;
        match exists {
            Ok(true) => Some(reply),
            Ok(false) | Err(_) => None,
        }
    }

    /// Returns whether a node has ever had a session with this swarm, according to this manager's store. After a
    /// restore, this is false for the nodes in the backup.
    pub async fn has_node_connected(&self, node: NodeId) -> bool {
        self.known_node(node)
            .await
            .is_some_and(|node| !node.status.address.is_empty())
    }

    /// Looks up a node in this manager's store. Works without a leader. Returns `None` if the node is unknown or the
    /// manager has exited.
    pub async fn known_node(&self, node: NodeId) -> Option<Arc<Node>> {
        self.0.mailbox.node(node).await.ok()?
    }

    /// Returns this manager's copy of the store, which may lag behind the leader's. Works without a leader.
    pub async fn tables(&self) -> Option<Tables> {
        // Every store has reached index 0, so this accepts the store however far it lags.
        let snapshot = self.0.mailbox.snapshot(0).await.ok()?;
        snapshot.map(StoreSnapshot::into_tables)
    }

    /// Returns a snapshot of the store for a backup, including every write acknowledged before the call.
    ///
    /// # Errors
    /// Fails like [`ManagerHandle::call`], or with `Unavailable` if this manager does not catch up within `max_wait`.
    pub async fn snapshot(&self, max_wait: Duration) -> Result<StoreSnapshot, ControlError> {
        let (_, index) = self.call(ControlRequest::GetCluster).await?;
        let caught_up = async {
            loop {
                let snapshot = self.0.mailbox.snapshot(index).await;
                match snapshot.map_err(|error| ControlError::new(ControlErrorKind::Internal, error.to_string()))? {
                    Some(snapshot) => return Ok(snapshot),
                    None => sleep(CATCH_UP_POLL).await,
                }
            }
        };
        let behind = "this manager has not caught up with the leader: back up on another manager, or try again";
        let timed_out = |_| ControlError::new(ControlErrorKind::Unavailable, behind);
        timeout(max_wait, caught_up).await.map_err(timed_out)?
    }

    /// Re-encrypts this manager's write-ahead log with `key`, after which the previous keys are no longer needed.
    ///
    /// # Errors
    /// The call can be retried after a failure. Until it succeeds, all keys are needed to start the manager.
    pub async fn rekey(&self, key: &DataKey) -> Result<(), ManagerError> {
        let outcome = self
            .0
            .mailbox
            .rekey(key.clone())
            .await
            .map_err(|_| ManagerError::Ended)?;
        Ok(outcome?)
    }

    /// Waits until the swarm's autolock key differs from `current`, and returns the new key. `None` means that autolock
    /// is off. Never resolves after the manager has exited.
    pub async fn wait_for_unlock_key_change(&self, current: Option<&UnlockKey>) -> Option<UnlockKey> {
        let key_in = |view: &View| {
            let stored = view.cluster.as_ref()?.unlock_key.as_ref()?;
            stored.0.parse::<UnlockKey>().ok()
        };
        // The setting is unknown until the view has the cluster.
        let differs = |view: &View| view.cluster.is_some() && key_in(view).as_ref() != current;
        let mut view = self.0.view.clone();
        let changed = view.wait_for(differs).await.ok().map(|view| key_in(&view));
        match changed {
            Some(key) => key,
            None => std::future::pending().await,
        }
    }

    /// Removes this manager from the Raft group.
    ///
    /// # Errors
    /// Fails if the remaining managers would lose quorum, or like [`ManagerHandle::call`].
    pub async fn leave(&self) -> Result<(), ControlError> {
        self.remove_member(self.0.node).await
    }

    /// Identifies the manager discovered at `address`. If it is an unreachable Raft member, uses that address for it
    /// from now on.
    ///
    /// # Errors
    /// Fails if nothing at the address presents a certificate of this swarm.
    pub async fn probe_discovered_manager(&self, address: &str) -> Result<(), ConnectError> {
        let view = self.view();
        let is_connected_at_address =
            |member: &Member| member.address == address && view.reachable.contains(&member.raft_id);
        if view.members.iter().any(is_connected_at_address) {
            return Ok(());
        }
        let found = self.0.expired_ok_connector.identify(address).await?;
        let is_found_and_unreachable =
            |member: &&Member| member.node == found.node && !view.reachable.contains(&member.raft_id);
        if let Some(member) = view.members.iter().find(is_found_and_unreachable) {
            let moved = Member {
                address: address.to_owned(),
                ..member.clone()
            };
            // The driver treats this like a peer that announces its address. Sending fails only if the driver has
            // exited, and then the address is not needed.
            let _ = self.0.mailbox.send(Message::Sender(moved)).await;
        }
        Ok(())
    }

    /// Removes a manager from the Raft group.
    ///
    /// # Errors
    /// Fails if the remaining managers would lose quorum, or like [`ManagerHandle::call`].
    pub async fn remove_member(&self, node: NodeId) -> Result<(), ControlError> {
        self.retry_on_leader(|leader, remaining| async move {
            match leader {
                LeaderLocation::Local => {
                    local_attempt(self.0.mailbox.request(PlaneRequest::Leave { node }).await.map(|_| ()))
                }
                LeaderLocation::Remote(address) => {
                    let request = LeaveRequest {
                        node_id: node.to_string(),
                    };
                    match self.0.leader.leave(&address, request, remaining).await {
                        Ok(_) => Attempt::Completed(Ok(())),
                        Err(status) => leave_attempt(&status),
                    }
                }
            }
        })
        .await
        .map_err(RequestFailure::into_error)
    }

    /// Streams the container logs of a service or task from all nodes. `service` is the target service, or the target
    /// task's service.
    ///
    /// # Errors
    /// Fails like [`ManagerHandle::call`], or with `Unavailable` if there are too many subscribers.
    pub async fn read_logs(
        &self,
        target: LogTarget,
        service: ServiceId,
        options: LogOptions,
    ) -> Result<LogLines, ControlError> {
        let (subscription, lines) = SubscriptionTask::new(self.clone(), target, service, options).await?;
        shoal_spawn::spawn(subscription.run());
        Ok(lines)
    }

    /// Asks the leader to send a log request to a node. Idempotent.
    pub(crate) async fn request_logs(&self, node: NodeId, request: &LogRequest) -> Result<(), Status> {
        let request = encode(request).map_err(|_| Status::internal("failed to encode the request"))?;
        let wanted = LogsWanted {
            request: request.into(),
        };
        let view = self.view();
        if view.is_leader() {
            return self.request_logs_locally(node, wanted).await;
        }
        let leader = view
            .leader_address()
            .ok_or_else(|| Status::unavailable(ControlError::no_leader().message))?;
        let request = LogsWantedOfNode {
            node_id: node.to_string(),
            wanted: Some(wanted),
        };
        self.0.leader.request_logs(leader, request, LOG_NODE_TIMEOUT).await
    }

    /// Sends a log request over a node's session. Only the leader has sessions.
    pub(crate) async fn request_logs_locally(&self, node: NodeId, wanted: LogsWanted) -> Result<(), Status> {
        match self.0.mailbox.request_logs(node, wanted).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(Status::unavailable(format!(
                "node {node} has no session that can accept the request now; try again"
            ))),
            Err(stopped) => Err(Status::unavailable(stopped.to_string())),
        }
    }

    /// Returns this manager's advertised host:port, once it is a Raft member.
    pub(crate) fn own_address(&self) -> Option<String> {
        let view = self.view();
        let own = view.members.iter().find(|member| member.raft_id == self.0.raft_id)?;
        Some(own.address.clone())
    }

    pub(crate) fn log_subscriptions(&self) -> &Arc<Subscriptions> {
        &self.0.logs
    }

    /// Returns a watch on the current leadership, which is updated immediately.
    #[must_use]
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.0.leadership.clone()
    }

    /// Returns since when this manager has known of no leader, if it knows of none.
    #[must_use]
    pub fn leaderless_since(&self) -> Option<Timestamp> {
        let view = self.0.view.borrow();
        matches!(view.leadership, Leadership::Follower { leader: None }).then_some(view.leadership_since)
    }

    /// Subscribes to future changes of swarm objects, in log order. A lagging receiver is notified that it missed
    /// changes.
    #[must_use]
    pub fn subscribe_changes(&self) -> broadcast::Receiver<Arc<ChangeSet>> {
        self.0.changes.subscribe()
    }

    /// Returns this manager's view of the Raft group, without any network request.
    #[must_use]
    pub fn local_status(&self) -> LocalStatus {
        self.status_of(self.view())
    }

    /// Waits until the local status satisfies `predicate`. Returns `None` if the manager exits first.
    pub async fn wait_for_status(&self, mut predicate: impl FnMut(&LocalStatus) -> bool) -> Option<LocalStatus> {
        let mut view = self.0.view.clone();
        loop {
            let status = self.status_of(view.borrow_and_update().clone());
            if predicate(&status) {
                return Some(status);
            }
            view.changed().await.ok()?;
        }
    }

    fn status_of(&self, view: View) -> LocalStatus {
        let own_raft_id = self.0.raft_id;
        let leader = match &view.leadership {
            Leadership::Leader => Some(own_raft_id),
            Leadership::Follower { leader } => leader.as_ref().map(|leader| leader.raft_id),
        };
        let status = |member: Member| MemberStatus {
            is_leader: Some(member.raft_id) == leader,
            is_voter: view.voters.contains(&member.raft_id),
            reachability: if member.raft_id == own_raft_id || view.reachable.contains(&member.raft_id) {
                Reachability::Reachable
            } else {
                Reachability::Unreachable
            },
            member,
        };
        LocalStatus {
            raft_id: own_raft_id,
            is_leader: leader == Some(own_raft_id),
            members: view.members.into_iter().map(status).collect(),
        }
    }

    /// Returns whether both handles refer to the same running manager.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Returns this manager's node ID.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.0.node
    }

    /// Returns the swarm's ID.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.0.cluster
    }

    /// Waits until this manager is the leader and has no member with that Raft ID. Returns `None` if the manager exits
    /// first.
    pub(crate) async fn wait_until_removed(&self, raft_id: u64) -> Option<()> {
        let is_removed = |view: &View| view.is_leader() && !view.members.iter().any(|member| member.raft_id == raft_id);
        self.0.view.clone().wait_for(is_removed).await.ok().map(|_| ())
    }

    /// Waits until this manager is the leader or is connected to it. Returns `None` if the manager exits first.
    pub(crate) async fn wait_for_reachable_leader(&self) -> Option<()> {
        self.0
            .view
            .clone()
            .wait_for(View::is_leader_reachable)
            .await
            .ok()
            .map(|_| ())
    }

    pub(crate) fn view(&self) -> View {
        self.0.view.borrow().clone()
    }

    pub(crate) fn mailbox(&self) -> &Mailbox {
        &self.0.mailbox
    }

    /// Returns the node's TLS client certificate, for external services that require one.
    #[must_use]
    pub fn client_cert_resolver(&self) -> Arc<dyn ResolvesClientCert> {
        self.0.connector.client_cert_resolver()
    }

    pub(crate) fn connector(&self) -> &ManagerConnector {
        &self.0.connector
    }

    pub(crate) fn leader(&self) -> &LeaderClient {
        &self.0.leader
    }

    /// Sends a request to the local control plane, which serves it only if this manager is the leader.
    pub(crate) async fn call_locally(
        &self,
        request: ControlRequest,
        actor: Option<Actor>,
    ) -> Result<(ControlReply, u64), ControlError> {
        match self.0.mailbox.request(PlaneRequest::Control(request, actor)).await? {
            (Answer::Control(reply), index) => Ok((reply, index)),
            _ => Err(ControlError::new(ControlErrorKind::Internal, "unexpected reply type")),
        }
    }

    /// Retries until an attempt completes, the request times out, or there has been no leader for [`LEADER_WAIT`].
    ///
    /// Each attempt receives the leader's location and the remaining time. An attempt is abandoned if the leader
    /// changes, because the old leader may be down.
    async fn retry_on_leader<T, F, Fut>(&self, attempt: F) -> Result<T, RequestFailure>
    where
        F: Fn(LeaderLocation, Duration) -> Fut,
        Fut: Future<Output = Attempt<T>>,
    {
        let request_deadline = Instant::now() + REQUEST_TIMEOUT;
        let mut leadership = self.0.leadership.clone();
        // Set once an attempt has ended without a reply, and so may have taken effect.
        let mut lost = false;
        let mut leaderless_since = None;
        loop {
            let remaining = request_deadline.saturating_duration_since(Instant::now());
            let leader = match &*leadership.borrow_and_update() {
                Leadership::Leader => Some(LeaderLocation::Local),
                Leadership::Follower { leader: Some(leader) } => Some(LeaderLocation::Remote(leader.address.clone())),
                Leadership::Follower { leader: None } => None,
            };
            if leader.is_some() {
                leaderless_since = None;
            } else if leaderless_since.is_none() {
                leaderless_since = Some(Instant::now());
            }
            let mut watched = leadership.clone();
            let leader_changed = async move {
                // Fails only if the driver has exited, which also ends the attempt.
                let _ = watched.changed().await;
                // The old leader's reply may still be in flight.
                sleep(REPLY_GRACE).await;
            };
            let outcome = match leader {
                Some(leader) => tokio::select! {
                    outcome = attempt(leader, remaining) => outcome,
                    () = leader_changed => Attempt::Lost(unavailable("the leader changed during the request")),
                },
                None => match self.view().halted.as_deref() {
                    Some(reason) => Attempt::NotApplied(unavailable(reason)),
                    None => Attempt::NotApplied(ControlError::no_leader()),
                },
            };
            let error = match outcome {
                Attempt::Completed(result) => return result.map_err(|refusal| RequestFailure { error: refusal, lost }),
                Attempt::NotApplied(error) => error,
                Attempt::Lost(error) => {
                    lost = true;
                    error
                }
            };
            if self.0.mailbox.has_stopped() {
                let text = "This node is not a swarm manager anymore, or its manager has stopped: use another manager.";
                return Err(RequestFailure {
                    error: unavailable(text),
                    lost,
                });
            }
            let deadline = match leaderless_since {
                Some(since) => request_deadline.min(since + LEADER_WAIT),
                None => request_deadline,
            };
            if Instant::now() + CALL_RETRY >= deadline {
                return Err(RequestFailure { error, lost });
            }
            // A leadership change ends the pause early. A timeout is not an error.
            let _ = timeout(CALL_RETRY, leadership.changed()).await;
        }
    }
}
