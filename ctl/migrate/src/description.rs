//! Describes the groups of a plan for the user: their data, the pause that their move takes, and their members.

use shoal_console::table::aligned;
use shoal_syntax::human::{byte_size, counted};

use crate::groups::Group;
use crate::inventory::Inventory;
use crate::limits::{HANDOVER_SECONDS, STOP_GRACE_SECONDS};

/// Returns a table with a row for each group, or nothing if there is no group.
pub(crate) fn describe(inventory: &Inventory, groups: &[&Group]) -> String {
    if groups.is_empty() {
        return String::new();
    }
    let mut rows = vec![["GROUP", "DATA", "PAUSE", "MEMBERS"].map(str::to_owned).to_vec()];
    for group in groups {
        rows.push(vec![
            group.name.clone(),
            data(group),
            pause(inventory, group),
            members(group),
        ]);
    }
    let remark = "A pause also lasts as long as the programs take to start. Change nothing in Docker during the move.\n\
                  Where dockerd manages iptables, the FORWARD chain gets a rule that accepts Shoal's bridges.";
    format!("\n{}{remark}\n", aligned(&rows))
}

/// Returns the column DATA: the size and number of the group's volumes.
fn data(group: &Group) -> String {
    if group.volumes.is_empty() {
        return "none".to_owned();
    }
    let bytes: u64 = group.volumes.iter().map(|volume| volume.bytes).sum();
    format!("{} in {}", byte_size(bytes), counted(group.volumes.len(), "volume"))
}

/// Lists the services and containers, or the volumes of a group that has neither.
fn members(group: &Group) -> String {
    let mut members = Vec::new();
    for service in &group.services {
        let remark = if service.is_completed { " (completed)" } else { "" };
        members.push(format!("{}{remark}", service.name));
    }
    members.extend(group.containers.iter().map(|container| container.name.clone()));
    if members.is_empty() {
        members.extend(
            group
                .volumes
                .iter()
                .map(|volume| format!("volume {} on {}", volume.name, volume.host)),
        );
    }
    members.join(", ")
}

/// Returns the column PAUSE, the estimated downtime. It is a range: at best only the time that the migration itself
/// takes, and at worst that time plus the delay of the slowest member.
fn pause(inventory: &Inventory, group: &Group) -> String {
    match longest_delay(inventory, group) {
        Some(delay) => format!("{HANDOVER_SECONDS} to {} s", delay.saturating_add(HANDOVER_SECONDS)),
        None => "none".to_owned(),
    }
}

/// Returns the most seconds that a member may take to stop and, for a service, until its first health check. Returns
/// `None` if no member runs.
fn longest_delay(inventory: &Inventory, group: &Group) -> Option<i64> {
    let seconds = |nanoseconds: i64| nanoseconds / 1_000_000_000;
    let mut delays = Vec::new();
    for member in group.services.iter().filter(|member| !member.is_completed) {
        if let Some(docker) = inventory.service(&member.id)
            && let Some(container) = &docker.service.spec.task_template.container_spec
        {
            let grace_period = container.stop_grace_period.map_or(STOP_GRACE_SECONDS, seconds);
            let health_interval = container
                .healthcheck
                .as_ref()
                .map_or(0, |check| seconds(check.interval));
            delays.push(grace_period + health_interval);
        }
    }
    for member in group.containers.iter().filter(|member| member.is_running) {
        if let Some((_, container)) = inventory.container(&member.host, &member.id) {
            delays.push(container.config.stop_timeout.unwrap_or(STOP_GRACE_SECONDS).max(0));
        }
    }
    delays.into_iter().max()
}
