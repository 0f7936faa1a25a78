//! The desired contents of the eBPF maps for virtual IPs, and their conversion to the `layout` types.
//!
//! `backends` decides the order in which backend sets are updated.

use std::fmt;
use std::net::IpAddr;

use shoal_proto::model::NetworkId;

use super::backends::{DesiredSets, SetChange, SetEntry, SetTables};
use super::layout;
use crate::config::stable_hash;
use crate::firewall::ResolverPorts;
use crate::limits::ATTACHMENTS_MAX;

/// A network's identifier in the eBPF maps. It is stable across runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct NetworkNumber(u64);

impl NetworkNumber {
    pub(crate) fn from_id(network: NetworkId) -> Self {
        Self(stable_hash(network.to_string().as_bytes()))
    }
}

impl fmt::Display for NetworkNumber {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:016x}", self.0)
    }
}

/// Maps each virtual IP to its network and its backends. If the list is empty, connections are refused.
pub(crate) type VipBackends = DesiredSets<IpAddr, NetworkNumber>;

/// The contents of the virtual IP maps.
pub(crate) type VipTables = SetTables<IpAddr, NetworkNumber>;

/// The map value of a virtual IP.
pub(super) type ServiceEntry = SetEntry<NetworkNumber>;

/// The map entry of a network namespace: its resolver and the networks that it may reach.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct NetnsEntry {
    /// The ports that the namespace's resolver listens on.
    pub(crate) resolver: Option<ResolverPorts>,
    /// At most [`ATTACHMENTS_MAX`].
    pub(crate) networks: Vec<NetworkNumber>,
}

/// An ordered list of map changes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct TablePlan {
    pub(crate) changes: Vec<TableChange>,
}

impl From<Vec<SetChange<IpAddr, NetworkNumber>>> for TablePlan {
    fn from(changes: Vec<SetChange<IpAddr, NetworkNumber>>) -> Self {
        Self {
            changes: changes.into_iter().map(TableChange::Vip).collect(),
        }
    }
}

/// One change of a map. A `cookie` is the kernel's unique number for a network namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum TableChange {
    Vip(SetChange<IpAddr, NetworkNumber>),
    Namespace { cookie: u64, entry: NetnsEntry },
    NamespaceRemoved { cookie: u64 },
}

impl ServiceEntry {
    pub(super) fn value(self, address: IpAddr) -> layout::Service {
        layout::Service {
            set: self.number(),
            network: self.info.0,
            address: address.into(),
        }
    }

    pub(super) fn from_value(value: layout::Service) -> Self {
        Self::from_number(value.set, NetworkNumber(value.network))
    }
}

impl NetnsEntry {
    pub(super) fn value(&self) -> layout::Space {
        // Two zero ports mean that the namespace has no resolver.
        let (udp, tcp) = self.resolver.map_or((0, 0), |ports| (ports.udp, ports.tcp));
        let count = self.networks.len().min(ATTACHMENTS_MAX) as u32;
        let networks = std::array::from_fn(|index| self.networks.get(index).map_or(0, |network| network.0));
        layout::Space {
            udp: udp.into(),
            tcp: tcp.into(),
            count,
            networks,
        }
    }

    pub(super) fn from_value(value: layout::Space) -> Self {
        let udp = value.udp.get();
        let tcp = value.tcp.get();
        let has_resolver = udp != 0 || tcp != 0;
        let resolver = if has_resolver {
            Some(ResolverPorts { udp, tcp })
        } else {
            None
        };
        Self {
            resolver,
            networks: value
                .networks
                .into_iter()
                .take(value.count as usize)
                .map(NetworkNumber)
                .collect(),
        }
    }
}

/// Encodes the map value of a bridge that answers ARP and ping for a network's virtual IPs.
pub(super) fn bridge_value(mac: [u8; 6], network: NetworkNumber) -> layout::Bridge {
    layout::Bridge {
        mac,
        unused: 0,
        network: network.0,
    }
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
            Self::Namespace { cookie, entry } => {
                let networks: Vec<String> = entry.networks.iter().map(NetworkNumber::to_string).collect();
                write!(out, "register namespace {cookie} on {}", networks.join(" "))?;
                if let Some(ports) = entry.resolver {
                    write!(out, " resolver udp {} tcp {}", ports.udp, ports.tcp)?;
                }
                Ok(())
            }
            Self::NamespaceRemoved { cookie } => write!(out, "remove namespace {cookie}"),
        }
    }
}
