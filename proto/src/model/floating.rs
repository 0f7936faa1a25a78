//! Floating addresses: IP addresses of the swarm, each of which one serving node holds.
//!
//! A *serving node* is one whose proxy serves the routes. The *command* is a program that the user has configured, and
//! that runs when the holders or the serving nodes change. *Address records* are the DNS records that the swarm
//! publishes.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::{FloatingAddressId, Meta, NodeId};

/// The record of which node holds an address. An address that no node could take has no record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FloatingAddress {
    pub id: FloatingAddressId,
    pub meta: Meta,
    pub address: IpAddr,
    pub holder: NodeId,
    /// The node that is handing the address over. The handover began at `meta.updated_at`.
    pub previous: Option<NodeId>,
    #[serde(default, skip_serializing_if = "HoldTerms::is_default")]
    pub terms: HoldTerms,
    /// The holder's probe has found another machine on the address. This is stored so that a new leader, which may never
    /// hear from this holder, has the next one probe too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_other_owner: bool,
    /// A pause has taken the address from `holder`, and no node has it. The record only shows that the address is the
    /// swarm's own, so that the next holder takes it without a probe.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_released: bool,
}

/// The precautions with which a node holds an address. A node from before format version 17 takes none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HoldTerms {
    /// No node has had the address yet, so any machine that answers for it is its owner. The node takes the address only
    /// after a probe has gone unanswered.
    pub probes_first: bool,
    /// Another node would take over, so the kernel drops the address soon after the daemon has stopped renewing it.
    pub expires: bool,
    /// A command routes the address, so an answer of the node's gateway is taken for proxy ARP, as in many clouds.
    pub ignores_gateway: bool,
}

impl HoldTerms {
    pub const NONE: Self = Self {
        probes_first: false,
        expires: false,
        ignores_gateway: false,
    };

    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::NONE
    }
}

/// A node's role for one floating address. A node without a role must not have the address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FloatingRole {
    /// The node has the address and announces it to its neighbours.
    Hold {
        /// During a planned handover, the host of the previous holder, which still has connections to the address.
        previous: Option<IpAddr>,
        #[serde(default, skip_serializing_if = "HoldTerms::is_default")]
        terms: HoldTerms,
    },
    /// Another node has just taken the address. This one finishes its connections, and announces nothing.
    HandOver,
}

impl FloatingRole {
    /// Holds the address without a handover or any precaution.
    pub const HOLD: Self = Self::Hold {
        previous: None,
        terms: HoldTerms::NONE,
    };
}

/// The floating addresses, the serving nodes and the command, as the leader sees them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FloatingStatus {
    pub addresses: Vec<FloatingAddressView>,
    /// Sorted by ID.
    pub serving: Vec<FloatingNode>,
    /// `None` if the swarm has no command.
    pub command: Option<FloatingCommandStatus>,
    /// The updates of address records. `None` if the swarm publishes none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub records: Option<FloatingCommandStatus>,
    /// No node holds an address, the command does not run, and no address record is changed.
    pub is_paused: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FloatingAddressView {
    pub address: IpAddr,
    pub holder: Option<FloatingNode>,
    /// The node that is handing the address over.
    pub previous: Option<FloatingNode>,
    /// Why the address does not answer.
    pub fault: Option<String>,
    /// The fault is that another machine has the address.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_in_use: bool,
    /// Whether another machine has the address is not known yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_probing: bool,
    /// Why clients may not reach the address, although it is held.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FloatingNode {
    pub id: NodeId,
    pub name: String,
    /// The address that the node advertises.
    pub address: IpAddr,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FloatingCommandStatus {
    /// The command has succeeded with the current holders and serving nodes.
    pub is_current: bool,
    /// How the last run ended, if it failed. The text contains none of the command's output.
    pub error: Option<String>,
}
