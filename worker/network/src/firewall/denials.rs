//! What the host's own filters say of ports: rules of the input hook that name a port and refuse it.
//!
//! A published port is translated before the input hook, so that a rule against it would never see its packets: it is
//! read here, and said again by the daemon's table and programs. A policy, and rules that name no port, say nothing of a
//! published one. Rules are taken in their order, for the first packet of a client, and each as far as it is understood: by
//! family, protocol, port, sender, own address and link. One that asks for more lets nothing pass and refuses nothing (it
//! limits a rate, say). Leaves reading to `netlink`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;

use shoal_proto::model::{Cidr, PortProtocol};

use super::{Front, IpFamily};

/// A rule of somebody's.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct FoundRule {
    pub(crate) asks: Asks,
    pub(crate) verdict: FoundVerdict,
}

impl FoundRule {
    /// Whether it refuses all that comes to it, as a policy may.
    pub(crate) fn refuses_all(&self) -> bool {
        self.verdict == FoundVerdict::Refuse && self.asks == Asks { family: self.asks.family, ..Asks::default() }
    }
}

/// What a rule asks of a packet; `None`: nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Asks {
    pub(crate) family: Option<IpFamily>,
    pub(crate) protocols: Option<Vec<PortProtocol>>,
    pub(crate) ports: Option<Vec<RangeInclusive<u16>>>,
    pub(crate) way: Way,
    /// It came by one of several links: that is taken for all of them where it refuses, and for none where it accepts.
    pub(crate) some_links: bool,
    /// Something else.
    pub(crate) more: bool,
    /// Something that no client's first packet is.
    pub(crate) never: bool,
}

/// From whom, to which address and by which link packets come; empty: any.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Way {
    pub(crate) sources: Option<Vec<Cidr>>,
    /// Senders that are left out.
    pub(crate) not_sources: Vec<Cidr>,
    pub(crate) destination: Option<Cidr>,
    pub(crate) link: Option<String>,
    /// Links that are left out.
    pub(crate) not_links: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum FoundVerdict {
    /// The next rule decides.
    #[default]
    None,
    Accept,
    Refuse,
    Jump(String),
    Goto(String),
    Return,
}

/// The rules of one table, by chain, and where the input hook begins.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct FoundTable {
    pub(crate) chains: BTreeMap<String, Vec<FoundRule>>,
    /// Base chains of the input hook, in their order.
    pub(crate) input: Vec<String>,
}

/// What is said of a port, for packets that come in a way.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Ruling {
    way: Way,
    refused: bool,
}

/// What decides on packets to a port: of one link and one own address, or of all that no other verdict names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PortVerdict {
    pub(crate) link: Option<String>,
    pub(crate) destination: Option<Cidr>,
    /// Of whom.
    pub(crate) source: Cidr,
    pub(crate) refused: bool,
}

/// Calls within calls: the kernel takes no more (NFT_JUMP_STACK_SIZE).
const DEPTH_MAX: usize = 16;

/// What decides on the packets of a port, in the order in which they are asked: links and own addresses that are named
/// before all others, long prefixes before short ones. None where nothing refuses.
pub(crate) fn verdicts(tables: &[FoundTable], front: Front) -> Vec<PortVerdict> {
    let lists: Vec<Vec<Ruling>> = tables.iter().flat_map(|table| rulings(table, front)).collect();
    let ways = || lists.iter().flatten().map(|ruling| &ruling.way);
    let links: BTreeSet<&str> =
        ways().flat_map(|way| way.link.iter().chain(&way.not_links)).map(String::as_str).collect();
    let mut destinations: Vec<Cidr> = ways().filter_map(|way| way.destination).collect();
    by_length(&mut destinations);
    let destinations = || destinations.iter().copied().map(Some).chain([None]);
    let links = links.into_iter().map(Some).chain([None]);
    let arrivals = links.flat_map(|link| destinations().map(move |destination| Arrival { link, destination }));
    arrivals.flat_map(|arrival| by_longest_prefix(&lists, arrival, front.0)).collect()
}

/// Long prefixes first, each once.
fn by_length(subnets: &mut Vec<Cidr>) {
    subnets.sort_by_key(|subnet| (std::cmp::Reverse(subnet.prefix), subnet.address));
    subnets.dedup();
}

/// What a table's base chains say of a port, each in its order: the first that fits a packet decides, and what one
/// accepts another may refuse. Chains that refuse nothing are left out.
fn rulings(table: &FoundTable, front: Front) -> Vec<Vec<Ruling>> {
    let of_chain = |base: &String| {
        let mut found = Vec::new();
        judge(table, (base, &Asks::default()), front, DEPTH_MAX, &mut found);
        found
    };
    table.input.iter().map(of_chain).filter(|found| found.iter().any(|ruling| ruling.refused)).collect()
}

/// Walks a chain; true when something decided on every packet to the port.
fn judge(
    table: &FoundTable,
    (chain, so_far): (&str, &Asks),
    front: Front,
    depth: usize,
    found: &mut Vec<Ruling>,
) -> bool {
    let Some(depth) = depth.checked_sub(1) else { return false };
    for rule in table.chains.get(chain).into_iter().flatten() {
        let Some(asks) = so_far.and(&rule.asks, front) else { continue };
        let named = asks.ports.is_some();
        let whole = asks.way == Way::default() && !asks.some_links && !asks.more;
        let ruling = |refused| Ruling { way: asks.way.clone(), refused };
        match &rule.verdict {
            FoundVerdict::None => {}
            FoundVerdict::Accept | FoundVerdict::Refuse if asks.more || !named => {}
            FoundVerdict::Accept if asks.some_links => {}
            FoundVerdict::Accept => {
                found.push(ruling(false));
                if whole {
                    return true;
                }
            }
            FoundVerdict::Refuse => {
                found.push(ruling(true));
                if whole {
                    return true;
                }
            }
            FoundVerdict::Jump(other) => {
                if judge(table, (other, &asks), front, depth, found) && whole {
                    return true;
                }
            }
            FoundVerdict::Goto(other) => {
                let decided = judge(table, (other, &asks), front, depth, found);
                if whole {
                    return decided;
                }
            }
            FoundVerdict::Return if whole => return false,
            FoundVerdict::Return => {}
        }
    }
    false
}

impl Asks {
    /// What is asked of a packet to a port by this and by that too; none where no packet is both.
    fn and(&self, other: &Asks, (family, (protocol, port)): Front) -> Option<Asks> {
        let is_another = other.family.is_some_and(|other| other != family)
            || other.protocols.as_ref().is_some_and(|protocols| !protocols.contains(&protocol))
            || other.ports.as_ref().is_some_and(|ports| !ports.iter().any(|range| range.contains(&port)));
        if other.never || is_another {
            return None;
        }
        Some(Asks {
            family: None,
            protocols: None,
            ports: other.ports.clone().or_else(|| self.ports.clone()),
            way: self.way.and(&other.way)?,
            some_links: self.some_links || other.some_links,
            more: self.more || other.more,
            never: false,
        })
    }

    /// Ports that are refused under conditions which are not understood, so that published ones stay open.
    pub(crate) fn unkept(&self, verdict: &FoundVerdict) -> Option<&[RangeInclusive<u16>]> {
        self.ports.as_deref().filter(|_| self.more && *verdict == FoundVerdict::Refuse)
    }
}

impl Way {
    /// Packets that come both ways; none where no packet does.
    fn and(&self, other: &Way) -> Option<Way> {
        let sources = match (&self.sources, &other.sources) {
            (Some(these), Some(those)) => {
                let pairs = these.iter().flat_map(|one| those.iter().map(move |other| (*one, *other)));
                let shared: Vec<Cidr> = pairs.filter_map(|(one, other)| narrower(one, other)).collect();
                (!shared.is_empty()).then_some(Some(shared))?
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
        Some(Way { sources, not_sources, destination, link, not_links })
    }

    /// Whether packets that arrive so come this way, whoever sends them.
    fn is_by(&self, arrival: Arrival<'_>) -> bool {
        let holds = |wanted: &Cidr| arrival.destination.is_some_and(|known| is_within(&known, wanted));
        self.link.as_deref().is_none_or(|wanted| arrival.link == Some(wanted))
            && !self.not_links.iter().any(|other| arrival.link == Some(other.as_str()))
            && self.destination.as_ref().is_none_or(holds)
    }

    /// Whether it is that of all senders of a subnet, but for those that a longer prefix is asked about.
    fn is_of(&self, subnet: &Cidr) -> bool {
        self.sources.as_ref().is_none_or(|sources| sources.iter().any(|wider| is_within(subnet, wider)))
            && !self.not_sources.iter().any(|other| is_within(subnet, other))
    }
}

/// How packets arrive: by a link that some rule names, or by another; to an address of the host that some rule names, or
/// to another.
#[derive(Debug, Clone, Copy, Default)]
struct Arrival<'a> {
    link: Option<&'a str>,
    destination: Option<Cidr>,
}

fn is_within(one: &Cidr, wider: &Cidr) -> bool {
    wider.prefix <= one.prefix && wider.contains(one.address)
}

/// The one of two subnets that lies in the other.
fn narrower(one: Cidr, other: Cidr) -> Option<Cidr> {
    if is_within(&one, &other) { Some(one) } else { is_within(&other, &one).then_some(other) }
}

/// What decides on packets that arrive so: the longest subnet that fits a sender has the word that each list's first
/// fitting ruling would have, and one refusal is enough.
fn by_longest_prefix(lists: &[Vec<Ruling>], arrival: Arrival<'_>, family: IpFamily) -> Vec<PortVerdict> {
    let everyone = match family {
        IpFamily::V4 => Cidr { address: IpAddr::V4(Ipv4Addr::UNSPECIFIED), prefix: 0 },
        IpFamily::V6 => Cidr { address: IpAddr::V6(Ipv6Addr::UNSPECIFIED), prefix: 0 },
    };
    let concerned: Vec<Vec<&Ruling>> =
        lists.iter().map(|list| list.iter().filter(|ruling| ruling.way.is_by(arrival)).collect()).collect();
    let decides = |subnet: &Cidr| {
        let refuses =
            |list: &Vec<&Ruling>| list.iter().find(|one| one.way.is_of(subnet)).is_some_and(|one| one.refused);
        concerned.iter().any(refuses)
    };
    let named = |way: &Way| {
        let sources = way.sources.clone().unwrap_or_else(|| vec![everyone]);
        sources.into_iter().chain(way.not_sources.clone())
    };
    let mut subnets: Vec<Cidr> = concerned.iter().flatten().flat_map(|ruling| named(&ruling.way)).collect();
    // Who is named has all that is said of him here: what is said of others comes later.
    subnets.extend((arrival.link.is_some() || arrival.destination.is_some()).then_some(everyone));
    by_length(&mut subnets);
    let Arrival { link, destination } = arrival;
    let verdict = |source: Cidr| {
        let link = link.map(str::to_owned);
        PortVerdict { link, destination, source, refused: decides(&source) }
    };
    subnets.into_iter().map(verdict).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEB: Front = (IpFamily::V4, (PortProtocol::Tcp, 8080));

    fn rule(asks: Asks, verdict: FoundVerdict) -> FoundRule {
        FoundRule { asks, verdict }
    }

    fn port(port: u16) -> Asks {
        Asks { protocols: Some(vec![PortProtocol::Tcp]), ports: Some(vec![port..=port]), ..Asks::default() }
    }

    fn from(asks: Asks, source: &str) -> Asks {
        let sources = Some(vec![source.parse().unwrap()]);
        Asks { way: Way { sources, ..Way::default() }, ..asks }
    }

    fn by(link: &str) -> Way {
        Way { link: Some(link.to_owned()), ..Way::default() }
    }

    fn table(input: Vec<FoundRule>, user: Vec<FoundRule>) -> FoundTable {
        let chains = [("input".to_owned(), input), ("user".to_owned(), user)].into();
        FoundTable { chains, input: vec!["input".to_owned()] }
    }

    fn said(table: &FoundTable) -> Vec<String> {
        let of_sender = |ruling: &Ruling| {
            let source = ruling.way.sources.as_ref().map_or("all".to_owned(), |sources| sources[0].to_string());
            let link = ruling.way.link.as_ref().map_or(String::new(), |link| format!(" by {link}"));
            format!("{source}{link} {}", if ruling.refused { "refused" } else { "accepted" })
        };
        rulings(table, WEB).iter().flatten().map(of_sender).collect()
    }

    #[test]
    fn rules_that_name_the_port_decide_in_their_order() {
        let jump = || rule(Asks::default(), FoundVerdict::Jump("user".to_owned()));
        let state = rule(Asks { more: true, ..Asks::default() }, FoundVerdict::Accept);
        let denied = rule(port(8080), FoundVerdict::Refuse);
        let near = rule(from(port(8080), "10.0.0.0/8"), FoundVerdict::Accept);
        assert_eq!(said(&table(vec![state.clone(), jump()], vec![denied.clone()])), ["all refused"]);
        let nearer = table(vec![state.clone(), jump()], vec![near.clone(), denied.clone()]);
        assert_eq!(said(&nearer), ["10.0.0.0/8 accepted", "all refused"]);
        // Accepted first is accepted; a port that is accepted for some and named no more is not refused to others.
        let accepted = rule(port(8080), FoundVerdict::Accept);
        assert_eq!(said(&table(vec![accepted, denied.clone()], vec![])), [] as [&str; 0]);
        assert_eq!(said(&table(vec![near.clone()], vec![])), [] as [&str; 0]);
        // Of another port, of another family, of all ports, with a rate.
        let others = [
            rule(port(22), FoundVerdict::Refuse),
            rule(Asks { never: true, ..port(8080) }, FoundVerdict::Refuse),
            rule(Asks::default(), FoundVerdict::Refuse),
            rule(Asks { more: true, ..port(8080) }, FoundVerdict::Refuse),
        ];
        assert_eq!(said(&table(others.to_vec(), vec![])), [] as [&str; 0]);
        // The port is asked for by the rule that calls, the sender by the one that is called.
        let called = rule(from(Asks::default(), "192.0.2.0/24"), FoundVerdict::Refuse);
        let calls = rule(Asks { way: by("eth0"), ..port(8080) }, FoundVerdict::Goto("user".to_owned()));
        assert_eq!(said(&table(vec![calls], vec![called])), ["192.0.2.0/24 by eth0 refused"]);
        let returned = rule(port(8080), FoundVerdict::Return);
        assert_eq!(said(&table(vec![jump()], vec![returned, denied])), [] as [&str; 0]);
    }

    #[test]
    fn chains_that_call_each_other_end() {
        let endless = rule(port(8080), FoundVerdict::Jump("user".to_owned()));
        let back = rule(Asks::default(), FoundVerdict::Jump("input".to_owned()));
        assert_eq!(said(&table(vec![endless], vec![back])), [] as [&str; 0]);
    }

    #[test]
    fn the_longest_prefix_says_what_the_first_ruling_says() {
        let ruling = |source: Option<&str>, link: Option<&str>, refused| {
            let sources = source.map(|source| vec![source.parse().unwrap()]);
            Ruling { way: Way { sources, link: link.map(str::to_owned), ..Way::default() }, refused }
        };
        let list = [
            ruling(Some("10.1.0.0/16"), None, false),
            ruling(Some("10.0.0.0/8"), None, true),
            // Never reached: its senders are refused before.
            ruling(Some("10.2.0.0/16"), None, false),
            ruling(None, Some("eth1"), true),
        ];
        let shown = |link| {
            let decided = by_longest_prefix(&[list.to_vec()], Arrival { link, ..Arrival::default() }, IpFamily::V4);
            decided.iter().map(|one| format!("{} {}", one.source, one.refused)).collect::<Vec<_>>()
        };
        assert_eq!(shown(None), ["10.1.0.0/16 false", "10.2.0.0/16 true", "10.0.0.0/8 true"]);
        let by_link = ["10.1.0.0/16 false", "10.2.0.0/16 true", "10.0.0.0/8 true", "0.0.0.0/0 true"];
        assert_eq!(shown(Some("eth1")), by_link);
        // Another chain refuses what this one accepts.
        let other = vec![ruling(Some("10.1.2.0/24"), None, true)];
        let both = by_longest_prefix(&[list[..2].to_vec(), other], Arrival::default(), IpFamily::V4);
        let both: Vec<String> = both.iter().map(|one| format!("{} {}", one.source, one.refused)).collect();
        assert_eq!(both, ["10.1.2.0/24 true", "10.1.0.0/16 false", "10.0.0.0/8 true"]);
    }

    #[test]
    fn who_is_left_out_is_not_refused() {
        let decided = |asks: Asks, front: Front| {
            let found = table(vec![rule(asks, FoundVerdict::Refuse)], vec![]);
            let shown = |verdict: &PortVerdict| {
                let link = verdict.link.as_ref().map_or(String::new(), |link| format!("by {link} "));
                let own = verdict.destination.map_or(String::new(), |own| format!("to {own} "));
                format!("{link}{own}{} {}", verdict.source, verdict.refused)
            };
            verdicts(&[found], front).iter().map(shown).collect::<Vec<_>>()
        };
        let with = |way: Way| Asks { way, ..port(8080) };
        let near = "10.0.0.0/8".parse().unwrap();
        let others = with(Way { not_sources: vec![near], ..Way::default() });
        assert_eq!(decided(others, WEB), ["10.0.0.0/8 false", "0.0.0.0/0 true"]);
        let other_links = with(Way { not_links: vec!["eth1".to_owned()], ..Way::default() });
        assert_eq!(decided(other_links, WEB), ["by eth1 0.0.0.0/0 false", "0.0.0.0/0 true"]);
        let one_address = with(Way { destination: Some("192.0.2.1/32".parse().unwrap()), ..Way::default() });
        assert_eq!(decided(one_address, WEB), ["to 192.0.2.1/32 0.0.0.0/0 true"]);
        let some = with(Way { sources: Some(vec![near, "192.0.2.0/24".parse().unwrap()]), ..Way::default() });
        assert_eq!(decided(some, WEB), ["192.0.2.0/24 true", "10.0.0.0/8 true"]);
        let of_ipv6 = Asks { family: Some(IpFamily::V6), ..port(8080) };
        assert_eq!(decided(of_ipv6.clone(), WEB), [] as [&str; 0]);
        assert_eq!(decided(of_ipv6, (IpFamily::V6, WEB.1)), ["::/0 true"]);
    }
}
