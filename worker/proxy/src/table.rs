//! Holds the routes in the form in which requests are matched. Each update builds a new table, which takes over the
//! connections and counters of the previous one.
//!
//! A *record* is a service's or a host's configuration as the managers send it. A *backend* is one port of one task,
//! and an *upstream* is the backends among which a route balances. A service has one upstream per port and *side*: the
//! stable version or the canary. A *gauge* measures a service's open requests for autoscaling.
//!
//! *Identity headers* tell a task who has signed in. Only the sign-in service (`forward_auth`) may set them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use shoal_proto::model::{
    ForwardAuth, HostRecord, LoadReport, Middleware, NodeId, ProxySettings, Route, RouteBackend, RouteKey, RouteRecord,
    RouteSpec, RouteTable, ServiceId, ServiceRecord, Side, TaskId,
};
use tokio::sync::Notify;

use crate::auth::Users;
use crate::canary::Split;
use crate::control::Reply;
use crate::gauge::Gauge;
use crate::header_edits::HeaderEdits;
use crate::pause::Pause;
use crate::rate_limit::Limiter;
use crate::served_pages::ServedPages;
use crate::stats::Counters;
use crate::task_tls::Trust;
use crate::upstream::{Backend, Upstream, opaque};

/// All routes. An update builds the next table, and leaves this one's routes unchanged. The two tables share their
/// upstreams, whose backends are replaced in place.
#[derive(Debug, Default)]
pub(crate) struct Table {
    pub(crate) settings: Arc<ProxySettings>,
    hosts: HashMap<String, VirtualHost>,
    /// The certificate for trusted load balancers that name no known host: the first one in the alphabetical order of
    /// hosts.
    pub(crate) default_key: Option<Arc<CertifiedKey>>,
    services: BTreeMap<ServiceId, Arc<Service>>,
    /// Notified to make the daemon collect a load report ([`Self::sample`]) at once.
    pub(crate) urgent: Arc<Notify>,
}

/// The routes, the certificate and the pause of one host name.
#[derive(Debug, Default)]
pub(crate) struct VirtualHost {
    /// The longest path comes first.
    rules: Vec<Arc<Rule>>,
    pub(crate) record: Option<Arc<HostRecord>>,
    pub(crate) key: Option<Arc<CertifiedKey>>,
    pub(crate) pause: Option<Arc<Pause>>,
    /// It belongs to the host name, because a page can be lost when its path passes to another route.
    pub(crate) served_pages: Arc<Mutex<ServedPages>>,
}

/// A route, with the backends, middleware and counters that serve its requests.
#[derive(Debug)]
pub(crate) struct Rule {
    pub(crate) route: Route,
    pub(crate) options: Arc<RouteSpec>,
    pub(crate) service: Arc<ServiceRecord>,
    /// `None` if the route has no middleware.
    pub(crate) chain: Option<Arc<Chain>>,
    /// What replaces the route's path. It is empty if the path is stripped.
    pub(crate) new_prefix: Option<String>,
    /// Whether ambiguous paths are refused. A task may interpret such a path differently from the proxy, which would
    /// bypass another route's restriction, the sign-in service's rules or `new_prefix`.
    pub(crate) is_strict: bool,
    /// The longer paths that the same tasks serve on this host, behind other restrictions. For an open route to `/`,
    /// an example is `/admin` with a password.
    pub(crate) guarded_paths: Vec<String>,
    pub(crate) users: Option<Arc<Users>>,
    /// The name of the sticky cookie.
    pub(crate) cookie: Option<String>,
    pub(crate) upstream: Arc<Upstream>,
    /// The running comparison of versions, and the canary's tasks. `upstream` has the stable version's tasks.
    pub(crate) canary: Option<(Arc<Split>, Arc<Upstream>)>,
    pub(crate) gauge: Option<Arc<Gauge>>,
    /// Whether the service may scale to zero tasks, so that a request waits for it to wake.
    pub(crate) can_sleep: bool,
    pub(crate) counters: Arc<Counters>,
}

/// A route's middleware.
#[derive(Debug)]
pub(crate) struct Chain {
    pub(crate) options: Middleware,
    pub(crate) headers: HeaderEdits,
    pub(crate) limiter: Option<Arc<Limiter>>,
}

/// A port of the tasks, and the TLS that is spoken there.
type Endpoint = (u16, Option<Arc<Trust>>);

/// A service's routes, and the state that they share.
#[derive(Debug, Default)]
struct Service {
    record: Arc<ServiceRecord>,
    rules: Vec<Arc<Rule>>,
    upstreams: BTreeMap<(Endpoint, Side), Arc<Upstream>>,
    /// By the name of their secret.
    users: BTreeMap<String, Arc<Users>>,
    split: Option<Arc<Split>>,
    gauge: Option<Arc<Gauge>>,
    /// By the task's name, so that a slot's counters go on across updates.
    tasks: BTreeMap<String, Arc<Counters>>,
}

impl VirtualHost {
    /// Returns the route with the longest matching path. While a release moves a route, two services have it, and the
    /// one with tasks serves it.
    pub(crate) fn rule(&self, path: &str) -> Option<&Arc<Rule>> {
        let first = self.rules.iter().position(|rule| rule.matches(path))?;
        let longest = &self.rules[first];
        let mut with_same_path = self.rules[first..]
            .iter()
            .take_while(|rule| rule.route.path == longest.route.path);
        let with_tasks = with_same_path.find(|rule| rule.matches(path) && !rule.upstream.backends.load().is_empty());
        Some(with_tasks.unwrap_or(longest))
    }

    /// Returns whether any route is for only a part of the host.
    pub(crate) fn has_paths(&self) -> bool {
        self.rules.first().is_some_and(|rule| !rule.route.path.is_empty())
    }
}

impl Rule {
    pub(crate) fn matches(&self, path: &str) -> bool {
        self.options.matches(&self.route, path)
    }

    pub(crate) fn allows(&self, client: IpAddr) -> bool {
        self.options.allow.is_empty() || self.options.allow.iter().any(|subnet| subnet.contains(client))
    }

    /// Returns the user's replacement for the proxy's pages: the service's own, or else the swarm's.
    pub(crate) fn page<'a>(&'a self, settings: &'a ProxySettings) -> Option<&'a str> {
        let name = self.chain.as_ref()?.options.error_page.as_ref()?;
        self.service
            .configs
            .get(name)
            .or(settings.error_page.as_ref())
            .map(String::as_str)
    }
}

impl Chain {
    /// Returns `None` if the route needs no middleware. `identity_headers` are those of all the service's routes, and
    /// every route must remove them from requests. The rate limiter of `previous`, the route's chain in the previous
    /// table, is kept if its limit is unchanged.
    fn new(spec: &RouteSpec, identity_headers: &[String], previous: Option<&Self>) -> Option<Arc<Self>> {
        if spec.middleware.is_none() && identity_headers.is_empty() {
            return None;
        }
        let options = spec.middleware.as_deref().cloned().unwrap_or_default();
        let limiter = options.rate_limit.map(|limit| {
            let known = previous
                .and_then(|previous| previous.limiter.clone())
                .filter(|known| known.limit == limit);
            known.unwrap_or_else(|| Arc::new(Limiter::new(limit)))
        });
        Some(Arc::new(Self {
            headers: HeaderEdits::new(&options, identity_headers),
            limiter,
            options,
        }))
    }
}

impl Table {
    /// Finds a host by its exact name, then by a wildcard, and then as the catch-all.
    pub(crate) fn host(&self, name: &str) -> Option<&VirtualHost> {
        let wildcard = || self.hosts.get(&Route::wildcard_of(name)?);
        self.hosts
            .get(name)
            .or_else(wildcard)
            .or_else(|| self.hosts.get(Route::CATCH_ALL))
    }

    /// Returns one of a service's routes to a port, if possible the one for this path.
    pub(crate) fn rule_of(&self, service: ServiceId, port: u16, path: &str) -> Option<&Arc<Rule>> {
        let rules = self
            .services
            .get(&service)?
            .rules
            .iter()
            .filter(|rule| rule.route.port == port && !rule.options.only_redirects(&rule.route));
        // The longest matching path wins. A route that does not match has the key `None`, which is less than any other.
        rules.max_by_key(|rule| rule.matches(path).then_some(rule.route.path.len()))
    }

    /// Builds the next table. Adds the backends that it no longer has to `removed`.
    pub(crate) fn rebuild(&self, records: &RouteTable, removed: &mut Vec<Arc<Backend>>) -> Self {
        let mut next = Self {
            settings: records.settings().cloned().unwrap_or_default(),
            urgent: Arc::clone(&self.urgent),
            ..Self::default()
        };
        for entry in &records.0 {
            if let (RouteKey::Service(id), RouteRecord::Service(record)) = entry {
                let mut service = self.services.get(id).cloned().unwrap_or_default();
                if service.record != *record {
                    service = Arc::new(service.rebuild(record, &self.urgent, removed));
                }
                next.add_service(*id, service);
            } else if let (RouteKey::Host(name), RouteRecord::Host(record)) = entry {
                next.add_host(name, record, self.hosts.get(name));
            }
        }
        for host in next.hosts.values_mut() {
            host.rules.sort_by_key(|rule| Reverse(rule.route.path.len()));
        }
        for (name, host) in &mut next.hosts {
            if let Some(previous) = self.hosts.get(name) {
                host.served_pages = Arc::clone(&previous.served_pages);
            }
        }
        self.collect_dropped_upstreams(&next, removed);
        next
    }

    /// Adds to `removed` all backends of the upstreams that `next` lacks.
    fn collect_dropped_upstreams(&self, next: &Self, removed: &mut Vec<Arc<Backend>>) {
        for (id, service) in &self.services {
            for (key, upstream) in &service.upstreams {
                let is_kept = next
                    .services
                    .get(id)
                    .is_some_and(|kept| kept.upstreams.contains_key(key));
                if !is_kept {
                    removed.extend(upstream.backends.load().iter().cloned());
                }
            }
        }
    }

    fn add_service(&mut self, id: ServiceId, service: Arc<Service>) {
        for rule in &service.rules {
            let host = self.hosts.entry(rule.route.host.clone()).or_default();
            host.rules.push(Arc::clone(rule));
        }
        self.services.insert(id, service);
    }

    /// Sets a host's certificate and pause. `previous` is the host in the last table.
    fn add_host(&mut self, name: &str, record: &Arc<HostRecord>, previous: Option<&VirtualHost>) {
        let is_unchanged = previous.is_some_and(|previous| previous.record.as_ref() == Some(record));
        let new_key = if is_unchanged {
            None
        } else {
            certified_key(record.pem.reveal())
        };
        let host = self.hosts.entry(name.to_owned()).or_default();
        // A missing or broken certificate does not replace one that works. `route ls` reports it.
        host.key = new_key.or_else(|| previous?.key.clone());
        host.record = Some(Arc::clone(record));
        let known_pause = previous.and_then(|previous| previous.pause.as_ref());
        host.pause = record.pause.as_ref().map(|settings| match known_pause {
            Some(known) if known.settings == *settings => Arc::clone(known),
            _ => Arc::new(Pause::new(settings.clone())),
        });
        if self.default_key.is_none() {
            self.default_key.clone_from(&host.key);
        }
    }

    /// Returns the services whose prober is this node, each with all its routes.
    pub(crate) fn services_probed_by(
        &self,
        node: NodeId,
    ) -> impl Iterator<Item = (ServiceId, &ServiceRecord, &[Arc<Rule>])> {
        self.services
            .iter()
            .filter(move |(_, service)| service.record.prober == Some(node))
            .map(|(id, service)| (*id, &*service.record, service.rules.as_slice()))
    }

    pub(crate) fn upstreams(&self) -> impl Iterator<Item = &Arc<Upstream>> {
        self.services.values().flat_map(|service| service.upstreams.values())
    }

    /// Returns the load of the measured services and the counts of the canaries, since the last sample.
    pub(crate) fn sample(&self) -> LoadReport {
        let mut report = LoadReport::default();
        let requests = report.requests.insert(BTreeMap::new());
        for (id, service) in &self.services {
            if let Some(gauge) = &service.gauge {
                if let Some(mean) = gauge.sample() {
                    requests.insert(*id, mean);
                } else if service.upstreams.values().any(|upstream| upstream.is_busy()) {
                    // A WebSocket may be older than the gauge, and the service is still in use then.
                    requests.insert(*id, 0);
                }
            }
            if let Some(split) = &service.split {
                report.canaries.push((*id, split.id, split.take_counts()));
            }
        }
        report
    }

    /// Returns the counters of the routes, each with its service's ID.
    pub(crate) fn route_stats(&self) -> Reply {
        let rules = self
            .services
            .iter()
            .flat_map(|(id, service)| service.rules.iter().map(move |rule| (*id, rule)));
        let service_routes = rules
            .filter_map(|(id, rule)| Some((id, rule.counters.read()?)))
            .collect();
        Reply {
            service_routes,
            ..Reply::default()
        }
    }

    /// Returns the counters of the routes and of the tasks.
    pub(crate) fn stats(&self) -> Reply {
        let routes = self
            .services
            .values()
            .flat_map(|service| &service.rules)
            .filter_map(|rule| rule.counters.read());
        let tasks = self
            .services
            .values()
            .flat_map(|service| service.tasks.values())
            .filter_map(|counters| counters.read());
        Reply {
            routes: routes.collect(),
            tasks: tasks.collect(),
            ..Reply::default()
        }
    }
}

impl Service {
    /// Builds the service for a changed record, and keeps the connections and counters that still apply.
    fn rebuild(&self, record: &Arc<ServiceRecord>, urgent: &Arc<Notify>, removed: &mut Vec<Arc<Backend>>) -> Self {
        let mut next = Self {
            record: Arc::clone(record),
            ..Self::default()
        };
        next.add_upstreams(self, Side::Stable, &record.backends, removed);
        if let Some(canary) = &record.canary {
            next.add_upstreams(self, Side::Canary, &canary.backends, removed);
            let known = self
                .split
                .clone()
                .filter(|split| split.id == canary.id && split.share == canary.share);
            next.split = Some(known.unwrap_or_else(|| Split::new(&record.name, canary.id, canary.share, urgent)));
        }
        if record.is_measured {
            next.gauge = Some(self.gauge.clone().unwrap_or_else(|| Gauge::new(urgent)));
        }
        next.add_users(self);
        // The rules come last, because they refer to all of the above.
        next.add_rules(self);
        next
    }

    /// Adds an upstream with one version's tasks for each endpoint that the routes use. Keeps the backends of
    /// `previous` whose address is unchanged, and adds those whose task is gone to `removed`.
    fn add_upstreams(
        &mut self,
        previous: &Self,
        side: Side,
        backends: &BTreeMap<TaskId, RouteBackend>,
        removed: &mut Vec<Arc<Backend>>,
    ) {
        for RouteBackend { name, .. } in backends.values() {
            let counters = previous
                .tasks
                .get(name)
                .cloned()
                .unwrap_or_else(|| Counters::new(&self.record.name, name.clone()));
            self.tasks.insert(name.clone(), counters);
        }
        let endpoints = routes(&self.record).map(|(route, spec)| (route.port, Trust::of(spec, &self.record)));
        for (port, trust) in endpoints.collect::<BTreeSet<Endpoint>>() {
            let key = ((port, trust.clone()), side);
            let upstream = previous
                .upstreams
                .get(&key)
                .cloned()
                .unwrap_or_else(|| Upstream::new(trust));
            let old_backends = upstream.backends.load_full();
            let mut current = Vec::new();
            for (id, task) in backends {
                let task_port = task.ports.get(&port).copied().unwrap_or(port);
                let address = SocketAddr::new(task.address, task_port);
                if let Ok(index) = old_backends.binary_search_by_key(id, |backend| backend.task)
                    && old_backends[index].address == address
                {
                    current.push(Arc::clone(&old_backends[index]));
                    continue;
                }
                let counters = Arc::clone(&self.tasks[&task.name]);
                // A new task continues its slot's totals, but is not judged by its predecessor's recent requests.
                counters.forget_recent();
                current.push(Backend::new(*id, address, counters));
            }
            removed.extend(upstream.set(current));
            self.upstreams.insert(key, upstream);
        }
    }

    /// Parses the htpasswd files for basic authentication. An unchanged file keeps its [`Users`] from `previous`, which
    /// caches the passwords that were checked.
    fn add_users(&mut self, previous: &Self) {
        for name in specs(&self.record).iter().filter_map(|spec| spec.basic_auth.as_ref()) {
            let file = users_file(&self.record, name);
            let users = match previous.users.get(name) {
                Some(known) if users_file(&previous.record, name) == file => Arc::clone(known),
                _ => Users::parse(file),
            };
            self.users.insert(name.clone(), users);
        }
    }

    fn add_rules(&mut self, previous: &Self) {
        let record = &self.record;
        let previous_rules: HashMap<String, &Rule> = previous
            .rules
            .iter()
            .map(|rule| (rule.route.to_string(), rule.as_ref()))
            .collect();
        let middleware = specs(record).iter().filter_map(|spec| spec.middleware.as_ref());
        let identity_headers: BTreeSet<&String> = middleware.flat_map(|options| &options.identity_headers).collect();
        let identity_headers: Vec<String> = identity_headers.into_iter().cloned().collect();
        let mut rules = Vec::new();
        for (route, spec) in routes(record) {
            let previous_rule = previous_rules.get(&route.to_string()).copied();
            rules.push(Arc::new(self.new_rule(route, spec, &identity_headers, previous_rule)));
        }
        self.rules = rules;
    }

    /// `identity_headers` are those of all the service's routes. `previous` is the route in the previous table.
    fn new_rule(
        &self,
        route: &Route,
        spec: &Arc<RouteSpec>,
        identity_headers: &[String],
        previous: Option<&Rule>,
    ) -> Rule {
        let record = &self.record;
        let endpoint = (route.port, Trust::of(spec, record));
        let new_prefix = spec
            .middleware
            .as_ref()
            .and_then(|options| options.replace_prefix.clone());
        let mut guarded_paths = guarded_paths(record, route, spec);
        let is_strict = !guarded_paths.is_empty() || new_prefix.is_some() || forward_auth(spec).is_some();
        // Any guarded path makes the rule strict, but the rule stores only those that are longer than its own.
        guarded_paths.retain(|path| path.len() > route.path.len());
        let canary_upstream = self.upstreams.get(&(endpoint.clone(), Side::Canary)).cloned();
        Rule {
            route: route.clone(),
            options: Arc::clone(spec),
            service: Arc::clone(record),
            chain: Chain::new(
                spec,
                identity_headers,
                previous.and_then(|previous| previous.chain.as_deref()),
            ),
            // Stripping the prefix is the same as replacing it with nothing.
            new_prefix: new_prefix.or(spec.strip_prefix.then(String::new)),
            is_strict,
            guarded_paths,
            users: spec.basic_auth.as_ref().map(|name| Arc::clone(&self.users[name])),
            cookie: spec.sticky.then(|| format!("shoal_{}", opaque(&record.name))),
            upstream: Arc::clone(&self.upstreams[&(endpoint, Side::Stable)]),
            canary: self.split.clone().zip(canary_upstream),
            gauge: self.gauge.clone(),
            can_sleep: record.can_sleep,
            counters: previous.map_or_else(
                || Counters::new(&record.name, route.to_string()),
                |previous| Arc::clone(&previous.counters),
            ),
        }
    }
}

/// Returns the options of a service's routes. If the record has overrides, they list all routes, and its `spec` exists
/// only for proxies of older releases.
fn specs(record: &ServiceRecord) -> &[Arc<RouteSpec>] {
    if record.active_overrides().is_empty() {
        std::slice::from_ref(&record.spec)
    } else {
        record.active_overrides()
    }
}

fn routes(record: &ServiceRecord) -> impl Iterator<Item = (&Route, &Arc<RouteSpec>)> {
    specs(record)
        .iter()
        .flat_map(|spec| spec.routes.iter().map(move |route| (route, spec)))
}

/// Returns the htpasswd file in the secret `name`. A record without overrides has only one file, in `users`. A missing
/// file counts as empty, and admits nobody.
fn users_file<'a>(record: &'a ServiceRecord, name: &str) -> &'a [u8] {
    if record.active_overrides().is_empty() {
        record.users.reveal()
    } else {
        record.secrets.get(name).map_or(&[], |file| file.reveal())
    }
}

fn forward_auth(spec: &RouteSpec) -> Option<&ForwardAuth> {
    spec.middleware.as_ref()?.forward_auth.as_ref()
}

/// Returns the paths on a route's host at which its service has a restriction that the route lacks.
fn guarded_paths(record: &ServiceRecord, route: &Route, spec: &RouteSpec) -> Vec<String> {
    let stricter_specs = record
        .active_overrides()
        .iter()
        .filter(|other| adds_restriction(other, spec));
    stricter_specs
        .flat_map(|stricter| &stricter.routes)
        .filter(|guarded| guarded.host == route.host)
        .map(|guarded| guarded.path.clone())
        .collect()
}

/// Returns whether `other` has a restriction that `base` lacks or sets differently.
fn adds_restriction(other: &RouteSpec, base: &RouteSpec) -> bool {
    let rate_limit = |spec: &RouteSpec| spec.middleware.as_ref()?.rate_limit;
    let has_own_subnets = !other.allow.is_empty() && other.allow != base.allow;
    let has_own_users = other.basic_auth.is_some() && other.basic_auth != base.basic_auth;
    let has_own_sign_in = forward_auth(other).is_some() && forward_auth(other) != forward_auth(base);
    let has_own_rate_limit = rate_limit(other).is_some() && rate_limit(other) != rate_limit(base);
    has_own_subnets || has_own_users || has_own_sign_in || has_own_rate_limit
}

fn certified_key(pem: &[u8]) -> Option<Arc<CertifiedKey>> {
    let chain = CertificateDer::pem_slice_iter(pem).collect::<Result<_, _>>().ok()?;
    let key = PrivateKeyDer::from_pem_slice(pem).ok()?;
    let provider = shoal_tls::provider();
    CertifiedKey::from_der(chain, key, &provider).ok().map(Arc::new)
}
