//! Derives the groups of services that share a home node, and plans the changes of their records.
//!
//! Groups are not stored, so they merge and split as the specs change. Each member has its own [`Home`] record, which
//! names its node and the host paths that it has written. Local volumes are tracked in [`VolumeRecord`]s.
//!
//! A group's *home* is the one node on which its members run. The groups are derived from *planned* specs: the spec
//! that a running release is about to give a service (its *awaited* spec), or else the stored one.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use shoal_proto::model::{
    EntryStage, Home, HomeId, HomeView, Id, Meta, NodeId, RevisionState, Service, ServiceSpec, Task, TaskSpec,
    VolumeRecord, WaitForVolumes,
};
use shoal_syntax::label::HOME;

use super::records::{home_name, is_in_use};
use super::waiting::{setting, wait_policy};
use crate::limits::EARLIER_PATHS_MAX;
use crate::names::{display_name, name_list};
use crate::plan::Step;
use crate::plan::tasks::sample_task;
use crate::store::mounts::{
    data_paths, host_paths, is_mounted, local_mounts, named_group, namespace_owners, overlap, shared_volumes,
    written_volumes,
};
use crate::store::{Tables, fold_case};

/// The services with a home that are joined by local volumes, host paths, namespaces or `shoal.home.group`.
#[derive(Debug)]
pub(crate) struct Group<'a> {
    pub(crate) tables: &'a Tables,
    /// Sorted by name, and without one-off jobs. A service that a release has yet to change counts with its new spec.
    pub(crate) members: Vec<&'a ServiceSpec>,
}

impl<'a> Group<'a> {
    /// Returns the group of the service with this name, or `None` if it has no home.
    pub(crate) fn of(tables: &'a Tables, service: &str) -> Option<Self> {
        let spec = planned_spec(tables, tables.service_named(service)?);
        if !spec.has_home() || spec.is_one_off() {
            return None;
        }
        Some(Self::around(tables, spec))
    }

    /// Returns the group that a service has with this spec.
    pub(crate) fn around(tables: &'a Tables, spec: &'a ServiceSpec) -> Self {
        let awaited = awaited_specs(tables, spec.stack());
        let mut members = BTreeMap::from([(spec.name.as_str(), spec)]);
        // A service that is about to be removed must not tie the others together.
        let mut unvisited = if is_pruned(tables, spec) {
            Vec::new()
        } else {
            vec![spec]
        };
        while let Some(member) = unvisited.pop() {
            let linked = tables
                .linked_services(member)
                .into_iter()
                .filter(|service| !is_pruned(tables, &service.spec));
            let stored = linked.map(|service| planned_spec(tables, service));
            for other in stored.chain(awaited.iter().copied()) {
                if !members.contains_key(other.name.as_str()) && are_joined(member, other) {
                    members.insert(other.name.as_str(), other);
                    unvisited.push(other);
                }
            }
        }
        Self {
            tables,
            members: members.into_values().collect(),
        }
    }

    pub(crate) fn contains(&self, service: &str) -> bool {
        self.members.iter().any(|spec| spec.name.eq_ignore_ascii_case(service))
    }

    /// Lists the members for a message.
    pub(crate) fn names(&self) -> String {
        name_list(self.members.iter().map(|spec| spec.name.clone()).collect())
    }

    /// Returns the members that exist.
    pub(crate) fn services(&self) -> impl Iterator<Item = &'a Arc<Service>> {
        self.members
            .iter()
            .filter_map(|spec| self.tables.service_named(&spec.name))
    }

    /// Returns the home records of the members whose stored spec already has the home label. The records name the same
    /// node, except while groups merge.
    pub(crate) fn homes(&self) -> impl Iterator<Item = &'a Arc<Home>> {
        self.services()
            .filter_map(|service| required_home(self.tables, service))
    }

    pub(crate) fn home(&self) -> Option<&'a Arc<Home>> {
        self.homes().next()
    }

    /// Returns the host paths in which the members keep data.
    pub(crate) fn paths(&self) -> BTreeSet<&'a str> {
        self.members.iter().flat_map(|spec| data_paths(&spec.task)).collect()
    }

    /// Returns when the group may start without its data. The strictest setting of any member applies, in its planned
    /// spec or in its stored one.
    pub(crate) fn policy(&self) -> WaitForVolumes {
        let planned = self
            .members
            .iter()
            .map(|spec| setting(&spec.labels).unwrap_or(WaitForVolumes::Always));
        let stored = self
            .services()
            .map(|service| wait_policy(self.tables, service, &service.spec.task));
        planned.chain(stored).fold(WaitForVolumes::No, Ord::max)
    }

    /// Returns whether the group starts on another node, without its data, if its home is down or drained.
    pub(crate) fn may_leave(&self) -> bool {
        self.policy() == WaitForVolumes::No
    }

    /// Returns the names of the local volumes that the members mount.
    pub(crate) fn volumes(&self) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        for spec in &self.members {
            let mut task = sample_task(self.tables, spec);
            // A name with a `.Node` template depends on the node, so only the records below can give it.
            let mounts = local_mounts(&spec.task).filter(|mount| !mount.source.contains(".Node"));
            names.extend(mounts.map(|mount| mount.name(&task)));
            // A name can also depend on the slot, so each record is tested with a task in that record's slot.
            for record in self.tables.service_volume_records(&spec.name) {
                task.slot = record.user.as_ref().map_or(0, |user| user.slot);
                if is_mounted(self.tables, &task, record) {
                    names.insert(record.name.clone());
                }
            }
        }
        names
    }

    /// Returns whether the volume is used by a numbered slot of a member. Global tasks have slot 0.
    pub(crate) fn uses(&self, record: &VolumeRecord) -> bool {
        record
            .user
            .as_ref()
            .is_some_and(|user| user.slot > 0 && self.contains(&user.service_name))
    }

    /// Returns the current records of the group's volumes on a node, except for those that other services need.
    pub(crate) fn records_on(&self, node: NodeId) -> Vec<&'a Arc<VolumeRecord>> {
        let tables = self.tables;
        let mut records: Vec<_> = self
            .volumes()
            .iter()
            .flat_map(|name| tables.copy_records(node, name))
            .collect();
        records.retain(|record| record.is_current && record.user.is_some());
        records.retain(|record| self.uses(record) || !is_in_use(tables, record));
        records
    }

    /// Returns the steps that mark the group's volumes on a node as no longer holding its current data.
    pub(crate) fn leave(&self, node: NodeId) -> Vec<Step> {
        let left = |record: &Arc<VolumeRecord>| VolumeRecord {
            is_current: false,
            ..VolumeRecord::clone(record)
        };
        self.records_on(node)
            .into_iter()
            .map(|record| Step::SetVolumeRecord(Box::new(left(record))))
            .collect()
    }

    /// Makes the node the home of every member, and of their host paths. Returns no step if it is that already.
    pub(crate) fn set_home(&self, node: NodeId) -> Vec<Step> {
        let tables = self.tables;
        let paths = self.paths();
        // Only the services that write to a path keep it in their records. Any other record of the group's paths would
        // be out of date after a failover, so those entries are dropped.
        let is_outside_group = |path: &str| !paths.iter().any(|written| Path::new(path).starts_with(written));
        let mut homes = Vec::new();
        for spec in &self.members {
            let mut earlier = tables.home_of(&spec.name).map(|known| Home::clone(known));
            if let Some(earlier) = &mut earlier {
                earlier.retain_paths(&|_node, path| is_outside_group(path));
            }
            homes.push(new_home(tables, spec, node, earlier.as_ref()));
        }
        // Drop the group's paths from the records of the other services in the members' stacks as well.
        let with_paths = self
            .members
            .iter()
            .filter(|spec| data_paths(&spec.task).next().is_some());
        let stacks: BTreeSet<&str> = with_paths.map(|spec| spec.stack().unwrap_or_default()).collect();
        for home in stacks.into_iter().flat_map(|stack| tables.stack_homes(stack)) {
            if self.contains(&home.service) {
                continue;
            }
            // A service outside the group that still writes to such a path, such as one that is about to be removed,
            // keeps its entry. It would only record the path again.
            let stored = tables.service_named(&home.service).map(|service| &service.spec);
            let spec = awaited_spec(tables, Some(&home.stack), &home.service).or(stored);
            let writes = |path: &str| spec.is_some_and(|spec| data_paths(&spec.task).any(|written| written == path));
            let mut home = Home::clone(home);
            home.retain_paths(&|_node, path| is_outside_group(path) || writes(path));
            homes.push(home);
        }
        homes.retain(|home| !is_stored(tables, home));
        homes.into_iter().map(|home| Step::SetHome(Box::new(home))).collect()
    }
}

/// Returns whether the service's stored record already says the same, apart from its ID and its metadata.
fn is_stored(tables: &Tables, home: &Home) -> bool {
    let Some(stored) = tables.home_of(&home.service) else {
        return false;
    };
    let comparable = Home {
        id: stored.id,
        meta: stored.meta,
        ..home.clone()
    };
    **stored == comparable
}

/// Returns a home record that places the spec's host paths on `node`. The other paths of the `earlier` record keep
/// their nodes, because a rollback may mount them again. The record gets its ID when it is stored.
fn new_home(tables: &Tables, spec: &ServiceSpec, node: NodeId, earlier: Option<&Home>) -> Home {
    let written_paths: BTreeSet<&str> = data_paths(&spec.task).collect();
    let mut home = Home {
        id: HomeId::from_random(0),
        meta: Meta::default(),
        service: spec.name.clone(),
        stack: spec.stack().unwrap_or_default().to_owned(),
        node,
        hostname: host_name(tables, node),
        paths: written_paths.iter().map(|path| (*path).to_owned()).collect(),
        paths_elsewhere: Vec::new(),
    };
    let earlier_paths = earlier
        .into_iter()
        .flat_map(Home::all_paths)
        .filter(|(_, path)| !written_paths.contains(path));
    for (path_node, path) in earlier_paths.take(EARLIER_PATHS_MAX) {
        if path_node == node {
            home.paths.push(path.to_owned());
        } else {
            home.paths_elsewhere.push((path_node, path.to_owned()));
        }
    }
    home
}

/// Returns whether two services must run on the same node.
fn are_joined(one: &ServiceSpec, other: &ServiceSpec) -> bool {
    let joins = |guest: &ServiceSpec, owner: &ServiceSpec| {
        namespace_owners(&guest.task).any(|name| name.eq_ignore_ascii_case(&owner.name))
    };
    let share_volume =
        shared_volumes(&one.task).any(|ours| shared_volumes(&other.task).any(|theirs| theirs.source == ours.source));
    let share_path = host_paths(&one.task).any(|ours| {
        host_paths(&other.task).any(|theirs| {
            let is_written = ours.is_writable || theirs.is_writable;
            is_written && overlap(ours.source, theirs.source)
        })
    });
    let share_name = named_group(one).is_some() && named_group(one) == named_group(other);
    // Host paths and group names join services only within a stack.
    let share_in_stack = one.stack() == other.stack() && (share_path || share_name);
    share_volume || share_in_stack || joins(one, other) || joins(other, one)
}

/// Returns whether tasks with these specs write to the same volume or host path if they run on one node.
pub(crate) fn write_same_data(one: &TaskSpec, other: &TaskSpec) -> bool {
    // A name with a `.Service.` template gives each service its own volume, even if the templates are equal.
    let mut volumes = written_volumes(one).filter(|name| !name.contains(".Service."));
    volumes.any(|own| written_volumes(other).any(|name| name == own))
        || data_paths(one).any(|own| data_paths(other).any(|path| overlap(own, path)))
}

/// Returns the spec that a running release has yet to give the service, if that spec asks for a home.
pub(crate) fn awaited_spec<'a>(tables: &'a Tables, stack: Option<&str>, service: &str) -> Option<&'a ServiceSpec> {
    let revision = tables
        .active_revision(stack?)
        .filter(|revision| revision.state == RevisionState::Applying)?;
    let entry = tables.entry_named(revision.id, service)?;
    let is_due = matches!(entry.stage, EntryStage::Waiting | EntryStage::Hook { .. });
    if !is_due {
        return None;
    }
    entry.after.as_deref().filter(|spec| spec.has_home())
}

fn awaited_specs<'a>(tables: &'a Tables, stack: Option<&str>) -> Vec<&'a ServiceSpec> {
    let Some(revision) = stack.and_then(|stack| tables.active_revision(stack)) else {
        return Vec::new();
    };
    tables
        .entries_of(revision.id)
        .iter()
        .filter_map(|entry| awaited_spec(tables, stack, &entry.name))
        .collect()
}

/// Returns whether a running release removes the service once it has succeeded.
pub(crate) fn is_pruned(tables: &Tables, spec: &ServiceSpec) -> bool {
    let revision = spec.stack().and_then(|stack| tables.active_revision(stack));
    let revision = revision.filter(|revision| revision.state != RevisionState::Reverting);
    revision
        .and_then(|revision| tables.entry_named(revision.id, &spec.name))
        .is_some_and(|entry| entry.after.is_none())
}

/// Returns the service's [`awaited_spec`], or else its stored spec.
fn planned_spec<'a>(tables: &'a Tables, service: &'a Service) -> &'a ServiceSpec {
    awaited_spec(tables, service.spec.stack(), &service.spec.name).unwrap_or(&service.spec)
}

/// Returns the record of the only node on which the service may run.
pub(crate) fn required_home<'a>(tables: &'a Tables, service: &Service) -> Option<&'a Arc<Home>> {
    if service.spec.has_home() {
        tables.home_of(&service.spec.name)
    } else {
        None
    }
}

/// Returns the node on which an earlier home has the task's host paths. This applies only to a task without the home
/// label, such as after a rollback.
pub(crate) fn earlier_home(tables: &Tables, task: &Task) -> Option<NodeId> {
    let home = tables.home_of(&task.service_name)?;
    let is_mounted = |known: &str| data_paths(&task.spec).any(|path| overlap(known, path));
    let (node, _) = home.all_paths().find(|(_, path)| is_mounted(path))?;
    if task.service_labels.contains_key(HOME) {
        None
    } else {
        Some(node)
    }
}

/// Makes `node`, to which a move has taken their volumes, the home of these services. The services may have been
/// removed.
pub(crate) fn move_homes(tables: &Tables, services: &[String], node: NodeId) -> Vec<Step> {
    let mut steps = Vec::new();
    let homes = services.iter().filter_map(|name| tables.home_of(name));
    for home in homes.filter(|home| home.node != node) {
        // A move copies no host path. With a spec that has none, `new_home` leaves every recorded path on its node.
        let without_paths = ServiceSpec {
            name: home.service.clone(),
            ..ServiceSpec::default()
        };
        let moved = Home {
            stack: home.stack.clone(),
            ..new_home(tables, &without_paths, node, Some(home))
        };
        steps.push(Step::SetHome(Box::new(moved)));
    }
    steps
}

/// Returns the display name of a node, also if it has been removed.
pub(crate) fn host_name(tables: &Tables, node: NodeId) -> String {
    match (tables.node(node), tables.node_homes(node).next()) {
        (Some(node), _) => display_name(node),
        (None, Some(home)) => home.hostname.clone(),
        (None, None) => home_name(tables, node),
    }
}

/// Returns the command that gives up a service's home, or its host paths on an earlier one.
pub(crate) fn forget_command(tables: &Tables, service: &str, node: NodeId) -> String {
    format!(
        "shoal volume forget --home {service} --node {}",
        host_name(tables, node)
    )
}

/// Returns the homes of a stack, sorted by service.
pub(crate) fn list(tables: &Tables, stack: &str) -> Vec<HomeView> {
    let view = |home: &Arc<Home>| HomeView {
        home: Home {
            hostname: host_name(tables, home.node),
            ..Home::clone(home)
        },
        is_node_removed: tables.node(home.node).is_none(),
    };
    // The stack `*` selects all homes, including those of services in no stack.
    let homes: Vec<&Arc<Home>> = if stack == "*" {
        tables.homes().collect()
    } else {
        tables.stack_homes(stack).collect()
    };
    let views: BTreeMap<_, _> = homes
        .into_iter()
        .map(|home| (fold_case(&home.service), view(home)))
        .collect();
    views.into_values().collect()
}
