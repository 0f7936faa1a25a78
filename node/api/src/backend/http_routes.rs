//! The backend trait for the HTTP routes of services.

use shoal_boxed_async::boxed_async;

use crate::ApiError;
use crate::types::{
    AccessLog, AccessLogRequest, FloatingStatus, NodeLogRequest, NodeTraffic, ProxyNode, RouteCa, RouteList,
    RoutePause, RouteRetry,
};

/// Reports the routes, and the traffic and the logs of the nodes' proxies.
#[boxed_async]
pub trait RouteBackend: Send + Sync {
    /// With a host, it lists only the route that would get a request for that host and path.
    async fn routes(&self, host: &str, path: &str, asks_nodes: bool) -> Result<RouteList, ApiError>;

    /// Pauses a host, or resumes it without `pause`. Returns warnings about the nodes that did not confirm it.
    async fn set_pause(&self, host: &str, pause: Option<RoutePause>) -> Result<Vec<String>, ApiError>;

    async fn floating_status(&self) -> Result<FloatingStatus, ApiError>;

    /// Creates the CA if the swarm has none yet.
    async fn route_ca(&self) -> Result<RouteCa, ApiError>;

    /// Ends the wait of failed certificates: that of `host` or, if it is empty, all that the caller may operate.
    async fn retry_certificates(&self, host: &str) -> Result<Vec<RouteRetry>, ApiError>;

    async fn access_logs(&self, request: AccessLogRequest) -> Result<Vec<ProxyNode>, ApiError>;

    /// Fails with the reason why this node does not serve.
    async fn node_traffic(&self) -> Result<NodeTraffic, ApiError>;

    async fn node_access_log(&self, request: NodeLogRequest) -> Result<AccessLog, ApiError>;
}
