//! Evaluates the host firewall's input rules that deny specific ports.
//!
//! Published ports are DNATed before the input hook, so such rules never see their packets. This module works out what
//! the rules would decide, so that Shoal's table and eBPF programs can enforce the same. Chain policies and rules
//! without a port match do not affect published ports.
//!
//! Rules are evaluated in order, for a client's first packet. The supported matches are family, protocol, port, source,
//! destination and interface. A rule with any other match (a rate limit, for example) neither accepts nor denies.
//! `netlink` reads the rules from the kernel.
//!
//! The evaluation has two stages. First, each input chain is reduced to a list of *decisions* for the port, of which
//! the first match wins. Then the lists are merged into one list of *verdicts*, ordered from the most specific to the
//! most general.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;

use shoal_proto::model::{Cidr, PortProtocol};

use super::{FamilyPort, IpFamily};

/// A rule of the host firewall.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct FoundRule {
    pub(crate) conditions: Conditions,
    pub(crate) verdict: FoundVerdict,
}

impl FoundRule {
    /// Returns whether the rule denies unconditionally, like a drop policy.
    pub(crate) fn denies_all(&self) -> bool {
        let unconditional = Conditions {
            family: self.conditions.family,
            ..Conditions::default()
        };
        self.verdict == FoundVerdict::Deny && self.conditions == unconditional
    }
}

/// The match conditions of a rule. `None` matches everything.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Conditions {
    pub(crate) family: Option<IpFamily>,
    pub(crate) protocols: Option<Vec<PortProtocol>>,
    pub(crate) ports: Option<Vec<RangeInclusive<u16>>>,
    pub(crate) path: PathMatch,
    /// The rule matches a set of interfaces. A deny rule is then applied to all interfaces, and an accept rule to none.
    pub(crate) interface_set: bool,
    /// The rule has a match that is not supported.
    pub(crate) unsupported: bool,
    /// The rule can never match a client's first packet.
    pub(crate) never: bool,
}

/// Matches on source, destination and input interface. Empty fields match everything.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PathMatch {
    pub(crate) sources: Option<Vec<Cidr>>,
    /// Excluded sources.
    pub(crate) not_sources: Vec<Cidr>,
    pub(crate) destination: Option<Cidr>,
    pub(crate) link: Option<String>,
    /// Excluded interfaces.
    pub(crate) not_links: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum FoundVerdict {
    /// Evaluation continues with the next rule.
    #[default]
    None,
    Accept,
    Deny,
    Jump(String),
    Goto(String),
    Return,
}

/// The rules of one table by chain, and its input base chains.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct FoundTable {
    pub(crate) chains: BTreeMap<String, Vec<FoundRule>>,
    /// The base chains of the input hook, in evaluation order.
    pub(crate) input: Vec<String>,
    /// One of those chains has the policy to drop. A legacy table has a last rule instead.
    pub(crate) drops_by_policy: bool,
    /// The table sees no IPv4 packets.
    pub(crate) is_ipv6: bool,
}

/// The decision on a port for the packets that match `path`.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Decision {
    path: PathMatch,
    denied: bool,
}

/// The verdict for packets to a port from one source subnet. If `link` or `destination` is `None`, it applies to all
/// that no other verdict names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PortVerdict {
    pub(crate) link: Option<String>,
    pub(crate) destination: Option<Cidr>,
    pub(crate) source: Cidr,
    pub(crate) denied: bool,
}

/// The kernel's maximum jump depth (`NFT_JUMP_STACK_SIZE`).
const DEPTH_MAX: usize = 16;

/// Returns the verdicts for a port in evaluation order: specific interfaces and destinations first, and longer prefixes
/// before shorter ones. Empty if nothing denies the port.
pub(crate) fn verdicts(tables: &[FoundTable], port_key: FamilyPort) -> Vec<PortVerdict> {
    let lists: Vec<Vec<Decision>> = tables
        .iter()
        .flat_map(|table| chain_decisions(table, port_key))
        .collect();
    let paths = || lists.iter().flatten().map(|decision| &decision.path);
    let links: BTreeSet<&str> = paths()
        .flat_map(|path| path.link.iter().chain(&path.not_links))
        .map(String::as_str)
        .collect();
    let mut destinations: Vec<Cidr> = paths().filter_map(|path| path.destination).collect();
    sort_by_prefix_length(&mut destinations);
    let (family, _) = port_key;
    let mut verdicts = Vec::new();
    // Evaluate each interface and destination that some rule names, and then `None` for all others.
    for link in links.into_iter().map(Some).chain([None]) {
        for destination in destinations.iter().copied().map(Some).chain([None]) {
            verdicts.extend(by_longest_prefix(&lists, Arrival { link, destination }, family));
        }
    }
    verdicts
}

/// Sorts by descending prefix length and removes duplicates.
fn sort_by_prefix_length(subnets: &mut Vec<Cidr>) {
    subnets.sort_by_key(|subnet| (std::cmp::Reverse(subnet.prefix), subnet.address));
    subnets.dedup();
}

/// Returns each base chain's ordered decisions for a port. Within a chain the first match wins, but a packet that one
/// chain accepts may still be denied by another. Chains that deny nothing are omitted.
fn chain_decisions(table: &FoundTable, port_key: FamilyPort) -> Vec<Vec<Decision>> {
    let mut by_chain = Vec::new();
    for base in &table.input {
        let mut decisions = Vec::new();
        walk_chain(table, base, &Conditions::default(), port_key, DEPTH_MAX, &mut decisions);
        if decisions.iter().any(|decision| decision.denied) {
            by_chain.push(decisions);
        }
    }
    by_chain
}

/// Walks a chain and appends to `decisions`. Returns true if every packet to the port has been decided.
/// `inherited` has the conditions of the jumps that led to the chain. `depth_left` limits further jumps.
fn walk_chain(
    table: &FoundTable,
    chain: &str,
    inherited: &Conditions,
    port_key: FamilyPort,
    depth_left: usize,
    decisions: &mut Vec<Decision>,
) -> bool {
    let Some(depth_left) = depth_left.checked_sub(1) else {
        return false;
    };
    let Some(rules) = table.chains.get(chain) else {
        return false;
    };
    for rule in rules {
        let Some(conditions) = inherited.and(&rule.conditions, port_key) else {
            continue;
        };
        let has_port = conditions.ports.is_some();
        let unconditional =
            conditions.path == PathMatch::default() && !conditions.interface_set && !conditions.unsupported;
        match &rule.verdict {
            FoundVerdict::None => {}
            // Rules that cannot be mirrored, or that name no port, decide nothing.
            FoundVerdict::Accept | FoundVerdict::Deny if conditions.unsupported || !has_port => {}
            // It is unknown which interfaces the rule accepts, so assume none.
            FoundVerdict::Accept if conditions.interface_set => {}
            FoundVerdict::Accept | FoundVerdict::Deny => {
                decisions.push(Decision {
                    path: conditions.path.clone(),
                    denied: rule.verdict == FoundVerdict::Deny,
                });
                if unconditional {
                    return true;
                }
            }
            FoundVerdict::Jump(target) => {
                let decided = walk_chain(table, target, &conditions, port_key, depth_left, decisions);
                if decided && unconditional {
                    return true;
                }
            }
            FoundVerdict::Goto(target) => {
                let decided = walk_chain(table, target, &conditions, port_key, depth_left, decisions);
                if unconditional {
                    return decided;
                }
            }
            FoundVerdict::Return if unconditional => return false,
            FoundVerdict::Return => {}
        }
    }
    false
}

impl Conditions {
    /// Combines two sets of conditions for packets to one port. Returns `None` if no packet can match both.
    fn and(&self, other: &Conditions, (family, (protocol, port)): FamilyPort) -> Option<Conditions> {
        let family_matches = other.family.is_none_or(|wanted| wanted == family);
        let protocol_matches = other
            .protocols
            .as_ref()
            .is_none_or(|protocols| protocols.contains(&protocol));
        let port_matches = other
            .ports
            .as_ref()
            .is_none_or(|ports| ports.iter().any(|range| range.contains(&port)));
        if other.never || !family_matches || !protocol_matches || !port_matches {
            return None;
        }
        Some(Conditions {
            // The family and protocol have been checked above. The ports are kept to show that some rule named the
            // port.
            family: None,
            protocols: None,
            ports: other.ports.clone().or_else(|| self.ports.clone()),
            path: self.path.and(&other.path)?,
            interface_set: self.interface_set || other.interface_set,
            unsupported: self.unsupported || other.unsupported,
            never: false,
        })
    }

    /// Returns the ports that the rule denies with unsupported conditions. Those ports stay open if they are published.
    pub(crate) fn unsupported_denied_ports(&self, verdict: &FoundVerdict) -> Option<&[RangeInclusive<u16>]> {
        if self.unsupported && *verdict == FoundVerdict::Deny {
            self.ports.as_deref()
        } else {
            None
        }
    }
}

impl PathMatch {
    /// Returns the intersection, or `None` if no packet can match both.
    fn and(&self, other: &PathMatch) -> Option<PathMatch> {
        let sources = match (&self.sources, &other.sources) {
            (Some(these), Some(those)) => {
                let mut shared = Vec::new();
                for source in these {
                    shared.extend(those.iter().filter_map(|other| narrower(*source, *other)));
                }
                if shared.is_empty() {
                    return None;
                }
                Some(shared)
            }
            (these, those) => these.clone().or_else(|| those.clone()),
        };
        let destination = match (self.destination, other.destination) {
            (Some(one), Some(other)) => Some(narrower(one, other)?),
            (one, other) => one.or(other),
        };
        let link = match (&self.link, &other.link) {
            (Some(one), Some(other)) if one != other => return None,
            (one, other) => one.clone().or_else(|| other.clone()),
        };
        let not_sources = [&self.not_sources[..], &other.not_sources].concat();
        let not_links = [&self.not_links[..], &other.not_links].concat();
        Some(PathMatch {
            sources,
            not_sources,
            destination,
            link,
            not_links,
        })
    }

    /// Returns whether the interface and destination match, regardless of the source.
    fn matches_arrival(&self, arrival: Arrival<'_>) -> bool {
        let covers_destination = |wanted: &Cidr| arrival.destination.is_some_and(|known| is_within(&known, wanted));
        let link_matches = self.link.as_deref().is_none_or(|wanted| arrival.link == Some(wanted));
        let is_link_excluded = self
            .not_links
            .iter()
            .any(|excluded| arrival.link == Some(excluded.as_str()));
        link_matches && !is_link_excluded && self.destination.as_ref().is_none_or(covers_destination)
    }

    /// Returns whether the sources in `subnet` match. Smaller subnets within it are not considered, because they get
    /// verdicts of their own.
    fn matches_source(&self, subnet: &Cidr) -> bool {
        let covers_subnet = |sources: &[Cidr]| sources.iter().any(|wider| is_within(subnet, wider));
        let is_included = self.sources.as_deref().is_none_or(covers_subnet);
        is_included && !covers_subnet(&self.not_sources)
    }
}

/// A class of incoming packets, by interface and destination. `None` stands for any value that no rule names.
#[derive(Debug, Clone, Copy, Default)]
struct Arrival<'a> {
    link: Option<&'a str>,
    destination: Option<Cidr>,
}

fn is_within(subnet: &Cidr, wider: &Cidr) -> bool {
    wider.prefix <= subnet.prefix && wider.contains(subnet.address)
}

/// Returns the subnet that is contained in the other, or `None` if they are disjoint.
fn narrower(one: Cidr, other: Cidr) -> Option<Cidr> {
    if is_within(&one, &other) {
        Some(one)
    } else if is_within(&other, &one) {
        Some(other)
    } else {
        None
    }
}

/// Converts the first-match lists into a longest-prefix-match list for one class of packets. A subnet is denied if the
/// first matching decision in any list denies it.
fn by_longest_prefix(lists: &[Vec<Decision>], arrival: Arrival<'_>, family: IpFamily) -> Vec<PortVerdict> {
    let any_source = match family {
        IpFamily::V4 => Cidr {
            address: IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            prefix: 0,
        },
        IpFamily::V6 => Cidr {
            address: IpAddr::V6(Ipv6Addr::UNSPECIFIED),
            prefix: 0,
        },
    };
    let matching: Vec<Vec<&Decision>> = lists
        .iter()
        .map(|list| {
            list.iter()
                .filter(|decision| decision.path.matches_arrival(arrival))
                .collect()
        })
        .collect();
    // The verdict can change only at the edge of a subnet that some decision names.
    let mut subnets: Vec<Cidr> = Vec::new();
    for decision in matching.iter().flatten() {
        match &decision.path.sources {
            Some(sources) => subnets.extend_from_slice(sources),
            None => subnets.push(any_source),
        }
        subnets.extend_from_slice(&decision.path.not_sources);
    }
    // A specific interface or destination needs its own catch-all entry, so that it does not fall through to the
    // general verdicts.
    if arrival.link.is_some() || arrival.destination.is_some() {
        subnets.push(any_source);
    }
    sort_by_prefix_length(&mut subnets);
    let mut verdicts = Vec::new();
    for source in subnets {
        verdicts.push(PortVerdict {
            link: arrival.link.map(str::to_owned),
            destination: arrival.destination,
            source,
            denied: matching.iter().any(|list| first_match_denies(list, &source)),
        });
    }
    verdicts
}

/// Returns whether the first of a chain's decisions that matches `source` denies it.
fn first_match_denies(decisions: &[&Decision], source: &Cidr) -> bool {
    let first_match = decisions.iter().find(|decision| decision.path.matches_source(source));
    first_match.is_some_and(|decision| decision.denied)
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEB: FamilyPort = (IpFamily::V4, (PortProtocol::Tcp, 8080));

    fn rule(conditions: Conditions, verdict: FoundVerdict) -> FoundRule {
        FoundRule { conditions, verdict }
    }

    fn port(port: u16) -> Conditions {
        Conditions {
            protocols: Some(vec![PortProtocol::Tcp]),
            #[expect(clippy::single_range_in_vec_init, reason = "the ports are a list of ranges")]
            ports: Some(vec![port..=port]),
            ..Conditions::default()
        }
    }

    fn from(conditions: Conditions, source: &str) -> Conditions {
        let sources = Some(vec![source.parse().unwrap()]);
        Conditions {
            path: PathMatch {
                sources,
                ..PathMatch::default()
            },
            ..conditions
        }
    }

    fn via(link: &str) -> PathMatch {
        PathMatch {
            link: Some(link.to_owned()),
            ..PathMatch::default()
        }
    }

    fn table(input: Vec<FoundRule>, user: Vec<FoundRule>) -> FoundTable {
        let chains = [("input".to_owned(), input), ("user".to_owned(), user)].into();
        FoundTable {
            chains,
            input: vec!["input".to_owned()],
            ..FoundTable::default()
        }
    }

    fn decisions(table: &FoundTable) -> Vec<String> {
        let of_sender = |decision: &Decision| {
            let source = decision
                .path
                .sources
                .as_ref()
                .map_or("all".to_owned(), |sources| sources[0].to_string());
            let link = decision
                .path
                .link
                .as_ref()
                .map_or(String::new(), |link| format!(" by {link}"));
            format!(
                "{source}{link} {}",
                if decision.denied { "refused" } else { "accepted" }
            )
        };
        chain_decisions(table, WEB).iter().flatten().map(of_sender).collect()
    }

    #[test]
    fn port_rules_apply_in_order() {
        let jump = || rule(Conditions::default(), FoundVerdict::Jump("user".to_owned()));
        let state = rule(
            Conditions {
                unsupported: true,
                ..Conditions::default()
            },
            FoundVerdict::Accept,
        );
        let denied = rule(port(8080), FoundVerdict::Deny);
        let allow_subnet = rule(from(port(8080), "10.0.0.0/8"), FoundVerdict::Accept);
        assert_eq!(
            decisions(&table(vec![state.clone(), jump()], vec![denied.clone()])),
            ["all refused"]
        );
        let with_allow = table(vec![state.clone(), jump()], vec![allow_subnet.clone(), denied.clone()]);
        assert_eq!(decisions(&with_allow), ["10.0.0.0/8 accepted", "all refused"]);
        // An earlier accept wins. Accepting a port for some sources does not deny it to the rest.
        let accepted = rule(port(8080), FoundVerdict::Accept);
        assert_eq!(
            decisions(&table(vec![accepted, denied.clone()], vec![])),
            [] as [&str; 0]
        );
        assert_eq!(decisions(&table(vec![allow_subnet.clone()], vec![])), [] as [&str; 0]);
        // Rules for another port, for another family, for all ports, and with a rate limit.
        let others = [
            rule(port(22), FoundVerdict::Deny),
            rule(
                Conditions {
                    never: true,
                    ..port(8080)
                },
                FoundVerdict::Deny,
            ),
            rule(Conditions::default(), FoundVerdict::Deny),
            rule(
                Conditions {
                    unsupported: true,
                    ..port(8080)
                },
                FoundVerdict::Deny,
            ),
        ];
        assert_eq!(decisions(&table(others.to_vec(), vec![])), [] as [&str; 0]);
        // The calling rule matches the port, and the called rule matches the source.
        let called = rule(from(Conditions::default(), "192.0.2.0/24"), FoundVerdict::Deny);
        let calls = rule(
            Conditions {
                path: via("eth0"),
                ..port(8080)
            },
            FoundVerdict::Goto("user".to_owned()),
        );
        assert_eq!(
            decisions(&table(vec![calls], vec![called])),
            ["192.0.2.0/24 by eth0 refused"]
        );
        let returned = rule(port(8080), FoundVerdict::Return);
        assert_eq!(decisions(&table(vec![jump()], vec![returned, denied])), [] as [&str; 0]);
    }

    #[test]
    fn mutually_recursive_chains_terminate() {
        let endless = rule(port(8080), FoundVerdict::Jump("user".to_owned()));
        let back = rule(Conditions::default(), FoundVerdict::Jump("input".to_owned()));
        assert_eq!(decisions(&table(vec![endless], vec![back])), [] as [&str; 0]);
    }

    #[test]
    fn longest_prefix_agrees_with_first_match() {
        let decision = |source: Option<&str>, link: Option<&str>, denied| {
            let sources = source.map(|source| vec![source.parse().unwrap()]);
            Decision {
                path: PathMatch {
                    sources,
                    link: link.map(str::to_owned),
                    ..PathMatch::default()
                },
                denied,
            }
        };
        let list = [
            decision(Some("10.1.0.0/16"), None, false),
            decision(Some("10.0.0.0/8"), None, true),
            // Never reached: an earlier rule denies these sources.
            decision(Some("10.2.0.0/16"), None, false),
            decision(None, Some("eth1"), true),
        ];
        let describe = |link| {
            let decided = by_longest_prefix(
                &[list.to_vec()],
                Arrival {
                    link,
                    ..Arrival::default()
                },
                IpFamily::V4,
            );
            decided
                .iter()
                .map(|verdict| format!("{} {}", verdict.source, verdict.denied))
                .collect::<Vec<_>>()
        };
        assert_eq!(
            describe(None),
            ["10.1.0.0/16 false", "10.2.0.0/16 true", "10.0.0.0/8 true"]
        );
        let by_link = [
            "10.1.0.0/16 false",
            "10.2.0.0/16 true",
            "10.0.0.0/8 true",
            "0.0.0.0/0 true",
        ];
        assert_eq!(describe(Some("eth1")), by_link);
        // A second chain denies what the first accepts.
        let other = vec![decision(Some("10.1.2.0/24"), None, true)];
        let both = by_longest_prefix(&[list[..2].to_vec(), other], Arrival::default(), IpFamily::V4);
        let both: Vec<String> = both
            .iter()
            .map(|verdict| format!("{} {}", verdict.source, verdict.denied))
            .collect();
        assert_eq!(both, ["10.1.2.0/24 true", "10.1.0.0/16 false", "10.0.0.0/8 true"]);
    }

    #[test]
    fn excluded_sources_and_interfaces_are_not_denied() {
        let decided = |conditions: Conditions, port_key: FamilyPort| {
            let found = table(vec![rule(conditions, FoundVerdict::Deny)], vec![]);
            let describe = |verdict: &PortVerdict| {
                let link = verdict
                    .link
                    .as_ref()
                    .map_or(String::new(), |link| format!("by {link} "));
                let own = verdict.destination.map_or(String::new(), |own| format!("to {own} "));
                format!("{link}{own}{} {}", verdict.source, verdict.denied)
            };
            verdicts(&[found], port_key).iter().map(describe).collect::<Vec<_>>()
        };
        let with = |path: PathMatch| Conditions { path, ..port(8080) };
        let near = "10.0.0.0/8".parse().unwrap();
        let others = with(PathMatch {
            not_sources: vec![near],
            ..PathMatch::default()
        });
        assert_eq!(decided(others, WEB), ["10.0.0.0/8 false", "0.0.0.0/0 true"]);
        let other_links = with(PathMatch {
            not_links: vec!["eth1".to_owned()],
            ..PathMatch::default()
        });
        assert_eq!(decided(other_links, WEB), ["by eth1 0.0.0.0/0 false", "0.0.0.0/0 true"]);
        let one_address = with(PathMatch {
            destination: Some("192.0.2.1/32".parse().unwrap()),
            ..PathMatch::default()
        });
        assert_eq!(decided(one_address, WEB), ["to 192.0.2.1/32 0.0.0.0/0 true"]);
        let some = with(PathMatch {
            sources: Some(vec![near, "192.0.2.0/24".parse().unwrap()]),
            ..PathMatch::default()
        });
        assert_eq!(decided(some, WEB), ["192.0.2.0/24 true", "10.0.0.0/8 true"]);
        let of_ipv6 = Conditions {
            family: Some(IpFamily::V6),
            ..port(8080)
        };
        assert_eq!(decided(of_ipv6.clone(), WEB), [] as [&str; 0]);
        assert_eq!(decided(of_ipv6, (IpFamily::V6, WEB.1)), ["::/0 true"]);
    }
}
