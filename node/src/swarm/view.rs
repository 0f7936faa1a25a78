//! A read-only snapshot of this node's membership, for the rest of the daemon.

use shoal_manager::ManagerHandle;
use shoal_manager::keys::UnlockKey;
use shoal_peer::Managers;
use shoal_proto::model::{NodeId, Role};

/// Whether this node is in a swarm.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Membership {
    /// Not known yet: the daemon is starting and loading its previous swarm state.
    #[default]
    Pending,
    /// Not in a swarm.
    Inactive,
    /// In a swarm.
    Active,
    /// In a swarm, but this node's manager is waiting for the unlock key.
    Locked,
    /// In a swarm, but unable to take part; [`SwarmView::error`] has the reason.
    Error,
}

/// A snapshot of this node's membership.
#[derive(Debug, Clone, Default)]
pub struct SwarmView {
    pub membership: Membership,
    pub node: Option<NodeId>,
    /// The role in the node's certificate.
    pub role: Role,
    /// The advertise address, without the port.
    pub address: String,
    /// host:port of the managers.
    pub managers: Vec<String>,
    /// Whether a manager has accepted this node's session since it joined.
    pub registered: bool,
    /// Set while this node runs a manager.
    pub manager: Option<ManagerHandle>,
    /// The key that this manager needs in order to restart. `None` if autolock is off.
    pub unlock_key: Option<UnlockKey>,
    /// The current error. Empty if there is none.
    pub error: String,
}

impl SwarmView {
    /// Returns the swarm's managers as well as this node knows them: a manager has the IDs of the Raft members, and a
    /// worker has only their addresses.
    pub(super) fn current_managers(&self) -> Managers {
        match &self.manager {
            Some(manager) => {
                let members = manager.local_status().members;
                Managers::Nodes(members.iter().map(|status| status.member.node).collect())
            }
            None => Managers::Addresses(self.managers.clone()),
        }
    }
}
