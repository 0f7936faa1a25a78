//! Filters a node's own objects and events by the caller's rights. The leader filters the swarm's objects.

use shoal_syntax::access::{HIDDEN, Right, hide_values};

use crate::types::{ContainerInspect, EventMessage, HostConfig, NetworkResource, VolumeListResponse};
use crate::{Caller, CallerKind};

/// Returns the event as the caller may see it, or `None` if the caller may not see it at all.
pub(super) fn event(caller: &Caller, mut event: EventMessage) -> Option<EventMessage> {
    if caller.is_admin() {
        return Some(event);
    }
    let labels = &event.actor.attributes;
    let is_visible = match (event.kind.as_str(), event.scope.as_str()) {
        ("node", _) => true,
        ("container", _) => caller.sees_container(labels),
        ("service" | "task" | "network", _) => caller.has(Right::View, labels),
        ("secret" | "config" | "volume", "swarm") => caller.kind != CallerKind::Task && caller.has(Right::View, labels),
        _ => false,
    };
    // Hide an exec's command and ID, which may give away secrets or access.
    if event.action.starts_with("exec_") {
        // The action has the form `exec_start: COMMAND`.
        if let Some(colon) = event.action.find(':') {
            event.action.truncate(colon);
        }
        event.actor.attributes.remove("execID");
    }
    is_visible.then_some(event)
}

/// Hides a container's exec IDs from all but administrators. Also hides its environment values, health log and most of
/// its host configuration from a caller who may not read its logs.
pub(super) fn container(container: &mut ContainerInspect) {
    let caller = Caller::current();
    if !caller.is_admin() {
        container.exec_ids = None;
    }
    // The guard has reduced a user's rights to those for this container, so a right anywhere is a right here.
    if caller.rights.has_anywhere(Right::Logs) {
        return;
    }
    hide_values(&mut container.config.env);
    if let Some(health) = &mut container.state.health {
        health.log.clear();
    }
    // Keep only these harmless fields, because the options of log and volume drivers hold tokens and passwords.
    let HostConfig {
        network_mode,
        port_bindings,
        restart_policy,
        ..
    } = std::mem::take(&mut container.host_config);
    container.host_config = HostConfig {
        network_mode,
        port_bindings,
        restart_policy,
        ..HostConfig::default()
    };
}

/// Hides the network's containers and address counts unless the caller may see all. Returns whether it is visible.
pub(super) fn network(caller: &Caller, network: &mut NetworkResource) -> bool {
    let views_whole_swarm = caller.rights.has(Right::View, None);
    if !views_whole_swarm {
        network.containers.clear();
        network.status = None;
    }
    network.scope == "swarm" || ["host", "none", "bridge"].contains(&network.name.as_str()) || views_whole_swarm
}

/// For callers other than administrators, drops the warnings and the local volumes that they may not view, and hides
/// the values of driver options, which may be passwords.
pub(super) fn volumes(mut list: VolumeListResponse) -> VolumeListResponse {
    let caller = Caller::current();
    if !caller.is_admin() {
        list.warnings = None;
        list.volumes
            .retain(|volume| volume.cluster_volume.is_some() || caller.has(Right::View, &volume.labels));
        for options in list.volumes.iter_mut().filter_map(|volume| volume.options.as_mut()) {
            for value in options.values_mut() {
                HIDDEN.clone_into(value);
            }
        }
    }
    list
}
