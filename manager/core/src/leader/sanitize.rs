//! Bounds the data that workers report before it enters the log.
//!
//! A worker may be buggy or malicious. The limits are high enough that a correct worker's reports are never changed.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::model::{
    AttachmentId, AttachmentSpec, FailureSummary, HealthReport, NodeDescription, NodeId, PathFaults,
    ResourceReservations, Task, TaskStatus, Timestamp, UserCommand, Workload,
};

use crate::limits::{
    ADDRESSES_PER_PORT, ATTACHMENT_BYTES_PER_NODE, ATTACHMENT_NAMES_MAX, ATTACHMENTS_PER_NODE, FLOATING_ADDRESSES_MAX,
    HEALTH_ENTRIES_MAX, NODE_MEMORY_MAX, NODE_NANO_CPUS_MAX, ROUTED_PORTS_MAX, ROUTES_PER_NODE, STATUS_TEXT_BYTES,
    TAKEN_PORTS_PER_NODE,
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
    truncate_text(&mut reported.message);
    truncate_text(&mut reported.error);
    if let Some(container_id) = &mut reported.container_id {
        truncate_text(container_id);
    }
    for port in reported.ports.ports.iter_mut() {
        truncate_text(&mut port.name);
    }
}

/// Drops faults about unknown nodes, and limits the list of ports and the error.
pub(super) fn faults(reported: PathFaults, tables: &Tables) -> PathFaults {
    let only_known_nodes =
        |hosts: BTreeSet<NodeId>| hosts.into_iter().filter(|node| tables.node(*node).is_some()).collect();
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
        mut network_error,
    } = reported;
    if let Some(error) = &mut network_error {
        truncate_text(error);
    }
    let ports_in_use = ports_in_use
        .into_iter()
        .filter(|port| port.len() <= STATUS_TEXT_BYTES)
        .take(TAKEN_PORTS_PER_NODE)
        .collect();
    PathFaults {
        unreachable: only_known_nodes(unreachable),
        daemon_away: only_known_nodes(daemon_away),
        low_mtu: only_known_nodes(low_mtu),
        bad_checksum: only_known_nodes(bad_checksum),
        tcp_black_hole: only_known_nodes(tcp_black_hole),
        tunnel_unreachable: only_known_nodes(tunnel_unreachable),
        on_fallback_port: only_known_nodes(on_fallback_port),
        software_checksums,
        tunnel_filtered,
        ports_in_use,
        network_error,
    }
}

/// Limits the lists and the texts of a health report, and its times to the past.
pub(super) fn health(mut report: HealthReport, now: Timestamp) -> HealthReport {
    report.filling_disks.truncate(HEALTH_ENTRIES_MAX);
    report.out_of_memory.truncate(HEALTH_ENTRIES_MAX);
    report.near_memory_limit.truncate(HEALTH_ENTRIES_MAX);
    report.throttled.truncate(HEALTH_ENTRIES_MAX);
    report.closed_route_ports.truncate(HEALTH_ENTRIES_MAX);
    report.diverted_route_ports.truncate(HEALTH_ENTRIES_MAX);
    report.failing_routes.truncate(HEALTH_ENTRIES_MAX);
    for kills in report.out_of_memory.iter_mut() {
        kills.last_at = kills.last_at.min(now);
        truncate_container_name(&mut kills.workload);
    }
    for (workload, _) in report.near_memory_limit.iter_mut().chain(&mut report.throttled) {
        truncate_container_name(workload);
    }
    for disk in report.filling_disks.iter_mut() {
        truncate_text(&mut disk.path);
    }
    for route in report.failing_routes.iter_mut() {
        truncate_text(&mut route.service);
        truncate_text(&mut route.url);
        bound_failures(&mut route.failures);
    }
    for routes in [&mut report.rate_limited_routes, &mut report.routes_with_lost_pages] {
        routes.truncate(HEALTH_ENTRIES_MAX);
        for (url, _) in routes {
            truncate_text(url);
        }
    }
    report.route_probes.truncate(HEALTH_ENTRIES_MAX);
    report.probe_verdicts.truncate(HEALTH_ENTRIES_MAX);
    for verdict in &mut report.probe_verdicts {
        truncate_text(&mut verdict.url);
    }
    let failures = report
        .probe_verdicts
        .iter_mut()
        .filter_map(|verdict| verdict.failure.as_mut());
    for finding in report.route_probes.iter_mut().chain(failures) {
        truncate_text(&mut finding.url);
        truncate_text(&mut finding.task);
    }
    report.task_activity.truncate(HEALTH_ENTRIES_MAX);
    for activity in &mut report.task_activity {
        activity.user_commands.truncate(UserCommand::REPORTED_MAX);
        if let Some(fault) = &mut activity.mount_fault {
            truncate_text(&mut fault.target);
        }
    }
    if let Some(failure) = &mut report.shipping_failure {
        truncate_container_name(&mut failure.workload);
        truncate_text(&mut failure.reason);
    }
    if let Some(fault) = &mut report.disk_fault {
        truncate_text(&mut fault.path);
        if let Some(error) = &mut fault.error {
            truncate_text(error);
        }
    }
    if let Some(error) = &mut report.proxy_error {
        truncate_text(error);
    }
    report.floating_conflicts = report.floating_conflicts.into_iter().take(HEALTH_ENTRIES_MAX).collect();
    report.floating_free = report.floating_free.into_iter().take(FLOATING_ADDRESSES_MAX).collect();
    for owner in report.floating_conflicts.values_mut() {
        truncate_text(owner);
    }
    if let Some(error) = &mut report.floating_error {
        truncate_text(error);
    }
    report
}

/// A part of a list would misrepresent the failures, so an oversized summary is emptied.
fn bound_failures(failures: &mut FailureSummary) {
    let mut texts = failures.requests.iter().chain(&failures.task);
    let has_long_text = texts.any(|text| text.len() > STATUS_TEXT_BYTES);
    let entries = failures.requests.len().max(failures.kinds.len());
    if has_long_text || entries > FailureSummary::ENTRIES_MAX {
        *failures = FailureSummary::default();
    }
}

fn truncate_container_name(workload: &mut Workload) {
    if let Workload::Container(name) = workload {
        truncate_text(name);
    }
}

fn truncate_text(text: &mut String) {
    text.truncate(text.floor_char_boundary(STATUS_TEXT_BYTES));
}

/// Limits a node's standalone attachments by count and by the total size of their names.
pub(super) fn attachments(
    reported: BTreeMap<AttachmentId, AttachmentSpec>,
) -> impl Iterator<Item = (AttachmentId, AttachmentSpec)> {
    let mut bytes_left = ATTACHMENT_BYTES_PER_NODE;
    let truncated = reported.into_iter().map(|(id, mut request)| {
        request.names.truncate(ATTACHMENT_NAMES_MAX);
        (id, request)
    });
    let fits = move |(_, request): &(AttachmentId, AttachmentSpec)| {
        let bytes = request.container.len() + request.names.iter().map(String::len).sum::<usize>();
        if bytes > bytes_left {
            return false;
        }
        bytes_left -= bytes;
        true
    };
    truncated.filter(fits).take(ATTACHMENTS_PER_NODE)
}
