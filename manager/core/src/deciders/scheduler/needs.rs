//! What the filters look at of a task: tasks of equal needs fit on the same nodes.
//!
//! How many tasks of its service a node has already is left out; the pass asks for that itself.

use std::collections::BTreeMap;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{MountKind, Placement, Platform, PortConfig, ResourceReservations, Task, TaskId};

use crate::versions::required;

/// A task as the filters see it.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Needs<'a> {
    /// Billionths of a CPU, and bytes.
    resources: (i64, i64),
    generic: &'a BTreeMap<String, u64>,
    constraints: &'a [String],
    platforms: &'a [Platform],
    host_ports: &'a [PortConfig],
    volume_drivers: Vec<&'a str>,
    networks: Vec<&'a str>,
    /// Cluster volumes may be named by slot: no other task has the same needs.
    alone: Option<TaskId>,
    log_driver: &'a str,
    format_version: FormatVersion,
}

impl<'a> Needs<'a> {
    pub(super) fn of(task: &'a Task) -> Self {
        // Taken apart whole, so that nobody forgets what comes to them.
        let ResourceReservations { nano_cpus, memory_bytes } = task.spec.resources.reservations;
        let Placement { constraints, preferences: _, max_replicas: _, platforms } = &task.spec.placement;
        let driver = |kind: &'a MountKind| match kind {
            MountKind::Volume { options, .. } => Some(options.driver.as_str()),
            MountKind::Bind { .. } | MountKind::Tmpfs { .. } | MountKind::Cluster { .. } => None,
        };
        Self {
            resources: (nano_cpus, memory_bytes),
            generic: &task.spec.resources.generic,
            constraints,
            platforms,
            host_ports: &task.host_ports,
            volume_drivers: task.spec.container.mounts.iter().filter_map(|mount| driver(&mount.kind)).collect(),
            networks: task.spec.networks.iter().map(|wish| wish.target.as_str()).collect(),
            alone: task.has_cluster_volumes().then_some(task.id),
            log_driver: task.spec.log_driver.as_ref().map_or("", |driver| driver.name.as_str()),
            format_version: required::for_task(&task.spec),
        }
    }
}
