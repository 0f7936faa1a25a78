//! The swarm's labels for floating addresses.

use std::net::IpAddr;

use shoal_proto::model::Labels;
use shoal_syntax::label::{self, FLOATING_ADDRESSES, FLOATING_COMMAND, FLOATING_PAUSED, FLOATING_ROUTED, LabelError};

use crate::limits::{FLOATING_ADDRESSES_MAX, FLOATING_COMMAND_BYTES};

pub(crate) const FLOATING_PREFIX: &str = "shoal.floating.";

#[derive(Default)]
pub(crate) struct FloatingSettings<'a> {
    pub(crate) addresses: Vec<IpAddr>,
    /// The user has stated that whatever answers a probe for one of these is a router.
    pub(crate) routed: Vec<IpAddr>,
    pub(crate) command: Option<&'a str>,
    pub(crate) is_paused: bool,
}

impl<'a> FloatingSettings<'a> {
    pub(crate) fn from_labels(labels: &'a Labels) -> Result<Self, LabelError> {
        label::check_known(labels, FLOATING_PREFIX)?;
        let entries = label::list(labels, FLOATING_ADDRESSES)?;
        if entries.len() > FLOATING_ADDRESSES_MAX {
            let problem = format!(
                "it has {} addresses: list at most {FLOATING_ADDRESSES_MAX}",
                entries.len()
            );
            return Err(LabelError::new(FLOATING_ADDRESSES, &problem));
        }
        let mut addresses = Vec::new();
        for entry in entries {
            let invalid = |fix| LabelError::invalid(FLOATING_ADDRESSES, entry, fix);
            let address = entry
                .parse()
                .map_err(|_| invalid("use an IP address without a prefix length"))?;
            if !is_unicast(address) {
                return Err(invalid(
                    "use a unicast address that is not loopback, link-local or IPv4-mapped",
                ));
            }
            if addresses.contains(&address) {
                return Err(invalid("list each address once"));
            }
            addresses.push(address);
        }
        let mut routed = Vec::new();
        for entry in label::list(labels, FLOATING_ROUTED)? {
            let invalid = |_| LabelError::invalid(FLOATING_ROUTED, entry, "use an IP address without a prefix length");
            routed.push(entry.parse().map_err(invalid)?);
        }
        let command = labels.get(FLOATING_COMMAND).map(String::as_str);
        let is_invalid =
            |text: &str| text.trim().is_empty() || text.len() > FLOATING_COMMAND_BYTES || text.contains('\0');
        if command.is_some_and(is_invalid) {
            let fix = format!("use a shell command of 1 to {FLOATING_COMMAND_BYTES} bytes, or remove the label");
            return Err(LabelError::new(FLOATING_COMMAND, &fix));
        }
        let is_paused = label::boolean(labels, FLOATING_PAUSED)?.unwrap_or(false);
        Ok(Self {
            addresses,
            routed,
            command,
            is_paused,
        })
    }

    pub(crate) fn is_used(&self) -> bool {
        !self.addresses.is_empty() || self.command.is_some()
    }
}

/// Returns whether clients on other hosts could reach a single node at this address.
pub(crate) fn is_unicast(address: IpAddr) -> bool {
    let is_special = match address {
        IpAddr::V4(address) => address.octets()[0] == 0 || address.is_broadcast() || address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local() || address.to_ipv4_mapped().is_some(),
    };
    !(is_special || address.is_unspecified() || address.is_loopback() || address.is_multicast())
}
