//! The table of floating addresses, whose records name the node that holds each address.

use std::net::IpAddr;
use std::sync::Arc;

use shoal_proto::model::{FloatingAddress, FloatingAddressId, Id};

use super::Tables;

/// Returns the ID of an address's record, which is the address in its IPv6 form. Admission refuses IPv4-mapped IPv6
/// addresses, so no two addresses get the same ID.
pub(crate) fn floating_id(address: IpAddr) -> FloatingAddressId {
    FloatingAddressId::from_random(match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().to_bits(),
        IpAddr::V6(address) => address.to_bits(),
    })
}

impl Tables {
    #[must_use]
    pub fn floating_address(&self, id: FloatingAddressId) -> Option<&Arc<FloatingAddress>> {
        self.floating_addresses.get(&id)
    }

    pub fn floating_addresses(&self) -> impl Iterator<Item = &Arc<FloatingAddress>> {
        self.floating_addresses.values()
    }

    pub(super) fn set_floating_address(
        &mut self,
        id: FloatingAddressId,
        record: Option<Arc<FloatingAddress>>,
    ) -> Option<Arc<FloatingAddress>> {
        super::alerts::set(&mut self.floating_addresses, id, record)
    }
}
