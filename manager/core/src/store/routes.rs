//! Indexes the routes of services by service and by host, and the certificates by ID and by subject. The routes are
//! parsed from the services' labels, with the swarm's defaults applied.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::model::{
    Certificate, CertificateId, CertificateSubject, Cluster, HostPause, Id, Labels, PausedHost, Service, ServiceId,
    ServiceRoutes,
};

use super::Tables;
use super::cow_map::CowMap;

#[derive(Debug, Clone, Default)]
pub(super) struct Routes {
    by_service: CowMap<ServiceId, Arc<ServiceRoutes>>,
    /// Whether any of the service's routes for the host has TLS.
    by_host: CowMap<(String, ServiceId), bool>,
    certificates: CowMap<CertificateId, Arc<Certificate>>,
    by_subject: CowMap<CertificateSubject, CertificateId>,
}

impl Routes {
    /// Indexes a service's routes. Labels that do not parse give none, as in `effective_routes`.
    pub(super) fn set_service(&mut self, id: ServiceId, service: Option<&Service>, cluster: Option<&Cluster>) {
        let defaults = defaults_of(cluster);
        let spec = match service.map(|service| ServiceRoutes::with_defaults(&service.spec.labels, defaults)) {
            Some(Ok(Some(routes))) => Some(Arc::new(routes)),
            Some(Ok(None) | Err(_)) | None => None,
        };
        if self.by_service.get(&id) == spec.as_ref() {
            return;
        }
        for route in self.by_service.remove(&id).iter().flat_map(|before| &before.routes) {
            self.by_host.remove(&(route.host.clone(), id));
        }
        if let Some(spec) = spec {
            for route in &spec.routes {
                *self.by_host.entry((route.host.clone(), id)) |= route.is_tls;
            }
            self.by_service.insert(id, spec);
        }
    }
}

fn defaults_of(cluster: Option<&Cluster>) -> &Labels {
    static NONE: Labels = Labels::new();
    cluster.map_or(&NONE, |cluster| &cluster.routes.defaults)
}

impl Tables {
    /// Returns the swarm's labels that are in effect as defaults of route options.
    #[must_use]
    pub fn route_defaults(&self) -> &Labels {
        defaults_of(self.cluster().map(AsRef::as_ref))
    }

    /// Reads all routes again if the defaults have changed.
    pub(super) fn apply_route_defaults(&mut self, before: Option<&Cluster>) {
        if defaults_of(before) == self.route_defaults() {
            return;
        }
        let cluster = self.cluster().cloned();
        let services: Vec<_> = self.routed_services().map(|(service, _)| Arc::clone(service)).collect();
        for service in services {
            self.routes.set_service(service.id, Some(&service), cluster.as_deref());
        }
    }

    pub(crate) fn paused_hosts(&self) -> &BTreeMap<String, PausedHost> {
        static NONE: BTreeMap<String, PausedHost> = BTreeMap::new();
        self.cluster().map_or(&NONE, |cluster| &cluster.routes.pauses)
    }

    /// Returns the pause of a host, if the stack that paused it has routes for it.
    #[must_use]
    pub fn host_pause(&self, host: &str) -> Option<&HostPause> {
        let PausedHost { stack, pause } = self.paused_hosts().get(host)?;
        self.host_services(host)
            .any(|(service, ..)| service.spec.stack() == stack.as_deref())
            .then_some(pause)
    }

    #[must_use]
    pub fn route_spec(&self, service: ServiceId) -> Option<&Arc<ServiceRoutes>> {
        self.routes.by_service.get(&service)
    }

    pub fn routed_services(&self) -> impl Iterator<Item = (&Arc<Service>, &Arc<ServiceRoutes>)> {
        self.routes
            .by_service
            .iter()
            .filter_map(|(id, spec)| Some((self.service(*id)?, spec)))
    }

    /// Returns the services that have a route for the host, each with whether it uses TLS there.
    pub fn host_services(&self, host: &str) -> impl Iterator<Item = (&Arc<Service>, &Arc<ServiceRoutes>, bool)> {
        let entries = self
            .routes
            .by_host
            .iter_from((host.to_owned(), ServiceId::from_random(0)))
            .take_while(move |((name, _), _)| name == host);
        entries.filter_map(|((_, id), is_tls)| Some((self.service(*id)?, self.route_spec(*id)?, *is_tls)))
    }

    /// Returns the hosts that have routes. A host is repeated for each of its services.
    pub fn routed_hosts(&self) -> impl Iterator<Item = &String> {
        self.routes.by_host.keys().map(|(host, _)| host)
    }

    #[must_use]
    pub fn certificate(&self, id: CertificateId) -> Option<&Arc<Certificate>> {
        self.routes.certificates.get(&id)
    }

    #[must_use]
    pub fn certificate_of(&self, subject: &CertificateSubject) -> Option<&Arc<Certificate>> {
        self.certificate(*self.routes.by_subject.get(subject)?)
    }

    pub fn certificates(&self) -> impl Iterator<Item = &Arc<Certificate>> {
        self.routes.certificates.values()
    }

    pub(super) fn set_certificate(
        &mut self,
        id: CertificateId,
        object: Option<Arc<Certificate>>,
    ) -> Option<Arc<Certificate>> {
        let Routes {
            certificates,
            by_subject,
            ..
        } = &mut self.routes;
        let before = certificates.remove(&id);
        if let Some(before) = &before {
            by_subject.release(&before.subject, &id);
        }
        if let Some(object) = object {
            by_subject.insert(object.subject.clone(), id);
            certificates.insert(id, object);
        }
        before
    }
}
