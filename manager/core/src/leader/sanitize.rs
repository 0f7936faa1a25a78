//! Bounds the data that workers report before it enters the log.
//!
//! A worker may be buggy or malicious. The limits are high enough that a correct worker's reports are never changed.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::model::{
    AttachmentId, AttachmentSpec, HealthReport, NodeDescription, NodeId, PathFaults, ResourceReservations, Task,
    TaskStatus, Timestamp, Workload,
};

use crate::limits::{
    ADDRESSES_PER_PORT, ATTACHMENT_BYTES_PER_NODE, ATTACHMENT_NAMES_MAX, ATTACHMENTS_PER_NODE, HEALTH_ENTRIES_MAX,
    NODE_MEMORY_MAX, NODE_NANO_CPUS_MAX, ROUTED_PORTS_MAX, ROUTES_PER_NODE, STATUS_TEXT_BYTES, TAKEN_PORTS_PER_NODE,
};
use crate::store::Tables;

/// Clamps a node's resources so that sums cannot overflow, and limits its routes. The gRPC listener limits the total
/// size.
pub(super) fn description(reported: NodeDescription) -> NodeDescription {
    let resources = ResourceReservations {
        nano_cpus: reported.resources.nano_cpus.clamp(0, NODE_NANO_CPUS_MAX),
        memory_bytes: reported.resources.memory_bytes.clamp(0, NODE_MEMORY_MAX),
    };
    let mut routes = reported.routes;
    routes.truncate(ROUTES_PER_NODE);
    NodeDescription {
        resources,
        routes,
        ..reported
    }
}

/// Truncates a task status so that it fits in a log entry with others.
pub(super) fn bound_status(reported: &mut TaskStatus, task: &Task) {
    reported
        .ports
        .ports
        .truncate(task.host_ports.len() * ADDRESSES_PER_PORT);
    reported.ports.routed = reported
        .ports
        .routed
        .clone()
        .into_iter()
        .take(ROUTED_PORTS_MAX)
        .collect();
    let names = reported.ports.ports.iter_mut().map(|port| &mut port.name);
    let texts = [&mut reported.message, &mut reported.error]
        .into_iter()
        .chain(&mut reported.container_id)
        .chain(names);
    for text in texts {
        text.truncate(text.floor_char_boundary(STATUS_TEXT_BYTES));
    }
}

/// Drops faults about unknown nodes, and limits the list of ports.
pub(super) fn faults(reported: PathFaults, tables: &Tables) -> PathFaults {
    let known = |hosts: BTreeSet<NodeId>| hosts.into_iter().filter(|node| tables.node(*node).is_some()).collect();
    let PathFaults {
        unreachable,
        daemon_away,
        low_mtu,
        bad_checksum,
        tcp_black_hole,
        tunnel_unreachable,
        on_fallback_port,
        software_checksums,
        tunnel_filtered,
        ports_in_use,
    } = reported;
    let ports_in_use = ports_in_use
        .into_iter()
        .filter(|port| port.len() <= STATUS_TEXT_BYTES)
        .take(TAKEN_PORTS_PER_NODE)
        .collect();
    let [
        unreachable,
        low_mtu,
        bad_checksum,
        tcp_black_hole,
        tunnel_unreachable,
        on_fallback_port,
    ] = [
        unreachable,
        low_mtu,
        bad_checksum,
        tcp_black_hole,
        tunnel_unreachable,
        on_fallback_port,
    ]
    .map(known);
    PathFaults {
        unreachable,
        daemon_away: known(daemon_away),
        low_mtu,
        bad_checksum,
        tcp_black_hole,
        tunnel_unreachable,
        on_fallback_port,
        software_checksums,
        tunnel_filtered,
        ports_in_use,
    }
}

/// Limits the lists and the texts of a health report, and its times to the past.
pub(super) fn health(mut report: HealthReport, now: Timestamp) -> HealthReport {
    report.filling_disks.truncate(HEALTH_ENTRIES_MAX);
    report.out_of_memory.truncate(HEALTH_ENTRIES_MAX);
    report.near_memory_limit.truncate(HEALTH_ENTRIES_MAX);
    report.throttled.truncate(HEALTH_ENTRIES_MAX);
    report.failing_routes.truncate(HEALTH_ENTRIES_MAX);
    for kills in report.out_of_memory.iter_mut() {
        kills.last_at = kills.last_at.min(now);
    }
    let limited = report
        .near_memory_limit
        .iter_mut()
        .chain(&mut report.throttled)
        .map(|(workload, _)| workload);
    let workloads = report
        .out_of_memory
        .iter_mut()
        .map(|kills| &mut kills.workload)
        .chain(limited);
    let names = workloads.filter_map(|workload| {
        if let Workload::Container(name) = workload {
            Some(name)
        } else {
            None
        }
    });
    let paths = report.filling_disks.iter_mut().map(|disk| &mut disk.path);
    let routes = report
        .failing_routes
        .iter_mut()
        .flat_map(|route| [&mut route.service, &mut route.url]);
    for text in names
        .chain(paths)
        .chain(routes)
        .chain(&mut report.proxy_error)
        .chain(&mut report.floating_error)
    {
        text.truncate(text.floor_char_boundary(STATUS_TEXT_BYTES));
    }
    report
}

/// Limits a node's standalone attachments by count and by the total size of their names.
pub(super) fn attachments(
    reported: BTreeMap<AttachmentId, AttachmentSpec>,
) -> impl Iterator<Item = (AttachmentId, AttachmentSpec)> {
    let mut bytes_left = ATTACHMENT_BYTES_PER_NODE;
    let named = reported.into_iter().map(|(id, mut request)| {
        request.names.truncate(ATTACHMENT_NAMES_MAX);
        (id, request)
    });
    let fits = move |(_, request): &(AttachmentId, AttachmentSpec)| {
        let bytes = request.container.len() + request.names.iter().map(String::len).sum::<usize>();
        let left = bytes_left.checked_sub(bytes);
        bytes_left = left.unwrap_or(bytes_left);
        left.is_some()
    };
    named.filter(fits).take(ATTACHMENTS_PER_NODE)
}
