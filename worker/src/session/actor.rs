//! Maintains the *session*, this node's gRPC stream to the swarm's leader: tries each manager in turn, follows
//! redirects to the leader, and reconnects with backoff.
//!
//! The session sends *inputs* to the *core*, which decides what to do about the assigned tasks, and *events* to the
//! *node*, the part of the daemon that has started this worker.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};

use shoal_network::TunnelKeys;
use shoal_proto::model::{AssignmentDiff, HealthReport, LoadReport, LogRequest, NodeDescription, TaskId, VolumeReport};
use shoal_worker_core::Input;
use tokio::sync::{broadcast, mpsc, watch};
use tokio::time::Instant;

use super::announcer::Announcer;
use super::backoff::JitteredBackoff;
use super::connect_warning::NoSessionTimer;
use super::manager_picker::ManagerPicker;
use super::outgoing::Outgoing;
use super::stream::{SessionEnd, Stream};
use crate::csi::ClusterVolumes;
use crate::limits::{CONFIRMED_REMOVAL_RETRY, REDIRECTS_MAX, REMOVAL_CONFIRMATIONS, UNCONFIRMED_REMOVAL_RETRY};
use crate::{Authority, Connect, WorkerEvent};

/// Maintains the session with the leader.
#[derive(Debug)]
pub(crate) struct Session {
    parts: SessionParts,
    manager_picker: ManagerPicker,
}

/// Dependencies of a session.
#[derive(Debug)]
pub(crate) struct SessionParts {
    pub(crate) description: NodeDescription,
    /// The host's current name, which replaces the one in the description.
    pub(crate) hostname: watch::Receiver<String>,
    /// The address at which other nodes reach this one, sent with the description.
    pub(crate) peer_address: watch::Receiver<Option<String>>,
    pub(crate) announcer: Announcer,
    /// This node's WireGuard keys, sent with the description.
    pub(crate) tunnel_keys: TunnelKeys,
    pub(crate) volumes: ClusterVolumes,
    pub(crate) local_volumes: watch::Receiver<VolumeReport>,
    pub(crate) is_disk_full: watch::Receiver<bool>,
    /// `None` until it is known.
    pub(crate) health: watch::Receiver<Option<HealthReport>>,
    pub(crate) load: broadcast::Sender<LoadReport>,
    /// The tasks that have left the proxy's routes and still have open requests.
    pub(crate) open_requests: watch::Receiver<BTreeSet<TaskId>>,
    /// The address at which this node receives overlay traffic.
    pub(crate) data_path_address: IpAddr,
    pub(crate) connect: Arc<dyn Connect>,
    /// Reports waiting to be sent.
    pub(crate) outgoing: Arc<Outgoing>,
    /// Channel to the log publisher.
    pub(crate) logs: mpsc::Sender<LogRequest>,
    /// Channel to the core.
    pub(crate) inputs: mpsc::Sender<Input>,
    /// Channel to the node.
    pub(crate) events: mpsc::Sender<WorkerEvent>,
    /// The last value sent to the node, so that only changes are sent.
    pub(crate) authority: Mutex<Option<Authority>>,
}

impl Session {
    /// Creates the actor. It does nothing until [`Session::run`].
    pub(crate) fn new(parts: SessionParts, managers: Vec<String>) -> Self {
        Self {
            parts,
            manager_picker: ManagerPicker::new(managers),
        }
    }

    /// Maintains a session until the future is dropped or the core or the node stops receiving.
    pub(crate) async fn run(mut self) {
        let mut backoff = JitteredBackoff::new();
        let mut no_session = NoSessionTimer::begin(Instant::now());
        // The redirects that have been followed in a row, without a pause.
        let mut redirects = 0;
        // The "not a swarm member" rejections since an established session last ended for another reason.
        let mut removal_rejections = 0;
        loop {
            // Once the leader knows that the daemon exits, open no new session. That would clear the departure on the
            // leader, and the daemon may exit before it has announced it again.
            if self.parts.announcer.has_left() {
                return std::future::pending().await;
            }
            let Some(address) = self.manager_picker.next() else {
                tracing::error!("no manager address is known; this worker cannot connect to its swarm");
                return;
            };
            let end = match Stream::open(&address, &self.parts).await {
                Ok(stream) => {
                    tracing::info!(manager = %address, "session with the leader established");
                    backoff.succeeded();
                    redirects = 0;
                    let end = self.serve(stream).await;
                    if !end.is_removal() {
                        removal_rejections = 0;
                    }
                    no_session = NoSessionTimer::begin(Instant::now());
                    self.choose_next_manager(&address, &end);
                    end
                }
                Err(end) => end,
            };
            if matches!(end, SessionEnd::Stopped) {
                return;
            }
            tracing::info!(manager = %address, reason = &end as &dyn std::error::Error, "no session with the manager");
            if end.is_removal() {
                // Only the leader sends this rejection, so the chain of redirects has ended.
                redirects = 0;
                removal_rejections += 1;
                if self.handle_removal_rejection(removal_rejections).await.is_err() {
                    return;
                }
                continue;
            }
            if end.is_certificate_rejected() && self.parts.event(WorkerEvent::CertificateRejected).await.is_err() {
                return;
            }
            match end.leader() {
                Some(leader) if redirects < REDIRECTS_MAX => {
                    redirects += 1;
                    self.manager_picker.hint(leader);
                }
                _ => {
                    redirects = 0;
                    if no_session.should_report(Instant::now())
                        && self.parts.event(WorkerEvent::NoLeader).await.is_err()
                    {
                        return;
                    }
                    tokio::time::sleep(backoff.next_delay()).await;
                }
            }
        }
    }

    /// Decides which manager to try first after an established session with `address` has ended.
    fn choose_next_manager(&mut self, address: &str, end: &SessionEnd) {
        if matches!(end, SessionEnd::Timeout) {
            // The manager may be unreachable, so try another first.
            self.manager_picker.continue_after(address);
        } else {
            // Ask the last manager from the list again, because it can redirect to the leader.
            self.manager_picker.retry_last();
        }
    }

    /// Handles a "not a swarm member" rejection, then sleeps. Once enough have arrived, stops all of this node's tasks.
    async fn handle_removal_rejection(&self, removal_rejections: u32) -> Result<(), SessionEnd> {
        if removal_rejections == REMOVAL_CONFIRMATIONS {
            tracing::error!("this node was removed from the swarm; stopping its tasks");
            // A full assignment set that is empty.
            self.parts.input(Input::Assignments(AssignmentDiff::default())).await?;
            self.parts.event(WorkerEvent::Removed).await?;
        }
        let delay = if removal_rejections < REMOVAL_CONFIRMATIONS {
            UNCONFIRMED_REMOVAL_RETRY
        } else {
            CONFIRMED_REMOVAL_RETRY
        };
        tokio::time::sleep(delay).await;
        Ok(())
    }

    /// Runs an established session, and tells the core when it begins and ends.
    async fn serve(&mut self, stream: Stream) -> SessionEnd {
        self.parts.outgoing.clear();
        for input in [Input::SessionUp, Input::LeaderVersion(stream.leader_version)] {
            if let Err(end) = self.parts.input(input).await {
                return end;
            }
        }
        let end = stream.serve(&self.parts, &mut self.manager_picker).await;
        match self.parts.input(Input::SessionDown).await {
            Ok(()) => end,
            Err(stopped) => stopped,
        }
    }
}

impl SessionParts {
    pub(super) async fn input(&self, input: Input) -> Result<(), SessionEnd> {
        self.inputs.send(input).await.map_err(|_| SessionEnd::Stopped)
    }

    pub(super) async fn event(&self, event: WorkerEvent) -> Result<(), SessionEnd> {
        self.events.send(event).await.map_err(|_| SessionEnd::Stopped)
    }

    /// Passes a request to the log publisher without blocking the session. If the queue is full, the request is dropped
    /// and the manager repeats it.
    pub(super) fn request_logs(&self, request: LogRequest) {
        if let Err(mpsc::error::TrySendError::Full(request)) = self.logs.try_send(request) {
            tracing::warn!(manager = %request.manager, "log request deferred: the queue is full");
        }
    }

    /// Tells the node about the swarm's CA, if it has changed.
    pub(super) async fn update_authority(&self, authority: Authority) -> Result<(), SessionEnd> {
        let previous = self
            .authority
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .replace(authority.clone());
        if previous.as_ref() == Some(&authority) {
            Ok(())
        } else {
            self.event(WorkerEvent::Authority(authority)).await
        }
    }
}
