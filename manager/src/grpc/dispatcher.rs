//! The `Dispatcher` service, which opens worker sessions on the leader.

use shoal_manager_core::SessionId;
use shoal_proto::grpc::dispatcher_server::Dispatcher;
use shoal_proto::grpc::{ManagerFrame, WorkerFrame};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming, async_trait};

use super::session::Session;
use super::{Services, is_drill, not_leader};
use crate::limits::{SESSION_FRAMES, SESSION_LEADER_WAIT};

#[async_trait]
impl Dispatcher for Services {
    type SessionStream = ReceiverStream<Result<ManagerFrame, Status>>;

    async fn session(&self, request: Request<Streaming<WorkerFrame>>) -> Result<Response<Self::SessionStream>, Status> {
        // A session needs an unexpired certificate, which the second check requires. The first check accepts an expired
        // one and looks its node up, so that a node that was removed while offline learns of its removal.
        let (cert, caller) = self.authenticate_allow_expired(&request).await?;
        let (identity, _) = self.authenticate_node(&request)?;
        if is_drill(&self.manager) {
            // A node of production must get no welcome, or it would keep returning to this manager.
            self.node_auth(identity.node, &caller).await?;
        }
        self.await_leader().await?;
        let (frames, stream) = mpsc::channel(SESSION_FRAMES);
        let session = Session {
            node: identity.node,
            role: identity.role,
            certificate_since: cert.not_before,
            id: SessionId(rand::random()),
            observed: caller.remote.ip().to_canonical(),
            manager: self.manager.clone(),
            frames,
            stop: self.stop.clone(),
        };
        shoal_spawn::spawn(session.run(request.into_inner()));
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}

impl Services {
    /// Rejects the call with the leader's address if another manager is the leader. While there is no reachable leader,
    /// the worker is kept waiting, because a thousand workers retrying would delay the election.
    async fn await_leader(&self) -> Result<(), Status> {
        let settled = self.manager.wait_for_reachable_leader();
        tokio::select! {
            () = self.stop.cancelled() => return Err(Status::unavailable("this manager is stopping")),
            // On timeout, answer with what is known at that point.
            _ = timeout(SESSION_LEADER_WAIT, settled) => {}
        }
        let view = self.manager.view();
        if view.is_leader() {
            Ok(())
        } else {
            Err(not_leader(view.leader_address()))
        }
    }
}
