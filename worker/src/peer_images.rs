//! The peer service `image`, over which one node fetches one image from another.
//!
//! The caller names a digest, the source accepts or refuses, and the image store does the transfer. Invariant: a stream is
//! served only if the leader has granted that image to that caller. The core decides whom to fetch from.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_boxed_async::boxed_async;
use shoal_image::{Digest, ImageId, ImageStore, Progress, PullOrigin, Reference, WantedImage};
use shoal_peer::{Caller, Handler, Peers, Stream};
use shoal_proto::model::{ImageGrant, ImagePeer, NodeId};
use shoal_worker_core::{Failure, FailureKind};
use tokio::io::AsyncWriteExt;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use crate::executor::chain;
use crate::limits::{IMAGE_GRANT_WAIT, IMAGE_REQUEST_TIMEOUT};

const SERVICE: &str = "image";

/// The reply to a digest: the reason for a refusal, if any.
type Refusal = Option<String>;

/// Both sides of the service.
#[derive(Debug, Clone)]
pub(crate) struct PeerImages {
    store: ImageStore,
    peers: Peers,
    grants: watch::Sender<BTreeSet<ImageGrant>>,
}

#[derive(Debug)]
pub(crate) enum FetchError {
    /// No connection could be made.
    Unreachable(Failure),
    Failed(Failure),
}

impl PeerImages {
    /// Registers the service, with no grants.
    pub(crate) fn serve(store: ImageStore, peers: Peers) -> Self {
        let grants = watch::Sender::default();
        peers.serve(
            SERVICE,
            Arc::new(ImageService {
                store: store.clone(),
                grants: grants.subscribe(),
            }),
        );
        Self { store, peers, grants }
    }

    /// Replaces the grants. Transfers that have begun continue.
    pub(crate) fn set_grants(&self, grants: BTreeSet<ImageGrant>) {
        self.grants.send_replace(grants);
    }

    /// Makes one attempt to fetch an image, whose reference has a digest, from a peer.
    pub(crate) async fn fetch(
        &self,
        image: &str,
        peer: &ImagePeer,
        progress: mpsc::Sender<Progress>,
    ) -> Result<ImageId, FetchError> {
        let reference = Reference::parse(image).map_err(|error| failed(chain(&error)))?;
        let digest = reference
            .digest()
            .cloned()
            .ok_or_else(|| failed(format!("image {image} has no digest")))?;
        // A local copy is enough only if this node could pass it on to others.
        if let Some(id) = self.store.find_by_digest(&digest)
            && self.store.can_send(&digest)
        {
            return Ok(id);
        }
        let connected = self.peers.connect(peer.node, &peer.address, SERVICE).await;
        let mut stream = connected.map_err(|error| FetchError::Unreachable(temporary_failure(chain(&error))))?;
        let request = async {
            stream.send(digest.as_str()).await?;
            stream.receive::<Refusal>().await
        };
        let reply = timeout(IMAGE_REQUEST_TIMEOUT, request)
            .await
            .map_err(|_| failed("the node did not reply".into()))?;
        if let Some(reason) = reply.map_err(|error| failed(chain(&error)))? {
            return Err(failed(format!("the node refused: {}", reason.escape_debug())));
        }
        let wanted = WantedImage {
            digest,
            repository: Some(reference),
            origin: PullOrigin::Task,
        };
        let received = self.store.receive_image(stream, wanted, Some(progress)).await;
        let (id, mut stream) = received.map_err(|error| failed(chain(&error)))?;
        // The image is installed, so the connection no longer matters.
        let _closed = stream.shutdown().await;
        tracing::info!(image, node = peer.name, "fetched an image from another node");
        Ok(id)
    }
}

fn temporary_failure(message: String) -> Failure {
    Failure {
        message,
        kind: FailureKind::Temporary,
    }
}

fn failed(message: String) -> FetchError {
    FetchError::Failed(temporary_failure(message))
}

/// The side of the service that sends images.
struct ImageService {
    store: ImageStore,
    grants: watch::Receiver<BTreeSet<ImageGrant>>,
}

#[boxed_async]
impl Handler for ImageService {
    async fn handle(&self, caller: Caller, mut stream: Stream) {
        let Ok(Ok(text)) = timeout(IMAGE_REQUEST_TIMEOUT, stream.receive::<String>()).await else {
            return;
        };
        let authorized = self.authorize(caller.node(), &text).await;
        let refusal: Refusal = authorized.as_ref().err().map(|reason| (*reason).to_owned());
        if stream.send(&refusal).await.is_err() {
            return;
        }
        let sent = match authorized {
            Ok(digest) => self
                .store
                .send_image(&mut stream, &digest)
                .await
                .map_err(|error| chain(&error)),
            Err(reason) => Err(reason.to_owned()),
        };
        if let Err(reason) = sent {
            tracing::warn!(node = %caller.node(), reason, "did not send an image to another node");
        }
    }
}

impl ImageService {
    /// Returns the digest in `text` if the leader has granted that image to the caller and this node can send it. The
    /// grant is checked first, so a caller without one does not learn whether this node has the image.
    async fn authorize(&self, caller: NodeId, text: &str) -> Result<Digest, &'static str> {
        let malformed = "the digest is malformed";
        let grant = ImageGrant {
            digest: text.parse().map_err(|_| malformed)?,
            node: caller,
        };
        let mut grants = self.grants.clone();
        let granted = async { grants.wait_for(|grants| grants.contains(&grant)).await.is_ok() };
        if !timeout(IMAGE_GRANT_WAIT, granted).await.unwrap_or(false) {
            return Err("the leader has not granted the caller this image");
        }
        let digest: Digest = text.parse().map_err(|_| malformed)?;
        if self.store.can_send(&digest) {
            Ok(digest)
        } else {
            Err("it no longer has the image")
        }
    }
}
