//! Opens the HTTP/1.1 connections to one daemon.
//!
//! Each request opens its own connection, so a stream or a hijacked connection never blocks the next request. Only ssh
//! connections are reused, because each one costs a login.

use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use http_body_util::combinators::BoxBody;
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use shoal_console::error::Error;

use crate::endpoint::Endpoint;
use crate::limits::SSH_IDLE_WAIT;

/// A request body: bytes in memory, or a streamed file.
pub type RequestBody = BoxBody<Bytes, std::io::Error>;

/// The sending side of an HTTP connection.
pub(crate) type Connection = SendRequest<RequestBody>;

/// Opens connections to an endpoint, and keeps the idle ones that can be reused. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct Connections {
    pub(crate) endpoint: Endpoint,
    /// The ssh connections that await reuse. There are never more than the peak number of concurrent requests.
    idle: Arc<Mutex<Vec<Connection>>>,
}

impl Connections {
    pub(crate) fn new(endpoint: Endpoint) -> Self {
        Self {
            endpoint,
            idle: Arc::default(),
        }
    }

    /// Sends one request. The caller may drop the returned [`Connection`]: the socket stays open until the response has
    /// been read.
    pub(crate) async fn send(
        &self,
        request: Request<RequestBody>,
        action: &'static str,
    ) -> Result<(Response<Incoming>, Connection), Error> {
        let transport_error = |source| Error::Transport { action, source };
        if let Some(mut connection) = self.take_idle() {
            let response = connection.send_request(request).await.map_err(transport_error)?;
            return Ok((response, connection));
        }
        let stream = self.endpoint.dial().await?;
        let (mut connection, driver) = handshake(TokioIo::new(stream)).await.map_err(transport_error)?;
        // The request is queued before the driver starts, so that even an immediate failure reaches it with its cause.
        let response = connection.send_request(request);
        shoal_spawn::spawn(driver.with_upgrades());
        Ok((response.await.map_err(transport_error)?, connection))
    }

    /// Offers a connection for reuse after its response was read to the end.
    pub(crate) async fn release(&self, mut connection: Connection) {
        if self.endpoint.ssh_host().is_none() {
            return;
        }
        let readiness = tokio::time::timeout(SSH_IDLE_WAIT, connection.ready()).await;
        let is_idle = readiness.is_ok_and(|ready| ready.is_ok());
        if is_idle {
            let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
            idle.push(connection);
        }
    }

    fn take_idle(&self) -> Option<Connection> {
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        idle.retain(Connection::is_ready);
        idle.pop()
    }
}
