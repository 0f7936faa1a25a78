//! The fake's side of forwarding: the container `remote`, which its task calls `remote.1.t1`, is on another fake.
//! Port 7 echoes its input after EOF, and port 9 is silent.

use std::sync::Arc;

use shoal_api::types::Task;
use shoal_api::{ApiError, PeerServer, RemoteBackend, RemoteContainer, RemoteNode, UpgradedConnection};
use shoal_boxed_async::boxed_async;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};

use super::{CONTAINER_ID, Fake};

#[boxed_async]
impl RemoteBackend for Fake {
    async fn locate_container(&self, reference: &str) -> Result<Option<RemoteContainer>, ApiError> {
        let named_task = (reference == "remote.1.t1").then(|| Task {
            id: "t1".into(),
            slot: 1,
            ..Task::default()
        });
        if reference != "remote" && named_task.is_none() {
            return Ok(None);
        }
        let node = self.lock().other_node.clone();
        Ok(node.map(|node| RemoteContainer {
            id: CONTAINER_ID.to_owned(),
            node,
            named_task,
        }))
    }

    fn is_task_container(&self, id: &str) -> bool {
        id == CONTAINER_ID && !self.lock().is_standalone
    }

    async fn connect_to_port(&self, _: &str, port: u16) -> Result<Box<dyn UpgradedConnection>, ApiError> {
        let (client, mut server) = tokio::io::duplex(1024);
        if port == 9 {
            self.lock().silent_connection = Some(server);
            return Ok(Box::new(client));
        }
        if port != 7 {
            return Err(ApiError::unavailable(format!("nothing listens on port {port}")));
        }
        tokio::spawn(async move {
            let mut input = Vec::new();
            server.read_to_end(&mut input).await.unwrap();
            server.write_all(&input).await.unwrap();
        });
        Ok(Box::new(client))
    }
}

impl Fake {
    pub(crate) fn set_other_node(&self, node: Arc<dyn RemoteNode>) {
        self.lock().other_node = Some(node);
    }

    pub(crate) fn take_silent_connection(&self) -> DuplexStream {
        self.lock().silent_connection.take().unwrap()
    }

    pub(crate) fn make_standalone(&self) {
        self.lock().is_standalone = true;
    }

    /// Returns this fake as a manager sees it.
    pub(crate) fn into_node(self: Arc<Self>) -> Arc<dyn RemoteNode> {
        Arc::new(FakeNode(PeerServer::new(self.backend(), Default::default())))
    }
}

#[derive(Debug)]
struct FakeNode(PeerServer);

#[boxed_async]
impl RemoteNode for FakeNode {
    fn name(&self) -> &str {
        "host2"
    }

    async fn connect(&self) -> Result<Box<dyn UpgradedConnection>, ApiError> {
        let (client, server) = tokio::io::duplex(1024);
        tokio::spawn(self.0.clone().serve(Box::new(server)));
        Ok(Box::new(client))
    }
}
