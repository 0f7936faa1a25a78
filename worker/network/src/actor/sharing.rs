//! Interfaces of the host that local networks share: found, a VLAN made where none stands, and tried.

use std::io;

use nix::libc::{EBUSY, EOPNOTSUPP};
use shoal_proto::model::NetworkId;

use super::Actor;
use super::start::kernel;
use crate::plan::PlacedLocal;
use crate::{AttachmentNetwork, LocalMedium, LocalNetwork, NetworkError, NetworkScope, SharedLink};

impl Actor {
    pub(super) fn place_shared(
        &mut self,
        scope: NetworkScope,
        wish: LocalNetwork,
        link: &SharedLink,
    ) -> Result<PlacedLocal, NetworkError> {
        let absent = |remedy| NetworkError::Invalid { field: "parent", value: link.parent.clone(), remedy };
        if link.parent == "lo" {
            return Err(absent("loopback leads nowhere: give an interface that leads outside"));
        }
        let mut find = |name: &str| self.executor.routes.find_link(name).map_err(kernel("find the parent interface"));
        let standing = find(&link.parent)?;
        let below = match (&standing, link.vlan()) {
            (None, Some((below, _))) => find(below)?,
            _ => None,
        };
        let found = standing.as_ref().or(below.as_ref());
        let found =
            found.ok_or_else(|| absent("give an interface of this host, or one and a VLAN, such as eth0.50"))?;
        let mtu = wish.mtu.unwrap_or(found.mtu).min(found.mtu);
        let known = self.locals.networks.get(&wish.id);
        let made_vlan = standing.is_none() || known.is_some_and(|known| known.made_vlan);
        Ok(PlacedLocal { bridge: link.parent.clone(), mtu, made_vlan, wish, scope })
    }

    /// Refuses a network whose containers could not be on it.
    pub(super) fn try_sharing(&mut self, local: &PlacedLocal) -> Result<(), NetworkError> {
        let LocalMedium::Shared(link) = &local.wish.medium else { return Ok(()) };
        let own = AttachmentNetwork::Local(local.wish.id);
        let mut interfaces = self.endpoints.values().flat_map(|placed| &placed.place.interfaces);
        if interfaces.any(|one| one.network == own) {
            return Ok(());
        }
        let tried = self.executor.can_share(&link.parent, link.sharing, local.mtu);
        tried.map_err(|error: io::Error| match error.raw_os_error() {
            Some(EOPNOTSUPP) => NetworkError::Invalid {
                field: "network driver",
                value: link.sharing.driver().to_owned(),
                remedy: "the kernel of this host has no such interfaces: load its module, or use another driver",
            },
            Some(EBUSY) => NetworkError::Invalid {
                field: "parent",
                value: link.parent.clone(),
                remedy: "it is a bridge's, or shared in another way already: give another interface",
            },
            _ => NetworkError::Kernel { step: format!("share {} by {}", link.parent, link.sharing), source: error },
        })
    }

    /// A VLAN that was made for a network stays while another network shares it.
    pub(super) fn hand_on_vlan(&mut self, leaving: NetworkId) {
        let made = self.locals.networks.get(&leaving).filter(|local| local.made_vlan);
        let Some(vlan) = made.map(|local| local.bridge.clone()) else { return };
        let mut others = self.locals.networks.values_mut().filter(|other| other.wish.id != leaving);
        let Some(heir) = others.find(|other| other.bridge == vlan) else { return };
        heir.made_vlan = true;
        if let Some(leaving) = self.locals.networks.get_mut(&leaving) {
            leaving.made_vlan = false;
        }
    }
}
