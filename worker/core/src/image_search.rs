//! The search for one pinned image that this host lacks: what has been tried, and how to describe that to the user.
//!
//! The leader chooses each source. The history is kept here, so that it survives a leader change.

use shoal_proto::model::{ImageDigest, ImageRequest, ImageSource, PeerFault, Timestamp};
use shoal_syntax::project_files;

use crate::{CoreLimits, Failure, FailureKind};

/// The state of one search.
#[derive(Debug, Clone)]
pub(crate) struct Search {
    pub(crate) digest: ImageDigest,
    pub(crate) request: ImageRequest,
    /// When the current wait began, or the current download last made progress. For a spare copy that no peer could
    /// supply, it is a time in the future, at which the leader is asked again.
    pub(crate) since: Timestamp,
    /// Whether the tasks' status already says that they are waiting.
    pub(crate) is_wait_shown: bool,
    progress: String,
    registry_failure: Option<Failure>,
    /// The name of the last peer that failed, and the reason.
    peer_failure: Option<(String, String)>,
}

impl Search {
    pub(crate) fn new(digest: ImageDigest, request: ImageRequest, since: Timestamp) -> Self {
        let progress = String::new();
        Self {
            digest,
            request,
            since,
            is_wait_shown: false,
            progress,
            registry_failure: None,
            peer_failure: None,
        }
    }

    /// Returns whether the search waits for the leader to name a source.
    pub(crate) fn is_waiting(&self) -> bool {
        self.request.source.is_none()
    }

    pub(crate) fn uses_registry(&self) -> bool {
        self.request.source == Some(ImageSource::Registry)
    }

    pub(crate) fn begin_download(&mut self, source: ImageSource, now: Timestamp) {
        self.request.source = Some(source);
        self.since = now;
    }

    /// Records a download's progress, and returns the text for the tasks' status.
    pub(crate) fn progressed(&mut self, progress: &str, now: Timestamp) -> String {
        if self.progress != progress {
            progress.clone_into(&mut self.progress);
            self.since = now;
            self.request.is_stalled = false;
        }
        match &self.request.source {
            Some(ImageSource::Peer(peer)) => format!("fetching the image from node {}: {progress}", peer.name),
            _ => progress.to_owned(),
        }
    }

    /// Marks a download from the registry as stalled if it has made no progress for too long. Returns when to check
    /// again.
    pub(crate) fn check_stall(&mut self, now: Timestamp, limits: &CoreLimits) -> Option<Timestamp> {
        if !self.uses_registry() {
            return None;
        }
        let due = self.since + limits.pull_stall;
        self.request.is_stalled = now >= due;
        (now < due).then_some(due)
    }

    /// Records that the download failed, and asks for another source under a new attempt number.
    pub(crate) fn failed(&mut self, failure: Failure, fault: PeerFault, attempt: u64, now: Timestamp) {
        if let Some(ImageSource::Peer(peer)) = self.request.source.take() {
            self.request.failed_peers.insert(peer.node, fault);
            self.peer_failure = Some((peer.name, failure.message));
        } else {
            self.request.skips_registry = true;
            self.registry_failure = Some(failure);
        }
        self.request.attempt = attempt;
        self.request.is_stalled = false;
        self.since = now;
        self.is_wait_shown = false;
    }

    /// Returns the failure for the tasks when no source is left. It starts with the registry's error, as in Docker.
    pub(crate) fn exhausted(&self, image: &str) -> Failure {
        let (registry, kind) = match &self.registry_failure {
            Some(failure) => (failure.message.as_str(), failure.kind),
            None => ("No such image", FailureKind::Temporary),
        };
        match &self.peer_failure {
            Some((name, reason)) => Failure {
                message: format!("{registry}; fetching the image from node {name} also failed: {reason}"),
                kind: FailureKind::Temporary,
            },
            None if project_files::is_reference(image) => Failure {
                message: format!(
                    "{registry}; no node has the project's files {image}: run `shoal up` to send them again"
                ),
                kind,
            },
            None => Failure {
                message: format!(
                    "{registry}; no other node can provide the image: make it available in a registry, or build or \
                     load it on a manager and update the service"
                ),
                kind,
            },
        }
    }
}
