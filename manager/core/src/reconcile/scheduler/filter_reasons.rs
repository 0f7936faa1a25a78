//! Explains why the scheduler's filters reject nodes.
//!
//! A [`FilterReason`] describes one node: what is needed, what is free, and a suggested fix. A [`RejectionSummary`]
//! counts the reasons over all nodes, with swarm mode's messages. It adds the *nearest* fix: the one for the node that
//! is easiest to make fit.
//!
//! Suggested fixes contain no figures that change as tasks come and go. The nearest fix is part of a task's status, so
//! every placement elsewhere would otherwise rewrite every pending task.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{Node, NodeId, PlacementFilter, Platform, PortProtocol, TaskReason};
use shoal_syntax::human::counted;

use super::units::{Cpus, Mebibytes};
use super::volumes::{ObstacleCause, VolumeObstacle};
use crate::constraint::{self, Constraint, ConstraintFix};
use crate::names::{display_name, end_maintenance, name_list};
use crate::predicates::is_assumed_lost;
use crate::volumes::lost_placement::MountCollision;

/// The reason why one filter rejected one node. It borrows its data because it is created for every node in every pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FilterReason<'a> {
    Down,
    Unreachable,
    DaemonAway,
    Paused,
    Drained,
    Maintenance,
    /// Down while in maintenance.
    Rebooting,
    /// In billionths of a CPU. Here and in the next two variants, `all` is the node's total capacity.
    Cpus {
        needed: i64,
        free: i64,
        all: i64,
    },
    /// In bytes.
    Memory {
        needed: i64,
        free: i64,
        all: i64,
    },
    Generic {
        kind: &'a str,
        needed: u64,
        free: u64,
        all: u64,
    },
    /// A unit that the task reserves by name is unavailable: in use if `exists`, and otherwise not on this node.
    NamedGeneric {
        kind: &'a str,
        name: &'a str,
        exists: bool,
    },
    /// The node runs as many tasks as fit on a Linux bridge.
    BridgeFull {
        limit: u32,
    },
    VolumeDriver(&'a str),
    NetworkDriver(&'a str),
    LogDriver(&'a str),
    /// The first unmet constraint, and all of the task's constraints.
    Constraint {
        unmet: &'a str,
        all: &'a [String],
    },
    /// The node's `own` platform matches none of those that the task wants.
    Platform {
        wanted: &'a [Platform],
        own: &'a Platform,
    },
    /// The node's format version is too old for the task's spec.
    Outdated {
        required: FormatVersion,
    },
    HostPort {
        protocol: PortProtocol,
        port: u16,
    },
    MaxReplicas {
        limit: u64,
        current: u64,
    },
    Volume(VolumeObstacle<'a>),
    MountCollision(MountCollision<'a>),
}

/// The kind of work that a fix takes, from easiest to hardest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Effort {
    /// Make the node available with one command.
    Command,
    /// Change the node's labels.
    Label,
    FreeCapacity,
    /// Change the service's spec.
    Spec,
    /// Bring the node or its daemon back.
    Repair,
    /// Provide what the node lacks, such as a driver, a device or a newer release.
    Install,
}

impl FilterReason<'_> {
    /// Returns the filter that produced this reason.
    pub(super) fn filter(&self) -> PlacementFilter {
        match self {
            Self::Down | Self::Unreachable | Self::DaemonAway | Self::Paused | Self::Drained => PlacementFilter::Ready,
            Self::Maintenance | Self::Rebooting => PlacementFilter::Ready,
            Self::Cpus { .. }
            | Self::Memory { .. }
            | Self::Generic { .. }
            | Self::NamedGeneric { .. }
            | Self::BridgeFull { .. } => PlacementFilter::Resources,
            Self::VolumeDriver(_) | Self::NetworkDriver(_) | Self::LogDriver(_) => PlacementFilter::Plugin,
            Self::Volume(_) => PlacementFilter::Volumes,
            Self::Constraint { .. } | Self::MountCollision(_) => PlacementFilter::Constraint,
            Self::Platform { .. } | Self::Outdated { .. } => PlacementFilter::Platform,
            Self::HostPort { .. } => PlacementFilter::HostPort,
            Self::MaxReplicas { .. } => PlacementFilter::MaxReplicas,
        }
    }

    /// Returns whether the node is expected to take tasks again, so that its data is worth waiting for. One colliding
    /// mount is no reason to leave the data of the others behind.
    pub(super) fn is_temporary(&self) -> bool {
        matches!(
            self,
            Self::Paused
                | Self::Unreachable
                | Self::DaemonAway
                | Self::Maintenance
                | Self::Rebooting
                | Self::MountCollision(_)
        )
    }

    /// Describes the reason. Nodes with the same description are counted together.
    pub(super) fn detail(&self) -> String {
        match self {
            Self::Down => "down".to_owned(),
            Self::Unreachable => "unreachable".to_owned(),
            Self::DaemonAway => "daemon away".to_owned(),
            Self::BridgeFull { limit } => format!("the limit of {limit} containers per bridge is reached"),
            Self::Paused => "paused".to_owned(),
            Self::Drained => "drained".to_owned(),
            Self::Maintenance => "in maintenance".to_owned(),
            Self::Rebooting => "down for maintenance".to_owned(),
            Self::Cpus { needed, .. } => format!("less than {} free", cpus(*needed)),
            Self::Memory { needed, .. } => format!("less than {} MiB of memory free", needed >> 20),
            Self::Generic { kind, needed, .. } => format!("less than {needed} {kind} free"),
            Self::NamedGeneric {
                kind,
                name,
                exists: true,
            } => format!("{kind} {name} is taken"),
            Self::NamedGeneric {
                kind,
                name,
                exists: false,
            } => format!("no {kind} {name}"),
            Self::VolumeDriver(driver) => format!("no volume driver {driver}"),
            Self::Volume(obstacle) => obstacle.detail(),
            Self::MountCollision(collision) => collision.detail(),
            Self::NetworkDriver(driver) => format!("no network driver {driver}"),
            Self::LogDriver(driver) => format!("no log driver {driver}"),
            Self::Constraint { unmet, .. } => format!("'{unmet}' is not met"),
            Self::Platform { own, .. } => format!("it is {}", PlatformName(own)),
            Self::Outdated { required } => format!("format version {required} is not supported"),
            Self::HostPort { port, .. } => format!("port {port} is taken"),
            Self::MaxReplicas { limit, .. } => format!("{limit} per node"),
        }
    }

    /// Describes what the task needs and what the node offers.
    pub(super) fn needed_and_free(&self, node: &Node) -> (String, String) {
        let active = || "ready and active".to_owned();
        match self {
            Self::Down | Self::Unreachable | Self::DaemonAway | Self::Paused | Self::Drained => {
                (active(), self.detail())
            }
            Self::Maintenance | Self::Rebooting => (active(), self.detail()),
            Self::Cpus { needed, free, all } => (cpus(*needed), format!("{} of {}", Cpus(*free), cpus(*all))),
            Self::Memory { needed, free, all } => (
                Mebibytes(*needed).to_string(),
                format!("{} of {}", Mebibytes(*free), Mebibytes(*all)),
            ),
            Self::Generic {
                kind,
                needed,
                free,
                all,
            } => (format!("{needed} {kind}"), format!("{free} of {all} {kind}")),
            Self::NamedGeneric { kind, name, .. } => (format!("{kind} {name}"), self.detail()),
            Self::BridgeFull { limit } => ("1 bridge port".to_owned(), format!("0 of {limit} bridge ports")),
            Self::VolumeDriver(driver) => (format!("volume driver {driver}"), drivers(node, "Volume")),
            Self::Volume(obstacle) => (format!("volume {}", obstacle.source), obstacle.detail()),
            Self::MountCollision(collision) => (collision.source.to_owned(), "taken".to_owned()),
            Self::NetworkDriver(driver) => (format!("network driver {driver}"), drivers(node, "Network")),
            Self::LogDriver(driver) => (format!("log driver {driver}"), drivers(node, "Log")),
            Self::Constraint { unmet, .. } => {
                let constraint = Constraint::parse(unmet).ok();
                let node_value = constraint.as_ref().and_then(|constraint| constraint.node_value(node));
                let offered = match node_value {
                    Some(value) if !value.is_empty() => Cow::into_owned(value),
                    _ => "nothing".to_owned(),
                };
                ((*unmet).to_owned(), offered)
            }
            Self::Platform { wanted, own } => {
                let names: Vec<String> = wanted
                    .iter()
                    .map(|platform| PlatformName(platform).to_string())
                    .collect();
                (names.join(" or "), PlatformName(own).to_string())
            }
            Self::Outdated { required } => (
                format!("format version {required}"),
                format!("format version {}", node.description.format_version),
            ),
            Self::HostPort { protocol, port } => {
                (format!("port {port}/{}", protocol_name(*protocol)), "taken".to_owned())
            }
            Self::MaxReplicas { limit, current } => (
                format!("fewer than {} of the service", counted(limit, "task")),
                current.to_string(),
            ),
        }
    }

    /// Estimates the cost of a fix: the kind of effort, and an amount that ranks fixes of that kind, lowest first.
    fn fix_cost(&self, node: &Node) -> (Effort, i64) {
        match self {
            Self::Paused | Self::Drained | Self::Maintenance => (Effort::Command, 0),
            Self::Constraint { all, .. } if matches!(constraint::remedy(all, node), ConstraintFix::Label(_)) => {
                (Effort::Label, 0)
            }
            Self::Cpus { needed, all, .. } | Self::Memory { needed, all, .. } if needed <= all => {
                // The amount is negative so that the largest node, where room is easiest to find, ranks first.
                (Effort::FreeCapacity, -*all)
            }
            Self::Cpus { needed, all, .. } | Self::Memory { needed, all, .. } => (Effort::Spec, needed - all),
            Self::Generic { needed, all, .. } if needed <= all => (Effort::FreeCapacity, 0),
            Self::NamedGeneric { exists: true, .. } => (Effort::FreeCapacity, 0),
            Self::Generic { all, .. } if *all > 0 => (Effort::Spec, 0),
            Self::Constraint { .. } | Self::MaxReplicas { .. } | Self::HostPort { .. } => (Effort::Spec, 0),
            Self::BridgeFull { .. } => (Effort::FreeCapacity, 1),
            // A node that meets the constraints is nearer than one that needs other constraints.
            Self::MountCollision(_) => (Effort::Spec, -1),
            Self::Unreachable | Self::DaemonAway | Self::Down | Self::Rebooting => (Effort::Repair, 0),
            // The causes after `OutsideTopology` mean that the volume exists and is accessible from the node.
            Self::Volume(obstacle) if obstacle.cause > ObstacleCause::OutsideTopology => (Effort::FreeCapacity, 0),
            Self::Generic { .. }
            | Self::NamedGeneric { .. }
            | Self::Volume(_)
            | Self::NetworkDriver(_)
            | Self::VolumeDriver(_)
            | Self::LogDriver(_)
            | Self::Outdated { .. }
            | Self::Platform { .. } => (Effort::Install, 0),
        }
    }

    /// Suggests a fix for a task that can run only on this node, with the whole command if there is one.
    pub(super) fn remedy_in_place(&self, node: &Node, service: &str) -> String {
        let remedy = self.remedy(node);
        let update = |step: &str, flag: &str| format!("{step}: shoal service update {flag} {service}");
        if let Self::Constraint { all, .. } = self
            && let ConstraintFix::Change(unmet) = constraint::remedy(all, node)
            && let Some(text) = all
                .iter()
                .find(|text| Constraint::parse(text).is_ok_and(|parsed| parsed == unmet))
        {
            return update("remove the constraint", &format!("--constraint-rm '{text}'"));
        }
        match self {
            Self::Cpus { .. } => update(&format!("{remedy}, or remove the reservation"), "--reserve-cpu 0"),
            Self::Memory { .. } => update(&format!("{remedy}, or remove the reservation"), "--reserve-memory 0"),
            Self::MaxReplicas { .. } => update("allow more replicas per node", "--replicas-max-per-node 0"),
            Self::HostPort { port, .. } => format!("free port {port} on {}, or publish another", display_name(node)),
            _ => remedy.replace(": node update ", ": shoal node update "),
        }
    }

    /// Suggests a fix for this node.
    pub(super) fn remedy(&self, node: &Node) -> String {
        let name = display_name(node);
        match self {
            Self::Paused | Self::Drained => format!("make {name} available: node update --availability active {name}"),
            Self::Maintenance | Self::Rebooting => format!("wait for {name} to reboot; {}", end_maintenance(node)),
            Self::Constraint { all, .. } => constraint::remedy(all, node).text(node),
            Self::Cpus { needed, all, .. } if needed <= all => format!("free CPUs on {name}, or reserve less"),
            Self::Memory { needed, all, .. } if needed <= all => format!("free memory on {name}, or reserve less"),
            Self::Cpus { all, .. } => format!("reserve at most the {} that {name} has", cpus(*all)),
            Self::Memory { all, .. } => format!("reserve at most the {} that {name} has", Mebibytes(*all)),
            Self::Generic { kind, needed, all, .. } if needed <= all => {
                format!("free {kind} on {name}, or reserve fewer")
            }
            Self::Generic { kind, all: 0, .. } => {
                format!("start shoald with --node-generic-resource {kind}=... on a host that has {kind}")
            }
            Self::Generic { kind, all, .. } => format!("reserve at most the {all} {kind} that {name} has"),
            Self::NamedGeneric {
                kind,
                name: unit,
                exists: true,
            } => format!("free {kind} {unit} on {name}"),
            Self::NamedGeneric {
                kind,
                name: unit,
                exists: false,
            } => {
                format!("start shoald with --node-generic-resource {kind}={unit} on the host that has it")
            }
            Self::MaxReplicas { limit, .. } => {
                format!("allow more than {} per node, or add a node", counted(limit, "replica"))
            }
            Self::HostPort { port, .. } => {
                format!("publish a port other than {port}, or use ingress mode, or add a node")
            }
            Self::BridgeFull { .. } => format!("run fewer tasks on {name}, or add a node"),
            Self::Unreachable | Self::DaemonAway => format!("check that the daemon on {name} is running"),
            Self::Down if is_assumed_lost(node) => format!("add a node that can replace {name}"),
            Self::Down => format!("bring {name} back"),
            Self::VolumeDriver(driver) => format!("install volume driver {driver} on {name}"),
            Self::Volume(obstacle) => obstacle.remedy(&name),
            Self::MountCollision(collision) => collision.remedy(),
            Self::NetworkDriver(driver) => format!("upgrade {name} to a release with network driver {driver}"),
            Self::LogDriver(driver) => format!("install log plugin {driver} on {name}, or choose another log driver"),
            Self::Platform { own, .. } => format!("use an image that is available for {}", PlatformName(own)),
            Self::Outdated { .. } => format!("upgrade {name}"),
        }
    }
}

fn drivers(node: &Node, kind: &str) -> String {
    let names: Vec<&str> = (node.description.plugins.iter())
        .filter(|plugin| plugin.kind == kind)
        .map(|plugin| plugin.name.as_str())
        .collect();
    if names.is_empty() {
        "none".to_owned()
    } else {
        names.join(", ")
    }
}

fn protocol_name(protocol: PortProtocol) -> &'static str {
    match protocol {
        PortProtocol::Tcp => "tcp",
        PortProtocol::Udp => "udp",
        PortProtocol::Sctp => "sctp",
    }
}

/// Displays a platform as `os/architecture`.
struct PlatformName<'a>(&'a Platform);

impl fmt::Display for PlatformName<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let or_any = |part: &'_ str| {
            if part.is_empty() {
                "any".to_owned()
            } else {
                part.to_owned()
            }
        };
        write!(out, "{}/{}", or_any(&self.0.os), or_any(&self.0.architecture))
    }
}

/// Counts the nodes that each filter rejected, by reason, and tracks the easiest fix.
#[derive(Debug, Default)]
pub(super) struct RejectionSummary {
    /// The number of rejected nodes, by filter and then by [`FilterReason::detail`].
    counts: BTreeMap<PlacementFilter, BTreeMap<String, usize>>,
    /// The cost and the text of the cheapest fix so far.
    nearest: Option<(FixCost, String)>,
    /// A node that would fit if it were not down.
    fits_but_down: Option<String>,
    /// Nodes that could run the task if they were upgraded.
    outdated: Vec<String>,
    /// The node on which the task's slot ran last. If it no longer meets a constraint, it has probably lost a label.
    last_node: Option<NodeId>,
}

/// The cost of making one node fit. Costs compare by their fields, in this order.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct FixCost {
    fixes: usize,
    hardest_effort: Effort,
    amount: i64,
    /// False for the node that has stopped meeting a constraint, which is therefore preferred.
    is_new_choice: bool,
    /// Breaks ties, so that the result is stable.
    node: NodeId,
}

impl RejectionSummary {
    pub(super) fn preferring(last_node: Option<NodeId>) -> Self {
        Self {
            last_node,
            ..Self::default()
        }
    }

    /// Counts a node under the first filter that rejects it. A node that is assumed to be lost is not counted.
    pub(super) fn add<'a>(&mut self, node: &Node, reasons: impl Iterator<Item = FilterReason<'a>> + Clone) {
        let Some(first) = reasons.clone().next() else { return };
        let is_counted = !is_assumed_lost(node);
        if is_counted {
            let nodes_by_detail = self.counts.entry(first.filter()).or_default();
            *nodes_by_detail.entry(first.detail()).or_default() += 1;
        }
        let has_lost_label = self.last_node == Some(node.id) && matches!(first, FilterReason::Constraint { .. });
        let mut cost = FixCost {
            fixes: 0,
            hardest_effort: Effort::Command,
            amount: 0,
            is_new_choice: !has_lost_label,
            node: node.id,
        };
        for reason in reasons.clone() {
            let (effort, amount) = reason.fix_cost(node);
            cost.fixes += 1;
            cost.hardest_effort = cost.hardest_effort.max(effort);
            cost.amount = cost.amount.saturating_add(amount);
        }
        let is_only_reason = cost.fixes == 1;
        if is_counted && is_only_reason && matches!(first, FilterReason::Down) {
            // Of several such nodes, the message names the first in alphabetical order.
            let name = display_name(node);
            if self.fits_but_down.as_ref().is_none_or(|known| name < *known) {
                self.fits_but_down = Some(name);
            }
        }
        if is_only_reason && matches!(first, FilterReason::Outdated { .. }) {
            self.outdated.push(display_name(node));
        }
        if self.nearest.as_ref().is_none_or(|(nearest, _)| cost < *nearest) {
            self.nearest = Some((cost, remedies(node, reasons)));
        }
    }

    /// Returns the easiest fix in one sentence, or an empty string if none is known.
    pub(super) fn remedy(&self) -> String {
        if !self.outdated.is_empty() {
            return format!("upgrade {}", name_list(self.outdated.clone()));
        }
        let Some((cost, text)) = &self.nearest else {
            return String::new();
        };
        match &self.fits_but_down {
            Some(name) if cost.hardest_effort != Effort::Repair => format!("{text} ({name} fits, but is down)"),
            _ => text.clone(),
        }
    }
}

/// Lists all the fixes that one node needs.
pub(super) fn remedies<'a>(node: &Node, reasons: impl Iterator<Item = FilterReason<'a>>) -> String {
    let mut reasons: Vec<FilterReason<'a>> = reasons.collect();
    // A higher limit does not help replicas that cannot share a node.
    if reasons
        .iter()
        .any(|reason| matches!(reason, FilterReason::MountCollision(mount) if mount.is_with_replica()))
    {
        reasons.retain(|reason| !matches!(reason, FilterReason::MaxReplicas { .. }));
    }
    reasons
        .into_iter()
        .map(|reason| reason.remedy(node))
        .collect::<Vec<_>>()
        .join(", and ")
}

/// The number of details shown per filter. The rest are replaced by "...".
const DETAILS_SHOWN: usize = 3;

/// What the status of a task that fits on no node says.
#[derive(Debug, Clone)]
pub(super) struct PlacementFailure {
    /// The filter that rejected the most nodes.
    pub(super) reason: TaskReason,
    /// Swarm mode's `no suitable node (...)` message, followed by the details and the easiest fix.
    pub(super) error: String,
}

impl RejectionSummary {
    pub(super) fn failure(&self) -> PlacementFailure {
        let reason = match self.ranked_filters().first().map(|(_, filter)| filter) {
            None | Some(PlacementFilter::Ready) => TaskReason::NodeUnavailable,
            Some(PlacementFilter::Resources) => TaskReason::Resources,
            Some(PlacementFilter::Plugin) => TaskReason::Plugin,
            Some(PlacementFilter::Constraint) => TaskReason::Constraint,
            Some(PlacementFilter::Platform) => TaskReason::Platform,
            Some(PlacementFilter::HostPort) => TaskReason::HostPort,
            Some(PlacementFilter::MaxReplicas) => TaskReason::MaxReplicas,
            Some(PlacementFilter::Volumes) => TaskReason::ClusterVolume,
        };
        let error = match self.remedy().as_str() {
            "" => self.reason(),
            remedy => format!("{}; nearest remedy: {remedy}", self.reason()),
        };
        PlacementFailure { reason, error }
    }

    /// Returns each filter with the number of nodes that it rejected, highest number first.
    fn ranked_filters(&self) -> Vec<(usize, PlacementFilter)> {
        let mut filters: Vec<_> = self
            .counts
            .iter()
            .map(|(filter, counts)| (counts.values().sum(), *filter))
            .collect();
        filters.sort_unstable_by_key(|(count, filter)| (Reverse(*count), *filter));
        filters
    }

    /// Returns the message without the suggested fix.
    pub(super) fn reason(&self) -> String {
        if self.counts.is_empty() {
            return "no suitable node".to_owned();
        }
        let reasons = self.ranked_filters();
        let texts: Vec<String> = reasons
            .iter()
            .map(|(count, filter)| swarm_text(*filter, *count))
            .collect();
        let details: Vec<String> = reasons
            .iter()
            .map(|(_, filter)| details(&self.counts[filter]))
            .collect();
        format!("no suitable node ({}): {}", texts.join("; "), details.join("; "))
    }
}

fn details(counts: &BTreeMap<String, usize>) -> String {
    let mut sorted: Vec<_> = counts.iter().collect();
    sorted.sort_by_key(|(text, count)| (Reverse(**count), (*text).clone()));
    let mut shown: Vec<String> = sorted
        .iter()
        .take(DETAILS_SHOWN)
        .map(|(text, count)| format!("{text} on {}", counted(count, "node")))
        .collect();
    if sorted.len() > DETAILS_SHOWN {
        shown.push("...".to_owned());
    }
    shown.join(", ")
}

fn cpus(nano_cpus: i64) -> String {
    counted(Cpus(nano_cpus), "CPU")
}

/// Returns Docker's wording for a filter that has rejected `count` nodes.
fn swarm_text(filter: PlacementFilter, count: usize) -> String {
    let nodes = counted(count, "node");
    match filter {
        PlacementFilter::Ready => format!("{nodes} not available for new tasks"),
        PlacementFilter::Resources => format!("insufficient resources on {nodes}"),
        PlacementFilter::Plugin => format!("missing plugin on {nodes}"),
        PlacementFilter::Constraint => format!("scheduling constraints not satisfied on {nodes}"),
        PlacementFilter::Platform => format!("unsupported platform on {nodes}"),
        PlacementFilter::HostPort => format!("host-mode port already in use on {nodes}"),
        PlacementFilter::MaxReplicas => "max replicas per node limit exceed".to_owned(),
        PlacementFilter::Volumes => format!("cannot fulfill requested CSI volume mounts on {nodes}"),
    }
}
