//! The macvlan and ipvlan modes, named as in the kernel.
//!
//! `netlink` handles the kernel's encoding.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The parent interface and mode of a macvlan or ipvlan network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedLink {
    /// The parent's name. If it does not exist and has the form `NAME.ID`, that VLAN of `NAME` is created.
    pub parent: String,
    pub sharing: LinkSharing,
}

/// The driver and mode with which containers share the parent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LinkSharing {
    /// Each container has its own MAC address.
    Macvlan(MacvlanMode),
    /// All containers use the parent's MAC address.
    Ipvlan(IpvlanMode, IpvlanFlag),
}

/// How macvlan interfaces on the same parent reach each other.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum MacvlanMode {
    /// They communicate directly.
    #[default]
    Bridge,
    /// They cannot communicate.
    Private,
    /// They communicate through the external switch.
    Vepa,
    /// A single interface uses the parent exclusively.
    Passthru,
}

/// The layer at which ipvlan forwards.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum IpvlanMode {
    /// Switches frames.
    #[default]
    L2,
    /// Routes packets. External routers need a route to the containers' subnet.
    L3,
    /// Like `L3`, but the packets pass through the host's netfilter hooks.
    L3s,
}

/// How ipvlan interfaces on the same parent reach each other (Docker's `ipvlan_flag`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum IpvlanFlag {
    /// They communicate directly.
    #[default]
    Bridge,
    /// They cannot communicate.
    Private,
    /// They communicate through the external switch.
    Vepa,
}

impl SharedLink {
    /// Splits a parent name of the form `NAME.ID` into the interface and the VLAN ID.
    pub(super) fn vlan(&self) -> Option<(&str, u16)> {
        let (base, number) = self.parent.rsplit_once('.')?;
        let number = number.parse().ok().filter(|number| VLANS.contains(number))?;
        (!base.is_empty()).then_some((base, number))
    }
}

impl LinkSharing {
    /// Returns whether the mode routes packets instead of switching frames, so that there is no ARP.
    pub(super) fn is_routed(self) -> bool {
        matches!(self, Self::Ipvlan(IpvlanMode::L3 | IpvlanMode::L3s, _))
    }

    /// Returns Docker's name for the driver.
    #[must_use]
    pub fn driver(self) -> &'static str {
        match self {
            Self::Macvlan(_) => "macvlan",
            Self::Ipvlan(..) => "ipvlan",
        }
    }
}

impl fmt::Display for LinkSharing {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Macvlan(mode) => write!(out, "macvlan {mode:?}"),
            Self::Ipvlan(mode, flag) => write!(out, "ipvlan {mode:?} {flag:?}"),
        }
    }
}

/// The valid VLAN IDs. 0 and 4095 are reserved.
const VLANS: std::ops::RangeInclusive<u16> = 1..=4094;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_the_vlan_from_the_parent_name() {
        let vlan = |parent: &str| {
            let link = SharedLink {
                parent: parent.to_owned(),
                sharing: LinkSharing::Macvlan(MacvlanMode::Bridge),
            };
            link.vlan().map(|(base, number)| (base.to_owned(), number))
        };
        assert_eq!(vlan("eth0.50"), Some(("eth0".to_owned(), 50)));
        assert_eq!(vlan("bond0.10.20"), Some(("bond0.10".to_owned(), 20)));
        for other in ["eth0", "eth0.0", "eth0.4095", "eth0.x", ".5"] {
            assert_eq!(vlan(other), None, "{other}");
        }
    }
}
