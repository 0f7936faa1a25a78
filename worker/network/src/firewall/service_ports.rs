//! The chains and map elements that forward the ports of services in the host's table.
//!
//! A service has one [`PortGroup`] per protocol and IP family. One map sends each of its ports to the group's chain, and
//! another gives the target port. The group's chain jumps to a chain that holds the backends, so changing them touches
//! no map element, however many ports there are.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use shoal_proto::model::PortProtocol;

use super::{Action, Change, Element, ElementBatch, ElementValue, IpFamily, Key, Match, Rule};
use crate::config::stable_hash;
use crate::error::protocol_name;

/// A protocol and a port.
pub(crate) type PortKey = (PortProtocol, u16);

/// A published host port for one IP family.
pub(crate) type FamilyPort = (IpFamily, PortKey);

/// The names of the IPv4 and IPv6 maps from each port with backends to its group's chain.
pub(crate) const SERVICES: [&str; 2] = ["services", "services6"];
/// The names of the maps from those ports to their target ports.
pub(crate) const TARGET_PORTS: [&str; 2] = ["target_ports", "target_ports6"];
/// The names of the sets of ports without backends, which are rejected.
pub(crate) const REFUSED_PORTS: [&str; 2] = ["refused", "refused6"];

/// Published ports of one protocol that share their backends. A group is identified by one of the service's ports.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PortGroup {
    /// Maps each published port to the tasks' port.
    pub(crate) ports: BTreeMap<u16, u16>,
    /// In round-robin order. If empty, connections are refused.
    pub(crate) backends: Vec<IpAddr>,
}

/// Returns three lists of changes that turn `older` into `newer`: create the new chains, switch to them, and delete the
/// unused chains. The changes of elements, which belong to the second step, are added to `batch`.
pub(super) fn group_changes(
    older: &BTreeMap<FamilyPort, PortGroup>,
    newer: &BTreeMap<FamilyPort, PortGroup>,
    batch: &mut ElementBatch,
) -> [Vec<Change>; 3] {
    let mut prepared = Vec::new();
    let mut switched = Vec::new();
    let mut removed = Vec::new();
    let absent = PortGroup::default();
    let ids: BTreeSet<FamilyPort> = older.keys().chain(newer.keys()).copied().collect();
    for id in ids {
        let old = older.get(&id).unwrap_or(&absent);
        let new = newer.get(&id).unwrap_or(&absent);
        if old.ports != new.ports || old.backends.is_empty() != new.backends.is_empty() {
            for (set, element) in old.elements_not_in(new, id) {
                batch.removed(set, element);
            }
            for (set, element) in new.elements_not_in(old, id) {
                batch.added(set, element);
            }
        }
        if old.backends == new.backends {
            continue;
        }
        let group_name = group_chain(id);
        let (family, (protocol, _)) = id;
        if new.backends.is_empty() {
            removed.push(Change::ChainRemoved { name: group_name });
        } else {
            let backends_name = backend_chain(id, &new.backends);
            let jump = Change::Rule(Rule {
                chain: group_name.clone(),
                matches: Vec::new(),
                action: Action::Jump(backends_name.clone()),
            });
            let action = Action::Balance(new.backends.clone(), for_family(family, TARGET_PORTS));
            prepared.push(Change::Chain {
                name: backends_name.clone(),
                hook: None,
            });
            prepared.push(Change::Rule(Rule {
                chain: backends_name,
                matches: vec![Match::Transport(protocol)],
                action,
            }));
            if old.backends.is_empty() {
                prepared.extend([
                    Change::Chain {
                        name: group_name,
                        hook: None,
                    },
                    jump,
                ]);
            } else {
                switched.extend([Change::ChainEmptied { name: group_name }, jump]);
            }
        }
        if !old.backends.is_empty() {
            removed.push(Change::ChainRemoved {
                name: backend_chain(id, &old.backends),
            });
        }
    }
    [prepared, switched, removed]
}

impl PortGroup {
    /// Returns the set elements of this group that `other` does not have, each with the name of its set.
    fn elements_not_in(&self, other: &Self, id: FamilyPort) -> Vec<(&'static str, Element)> {
        let (family, (protocol, _)) = id;
        let chain = group_chain(id);
        // A group with backends has its ports in other sets than a group without.
        let uses_same_sets = self.backends.is_empty() == other.backends.is_empty();
        let mut elements = Vec::new();
        for (port, target) in &self.ports {
            let is_in_other = uses_same_sets && other.ports.get(port) == Some(target);
            if is_in_other {
                continue;
            }
            let element = |sets, value| {
                (
                    for_family(family, sets),
                    Element::new(Key::Port(protocol, *port)).with(value),
                )
            };
            if self.backends.is_empty() {
                elements.push(element(REFUSED_PORTS, ElementValue::None));
            } else {
                elements.push(element(SERVICES, ElementValue::Chain(chain.clone())));
                elements.push(element(TARGET_PORTS, ElementValue::Port(*target)));
            }
        }
        elements
    }
}

/// Selects the name for an IP family.
pub(super) fn for_family(family: IpFamily, [of_ipv4, of_ipv6]: [&'static str; 2]) -> &'static str {
    match family {
        IpFamily::V4 => of_ipv4,
        IpFamily::V6 => of_ipv6,
    }
}

/// Returns the name of a group's chain. It has at most 19 characters, which `ELEMENTS_PER_MESSAGE` relies on to keep a
/// netlink message within its size limit.
fn group_chain((family, (protocol, port)): FamilyPort) -> String {
    format!(
        "{}_{}_{port}",
        for_family(family, ["service", "service6"]),
        protocol_name(protocol)
    )
}

/// Returns the name of the chain that holds a group's backends, which contains their hash. If the old and new backends
/// of a group have the same hash, the kernel rejects the update and the table is rebuilt.
fn backend_chain(id: FamilyPort, backends: &[IpAddr]) -> String {
    let text: String = backends.iter().map(|address| format!("{address} ")).collect();
    format!("{}_to_{:08x}", group_chain(id), stable_hash(text.as_bytes()) as u32)
}
