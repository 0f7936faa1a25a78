//! Attachments of standalone containers to overlay networks.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::{Cidr, NetworkId};

/// A worker's request to attach a standalone container to a network. A container on two networks has two attachments.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttachmentSpec {
    pub network: NetworkId,
    /// The container's ID.
    pub container: String,
    /// DNS names on the network, with the container's own name first.
    pub names: Vec<String>,
    /// A required address: either the user chose it, or the container already has it.
    pub address: Option<IpAddr>,
}

/// An attachment in the state store, where it is part of its node's object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandaloneAttachment {
    /// The request as the worker sent it.
    #[serde(rename = "wish")]
    pub spec: AttachmentSpec,
    #[serde(rename = "place")]
    pub allocation: AttachmentAllocation,
}

/// The result of allocating an address for an attachment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum AttachmentAllocation {
    #[default]
    #[serde(rename = "Awaited")]
    Pending,
    /// The allocated address, with the network's prefix length.
    #[serde(rename = "Given")]
    Allocated(Cidr),
    /// Allocation failed for this reason.
    #[serde(rename = "Refused")]
    Rejected(String),
}

impl StandaloneAttachment {
    /// Returns the address, if one has been allocated.
    #[must_use]
    pub fn address(&self) -> Option<Cidr> {
        match self.allocation {
            AttachmentAllocation::Allocated(address) => Some(address),
            AttachmentAllocation::Pending | AttachmentAllocation::Rejected(_) => None,
        }
    }
}
