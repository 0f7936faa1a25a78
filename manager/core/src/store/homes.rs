//! The table of homes, indexed by ID, service, stack and node. A *home* is the node on which a group of services runs.
//! To find groups quickly, the services that need a home are also indexed by their [`Link`]s.

use std::sync::Arc;

use shoal_proto::model::{Home, HomeId, Id, NodeId, Service, ServiceId, ServiceSpec};

use super::cow_map::CowMap;
use super::mounts::{host_paths, named_group, namespace_owners, shared_volumes};
use super::{Tables, fold_case};

#[derive(Debug, Clone, Default)]
pub(super) struct Homes {
    by_id: CowMap<HomeId, Arc<Home>>,
    by_service: CowMap<String, HomeId>,
    by_stack: CowMap<(String, HomeId), ()>,
    by_node: CowMap<(NodeId, HomeId), ()>,
    services_by_link: CowMap<(Link, ServiceId), ()>,
}

/// Something that a service may share with others. Two services are joined into a group only if they have a link in
/// common.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Link {
    /// Both mount the local volume with this name.
    Volume(String),
    /// Both belong to this stack and mount host paths, which may overlap.
    PathsOfStack(String),
    /// Each is the service with this name, or joins its namespaces.
    NamespacesOf(String),
    /// Both have the same `shoal.home.group` in one stack.
    Named { stack: String, group: String },
}

fn links(spec: &ServiceSpec) -> Vec<Link> {
    if !spec.has_home() || spec.is_one_off() {
        return Vec::new();
    }
    let mut links = vec![Link::NamespacesOf(fold_case(&spec.name))];
    links.extend(namespace_owners(&spec.task).map(|name| Link::NamespacesOf(fold_case(name))));
    links.extend(shared_volumes(&spec.task).map(|mount| Link::Volume(mount.source.to_owned())));
    if host_paths(&spec.task).next().is_some() {
        links.push(Link::PathsOfStack(spec.stack().unwrap_or_default().to_owned()));
    }
    if let Some(group) = named_group(spec) {
        links.push(Link::Named {
            stack: spec.stack().unwrap_or_default().to_owned(),
            group: group.to_owned(),
        });
    }
    links
}

impl Homes {
    pub(super) fn set_service(&mut self, id: ServiceId, before: Option<&Service>, after: Option<&Service>) {
        for link in before.map(|service| links(&service.spec)).unwrap_or_default() {
            self.services_by_link.remove(&(link, id));
        }
        for link in after.map(|service| links(&service.spec)).unwrap_or_default() {
            self.services_by_link.insert((link, id), ());
        }
    }
}

impl Tables {
    #[must_use]
    pub fn home(&self, id: HomeId) -> Option<&Arc<Home>> {
        self.homes.by_id.get(&id)
    }

    /// Returns all homes in ID order.
    pub fn homes(&self) -> impl Iterator<Item = &Arc<Home>> {
        self.homes.by_id.values()
    }

    pub(crate) fn home_count(&self) -> usize {
        self.homes.by_id.len()
    }

    /// Returns the recorded home of the service with this name, which may have been removed or lost its label.
    #[must_use]
    pub fn home_of(&self, service: &str) -> Option<&Arc<Home>> {
        // This is called for every task, and many swarms have no record.
        if self.home_count() == 0 {
            return None;
        }
        self.home(*self.homes.by_service.get(&fold_case(service))?)
    }

    pub(crate) fn stack_homes<'a>(&'a self, stack: &'a str) -> impl Iterator<Item = &'a Arc<Home>> {
        let from = self
            .homes
            .by_stack
            .iter_from((stack.to_owned(), HomeId::from_random(0)));
        from.take_while(move |((name, _), ())| name == stack)
            .filter_map(|((_, id), ())| self.home(*id))
    }

    pub(crate) fn node_homes(&self, node: NodeId) -> impl Iterator<Item = &Arc<Home>> {
        let from = self.homes.by_node.iter_from((node, HomeId::from_random(0)));
        from.take_while(move |((home_node, _), ())| *home_node == node)
            .filter_map(|((_, id), ())| self.home(*id))
    }

    /// Returns whether any service has the label `shoal.home=true`.
    pub(crate) fn has_groups(&self) -> bool {
        self.homes.services_by_link.len() > 0
    }

    /// Returns the services with a home that may be joined to this spec. One may be listed several times.
    pub(crate) fn linked_services(&self, spec: &ServiceSpec) -> Vec<&Arc<Service>> {
        links(spec)
            .into_iter()
            .flat_map(|link| self.services_with(link))
            .collect()
    }

    fn services_with(&self, link: Link) -> impl Iterator<Item = &Arc<Service>> {
        let first = (link.clone(), ServiceId::from_random(0));
        let from = self.homes.services_by_link.iter_from(first);
        from.take_while(move |((other, _), ())| *other == link)
            .filter_map(|((_, id), ())| self.service(*id))
    }

    /// Returns the services that join namespaces of the service with this name, which may not exist.
    pub(crate) fn namespace_joiners(&self, owner: &str) -> Vec<&Arc<Service>> {
        self.services_with(Link::NamespacesOf(fold_case(owner)))
            .filter(|service| !service.spec.name.eq_ignore_ascii_case(owner))
            .collect()
    }

    /// Sets or removes a home and returns the previous value.
    pub(super) fn set_home(&mut self, id: HomeId, home: Option<Arc<Home>>) -> Option<Arc<Home>> {
        let Homes {
            by_id,
            by_service,
            by_stack,
            by_node,
            ..
        } = &mut self.homes;
        let before = by_id.remove(&id);
        if let Some(before) = &before {
            by_service.release(&fold_case(&before.service), &id);
            by_stack.remove(&(before.stack.clone(), id));
            by_node.remove(&(before.node, id));
        }
        if let Some(home) = home {
            by_service.insert(fold_case(&home.service), id);
            by_stack.insert((home.stack.clone(), id), ());
            by_node.insert((home.node, id), ());
            by_id.insert(id, home);
        }
        before
    }
}
