//! What the filters say when they refuse: counted over all nodes in swarm mode's words, or whole for one node, with what
//! is needed, what is free and what would help.
//!
//! Remedies name no figures that change while tasks come and go, because the nearest one is part of a task's status:
//! otherwise every placement elsewhere would write every waiting task anew.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{Node, NodeId, PlacementFilter, Platform, PortProtocol};

use super::units::{Cpus, Mebibytes};
use super::volumes::{Cause, Obstacle};
use crate::deciders::constraint::{self, Constraint, Remedy, name_of};
use crate::versions::name_list;

/// Why one node was refused by one filter. Made for every node in every pass, so it only refers to what it tells.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Refusal<'a> {
    Down,
    NotHeardOf,
    Paused,
    Drained,
    Cpus {
        needed: i64,
        free: i64,
        all: i64,
    },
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
    VolumeDriver(&'a str),
    NetworkDriver(&'a str),
    LogDriver(&'a str),
    /// The first that is not met, of all.
    Constraint {
        unmet: &'a str,
        all: &'a [String],
    },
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
        most: u64,
        has: u64,
    },
    Volume(Obstacle<'a>),
}

/// From a word to a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Effort {
    Word,
    Label,
    Room,
    Spec,
    Repair,
    Install,
}

impl Refusal<'_> {
    /// By which filter.
    pub(super) fn filter(&self) -> PlacementFilter {
        match self {
            Self::Down | Self::NotHeardOf | Self::Paused | Self::Drained => PlacementFilter::Ready,
            Self::Cpus { .. } | Self::Memory { .. } | Self::Generic { .. } => PlacementFilter::Resources,
            Self::VolumeDriver(_) | Self::NetworkDriver(_) | Self::LogDriver(_) => PlacementFilter::Plugin,
            Self::Volume(_) => PlacementFilter::Volumes,
            Self::Constraint { .. } => PlacementFilter::Constraint,
            Self::Platform { .. } | Self::Outdated { .. } => PlacementFilter::Platform,
            Self::HostPort { .. } => PlacementFilter::HostPort,
            Self::MaxReplicas { .. } => PlacementFilter::MaxReplicas,
        }
    }

    /// What exactly. Nodes that say the same are counted together.
    pub(super) fn detail(&self) -> String {
        match self {
            Self::Down => "down".to_owned(),
            Self::NotHeardOf => "not heard of".to_owned(),
            Self::Paused => "paused".to_owned(),
            Self::Drained => "drained".to_owned(),
            Self::Cpus { needed, .. } => format!("less than {} CPUs free", Cpus(*needed)),
            Self::Memory { needed, .. } => format!("less than {} MiB of memory free", needed >> 20),
            Self::Generic { kind, needed, .. } => format!("less than {needed} {kind} free"),
            Self::VolumeDriver(driver) => format!("no volume driver {driver}"),
            Self::Volume(obstacle) => obstacle.detail(),
            Self::NetworkDriver(driver) => format!("no network driver {driver}"),
            Self::LogDriver(driver) => format!("no log driver {driver}"),
            Self::Constraint { unmet, .. } => format!("'{unmet}' is not met"),
            Self::Platform { own, .. } => format!("it is {}", Name(own)),
            Self::Outdated { required } => format!("format version {required} is not supported"),
            Self::HostPort { port, .. } => format!("port {port} is taken"),
            Self::MaxReplicas { most, .. } => format!("{most} per node"),
        }
    }

    /// What the task needs, and what the node has to give.
    pub(super) fn needed_and_free(&self, node: &Node) -> (String, String) {
        let active = || "ready and active".to_owned();
        match self {
            Self::Down | Self::NotHeardOf | Self::Paused | Self::Drained => (active(), self.detail()),
            Self::Cpus { needed, free, all } => {
                (format!("{} CPUs", Cpus(*needed)), format!("{} of {} CPUs", Cpus(*free), Cpus(*all)))
            }
            Self::Memory { needed, free, all } => {
                (Mebibytes(*needed).to_string(), format!("{} of {}", Mebibytes(*free), Mebibytes(*all)))
            }
            Self::Generic { kind, needed, free, all } => {
                (format!("{needed} {kind}"), format!("{free} of {all} {kind}"))
            }
            Self::VolumeDriver(driver) => (format!("volume driver {driver}"), drivers(node, "Volume")),
            Self::Volume(obstacle) => (format!("volume {}", obstacle.source), obstacle.detail()),
            Self::NetworkDriver(driver) => (format!("network driver {driver}"), drivers(node, "Network")),
            Self::LogDriver(driver) => (format!("log driver {driver}"), drivers(node, "Log")),
            Self::Constraint { unmet, .. } => {
                let constraint = Constraint::parse(unmet).ok();
                let found = constraint.as_ref().and_then(|constraint| constraint.found_on(node));
                let found = found.filter(|found| !found.is_empty());
                ((*unmet).to_owned(), found.map_or_else(|| "nothing".to_owned(), Cow::into_owned))
            }
            Self::Platform { wanted, own } => {
                let names: Vec<String> = wanted.iter().map(|platform| Name(platform).to_string()).collect();
                (names.join(" or "), Name(own).to_string())
            }
            Self::Outdated { required } => {
                (format!("format version {required}"), format!("format version {}", node.description.format_version))
            }
            Self::HostPort { protocol, port } => (format!("port {port}/{}", word(*protocol)), "taken".to_owned()),
            Self::MaxReplicas { most, has } => (format!("fewer than {most} tasks of the service"), has.to_string()),
        }
    }

    /// How far away help is: the kind of effort, and how much of it.
    fn distance(&self, node: &Node) -> (Effort, i64) {
        match self {
            Self::Paused | Self::Drained => (Effort::Word, 0),
            Self::Constraint { all, .. } if matches!(constraint::remedy(all, node), Remedy::Label(_)) => {
                (Effort::Label, 0)
            }
            Self::Cpus { needed, all, .. } | Self::Memory { needed, all, .. } if needed <= all => (Effort::Room, -*all),
            Self::Cpus { needed, all, .. } | Self::Memory { needed, all, .. } => (Effort::Spec, needed - all),
            Self::Generic { needed, all, .. } if needed <= all => (Effort::Room, 0),
            Self::Generic { all, .. } if *all > 0 => (Effort::Spec, 0),
            Self::Constraint { .. } | Self::MaxReplicas { .. } | Self::HostPort { .. } => (Effort::Spec, 0),
            Self::NotHeardOf | Self::Down => (Effort::Repair, 0),
            Self::Volume(obstacle) if obstacle.cause > Cause::OutOfReach => (Effort::Room, 0),
            Self::Generic { .. }
            | Self::Volume(_)
            | Self::NetworkDriver(_)
            | Self::VolumeDriver(_)
            | Self::LogDriver(_)
            | Self::Outdated { .. }
            | Self::Platform { .. } => (Effort::Install, 0),
        }
    }

    /// What would help on this node.
    pub(super) fn remedy(&self, node: &Node) -> String {
        let name = name_of(node);
        match self {
            Self::Paused | Self::Drained => format!("make {name} available: node update --availability active {name}"),
            Self::Constraint { all, .. } => constraint::remedy(all, node).text(node),
            Self::Cpus { needed, all, .. } if needed <= all => format!("free CPUs on {name}, or reserve less"),
            Self::Memory { needed, all, .. } if needed <= all => format!("free memory on {name}, or reserve less"),
            Self::Cpus { all, .. } => format!("reserve at most the {} CPUs that {name} has", Cpus(*all)),
            Self::Memory { all, .. } => format!("reserve at most the {} that {name} has", Mebibytes(*all)),
            Self::Generic { kind, needed, all, .. } if needed <= all => {
                format!("free {kind} on {name}, or reserve fewer")
            }
            Self::Generic { kind, all: 0, .. } => {
                format!("start shoald with --node-generic-resource {kind}=... on a host that has {kind}")
            }
            Self::Generic { kind, all, .. } => format!("reserve at most the {all} {kind} that {name} has"),
            Self::MaxReplicas { most, .. } => format!("allow more than {most} replicas per node, or add a node"),
            Self::HostPort { port, .. } => {
                format!("publish another port than {port}, or in mode ingress, or add a node")
            }
            Self::NotHeardOf => format!("see whether the daemon on {name} runs"),
            Self::Down => format!("bring {name} back"),
            Self::VolumeDriver(driver) => format!("install volume driver {driver} on {name}"),
            Self::Volume(obstacle) => obstacle.remedy(&name),
            Self::NetworkDriver(driver) => format!("upgrade {name} to a release with network driver {driver}"),
            Self::LogDriver(driver) => format!("choose another log driver than {driver}"),
            Self::Platform { own, .. } => format!("use an image that is there for {}", Name(own)),
            Self::Outdated { .. } => format!("upgrade {name}"),
        }
    }
}

fn drivers(node: &Node, kind: &str) -> String {
    let names: Vec<&str> = (node.description.plugins.iter())
        .filter(|plugin| plugin.kind == kind)
        .map(|plugin| plugin.name.as_str())
        .collect();
    if names.is_empty() { "none".to_owned() } else { names.join(", ") }
}

fn word(protocol: PortProtocol) -> &'static str {
    match protocol {
        PortProtocol::Tcp => "tcp",
        PortProtocol::Udp => "udp",
        PortProtocol::Sctp => "sctp",
    }
}

/// A platform as people write it.
struct Name<'a>(&'a Platform);

impl fmt::Display for Name<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let or_any = |part: &'_ str| if part.is_empty() { "any".to_owned() } else { part.to_owned() };
        write!(out, "{}/{}", or_any(&self.0.os), or_any(&self.0.architecture))
    }
}

/// How many nodes each filter refused, why, and what helps nearest.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    counts: BTreeMap<PlacementFilter, BTreeMap<String, usize>>,
    nearest: Option<(Distance, String)>,
    /// A node against which there is nothing but that it is down.
    missed: Option<String>,
    /// Nodes that could run the task if they were upgraded.
    outdated: Vec<String>,
}

/// What is to be done for one node: fewer things, the easier ones, less of them. The node decides between equals, so that
/// the answer stays the same.
type Distance = (usize, Effort, i64, NodeId);

impl Refusals {
    /// Counts a node by the first filter that refuses it.
    pub(super) fn add<'a>(&mut self, node: &Node, refusals: impl Iterator<Item = Refusal<'a>> + Clone) {
        let Some(first) = refusals.clone().next() else { return };
        *self.counts.entry(first.filter()).or_default().entry(first.detail()).or_default() += 1;
        let none: Distance = (0, Effort::Word, 0, node.id);
        let distance = refusals.clone().fold(none, |(count, hardest, amount, id), refusal| {
            let (effort, more) = refusal.distance(node);
            (count + 1, hardest.max(effort), amount.saturating_add(more), id)
        });
        if distance.0 == 1 && matches!(first, Refusal::Down) {
            self.missed = self.missed.take().into_iter().chain([name_of(node)]).min();
        }
        if distance.0 == 1 && matches!(first, Refusal::Outdated { .. }) {
            self.outdated.push(name_of(node));
        }
        if self.nearest.as_ref().is_none_or(|(nearest, _)| distance < *nearest) {
            self.nearest = Some((distance, remedies(node, refusals)));
        }
    }

    /// What helps nearest, in one sentence; empty: nothing is known.
    pub(super) fn remedy(&self) -> String {
        if !self.outdated.is_empty() {
            return format!("upgrade {}", name_list(self.outdated.clone()));
        }
        let Some(((_, effort, ..), text)) = &self.nearest else { return String::new() };
        match &self.missed {
            Some(name) if *effort != Effort::Repair => format!("{text} ({name} fits, but is down)"),
            _ => text.clone(),
        }
    }
}

/// All that has to be done for one node.
pub(super) fn remedies<'a>(node: &Node, refusals: impl Iterator<Item = Refusal<'a>>) -> String {
    refusals.map(|refusal| refusal.remedy(node)).collect::<Vec<_>>().join(", and ")
}

/// Details told for one filter; the rest is "...".
const DETAILS_SHOWN: usize = 3;

/// `no suitable node (...)` as swarm mode says it, the most frequent reason first; then the details, and what helps.
impl fmt::Display for Refusals {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.reason())?;
        match self.remedy().as_str() {
            "" => Ok(()),
            remedy => write!(out, "; nearest remedy: {remedy}"),
        }
    }
}

impl Refusals {
    /// The same without what helps.
    pub(super) fn reason(&self) -> String {
        if self.counts.is_empty() {
            return "no suitable node".to_owned();
        }
        let mut reasons: Vec<_> =
            self.counts.iter().map(|(filter, of)| (of.values().sum::<usize>(), *filter)).collect();
        reasons.sort_by_key(|(count, filter)| (Reverse(*count), *filter));
        let texts: Vec<String> = reasons.iter().map(|(count, filter)| swarm_text(*filter, *count)).collect();
        let details: Vec<String> = reasons.iter().map(|(_, filter)| details(&self.counts[filter])).collect();
        format!("no suitable node ({}): {}", texts.join("; "), details.join("; "))
    }
}

fn details(of: &BTreeMap<String, usize>) -> String {
    let mut sorted: Vec<_> = of.iter().collect();
    sorted.sort_by_key(|(text, count)| (Reverse(**count), (*text).clone()));
    let mut shown: Vec<String> =
        sorted.iter().take(DETAILS_SHOWN).map(|(text, count)| format!("{text} on {}", nodes(**count))).collect();
    if sorted.len() > DETAILS_SHOWN {
        shown.push("...".to_owned());
    }
    shown.join(", ")
}

fn nodes(count: usize) -> String {
    if count == 1 { "1 node".to_owned() } else { format!("{count} nodes") }
}

fn swarm_text(filter: PlacementFilter, count: usize) -> String {
    let nodes = nodes(count);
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
