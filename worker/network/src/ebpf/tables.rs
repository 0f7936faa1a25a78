//! What the maps of the programs for virtual addresses should hold, and how each entry is laid out.
//!
//! The layouts are those of `program/vip.bpf.c`. Leaves the order in which sets of tasks are changed to `sets`.

use std::fmt;
use std::net::IpAddr;

use shoal_proto::model::NetworkId;

use super::sets::{SetChange, SetEntry, SetTables, WishedSets, address_bytes, address_of, joined, part};
use crate::config::stable_hash;
use crate::firewall::ResolverPorts;
use crate::limits::ATTACHMENTS_MAX;

/// A network as the programs know it: the same for a network in every run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct NetworkNumber(u64);

impl NetworkNumber {
    pub(crate) fn of(network: NetworkId) -> Self {
        Self(stable_hash(network.to_string().as_bytes()))
    }
}

impl fmt::Display for NetworkNumber {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:016x}", self.0)
    }
}

/// Virtual address -> its network and who answers for it. None: connections are refused.
pub(crate) type Answerers = WishedSets<IpAddr, NetworkNumber>;

/// What the maps hold of virtual addresses.
pub(crate) type VipTables = SetTables<IpAddr, NetworkNumber>;

/// What an address leads to.
pub(super) type ServiceEntry = SetEntry<NetworkNumber>;

/// What a network namespace may reach.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Space {
    /// Where its resolver listens.
    pub(crate) resolver: Option<ResolverPorts>,
    /// At most [`ATTACHMENTS_MAX`].
    pub(crate) networks: Vec<NetworkNumber>,
}

/// Changes in their order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct TablePlan {
    pub(crate) changes: Vec<TableChange>,
}

impl From<Vec<SetChange<IpAddr, NetworkNumber>>> for TablePlan {
    fn from(changes: Vec<SetChange<IpAddr, NetworkNumber>>) -> Self {
        Self { changes: changes.into_iter().map(TableChange::Vip).collect() }
    }
}

/// One change of a map.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum TableChange {
    Vip(SetChange<IpAddr, NetworkNumber>),
    Space { cookie: u64, space: Space },
    SpaceRemoved { cookie: u64 },
}

/// The task that a flow of datagrams goes to.
pub(super) fn chosen_task(choice: [u8; 32]) -> IpAddr {
    address_of(part(&choice, 0))
}

impl ServiceEntry {
    pub(super) fn value(self, address: IpAddr) -> [u8; 32] {
        joined(&[&self.number().to_ne_bytes(), &self.says.0.to_ne_bytes(), &address_bytes(address)])
    }

    pub(super) fn of_value(value: [u8; 32]) -> Self {
        Self::of(u64::from_ne_bytes(part(&value, 0)), NetworkNumber(u64::from_ne_bytes(part(&value, 8))))
    }
}

/// Bytes of a space's value.
pub(super) const SPACE_BYTES: usize = 8 + 8 * ATTACHMENTS_MAX;

impl Space {
    pub(super) fn value(&self) -> [u8; SPACE_BYTES] {
        let (udp, tcp) = self.resolver.map_or((0, 0), |ports| (ports.udp, ports.tcp));
        let networks = &self.networks[..self.networks.len().min(ATTACHMENTS_MAX)];
        let count = (networks.len() as u32).to_ne_bytes();
        let networks: Vec<u8> = networks.iter().flat_map(|network| network.0.to_ne_bytes()).collect();
        joined(&[&udp.to_be_bytes(), &tcp.to_be_bytes(), &count, &networks])
    }

    pub(super) fn of(value: [u8; SPACE_BYTES]) -> Self {
        let [udp, tcp] = [0, 2].map(|at| u16::from_be_bytes(part(&value, at)));
        let count = (u32::from_ne_bytes(part(&value, 4)) as usize).min(ATTACHMENTS_MAX);
        let network = |index: usize| NetworkNumber(u64::from_ne_bytes(part(&value, 8 + 8 * index)));
        let resolver = (udp != 0 || tcp != 0).then_some(ResolverPorts { udp, tcp });
        Self { resolver, networks: (0..count).map(network).collect() }
    }
}

/// The value of a bridge that answers for a network's addresses.
pub(super) fn bridge_value(mac: [u8; 6], network: NetworkNumber) -> [u8; 16] {
    joined(&[&mac, &[0; 2], &network.0.to_ne_bytes()])
}

impl fmt::Display for TablePlan {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.changes.iter().try_for_each(|change| writeln!(out, "{change}"))
    }
}

impl fmt::Display for TableChange {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Vip(change) => change.fmt(out),
            Self::Space { cookie, space } => {
                let networks: Vec<String> = space.networks.iter().map(NetworkNumber::to_string).collect();
                write!(out, "admit namespace {cookie} to {}", networks.join(" "))?;
                let resolver = space.resolver;
                resolver.map_or(Ok(()), |ports| write!(out, " resolver udp {} tcp {}", ports.udp, ports.tcp))
            }
            Self::SpaceRemoved { cookie } => write!(out, "forget namespace {cookie}"),
        }
    }
}
