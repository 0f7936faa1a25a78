//! A simulated manager process: the real control plane, its pending outputs, and the requests that await a reply.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use shoal_manager_core::{AddressBook, ControlPlane, Input, Leadership, Member, Output, RequestId, SessionId};
use shoal_proto::model::{Role, Timestamp};

use crate::network::HostId;

/// A simulated manager process.
#[derive(Debug)]
pub(crate) struct ManagerProcess {
    pub(crate) plane: ControlPlane,
    /// It handles inputs while outputs are still being performed, like a shell that writes to disk on another thread.
    pub(crate) eager: bool,
    pub(crate) inbox: Vec<Input>,
    /// A call of the control plane is scheduled.
    pub(crate) woken: bool,
    pub(crate) outputs: VecDeque<Output>,
    /// The next output is scheduled, or a disk write is in progress.
    pub(crate) performing: bool,
    /// The number of the write in progress.
    pub(crate) syncing: Option<u64>,
    pub(crate) members: Vec<Member>,
    pub(crate) address_book: AddressBook,
    /// The peers that the last message reached.
    pub(crate) reachable: BTreeSet<u64>,
    /// It has been a member. Once it no longer is, the process exits.
    pub(crate) was_member: bool,
    /// Since when leaders have continuously rejected it as a non-member.
    pub(crate) rejected_since: Option<Timestamp>,
    pub(crate) leadership: Leadership,
    /// How many requests the control plane has received, which is also the next request's ID.
    pub(crate) requests: u64,
    pub(crate) pending: BTreeMap<RequestId, PendingRequest>,
    /// The workers' streams, each with the swarm information last sent on it.
    pub(crate) streams: BTreeMap<SessionId, Option<SwarmInfo>>,
    /// The swarm information for workers may have changed.
    pub(crate) swarm_info_changed: bool,
    /// The peers reported as unreachable since the last tick.
    pub(crate) unreachable: BTreeSet<u64>,
    /// The last wall-clock time given to the control plane.
    pub(crate) wall_clock: Timestamp,
}

/// The swarm information that a worker receives.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SwarmInfo {
    pub(crate) managers: Vec<String>,
    pub(crate) role: Role,
}

/// A request awaiting its reply, and the reply's route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PendingRequest {
    pub(crate) requester: Requester,
    /// The manager that forwarded the request to the leader.
    pub(crate) via: Option<HostId>,
    /// When the request arrived.
    pub(crate) since: Timestamp,
}

/// The sender of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Requester {
    /// A client, with the number of its attempt.
    Client { client: usize, attempt: u64 },
    /// A node, with the number of its attempt.
    Node { host: HostId, attempt: u64 },
}

impl ManagerProcess {
    pub(crate) fn new(plane: ControlPlane, this_member: Member, eager: bool) -> Self {
        let members = plane.tables().members();
        let mut process = Self {
            plane,
            eager,
            inbox: Vec::new(),
            woken: false,
            outputs: VecDeque::new(),
            performing: false,
            syncing: None,
            members: Vec::new(),
            address_book: AddressBook::new(this_member),
            reachable: BTreeSet::new(),
            was_member: false,
            rejected_since: None,
            leadership: Leadership::Follower { leader: None },
            requests: 0,
            pending: BTreeMap::new(),
            streams: BTreeMap::new(),
            swarm_info_changed: false,
            unreachable: BTreeSet::new(),
            wall_clock: Timestamp::default(),
        };
        process.set_members(members);
        process
    }

    /// Updates the set of managers.
    pub(crate) fn set_members(&mut self, members: Vec<Member>) {
        let own_raft_id = self.plane.config().raft_id;
        self.was_member |= members.iter().any(|member| member.raft_id == own_raft_id);
        self.address_book.set_members(&members, &self.reachable);
        self.members = members;
        self.swarm_info_changed = true;
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.leadership == Leadership::Leader
    }

    /// Returns the leader's address if it is known and is another manager.
    pub(crate) fn leader_elsewhere(&self) -> Option<String> {
        match &self.leadership {
            Leadership::Follower { leader: Some(leader) } => Some(leader.address.clone()),
            _ => None,
        }
    }

    /// Returns the host:port of all managers, the leader first.
    pub(crate) fn addresses(&self) -> Vec<String> {
        let leader = match &self.leadership {
            Leadership::Leader => Some(self.plane.config().raft_id),
            Leadership::Follower { leader } => leader.as_ref().map(|leader| leader.raft_id),
        };
        let mut members: Vec<&Member> = self.members.iter().collect();
        members.sort_by_key(|member| Some(member.raft_id) != leader);
        members.into_iter().map(|member| member.address.clone()).collect()
    }

    /// Returns whether this node should be a manager, as the real shell decides it.
    pub(crate) fn is_manager(&self) -> bool {
        let node = self.plane.config().node;
        self.members.iter().any(|member| member.node == node)
            || self.plane.tables().certificate_role(node) == Some(Role::Manager)
    }
}
