//! Requests and responses of the endpoints for HTTP routes, their certificates, their traffic and their access log.
//!
//! A route sends the requests for one host and path to the tasks of a service. The proxy on each serving node counts
//! the traffic and keeps the access log.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::Timestamp;

/// A list of routes, with the tasks and the nodes that serve them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RouteList {
    pub routes: Vec<Route>,
    /// The ready tasks of those routes.
    pub tasks: Vec<RouteTask>,
    /// The nodes that should serve the routes. Empty unless the nodes were asked for their state.
    pub nodes: Vec<ProxyNode>,
    #[serde(rename = "HTTPPort")]
    pub http_port: u16,
    #[serde(rename = "HTTPSPort")]
    pub https_port: u16,
    /// The bounds of `RouteTraffic::latencies`, in milliseconds.
    pub latency_bounds: Vec<u32>,
    /// Describes the route options, of these routes or among the swarm's defaults, that cannot take effect.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Route {
    #[serde(rename = "URL")]
    pub url: String,
    pub host: String,
    pub service: String,
    pub port: u16,
    pub ready_tasks: usize,
    /// The service has no task until a request arrives.
    pub asleep: bool,
    /// The `shoal.route.*` labels of the service or the swarm that apply to the route. The keys have neither that
    /// prefix nor the `@HOST/PATH` suffix that selects routes.
    pub options: BTreeMap<String, String>,
    /// Set while its host is paused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pause: Option<RoutePause>,
    pub certificate: Option<RouteCertificate>,
    pub traffic: Option<RouteTraffic>,
    /// Describes the failures of its recent requests, if the nodes were asked for them.
    pub problem: String,
}

/// How a paused host answers requests. This is also the body of `POST /shoal/routes/pause`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RoutePause {
    /// The nanoseconds that a request waits for the end of the pause, before it gets the maintenance page.
    pub hold: u64,
    pub message: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RouteCertificate {
    /// `acme`, `swarm` or `secret`.
    pub source: String,
    /// `pending`, `valid`, `expiring`, `expired` or `failed`.
    pub state: String,
    pub not_after: Option<Timestamp>,
    /// When Shoal next tries to obtain or renew it.
    pub next_attempt: Option<Timestamp>,
    /// Describes what needs attention. It is set for a valid certificate too, if the renewal fails.
    pub problem: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RouteTask {
    #[serde(rename = "ID")]
    pub id: String,
    pub name: String,
    pub service: String,
    pub hostname: String,
    pub traffic: Option<RouteTraffic>,
    /// Describes the failures of its recent requests, if the nodes were asked for them.
    pub problem: String,
}

/// The requests since the proxies started.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RouteTraffic {
    /// The number of responses by the first digit of the status.
    pub responses: [u64; 5],
    /// The number of responses by the time until their headers. The last bucket has no upper bound.
    pub latencies: [u64; 13],
    pub total_microseconds: u64,
    /// The number of recent requests: each node's last ten within five minutes. Requests that the proxy redirected or
    /// refused do not count.
    pub recent_requests: u64,
    /// The number of recent requests that got a 5xx response.
    pub recent_errors: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ProxyNode {
    #[serde(rename = "NodeID")]
    pub node_id: String,
    pub hostname: String,
    pub address: String,
    /// Why the node does not serve, or could not be asked.
    pub error: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log: Option<AccessLog>,
}

/// One node's traffic, by service and then by the route's URL or the task's name.
pub type NodeTraffic = BTreeMap<String, BTreeMap<String, RouteTraffic>>;

/// A client's request for the access logs of the nodes. To follow the logs, the client repeats the request with the
/// [`AccessLog::cursor`] that each node has returned.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct AccessLogRequest {
    /// A host or a service. Empty selects all requests.
    pub filter: String,
    /// How many of the latest requests a node without a cursor returns.
    pub tail: Option<usize>,
    /// The cursors of earlier responses, by node ID.
    pub after: BTreeMap<String, u64>,
    pub selection: AccessLogSelection,
}

/// The conditions that a logged request must meet. A field with its default value matches every request.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default, deny_unknown_fields)]
pub struct AccessLogSelection {
    pub since: Option<Timestamp>,
    pub until: Option<Timestamp>,
    /// Codes such as `404`, or classes such as `5xx`.
    pub status: BTreeSet<String>,
    /// The beginning of the path.
    pub path: String,
    /// An address or a subnet.
    pub client: String,
    /// An empty set matches no request, which the permission check relies on.
    pub services: Option<BTreeSet<String>>,
}

/// Asks one node for the last `tail` selected requests after the cursor `after`.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeLogRequest {
    pub filter: String,
    pub after: u64,
    pub tail: usize,
    pub selection: AccessLogSelection,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct AccessLog {
    pub entries: Vec<AccessLogEntry>,
    /// The position in the node's log from which the next request continues.
    pub cursor: u64,
    /// At least this many requests after the given cursor are not returned: lost, no longer kept, or beyond the tail.
    pub missed: u64,
    /// Confirms that the node has applied the [`AccessLogSelection`]. An older release ignores the selection, and
    /// leaves this false.
    pub selected: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct AccessLogEntry {
    pub time: Timestamp,
    pub client: String,
    pub method: String,
    #[serde(rename = "URL")]
    pub url: String,
    pub status: u16,
    pub microseconds: u64,
    pub service: String,
    pub task: String,
    /// The tasks that the proxy tried without success before it tried `task`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failed_tasks: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RouteCa {
    /// In PEM.
    pub certificate: String,
}

/// An entry of the response to `POST /shoal/routes/retry`: a certificate whose back-off the request has cut short.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RouteRetry {
    /// The host, or the directory's URL for the ACME account.
    pub name: String,
    /// When Shoal next tries to obtain the certificate. `None` means immediately.
    pub next_attempt: Option<Timestamp>,
}
