//! Runs one gRPC stream to the leader, from the `Register` frame until it ends. It sends heartbeats and reports, and
//! turns the leader's frames into inputs for the core and events for the node.
//!
//! A leader ends the session if it gets a kind of frame that it does not know. Newer kinds are therefore sent only if
//! the leader's format version has them.
//!
//! An *announcement* tells the leader that this node is about to go away, as in a host shutdown. Heartbeats carry it.

use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use shoal_network::{host_routes, host_routes_changed_from};
use shoal_proto::codec;
use shoal_proto::format::FormatVersion;
use shoal_proto::grpc::dispatcher_client::DispatcherClient;
use shoal_proto::grpc::manager_frame::Kind as FromManager;
use shoal_proto::grpc::worker_frame::Kind as ToManager;
use shoal_proto::grpc::{
    Applied, Attachments, Cluster, DataJobStatuses, Heartbeat, HostHealth, Images, Load, LocalVolumes, ManagerFrame,
    MoveStatuses, PathFaults, Pressure, Register, TaskStatuses, Verified, VolumesReleased, WorkerFrame,
};
use shoal_proto::model::{
    self, AssignmentDiff, HealthReport, HostRoute, LoadReport, NodeDescription, NodeId, ReleasedVolumes, Role, TaskId,
    TunnelKey, VolumeReport,
};
use shoal_spawn::spawn_blocking;
use shoal_worker_core::Input;
use tokio::sync::{broadcast, mpsc, watch};
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::Channel;

use super::SessionParts;
use super::announcer::{Announcement, SessionAnnouncer};
use super::manager_picker::ManagerPicker;
use super::outgoing::PendingReports;
use super::pressure::PressureGauge;
use crate::csi::NodePlugins;
use crate::limits::{
    ASSIGNMENT_BYTES_MAX, FINAL_STATUS_TIMEOUT, FRAME_QUEUE_CAPACITY, HEARTBEAT_DEFAULT, HEARTBEAT_MAX, HEARTBEAT_MIN,
    HEARTBEATS_MISSED, REGISTER_TIMEOUT, SILENT_LEADER_TIMEOUT,
};
use crate::{Authority, WorkerEvent};

/// Why a session ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum SessionEnd {
    #[error("failed to connect")]
    Connect(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("the manager ended the session")]
    Status(#[source] Box<tonic::Status>),
    #[error("the manager closed the session")]
    Closed,
    #[error("the manager no longer reads the session")]
    SendFailed,
    #[error("the manager did not respond in time")]
    Timeout,
    #[error("failed to decode a message from the manager")]
    Codec(#[from] codec::CodecError),
    #[error("protocol violation by the manager: {0}")]
    Protocol(&'static str),
    #[error("the assignment diff did not apply; requesting the full set")]
    Resync,
    #[error("this node's tunnel keys changed; registering again")]
    KeysChanged,
    #[error("this node's routes changed; registering again")]
    RoutesChanged,
    #[error("the host was renamed; registering again")]
    HostRenamed,
    #[error("this node's listen address changed; registering again")]
    AddressChanged,
    #[error("this node's plugins changed; registering again")]
    PluginsChanged,
    #[error("the worker is stopping")]
    Stopped,
}

impl SessionEnd {
    /// Returns the leader's address if the manager redirected to it.
    pub(super) fn leader(&self) -> Option<String> {
        let Self::Status(status) = self else { return None };
        let leader = status.metadata().get(LEADER_METADATA)?.to_str().ok()?;
        (!leader.is_empty()).then(|| leader.to_owned())
    }

    /// Returns whether the leader reported that this node is not a swarm member.
    pub(super) fn is_removal(&self) -> bool {
        matches!(self, Self::Status(status) if status.metadata().contains_key(REMOVED_METADATA))
    }

    /// Returns whether the manager rejected this node's certificate.
    pub(super) fn is_certificate_rejected(&self) -> bool {
        matches!(self, Self::Status(status) if status.code() == tonic::Code::Unauthenticated)
    }
}

/// A registered session.
pub(super) struct Stream {
    frames: mpsc::Sender<WorkerFrame>,
    inbound: Streaming<ManagerFrame>,
    pub(super) leader_version: FormatVersion,
    /// `None` if the leader runs an older release that does not send its ID.
    leader: Option<NodeId>,
    /// An early deadline for the leader's next frame. It is set when the leader's host stops answering probes.
    reply_due: Option<Instant>,
    heartbeat_period: Duration,
    /// The heartbeats that have no reply yet, oldest first.
    heartbeats: VecDeque<SentHeartbeat>,
    /// The sequence number of the last task report that was sent.
    last_report: Option<u64>,
    /// The last revision that was reported as applied, or zero before the first.
    applied_revision: u64,
    /// The tasks that have left the HTTP routes and still have open requests.
    open_requests: watch::Receiver<BTreeSet<TaskId>>,
    announcer: SessionAnnouncer,
    /// The departure that heartbeats carry, if one has been announced.
    announced: Announcement,
    registration: Registration,
    /// Upper bound, in nanoseconds, on how far this node's clock was ahead of the manager's at the last reply.
    ahead_ns_max: Option<i64>,
    pressure: PressureGauge,
    /// Marked as changed until this session has sent the current list of local volumes.
    unsent_volumes: watch::Receiver<VolumeReport>,
}

/// The facts about this node that only the `Register` frame carries. Changing one takes a new session.
#[derive(Clone)]
struct Registration {
    tunnel_keys: Vec<TunnelKey>,
    routes: Vec<HostRoute>,
    peer_address: Option<String>,
    /// Signals when the host is renamed after registration.
    hostname: watch::Receiver<String>,
    /// Signals when the plugins change after registration.
    plugins: watch::Receiver<NodePlugins>,
}

impl Registration {
    /// Waits until one of the facts is out of date.
    async fn changed(mut self, parts: &SessionParts) -> SessionEnd {
        let mut current_keys = parts.tunnel_keys.clone();
        let mut current_address = parts.peer_address.clone();
        let registered_address = self.peer_address;
        let address_changed = async {
            current_address
                .wait_for(|address| *address != registered_address)
                .await
                .is_ok()
        };
        tokio::select! {
            () = current_keys.changed_from(&self.tunnel_keys) => SessionEnd::KeysChanged,
            () = host_routes_changed_from(&self.routes) => SessionEnd::RoutesChanged,
            Ok(()) = self.plugins.changed() => SessionEnd::PluginsChanged,
            Ok(()) = self.hostname.changed() => SessionEnd::HostRenamed,
            true = address_changed => SessionEnd::AddressChanged,
        }
    }
}

/// The channels that wake a session to send a report. They are separate from [`Stream`], which is borrowed while it
/// waits for the next frame.
struct ReportSources {
    released: watch::Receiver<ReleasedVolumes>,
    /// Only wakes the loop. [`Stream::unsent_volumes`] tracks what was sent, because the list also goes out ahead of
    /// task statuses.
    volume_wakeup: watch::Receiver<VolumeReport>,
    load: broadcast::Receiver<LoadReport>,
    health: watch::Receiver<Option<HealthReport>>,
    open_requests: watch::Receiver<BTreeSet<TaskId>>,
}

impl ReportSources {
    fn subscribe(parts: &SessionParts) -> Self {
        let mut sources = Self {
            released: parts.volumes.released(),
            volume_wakeup: parts.local_volumes.clone(),
            load: parts.load.subscribe(),
            health: parts.health.clone(),
            open_requests: parts.open_requests.clone(),
        };
        // Every session starts by sending the current values of these.
        sources.released.mark_changed();
        sources.volume_wakeup.mark_changed();
        sources.health.mark_changed();
        sources
    }
}

/// What had been sent up to a heartbeat. The reply to the heartbeat acknowledges it.
struct SentHeartbeat {
    /// The sequence number of the last task report.
    report: Option<u64>,
    /// The number of the last announcement.
    announcement: u64,
}

impl Stream {
    /// Connects, registers and waits for the welcome frame.
    pub(super) async fn open(address: &str, parts: &SessionParts) -> Result<Self, SessionEnd> {
        let opening = async {
            let channel = parts.connect.connect(address).await.map_err(SessionEnd::Connect)?;
            Self::register(channel, parts).await
        };
        timeout(REGISTER_TIMEOUT, opening)
            .await
            .map_err(|_| SessionEnd::Timeout)?
    }

    async fn register(channel: Channel, parts: &SessionParts) -> Result<Self, SessionEnd> {
        let (frames, outbound) = mpsc::channel(FRAME_QUEUE_CAPACITY);
        let tunnel_keys = parts.tunnel_keys.current();
        let routes = spawn_blocking(host_routes).await.map_err(|_| SessionEnd::Stopped)?;
        let mut plugins = parts.volumes.node_info();
        let NodePlugins { csi, drivers } = plugins.borrow_and_update().clone();
        let mut hostname = parts.hostname.clone();
        let peer_address = parts.peer_address.borrow().clone();
        let description = NodeDescription {
            peer_address: peer_address.clone(),
            hostname: hostname.borrow_and_update().clone(),
            tunnel_keys: tunnel_keys.clone(),
            routes: routes.clone(),
            csi,
            plugins: [parts.description.plugins.clone(), drivers].concat(),
            ..parts.description.clone()
        };
        let register = Register {
            description: codec::encode(&description)?.into(),
            data_path_address: parts.data_path_address.to_string(),
        };
        send(&frames, ToManager::Register(register)).await?;
        let mut client = DispatcherClient::new(channel).max_decoding_message_size(ASSIGNMENT_BYTES_MAX);
        let response = client
            .session(ReceiverStream::new(outbound))
            .await
            .map_err(status_error)?;
        let mut stream = Self {
            frames,
            inbound: response.into_inner(),
            leader_version: FormatVersion::V1,
            leader: None,
            reply_due: None,
            heartbeat_period: HEARTBEAT_DEFAULT,
            heartbeats: VecDeque::new(),
            last_report: None,
            applied_revision: 0,
            open_requests: parts.open_requests.clone(),
            announcer: parts.announcer.open_session(),
            announced: Announcement::default(),
            registration: Registration {
                tunnel_keys,
                routes,
                peer_address,
                hostname,
                plugins,
            },
            ahead_ns_max: None,
            pressure: PressureGauge::new(parts.is_disk_full.clone()),
            unsent_volumes: parts.local_volumes.clone(),
        };
        stream.unsent_volumes.mark_changed();
        let FromManager::Welcome(welcome) = stream.next_frame().await? else {
            return Err(SessionEnd::Protocol("the first frame is not a welcome"));
        };
        parts.tunnel_keys.acknowledge(stream.registration.tunnel_keys.clone());
        // A leader that is too old to send its format version leaves the field at zero.
        stream.leader_version = FormatVersion(welcome.format_version).max(FormatVersion::V1);
        stream.leader = welcome.leader_id.parse().ok();
        stream.set_period(welcome.heartbeat_ms);
        Ok(stream)
    }

    /// Serves the session until it ends.
    pub(super) async fn serve(mut self, parts: &SessionParts, manager_picker: &mut ManagerPicker) -> SessionEnd {
        let mut next_heartbeat = Instant::now() + self.heartbeat_period;
        let mut last_received = Instant::now();
        // This future outlives the iterations, so that they do not restart its timer for polling the host's routes.
        let mut registration_changed = std::pin::pin!(self.registration.clone().changed(parts));
        let mut announcements = self.announcer.subscribe();
        let mut sources = ReportSources::subscribe(parts);
        loop {
            let deadline = self
                .reply_due
                .unwrap_or(last_received + self.heartbeat_period * HEARTBEATS_MISSED);
            let outcome = tokio::select! {
                frame = self.next_frame() => {
                    last_received = Instant::now();
                    self.reply_due = None;
                    match frame {
                        Ok(frame) => {
                            let handled = self.handle_frame(frame, parts, manager_picker).await;
                            // The period may have become shorter.
                            next_heartbeat = next_heartbeat.min(last_received + self.heartbeat_period);
                            handled
                        }
                        Err(end) => Err(end),
                    }
                }
                pending = parts.outgoing.take() => self.send_pending(pending).await,
                () = tokio::time::sleep_until(next_heartbeat) => {
                    next_heartbeat = Instant::now() + self.heartbeat_period;
                    self.send_heartbeat(NO_RENEWAL).await
                }
                () = tokio::time::sleep_until(deadline) => Err(SessionEnd::Timeout),
                end = &mut registration_changed => Err(end),
                Ok(()) = announcements.changed() => {
                    let announcement = *announcements.borrow_and_update();
                    self.announce(announcement, parts).await
                }
                Ok(()) = sources.volume_wakeup.changed() => self.send_local_volumes().await,
                // The `Applied` frame also lists the tasks with open requests, so repeat it.
                Ok(()) = sources.open_requests.changed() => self.send_applied(self.applied_revision).await,
                Ok(()) = sources.health.changed() => self.send_health(&mut sources.health).await,
                received = sources.load.recv() => match received {
                    Ok(report) => self.send_load(report).await,
                    // The lost reports may have counted requests, so the leader could scale a busy service to zero.
                    // End the session, because the leader postpones scaling to zero whenever a new one opens.
                    Err(_lagged) => Err(SessionEnd::Timeout),
                },
                Ok(()) = sources.released.changed() => {
                    let volumes = sources.released.borrow_and_update().clone();
                    self.send_released(&volumes).await
                }
            };
            match outcome {
                Ok(()) => {}
                Err(SessionEnd::SendFailed) => return self.read_final_status().await,
                Err(end) => return end,
            }
        }
    }

    /// Reads why the manager has ended the stream. A send can fail before that status is read, and the status may say
    /// that this node was removed, or name the leader.
    async fn read_final_status(&mut self) -> SessionEnd {
        let reading = async {
            loop {
                if let Err(end) = self.next_frame().await {
                    return end;
                }
            }
        };
        timeout(FINAL_STATUS_TIMEOUT, reading)
            .await
            .unwrap_or(SessionEnd::SendFailed)
    }

    /// Sends everything that is pending, then a heartbeat with the announcement.
    async fn announce(&mut self, announcement: Announcement, parts: &SessionParts) -> Result<(), SessionEnd> {
        self.send_pending(parts.outgoing.take_now()).await?;
        let released = parts.volumes.released().borrow().clone();
        self.send_released(&released).await?;
        self.announced = announcement;
        self.send_heartbeat(NO_RENEWAL).await
    }

    /// Sends a heartbeat, which also requests the lease renewal with the number `lease`, unless that is [`NO_RENEWAL`].
    async fn send_heartbeat(&mut self, lease: u64) -> Result<(), SessionEnd> {
        if let Some(pressure) = self.pressure.poll_change() {
            let model::NodePressure {
                cpu,
                memory,
                disk,
                disk_space,
            } = pressure;
            let pressure = Pressure {
                cpu,
                memory,
                disk,
                disk_space,
            };
            send(&self.frames, ToManager::Pressure(pressure)).await?;
        }
        self.heartbeats.push_back(SentHeartbeat {
            report: self.last_report,
            announcement: self.announced.number,
        });
        let departure = self.announced.departure.into();
        let heartbeat = Heartbeat {
            lease,
            time_ns: wall_clock_ns(),
            ahead_ns_max: self.ahead_ns_max,
            departure,
        };
        send(&self.frames, ToManager::Heartbeat(heartbeat)).await
    }

    async fn next_frame(&mut self) -> Result<FromManager, SessionEnd> {
        loop {
            match self.inbound.message().await {
                Ok(Some(ManagerFrame { kind: Some(kind) })) => return Ok(kind),
                // Ignore frame types from newer managers.
                Ok(Some(ManagerFrame { kind: None })) => {}
                Ok(None) => return Err(SessionEnd::Closed),
                Err(status) => return Err(status_error(status)),
            }
        }
    }

    async fn handle_frame(
        &mut self,
        frame: FromManager,
        parts: &SessionParts,
        manager_picker: &mut ManagerPicker,
    ) -> Result<(), SessionEnd> {
        match frame {
            FromManager::Welcome(_) => Err(SessionEnd::Protocol("a second welcome")),
            FromManager::Assignments(assignments) => {
                let mut diff: AssignmentDiff = codec::decode(&assignments.diff)?;
                parts.volumes.take_from(&mut diff);
                parts.input(Input::Assignments(diff)).await
            }
            FromManager::Heartbeat(reply) => {
                if reply.heartbeat_ms > 0 {
                    self.set_period(reply.heartbeat_ms);
                }
                if reply.time_ns > 0 {
                    self.ahead_ns_max = Some(wall_clock_ns().saturating_sub(reply.time_ns));
                }
                let Some(SentHeartbeat { report, announcement }) = self.heartbeats.pop_front() else {
                    return Ok(());
                };
                self.announcer.acknowledge(announcement);
                match report {
                    Some(sequence) => parts.input(Input::ReportsAcknowledged { sequence }).await,
                    None => Ok(()),
                }
            }
            FromManager::Renewed(renewed) => parts.input(Input::LeaseRenewed { number: renewed.lease }).await,
            FromManager::ImagePlan(frame) => parts.input(Input::ImagePlan(codec::decode(&frame.plan)?)).await,
            FromManager::Cluster(cluster) => handle_cluster_update(cluster, parts, manager_picker).await,
            FromManager::Logs(wanted) => {
                parts.request_logs(codec::decode(&wanted.request)?);
                Ok(())
            }
        }
    }

    async fn send_released(&mut self, volumes: &ReleasedVolumes) -> Result<(), SessionEnd> {
        if volumes.is_empty() {
            return Ok(());
        }
        let volumes = codec::encode(volumes)?.into();
        send(&self.frames, ToManager::VolumesReleased(VolumesReleased { volumes })).await
    }

    async fn send_load(&mut self, report: LoadReport) -> Result<(), SessionEnd> {
        let report = codec::encode(&report)?.into();
        // A leader before version 11 does not know this frame. It never asks for samples, but after a restore the node
        // may still have assignments from a newer leader.
        if self.leader_version < FormatVersion::V11 {
            return Ok(());
        }
        send(&self.frames, ToManager::Load(Load { report })).await
    }

    async fn send_health(&mut self, health: &mut watch::Receiver<Option<HealthReport>>) -> Result<(), SessionEnd> {
        let report = health.borrow_and_update().as_ref().map(codec::encode).transpose()?;
        match report {
            // A leader before version 14 does not know this frame.
            Some(report) if self.leader_version >= FormatVersion::V14 => {
                send(&self.frames, ToManager::Health(HostHealth { report: report.into() })).await
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Sends the list of local volumes if it has changed.
    async fn send_local_volumes(&mut self) -> Result<(), SessionEnd> {
        // A leader before version 6 does not know this frame.
        if self.leader_version < FormatVersion::V6 || !self.unsent_volumes.has_changed().unwrap_or(false) {
            return Ok(());
        }
        let report = codec::encode(&*self.unsent_volumes.borrow_and_update())?.into();
        send(&self.frames, ToManager::LocalVolumes(LocalVolumes { report })).await
    }

    async fn send_pending(&mut self, pending: PendingReports) -> Result<(), SessionEnd> {
        if pending.resync {
            return Err(SessionEnd::Resync);
        }
        // The volumes go before the task statuses. Once a task has ended, the leader drops the record of any of its
        // volumes that the node has not listed.
        self.send_local_volumes().await?;
        if let Some(lease) = pending.renewal {
            self.send_heartbeat(lease).await?;
        }
        let sequence = pending.sequence;
        let applied = pending.applied;
        if let Some(faults) = &pending.path_faults {
            self.send_path_faults(faults).await?;
        }
        if let Some(verification) = &pending.verified {
            let verification = codec::encode(verification)?.into();
            send(&self.frames, ToManager::Verified(Verified { verification })).await?;
        }
        if let Some(specs) = &pending.attachments {
            let specs = codec::encode(specs)?.into();
            send(&self.frames, ToManager::Attachments(Attachments { requests: specs })).await?;
        }
        // A leader before version 5 does not know this frame. The core may have made the report for the previous
        // leader.
        if let Some(report) = &pending.images
            && self.leader_version >= FormatVersion::V5
        {
            let report = codec::encode(report)?.into();
            send(&self.frames, ToManager::Images(Images { report })).await?;
        }
        if let Some(reports) = &pending.moves {
            let reports = codec::encode(reports)?.into();
            send(&self.frames, ToManager::Moves(MoveStatuses { reports })).await?;
        }
        if let Some(reports) = &pending.data_jobs {
            let reports = codec::encode(reports)?.into();
            send(&self.frames, ToManager::DataJobs(DataJobStatuses { reports })).await?;
        }
        if pending.has_reports() {
            let reports = codec::encode(&pending.reports())?.into();
            send(&self.frames, ToManager::Statuses(TaskStatuses { reports })).await?;
            self.last_report = sequence.or(self.last_report);
        }
        match applied {
            Some(revision) => self.send_applied(revision.0).await,
            None => Ok(()),
        }
    }

    /// Reports the faults. If the leader's own host is unreachable, also gives the leader a short time to answer.
    async fn send_path_faults(&mut self, faults: &model::PathFaults) -> Result<(), SessionEnd> {
        send(&self.frames, ToManager::PathFaults(path_faults_frame(faults))).await?;
        let is_leader_silent = self.leader.is_some_and(|leader| faults.unreachable.contains(&leader));
        // Use the short timeout only after this session has applied assignments. Each new session repeats this report,
        // and the reply could queue behind the full assignment set, so every session would time out.
        if is_leader_silent && self.applied_revision > 0 {
            self.reply_due.get_or_insert(Instant::now() + SILENT_LEADER_TIMEOUT);
            self.send_heartbeat(NO_RENEWAL).await?;
        }
        Ok(())
    }

    async fn send_applied(&mut self, revision: u64) -> Result<(), SessionEnd> {
        self.applied_revision = revision;
        let busy_task_ids = self.open_requests.borrow().iter().map(ToString::to_string).collect();
        let applied = Applied {
            revision,
            busy_task_ids,
        };
        send(&self.frames, ToManager::Applied(applied)).await
    }

    /// Adopts the leader's heartbeat interval. Zero means that the leader has not sent one.
    fn set_period(&mut self, milliseconds: u64) {
        if milliseconds > 0 {
            self.heartbeat_period = Duration::from_millis(milliseconds).clamp(HEARTBEAT_MIN, HEARTBEAT_MAX);
        }
    }
}

fn path_faults_frame(faults: &model::PathFaults) -> PathFaults {
    PathFaults {
        unreachable_ids: id_texts(&faults.unreachable),
        low_mtu_ids: id_texts(&faults.low_mtu),
        bad_checksum_ids: id_texts(&faults.bad_checksum),
        tcp_black_hole_ids: id_texts(&faults.tcp_black_hole),
        fallback_port_ids: id_texts(&faults.on_fallback_port),
        daemon_away_ids: id_texts(&faults.daemon_away),
        software_checksums: faults.software_checksums,
        tunnel_unreachable_ids: id_texts(&faults.tunnel_unreachable),
        ports_in_use: faults.ports_in_use.iter().cloned().collect(),
        tunnel_filtered: faults.tunnel_filtered,
        network_error: faults.network_error.clone(),
    }
}

fn id_texts(nodes: &BTreeSet<NodeId>) -> Vec<String> {
    nodes.iter().map(ToString::to_string).collect()
}

/// Applies a cluster update from the manager and forwards it to the node.
async fn handle_cluster_update(
    cluster: Cluster,
    parts: &SessionParts,
    manager_picker: &mut ManagerPicker,
) -> Result<(), SessionEnd> {
    if manager_picker.replace(cluster.managers.clone()) {
        parts.event(WorkerEvent::Managers(cluster.managers)).await?;
    }
    match cluster.role.as_str() {
        "manager" => parts.event(WorkerEvent::RoleWanted(Role::Manager)).await?,
        "worker" => parts.event(WorkerEvent::RoleWanted(Role::Worker)).await?,
        _ => {}
    }
    if !cluster.root_pem.is_empty() {
        parts
            .update_authority(Authority {
                root_pem: cluster.root_pem,
                issuer: cluster.issuer,
            })
            .await?;
    }
    Ok(())
}

async fn send(frames: &mpsc::Sender<WorkerFrame>, kind: ToManager) -> Result<(), SessionEnd> {
    frames
        .send(WorkerFrame { kind: Some(kind) })
        .await
        .map_err(|_| SessionEnd::SendFailed)
}

/// Nanoseconds since the Unix epoch.
fn wall_clock_ns() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_nanos()).unwrap_or(i64::MAX)
}

fn status_error(status: tonic::Status) -> SessionEnd {
    SessionEnd::Status(Box::new(status))
}

/// The lease number of a heartbeat that requests no renewal.
const NO_RENEWAL: u64 = 0;

/// Metadata key in which a follower's rejection gives the leader's address.
const LEADER_METADATA: &str = "shoal-leader";

/// Metadata key with which the leader rejects a node that is not a swarm member.
const REMOVED_METADATA: &str = "shoal-removed";
