//! Interfaces of the host that containers are on with addresses of their own: in which way, in the kernel's words.
//!
//! Leaves the kernel's encoding to `netlink`.

use std::fmt;

use serde::{Deserialize, Serialize};

/// An interface of the host that containers share.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedLink {
    /// Its name. Where there is none such, and it ends in a dot and a number, that VLAN of the interface before is made.
    pub parent: String,
    /// In which way.
    pub sharing: LinkSharing,
}

/// How containers share an interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LinkSharing {
    /// Each has an Ethernet address of its own.
    Macvlan(MacvlanMode),
    /// All have the interface's.
    Ipvlan(IpvlanMode, IpvlanReach),
}

/// Whom macvlan interfaces reach on the interface that they share.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum MacvlanMode {
    /// Each other, at once.
    #[default]
    Bridge,
    /// Not each other.
    Private,
    /// Each other by way of the switch outside.
    Vepa,
    /// There is but one, which has the interface for itself.
    Passthru,
}

/// What ipvlan interfaces hand on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum IpvlanMode {
    /// Frames.
    #[default]
    L2,
    /// Packets: routers outside know the way to the containers' subnet.
    L3,
    /// Packets that the host's filters see.
    L3s,
}

/// Whom ipvlan interfaces reach on the interface that they share.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum IpvlanReach {
    /// Each other, at once.
    #[default]
    Bridge,
    /// Not each other.
    Private,
    /// Each other by way of the switch outside.
    Vepa,
}

impl SharedLink {
    /// The interface before the dot and the VLAN's number after it, when the name has that form.
    pub(super) fn vlan(&self) -> Option<(&str, u16)> {
        let (below, number) = self.parent.rsplit_once('.')?;
        let number = number.parse().ok().filter(|number| VLANS.contains(number))?;
        (!below.is_empty()).then_some((below, number))
    }
}

impl LinkSharing {
    /// Whether packets are handed on, and no frames: nobody is asked who has an address.
    pub(super) fn is_routed(self) -> bool {
        matches!(self, Self::Ipvlan(IpvlanMode::L3 | IpvlanMode::L3s, _))
    }

    /// Docker's name of the driver.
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
            Self::Ipvlan(mode, reach) => write!(out, "ipvlan {mode:?} {reach:?}"),
        }
    }
}

/// Those that a frame can name and that are no VLAN's own.
const VLANS: std::ops::RangeInclusive<u16> = 1..=4094;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_tells_the_vlan() {
        let vlan = |parent: &str| {
            let link = SharedLink { parent: parent.to_owned(), sharing: LinkSharing::Macvlan(MacvlanMode::Bridge) };
            link.vlan().map(|(below, number)| (below.to_owned(), number))
        };
        assert_eq!(vlan("eth0.50"), Some(("eth0".to_owned(), 50)));
        assert_eq!(vlan("bond0.10.20"), Some(("bond0.10".to_owned(), 20)));
        for other in ["eth0", "eth0.0", "eth0.4095", "eth0.x", ".5"] {
            assert_eq!(vlan(other), None, "{other}");
        }
    }
}
