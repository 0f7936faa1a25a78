//! Builds the route table for the proxies: their settings, and a record for each routed service and each host name.
//!
//! All sessions share one table. It is sent only to the nodes that serve routes, because it holds private keys.
//! `suspects` are the nodes that their peers cannot reach.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::model::{
    CanaryRoute, CanaryStage, CertificateSubject, HostRecord, Id, NodeId, ProxySettings, RouteBackend, RouteDiff,
    RouteKey, RouteRecord, RouteTable, SecretOrConfig, ServiceId, ServiceRecord, ServiceRoutes, ServiceSpec, Share,
    Side, Task, TaskId,
};
use shoal_syntax::text;

use super::assignments::{backends, exclude_suspects, task_addresses};
use super::probers::{Probers, probed_release};
use crate::limits::ROUTE_SECRET_BYTES;
use crate::names::task_name;
use crate::routes::{
    CertificateSource, Content, certificate_source, default_error_page, fitting_version, has_provider, is_selected,
    named_contents, named_object, served_certificate, settings, sign_in_service,
};
use crate::store::{Change, Tables};

/// Returns a service ID that no service has. Sessions track acknowledgements by service, and use this ID for the route
/// records that belong to none, such as those of hosts.
pub(crate) fn hosts_key() -> ServiceId {
    ServiceId::from_random(0)
}

#[derive(Debug, Default)]
pub(super) struct Routes {
    table: RouteTable,
    /// What the current flush has changed.
    pub(super) changes: RouteDiff,
    stale_hosts: BTreeSet<String>,
    /// The services with forward authentication. Their records depend on other services.
    with_forward_auth: BTreeSet<ServiceId>,
    is_forward_auth_stale: bool,
    probers: Probers,
    /// False if any record may be stale.
    is_built: bool,
}

impl Routes {
    /// Marks the records that a committed change makes stale.
    pub(super) fn on_change(&mut self, change: &Change) {
        if matches!(change, Change::Node(_) | Change::Cluster(_)) {
            self.probers.invalidate();
        }
        match change {
            Change::Certificate(certificate) => match certificate.id(|certificate| certificate.subject.clone()) {
                Some(CertificateSubject::Host(host)) if !host.starts_with('*') => {
                    self.stale_hosts.insert(host);
                }
                // Anything else, such as a wildcard certificate, may concern several hosts.
                _ => self.is_built = false,
            },
            Change::Cluster(_) | Change::SecretOrConfig(_) => self.is_built = false,
            Change::Service(service) => {
                let before = service.before.as_ref().map(|service| &service.spec.labels);
                let after = service.after.as_ref().map(|service| &service.spec.labels);
                self.is_forward_auth_stale |= before != after;
            }
            Change::StackRevision(revision) => {
                if let Some(revision) = &revision.after {
                    self.probers.on_release(revision);
                }
            }
            Change::StackPolicy(_) => self.is_forward_auth_stale = true,
            _ => {}
        }
    }

    /// Rebuilds the stale records, and collects in `changes` those that differ.
    pub(super) fn update(
        &mut self,
        tables: &Tables,
        suspects: &BTreeSet<NodeId>,
        stale_services: &BTreeSet<ServiceId>,
    ) {
        let has_routes = tables.routed_services().next().is_some();
        let mut hosts = std::mem::take(&mut self.stale_hosts);
        if !has_routes && self.table.0.is_empty() {
            return;
        }
        let mut services = stale_services.clone();
        // Everything is also rebuilt when the last route has gone, or the first one has appeared.
        if !self.is_built || !has_routes || self.table.0.is_empty() {
            self.set(
                RouteKey::Settings,
                has_routes.then(|| RouteRecord::Settings(Arc::new(settings_record(tables)))),
            );
            services.extend(tables.routed_services().map(|(service, _)| service.id));
            hosts.extend(tables.routed_hosts().cloned());
            self.is_built = true;
        }
        if std::mem::take(&mut self.is_forward_auth_stale) {
            services.extend(self.with_forward_auth.iter().copied());
        }
        services.extend(self.probers.stale_services(tables, suspects));
        for id in services {
            self.update_service(tables, suspects, id, &mut hosts);
        }
        for host in hosts {
            let mut record = host_record(tables, &host);
            if let Some(pause) = tables.host_pause(&host) {
                record.get_or_insert_default().pause = Some(pause.clone());
            }
            self.set(
                RouteKey::Host(host),
                record.map(|record| RouteRecord::Host(Arc::new(record))),
            );
        }
    }

    /// Rebuilds a service's record. If its routes have changed, adds their old and new hosts to `stale_hosts`.
    fn update_service(
        &mut self,
        tables: &Tables,
        suspects: &BTreeSet<NodeId>,
        id: ServiceId,
        stale_hosts: &mut BTreeSet<String>,
    ) {
        let prober = self.probers.choose(tables, suspects, id);
        let after = service_record(tables, suspects, id).map(|record| ServiceRecord {
            prober,
            probed_release: prober.and_then(|_| probed_release(tables, id)),
            ..record
        });
        let before = match self.table.0.get(&RouteKey::Service(id)) {
            Some(RouteRecord::Service(record)) => Some(&**record),
            _ => None,
        };
        let old_routes = before.map(|record| (&record.spec, record.active_overrides()));
        let new_routes = after.as_ref().map(|record| (&record.spec, record.active_overrides()));
        if old_routes != new_routes {
            for record in before.into_iter().chain(&after) {
                stale_hosts.extend(record.spec.routes.iter().map(|route| route.host.clone()));
            }
        }
        let routes = tables.route_spec(id);
        let has_forward_auth = routes.is_some_and(|routes| routes.forward_auths().next().is_some());
        if has_forward_auth {
            self.with_forward_auth.insert(id);
        } else {
            self.with_forward_auth.remove(&id);
        }
        self.set(
            RouteKey::Service(id),
            after.map(|record| RouteRecord::Service(Arc::new(record))),
        );
    }

    /// Stores a record, or deletes it if it is `None`, and notes any difference in `changes`.
    fn set(&mut self, key: RouteKey, record: Option<RouteRecord>) {
        if self.table.0.get(&key) != record.as_ref() {
            self.table.apply([(key.clone(), record.clone())].into());
            self.changes.insert(key, record);
        }
    }

    /// Returns the changes to send to a node. On entry, `has_table` says whether the node has the table as it was
    /// before `changes`. On return, it says whether the node has the table after this diff.
    pub(super) fn diff_for(&self, tables: &Tables, node: NodeId, has_table: &mut bool) -> RouteDiff {
        let serves = self
            .table
            .settings()
            .is_some_and(|settings| tables.node(node).is_some_and(|node| is_selected(settings, node)));
        let had_table = *has_table;
        *has_table = serves;
        match (had_table, serves) {
            (true, true) => self.changes.clone(),
            (false, true) => RouteTable::default().difference(&self.table),
            // Delete all records on the node, including those that this flush has removed from the table.
            (true, false) => self
                .table
                .0
                .keys()
                .chain(self.changes.keys())
                .map(|key| (key.clone(), None))
                .collect(),
            (false, false) => RouteDiff::new(),
        }
    }
}

/// Returns the tasks that are ready for a service's requests.
#[must_use]
pub fn route_backends(tables: &Tables, service: ServiceId, side: Side) -> BTreeMap<TaskId, RouteBackend> {
    let ingress = tables.ingress().map(|network| network.id);
    let backend = |task: &Arc<Task>| {
        let (_, node, address) = task_addresses(task).find(|(network, ..)| Some(*network) == ingress)?;
        Some((
            task.id,
            RouteBackend {
                name: task_name(task),
                address,
                node,
                ports: original_ports(tables, task),
            },
        ))
    };
    backends(tables, service, side)
        .filter(|task| !task.status.runs_unready())
        .filter_map(backend)
        .collect()
}

/// Maps a route's new port to its old one, if the port has changed since the task was created and the task listens only
/// on the old one. The proxy then keeps using the port that works.
fn original_ports(tables: &Tables, task: &Task) -> BTreeMap<u16, u16> {
    let ports = &task.status.ports;
    let mut original_by_new = BTreeMap::new();
    let Some(routes) = tables.route_spec(task.service) else {
        return original_by_new;
    };
    // An older worker does not report which routed ports are open, so its tasks get no mapping.
    if ports.routed.is_empty() {
        return original_by_new;
    }
    for route in routes.to_tasks().filter(|route| !ports.is_open(route.port)) {
        let mut original_routes = task.original_routes().into_iter();
        if let Some(original) = original_routes.find(|known| known.host == route.host && known.path == route.path)
            && ports.is_open(original.port)
        {
            original_by_new.insert(route.port, original.port);
        }
    }
    original_by_new
}

fn settings_record(tables: &Tables) -> ProxySettings {
    let error_page = default_error_page(tables).map(|page| text::decode_lossy(page.spec.data.reveal()));
    let log_driver = tables.cluster().and_then(|cluster| cluster.spec.log_driver.clone());
    ProxySettings {
        error_page,
        log_driver,
        ..settings(tables)
    }
}

/// Returns a record with the routes' options, and the secrets, configs and sign-in services that those name. The proxy
/// fails closed if any of them is missing.
fn options_record(tables: &Tables, service: &ServiceSpec, routes: &ServiceRoutes) -> ServiceRecord {
    let is_paused = routes
        .routes
        .iter()
        .any(|route| tables.host_pause(&route.host).is_some());
    let mut record = routes.record(is_paused);
    if !record.active_overrides().is_empty() {
        // An older proxy ignores the overrides, and must refuse all requests instead. Its allow-list of clients is not
        // enough, because a trusted address can claim to be the one allowed client. So it also gets basic
        // authentication without any user.
        Arc::make_mut(&mut record.spec).basic_auth = Some(String::new());
    }
    for (content, name) in named_contents(routes) {
        let Some(object) = named_object(tables, service, content.kind(), name) else {
            continue;
        };
        let data = object.spec.data.reveal();
        match content {
            // The certificate is sent in the host's record.
            Content::Certificate => {}
            Content::Users if record.active_overrides().is_empty() => {
                record.users = text::decode_lossy(data).into_bytes().into()
            }
            Content::Users => {
                let users = text::decode_lossy(data).into_bytes();
                record.secrets.insert(name.to_owned(), users.into());
            }
            // An object that took over the name later has not passed admission, so it is left out if it is too large.
            Content::ErrorPage | Content::Roots if data.len() > ROUTE_SECRET_BYTES => {}
            Content::ErrorPage => {
                record.configs.insert(name.to_owned(), text::decode_lossy(data));
            }
            Content::Roots => {
                record.configs.insert(name.to_owned(), text::pem(data));
            }
        }
    }
    for auth in routes.forward_auths() {
        if let Ok(found) = sign_in_service(tables, service, auth) {
            record.auth_services.insert(auth.service.clone(), found.id);
        }
    }
    record
}

fn service_record(tables: &Tables, suspects: &BTreeSet<NodeId>, id: ServiceId) -> Option<ServiceRecord> {
    let routes = tables.route_spec(id)?;
    let service = tables.service(id)?;
    let mut backends = route_backends(tables, id, Side::Stable);
    exclude_suspects(&mut backends, |backend| suspects.contains(&backend.node));
    let canary = service.canary.as_ref().map(|canary| {
        let mut backends = route_backends(tables, id, Side::Canary);
        backends.retain(|_, backend| !suspects.contains(&backend.node));
        let share = if canary.stage == CanaryStage::Starting {
            Share::NONE
        } else {
            canary.share
        };
        CanaryRoute {
            id: canary.id,
            share,
            backends,
        }
    });
    Some(ServiceRecord {
        name: service.spec.name.clone(),
        backends,
        canary,
        is_measured: service.autoscale().is_some_and(|settings| settings.needs_proxy()),
        can_sleep: service.can_sleep(),
        ..options_record(tables, &service.spec, routes)
    })
}

/// Returns a host's certificate, and what the proxy needs to answer an ACME challenge for it.
fn host_record(tables: &Tables, host: &str) -> Option<HostRecord> {
    let source = certificate_source(tables, host)?;
    let mut record = HostRecord {
        pem: certificate_pem(tables, host, source)?.into_bytes().into(),
        ..HostRecord::default()
    };
    if let CertificateSource::Acme(Some(acme)) = source
        && expects_http_challenge(tables, host)
    {
        record.thumbprint = acme.account(tables).map(|account| account.public.clone());
    }
    Some(record)
}

/// Returns the host's certificate and key, which a user has *supplied* in a secret or a CA has *issued*. The text is
/// empty if there is no certificate yet. Returns `None` if a route names a secret that does not exist.
fn certificate_pem(tables: &Tables, host: &str, source: CertificateSource<'_>) -> Option<String> {
    let issued = served_certificate(tables, host);
    let mut supplied = None;
    if let CertificateSource::Secret(secret) = source {
        let secret: &SecretOrConfig = secret?;
        // Admission refuses a certificate that does not cover the host, but an earlier release stored any. Such a
        // certificate is served only if there is no issued one.
        supplied = fitting_version(tables, secret, host);
        if supplied.is_none() && issued.is_none() {
            supplied = Some(secret);
        }
    }
    let pem = match (supplied, issued) {
        (Some(secret), _) => text::pem(secret.spec.data.reveal()),
        (None, Some(issued)) => format!("{}\n{}", issued.public, issued.private.0),
        (None, None) => String::new(),
    };
    Some(pem)
}

/// Returns whether the ACME CA may send an HTTP-01 challenge for the host.
fn expects_http_challenge(tables: &Tables, host: &str) -> bool {
    let stored = tables.certificate_of(&CertificateSubject::Host(host.to_owned()));
    let awaits_certificate =
        stored.is_none_or(|stored| stored.issued.is_none() || stored.order.is_some() || stored.refusals > 0);
    let uses_dns_challenge = has_provider(tables, host);
    awaits_certificate && !uses_dns_challenge
}
