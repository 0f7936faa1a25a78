//! Progress messages of pull, push and load, with Docker's wording.
//!
//! Owns the messages and their broadcast to all listeners of a pull. The API layer owns their JSON form. Invariant: a
//! slow listener never slows the pull and never loses a final message. Byte counters are coalesced; all other messages
//! (a handful per layer) are queued.

use std::{
    collections::VecDeque,
    fmt,
    sync::{Arc, Mutex, PoisonError},
};

use tokio::sync::{Notify, mpsc};
use tokio_util::sync::CancellationToken;

use super::digest::Digest;

/// One progress message; its [`Display`](fmt::Display) is the text that Docker shows as `status`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Progress {
    /// The short layer ID (12 hex digits), or the tag for [`Status::PullingFrom`]. `None` for the final messages.
    pub id: Option<String>,
    pub status: Status,
}

/// The state that a progress message reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Status {
    /// The pull started. Holds the repository path.
    PullingFrom(String),
    /// The layer is queued for download.
    PullingFsLayer,
    /// The layer is waiting for a download slot.
    Waiting,
    /// Bytes downloaded so far.
    Downloading(Counter),
    /// A failed download will be retried.
    Retrying {
        /// Seconds to the next attempt.
        seconds: u64,
    },
    /// The download finished and is being verified against its digest.
    VerifyingChecksum,
    /// The layer is downloaded and verified.
    DownloadComplete,
    /// Compressed bytes of the layer that have been unpacked.
    Extracting(Counter),
    /// The layer is in the store.
    PullComplete,
    /// The layer was already in the store.
    AlreadyExists,
    /// The digest that the reference resolved to.
    Digest(Digest),
    /// A new image was downloaded. Holds the familiar name.
    Downloaded(String),
    /// The image was already up to date. Holds the familiar name.
    UpToDate(String),
    /// The push started. Holds the repository's full name.
    PushingTo(String),
    /// The layer is queued for upload.
    Preparing,
    /// Bytes of the layer's archive that were read for upload.
    Pushing(Counter),
    Pushed,
    /// The repository already has the layer.
    LayerAlreadyExists,
    /// The registry copied the layer from this repository.
    MountedFrom(String),
    /// A tag was pushed. The digest and size are its manifest's.
    PushedTag {
        tag: String,
        digest: Digest,
        size: u64,
    },
    /// Bytes of the layer's archive that were unpacked.
    LoadingLayer(Counter),
    /// Something that the user should know.
    Note(String),
}

/// Progress in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Counter {
    pub current: u64,
    /// 0 if unknown.
    pub total: u64,
}

impl Progress {
    /// Returns the counter for Docker's `progressDetail`, if this message has one.
    #[must_use]
    pub fn counter(&self) -> Option<Counter> {
        match self.status {
            Status::Downloading(counter)
            | Status::Extracting(counter)
            | Status::Pushing(counter)
            | Status::LoadingLayer(counter) => Some(counter),
            _ => None,
        }
    }

    /// Returns whether Docker includes a `progressDetail`, possibly empty, in this message.
    #[must_use]
    pub fn has_detail(&self) -> bool {
        self.id.is_some() && !matches!(self.status, Status::PullingFrom(_))
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.status {
            Status::PullingFrom(path) => write!(f, "Pulling from {path}"),
            Status::PullingFsLayer => f.write_str("Pulling fs layer"),
            Status::Waiting => f.write_str("Waiting"),
            Status::Downloading(_) => f.write_str("Downloading"),
            Status::Retrying { seconds: 1 } => f.write_str("Retrying in 1 second"),
            Status::Retrying { seconds } => write!(f, "Retrying in {seconds} seconds"),
            Status::VerifyingChecksum => f.write_str("Verifying Checksum"),
            Status::DownloadComplete => f.write_str("Download complete"),
            Status::Extracting(_) => f.write_str("Extracting"),
            Status::PullComplete => f.write_str("Pull complete"),
            Status::AlreadyExists => f.write_str("Already exists"),
            Status::Digest(digest) => write!(f, "Digest: {digest}"),
            Status::Downloaded(name) => write!(f, "Status: Downloaded newer image for {name}"),
            Status::UpToDate(name) => write!(f, "Status: Image is up to date for {name}"),
            Status::PushingTo(name) => write!(f, "The push refers to repository [{name}]"),
            Status::Preparing => f.write_str("Preparing"),
            Status::Pushing(_) => f.write_str("Pushing"),
            Status::Pushed => f.write_str("Pushed"),
            Status::LayerAlreadyExists => f.write_str("Layer already exists"),
            Status::MountedFrom(repository) => write!(f, "Mounted from {repository}"),
            Status::PushedTag { tag, digest, size } => write!(f, "{tag}: digest: {digest} size: {size}"),
            Status::LoadingLayer(_) => f.write_str("Loading layer"),
            Status::Note(text) => f.write_str(text),
        }
    }
}

/// Broadcasts an operation's progress to all listeners, including those that subscribe later.
#[derive(Debug, Clone, Default)]
pub(super) struct ProgressSender {
    shared: Arc<Mutex<Subscribers>>,
}

#[derive(Debug, Default)]
struct Subscribers {
    /// The latest message for each ID, in order of first appearance. New listeners receive these first.
    latest: Vec<Progress>,
    listeners: Vec<Arc<Inbox>>,
}

#[derive(Debug, Default)]
struct Inbox {
    queue: Mutex<VecDeque<Progress>>,
    arrived: Notify,
}

impl ProgressSender {
    pub(super) fn layer(&self, id: &str, status: Status) {
        self.send(Progress {
            id: Some(id.to_owned()),
            status,
        });
    }

    pub(super) fn overall(&self, status: Status) {
        self.send(Progress { id: None, status });
    }

    pub(super) fn send(&self, message: Progress) {
        let mut subscribers = self.shared.lock().unwrap_or_else(PoisonError::into_inner);
        match subscribers
            .latest
            .iter_mut()
            .find(|known| message.id.is_some() && known.id == message.id)
        {
            Some(known) => *known = message.clone(),
            None => subscribers.latest.push(message.clone()),
        }
        for inbox in &subscribers.listeners {
            inbox.push(message.clone());
        }
    }

    /// Runs `work` and forwards the messages to `out`, until all are sent or `out` is closed.
    pub(super) async fn forward<T>(&self, out: Option<mpsc::Sender<Progress>>, work: impl Future<Output = T>) -> T {
        let Some(out) = out else { return work.await };
        let listener = self.listen();
        let done = CancellationToken::new();
        let work = async {
            let outcome = work.await;
            done.cancel();
            outcome
        };
        let forward = async {
            loop {
                let message = tokio::select! {
                    biased;
                    message = listener.next() => Some(message),
                    // Once the work has ended, only the messages that are already queued are forwarded.
                    () = done.cancelled() => listener.next_ready(),
                };
                let Some(message) = message else { return };
                if out.send(message).await.is_err() {
                    return;
                }
            }
        };
        tokio::join!(work, forward).0
    }

    fn listen(&self) -> Listener {
        let mut subscribers = self.shared.lock().unwrap_or_else(PoisonError::into_inner);
        let inbox = Arc::new(Inbox {
            queue: Mutex::new(subscribers.latest.iter().cloned().collect()),
            ..Inbox::default()
        });
        inbox.arrived.notify_one();
        subscribers.listeners.push(Arc::clone(&inbox));
        Listener {
            sender: self.clone(),
            inbox,
        }
    }
}

impl Inbox {
    /// Queues a message. A byte counter replaces a queued counter of the same layer and kind, which bounds the queue.
    fn push(&self, message: Progress) {
        let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
        let is_counter = message.counter().is_some();
        let superseded = queue.iter_mut().find(|queued| {
            is_counter
                && queued.id == message.id
                && std::mem::discriminant(&queued.status) == std::mem::discriminant(&message.status)
        });
        match superseded {
            Some(queued) => *queued = message,
            None => queue.push_back(message),
        }
        self.arrived.notify_one();
    }
}

/// One listener of a pull.
#[derive(Debug)]
struct Listener {
    sender: ProgressSender,
    inbox: Arc<Inbox>,
}

impl Listener {
    /// Waits for the next message. The stream never ends, so the caller races it against the pull's result.
    async fn next(&self) -> Progress {
        loop {
            if let Some(message) = self.next_ready() {
                return message;
            }
            self.inbox.arrived.notified().await;
        }
    }

    /// Returns the next queued message without waiting.
    fn next_ready(&self) -> Option<Progress> {
        self.inbox
            .queue
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .pop_front()
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        let mut subscribers = self.sender.shared.lock().unwrap_or_else(PoisonError::into_inner);
        subscribers.listeners.retain(|inbox| !Arc::ptr_eq(inbox, &self.inbox));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn downloading(current: u64) -> Status {
        Status::Downloading(Counter { current, total: 10 })
    }

    #[test]
    fn counters_coalesce_and_the_rest_keeps_its_order() {
        let progress_sender = ProgressSender::default();
        let listener = progress_sender.listen();
        progress_sender.layer("a", Status::PullingFsLayer);
        for current in 0..5 {
            progress_sender.layer("a", downloading(current));
            progress_sender.layer("b", downloading(current));
        }
        progress_sender.layer("a", Status::DownloadComplete);
        let seen: Vec<_> = std::iter::from_fn(|| listener.next_ready())
            .map(|m| (m.id.unwrap(), m.status))
            .collect();
        let expected = [
            ("a", Status::PullingFsLayer),
            ("a", downloading(4)),
            ("b", downloading(4)),
            ("a", Status::DownloadComplete),
        ];
        assert_eq!(seen, expected.map(|(id, status)| (id.to_owned(), status)));
    }

    #[tokio::test]
    async fn late_listener_receives_the_latest_state_of_every_layer() {
        let progress_sender = ProgressSender::default();
        progress_sender.layer("a", Status::PullingFsLayer);
        progress_sender.layer("b", downloading(3));
        progress_sender.layer("a", Status::PullComplete);
        let listener = progress_sender.listen();
        assert_eq!(listener.next().await.to_string(), "Pull complete");
        assert_eq!(listener.next().await.counter(), Some(Counter { current: 3, total: 10 }));
        drop(listener);
        assert!(progress_sender.shared.lock().unwrap().listeners.is_empty());
    }
}
