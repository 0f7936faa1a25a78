//! Reports a build's progress as BuildKit's vertices, the numbered entries that buildx displays.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use shoal_engine::OutputStream;
use shoal_image::{Digest, Status as PullStatus};
use tokio::sync::mpsc;

use super::wire::control::{self, StatusResponse, Timestamp, VertexLog, VertexStatus, VertexWarning};
use super::wire::now_unix_nanos;
use crate::{BuildError, Event, Step};

/// buildx shows a vertex as cancelled instead of failed if its error ends with this.
const CANCELED: &str = "context canceled";

/// The `Status` stream of one build. It ends when all clones and all vertices are dropped.
#[derive(Clone, Debug)]
pub(super) struct Progress {
    build_id: Arc<str>,
    /// The number of vertices that have been started.
    vertices: Arc<AtomicUsize>,
    updates: mpsc::Sender<StatusResponse>,
}

/// A vertex that has started.
#[derive(Debug)]
pub(super) struct Vertex {
    message: control::Vertex,
    updates: mpsc::Sender<StatusResponse>,
}

/// How a vertex ended.
enum Ending {
    Done,
    Cached,
    Failed(String),
}

impl Progress {
    pub(super) fn new(build_id: &str, updates: mpsc::Sender<StatusResponse>) -> Self {
        Self {
            build_id: build_id.into(),
            vertices: Arc::default(),
            updates,
        }
    }

    pub(super) async fn start(&self, name: String) -> Vertex {
        // `buildx bake` merges the vertices of its targets by digest, so the digest must be unique among builds.
        let identity = format!("{} {}", self.build_id, self.vertices.fetch_add(1, Ordering::Relaxed));
        let digest = Digest::sha256(identity.as_bytes()).to_string();
        let message = control::Vertex {
            digest,
            name,
            started: now(),
            ..control::Vertex::default()
        };
        let vertex = Vertex {
            message,
            updates: self.updates.clone(),
        };
        vertex
            .send(StatusResponse {
                vertices: vec![vertex.message.clone()],
                ..StatusResponse::default()
            })
            .await;
        vertex
    }

    /// Reports the builder's events until it has finished. Warnings appear under `definition`, the vertex that loaded
    /// the Dockerfile.
    pub(super) async fn relay(&self, mut events: mpsc::Receiver<Event>, definition: &Vertex) {
        let mut steps = HashMap::new();
        let mut pulls = HashMap::new();
        while let Some(event) = events.recv().await {
            match event {
                Event::Pull { image, progress } => {
                    let vertex = match pulls.remove(&image) {
                        Some(vertex) => vertex,
                        None => self.start(format!("[internal] pull {image}")).await,
                    };
                    let is_still_pulling = vertex.report_pull(progress).await;
                    if is_still_pulling {
                        pulls.insert(image, vertex);
                    }
                }
                Event::Started(step) => {
                    if let Some(name) = step_name(&step) {
                        steps.insert(step.number, self.start(name).await);
                    }
                }
                Event::Output { step, stream, data } => {
                    if let Some(vertex) = steps.get(&step.number) {
                        vertex.log(stream, data).await;
                    }
                }
                Event::Finished { step, cached, .. } => {
                    if let Some(vertex) = steps.remove(&step.number) {
                        let ending = if cached { Ending::Cached } else { Ending::Done };
                        vertex.end(ending).await;
                    }
                }
                Event::Failed { step, message } => {
                    if let Some(vertex) = steps.remove(&step.number) {
                        let is_cancelled = message.starts_with(&BuildError::cancelled().message);
                        let error = if is_cancelled { CANCELED.to_owned() } else { message };
                        vertex.end(Ending::Failed(error)).await;
                    }
                }
                Event::Warning(text) => definition.warn(text).await,
            }
        }
        let unfinished: Vec<Vertex> = steps.into_values().chain(pulls.into_values()).collect();
        for vertex in unfinished {
            vertex.end(Ending::Failed(CANCELED.to_owned())).await;
        }
    }
}

impl Vertex {
    /// Ends the vertex with the outcome of its work, and returns that.
    pub(super) async fn finish<T>(&self, result: Result<T, BuildError>) -> Result<T, BuildError> {
        let ending = match &result {
            Ok(_) => Ending::Done,
            Err(error) => Ending::Failed(error.message.clone()),
        };
        self.end(ending).await;
        result
    }

    /// Adds or updates the line `text` below the vertex. A byte count of zero is not shown.
    pub(super) async fn report(&self, text: &str, current: u64, total: u64, is_done: bool) {
        let status = VertexStatus {
            id: text.to_owned(),
            vertex: self.message.digest.clone(),
            current: current.cast_signed(),
            total: total.cast_signed(),
            time: now(),
            started: self.message.started,
            completed: if is_done { now() } else { None },
        };
        self.send(StatusResponse {
            statuses: vec![status],
            ..StatusResponse::default()
        })
        .await;
    }

    pub(super) async fn warn(&self, text: String) {
        let warning = VertexWarning {
            vertex: self.message.digest.clone(),
            level: 1,
            text: text.into(),
        };
        self.send(StatusResponse {
            warnings: vec![warning],
            ..StatusResponse::default()
        })
        .await;
    }

    /// Reports a pull's progress, and ends the vertex when the pull is complete. Returns whether the pull continues.
    async fn report_pull(&self, progress: shoal_image::Progress) -> bool {
        let layer = format!("layer {}", progress.id.unwrap_or_default());
        match progress.status {
            PullStatus::Downloading(bytes) => {
                let is_done = false;
                self.report(&layer, bytes.current, bytes.total, is_done).await;
            }
            PullStatus::PullComplete | PullStatus::AlreadyExists => {
                let is_done = true;
                self.report(&layer, 0, 0, is_done).await;
            }
            PullStatus::Downloaded(_) | PullStatus::UpToDate(_) => {
                self.end(Ending::Done).await;
                return false;
            }
            _ => {}
        }
        true
    }

    async fn log(&self, stream: OutputStream, data: Bytes) {
        let stream = match stream {
            OutputStream::Stdout => 1,
            OutputStream::Stderr => 2,
        };
        let log = VertexLog {
            vertex: self.message.digest.clone(),
            time: now(),
            stream,
            data,
        };
        self.send(StatusResponse {
            logs: vec![log],
            ..StatusResponse::default()
        })
        .await;
    }

    async fn end(&self, ending: Ending) {
        let cached = matches!(ending, Ending::Cached);
        let error = match ending {
            Ending::Failed(message) => message,
            Ending::Done | Ending::Cached => String::new(),
        };
        let message = control::Vertex {
            cached,
            error,
            completed: now(),
            ..self.message.clone()
        };
        self.send(StatusResponse {
            vertices: vec![message],
            ..StatusResponse::default()
        })
        .await;
    }

    /// Ignores a closed stream, because a client that does not follow the progress still gets its build.
    async fn send(&self, update: StatusResponse) {
        drop(self.updates.send(update).await);
    }
}

/// Names a step as BuildKit does. Returns `None` for a step that only changes the image's configuration.
fn step_name(step: &Step) -> Option<String> {
    let (number, total) = step.position?;
    // An unnamed first stage is not shown.
    let stage = if step.stage == "stage-0" {
        String::new()
    } else {
        format!("{} ", step.stage)
    };
    Some(format!("[{stage}{number}/{total}] {}", step.text))
}

fn now() -> Option<Timestamp> {
    Some(Timestamp::from_unix_nanos(now_unix_nanos()))
}
