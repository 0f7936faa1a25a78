//! API backend for HTTP routes. It reads this manager's copy of the store, so it works without a quorum.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_api::types::{
    AccessLog, AccessLogRequest, FloatingStatus, NodeLogRequest, NodeTraffic, ProxyNode, RouteCa, RouteList,
    RoutePause, RouteRetry,
};
use shoal_api::{ApiError, Caller, NodeError, RouteBackend};
use shoal_boxed_async::boxed_async;
use shoal_manager::routes::{PROXY_VERSION, is_selected, settings};
use shoal_manager::{Tables, certificates};
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{ControlRequest, HostPause, Node, NodeId, Route};
use shoal_proxy::control::ProxyRequest;
use shoal_syntax::access::Right;
use shoal_worker::ProxyHandle;

use super::access_log::{self, Selector};
use super::remote::NodeQueries;
use crate::convert;
use crate::limits::{ACCESS_LOG_ENTRIES_MAX, ACCESS_LOG_SEARCH_TIMEOUT, NODE_STATS_TIMEOUT};

/// Reports the HTTP routes, with the traffic and the logs of the nodes' proxies.
pub(super) struct Routes {
    pub(super) nodes: NodeQueries,
    pub(super) proxy: ProxyHandle,
}

#[boxed_async]
impl RouteBackend for Routes {
    async fn routes(&self, host: &str, path: &str, asks_nodes: bool) -> Result<RouteList, ApiError> {
        let tables = self.tables().await?;
        let mut list = convert::route_list(&tables, &Caller::current().rights, host, path);
        if asks_nodes {
            let path = |_| "/shoal/node/traffic".to_owned();
            let local = |_| self.node_traffic();
            let answers = self
                .nodes
                .ask(serving_nodes(&tables), &path, &local, NODE_STATS_TIMEOUT)
                .await;
            for (node, result) in answers {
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
        let pause = pause.map(|pause| HostPause {
            hold: Duration::from_nanos(pause.hold),
            message: pause.message,
        });
        self.nodes
            .swarm
            .control()?
            .update_service(ControlRequest::PauseHost { host, pause })
            .await
    }

    async fn floating_status(&self) -> Result<FloatingStatus, ApiError> {
        Ok(convert::floating_status(self.nodes.swarm.control()?.floating().await?))
    }

    async fn route_ca(&self) -> Result<RouteCa, ApiError> {
        let control = self.nodes.swarm.control()?;
        let tables = self.tables().await?;
        let created = certificates::swarm_ca(control.manager(), tables).await;
        Ok(RouteCa {
            certificate: created.map_err(ApiError::unavailable)?,
        })
    }

    async fn retry_certificates(&self, host: &str) -> Result<Vec<RouteRetry>, ApiError> {
        let tables = self.tables().await?;
        let caller = Caller::current();
        let mut hosts = BTreeSet::new();
        for (service, spec) in tables.routed_services() {
            if caller.rights.has(Right::Operate, service.spec.stack()) {
                let tls_routes = spec.routes.iter().filter(|route| route.is_tls);
                hosts.extend(tls_routes.map(|route| route.host.as_str()));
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
        let attempts = certificates::retry(control.manager(), &tables, &hosts)
            .await
            .map_err(ApiError::unavailable)?;
        Ok(attempts
            .into_iter()
            .map(|(name, at)| RouteRetry {
                name,
                next_attempt: at.map(convert::timestamp),
            })
            .collect())
    }

    async fn access_logs(&self, request: AccessLogRequest) -> Result<Vec<ProxyNode>, ApiError> {
        let AccessLogRequest {
            filter,
            tail,
            after: cursors,
            mut selection,
        } = request;
        let tables = self.tables().await?;
        // A client that follows the log sends cursors. Its filter need not name a route, so that it can keep following
        // while the route is removed and added again.
        let is_following = !cursors.is_empty();
        let may_match = filter.is_empty() || is_following || names_a_route(&tables, &filter);
        if !is_url_safe(&filter) || !may_match {
            return Err(ApiError::not_found(format!(
                "no route has the host or service {filter:?}: `shoal route ls` lists them"
            )));
        }
        let nodes = serving_nodes(&tables);
        let entries_per_node = ACCESS_LOG_ENTRIES_MAX / nodes.len().max(1);
        let caller = Caller::current();
        access_log::restrict(&mut selection, &tables, &caller);
        let selector = Selector::new(&filter, &selection)?;
        // The tail limits only the first response of each node. Later ones continue from that node's cursor.
        let tail_of = |node: NodeId| match tail {
            Some(tail) if !cursors.contains_key(&node.to_string()) => tail.min(entries_per_node),
            _ => entries_per_node,
        };
        let request_for = |node: NodeId| {
            // A node before version 16 ignores the selection. It is asked for as many entries as allowed, and the loop
            // below selects among them.
            let can_select = tables
                .node(node)
                .is_some_and(|node| node.description.format_version >= FormatVersion::V16);
            NodeLogRequest {
                filter: filter.clone(),
                after: cursors.get(&node.to_string()).copied().unwrap_or_default(),
                tail: if can_select { tail_of(node) } else { entries_per_node },
                selection: selection.clone(),
            }
        };
        let path = |node| access_log::node_path(&request_for(node));
        let local = |node| self.node_access_log(request_for(node));
        let timeout = if is_following {
            NODE_STATS_TIMEOUT
        } else {
            ACCESS_LOG_SEARCH_TIMEOUT
        };
        let mut logs = Vec::new();
        for (node, result) in self.nodes.ask(nodes, &path, &local, timeout).await {
            let tail = tail_of(node.id);
            let mut proxy = proxy_node(node, result.as_ref().err());
            if let Ok(mut log) = result {
                log.entries
                    .retain(|entry| selector.matches(entry) && access_log::may_see(entry, &tables, &caller));
                keep_newest(&mut log, tail);
                log.selected = true;
                proxy.log = Some(log);
            }
            logs.push(proxy);
        }
        Ok(logs)
    }

    async fn node_traffic(&self) -> Result<NodeTraffic, ApiError> {
        let stats = self.proxy.query(ProxyRequest::Stats).await;
        Ok(convert::node_traffic(stats.map_err(ApiError::unavailable)?))
    }

    async fn node_access_log(&self, request: NodeLogRequest) -> Result<AccessLog, ApiError> {
        access_log::search(&self.proxy, request).await
    }
}

impl Routes {
    async fn tables(&self) -> Result<Tables, ApiError> {
        self.nodes.swarm.control()?.tables().await
    }
}

/// Returns whether a filter has only the characters of hosts and service names. It goes into a URL without escaping.
fn is_url_safe(filter: &str) -> bool {
    filter
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-_.*".contains(&byte))
}

/// Keeps the last `count` entries, and counts the others as missed.
fn keep_newest(log: &mut AccessLog, count: usize) {
    let excess = log.entries.len().saturating_sub(count);
    log.entries.drain(..excess);
    log.missed += excess as u64;
}

/// Returns whether `name` is a host that a route serves, or a service that has a route.
fn names_a_route(tables: &Tables, name: &str) -> bool {
    let is_routed = |host: &str| tables.host_services(host).next().is_some();
    is_routed(name)
        || is_routed("*")
        || Route::wildcard_of(name).is_some_and(|wildcard| is_routed(&wildcard))
        || tables.routed_services().any(|(service, _)| service.spec.name == name)
}

/// Returns the nodes that should run a proxy. None does until a service has a route.
fn serving_nodes(tables: &Tables) -> Vec<Node> {
    if tables.routed_services().next().is_none() {
        return Vec::new();
    }
    let settings = settings(tables);
    tables
        .nodes()
        .filter(|node| is_selected(&settings, node))
        .map(|node| Node::clone(node))
        .collect()
}

/// Describes a node's proxy, without its log. `error` is why the node did not answer.
fn proxy_node(node: Node, error: Option<&NodeError>) -> ProxyNode {
    let is_too_old = node.description.format_version < PROXY_VERSION;
    let error = match error {
        None => String::new(),
        Some(_) if is_too_old => "its version of shoald has no proxy: upgrade it".to_owned(),
        // Clients show the node's name beside the error.
        Some(NodeError::Failed { message, .. }) => message.clone(),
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
