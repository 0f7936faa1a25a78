//! Parent interfaces of macvlan and ipvlan networks: finds them, creates a missing VLAN interface, and checks that they
//! work.

use std::io;

use nix::libc::{EBUSY, EOPNOTSUPP};
use shoal_proto::model::NetworkId;

use super::Actor;
use super::start::kernel;
use crate::plan::LocalRecord;
use crate::{AttachmentNetwork, LocalMedium, LocalNetwork, NetworkError, NetworkScope, SharedLink};

impl Actor {
    pub(super) fn macvlan_record(
        &mut self,
        scope: NetworkScope,
        spec: LocalNetwork,
        link: &SharedLink,
    ) -> Result<LocalRecord, NetworkError> {
        let invalid_parent = |remedy| NetworkError::Invalid {
            field: "parent",
            value: link.parent.clone(),
            remedy,
        };
        if link.parent == "lo" {
            return Err(invalid_parent(
                "the loopback interface cannot be a parent; use an external interface",
            ));
        }
        let mut find = |name: &str| {
            self.executor
                .routes
                .find_link(name)
                .map_err(kernel("find the parent interface"))
        };
        let existing = find(&link.parent)?;
        let vlan_parent = match (&existing, link.vlan()) {
            (None, Some((vlan_parent, _))) => find(vlan_parent)?,
            _ => None,
        };
        let found = existing.as_ref().or(vlan_parent.as_ref());
        let found = found.ok_or_else(|| {
            invalid_parent("use an interface of this host, optionally with a VLAN ID, such as eth0.50")
        })?;
        let mtu = spec.mtu.unwrap_or(found.mtu).min(found.mtu);
        let known = self.locals.networks.get(&spec.id);
        let created_vlan = existing.is_none() || known.is_some_and(|known| known.created_vlan);
        Ok(LocalRecord {
            bridge: link.parent.clone(),
            mtu,
            created_vlan,
            spec,
            scope,
        })
    }

    /// Fails if container interfaces cannot be created on the network's parent.
    pub(super) fn check_parent(&mut self, local: &LocalRecord) -> Result<(), NetworkError> {
        let LocalMedium::Shared(link) = &local.spec.medium else {
            return Ok(());
        };
        let own = AttachmentNetwork::Local(local.spec.id);
        let mut interfaces = self.endpoints.values().flat_map(|record| &record.layout.interfaces);
        if interfaces.any(|interface| interface.network == own) {
            return Ok(());
        }
        let result = self.executor.test_parent(&link.parent, link.sharing, local.mtu);
        result.map_err(|error: io::Error| match error.raw_os_error() {
            Some(EOPNOTSUPP) => NetworkError::Invalid {
                field: "network driver",
                value: link.sharing.driver().to_owned(),
                remedy: "this host's kernel does not support the driver; load its module or use another driver",
            },
            Some(EBUSY) => NetworkError::Invalid {
                field: "parent",
                value: link.parent.clone(),
                remedy: "it is a bridge port, or already used in a different mode; use another interface",
            },
            _ => NetworkError::Kernel {
                step: format!("use {} as a parent for {}", link.parent, link.sharing),
                source: error,
            },
        })
    }

    /// If `leaving` created its VLAN interface, passes ownership to another network that uses it, so that it is not
    /// deleted.
    pub(super) fn transfer_vlan(&mut self, leaving: NetworkId) {
        let owner = self.locals.networks.get(&leaving).filter(|local| local.created_vlan);
        let Some(vlan) = owner.map(|local| local.bridge.clone()) else {
            return;
        };
        let mut others = self
            .locals
            .networks
            .values_mut()
            .filter(|other| other.spec.id != leaving);
        let Some(new_owner) = others.find(|other| other.bridge == vlan) else {
            return;
        };
        new_owner.created_vlan = true;
        if let Some(leaving) = self.locals.networks.get_mut(&leaving) {
            leaving.created_vlan = false;
        }
    }
}
