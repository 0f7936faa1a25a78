//! The routes in the form in which requests are matched. A new table takes over the connections and counters of the last.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use shoal_collections::{IndirectSort, SortedMap, SortedSet};
use shoal_proto::model::{
    HostRecord, LoadReport, ProxySettings, Route, RouteBackend, RouteKey, RouteRecord, RouteSpec, RouteTable,
    ServiceId, ServiceRecord, Side, TaskId,
};
use tokio::sync::Notify;

use crate::auth::Users;
use crate::canary::Split;
use crate::control::Reply;
use crate::gauge::Gauge;
use crate::stats::Counters;
use crate::upstream::{Backend, Upstream, opaque};

#[derive(Debug, Default)]
pub(crate) struct Table {
    pub(crate) settings: Arc<ProxySettings>,
    hosts: HashMap<String, Host>,
    /// The certificate of the host that is first in the alphabet.
    pub(crate) default_key: Option<Arc<CertifiedKey>>,
    services: SortedMap<ServiceId, Arc<Service>>,
    /// Asks the daemon to take a sample.
    pub(crate) urgent: Arc<Notify>,
}

#[derive(Debug, Default)]
pub(crate) struct Host {
    /// The longest path comes first.
    rules: Vec<Arc<Rule>>,
    pub(crate) record: Option<Arc<HostRecord>>,
    pub(crate) key: Option<Arc<CertifiedKey>>,
}

/// A route with all that its requests need.
#[derive(Debug)]
pub(crate) struct Rule {
    pub(crate) route: Route,
    pub(crate) options: Arc<RouteSpec>,
    pub(crate) users: Option<Arc<Users>>,
    /// The name of the sticky cookie.
    pub(crate) cookie: Option<String>,
    pub(crate) upstream: Arc<Upstream>,
    pub(crate) canary: Option<(Arc<Split>, Arc<Upstream>)>,
    pub(crate) gauge: Option<Arc<Gauge>>,
    pub(crate) can_sleep: bool,
    pub(crate) counters: Arc<Counters>,
}

#[derive(Debug, Default)]
struct Service {
    record: Arc<ServiceRecord>,
    rules: Vec<Arc<Rule>>,
    upstreams: SortedMap<(u16, Side), Arc<Upstream>>,
    split: Option<Arc<Split>>,
    gauge: Option<Arc<Gauge>>,
    /// By the task's name, so that a slot's counters go on across updates.
    tasks: SortedMap<String, Arc<Counters>>,
}

impl Host {
    /// While a release moves a route, two services have it. The one with tasks serves it.
    pub(crate) fn rule(&self, path: &str) -> Option<&Arc<Rule>> {
        let rules = &self.rules[self.rules.iter().position(|rule| rule.route.matches(path))?..];
        let mut same = rules.iter().take_while(|rule| rule.route.path == rules[0].route.path);
        same.find(|rule| !rule.upstream.backends.load().is_empty()).or(rules.first())
    }

    /// Returns whether any route is for only a part of the host.
    pub(crate) fn has_paths(&self) -> bool {
        self.rules.first().is_some_and(|rule| !rule.route.path.is_empty())
    }
}

impl Table {
    pub(crate) fn host(&self, name: &str) -> Option<&Host> {
        self.hosts.get(name).or_else(|| self.hosts.get(&Route::wildcard_of(name)?))
    }

    /// Builds the next table. Adds the backends that it no longer has to `removed`.
    pub(crate) fn next(&self, records: &RouteTable, removed: &mut Vec<Arc<Backend>>) -> Self {
        let mut next = Self {
            settings: records.settings().cloned().unwrap_or_default(),
            urgent: Arc::clone(&self.urgent),
            ..Self::default()
        };
        for entry in &records.0 {
            if let (RouteKey::Service(id), RouteRecord::Service(record)) = entry {
                let mut service = self.services.get(id).cloned().unwrap_or_default();
                if service.record != *record {
                    service = Arc::new(service.next(record, &self.urgent, removed));
                }
                for rule in &service.rules {
                    next.hosts.entry(rule.route.host.clone()).or_default().rules.push(Arc::clone(rule));
                }
                next.services.insert(*id, service);
            } else if let (RouteKey::Host(name), RouteRecord::Host(record)) = entry {
                let before = self.hosts.get(name);
                let is_same = before.is_some_and(|before| before.record.as_ref() == Some(record));
                let parsed = if is_same { None } else { certified_key(record.pem.reveal()) };
                let host = next.hosts.entry(name.clone()).or_default();
                // A missing or broken certificate does not replace one that works. `route ls` reports it.
                host.key = parsed.or_else(|| before?.key.clone());
                host.record = Some(Arc::clone(record));
                next.default_key = next.default_key.or_else(|| host.key.clone());
            }
        }
        next.hosts.values_mut().for_each(|host| host.rules.indirect_sort_by_key(|rule| Reverse(rule.route.path.len())));
        for (id, service) in &self.services {
            for (port, upstream) in &service.upstreams {
                if !next.services.get(id).is_some_and(|kept| kept.upstreams.contains_key(port)) {
                    removed.extend(upstream.backends.load().iter().cloned());
                }
            }
        }
        next
    }

    pub(crate) fn upstreams(&self) -> impl Iterator<Item = &Arc<Upstream>> {
        self.services.values().flat_map(|service| service.upstreams.values())
    }

    pub(crate) fn sample(&self) -> LoadReport {
        let mut report = LoadReport::default();
        let requests = report.requests.insert(SortedMap::new());
        for (id, service) in &self.services {
            if let Some(gauge) = &service.gauge {
                // A WebSocket may be older than the gauge.
                let older = || service.upstreams.values().any(|upstream| upstream.is_busy()).then_some(0);
                requests.extend(gauge.sample().or_else(older).map(|mean| (*id, mean)));
            }
            report.canaries.extend(service.split.as_ref().map(|split| (*id, split.id, split.take_counts())));
        }
        report
    }

    pub(crate) fn route_stats(&self) -> Reply {
        let rules = self.services.iter().flat_map(|(id, service)| service.rules.iter().map(move |rule| (*id, rule)));
        let service_routes = rules.filter_map(|(id, rule)| Some((id, rule.counters.read()?))).collect();
        Reply { service_routes, ..Reply::default() }
    }

    pub(crate) fn stats(&self) -> Reply {
        let routes = self.services.values().flat_map(|service| &service.rules).filter_map(|rule| rule.counters.read());
        let tasks =
            self.services.values().flat_map(|service| service.tasks.values()).filter_map(|counters| counters.read());
        Reply { routes: routes.collect(), tasks: tasks.collect(), ..Reply::default() }
    }
}

impl Service {
    fn next(&self, record: &Arc<ServiceRecord>, urgent: &Arc<Notify>, removed: &mut Vec<Arc<Backend>>) -> Self {
        let mut next = Self { record: Arc::clone(record), ..Self::default() };
        next.add_upstreams(self, Side::Stable, &record.backends, removed);
        if let Some(canary) = &record.canary {
            next.add_upstreams(self, Side::Canary, &canary.backends, removed);
            let known = self.split.clone().filter(|split| split.id == canary.id && split.share == canary.share);
            next.split = Some(known.unwrap_or_else(|| Split::new(&record.name, canary.id, canary.share, urgent)));
        }
        if record.is_measured {
            next.gauge = Some(self.gauge.clone().unwrap_or_else(|| Gauge::new(urgent)));
        }
        next.add_rules(self);
        next
    }

    fn add_upstreams(
        &mut self,
        last: &Self,
        side: Side,
        backends: &SortedMap<TaskId, RouteBackend>,
        removed: &mut Vec<Arc<Backend>>,
    ) {
        for RouteBackend { name, .. } in backends.values() {
            let counters =
                last.tasks.get(name).cloned().unwrap_or_else(|| Counters::new(&self.record.name, name.clone()));
            self.tasks.insert(name.clone(), counters);
        }
        for port in self.record.spec.routes.iter().map(|route| route.port).collect::<SortedSet<_>>() {
            let upstream = last.upstreams.get(&(port, side)).cloned().unwrap_or_default();
            let known = upstream.backends.load_full();
            let all = backends.iter().map(|(id, task)| {
                let address = SocketAddr::new(task.address, task.ports.get(&port).copied().unwrap_or(port));
                match known.binary_search_by_key(id, |backend| backend.task) {
                    Ok(index) if known[index].address == address => Arc::clone(&known[index]),
                    _ => {
                        let counters = Arc::clone(&self.tasks[&task.name]);
                        counters.forget_recent();
                        Backend::new(*id, address, counters)
                    }
                }
            });
            removed.extend(upstream.set(all.collect()));
            self.upstreams.insert((port, side), upstream);
        }
    }

    fn add_rules(&mut self, last: &Self) {
        let ServiceRecord { name, spec, users, can_sleep, .. } = &*self.record;
        // The parsed users remember the passwords that were checked.
        let users = match last.rules.first() {
            Some(rule) if *spec == last.record.spec && *users == last.record.users => rule.users.clone(),
            _ => spec.basic_auth.as_ref().map(|_| Users::parse(users.reveal())),
        };
        let known: HashMap<String, _> =
            last.rules.iter().map(|rule| (rule.route.to_string(), Arc::clone(&rule.counters))).collect();
        let rule = |route: &Route| Rule {
            route: route.clone(),
            options: Arc::clone(spec),
            users: users.clone(),
            cookie: spec.sticky.then(|| format!("shoal_{}", opaque(name))),
            upstream: Arc::clone(&self.upstreams[&(route.port, Side::Stable)]),
            canary: self.split.clone().zip(self.upstreams.get(&(route.port, Side::Canary)).cloned()),
            gauge: self.gauge.clone(),
            can_sleep: *can_sleep,
            counters: known.get(&route.to_string()).cloned().unwrap_or_else(|| Counters::new(name, route.to_string())),
        };
        self.rules = spec.routes.iter().map(rule).map(Arc::new).collect();
    }
}

fn certified_key(pem: &[u8]) -> Option<Arc<CertifiedKey>> {
    let chain = CertificateDer::pem_slice_iter(pem).collect::<Result<_, _>>().ok()?;
    CertifiedKey::from_der(chain, PrivateKeyDer::from_pem_slice(pem).ok()?, &rustls::crypto::ring::default_provider())
        .ok()
        .map(Arc::new)
}
