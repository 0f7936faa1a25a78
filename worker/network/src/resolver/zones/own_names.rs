//! Resolves the names whose meaning depends on the task that asks: those of its own stack and its own service. Two
//! stacks on one network may both have a service `db`, and each must find its own. A service's *full name* is
//! `STACK_SERVICE`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use shoal_proto::model::{NetworkId, ONE_OFF_OF, STACK_LABEL, Task};

use super::{Addresses, Zone, Zones};

/// The task that sends a query. Names are in lower case.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AskingTask {
    container: String,
    service: String,
    /// `STACK_`, with which the names of its stack's services begin.
    stack_prefix: Option<String>,
    /// `SERVICE.SLOT.`, with which the names of the tasks in its slot begin.
    slot_prefix: String,
    /// The task's own address on each network.
    addresses: BTreeMap<NetworkId, IpAddr>,
    finds_itself: FindsItself,
}

/// When a task that looks up its own service gets its own address as the first record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FindsItself {
    UntilReady,
    /// As in Compose, the task may listen on its service's name at any time.
    Always,
    /// As in Compose, a one-off job is a client of its service.
    Never,
}

/// The addresses of a name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Found<'a> {
    /// The address of the task that asks, which precedes the others.
    pub(crate) own: Option<IpAddr>,
    pub(crate) records: Option<&'a Addresses>,
    /// Tasks that are not ready. They come last, so that a client that takes the first address gets a ready one.
    pub(crate) unready: Vec<IpAddr>,
}

impl<'a> Found<'a> {
    pub(crate) fn records_only(records: Option<&'a Addresses>) -> Self {
        Self {
            own: None,
            records,
            unready: Vec::new(),
        }
    }
}

/// A network on which a service of the task's stack has the name that was asked for.
struct Candidate<'a> {
    network: NetworkId,
    zone: &'a Zone,
    kind: NameKind,
}

/// What a name is on one network, from the best match to the worst. A *service name* is what the stack file calls one
/// of its services. A name is *shared* if a service of another stack has it on that network too.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum NameKind {
    ServiceName,
    SharedServiceName,
    Alias,
    SharedAlias,
}

impl AskingTask {
    pub(crate) fn new(container: &str, task: &Task) -> Self {
        let finds_itself = if task.service_labels.contains_key(ONE_OFF_OF) {
            FindsItself::Never
        } else if task.has_compose_life_cycle() {
            FindsItself::Always
        } else {
            FindsItself::UntilReady
        };
        // A task's name is `SERVICE.SLOT.ID`. Removing the ID leaves the prefix of its slot.
        let task_name = task.name().to_lowercase();
        let id_start = task_name.rfind('.').map_or(0, |dot| dot + 1);
        Self {
            container: container.to_owned(),
            service: task.service_name.to_lowercase(),
            stack_prefix: task
                .service_labels
                .get(STACK_LABEL)
                .map(|stack| format!("{}_", stack.to_lowercase())),
            slot_prefix: task_name[..id_start].to_owned(),
            addresses: task
                .attachments
                .iter()
                .map(|attachment| (attachment.network, attachment.address.address))
                .collect(),
            finds_itself,
        }
    }

    /// Returns whether a service is the task's own, or belongs to its stack.
    ///
    /// The prefix alone cannot tell: `shop_staging_db` may belong to `shop` or to `shop_staging`. But a service has its
    /// name in the stack file as an alias, here `staging_db` or `db`. The prefix decides only without such an alias.
    fn owns(&self, zone: &Zone, service: &str) -> bool {
        if service == self.service {
            return true;
        }
        let Some(prefix) = &self.stack_prefix else {
            return false;
        };
        let Some(name_in_own_stack) = service.strip_prefix(prefix) else {
            return false;
        };
        if zone.has_alias(service, name_in_own_stack) {
            return true;
        }
        let mut possible_names = service.match_indices('_').map(|(index, _)| &service[index + 1..]);
        let is_in_other_stack = possible_names.any(|name| zone.has_alias(service, name));
        !is_in_other_stack
    }
}

impl Zones {
    /// Looks up a name that a service of the task's stack has on one of `networks`. It hides the same name on
    /// other networks. A service's name in its stack file also hides another stack's alias on the same network.
    pub(crate) fn find_own(&self, networks: &[NetworkId], task: &AskingTask, name: &str) -> Option<Found<'_>> {
        let query = name.trim_end_matches('.').to_lowercase();
        let alias = query.strip_prefix("tasks.").unwrap_or(&query);
        let full_name = format!("{}{alias}", task.stack_prefix.as_deref().unwrap_or_default());
        let candidates = networks
            .iter()
            .filter_map(|&network| self.candidate(network, task, alias, &full_name));
        let Some(best) = candidates.min_by_key(|candidate| candidate.kind) else {
            return self.find_qualified_tasks(networks, task, &query);
        };
        let zone = best.zone;
        let asks_for_tasks = alias != query;
        if asks_for_tasks {
            return self.find_tasks(best.network, task, alias);
        }
        let record_name = match best.kind {
            // Unlike the shared name, the full name leads only to the task's own stack.
            NameKind::SharedServiceName => &full_name,
            NameKind::ServiceName | NameKind::Alias | NameKind::SharedAlias => &query,
        };
        if let Some(address) = task.addresses.get(&best.network) {
            let services_with_name = zone.services.get(record_name)?;
            if services_with_name.contains(&task.service) {
                return zone.find_self(task, *address, record_name);
            }
        }
        Some(Found::records_only(zone.names.get(record_name)))
    }

    /// Resolves `tasks.ALIAS.NETWORK`, if the task's own service has that alias there.
    fn find_qualified_tasks(&self, networks: &[NetworkId], task: &AskingTask, query: &str) -> Option<Found<'_>> {
        let qualified = query.strip_prefix("tasks.")?;
        for network in networks {
            if let Some(zone) = self.swarm.get(network)
                && let Some(alias) = zone.strip_network_name(qualified)
                && zone.has_alias(&task.service, alias)
            {
                return self.find_tasks(*network, task, alias);
            }
        }
        None
    }

    /// Resolves `tasks.ALIAS` on one network.
    ///
    /// Docker lists a task without a health check as soon as it starts, and clustered programs look up their peers
    /// before they listen. Such a task therefore also gets the started tasks of its own service. Its own health check
    /// stands for theirs, because one from an image is known only on the node that runs it.
    fn find_tasks(&self, network: NetworkId, task: &AskingTask, alias: &str) -> Option<Found<'_>> {
        let zone = self.swarm.get(&network)?;
        let ready = zone.names.get(&format!("tasks.{alias}"))?;
        let mut found = Found::records_only(Some(ready));
        let is_member = zone.has_alias(&task.service, alias) && task.finds_itself != FindsItself::Never;
        if !is_member || self.health_checked.contains(&task.container) {
            return Some(found);
        }
        // The task may ask before the managers know that it has started, so it does not depend on their record.
        let own = task.addresses.get(&network);
        let started = zone.unready.get(&task.service).into_iter().flatten();
        found.unready.extend(started.filter(|address| Some(*address) != own));
        found.unready.extend(own);
        found.unready.retain(|address| !ready.addresses.contains(address));
        Some(found)
    }

    /// Returns `None` unless a service of the task's stack has the name `alias` on `network`.
    fn candidate(&self, network: NetworkId, task: &AskingTask, alias: &str, full_name: &str) -> Option<Candidate<'_>> {
        let zone = self.swarm.get(&network)?;
        let services = zone.services.get(alias)?;
        if !services.iter().any(|service| task.owns(zone, service)) {
            return None;
        }
        let is_service_name = services.iter().any(|service| service == full_name);
        let is_shared = !services.iter().all(|service| task.owns(zone, service));
        let kind = match (is_service_name, is_shared) {
            (true, false) => NameKind::ServiceName,
            (true, true) => NameKind::SharedServiceName,
            (false, false) => NameKind::Alias,
            (false, true) => NameKind::SharedAlias,
        };
        Some(Candidate { network, zone, kind })
    }
}

impl Zone {
    fn has_alias(&self, service: &str, alias: &str) -> bool {
        self.services
            .get(alias)
            .is_some_and(|services| services.iter().any(|other| other == service))
    }

    /// Resolves a name of the task's own service.
    ///
    /// A task gets no load-balanced traffic until it is ready, so until then the name leads to the task itself first.
    /// The service's records follow only if a task in another slot is ready. The task may need those replicas to become
    /// ready, but its health check must not pass by reaching the task that it replaces in its own slot.
    fn find_self(&self, task: &AskingTask, address: IpAddr, name: &str) -> Option<Found<'_>> {
        let records = self.names.get(name);
        let ready = &self.names.get(&format!("tasks.{name}"))?.addresses;
        let is_ready = ready.contains(&address);
        let puts_itself_first = match task.finds_itself {
            FindsItself::Never => false,
            FindsItself::UntilReady => !is_ready,
            FindsItself::Always => true,
        };
        if !puts_itself_first {
            return Some(Found::records_only(records));
        }
        if is_ready {
            return Some(Found {
                own: Some(address),
                records,
                unready: Vec::new(),
            });
        }
        let mut ready_names = ready.iter().filter_map(|other| self.reverse.get(other));
        let is_other_slot_ready = ready_names.any(|other| !other.to_lowercase().starts_with(&task.slot_prefix));
        Some(Found {
            own: Some(address),
            records: if is_other_slot_ready { records } else { None },
            unready: Vec::new(),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use shoal_proto::model::{Id, NetworkService, ServiceId, ServiceSet, TaskId};

    use super::super::NamedNetwork;
    use super::super::tests::{network, service};
    use super::*;

    /// A service with the virtual IP `10.0.NETWORK.VIP_BYTE`.
    #[derive(Clone, Copy)]
    struct TestService<'a> {
        network: u8,
        name: &'a str,
        alias: &'a str,
        vip_byte: u8,
        ready_tasks: &'a [[u8; 4]],
    }

    fn found(services: &[TestService<'_>], name: &str) -> Option<Vec<String>> {
        let mut set = ServiceSet::default();
        for entry in services {
            let vip = [10, 0, entry.network, entry.vip_byte];
            let record = NetworkService {
                aliases: vec![entry.alias.to_owned()],
                ..service(entry.name, Some(vip), entry.ready_tasks)
            };
            let network_id = network(entry.network.into());
            let service_id = ServiceId::from_random(entry.vip_byte.into());
            set.discovery.insert((network_id, service_id), Arc::new(record));
        }
        found_in(&Zones::new(&set, &BTreeMap::new()), name)
    }

    /// Looks up a name for the task 10.0.2.9 in slot 1 of `shop_web`.
    fn found_in(zones: &Zones, name: &str) -> Option<Vec<String>> {
        let task = AskingTask {
            container: "asker".to_owned(),
            service: "shop_web".to_owned(),
            stack_prefix: Some("shop_".to_owned()),
            slot_prefix: "shop_web.1.".to_owned(),
            addresses: [(network(2), IpAddr::from([10, 0, 2, 9]))].into(),
            finds_itself: FindsItself::UntilReady,
        };
        let found = zones.find_own(&[network(1), network(2)], &task, name)?;
        let records = found.records.into_iter().flat_map(|records| &records.addresses);
        Some(
            found
                .own
                .iter()
                .chain(records)
                .chain(&found.unready)
                .map(ToString::to_string)
                .collect(),
        )
    }

    #[test]
    fn only_its_own_tasks_without_a_health_check_see_the_unready_tasks_of_a_service() {
        let mut web = service("shop_web", None, &[[10, 0, 2, 7]]);
        web.starting = service("shop_web", None, &[[10, 0, 2, 5], [10, 0, 2, 6], [10, 0, 2, 9]]).tasks;
        web.starting.get_mut(&TaskId::from_random(6)).unwrap().is_preparing = true;
        let mut db = service("shop_db", None, &[[10, 0, 2, 4]]);
        db.starting = std::mem::take(&mut db.tasks);
        let mut set = ServiceSet::default();
        set.discovery
            .insert((network(2), ServiceId::from_random(1)), Arc::new(web));
        set.discovery
            .insert((network(2), ServiceId::from_random(2)), Arc::new(db));
        let back = NamedNetwork {
            name: "back".to_owned(),
            subnets: Vec::new(),
        };
        let mut zones = Zones::new(&set, &[(network(2), back)].into());

        for name in ["tasks.shop_web", "tasks.all", "tasks.shop_web.back."] {
            assert_eq!(
                found_in(&zones, name).unwrap(),
                ["10.0.2.7", "10.0.2.5", "10.0.2.9"],
                "{name}"
            );
        }
        assert!(found_in(&zones, "tasks.shop_db").unwrap().is_empty());
        assert_eq!(zones.find(&[network(2)], "tasks.shop_web").unwrap().addresses.len(), 1);

        zones.note_health_check("asker");
        zones.set_swarm(Some(Zones::new(&set, &BTreeMap::new())));
        assert_eq!(found_in(&zones, "tasks.shop_web").unwrap(), ["10.0.2.7"]);
    }

    #[test]
    fn a_name_means_the_service_of_the_own_stack() {
        let other = TestService {
            network: 1,
            name: "blog_db",
            alias: "db",
            vip_byte: 2,
            ready_tasks: &[[10, 0, 1, 7]],
        };
        let own = TestService {
            network: 2,
            name: "shop_db",
            alias: "db",
            vip_byte: 3,
            ready_tasks: &[[10, 0, 2, 7]],
        };
        assert_eq!(found(&[other, own], "DB.").unwrap(), ["10.0.2.3"]);
        let aliased = TestService {
            name: "shop_postgres",
            ready_tasks: &[],
            ..own
        };
        assert_eq!(found(&[other, aliased], "db").unwrap(), ["10.0.2.3"]);
        let beside_other = TestService {
            network: 1,
            ready_tasks: &[],
            ..own
        };
        assert_eq!(found(&[other, beside_other], "db").unwrap(), ["10.0.1.3"]);
        assert_eq!(found(&[other, beside_other, own], "tasks.db").unwrap(), ["10.0.2.7"]);
        let aliased_beside_other = TestService { network: 1, ..aliased };
        assert_eq!(
            found(&[other, aliased_beside_other], "db").unwrap(),
            ["10.0.1.2", "10.0.1.3"]
        );
        assert_eq!(found(&[other], "db"), None);
    }

    #[test]
    fn a_stack_with_a_longer_name_is_another_stack() {
        let staging = TestService {
            network: 1,
            name: "shop_staging_db",
            alias: "db",
            vip_byte: 2,
            ready_tasks: &[],
        };
        let own = TestService {
            name: "shop_db",
            vip_byte: 3,
            ..staging
        };
        assert_eq!(found(&[staging, own], "db").unwrap(), ["10.0.1.3"]);
        assert_eq!(found(&[staging], "db"), None);
        let own_with_underscore = TestService {
            alias: "staging_db",
            ..staging
        };
        assert_eq!(found(&[own_with_underscore], "staging_db").unwrap(), ["10.0.1.2"]);
    }

    #[test]
    fn a_task_finds_itself_by_its_service_until_it_is_ready() {
        let with_ready = |ready_tasks: &[[u8; 4]], name| {
            let web = TestService {
                network: 2,
                name: "shop_web",
                alias: "web",
                vip_byte: 2,
                ready_tasks,
            };
            found(&[web], name).unwrap()
        };
        assert_eq!(with_ready(&[], "web"), ["10.0.2.9"]);
        assert_eq!(with_ready(&[], "shop_web"), ["10.0.2.9"]);
        assert_eq!(with_ready(&[], "tasks.web"), ["10.0.2.9"]);
        assert_eq!(with_ready(&[[10, 0, 2, 9]], "tasks.web"), ["10.0.2.9"]);
        assert_eq!(
            with_ready(&[[10, 0, 2, 7]], "web"),
            ["10.0.2.9"],
            "the ready task is its predecessor"
        );
        assert_eq!(
            with_ready(&[[10, 0, 2, 7], [10, 0, 2, 8]], "web"),
            ["10.0.2.9", "10.0.2.2"]
        );
        assert_eq!(with_ready(&[[10, 0, 2, 9]], "web"), ["10.0.2.2"]);
    }
}
