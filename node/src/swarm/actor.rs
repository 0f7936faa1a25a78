//! The actor that owns this node's swarm membership. It handles one request or event at a time.
//!
//! `SwarmNode` has further methods in the sibling modules: `enter`, `recover` and `restore` start a membership,
//! `autolock` resumes one, and `renewal` and `address_change` keep its certificate and addresses current.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use shoal_manager::ManagerExit;
use shoal_manager::tls::ManagerConnector;
use shoal_peer::Peers;
use shoal_proto::model::{NodeDescription, NodeId, Role};
use shoal_worker::{SwarmSession, WorkerEvent, WorkerHandle};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::address::{AddressFlags, host_addresses};
use super::dial::Connector;
use super::handle::SwarmCommand;
use super::member::{ManagerEvent, Member};
use super::state::{StateFile, SwarmState};
use super::watch::AddressWatch;
use super::{LOCKED, Membership, SwarmError, SwarmHandle, SwarmView};
use crate::limits::{LEAVE_TIMEOUT, RENEW_RETRY, RENEWAL_CHECK_INTERVAL, SWARM_REQUESTS};

/// The membership actor.
#[derive(Debug)]
pub struct SwarmNode {
    pub(super) directory: PathBuf,
    pub(super) advertise_default: Option<String>,
    pub(super) description: NodeDescription,
    pub(super) state_file: StateFile,
    pub(super) worker: WorkerHandle,
    pub(super) peers: Peers,
    events: mpsc::Receiver<WorkerEvent>,
    requests: mpsc::Receiver<SwarmCommand>,
    view: watch::Sender<Arc<SwarmView>>,
    /// `None` while this node is in no swarm, is locked, or has failed to resume its membership.
    pub(super) member: Option<Member>,
    /// Set instead of `member` while this manager is locked.
    pub(super) locked: Option<Locked>,
    /// Why the previous membership could not be resumed at startup. Empty if there is no such failure.
    resume_failure: String,
    /// Why the manager is not running, although it should be. Empty if there is no failure.
    pub(super) manager_failure: String,
    /// The managers reported that this node was removed from the swarm.
    removed: bool,
    /// A manager has accepted this node's session since it joined.
    registered: bool,
    /// The LAN discovery of managers, if one is in progress.
    pub(super) discovery_task: JoinSet<Vec<SocketAddr>>,
    /// Random value that picks the renewal time within its window. Generated once, so that the time does not change
    /// with each check.
    pub(super) renewal_jitter: u64,
}

/// Configuration of the membership actor.
#[derive(Debug)]
pub struct SwarmNodeConfig {
    /// `<data-root>/swarm`.
    pub directory: PathBuf,
    /// The daemon's default for `--advertise-addr`.
    pub advertise_default: Option<String>,
    /// The description that this node reports to the managers.
    pub description: NodeDescription,
    /// The direct streams to other nodes. They get this node's credentials and address while it is in a swarm.
    pub peers: Peers,
}

impl SwarmNode {
    /// Creates the actor and its handle. Nothing happens until [`SwarmNode::run`] is called.
    #[must_use]
    pub fn new(
        config: SwarmNodeConfig,
        worker: WorkerHandle,
        events: mpsc::Receiver<WorkerEvent>,
    ) -> (Self, SwarmHandle) {
        let (requests_in, requests) = mpsc::channel(SWARM_REQUESTS);
        let (view, view_out) = watch::channel(Arc::new(SwarmView::default()));
        let view_for_peers = view_out.clone();
        config
            .peers
            .follow_managers(move || view_for_peers.borrow().current_managers());
        let node = Self {
            state_file: StateFile::new(&config.directory),
            directory: config.directory,
            advertise_default: config.advertise_default,
            description: config.description,
            worker,
            peers: config.peers,
            events,
            requests,
            view,
            member: None,
            locked: None,
            resume_failure: String::new(),
            manager_failure: String::new(),
            removed: false,
            registered: false,
            discovery_task: JoinSet::new(),
            renewal_jitter: rand::rng().random(),
        };
        let handle = SwarmHandle {
            requests: requests_in,
            view: view_out,
        };
        (node, handle)
    }

    /// Resumes the node's previous swarm membership, then handles requests until it is stopped.
    pub async fn run(mut self) {
        if let Err(error) = self.resume().await {
            tracing::error!(
                error = &error as &dyn std::error::Error,
                "failed to resume swarm membership"
            );
            let cause = shoal_api::ApiError::from_source(&error).message;
            self.resume_failure = format!("{cause}; fix this and restart shoald, or leave the swarm with --force");
        }
        self.publish_view();
        // Renew immediately if the certificate expired while the node was down, because nothing else works without it.
        let has_expired = self.member.as_ref().is_some_and(|member| member.identity.has_expired());
        let first_check = if has_expired {
            Duration::ZERO
        } else {
            self.until_renewal_check()
        };
        // This timer drives both the renewal of the certificate and the restart of a failed manager.
        let mut timer = Box::pin(tokio::time::sleep(first_check));
        let address_watch = AddressWatch::open();
        if let Err(error) = &address_watch {
            tracing::warn!(%error, "cannot watch host addresses; changes will not be noticed until the next start");
        }
        let mut address_watch = address_watch.ok();
        self.update_addresses().await;
        loop {
            tokio::select! {
                request = self.requests.recv() => match request {
                    None => break,
                    Some(SwarmCommand::Stop(done)) => {
                        self.stop().await;
                        // The requester may have disconnected.
                        let _sent = done.send(());
                        break;
                    }
                    Some(request) => self.handle_request(request).await,
                },
                Some(event) = self.events.recv() => self.handle_worker_event(event).await,
                event = manager_event(&mut self.member) => match event {
                    ManagerEvent::Exited(exit) => self.handle_manager_exit(exit),
                    ManagerEvent::Lock(key) => self.relock(key).await,
                },
                () = &mut timer => {
                    self.on_timer().await;
                    timer.as_mut().reset(Instant::now() + self.until_renewal_check());
                }
                changed = address_changed(&address_watch) => match changed {
                    Ok(()) => self.update_addresses().await,
                    Err(error) => {
                        tracing::warn!(%error, "stopped watching host addresses; changes will no longer be noticed");
                        address_watch = None;
                    }
                },
                Some(found) = self.discovery_task.join_next() => self.use_discovered(found.unwrap_or_default()).await,
            }
            // The event may have changed this node's role, addresses or certificate, so refresh what depends on them.
            if let Some(member) = &mut self.member {
                let has_manager_failed = !self.manager_failure.is_empty();
                member.update_peer_port(has_manager_failed).await;
            }
            // An event may only bring the check forward. Otherwise frequent events would postpone it indefinitely.
            let next_check = Instant::now() + self.until_renewal_check();
            if next_check < timer.deadline() {
                timer.as_mut().reset(next_check);
            }
            self.publish_view();
        }
    }

    /// Stores why the manager is not running, which makes the timer restart it. A repeated failure is logged only once.
    pub(super) fn record_manager_failure(&mut self, error: &(dyn std::error::Error + 'static)) {
        let cause = shoal_api::ApiError::from_source(error).message;
        let text = format!(
            "the manager on this node is not running; retrying every {}s: {cause}",
            RENEW_RETRY.as_secs()
        );
        if self.manager_failure != text {
            tracing::error!(error, "the manager on this node is not running");
            self.manager_failure = text;
        }
    }

    fn handle_manager_exit(&mut self, exit: ManagerExit) {
        if let ManagerExit::Failed(error) = exit {
            self.record_manager_failure(&error);
        }
    }

    /// Handles the timer: restarts a failed manager, or else renews the certificate if that is due.
    async fn on_timer(&mut self) {
        if !self.manager_failure.is_empty() {
            self.restart_manager().await;
        } else if self.needs_renewal() {
            self.renew().await;
        }
    }

    /// Performs a request. The view is published before the reply, so that the requester sees the result in it.
    async fn handle_request(&mut self, request: SwarmCommand) {
        match request {
            SwarmCommand::Init(parameters, reply) => {
                let outcome = self.init(*parameters).await;
                self.publish_view();
                drop(reply.send(outcome));
            }
            SwarmCommand::Recover(parameters, reply) => {
                let outcome = self.recover(&parameters).await;
                self.publish_view();
                drop(reply.send(outcome));
            }
            SwarmCommand::Restore(parameters, reply) => {
                let outcome = self.restore(*parameters).await;
                self.publish_view();
                drop(reply.send(outcome));
            }
            SwarmCommand::Join(parameters, reply) => {
                let outcome = self.join(*parameters).await;
                self.publish_view();
                drop(reply.send(outcome));
            }
            SwarmCommand::Leave(reply) => {
                let outcome = self.leave().await;
                self.publish_view();
                drop(reply.send(outcome));
            }
            SwarmCommand::Unlock(key, reply) => {
                let outcome = self.unlock(&key).await;
                self.publish_view();
                drop(reply.send(outcome));
            }
            // `run` handles this request itself, because it ends the loop.
            SwarmCommand::Stop(done) => {
                let _sent = done.send(());
            }
        }
    }

    /// Makes this node a member, and connects its worker.
    pub(super) async fn adopt_member(&mut self, member: Member) -> Result<(), SwarmError> {
        self.resume_failure.clear();
        self.registered = false;
        self.member = Some(member);
        self.connect_worker().await
    }

    /// Starts the worker's session with the swarm's managers.
    pub(super) async fn connect_worker(&mut self) -> Result<(), SwarmError> {
        let Some(member) = &mut self.member else { return Ok(()) };
        let has_manager_failed = !self.manager_failure.is_empty();
        member.update_peer_port(has_manager_failed).await;
        let holder = member.identity.current().holder;
        let validity = member.identity.current().validity;
        // The largest jitter gives the end of the renewal window. After that time, the renewal is overdue.
        let latest_renewal = validity.renew_at(u64::MAX);
        self.worker
            .history()
            .watch_certificate(latest_renewal, validity.not_after);
        let session = SwarmSession {
            node: holder.node,
            managers: member.state.managers.clone(),
            data_path_address: member.state.data_path,
            connect: Arc::new(Connector {
                tls: ManagerConnector::new(&member.tls.client),
                state: member.state.clone(),
                role: holder.role,
            }),
            certificate: member.identity.current().certificate.clone(),
        };
        self.worker
            .join_swarm(session)
            .await
            .map_err(|error| SwarmError::Worker(Box::new(error)))
    }

    async fn leave(&mut self) -> Result<(), SwarmError> {
        if self.is_inactive() {
            return Err(SwarmError::NotMember);
        }
        if let Some(member) = &self.member
            && let Some(manager) = &member.manager
        {
            // Try to leave Raft gracefully. A manager that simply disappears still counts toward the quorum size.
            match tokio::time::timeout(LEAVE_TIMEOUT, manager.handle().leave()).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::warn!(%error, "left the swarm without being removed from Raft"),
                Err(_) => {
                    tracing::warn!("left the swarm without being removed from Raft: the other managers did not respond")
                }
            }
        }
        self.worker
            .leave_swarm()
            .await
            .map_err(|error| SwarmError::Worker(Box::new(error)))?;
        if let Some(mut member) = self.member.take() {
            member.stop_manager().await;
        }
        self.locked = None;
        self.resume_failure.clear();
        self.manager_failure.clear();
        self.removed = false;
        Ok(self.state_file.remove()?)
    }

    async fn handle_worker_event(&mut self, event: WorkerEvent) {
        match event {
            WorkerEvent::Managers(managers) => self.remember_managers(managers),
            WorkerEvent::RoleWanted(role) => {
                self.registered = true;
                // The role is part of the certificate, so a promotion or a demotion takes effect through a renewal.
                if self.member.as_ref().is_some_and(|member| member.role() != role) {
                    self.renew().await;
                }
            }
            WorkerEvent::Authority(authority) => {
                let Some(member) = &mut self.member else { return };
                let needs_renewal = member.update_authority(authority);
                if needs_renewal {
                    self.renew().await;
                }
            }
            WorkerEvent::CertificateRejected => {
                // If a freshly renewed certificate is rejected too, the problem is that manager's clock, so renewing
                // again would not help.
                if let Some(member) = &self.member
                    && !member.has_renewed_within(RENEWAL_CHECK_INTERVAL)
                {
                    self.renew().await;
                }
            }
            WorkerEvent::Removed => self.removed = true,
            WorkerEvent::NoLeader => self.start_discovery(),
        }
    }

    fn remember_managers(&mut self, managers: Vec<String>) {
        // Receiving the manager list means that this node has a session, so it is a member.
        self.removed = false;
        let Some(member) = &mut self.member else { return };
        if managers.is_empty() || member.state.managers == managers {
            return;
        }
        member.state.managers = managers;
        if let Err(error) = self.state_file.store(&member.state) {
            tracing::warn!(
                error = &error as &dyn std::error::Error,
                "failed to store the managers' addresses"
            );
        }
        self.contact_known_managers();
    }

    async fn stop(&mut self) {
        if let Some(member) = &mut self.member {
            member.stop_manager().await;
        }
    }

    pub(super) fn ensure_not_in_swarm(&self) -> Result<(), SwarmError> {
        if self.is_inactive() {
            Ok(())
        } else {
            Err(SwarmError::Member)
        }
    }

    /// Returns whether this node is in no swarm, not even one that it failed to resume.
    pub(super) fn is_inactive(&self) -> bool {
        self.member.is_none() && self.locked.is_none() && self.resume_failure.is_empty()
    }

    /// Clears the failure and removal flags after a successful recovery.
    pub(super) fn record_recovery(&mut self) {
        self.manager_failure.clear();
        self.removed = false;
    }

    /// Builds this node's swarm state from the address flags, with no known managers yet.
    pub(super) fn new_state(&self, flags: &AddressFlags) -> Result<SwarmState, SwarmError> {
        Ok(SwarmState::on_host(
            flags,
            self.advertise_default.as_deref(),
            &host_addresses(),
        )?)
    }

    /// Returns this node's description. The host may have been renamed since the daemon started.
    pub(super) fn current_description(&self) -> NodeDescription {
        NodeDescription {
            hostname: self.worker.refresh_hostname(),
            ..self.description.clone()
        }
    }

    fn publish_view(&self) {
        self.view.send_replace(Arc::new(self.current_view()));
    }

    fn current_view(&self) -> SwarmView {
        if let Some(member) = &self.member {
            return self.member_view(member);
        }
        if let Some(locked) = &self.locked {
            return SwarmView {
                membership: Membership::Locked,
                node: Some(locked.node),
                role: Role::Manager,
                address: locked.state.advertise.ip().to_string(),
                error: LOCKED.to_owned(),
                ..SwarmView::default()
            };
        }
        if !self.resume_failure.is_empty() {
            return SwarmView {
                membership: Membership::Error,
                error: self.resume_failure.clone(),
                ..SwarmView::default()
            };
        }
        SwarmView {
            membership: Membership::Inactive,
            ..SwarmView::default()
        }
    }

    fn member_view(&self, member: &Member) -> SwarmView {
        let holder = member.identity.current().holder;
        let error = if self.removed { REMOVED } else { &self.manager_failure };
        SwarmView {
            membership: if error.is_empty() {
                Membership::Active
            } else {
                Membership::Error
            },
            node: Some(holder.node),
            role: holder.role,
            address: member.state.advertise.ip().to_string(),
            managers: member.state.managers.clone(),
            registered: self.registered,
            manager: member.manager.as_ref().map(shoal_manager::Manager::handle),
            unlock_key: member.keystore.unlock_key().cloned(),
            error: error.to_owned(),
        }
    }
}

/// Waits for an event from the member's manager. Never returns if there is no member.
async fn manager_event(member: &mut Option<Member>) -> ManagerEvent {
    match member {
        Some(member) => member.manager_event().await,
        None => std::future::pending().await,
    }
}

/// Waits until the host's addresses change. Never returns if they cannot be watched.
async fn address_changed(watch: &Option<AddressWatch>) -> std::io::Result<()> {
    match watch {
        Some(watch) => watch.changed().await,
        None => std::future::pending().await,
    }
}

/// The error shown by a node that the managers have removed.
const REMOVED: &str =
    "This node was removed from the swarm: its tasks were stopped. Leave the swarm and join it again.";

/// A manager whose keys are encrypted and that is waiting for the unlock key.
#[derive(Debug)]
pub(super) struct Locked {
    pub(super) node: NodeId,
    pub(super) state: SwarmState,
}
