//! The response to `GET /shoal/swarm/addresses`.
//!
//! A floating address is held by one node at a time, and moves to another when that node fails. The swarm can also run
//! a command, or update DNS records, whenever the holders or the serving nodes change.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct FloatingStatus {
    pub addresses: Vec<FloatingAddress>,
    /// The nodes that currently serve HTTP routes. Only these can hold an address.
    pub serving: Vec<FloatingNode>,
    /// `None` if the swarm has no command.
    pub command: Option<FloatingCommand>,
    /// The updates of address records in DNS. `None` if the swarm publishes none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub records: Option<FloatingCommand>,
    /// While this is set, no node holds an address, the command does not run, and no DNS record is changed.
    pub paused: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct FloatingAddress {
    pub address: String,
    pub holder: Option<FloatingNode>,
    /// The node that is handing the address over.
    pub previous: Option<FloatingNode>,
    /// Why the address does not answer.
    pub fault: String,
    /// The fault is that another machine has the address.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub in_use: bool,
    /// Whether another machine has the address is not known yet.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub probing: bool,
    /// Why clients may not reach the address, although it is held.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub warning: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct FloatingNode {
    #[serde(rename = "ID")]
    pub id: String,
    pub name: String,
    pub addr: String,
}

/// The outcome of the latest run of the command, or of the latest update of the DNS records.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct FloatingCommand {
    /// Whether the last run succeeded with the current holders and serving nodes.
    pub current: bool,
    /// How the last run ended, if it failed.
    pub error: String,
}
