//! Adds, restores, announces and removes floating addresses, and passes connections on during a handover.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;

use netlink_sys::protocols::NETLINK_NETFILTER;
use shoal_proto::model::FloatingRole;

use super::announcer::{Announcer, Heard};
use super::failed;
use crate::firewall::{IpFamily, NextHop, NextHops, floating_rules};
use crate::limits::{FLOATING_BURST_TICKS, FLOATING_HANDOVER_TICKS, FLOATING_PERIOD_TICKS};
use crate::netlink::{Channel, FoundLink, RouteChannel, commit};
use crate::state::StateFiles;
use crate::{NetworkError, Tag, tag_of_link};

#[derive(Debug, Default)]
pub(super) struct Wanted {
    pub(super) roles: BTreeMap<IpAddr, FloatingRole>,
    pub(super) announced: BTreeSet<IpAddr>,
}

impl Wanted {
    /// Returns each address that this host is taking over, with its previous holder.
    fn handovers(&self) -> impl Iterator<Item = (IpAddr, IpAddr)> {
        self.roles.iter().filter_map(|(address, role)| match role {
            FloatingRole::Hold { previous } => Some((*address, (*previous)?)),
            FloatingRole::HandOver => None,
        })
    }
}

#[derive(Debug)]
pub(super) struct Holder {
    exec_root: PathBuf,
    tag: Tag,
    wanted: Wanted,
    /// Since the last change, or the last claim of another host.
    ticks: u64,
    /// Each address's interface. Only Ethernet has announcements.
    held: BTreeMap<IpAddr, (FoundLink, Option<Announcer>)>,
    /// The next hops in the nftables tables. `None` if unknown, because an earlier daemon may have left tables.
    next_hops: Option<NextHops>,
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
            next_hops: None,
        }
    }

    pub(super) fn want(&mut self, wanted: Wanted) {
        self.held.retain(|address, _| wanted.roles.contains_key(address));
        self.wanted = wanted;
        self.ticks = 0;
    }

    pub(super) fn wants_nothing(&self) -> bool {
        self.wanted.roles.is_empty()
    }

    /// Listens for other hosts. Returns the outcome of a refresh if one was due.
    pub(super) fn tick(&mut self, heard: &dyn Fn(IpAddr)) -> Option<Result<(), NetworkError>> {
        // The previous holder still answers the neighbours' requests, and must be contradicted at once.
        let burst = if self.wanted.handovers().next().is_some() {
            FLOATING_HANDOVER_TICKS
        } else {
            FLOATING_BURST_TICKS
        };
        let is_due = self.ticks < burst || self.ticks.is_multiple_of(FLOATING_PERIOD_TICKS);
        let outcome = is_due.then(|| self.refresh());
        self.ticks += 1;
        for (address, (_, announcer)) in &self.held {
            let claim = announcer.as_ref().map_or(Heard::Nothing, Announcer::listen);
            if claim == Heard::Announcement {
                heard(*address);
            }
            if claim != Heard::Nothing {
                self.ticks = 1;
            }
        }
        outcome
    }

    /// Brings the kernel in line and announces once. A failure for one address does not affect the others.
    pub(super) fn refresh(&mut self) -> Result<(), NetworkError> {
        let mut routes = RouteChannel::open(0).map_err(failed("open a netlink socket"))?;
        if let Err(error) = self.update_rules(&mut routes) {
            tracing::warn!(%error, "failed to set the rules for connections to a floating address that began on another host; a handover needs NFT_DUP_IPV4 and NFT_DUP_IPV6");
        }
        let found = routes.owned_addresses().map_err(failed("list addresses"))?;
        let mut outcome = Ok(());
        for one in found
            .iter()
            .filter(|one| one.is_of(self.tag) && !self.wanted.roles.contains_key(&one.address))
        {
            tracing::info!(address = %one.address, "releasing a floating address");
            let step = format!("remove the floating address {}", one.address);
            outcome = outcome.and(routes.remove_floating(one).map_err(failed(&step)));
        }
        for address in self.wanted.roles.keys().copied().collect::<Vec<_>>() {
            let index = found.iter().find(|one| one.address == address).map(|one| one.link);
            let step = format!("hold the floating address {address}");
            outcome = outcome.and(self.hold(&mut routes, address, index).map_err(failed(&step)));
        }
        outcome
    }

    /// `index` is the interface that already has the address.
    fn hold(&mut self, routes: &mut RouteChannel, address: IpAddr, index: Option<u32>) -> io::Result<()> {
        // A deleted address returns to its interface, whose routes may not be back yet.
        let known = index.or(self.held.get(&address).map(|(link, _)| link.index));
        let link = match known.map(|index| routes.link_by_index(index)).transpose()?.flatten() {
            Some(link) => link,
            None => self.choose_link(routes, address)?,
        };
        if index.is_none() {
            routes.add_floating(address, &link, self.tag)?;
            tracing::info!(%address, interface = link.name, "added a floating address");
        }
        if self.held.get(&address).is_none_or(|(before, _)| *before != link) {
            let announcer = link
                .mac
                .map(|mac| Announcer::open(address, link.index, mac))
                .transpose()?;
            self.held.insert(address, (link, announcer));
        }
        // The kernel needs a moment to accept packets for a new IPv6 address, and the previous holder still serves.
        let is_early = index.is_none() && self.wanted.handovers().any(|(moving, _)| moving == address);
        match self.held.get(&address) {
            Some((_, Some(announcer))) if self.wanted.announced.contains(&address) && !is_early => announcer.announce(),
            Some(_) | None => Ok(()),
        }
    }

    /// Returns the interface of the address's subnet, else that of the default route, else that of the data path.
    fn choose_link(&self, routes: &mut RouteChannel, address: IpAddr) -> io::Result<FoundLink> {
        if let Some(link) = routes
            .link_towards(address)?
            .filter(|link| tag_of_link(&link.name).is_none())
        {
            return Ok(link);
        }
        let state = StateFiles::new(self.exec_root.clone())
            .load()
            .map_err(io::Error::other)?;
        let link = state
            .data_path_addr
            .map(|own| routes.link_of_address(own))
            .transpose()?
            .flatten();
        link.ok_or_else(|| io::Error::other("no interface has its subnet, a default route or the data path address"))
    }

    /// Updates the rules for connections that began elsewhere. A rejected change is not retried.
    fn update_rules(&mut self, routes: &mut RouteChannel) -> io::Result<()> {
        let mut next_hops: NextHops = self.wanted.roles.keys().map(|address| (*address, None)).collect();
        for (address, previous) in self.wanted.handovers() {
            let next_hop = match (address, previous) {
                (IpAddr::V6(_), IpAddr::V4(previous)) => routes.ipv6_next_hop(previous)?,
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
        tables
            .iter()
            .try_for_each(|table| commit(&mut channel, table))
            .map_err(|rejection| rejection.error)
    }
}
