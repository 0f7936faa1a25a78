//! What the maps of the programs for virtual addresses should hold, and its conversion to the types of `layout`.
//!
//! Leaves the order in which sets of tasks are changed to `sets`.

use std::fmt;
use std::net::IpAddr;

use shoal_proto::model::NetworkId;

use super::layout;
use super::sets::{SetChange, SetEntry, SetTables, WishedSets};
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

impl ServiceEntry {
    pub(super) fn value(self, address: IpAddr) -> layout::Service {
        layout::Service { set: self.number(), network: self.says.0, address: address.into() }
    }

    pub(super) fn of_value(value: layout::Service) -> Self {
        Self::of(value.set, NetworkNumber(value.network))
    }
}

impl Space {
    pub(super) fn value(&self) -> layout::Space {
        let (udp, tcp) = self.resolver.map_or((0, 0), |ports| (ports.udp, ports.tcp));
        let count = self.networks.len().min(ATTACHMENTS_MAX) as u32;
        let networks = std::array::from_fn(|index| self.networks.get(index).map_or(0, |network| network.0));
        layout::Space { udp: udp.into(), tcp: tcp.into(), count, networks }
    }

    pub(super) fn of(value: layout::Space) -> Self {
        let (udp, tcp) = (value.udp.get(), value.tcp.get());
        let resolver = (udp != 0 || tcp != 0).then_some(ResolverPorts { udp, tcp });
        Self { resolver, networks: value.networks.into_iter().take(value.count as usize).map(NetworkNumber).collect() }
    }
}

/// The value of a bridge that answers for a network's addresses.
pub(super) fn bridge_value(mac: [u8; 6], network: NetworkNumber) -> layout::Bridge {
    layout::Bridge { mac, unused: 0, network: network.0 }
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
