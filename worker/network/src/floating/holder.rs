//! Adds, restores, announces and removes floating addresses, and passes connections on during a handover.
//!
//! A *floating address* is an IP address that the swarm keeps on one node, its *holder*. The leader chooses the holder
//! and sends it the *terms*: whether to probe the address first, and whether it expires unless it is renewed.
//!
//! A *refresh* brings the kernel in line with the wanted addresses and announces them. After a change, every tick
//! refreshes for a while (a *burst*), and later only one tick in each period.
//!
//! An address is probed now and then, to find another machine that has it. If its terms say so, it is only added after
//! such a probe has gone unanswered.
//!
//! In a *handover*, an address moves from a host that is still running. The new holder forwards the packets of
//! connections that it does not know to the previous holder, so that those connections can finish.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Instant;

use netlink_sys::protocols::NETLINK_NETFILTER;
use shoal_proto::model::{FloatingRole, HoldTerms};

use super::announcer::{Announcer, Heard};
use super::conflicts::{ConflictCheck, Usage};
use super::failed;
use super::routers::RouterTest;
use crate::firewall::{IpFamily, NextHop, NextHops, floating_rules};
use crate::limits::{
    FLOATING_BURST_TICKS, FLOATING_HANDOVER_TICKS, FLOATING_LIFETIME_SECONDS, FLOATING_PERIOD_TICKS, FLOATING_RENEWAL,
};
use crate::netlink::{Channel, FoundLink, RouteChannel, commit};
use crate::state::StateFiles;
use crate::{NetworkError, Tag, tag_of_link};

/// The addresses that this host should have, and those of them that it should announce.
#[derive(Debug, Default)]
pub(super) struct Wanted {
    pub(super) roles: BTreeMap<IpAddr, FloatingRole>,
    pub(super) announced: BTreeSet<IpAddr>,
}

impl Wanted {
    /// Returns each address that this host is taking over, with its previous holder.
    fn handovers(&self) -> impl Iterator<Item = (IpAddr, IpAddr)> {
        self.roles.iter().filter_map(|(address, role)| match role {
            FloatingRole::Hold { previous, .. } => Some((*address, (*previous)?)),
            FloatingRole::HandOver => None,
        })
    }

    fn terms(&self, address: IpAddr) -> HoldTerms {
        match self.roles.get(&address) {
            Some(FloatingRole::Hold { terms, .. }) => *terms,
            // Another node already holds the address.
            Some(FloatingRole::HandOver) => HoldTerms {
                expires: true,
                ..HoldTerms::NONE
            },
            None => HoldTerms::NONE,
        }
    }

    /// Returns whether no other machine should have the address. During a handover, two nodes have it.
    fn is_exclusive(&self, address: IpAddr) -> bool {
        match self.roles.get(&address) {
            Some(FloatingRole::Hold { previous, terms }) => previous.is_none() || terms.probes_first,
            Some(FloatingRole::HandOver) | None => false,
        }
    }
}

/// What is known about other users of the wanted addresses. An address that is in neither list has no result yet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FloatingProbes {
    /// The addresses that another machine has, each with a description of that machine.
    pub conflicts: BTreeMap<IpAddr, String>,
    pub free: BTreeSet<IpAddr>,
}

#[derive(Debug)]
pub(super) struct Holder {
    exec_root: PathBuf,
    tag: Tag,
    wanted: Wanted,
    /// The ticks since the last change, or the last claim of another host.
    ticks: u64,
    held: BTreeMap<IpAddr, HeldAddress>,
    checks: BTreeMap<IpAddr, ConflictCheck>,
    renewals: BTreeMap<IpAddr, Renewal>,
    /// The wanted addresses that this host has by other means.
    permanent: BTreeSet<IpAddr>,
    /// The next hops in the nftables tables. `None` if unknown, because an earlier daemon may have left tables.
    next_hops: Option<NextHops>,
}

/// The last time that an address was added to its interface.
#[derive(Debug)]
struct Renewal {
    /// Whether it was added with a lifetime.
    expires: bool,
    at: Instant,
}

#[derive(Debug)]
struct HeldAddress {
    link: FoundLink,
    /// `None` unless the interface is Ethernet.
    announcer: Option<Announcer>,
}

impl Holder {
    pub(super) fn new(exec_root: PathBuf) -> Self {
        let tag = Tag::of_path(&exec_root);
        Self {
            exec_root,
            tag,
            wanted: Wanted::default(),
            ticks: 0,
            held: BTreeMap::new(),
            checks: BTreeMap::new(),
            renewals: BTreeMap::new(),
            permanent: BTreeSet::new(),
            next_hops: None,
        }
    }

    pub(super) fn want(&mut self, wanted: Wanted) {
        self.held.retain(|address, _| wanted.roles.contains_key(address));
        self.renewals.retain(|address, _| wanted.roles.contains_key(address));
        self.checks.retain(|address, _| wanted.is_exclusive(*address));
        self.wanted = wanted;
        self.ticks = 0;
    }

    pub(super) fn wants_nothing(&self) -> bool {
        self.wanted.roles.is_empty()
    }

    pub(super) fn probes(&self) -> FloatingProbes {
        let conflicts = self.conflicts();
        let mut free = BTreeSet::new();
        for address in self.wanted.roles.keys() {
            let is_free = match self.checks.get(address) {
                Some(check) => check.usage == Usage::Free,
                // Its interface cannot be probed, or it is in a handover.
                None => self.held.contains_key(address),
            };
            if is_free && !conflicts.contains_key(address) {
                free.insert(*address);
            }
        }
        FloatingProbes { conflicts, free }
    }

    /// Describes, by address, who else has it.
    fn conflicts(&self) -> BTreeMap<IpAddr, String> {
        let mut conflicts = BTreeMap::new();
        for (address, check) in &self.checks {
            if let Usage::Taken(mac) = check.usage {
                conflicts.insert(*address, format!("the machine with the MAC address {mac}"));
            }
        }
        for address in &self.permanent {
            conflicts.insert(*address, "its own host, as a permanent address".to_owned());
        }
        conflicts
    }

    /// Advances the probes. An address that turns out to be free is taken by a refresh in the same tick.
    fn probe(&mut self) {
        for (address, check) in &mut self.checks {
            if let Err(error) = check.tick() {
                tracing::debug!(%address, %error, "failed to probe a floating address");
            }
            let can_be_taken = check.usage == Usage::Free && !self.held.contains_key(address);
            if can_be_taken && self.ticks >= FLOATING_BURST_TICKS {
                // The last burst is over, so start another.
                self.ticks = 0;
            }
        }
    }

    /// Listens for other hosts. Returns the outcome of a refresh if one was due.
    pub(super) fn tick(&mut self, on_rival_announcement: &dyn Fn(IpAddr)) -> Option<Result<(), NetworkError>> {
        self.probe();
        // During a handover the burst is longer. The previous holder still answers ARP and neighbour requests, so this
        // host must keep announcing to override those answers.
        let burst_ticks = if self.wanted.handovers().next().is_some() {
            FLOATING_HANDOVER_TICKS
        } else {
            FLOATING_BURST_TICKS
        };
        let is_due = self.ticks < burst_ticks || self.ticks.is_multiple_of(FLOATING_PERIOD_TICKS);
        let outcome = if is_due { Some(self.refresh()) } else { None };
        self.ticks += 1;
        for (address, held) in &self.held {
            let claim = held.announcer.as_ref().map_or(Heard::Nothing, Announcer::listen);
            if claim == Heard::Announcement {
                on_rival_announcement(*address);
            }
            if claim != Heard::Nothing {
                // Start another burst, to override the claim of the other host.
                self.ticks = 1;
            }
        }
        outcome
    }

    /// Brings the kernel in line and announces once. A failure for one address does not affect the others.
    pub(super) fn refresh(&mut self) -> Result<(), NetworkError> {
        let mut routes = RouteChannel::open_without_retiring().map_err(failed("open a netlink socket"))?;
        if let Err(error) = self.update_rules(&mut routes) {
            tracing::warn!(%error, "failed to set the rules for connections to a floating address that began on another host; a handover needs NFT_DUP_IPV4 and NFT_DUP_IPV6");
        }
        let found = routes.owned_addresses().map_err(failed("list addresses"))?;
        let permanent = found.iter().filter(|owned| !owned.is_floating());
        self.permanent = permanent
            .map(|owned| owned.address)
            .filter(|address| self.wanted.roles.contains_key(address))
            .collect();
        let mut outcome = Ok(());
        for owned in &found {
            let is_wanted = self.wanted.roles.contains_key(&owned.address);
            if is_wanted || !owned.is_of(self.tag) {
                continue;
            }
            tracing::info!(address = %owned.address, "releasing a floating address");
            let step = format!("remove the floating address {}", owned.address);
            outcome = outcome.and(routes.remove_floating(owned).map_err(failed(&step)));
        }
        for address in self.wanted.roles.keys().copied().collect::<Vec<_>>() {
            let present_on = found
                .iter()
                .find(|owned| owned.address == address)
                .map(|owned| owned.link);
            let step = format!("hold the floating address {address}");
            outcome = outcome.and(self.hold(&mut routes, address, present_on).map_err(failed(&step)));
        }
        outcome
    }

    /// Adds an address if it is missing, and announces it. `present_on` is the interface that already has the address.
    fn hold(&mut self, routes: &mut RouteChannel, address: IpAddr, present_on: Option<u32>) -> io::Result<()> {
        // If someone deleted the address, put it back on the same interface. `choose_link` could pick another one,
        // because the routes of that interface may not be back yet.
        let known_index = present_on.or(self.held.get(&address).map(|held| held.link.index));
        let known_link = match known_index {
            Some(index) => routes.link_by_index(index)?,
            None => None,
        };
        let link = match known_link {
            Some(link) => link,
            None => self.choose_link(routes, address)?,
        };
        let is_new = present_on.is_none();
        let usage = self.usage(address, &link);
        if let Some(check) = self.checks.get_mut(&address) {
            check.router_test = RouterTest::new(address, self.wanted.terms(address), &routes.destinations(address)?);
        }
        let is_first_attempt = is_new && !self.held.contains_key(&address);
        if is_first_attempt && self.wanted.terms(address).probes_first && usage != Usage::Free {
            return Ok(());
        }
        if is_new || self.needs_renewal(address) {
            let expires = self.wanted.terms(address).expires;
            routes.add_floating(address, &link, self.tag, expires.then_some(FLOATING_LIFETIME_SECONDS))?;
            self.renewals.insert(
                address,
                Renewal {
                    expires,
                    at: Instant::now(),
                },
            );
        }
        if is_new {
            tracing::info!(%address, interface = link.name, "added a floating address");
        }
        if self.held.get(&address).is_none_or(|held| held.link != link) {
            let announcer = match link.mac {
                Some(mac) => Some(Announcer::open(address, link.index, mac)?),
                None => None,
            };
            self.held.insert(address, HeldAddress { link, announcer });
        }
        // In a handover, the first announcement waits for the next refresh. The kernel needs a moment to accept packets
        // for a new IPv6 address, and the previous holder serves the clients meanwhile.
        let is_early = is_new && self.wanted.handovers().any(|(moving, _)| moving == address);
        if is_early || !self.wanted.announced.contains(&address) {
            return Ok(());
        }
        let announcer = self.held.get(&address).and_then(|held| held.announcer.as_ref());
        announcer.map_or(Ok(()), Announcer::announce)
    }

    /// Returns whether the lifetime of an address that the host has must be set again.
    fn needs_renewal(&self, address: IpAddr) -> bool {
        if self.permanent.contains(&address) {
            return false;
        }
        let expires = self.wanted.terms(address).expires;
        match self.renewals.get(&address) {
            Some(renewal) => {
                let terms_changed = renewal.expires != expires;
                terms_changed || (expires && renewal.at.elapsed() >= FLOATING_RENEWAL)
            }
            // An earlier daemon has added it.
            None => true,
        }
    }

    /// Returns what the probes have found, and starts them if necessary. Only an Ethernet interface can be probed.
    fn usage(&mut self, address: IpAddr, link: &FoundLink) -> Usage {
        let Some(mac) = link.mac else {
            return Usage::Free;
        };
        if !self.wanted.is_exclusive(address) {
            return Usage::Free;
        }
        // Start over if the address was probed on another interface.
        self.checks
            .retain(|checked, check| *checked != address || check.link == link.index);
        let new_check = || ConflictCheck::new(address, link.index, mac);
        self.checks.entry(address).or_insert_with(new_check).usage
    }

    /// Returns the interface of the address's subnet, else that of the default route, else that of the data path.
    fn choose_link(&self, routes: &mut RouteChannel, address: IpAddr) -> io::Result<FoundLink> {
        // A link with a tag is one of Shoal's own bridges.
        if let Some(link) = routes.link_towards(address)?
            && tag_of_link(&link.name).is_none()
        {
            return Ok(link);
        }
        let state = StateFiles::new(self.exec_root.clone())
            .load()
            .map_err(io::Error::other)?;
        let link = match state.data_path_addr {
            Some(data_path_addr) => routes.link_of_address(data_path_addr)?,
            None => None,
        };
        link.ok_or_else(|| io::Error::other("no interface has its subnet, a default route or the data path address"))
    }

    /// Updates the rules for connections that began elsewhere. A rejected change is not retried.
    fn update_rules(&mut self, routes: &mut RouteChannel) -> io::Result<()> {
        let mut next_hops: NextHops = self.wanted.roles.keys().map(|address| (*address, None)).collect();
        for (address, previous) in self.wanted.handovers() {
            let next_hop = match (address, previous) {
                (IpAddr::V6(_), IpAddr::V4(previous)) => routes.ipv6_next_hop(previous)?,
                // IPv4 packets cannot be forwarded to a previous holder that is known only by an IPv6 address.
                (IpAddr::V4(_), IpAddr::V6(_)) => None,
                _ => Some(NextHop {
                    address: previous,
                    link: None,
                }),
            };
            next_hops.insert(address, next_hop);
        }
        if self.next_hops.as_ref() == Some(&next_hops) {
            return Ok(());
        }
        let tables = IpFamily::BOTH.map(|family| floating_rules(&self.tag.table(), family, &next_hops));
        self.next_hops = Some(next_hops);
        let mut channel = Channel::open(NETLINK_NETFILTER)?;
        for table in &tables {
            commit(&mut channel, table).map_err(|rejection| rejection.error)?;
        }
        Ok(())
    }
}
