//! Attachments of standalone containers to overlay networks: which ones this node requests, and what the managers
//! allocated.
//!
//! The agent sends the whole set of requests to the leader whenever the leader has a different one. A request exists
//! from before the container gets its address until after it has released it. The ID of a withdrawn request is never
//! used again.
//!
//! After a restart, the requests come from two sources, in either order: the agent passes the stored ones to `join`,
//! and the engine requests addresses for the containers that it restores. Nothing is published before `finish_restore`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use shoal_proto::model::{
    AssignmentSet, AttachmentAllocation, AttachmentId, AttachmentSpec, Cidr, Id, NetworkId, StandaloneAttachment,
};
use tokio::sync::watch;
use tokio::time::timeout;

use super::error::HostNetworkError;
use crate::limits::ALLOCATION_TIMEOUT;
use crate::{NetworkError, NetworkPlanInput};

/// All attachments that this node's standalone containers request.
pub type RequestedAttachments = Arc<BTreeMap<AttachmentId, AttachmentSpec>>;

#[derive(Debug)]
pub(super) struct Attachments {
    /// The latest assignments from the managers.
    assignments: watch::Sender<Arc<AssignmentSet>>,
    /// What the agent sends to the leader. `None` until the containers of an earlier run have been restored.
    published: watch::Sender<Option<RequestedAttachments>>,
    in_swarm: watch::Sender<bool>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    requests: BTreeMap<AttachmentId, AttachmentSpec>,
    /// Whether the engine has restored the containers of an earlier run. Until then, `requests` may be incomplete.
    is_restored: bool,
}

impl State {
    /// Takes over a request from before a restart, if its container may still need it.
    fn adopt_stored(&mut self, id: AttachmentId, stored: &AttachmentSpec) {
        let is_requested_again = self.requests.values().any(|other| is_same_attachment(other, stored));
        // Once the restore has finished, every container that needs an address has made a request.
        if self.is_restored && !is_requested_again {
            return;
        }
        // The address is allocated to the stored ID, so the stored request replaces any that was made under a new one.
        self.requests.retain(|_, other| !is_same_attachment(other, stored));
        self.requests.insert(id, stored.clone());
    }
}

impl Attachments {
    pub(super) fn new(assignments: watch::Sender<Arc<AssignmentSet>>) -> Self {
        Self {
            assignments,
            published: watch::Sender::default(),
            in_swarm: watch::Sender::default(),
            state: Mutex::default(),
        }
    }

    /// The name of an overlay network that is assigned to this node or attachable.
    pub(super) fn name_of(&self, network: NetworkId) -> Option<String> {
        let assignments = self.assignments.borrow();
        let assigned = assignments.networks.get(&network).map(|network| network.name.clone());
        assigned.or_else(|| assignments.attachable.get(&network).cloned())
    }

    pub(super) fn is_internal(&self, network: NetworkId) -> bool {
        self.assignments
            .borrow()
            .networks
            .get(&network)
            .is_some_and(|network| network.internal)
    }

    /// Starts requesting attachments. `stored` are those in the last assignments before a restart. Containers for which
    /// `may_run` is true keep theirs under the same ID, and therefore keep their addresses.
    pub(super) fn join(
        &self,
        stored: &BTreeMap<AttachmentId, StandaloneAttachment>,
        may_run: impl Fn(&str) -> bool,
    ) -> watch::Receiver<Option<RequestedAttachments>> {
        let kept: Vec<_> = stored
            .iter()
            .filter(|(_, stored)| may_run(&stored.spec.container))
            .collect();
        self.update(|state| {
            for (id, StandaloneAttachment { spec: request, .. }) in kept {
                state.adopt_stored(*id, request);
            }
        });
        self.in_swarm.send_replace(true);
        self.published.subscribe()
    }

    pub(super) fn leave(&self) {
        self.in_swarm.send_replace(false);
        self.update(|state| state.requests.clear());
    }

    /// Drops the requests of all containers except `active`, and starts publishing.
    pub(super) fn finish_restore(&self, active: &BTreeSet<String>) {
        self.update(|state| {
            state.requests.retain(|_, request| active.contains(&request.container));
            state.is_restored = true;
        });
    }

    /// Adds a request. If the container already has one for the network, only its names are updated.
    pub(super) fn request(&self, request: AttachmentSpec) -> AttachmentId {
        self.update(|state| {
            let found = state
                .requests
                .iter_mut()
                .find(|(_, other)| is_same_attachment(other, &request));
            match found {
                Some((id, existing)) => {
                    existing.names = request.names;
                    *id
                }
                None => {
                    let id = AttachmentId::from_random(rand::random());
                    state.requests.insert(id, request);
                    id
                }
            }
        })
    }

    /// Withdraws a container's request for one network, or all its requests.
    pub(super) fn withdraw(&self, container: &str, network: Option<NetworkId>) {
        let is_withdrawn =
            |spec: &AttachmentSpec| spec.container == container && network.is_none_or(|id| id == spec.network);
        self.update(|state| state.requests.retain(|_, request| !is_withdrawn(request)));
    }

    /// Changes the container's name, which is the first DNS name of each of its requests.
    pub(super) fn rename(&self, container: &str, name: &str) {
        self.update(|state| {
            for request in state.requests.values_mut() {
                if request.container == container
                    && let Some(first) = request.names.first_mut()
                {
                    name.clone_into(first);
                }
            }
        });
    }

    /// Returns the container's address and the network's definition, and waits for the managers if it has no address
    /// yet. The request is withdrawn if they reject it or do not reply in time.
    pub(super) async fn allocate(&self, request: AttachmentSpec) -> Result<(Cidr, NetworkPlanInput), HostNetworkError> {
        let container = request.container.clone();
        let network = request.network;
        let reason = match timeout(ALLOCATION_TIMEOUT, self.await_decision(request)).await {
            Ok(decision) => match decision? {
                (AttachmentAllocation::Allocated(address), Some(definition)) => return Ok((address, definition)),
                (AttachmentAllocation::Rejected(reason), _) => reason,
                (AttachmentAllocation::Allocated(_) | AttachmentAllocation::Pending, _) => {
                    "the network has been removed".to_owned()
                }
            },
            Err(_) => {
                "no manager allocated an address in time: check that the swarm has a leader, and try again".into()
            }
        };
        self.withdraw(&container, Some(network));
        let network = self.name_of(network).unwrap_or_else(|| network.to_string());
        Err(HostNetworkError::AttachFailed { network, reason })
    }

    /// Sends a request, and waits until it is no longer pending. Also returns the network's definition, if this node
    /// has it.
    async fn await_decision(
        &self,
        request: AttachmentSpec,
    ) -> Result<(AttachmentAllocation, Option<NetworkPlanInput>), NetworkError> {
        let stopped = |_| NetworkError::Stopped;
        self.in_swarm
            .subscribe()
            .wait_for(|in_swarm| *in_swarm)
            .await
            .map_err(stopped)?;
        let network = request.network;
        let id = self.request(request);
        // A request that is not in the assignments yet counts as pending.
        let decision = |set: &AssignmentSet| {
            set.attachments
                .get(&id)
                .map(|attachment| attachment.allocation.clone())
                .unwrap_or_default()
        };
        let mut assignments = self.assignments.subscribe();
        let set = assignments
            .wait_for(|set| decision(set) != AttachmentAllocation::Pending)
            .await
            .map_err(stopped)?;
        let definition = set
            .networks
            .get(&network)
            .map(|assignment| NetworkPlanInput::from_assignment(network, assignment));
        Ok((decision(&set), definition))
    }

    /// Changes the state, and publishes the requests if they changed.
    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let result = change(&mut state);
        if state.is_restored && self.published.borrow().as_deref() != Some(&state.requests) {
            self.published.send_replace(Some(Arc::new(state.requests.clone())));
        }
        result
    }
}

/// Returns whether two requests are for the same container and network.
fn is_same_attachment(left: &AttachmentSpec, right: &AttachmentSpec) -> bool {
    left.container == right.container && left.network == right.network
}
