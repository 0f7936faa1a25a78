//! Services by ID, by name and by published port, with an index of the global services.

use std::sync::Arc;

use shoal_proto::model::{PortProtocol, PublishMode, Service, ServiceId};

use super::cow_map::CowMap;
use super::fold_case;

/// The table of services.
#[derive(Debug, Clone, Default)]
pub(super) struct Services {
    pub(super) by_id: CowMap<ServiceId, Arc<Service>>,
    by_name: CowMap<String, ServiceId>,
    /// The ingress ports.
    pub(super) published: CowMap<(PortProtocol, u16), ServiceId>,
    pub(super) global: CowMap<ServiceId, ()>,
}

impl Services {
    pub(super) fn named(&self, name: &str) -> Option<&Arc<Service>> {
        self.by_name.get(&fold_case(name)).and_then(|id| self.by_id.get(id))
    }

    /// Sets or removes a service and returns the previous value.
    pub(super) fn set(&mut self, id: ServiceId, service: Option<Arc<Service>>) -> Option<Arc<Service>> {
        let before = match service.clone() {
            Some(service) => self.by_id.insert(id, service),
            None => self.by_id.remove(&id),
        };
        let versions = before.as_ref().zip(service.as_ref());
        let ports_changed = versions.is_none_or(|(before, after)| before.endpoint.ports != after.endpoint.ports);
        if let Some(before) = &before {
            self.by_name.release(&fold_case(&before.spec.name), &id);
            if ports_changed {
                for key in ingress_ports(before) {
                    self.published.release(&key, &id);
                }
            }
            self.global.remove(&id);
        }
        if let Some(service) = &service {
            self.by_name.insert(fold_case(&service.spec.name), id);
            if ports_changed {
                for key in ingress_ports(service) {
                    self.published.insert(key, id);
                }
            }
            if service.spec.mode.is_global() {
                self.global.insert(id, ());
            }
        }
        before
    }
}

/// Returns the length of the service's longest port list. Port ranges can make a service far larger than its other
/// fields do.
pub(super) fn most_ports(service: &Service) -> usize {
    let previous = service
        .previous_spec
        .as_ref()
        .map_or(0, |spec| spec.endpoint.ports.len());
    service
        .spec
        .endpoint
        .ports
        .len()
        .max(service.endpoint.ports.len())
        .max(previous)
}

fn ingress_ports(service: &Service) -> impl Iterator<Item = (PortProtocol, u16)> {
    let ports = service
        .endpoint
        .ports
        .iter()
        .filter(|port| port.mode == PublishMode::Ingress && port.published_port != 0);
    ports.map(|port| (port.protocol, port.published_port))
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::{Endpoint, Id as _, Meta, PortConfig, ServiceSpec, Version};

    use super::*;

    /// Creates a service named web that publishes port 80.
    fn web(number: u128) -> Arc<Service> {
        let protocol = PortProtocol::Tcp;
        let mode = PublishMode::Ingress;
        let port = PortConfig {
            name: String::new(),
            protocol,
            target_port: 80,
            published_port: 80,
            mode,
            host_address: None,
        };
        Arc::new(Service {
            id: ServiceId::from_random(number),
            meta: Meta::default(),
            spec: ServiceSpec {
                name: "web".to_owned(),
                ..ServiceSpec::default()
            },
            spec_version: Version(0),
            previous_spec: None,
            is_spec_repeated: false,
            is_held: false,
            canary: None,
            scale: None,
            previous_spec_version: None,
            endpoint: Endpoint {
                ports: vec![port],
                ..Endpoint::default()
            },
            update_status: None,
            job_iteration: None,
            cron_state: None,
        })
    }

    #[test]
    fn name_and_port_handed_over_within_one_entry_go_to_the_new_service() {
        let removed = web(2);
        let next = web(1);
        let mut services = Services::default();
        services.set(removed.id, Some(removed.clone()));
        // An entry may apply the new service before it removes the old one.
        services.set(next.id, Some(next.clone()));
        services.set(removed.id, None);
        assert_eq!(services.named("web"), Some(&next));
        assert_eq!(services.published.get(&(PortProtocol::Tcp, 80)), Some(&next.id));
        services.set(next.id, None);
        assert!(services.named("web").is_none() && services.published.len() == 0);
    }
}
