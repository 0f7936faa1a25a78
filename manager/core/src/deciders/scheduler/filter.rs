//! Where a task may run: filters in swarm mode's order. What they say when they refuse is in [`super::refusal`].

use shoal_proto::model::{Availability, GenericAmount, MountKind, NodeState, Platform, Task};

use super::candidate::Candidate;
use super::refusal::Refusal;
use super::volumes::choose;
use crate::deciders::constraint::first_unmet;
use crate::versions::required;

/// Answers what is in the way.
type Check = for<'a> fn(&'a Task, &'a Candidate<'_>) -> Option<Refusal<'a>>;

/// The filters, in the order in which they are asked.
const CHECKS: [Check; 9] =
    [ready, resources, plugin, constraint, platform, format_version, host_port, max_replicas, volumes];

/// Why the node can't take the task; `None`: it can.
pub(super) fn refusal<'a>(task: &'a Task, node: &'a Candidate<'_>) -> Option<Refusal<'a>> {
    refusals(task, node).next()
}

/// What every filter that refuses the node has against it, in their order.
pub(super) fn refusals<'a>(task: &'a Task, node: &'a Candidate<'_>) -> impl Iterator<Item = Refusal<'a>> + Clone {
    CHECKS.iter().filter_map(move |check| check(task, node))
}

fn ready<'a>(_: &'a Task, node: &'a Candidate<'_>) -> Option<Refusal<'a>> {
    let (state, availability) = (node.node.status.state, node.node.spec.availability);
    match (state, availability) {
        (NodeState::Ready, Availability::Active) => None,
        (NodeState::Ready, Availability::Pause) => Some(Refusal::Paused),
        (NodeState::Ready, Availability::Drain) => Some(Refusal::Drained),
        (NodeState::Down, _) => Some(Refusal::Down),
        (NodeState::Unknown | NodeState::Disconnected, _) => Some(Refusal::NotHeardOf),
    }
}

fn resources<'a>(task: &'a Task, node: &'a Candidate<'_>) -> Option<Refusal<'a>> {
    let (wanted, all) = (task.spec.resources.reservations, node.node.description.resources);
    let free = all.nano_cpus - node.load.reserved.nano_cpus;
    if wanted.nano_cpus > 0 && wanted.nano_cpus > free {
        return Some(Refusal::Cpus { needed: wanted.nano_cpus, free, all: all.nano_cpus });
    }
    let free = all.memory_bytes - node.load.reserved.memory_bytes;
    if wanted.memory_bytes > 0 && wanted.memory_bytes > free {
        return Some(Refusal::Memory { needed: wanted.memory_bytes, free, all: all.memory_bytes });
    }
    task.spec.resources.generic.iter().find_map(|(kind, needed)| {
        let all = node.node.description.generic.get(kind).map_or(0, GenericAmount::count);
        let free = all.saturating_sub(node.load.generic.get(kind).map_or(0, |given| given.count));
        (*needed > free).then_some(Refusal::Generic { kind, needed: *needed, free, all })
    })
}

fn plugin<'a>(task: &'a Task, node: &'a Candidate<'_>) -> Option<Refusal<'a>> {
    let plugins = &node.node.description.plugins;
    let lacks = |kind: &str, name: &str| !plugins.iter().any(|plugin| plugin.kind == kind && plugin.name == name);
    for mount in &task.spec.container.mounts {
        if let MountKind::Volume { options, .. } = &mount.kind {
            let driver = options.driver.as_str();
            if !driver.is_empty() && driver != "local" && lacks("Volume", driver) {
                return Some(Refusal::VolumeDriver(driver));
            }
        }
    }
    let knows = |kind: &str| plugins.iter().any(|plugin| plugin.kind == kind);
    for network in task.spec.networks.iter().filter_map(|wish| node.tables.network_wished(&wish.target)) {
        let driver = network.spec.driver_name();
        if knows("Network") && lacks("Network", driver) {
            return Some(Refusal::NetworkDriver(driver));
        }
    }
    let log = task.spec.log_driver.as_ref().map_or("", |driver| driver.name.as_str());
    (!log.is_empty() && log != "none" && knows("Log") && lacks("Log", log)).then_some(Refusal::LogDriver(log))
}

fn constraint<'a>(task: &'a Task, node: &'a Candidate<'_>) -> Option<Refusal<'a>> {
    let all = task.spec.placement.constraints.as_slice();
    first_unmet(all, node.node).map(|unmet| Refusal::Constraint { unmet, all })
}

fn platform<'a>(task: &'a Task, node: &'a Candidate<'_>) -> Option<Refusal<'a>> {
    let wanted = task.spec.placement.platforms.as_slice();
    let own = &node.node.description.platform;
    let matches = |wish: &Platform| {
        (wish.os.is_empty() || wish.os.eq_ignore_ascii_case(&own.os))
            && (wish.architecture.is_empty() || go_name(&wish.architecture) == go_name(&own.architecture))
    };
    let refused = !wanted.is_empty() && !wanted.iter().any(matches);
    refused.then_some(Refusal::Platform { wanted, own })
}

fn format_version<'a>(task: &'a Task, node: &'a Candidate<'_>) -> Option<Refusal<'a>> {
    let required = required::for_task(&task.spec);
    (node.node.description.format_version < required).then_some(Refusal::Outdated { required })
}

/// Go's name of a processor that uname calls otherwise.
fn go_name(architecture: &str) -> &str {
    match architecture {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

fn host_port<'a>(task: &'a Task, node: &'a Candidate<'_>) -> Option<Refusal<'a>> {
    let wanted = task.host_ports.iter().filter(|port| port.published_port != 0);
    let mut taken = wanted.filter(|port| node.load.host_ports.contains_key(&(port.protocol, port.published_port)));
    taken.next().map(|port| Refusal::HostPort { protocol: port.protocol, port: port.published_port })
}

fn max_replicas<'a>(task: &'a Task, node: &'a Candidate<'_>) -> Option<Refusal<'a>> {
    let most = task.spec.placement.max_replicas;
    (most > 0 && node.of_service >= most).then_some(Refusal::MaxReplicas { most, has: node.of_service })
}

fn volumes<'a>(task: &'a Task, node: &'a Candidate<'_>) -> Option<Refusal<'a>> {
    choose(node.tables, task, node.node).err().map(Refusal::Volume)
}
