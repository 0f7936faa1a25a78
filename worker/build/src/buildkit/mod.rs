//! The part of BuildKit's gRPC protocol that buildx's `docker` driver uses, as an adapter to the [`Builder`].
//!
//! A client opens two kinds of HTTP/2 connection. On the first, it calls the daemon's gRPC services (module
//! `services`). On the second, its session, the roles are reversed: the daemon calls the client to fetch files, secrets
//! and credentials, and to send exported files (module `client`).
//!
//! Shoal has no solver for LLB, BuildKit's low-level build format, so the module `options` refuses whatever is not a
//! Dockerfile build.

mod cache;
mod client;
mod export;
mod file_sync;
mod limits;
mod listing;
mod llb;
mod mirror;
mod options;
mod policy;
mod posted;
mod progress;
mod rendezvous;
mod services;
mod solve;
mod sources;
mod wire;

use std::sync::Arc;

use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::service::Routes;

use self::limits::STREAMS_MAX;
pub use self::posted::{PostedBuild, PostedBuilds, Report};
use self::services::Services;
use self::wire::control::control_server::ControlServer;
use self::wire::gateway::llb_bridge_server::LlbBridgeServer;
use crate::{BuildError, Builder, ClientServices};

/// Serves buildx clients. Cheap to clone.
#[derive(Clone, Debug)]
pub struct BuildKit {
    services: Arc<Services>,
    posted: PostedBuilds,
}

impl BuildKit {
    #[must_use]
    pub fn new(builder: Builder) -> Self {
        let services = Arc::new(Services::new(builder));
        Self {
            posted: PostedBuilds::new(services.state.clone()),
            services,
        }
    }

    /// The builds that clients have started with `POST /build` instead of gRPC.
    #[must_use]
    pub fn posted(&self) -> &PostedBuilds {
        &self.posted
    }

    /// Returns the services of a session, waiting a limited time for it to open.
    pub async fn session(&self, id: &str) -> Result<Arc<dyn ClientServices>, BuildError> {
        Ok(Arc::new(self.services.state.session(id).await?))
    }

    /// Serves a client's calls until it closes the connection, which cancels its builds.
    pub async fn serve(&self, connection: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) {
        let routes = Routes::new(ControlServer::from_arc(Arc::clone(&self.services)))
            .add_service(LlbBridgeServer::from_arc(Arc::clone(&self.services)))
            .prepare();
        let served = http2::Builder::new(TokioExecutor::new())
            .max_concurrent_streams(STREAMS_MAX)
            .serve_connection(TokioIo::new(connection), TowerToHyperService::new(routes));
        if let Err(error) = served.await {
            tracing::debug!(%error, "a buildx connection ended with an error");
        }
    }

    /// Makes a client's session available to builds under `id`, until the client closes the connection. `shared_key`
    /// is the same for sessions that offer the same directory.
    pub async fn serve_session(
        &self,
        id: String,
        shared_key: String,
        connection: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    ) {
        client::serve(self.services.sessions(), id, shared_key, connection).await;
    }
}
