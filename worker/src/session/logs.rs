//! Streams this node's container logs to the managers that request them.
//!
//! Requests arrive over the session with the leader. Lines go directly to the manager named in the request, on a
//! separate connection, so a slow reader cannot block the session. `batcher` groups the lines. Backpressure reaches the
//! log files: only [`LOG_BATCH_QUEUE_CAPACITY`] batches per request are buffered.
//!
//! Invariant: a call that ends without a `last` batch was interrupted, and the manager requests the rest again.

mod batcher;

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::stream::BoxStream;
use shoal_engine::{ContainerError, LogQuery, LogRecord};
use shoal_proto::grpc::LogBatch;
use shoal_proto::grpc::logs_client::LogsClient;
use shoal_proto::model::{LogRequest, LogRequestId, LogTarget, TaskId};
use shoal_spawn::boxed;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;

use self::batcher::Batcher;
use crate::Connect;
use crate::limits::{LOG_BATCH_QUEUE_CAPACITY, PUBLICATIONS_MAX};

/// Lines of one container.
pub(crate) type Lines = BoxStream<'static, Result<LogRecord, ContainerError>>;

/// Source of container logs.
#[shoal_boxed_async::boxed_async]
pub(crate) trait LogSource: std::fmt::Debug + Send + Sync {
    /// Returns the target's existing containers, oldest first.
    fn containers(&self, target: LogTarget) -> Vec<(String, TaskId)>;

    /// Returns the names of all tasks that have a log here, removed ones too. `lines` accepts them.
    async fn all_tasks(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns the stack of one of those tasks, or an empty string.
    fn stack(&self, _name: &str) -> String {
        String::new()
    }

    /// Yields whenever a container may have been created.
    fn container_creations(&self) -> BoxStream<'static, ()>;

    /// Opens a container's log.
    async fn lines(&self, container: &str, query: LogQuery) -> Result<Lines, ContainerError>;
}

/// Actor that serves log requests.
#[derive(Debug)]
pub(crate) struct LogPublisher {
    pub(crate) source: Arc<dyn LogSource>,
    pub(crate) connect: Arc<dyn Connect>,
    pub(crate) requests: mpsc::Receiver<LogRequest>,
}

/// Error that interrupted a log stream.
#[derive(Debug, thiserror::Error)]
enum PublishError {
    #[error("failed to connect")]
    Connect(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("the manager ended the call")]
    Status(#[source] Box<tonic::Status>),
}

impl LogPublisher {
    /// Serves requests until the session closes the request channel.
    pub(crate) async fn run(mut self) {
        let mut publications = JoinSet::new();
        let mut running = BTreeSet::new();
        loop {
            tokio::select! {
                request = self.requests.recv() => {
                    let Some(request) = request else { return };
                    self.accept(request, &mut running, &mut publications);
                }
                Some(ended) = publications.join_next() => match ended {
                    Ok(id) => {
                        running.remove(&id);
                    }
                    Err(error) => tracing::error!(%error, "log publishing task failed"),
                },
            }
        }
    }

    /// Starts serving a request. A duplicate of a request in progress is ignored.
    fn accept(
        &self,
        request: LogRequest,
        running: &mut BTreeSet<LogRequestId>,
        publications: &mut JoinSet<LogRequestId>,
    ) {
        if publications.len() >= PUBLICATIONS_MAX {
            tracing::warn!(manager = %request.manager, most = PUBLICATIONS_MAX, "log request dropped: too many log streams");
            return;
        }
        if !running.insert(request.id) {
            return;
        }
        let source = Arc::clone(&self.source);
        let connect = Arc::clone(&self.connect);
        publications.spawn(boxed(async move {
            if let Err(error) = publish(source, connect, &request).await {
                let reason = &error as &dyn std::error::Error;
                tracing::debug!(manager = %request.manager, reason, "stopped publishing logs");
            }
            request.id
        }));
    }
}

/// Publishes until all lines are sent or the manager ends the call.
async fn publish(
    source: Arc<dyn LogSource>,
    connect: Arc<dyn Connect>,
    request: &LogRequest,
) -> Result<(), PublishError> {
    let channel = connect.connect(&request.manager).await.map_err(PublishError::Connect)?;
    let (batches, outbound) = mpsc::channel::<LogBatch>(LOG_BATCH_QUEUE_CAPACITY);
    let mut client = LogsClient::new(channel);
    let call = client.publish(ReceiverStream::new(outbound));
    tokio::pin!(call);
    tokio::select! {
        response = &mut call => return response.map(|_| ()).map_err(status_error),
        // This returns early if the call ends; the call's status gives the reason.
        () = Batcher::new(source, request).send(batches) => {}
    }
    call.await.map(|_| ()).map_err(status_error)
}

fn status_error(status: tonic::Status) -> PublishError {
    PublishError::Status(Box::new(status))
}

#[cfg(test)]
mod tests;
