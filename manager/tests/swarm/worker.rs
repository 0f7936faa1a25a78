//! A fake worker that opens a session, applies the assignments that it receives, and sends the frames that a test
//! specifies.

use std::time::Duration;

use shoal_manager::tls::{ManagerConnector, NodeTls};
use shoal_proto::codec::{decode, encode};
use shoal_proto::grpc::dispatcher_client::DispatcherClient;
use shoal_proto::grpc::manager_frame::Kind;
use shoal_proto::grpc::worker_frame::Kind as WorkerKind;
use shoal_proto::grpc::{Applied, Cluster, Heartbeat, ManagerFrame, Register, TaskStatuses, WorkerFrame};
use shoal_proto::model::{AssignmentDiff, AssignmentSet, NodeDescription, ResourceReservations, Revision, TaskReport};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::host::with_deadline;

pub(crate) struct Worker {
    pub(crate) frames: mpsc::Sender<WorkerFrame>,
    pub(crate) stream: Streaming<ManagerFrame>,
    pub(crate) assignments: AssignmentSet,
    pub(crate) revision: Revision,
    /// The base revision of each diff received so far.
    pub(crate) bases: Vec<Revision>,
    pub(crate) cluster: Option<Cluster>,
}

impl Worker {
    pub(crate) async fn open(tls: &NodeTls, manager: &str) -> Result<Self, Status> {
        Self::open_as(&Self::description(), tls, manager).await
    }

    /// Returns what a worker reports about itself, unless the test specifies otherwise.
    pub(crate) fn description() -> NodeDescription {
        NodeDescription {
            hostname: "worker".to_owned(),
            resources: ResourceReservations {
                nano_cpus: 4_000_000_000,
                memory_bytes: 8 << 30,
            },
            ..NodeDescription::default()
        }
    }

    pub(crate) async fn open_as(description: &NodeDescription, tls: &NodeTls, manager: &str) -> Result<Self, Status> {
        let connected = ManagerConnector::new(&tls.client).connect(manager).await;
        let channel = connected.map_err(|error| Status::unavailable(error.to_string()))?;
        let (frames, outgoing) = mpsc::channel(16);
        let register = Register {
            description: encode(description).unwrap().into(),
            data_path_address: String::new(),
        };
        frames
            .try_send(WorkerFrame {
                kind: Some(WorkerKind::Register(register)),
            })
            .unwrap();
        let mut client = DispatcherClient::new(channel);
        let stream = with_deadline("a session", client.session(ReceiverStream::new(outgoing)))
            .await?
            .into_inner();
        let mut worker = Self {
            frames,
            stream,
            assignments: AssignmentSet::default(),
            revision: Revision(0),
            bases: Vec::new(),
            cluster: None,
        };
        match worker.frame().await? {
            Kind::Welcome(welcome) => assert!(!welcome.session_id.is_empty()),
            other => panic!("the first frame is {other:?}"),
        }
        Ok(worker)
    }

    /// Receives and applies the next frame.
    pub(crate) async fn frame(&mut self) -> Result<Kind, Status> {
        let frame = with_deadline("a frame", self.stream.message()).await?;
        let Some(kind) = frame.and_then(|frame| frame.kind) else {
            return Err(Status::cancelled("the stream ended"));
        };
        match &kind {
            Kind::Assignments(assignments) => {
                let diff: AssignmentDiff = decode(&assignments.diff).unwrap();
                assert!(
                    diff.base == Revision(0) || diff.base == self.revision,
                    "the diff's base is not the current revision"
                );
                self.bases.push(diff.base);
                self.revision = diff.result;
                self.assignments.apply(diff);
            }
            Kind::Cluster(cluster) => self.cluster = Some(cluster.clone()),
            _ => {}
        }
        Ok(kind)
    }

    /// Reads frames and sends heartbeats until `predicate` holds.
    pub(crate) async fn until(&mut self, what: &str, mut predicate: impl FnMut(&Self) -> bool) {
        let mut beat = tokio::time::interval(Duration::from_millis(500));
        with_deadline(what, async {
            while !predicate(self) {
                tokio::select! {
                    frame = self.frame() => drop(frame.unwrap()),
                    _ = beat.tick() => self.try_heartbeat(),
                }
            }
        })
        .await;
    }

    pub(crate) fn try_heartbeat(&self) {
        let _ = self.frames.try_send(WorkerFrame {
            kind: Some(WorkerKind::Heartbeat(Heartbeat::default())),
        });
    }

    pub(crate) async fn heartbeat(&self) {
        let frame = WorkerFrame {
            kind: Some(WorkerKind::Heartbeat(Heartbeat::default())),
        };
        self.frames.send(frame).await.unwrap();
    }

    /// Acknowledges the latest assignments as applied.
    pub(crate) async fn applied(&self) -> Result<(), Status> {
        self.send(WorkerKind::Applied(Applied {
            revision: self.revision.0,
            ..Applied::default()
        }))
        .await
    }

    pub(crate) async fn report(&self, reports: &[TaskReport]) -> Result<(), Status> {
        self.send(WorkerKind::Statuses(TaskStatuses {
            reports: encode(reports).unwrap().into(),
        }))
        .await
    }

    pub(crate) async fn send(&self, kind: WorkerKind) -> Result<(), Status> {
        let frame = WorkerFrame { kind: Some(kind) };
        self.frames
            .send(frame)
            .await
            .map_err(|_| Status::cancelled("the stream ended"))
    }
}
