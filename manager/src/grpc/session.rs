//! One worker session: an actor between the worker's gRPC stream and the driver.
//!
//! Frames from the worker become control plane inputs, and events from the driver become frames. The session is closed
//! if the worker stops reading or sends an invalid frame.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use serde::de::DeserializeOwned;
use shoal_manager_core::{CloseReason, Input, SessionId, check_node_description};
use shoal_proto::codec::{decode, encode};
use shoal_proto::format::FORMAT_VERSION;
use shoal_proto::grpc::manager_frame::Kind as ManagerKind;
use shoal_proto::grpc::worker_frame::Kind as WorkerKind;
use shoal_proto::grpc::{
    Assignments, Cluster, Departure as WireDeparture, HeartbeatReply, ImagePlan, ManagerFrame, Register, Renewed,
    Welcome, WorkerFrame,
};
use shoal_proto::model::{
    Departure, NodeDescription, NodeId, NodePressure, PathFaults, Revision, Role, TaskId, Timestamp,
};
use shoal_syntax::human::byte_size;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming};

use super::skew::Skew;
use super::{mark_removed, not_leader};
use crate::ca::role_name;
use crate::driver::{Message, SessionEvent, SessionEvents, SwarmInfo};
use crate::handle::ManagerHandle;
use crate::limits::{DESCRIPTION_BYTES, REGISTER_TIMEOUT, SESSION_STALL_TIMEOUT};
use crate::tls::wall_clock;

pub(super) struct Session {
    pub(super) node: NodeId,
    /// The role in the worker's certificate.
    pub(super) role: Role,
    /// The certificate's `not_before` time.
    pub(super) certificate_since: Timestamp,
    pub(super) id: SessionId,
    /// The source IP address of the worker's connection.
    pub(super) observed: IpAddr,
    pub(super) manager: ManagerHandle,
    pub(super) frames: mpsc::Sender<Result<ManagerFrame, Status>>,
    pub(super) stop: CancellationToken,
}

/// How a session ended.
enum SessionEnd {
    /// The manager closed the session and sends this status to the worker.
    Rejected(Status),
    /// The worker disconnected.
    Disconnected,
}

impl From<Status> for SessionEnd {
    fn from(status: Status) -> Self {
        Self::Rejected(status)
    }
}

impl Session {
    pub(super) async fn run(self, mut stream: Streaming<WorkerFrame>) {
        let stop = self.stop.clone();
        let end = tokio::select! {
            () = stop.cancelled() => SessionEnd::Rejected(Status::unavailable("this manager is stopping")),
            end = self.serve(&mut stream) => end,
        };
        let closed = Input::SessionClosed {
            node: self.node,
            session: self.id,
        };
        // Fails only if the driver has exited, which also closes its sessions.
        let _ = self.manager.mailbox().send(Message::Inputs(vec![closed])).await;
        if let SessionEnd::Rejected(status) = end {
            tracing::debug!(node = %self.node, reason = status.message(), "closed a worker session");
            // A worker that is not reading does not receive the reason.
            let _ = self.frames.try_send(Err(status));
        }
    }

    async fn serve(&self, stream: &mut Streaming<WorkerFrame>) -> SessionEnd {
        match self.exchange_frames(stream).await {
            Ok(()) => SessionEnd::Disconnected,
            Err(end) => end,
        }
    }

    async fn exchange_frames(&self, stream: &mut Streaming<WorkerFrame>) -> Result<(), SessionEnd> {
        let register = self.registration(stream).await?;
        let mut heartbeat = self.heartbeat_period();
        self.send(ManagerKind::Welcome(Welcome {
            session_id: format!("{:016x}", self.id.0),
            format_version: FORMAT_VERSION,
            leader_id: self.manager.node().to_string(),
            heartbeat_ms: millis(heartbeat),
        }))
        .await?;
        let (events, mut queue) = SessionEvents::channel();
        self.send_to_driver(Message::OpenSession {
            opened: Box::new(self.opened_input(register)?),
            events,
        })
        .await?;
        // Report the role in the worker's certificate. It was already reported when the certificate was issued, but
        // that report may have been lost with a failed leader.
        self.send_to_driver(Message::Inputs(vec![Input::CertificateRole {
            node: self.node,
            role: self.role,
        }]))
        .await?;
        let mut skew = Skew::default();
        loop {
            tokio::select! {
                event = queue.recv() => {
                    let Some(event) = event else {
                        let text = "the session was closed because the manager stopped, or the node stopped reading it";
                        return Err(Status::resource_exhausted(text).into());
                    };
                    if let SessionEvent::SwarmInfo(info) = &event {
                        heartbeat = info.heartbeat;
                    }
                    let frame = self.event_frame(event)?;
                    self.send(frame).await?;
                }
                received = stream.message() => {
                    let Ok(Some(frame)) = received else { return Ok(()) };
                    let Some(kind) = frame.kind else {
                        return Err(Status::invalid_argument("unknown frame kind").into());
                    };
                    // A heartbeat also shows how far the worker's clock is from this manager's.
                    if let WorkerKind::Heartbeat(beat) = &kind
                        && let Some(ahead_ms) = skew.observe(beat, wall_clock())
                    {
                        let clock = Input::Clock { node: self.node, session: self.id, ahead_ms };
                        self.send_to_driver(Message::Inputs(vec![clock])).await?;
                    }
                    self.handle_frame(kind, heartbeat).await?;
                }
            }
        }
    }

    /// Converts an event from the driver to a frame for the worker. An error ends the session with that status.
    fn event_frame(&self, event: SessionEvent) -> Result<ManagerKind, Status> {
        match event {
            SessionEvent::SwarmInfo(info) => Ok(cluster_frame(info)),
            SessionEvent::Logs(wanted) => Ok(ManagerKind::Logs(wanted)),
            SessionEvent::Renewed(lease) => Ok(ManagerKind::Renewed(Renewed { lease })),
            SessionEvent::Assign(diff) => {
                let diff = encode(&*diff).map_err(|_| Status::internal("failed to encode the assignments"))?;
                Ok(ManagerKind::Assignments(Assignments { diff: diff.into() }))
            }
            SessionEvent::ImagePlan(plan) => {
                let plan = encode(&plan).map_err(|_| Status::internal("failed to encode the image plan"))?;
                Ok(ManagerKind::ImagePlan(ImagePlan { plan: plan.into() }))
            }
            SessionEvent::Close(reason) => Err(self.close_status(reason)),
        }
    }

    async fn registration(&self, stream: &mut Streaming<WorkerFrame>) -> Result<Register, SessionEnd> {
        let Ok(received) = timeout(REGISTER_TIMEOUT, stream.message()).await else {
            return Err(Status::deadline_exceeded("timed out waiting for the first frame").into());
        };
        let Ok(Some(frame)) = received else {
            return Err(SessionEnd::Disconnected);
        };
        let Some(WorkerKind::Register(register)) = frame.kind else {
            return Err(Status::invalid_argument("the first frame must be Register").into());
        };
        Ok(register)
    }

    /// Validates the worker's registration, and converts it to the input that opens the session.
    fn opened_input(&self, register: Register) -> Result<Input, Status> {
        let length = register.description.len();
        if length > DESCRIPTION_BYTES {
            return Err(Status::invalid_argument(format!(
                "the node description is too large: {}, limit {}; shorten the labels that its daemon is started with",
                byte_size(length),
                byte_size(DESCRIPTION_BYTES)
            )));
        }
        let mut description: NodeDescription = decode(&register.description)
            .map_err(|error| Status::invalid_argument(format!("cannot decode the node description: {error}")))?;
        check_node_description(&description).map_err(|error| Status::invalid_argument(error.message))?;
        description.certificate.since = self.certificate_since;
        let data_path_address = match register.data_path_address.as_str() {
            "" => None,
            text => Some(text.parse().map_err(|_| {
                Status::invalid_argument(format!("invalid data path address '{text}': expected an IP address"))
            })?),
        };
        let observed_address = match data_path_address {
            // A manager behind NAT connects to itself over loopback, which is not the node's address.
            Some(address) if self.observed.is_loopback() => address,
            Some(_) | None => self.observed,
        };
        Ok(Input::SessionOpened {
            node: self.node,
            session: self.id,
            description: Box::new(description),
            observed_address,
            data_path_address,
        })
    }

    /// Converts a worker's frame to the control plane's input.
    fn frame_input(&self, kind: WorkerKind) -> Result<Input, Status> {
        let node = self.node;
        let session = self.id;
        Ok(match kind {
            // A nonzero `lease` is the number of a lease renewal that the worker requests.
            WorkerKind::Heartbeat(beat) if beat.lease > 0 => Input::Renew {
                node,
                session,
                number: beat.lease,
            },
            WorkerKind::Heartbeat(_) => Input::Heartbeat { node, session },
            WorkerKind::Statuses(frame) => Input::Reports {
                node,
                session,
                reports: parse(&frame.reports, "task reports")?,
            },
            WorkerKind::Applied(applied) => {
                let tasks = applied.busy_task_ids.iter().map(|id| id.parse::<TaskId>());
                let open_requests = tasks
                    .collect::<Result<_, _>>()
                    .map_err(|_| Status::invalid_argument("invalid task ID"))?;
                Input::Applied {
                    node,
                    session,
                    revision: Revision(applied.revision),
                    open_requests,
                }
            }
            WorkerKind::PathFaults(faults) => Input::PathFaults {
                node,
                session,
                faults: path_faults(faults)?,
            },
            WorkerKind::Pressure(report) => {
                let pressure = NodePressure {
                    cpu: report.cpu,
                    memory: report.memory,
                    disk: report.disk,
                    disk_space: report.disk_space,
                };
                Input::Shortage {
                    node,
                    session,
                    shortage: pressure,
                }
            }
            WorkerKind::VolumesReleased(frame) => Input::VolumesReleased {
                node,
                session,
                volumes: parse(&frame.volumes, "released volumes")?,
            },
            WorkerKind::DataJobs(frame) => Input::DataJobReports {
                node,
                session,
                reports: parse(&frame.reports, "data job reports")?,
            },
            WorkerKind::Moves(frame) => Input::MoveReports {
                node,
                session,
                reports: parse(&frame.reports, "move reports")?,
            },
            WorkerKind::Verified(frame) => Input::Verified {
                node,
                session,
                verification: parse(&frame.verification, "verification result")?,
            },
            WorkerKind::Attachments(frame) => Input::Attachments {
                node,
                session,
                requests: parse(&frame.requests, "network attachment requests")?,
            },
            WorkerKind::Images(frame) => Input::Images {
                node,
                session,
                report: parse(&frame.report, "image report")?,
            },
            WorkerKind::Load(frame) => Input::Load {
                node,
                session,
                report: parse(&frame.report, "load report")?,
            },
            WorkerKind::Health(frame) => Input::Health {
                node,
                session,
                report: parse(&frame.report, "health report")?,
            },
            WorkerKind::LocalVolumes(frame) => Input::LocalVolumes {
                node,
                session,
                report: parse(&frame.report, "volume report")?,
            },
            WorkerKind::Register(_) => return Err(Status::invalid_argument("Register must be the first frame")),
        })
    }

    /// Passes a frame to the driver, and answers a heartbeat. A heartbeat may also announce a departure: that the
    /// worker is about to restart or shut down.
    async fn handle_frame(&self, kind: WorkerKind, heartbeat: Duration) -> Result<(), SessionEnd> {
        let announced = if let WorkerKind::Heartbeat(beat) = &kind {
            beat.departure()
        } else {
            WireDeparture::None
        };
        let input = self.frame_input(kind)?;
        let needs_reply = matches!(input, Input::Heartbeat { .. } | Input::Renew { .. });
        let departure = match announced {
            WireDeparture::None => None,
            WireDeparture::Restart => Some(Departure::Restart),
            WireDeparture::Shutdown => Some(Departure::Shutdown),
        };
        let mut inputs = vec![input];
        if let Some(departure) = departure {
            inputs.push(Input::Departure {
                node: self.node,
                session: self.id,
                departure,
            });
        }
        self.send_to_driver(Message::Inputs(inputs)).await?;
        if needs_reply {
            self.send(ManagerKind::Heartbeat(HeartbeatReply {
                heartbeat_ms: millis(heartbeat),
                time_ns: wall_clock().0,
                departure: announced.into(),
            }))
            .await?;
        }
        Ok(())
    }

    async fn send_to_driver(&self, message: Message) -> Result<(), Status> {
        self.manager
            .mailbox()
            .send(message)
            .await
            .map_err(|_| Status::unavailable("this manager has stopped"))
    }

    /// Queues a frame on the stream. A timeout means that the worker is not reading.
    async fn send(&self, kind: ManagerKind) -> Result<(), SessionEnd> {
        let frame = Ok(ManagerFrame { kind: Some(kind) });
        match timeout(SESSION_STALL_TIMEOUT, self.frames.send(frame)).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => Err(SessionEnd::Disconnected),
            Err(_) => {
                tracing::warn!(node = %self.node, "closed the session of a node that is not reading its stream");
                Err(Status::resource_exhausted("the session was closed because the node stopped reading it").into())
            }
        }
    }

    fn heartbeat_period(&self) -> Duration {
        let view = self.manager.view();
        view.cluster
            .as_ref()
            .map_or(Duration::from_secs(1), |cluster| cluster.spec.heartbeat_period)
    }

    fn close_status(&self, reason: CloseReason) -> Status {
        match reason {
            CloseReason::NotLeader => not_leader(self.manager.view().leader_address()),
            CloseReason::UnknownNode => mark_removed(Status::not_found(format!(
                "node {} is not in the swarm, or was removed from it: leave the swarm and join it again",
                self.node
            ))),
            CloseReason::Replaced => Status::aborted("the node opened another session"),
            CloseReason::UnknownSession => Status::aborted("unknown session: open a new one"),
            CloseReason::HeartbeatTimeout => Status::deadline_exceeded("the node's heartbeats timed out"),
        }
    }
}

fn parse<T: DeserializeOwned>(bytes: &[u8], what: &str) -> Result<T, Status> {
    decode(bytes).map_err(|error| Status::invalid_argument(format!("cannot decode the {what}: {error}")))
}

fn path_faults(faults: shoal_proto::grpc::PathFaults) -> Result<PathFaults, Status> {
    let nodes = |ids: &[String]| {
        let parsed: Result<BTreeSet<NodeId>, _> = ids.iter().map(|id| id.parse::<NodeId>()).collect();
        parsed.map_err(|error| Status::invalid_argument(format!("invalid node ID in a path fault report: {error}")))
    };
    Ok(PathFaults {
        unreachable: nodes(&faults.unreachable_ids)?,
        daemon_away: nodes(&faults.daemon_away_ids)?,
        low_mtu: nodes(&faults.low_mtu_ids)?,
        bad_checksum: nodes(&faults.bad_checksum_ids)?,
        tcp_black_hole: nodes(&faults.tcp_black_hole_ids)?,
        tunnel_unreachable: nodes(&faults.tunnel_unreachable_ids)?,
        on_fallback_port: nodes(&faults.fallback_port_ids)?,
        software_checksums: faults.software_checksums,
        tunnel_filtered: faults.tunnel_filtered,
        ports_in_use: faults.ports_in_use.into_iter().collect(),
        network_error: faults.network_error,
    })
}

fn cluster_frame(info: SwarmInfo) -> ManagerKind {
    ManagerKind::Cluster(Cluster {
        managers: info.managers.to_vec(),
        role: role_name(info.role).trim_start_matches("swarm-").to_owned(),
        root_pem: info.root_pem,
        issuer: info.issuer,
    })
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
