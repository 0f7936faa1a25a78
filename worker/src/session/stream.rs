//! One session, from `Register` to its end.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use shoal_network::{host_routes, host_routes_changed_from};
use shoal_proto::codec;
use shoal_proto::grpc::dispatcher_client::DispatcherClient;
use shoal_proto::grpc::manager_frame::Kind as FromManager;
use shoal_proto::grpc::worker_frame::Kind as ToManager;
use shoal_proto::grpc::{
    Applied, Cluster, Guests, Heartbeat, ManagerFrame, PathFaults, Register, Shortage, TaskStatuses, Verified,
    VolumesReleased, WorkerFrame,
};
use shoal_proto::model::{self, AssignmentDiff, CsiNode, HostRoute, NodeDescription, ReleasedVolumes, Role, TunnelKey};
use shoal_worker_core::Input;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::Channel;

use super::SessionParts;
use super::candidates::Candidates;
use super::outgoing::Waiting;
use super::pressure::PressureGauge;
use crate::limits::{
    ASSIGNMENT_BYTES_MAX, FRAMES_WAITING, HEARTBEAT_DEFAULT, HEARTBEAT_RANGE, HEARTBEATS_MISSED, REGISTER_TIMEOUT,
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
    #[error("the manager did not answer in time")]
    Silent,
    #[error("the manager sent what can't be read")]
    Codec(#[from] codec::CodecError),
    #[error("the manager broke the protocol: {0}")]
    Protocol(&'static str),
    #[error("the assignments did not fit: the whole set is asked for")]
    Resync,
    #[error("this node's keys of the tunnel have changed: the managers are told anew")]
    Keys,
    #[error("this host's routes have changed: the managers are told anew")]
    Routes,
    #[error("a CSI plugin has come: the managers are told anew")]
    Plugins,
    #[error("the worker stops")]
    Stopped,
}

impl SessionEnd {
    /// The leader's address, when the manager that was asked is another and knows it.
    pub(super) fn leader(&self) -> Option<String> {
        let Self::Status(status) = self else { return None };
        let leader = status.metadata().get(LEADER_METADATA)?.to_str().ok()?;
        (!leader.is_empty()).then(|| leader.to_owned())
    }

    /// Whether the leader said that this node is none of the swarm.
    pub(super) fn is_removal(&self) -> bool {
        matches!(self, Self::Status(status) if status.metadata().contains_key(REMOVED_METADATA))
    }

    /// Whether the manager does not take this node's certificate.
    pub(super) fn is_about_certificate(&self) -> bool {
        matches!(self, Self::Status(status) if status.code() == tonic::Code::Unauthenticated)
    }
}

/// A session that is registered.
pub(super) struct Stream {
    frames: mpsc::Sender<WorkerFrame>,
    inbound: Streaming<ManagerFrame>,
    period: Duration,
    /// For each heartbeat under way, the last report that went before it: its answer acknowledges that.
    heartbeats: VecDeque<Option<u64>>,
    last_report: Option<u64>,
    /// How far this host's clock was ahead of the manager's, at most, when its last answer came, in nanoseconds.
    ahead_ns_max: Option<i64>,
    /// The keys of the tunnel that this session told.
    told: Vec<TunnelKey>,
    /// The host's routes that it told.
    routes: Vec<HostRoute>,
    /// Has seen what it told of CSI plugins.
    plugins: watch::Receiver<BTreeMap<String, CsiNode>>,
    pressure: PressureGauge,
}

impl Stream {
    /// Connects, registers and waits to be welcomed.
    pub(super) async fn open(address: &str, parts: &SessionParts) -> Result<Self, SessionEnd> {
        let opening = async {
            let channel = parts.connect.connect(address).await.map_err(SessionEnd::Connect)?;
            Self::register(channel, parts).await
        };
        timeout(REGISTER_TIMEOUT, opening).await.map_err(|_| SessionEnd::Silent)?
    }

    async fn register(channel: Channel, parts: &SessionParts) -> Result<Self, SessionEnd> {
        let (frames, outbound) = mpsc::channel(FRAMES_WAITING);
        let told = parts.tunnel_keys.wished();
        let routes = tokio::task::spawn_blocking(host_routes).await.map_err(|_| SessionEnd::Stopped)?;
        let mut plugins = parts.volumes.described();
        let csi = plugins.borrow_and_update().clone();
        let description =
            NodeDescription { tunnel_keys: told.clone(), routes: routes.clone(), csi, ..parts.description.clone() };
        let register = Register {
            description: codec::encode(&description)?.into(),
            data_path_address: parts.data_path_address.to_string(),
        };
        send(&frames, ToManager::Register(register)).await?;
        let mut client = DispatcherClient::new(channel).max_decoding_message_size(ASSIGNMENT_BYTES_MAX);
        let answer = client.session(ReceiverStream::new(outbound)).await.map_err(refused)?;
        let mut stream = Self {
            frames,
            inbound: answer.into_inner(),
            period: HEARTBEAT_DEFAULT,
            heartbeats: VecDeque::new(),
            last_report: None,
            ahead_ns_max: None,
            told,
            routes,
            plugins,
            pressure: PressureGauge::default(),
        };
        match stream.next().await? {
            FromManager::Welcome(welcome) => {
                parts.tunnel_keys.told(stream.told.clone());
                stream.set_period(welcome.heartbeat_ms);
            }
            _ => return Err(SessionEnd::Protocol("the first frame is no welcome")),
        }
        Ok(stream)
    }

    /// Serves the session until it ends.
    pub(super) async fn serve(mut self, parts: &SessionParts, candidates: &mut Candidates) -> SessionEnd {
        let mut beat = Instant::now() + self.period;
        let mut heard = Instant::now();
        let mut tunnel_keys = parts.tunnel_keys.clone();
        let (told, routes) = (self.told.clone(), self.routes.clone());
        let mut other_routes = std::pin::pin!(host_routes_changed_from(&routes));
        let (mut plugins, mut released) = (self.plugins.clone(), parts.volumes.released());
        released.mark_changed();
        loop {
            let silence = heard + self.period * HEARTBEATS_MISSED;
            let outcome = tokio::select! {
                frame = self.next() => {
                    heard = Instant::now();
                    match frame {
                        Ok(frame) => {
                            let taken = self.take(frame, parts, candidates).await;
                            // The period may have become shorter.
                            beat = beat.min(heard + self.period);
                            taken
                        }
                        Err(end) => Err(end),
                    }
                }
                waiting = parts.outgoing.take() => self.send_waiting(waiting).await,
                () = tokio::time::sleep_until(beat) => {
                    beat = Instant::now() + self.period;
                    self.beat(0).await
                }
                () = tokio::time::sleep_until(silence) => Err(SessionEnd::Silent),
                // A session tells them at its beginning.
                () = tunnel_keys.changed_from(&told) => Err(SessionEnd::Keys),
                () = &mut other_routes => Err(SessionEnd::Routes),
                Ok(()) = plugins.changed() => Err(SessionEnd::Plugins),
                Ok(()) = released.changed() => {
                    let volumes = released.borrow_and_update().clone();
                    self.send_released(&volumes).await
                }
            };
            if let Err(end) = outcome {
                return end;
            }
        }
    }

    /// Says that this worker lives, and asks for this renewal of its lease unless that is zero.
    async fn beat(&mut self, lease: u64) -> Result<(), SessionEnd> {
        if let Some(model::Shortage { processors, memory, disk }) = self.pressure.news() {
            send(&self.frames, ToManager::Shortage(Shortage { processors, memory, disk })).await?;
        }
        self.heartbeats.push_back(self.last_report);
        let beat = Heartbeat { lease, time_ns: wall_clock_ns(), ahead_ns_max: self.ahead_ns_max };
        send(&self.frames, ToManager::Heartbeat(beat)).await
    }

    async fn next(&mut self) -> Result<FromManager, SessionEnd> {
        loop {
            match self.inbound.message().await {
                Ok(Some(ManagerFrame { kind: Some(kind) })) => return Ok(kind),
                // A frame of a newer manager: it means nothing here.
                Ok(Some(ManagerFrame { kind: None })) => {}
                Ok(None) => return Err(SessionEnd::Closed),
                Err(status) => return Err(refused(status)),
            }
        }
    }

    async fn take(
        &mut self,
        frame: FromManager,
        parts: &SessionParts,
        candidates: &mut Candidates,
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
                match self.heartbeats.pop_front().flatten() {
                    Some(sequence) => parts.input(Input::ReportsAcknowledged { sequence }).await,
                    None => Ok(()),
                }
            }
            FromManager::Renewed(renewed) => parts.input(Input::LeaseRenewed { number: renewed.lease }).await,
            FromManager::Cluster(cluster) => follow(cluster, parts, candidates).await,
            FromManager::Logs(wanted) => {
                parts.want_logs(codec::decode(&wanted.request)?);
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

    async fn send_waiting(&mut self, waiting: Waiting) -> Result<(), SessionEnd> {
        if waiting.resync {
            return Err(SessionEnd::Resync);
        }
        if let Some(lease) = waiting.renewal {
            self.beat(lease).await?;
        }
        let (sequence, applied) = (waiting.sequence, waiting.applied);
        if let Some(faults) = &waiting.path_faults {
            let kinds =
                [&faults.silent, &faults.narrow, &faults.garbled, &faults.stalled, &faults.unsealed, &faults.detoured];
            let [silent_ids, narrow_ids, garbled_ids, stalled_ids, unsealed_ids, detoured_ids] =
                kinds.map(|hosts| hosts.iter().map(ToString::to_string).collect());
            let taken_ports = faults.taken.iter().cloned().collect();
            let faults = PathFaults {
                silent_ids,
                narrow_ids,
                garbled_ids,
                stalled_ids,
                detoured_ids,
                sums_itself: faults.sums_itself,
                unsealed_ids,
                taken_ports,
                filtered: faults.filtered,
            };
            send(&self.frames, ToManager::PathFaults(faults)).await?;
        }
        if let Some(verification) = &waiting.verified {
            let verification = codec::encode(verification)?.into();
            send(&self.frames, ToManager::Verified(Verified { verification })).await?;
        }
        if let Some(wishes) = &waiting.guests {
            let wishes = codec::encode(wishes)?.into();
            send(&self.frames, ToManager::Guests(Guests { wishes })).await?;
        }
        if waiting.has_reports() {
            let reports = codec::encode(&waiting.reports())?.into();
            send(&self.frames, ToManager::Statuses(TaskStatuses { reports })).await?;
            self.last_report = sequence.or(self.last_report);
        }
        match applied {
            Some(revision) => send(&self.frames, ToManager::Applied(Applied { revision: revision.0 })).await,
            None => Ok(()),
        }
    }

    fn set_period(&mut self, milliseconds: u64) {
        if milliseconds > 0 {
            self.period = Duration::from_millis(milliseconds).clamp(HEARTBEAT_RANGE.0, HEARTBEAT_RANGE.1);
        }
    }
}

/// What the manager says of the swarm, for the node.
async fn follow(cluster: Cluster, parts: &SessionParts, candidates: &mut Candidates) -> Result<(), SessionEnd> {
    if candidates.replace(cluster.managers.clone()) {
        parts.event(WorkerEvent::Managers(cluster.managers)).await?;
    }
    match cluster.role.as_str() {
        "manager" => parts.event(WorkerEvent::RoleWanted(Role::Manager)).await?,
        "worker" => parts.event(WorkerEvent::RoleWanted(Role::Worker)).await?,
        _ => {}
    }
    if !cluster.root_pem.is_empty() {
        parts.authority_told(Authority { root_pem: cluster.root_pem, issuer: cluster.issuer }).await?;
    }
    Ok(())
}

async fn send(frames: &mpsc::Sender<WorkerFrame>, kind: ToManager) -> Result<(), SessionEnd> {
    frames.send(WorkerFrame { kind: Some(kind) }).await.map_err(|_| SessionEnd::Closed)
}

/// Nanoseconds since the Unix epoch.
fn wall_clock_ns() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_nanos()).unwrap_or(i64::MAX)
}

fn refused(status: tonic::Status) -> SessionEnd {
    SessionEnd::Status(Box::new(status))
}

/// Names the leader in the refusal of a manager that is not.
const LEADER_METADATA: &str = "shoal-leader";

/// Marks a leader's refusal to a node that is none of the swarm.
const REMOVED_METADATA: &str = "shoal-removed";
