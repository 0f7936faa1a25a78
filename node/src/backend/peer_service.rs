//! The peer service `api`, over which managers reach the containers of this node's tasks and read its usage.
//!
//! The node first sends a [`Refusal`]. If there is none, the stream carries one request of the Engine API.
//! Only current managers are served.

use std::io;
use std::sync::Arc;

use shoal_api::PeerServer;
use shoal_peer::{Caller, Handler, PausableStream, Stream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::Daemon;
use crate::limits::FORWARDED_STREAMS_MAX;

pub(super) const SERVICE: &str = "api";

/// The reason why the caller is not served, if any.
pub(super) type Refusal = Option<String>;

impl Daemon {
    /// Serves managers on the current runtime until `stop` is cancelled, which aborts their streams.
    pub async fn serve_managers(self: Arc<Self>, stop: CancellationToken) {
        // The handler outlives the daemon, so it must not hold the backend.
        let (queue, mut accepted) = mpsc::channel(FORWARDED_STREAMS_MAX);
        self.peers.serve(SERVICE, Arc::new(Enqueue(queue)));
        let server = PeerServer::new(self, stop.clone());
        let mut streams = JoinSet::new();
        while let Some(Some(mut stream)) = stop.run_until_cancelled(accepted.recv()).await {
            while streams.try_join_next().is_some() {}
            if streams.len() < FORWARDED_STREAMS_MAX {
                streams.spawn(serve(server.clone(), stream));
            } else {
                let reason = format!(
                    "it already serves {FORWARDED_STREAMS_MAX} streams; end some execs, followed logs or forwarded \
                     connections on it"
                );
                refuse(&mut stream, &reason).await;
            }
        }
    }
}

async fn serve(server: PeerServer, mut stream: Stream) -> io::Result<()> {
    stream.send(&Refusal::None).await?;
    let (stream, closed) = PausableStream::accepted(stream)?;
    tokio::join!(server.serve(Box::new(stream)), closed);
    Ok(())
}

/// Does not block, because the message fits in the socket's buffer.
async fn refuse(stream: &mut Stream, reason: &str) {
    let _caller_gone = stream.send(&Some(reason)).await;
}

/// Passes streams to [`Daemon::serve_managers`]. Other callers are refused first, so that they cannot fill the queue.
struct Enqueue(mpsc::Sender<Stream>);

#[async_trait::async_trait]
impl Handler for Enqueue {
    async fn handle(&self, caller: Caller, mut stream: Stream) {
        match caller.require_manager().await {
            Ok(()) => {
                let _stopped = self.0.send(stream).await;
            }
            Err(reason) => refuse(&mut stream, reason).await,
        }
    }
}
