//! A swarm without HTTP routes.

use shoal_api::types::{
    AccessLog, AccessLogRequest, FloatingStatus, NodeLogRequest, NodeTraffic, ProxyNode, RouteCa, RouteList,
    RoutePause, RouteRetry,
};
use shoal_api::{ApiError, RouteBackend};
use shoal_boxed_async::boxed_async;

use super::Fake;

#[boxed_async]
impl RouteBackend for Fake {
    async fn routes(&self, _: &str, _: &str, _: bool) -> Result<RouteList, ApiError> {
        Ok(RouteList::default())
    }

    async fn set_pause(&self, host: &str, pause: Option<RoutePause>) -> Result<Vec<String>, ApiError> {
        Ok(vec![format!("{host}: {:?}", pause.map(|pause| pause.hold))])
    }

    async fn floating_status(&self) -> Result<FloatingStatus, ApiError> {
        Ok(FloatingStatus::default())
    }

    async fn route_ca(&self) -> Result<RouteCa, ApiError> {
        Ok(RouteCa::default())
    }

    async fn retry_certificates(&self, _: &str) -> Result<Vec<RouteRetry>, ApiError> {
        Ok(Vec::new())
    }

    async fn access_logs(&self, _: AccessLogRequest) -> Result<Vec<ProxyNode>, ApiError> {
        Ok(Vec::new())
    }

    async fn node_traffic(&self) -> Result<NodeTraffic, ApiError> {
        Ok(NodeTraffic::new())
    }

    async fn node_access_log(&self, _: NodeLogRequest) -> Result<AccessLog, ApiError> {
        Ok(AccessLog::default())
    }
}
