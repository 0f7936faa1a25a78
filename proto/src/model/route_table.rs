//! What an HTTP proxy serves. The leader sends it to the nodes, and each node to its proxy. It holds private keys, so
//! neither writes it to disk.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{
    HostPause, NodeId, ProxySettings, RevisionId, RouteSpec, SensitiveBytes, ServiceId, Share, TaskId, Version,
};

/// Everything that a proxy needs: the swarm's settings, and a record for each routed service and each host. The table
/// is empty unless a route exists.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RouteTable(pub BTreeMap<RouteKey, RouteRecord>);

/// The changes between two tables. `None` removes a record.
pub type RouteDiff = BTreeMap<RouteKey, Option<RouteRecord>>;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RouteKey {
    Settings,
    Service(ServiceId),
    Host(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RouteRecord {
    Settings(Arc<ProxySettings>),
    Service(Arc<ServiceRecord>),
    Host(Arc<HostRecord>),
}

/// A service's routes, and the tasks to which they lead.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceRecord {
    pub name: String,
    pub spec: Arc<RouteSpec>,
    /// The htpasswd file. If it is missing, nobody is admitted.
    pub users: SensitiveBytes,
    pub backends: BTreeMap<TaskId, RouteBackend>,
    /// The canary's tasks and their share of the requests. An older node ignores this field, and so sends the canary
    /// nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub canary: Option<CanaryRoute>,
    /// The leader wants the number of open requests.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_measured: bool,
    /// Requests wait for a task to be started.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub can_sleep: bool,
    /// All routes, grouped by their options. It is used if an older proxy, which reads only `spec`, would ignore a
    /// restriction. `spec` then lists the same routes but admits nobody. See [`Self::active_overrides`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub overrides: Vec<Arc<RouteSpec>>,
    /// Takes the place of `overrides` if a proxy of format version 16 would ignore a restriction too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub v17_overrides: Vec<Arc<RouteSpec>>,
    /// The htpasswd files that only `overrides` name. If one is missing, nobody is admitted.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secrets: BTreeMap<String, SensitiveBytes>,
    /// The contents of the configs that the options name: error pages, and the root certificates for TLS to the tasks.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub configs: BTreeMap<String, String>,
    /// The services for forward authentication, by the names in the options. If one is missing, nobody is admitted.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub auth_services: BTreeMap<String, ServiceId>,
    /// The node that sends the probes of these routes, if they have any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prober: Option<NodeId>,
    /// The release that waits for a verdict of these probes, which are then sent without a pause.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub probed_release: Option<RevisionId>,
}

impl ServiceRecord {
    /// Returns the groups of routes that replace `spec`. If there are none, `spec` applies.
    #[must_use]
    pub fn active_overrides(&self) -> &[Arc<RouteSpec>] {
        if self.v17_overrides.is_empty() {
            &self.overrides
        } else {
            &self.v17_overrides
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CanaryRoute {
    pub id: Version,
    pub share: Share,
    pub backends: BTreeMap<TaskId, RouteBackend>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteBackend {
    /// `SERVICE.SLOT`.
    pub name: String,
    /// On the ingress network.
    pub address: IpAddr,
    pub node: NodeId,
    /// Maps a route's port to the earlier port on which this task still listens, if the route's port has changed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub ports: BTreeMap<u16, u16>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostRecord {
    /// The chain and the key. Empty until there is a certificate.
    pub pem: SensitiveBytes,
    /// The ACME account's thumbprint, while a certificate is being obtained. With it, the proxy can answer any HTTP-01
    /// challenge.
    pub thumbprint: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause: Option<HostPause>,
}

impl RouteTable {
    #[must_use]
    pub fn settings(&self) -> Option<&Arc<ProxySettings>> {
        if let RouteRecord::Settings(settings) = self.0.get(&RouteKey::Settings)? {
            Some(settings)
        } else {
            None
        }
    }

    /// Returns whether the task is a stable or a canary backend of the service.
    #[must_use]
    pub fn routes_to(&self, service: ServiceId, task: TaskId) -> bool {
        let Some(RouteRecord::Service(record)) = self.0.get(&RouteKey::Service(service)) else {
            return false;
        };
        record.backends.contains_key(&task)
            || record
                .canary
                .as_ref()
                .is_some_and(|canary| canary.backends.contains_key(&task))
    }

    pub fn services(&self) -> impl Iterator<Item = &Arc<ServiceRecord>> {
        self.0.values().filter_map(|record| {
            if let RouteRecord::Service(service) = record {
                Some(service)
            } else {
                None
            }
        })
    }

    pub fn apply(&mut self, diff: RouteDiff) {
        for (key, record) in diff {
            match record {
                Some(record) => self.0.insert(key, record),
                None => self.0.remove(&key),
            };
        }
    }

    /// Returns the changes that turn this table into `newer`.
    #[must_use]
    pub fn difference(&self, newer: &Self) -> RouteDiff {
        let mut diff = RouteDiff::new();
        for (key, record) in &newer.0 {
            if self.0.get(key) != Some(record) {
                diff.insert(key.clone(), Some(record.clone()));
            }
        }
        for key in self.0.keys() {
            if !newer.0.contains_key(key) {
                diff.insert(key.clone(), None);
            }
        }
        diff
    }
}
