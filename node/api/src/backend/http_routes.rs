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
    /// Lists the routes. If `host` is not empty, lists only the route that would get a request for `host` and `path`.
    /// `asks_nodes` adds the traffic that the nodes' proxies report.
    async fn routes(&self, host: &str, path: &str, asks_nodes: bool) -> Result<RouteList, ApiError>;

    /// Pauses the routes of a host name, or resumes them if `pause` is `None`. Returns warnings about the nodes that
    /// did not confirm the change.
    async fn set_pause(&self, host: &str, pause: Option<RoutePause>) -> Result<Vec<String>, ApiError>;

    /// Returns the floating addresses and the nodes that hold them.
    async fn floating_status(&self) -> Result<FloatingStatus, ApiError>;

    /// Returns the swarm's own CA for the certificates of routes, and creates it if there is none yet.
    async fn route_ca(&self) -> Result<RouteCa, ApiError>;

    /// Retries failed certificate requests now, instead of after their backoff. This applies to `host` or, if that is
    /// empty, to all hosts that the caller may operate.
    async fn retry_certificates(&self, host: &str) -> Result<Vec<RouteRetry>, ApiError>;

    /// Collects the access logs of the nodes' proxies.
    async fn access_logs(&self, request: AccessLogRequest) -> Result<Vec<ProxyNode>, ApiError>;

    /// Returns the traffic of this node's proxy. If the proxy is not serving, the error says why.
    async fn node_traffic(&self) -> Result<NodeTraffic, ApiError>;

    /// Searches the access log of this node's proxy.
    async fn node_access_log(&self, request: NodeLogRequest) -> Result<AccessLog, ApiError>;
}
