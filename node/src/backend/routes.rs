//! API backend for HTTP routes. It reads this manager's copy of the store, so it works without a quorum.

use std::time::Duration;

use shoal_api::types::{
    AccessLog, AccessLogRequest, FloatingStatus, NodeTraffic, ProxyNode, RouteCa, RouteList, RoutePause, RouteRetry,
};
use shoal_api::{ApiError, Caller, NodeError, RouteBackend};
use shoal_async_trait::async_trait;
use shoal_collections::SortedSet;
use shoal_manager::access::may_see_named;
use shoal_manager::routes::{PROXY_VERSION, is_selected, settings};
use shoal_manager::{Tables, certificates};
use shoal_proto::model::{ControlRequest, HostPause, Node, NodeId, Route};
use shoal_proxy::control::{LogEntry, Request};
use shoal_syntax::access::Right;
use shoal_worker::ProxyHandle;

use super::remote::NodeQueries;
use crate::convert;
use crate::limits::{ACCESS_LOG_ENTRIES_MAX, NODE_STATS_TIMEOUT};

/// Reports the HTTP routes, with the traffic and the logs of the nodes' proxies.
pub(super) struct Routes {
    pub(super) nodes: NodeQueries,
    pub(super) proxy: ProxyHandle,
}

#[async_trait]
impl RouteBackend for Routes {
    async fn routes(&self, host: &str, path: &str, asks_nodes: bool) -> Result<RouteList, ApiError> {
        let tables = self.tables().await?;
        let mut list = convert::route_list(&tables, &Caller::current().rights, host, path);
        if asks_nodes {
            let path = |_| "/shoal/node/traffic".to_owned();
            let local = |_| self.node_traffic();
            for (node, result) in self.nodes.ask(serving_nodes(&tables), &path, &local, NODE_STATS_TIMEOUT).await {
                list.nodes.push(proxy_node(node, result.as_ref().err()));
                convert::add_traffic(&mut list, &result.unwrap_or_default());
            }
            convert::judge_traffic(&mut list);
        }
        Ok(list)
    }

    async fn set_pause(&self, host: &str, pause: Option<RoutePause>) -> Result<Vec<String>, ApiError> {
        let host = host.trim_end_matches('.').to_ascii_lowercase();
        Caller::note(|entry| entry.object.clone_from(&host));
        let pause = pause.map(|pause| HostPause { hold: Duration::from_nanos(pause.hold), message: pause.message });
        self.nodes.swarm.control()?.update_service(ControlRequest::PauseHost { host, pause }).await
    }

    async fn floating_status(&self) -> Result<FloatingStatus, ApiError> {
        Ok(convert::floating_status(self.nodes.swarm.control()?.floating().await?))
    }

    async fn route_ca(&self) -> Result<RouteCa, ApiError> {
        let created = certificates::swarm_ca(self.nodes.swarm.control()?.manager(), self.tables().await?).await;
        Ok(RouteCa { certificate: created.map_err(ApiError::unavailable)? })
    }

    async fn retry_certificates(&self, host: &str) -> Result<Vec<RouteRetry>, ApiError> {
        let tables = self.tables().await?;
        let caller = Caller::current();
        let mut hosts = SortedSet::new();
        for (service, spec) in tables.routed_services() {
            if caller.rights.has(Right::Operate, service.spec.stack()) {
                hosts.extend(spec.routes.iter().filter(|route| route.is_tls).map(|route| route.host.as_str()));
            }
        }
        if !host.is_empty() {
            hosts.retain(|known| known.eq_ignore_ascii_case(host.trim_end_matches('.')));
            if hosts.is_empty() {
                return Err(ApiError::not_found(format!(
                    "no HTTPS route that you may operate has the host {host:?}: `shoal route ls` lists the routes"
                )));
            }
        }
        Caller::note(|entry| host.clone_into(&mut entry.object));
        let control = self.nodes.swarm.control()?;
        let attempts = certificates::retry(control.manager(), &tables, &hosts).await.map_err(ApiError::unavailable)?;
        Ok(attempts
            .into_iter()
            .map(|(name, at)| RouteRetry { name, next_attempt: at.map(convert::timestamp) })
            .collect())
    }

    async fn access_logs(&self, request: AccessLogRequest) -> Result<Vec<ProxyNode>, ApiError> {
        let AccessLogRequest { filter, tail, after } = &request;
        let tables = self.tables().await?;
        // The filter goes into a URL without escaping.
        let is_well_formed = filter.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.*".contains(&byte));
        // A client that follows the log outlasts a route that is removed and added again.
        let is_following = !after.is_empty();
        let may_match = filter.is_empty() || is_following || names_a_route(&tables, filter);
        if !is_well_formed || !may_match {
            return Err(ApiError::not_found(format!(
                "no route has the host or service {filter:?}: `shoal route ls` lists them"
            )));
        }
        let nodes = serving_nodes(&tables);
        let share = ACCESS_LOG_ENTRIES_MAX / nodes.len().max(1);
        let range = |node: NodeId| match after.get(&node.to_string()) {
            Some(cursor) => LogRange { after: *cursor, tail: share },
            None => LogRange { after: 0, tail: tail.unwrap_or(share).min(share) },
        };
        let path = |node| {
            let LogRange { after, tail } = range(node);
            format!("/shoal/node/access-log?filter={filter}&after={after}&tail={tail}")
        };
        let local = |node| {
            let LogRange { after, tail } = range(node);
            self.node_access_log(filter, after, tail)
        };
        let caller = Caller::current();
        let mut logs = Vec::new();
        for (node, result) in self.nodes.ask(nodes, &path, &local, NODE_STATS_TIMEOUT).await {
            let mut node = proxy_node(node, result.as_ref().err());
            if let Ok(mut log) = result {
                log.entries.retain(|entry| may_see_named(&tables, &caller.rights, Right::Logs, &entry.service));
                node.log = Some(log);
            }
            logs.push(node);
        }
        Ok(logs)
    }

    async fn node_traffic(&self) -> Result<NodeTraffic, ApiError> {
        Ok(convert::node_traffic(self.proxy.query(Request::Stats).await.map_err(ApiError::unavailable)?))
    }

    async fn node_access_log(&self, filter: &str, after: u64, tail: usize) -> Result<AccessLog, ApiError> {
        let mut reply = self.proxy.query(Request::Log(after)).await.map_err(ApiError::unavailable)?;
        let cursor = reply.log.last().map_or(after, |entry| entry.sequence);
        reply.log.retain(|entry| is_wanted(entry, filter));
        let skipped = reply.log.len().saturating_sub(tail);
        Ok(AccessLog {
            entries: reply.log.drain(skipped..).map(convert::access_log_entry).collect(),
            cursor,
            missed: reply.missed + skipped as u64,
        })
    }
}

impl Routes {
    async fn tables(&self) -> Result<Tables, ApiError> {
        self.nodes.swarm.control()?.tables().await
    }
}

/// The part of a node's access log that is asked for: the last `tail` entries after the cursor `after`.
struct LogRange {
    after: u64,
    tail: usize,
}

/// Returns whether `name` is a host that a route serves, or a service that has a route.
fn names_a_route(tables: &Tables, name: &str) -> bool {
    let is_routed = |host: &str| tables.host_services(host).next().is_some();
    is_routed(name)
        || Route::wildcard_of(name).is_some_and(|wildcard| is_routed(&wildcard))
        || tables.routed_services().any(|(service, _)| service.spec.name == name)
}

/// Returns the nodes that should run a proxy. None does until a service has a route.
fn serving_nodes(tables: &Tables) -> Vec<Node> {
    if tables.routed_services().next().is_none() {
        return Vec::new();
    }
    let settings = settings(tables);
    tables.nodes().filter(|node| is_selected(&settings, node)).map(|node| Node::clone(node)).collect()
}

/// Describes a node's proxy, without its log. `error` is why the node did not answer.
fn proxy_node(node: Node, error: Option<&NodeError>) -> ProxyNode {
    let is_too_old = node.description.format_version < PROXY_VERSION;
    let error = match error {
        None => String::new(),
        Some(_) if is_too_old => "its version of shoald has no proxy: upgrade it".to_owned(),
        // Clients show the node's name beside the error.
        Some(NodeError::Failed { message, node: _ }) => message.clone(),
        Some(error @ (NodeError::Unavailable(_) | NodeError::Local(_))) => error.to_string(),
    };
    ProxyNode {
        node_id: node.id.to_string(),
        hostname: node.description.hostname,
        address: node.status.address,
        error,
        log: None,
    }
}

/// Returns whether `filter` is empty, or names the entry's service, its host or the wildcard that covers that host.
fn is_wanted(entry: &LogEntry, filter: &str) -> bool {
    let host = entry.url.split('/').nth(2).unwrap_or_default();
    filter.is_empty()
        || filter == entry.service
        || filter == host
        || Route::wildcard_of(host).is_some_and(|wildcard| wildcard == filter)
}
