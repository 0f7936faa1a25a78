//! Floating addresses: IP addresses of the swarm, each of which one serving node holds.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// A node's part in one floating address. A node that has none must not have the address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FloatingRole {
    /// The node has the address and announces it to its neighbours.
    Hold {
        /// During a planned handover, the host of the previous holder, which still has connections to the address.
        previous: Option<IpAddr>,
    },
    /// Another node has just taken the address. This one finishes its connections, and announces nothing.
    HandOver,
}
