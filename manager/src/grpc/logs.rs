//! The `Logs` service. A manager asks the leader to send a log request to a node, and the node publishes its logs to
//! the requesting manager.

use shoal_proto::codec::decode;
use shoal_proto::grpc::logs_server::Logs;
use shoal_proto::grpc::{LogBatch, LogsPublished, LogsWantedOfNode, LogsWantedReply};
use shoal_proto::model::{LogRequest, LogRequestId, NodeId, ServiceId, TaskId, Timestamp};
use tokio::time::timeout;
use tonic::{Request, Response, Status, Streaming, async_trait};

use super::{Services, not_leader};
use crate::limits::REGISTER_TIMEOUT;
use crate::log_broker::{LogLine, LogStream, PublishError};

#[async_trait]
impl Logs for Services {
    async fn want(&self, request: Request<LogsWantedOfNode>) -> Result<Response<LogsWantedReply>, Status> {
        self.authorize_manager(&request).await?;
        {
            let view = self.manager.view();
            if !view.is_leader() {
                return Err(not_leader(view.leader_address()));
            }
        }
        let body = request.into_inner();
        let node: NodeId = body
            .node_id
            .parse()
            .map_err(|error| Status::invalid_argument(format!("{error}")))?;
        let wanted = body
            .wanted
            .ok_or_else(|| Status::invalid_argument("the log request is missing"))?;
        // Validate it here, so that no worker receives a request that it cannot decode.
        decode::<LogRequest>(&wanted.request).map_err(|error| {
            Status::invalid_argument(format!(
                "cannot decode the request, which may be from a different Shoal version: {error}"
            ))
        })?;
        self.manager.request_logs_locally(node, wanted).await?;
        Ok(Response::new(LogsWantedReply {}))
    }

    async fn publish(&self, request: Request<Streaming<LogBatch>>) -> Result<Response<LogsPublished>, Status> {
        let (identity, _) = self.authenticate_node(&request)?;
        let mut batches = request.into_inner();
        let Ok(received) = timeout(REGISTER_TIMEOUT, batches.message()).await else {
            return Err(Status::deadline_exceeded("timed out waiting for the first batch"));
        };
        let mut batch = received?.ok_or_else(|| Status::invalid_argument("the first batch is missing"))?;
        let publication = self
            .manager
            .log_subscriptions()
            .accept_publication(LogRequestId(batch.request_id), identity.node);
        let publication = publication.map_err(|error| match error {
            PublishError::Unknown | PublishError::NotRequested => Status::not_found(error.to_string()),
        })?;
        let service = publication.service();
        loop {
            let LogBatch { last, caught_up, .. } = batch;
            let (lines, gaps) = convert_batch(batch, publication.node(), service)?;
            if publication.send(lines, gaps).await.is_err() {
                break;
            }
            if caught_up {
                publication.caught_up();
            }
            if last {
                publication.complete();
                break;
            }
            batch = tokio::select! {
                next = batches.message() => next?.ok_or_else(|| Status::invalid_argument("the last batch is missing"))?,
                () = publication.closed() => break,
                () = self.stop.cancelled() => return Err(Status::unavailable("this manager is stopping")),
            };
        }
        Ok(Response::new(LogsPublished {}))
    }
}

/// Returns a batch's log lines, and separately a warning line for each gap, which is output that the node reports as
/// missing. The task ID comes from the publisher; the node ID comes from its certificate.
fn convert_batch(batch: LogBatch, node: NodeId, service: ServiceId) -> Result<(Vec<LogLine>, Vec<LogLine>), Status> {
    let task = |text: &str| {
        text.parse::<TaskId>()
            .map_err(|error| Status::invalid_argument(format!("invalid task ID in a log line: {error}")))
    };
    let mut lines = Vec::with_capacity(batch.lines.len() + batch.gaps.len());
    for line in batch.lines {
        lines.push(LogLine {
            node,
            service,
            task: task(&line.task_id)?,
            time: Timestamp(line.time_ns),
            stream: if line.is_stderr {
                LogStream::Stderr
            } else {
                LogStream::Stdout
            },
            details: line.details.into_iter().collect(),
            text: line.text,
        });
    }
    let mut gaps = Vec::new();
    for gap in batch.gaps {
        gaps.push(LogLine {
            node,
            service,
            task: task(&gap.task_id)?,
            time: crate::log_broker::now(),
            stream: LogStream::Warning,
            details: Default::default(),
            text: format!("warning: logs of this task are missing: {}\n", gap.reason).into(),
        });
    }
    Ok((lines, gaps))
}
