//! API backend for HTTP routes. It reads this manager's copy of the store, so it works without a quorum.

use std::collections::BTreeSet;

use async_trait::async_trait;
use shoal_api::types::{AccessLog, AccessLogRequest, NodeTraffic, ProxyNode, RouteCa, RouteList, RouteRetry};
use shoal_api::{ApiError, Caller, RouteBackend};
use shoal_manager::access::may_see_named;
use shoal_manager::routes::{PROXY_VERSION, is_selected, settings};
use shoal_manager::{Tables, certificates};
use shoal_proto::model::{Node, NodeId, Route};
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
            let results = self
                .nodes
                .ask(
                    serving_nodes(&tables),
                    |_| "/shoal/node/traffic".to_owned(),
                    |_| self.node_traffic(),
                    NODE_STATS_TIMEOUT,
                )
                .await;
            for (node, result) in results {
                list.nodes.push(proxy_node(node, &result));
                convert::add_traffic(&mut list, &result.unwrap_or_default());
            }
            convert::judge_traffic(&mut list);
        }
        Ok(list)
    }

    async fn route_ca(&self) -> Result<RouteCa, ApiError> {
        let created = certificates::swarm_ca(self.nodes.swarm.control()?.manager(), self.tables().await?).await;
        Ok(RouteCa { certificate: created.map_err(ApiError::unavailable)? })
    }

    async fn retry_certificates(&self, host: &str) -> Result<Vec<RouteRetry>, ApiError> {
        let tables = self.tables().await?;
        let caller = Caller::current();
        let mut hosts = BTreeSet::new();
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
        let is_name = filter.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.*".contains(&byte));
        let is_routed = |host: &str| tables.host_services(host).next().is_some();
        let is_known = is_routed(filter)
            || Route::wildcard_of(filter).is_some_and(|host| is_routed(&host))
            || tables.routed_services().any(|(service, _)| service.spec.name == *filter);
        // A client that follows the log outlasts a route that is removed and added again.
        if !is_name || (!is_known && !filter.is_empty() && after.is_empty()) {
            return Err(ApiError::not_found(format!(
                "no route has the host or service {filter:?}: `shoal route ls` lists them"
            )));
        }
        let nodes = serving_nodes(&tables);
        let share = ACCESS_LOG_ENTRIES_MAX / nodes.len().max(1);
        let range = |node: NodeId| {
            after.get(&node.to_string()).map_or((0, tail.unwrap_or(share).min(share)), |cursor| (*cursor, share))
        };
        let path = |node| {
            let (after, tail) = range(node);
            format!("/shoal/node/access-log?filter={filter}&after={after}&tail={tail}")
        };
        let local = |node| {
            let (after, tail) = range(node);
            self.node_access_log(filter, after, tail)
        };
        let results = self.nodes.ask(nodes, path, local, NODE_STATS_TIMEOUT).await;
        let caller = Caller::current();
        Ok(results
            .into_iter()
            .map(|(node, mut result)| {
                if let Ok(log) = &mut result {
                    log.entries.retain(|entry| may_see_named(&tables, &caller.rights, Right::Logs, &entry.service));
                }
                let node = proxy_node(node, &result);
                ProxyNode { log: result.ok(), ..node }
            })
            .collect())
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

fn serving_nodes(tables: &Tables) -> Vec<Node> {
    if tables.routed_services().next().is_none() {
        return Vec::new();
    }
    let settings = settings(tables);
    tables.nodes().filter(|node| is_selected(&settings, node)).map(|node| Node::clone(node)).collect()
}

fn proxy_node<T>(node: Node, result: &Result<T, String>) -> ProxyNode {
    let hostname = node.description.hostname;
    let error = match result {
        Ok(_) => "",
        Err(_) if node.description.format_version < PROXY_VERSION => "its version of shoald has no proxy: upgrade it",
        Err(error) => error.strip_prefix(&format!("node {hostname} returned an error: ")).unwrap_or(error),
    };
    ProxyNode {
        node_id: node.id.to_string(),
        hostname,
        address: node.status.address,
        error: error.to_owned(),
        log: None,
    }
}

fn is_wanted(entry: &LogEntry, filter: &str) -> bool {
    let host = entry.url.split('/').nth(2).unwrap_or_default();
    ["", host, &entry.service].contains(&filter) || Route::wildcard_of(host).is_some_and(|wildcard| wildcard == filter)
}
