//! Holds what the leader knows about each node's images and about each image's nodes, and keeps the two views
//! consistent.
//!
//! A *holder* is a node that has an image, a *requester* is one that asks for it, and a *keeper* is one that is told
//! not to delete it. A *grant* allows a requester to download the image from a holder.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::model::{
    HeldImage, ImageAnswer, ImageDigest, ImageGrant, ImagePlan, ImageRequest, ImageSource, NodeDescription, NodeId,
    Platform,
};

use crate::SessionId;

/// The nodes of format version 5 or later that have connected in this term and are not down.
pub(super) type Nodes = BTreeMap<NodeId, NodeImages>;

/// One node's part in the distribution.
#[derive(Debug, Default)]
pub(super) struct NodeImages {
    pub(super) session: Option<SessionId>,
    /// Whether the node has reported in its current session, and so can be sent plans.
    pub(super) has_reported: bool,
    /// Whether `keep` reflects that report.
    pub(super) is_keep_decided: bool,
    pub(super) name: String,
    pub(super) address: Option<String>,
    pub(super) platform: Platform,
    pub(super) held: BTreeMap<ImageDigest, HeldImage>,
    pub(super) requests: BTreeMap<ImageDigest, TrackedRequest>,
    /// One for each upload in progress.
    pub(super) grants: BTreeSet<ImageGrant>,
    /// The images to keep, with their references.
    pub(super) keep: BTreeMap<ImageDigest, String>,
    sent: ImagePlan,
}

/// A node's request for an image, and the leader's answer.
#[derive(Debug)]
pub(super) struct TrackedRequest {
    pub(super) reported: ImageRequest,
    /// The answer of this leader or an earlier one.
    pub(super) source: Option<ImageSource>,
    /// Whether the node has a task with the image.
    pub(super) has_task: bool,
}

/// What a node's report says about its request for an image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RequestState {
    Open,
    /// The request is still open, after a download from the registry that has just failed.
    RegistryFailed,
    Ended,
}

impl NodeImages {
    /// Begins a session, in which the node has yet to report.
    pub(super) fn open(&mut self, session: SessionId, description: &NodeDescription) {
        self.close();
        self.session = Some(session);
        self.name.clone_from(&description.hostname);
        self.address.clone_from(&description.peer_address);
        self.platform.clone_from(&description.platform);
    }

    /// Forgets what holds for one session only.
    pub(super) fn close(&mut self) {
        self.session = None;
        self.has_reported = false;
        self.is_keep_decided = false;
        self.sent = ImagePlan::default();
    }

    /// Returns the node's plan if it differs from the last one in this session.
    pub(super) fn take_plan(&mut self) -> Option<(SessionId, ImagePlan)> {
        if !self.has_reported {
            return None;
        }
        let session = self.session?;
        let mut answers = BTreeMap::new();
        for (digest, request) in &self.requests {
            if let Some(source) = request.source.clone() {
                let attempt = request.reported.attempt;
                answers.insert(*digest, ImageAnswer { attempt, source });
            }
        }
        let plan = ImagePlan {
            answers,
            grants: self.grants.clone(),
            keep: self.is_keep_decided.then(|| self.keep.values().cloned().collect()),
        };
        if plan == self.sent {
            return None;
        }
        self.sent = plan.clone();
        Some((session, plan))
    }
}

/// The nodes and services that have to do with one image.
#[derive(Debug, Default)]
pub(super) struct Image {
    pub(super) holders: BTreeSet<NodeId>,
    pub(super) requesters: BTreeSet<NodeId>,
    /// The services and revision entries that use the image or would roll back to it, each with its reference.
    pub(super) services: BTreeMap<crate::ObjectKey, String>,
    pub(super) keepers: BTreeSet<NodeId>,
    /// The nodes that failed to fetch a spare copy. Others are tried first.
    pub(super) failed_keepers: BTreeSet<NodeId>,
    /// The failed downloads from the registry since a node last got the image.
    pub(super) registry_failures: u32,
    /// The granted transfers, as source and requester.
    transfers: BTreeSet<(NodeId, NodeId)>,
}

impl Image {
    /// Returns whether there is anything to decide about the image.
    pub(super) fn is_in_use(&self) -> bool {
        !(self.requesters.is_empty()
            && self.services.is_empty()
            && self.keepers.is_empty()
            && self.transfers.is_empty())
    }

    /// Returns whether the record can be dropped.
    pub(super) fn is_empty(&self) -> bool {
        !self.is_in_use() && self.holders.is_empty()
    }

    /// Returns each node that holds the image, with its copy.
    pub(super) fn copies<'a>(
        &'a self,
        digest: ImageDigest,
        nodes: &'a Nodes,
    ) -> impl Iterator<Item = (NodeId, &'a NodeImages, &'a HeldImage)> {
        self.holders.iter().filter_map(move |id| {
            let node = nodes.get(id)?;
            Some((*id, node, node.held.get(&digest)?))
        })
    }

    /// Returns the requests of the nodes that are entitled to the image, because they have a task with it or must keep
    /// it.
    pub(super) fn requests<'a>(
        &'a self,
        digest: ImageDigest,
        nodes: &'a Nodes,
    ) -> impl Iterator<Item = (NodeId, &'a NodeImages, &'a TrackedRequest)> {
        self.requesters.iter().filter_map(move |id| {
            let node = nodes.get(id)?;
            let request = node.requests.get(&digest)?;
            let is_entitled = request.has_task || self.keepers.contains(id);
            is_entitled.then_some((*id, node, request))
        })
    }

    /// Returns whether some holder got the image from a registry.
    pub(super) fn is_in_registry(&self, digest: ImageDigest, nodes: &Nodes) -> bool {
        self.copies(digest, nodes).any(|(.., copy)| copy.in_registry)
    }

    /// Records whether a node has the image. A new holder resets the count of registry failures.
    pub(super) fn set_holder(&mut self, node: NodeId, holds: bool) {
        if !holds {
            self.holders.remove(&node);
            return;
        }
        let is_new_holder = self.holders.insert(node);
        if is_new_holder {
            self.registry_failures = 0;
        }
    }

    /// Records the state of a node's request. The end of the last request resets the count of registry failures.
    pub(super) fn set_requester(&mut self, node: NodeId, state: RequestState) {
        if state == RequestState::RegistryFailed {
            self.registry_failures = self.registry_failures.saturating_add(1);
        }
        if state != RequestState::Ended {
            self.requesters.insert(node);
            return;
        }
        let was_requester = self.requesters.remove(&node);
        if was_requester && self.requesters.is_empty() {
            self.registry_failures = 0;
        }
    }

    /// Drops a node whose record is gone.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.holders.remove(&node);
        self.keepers.remove(&node);
        self.transfers.retain(|(source, _)| *source != node);
    }

    /// Records the source that was chosen for a node's request.
    pub(super) fn answer(&mut self, digest: ImageDigest, node: NodeId, source: ImageSource, nodes: &mut Nodes) {
        if source == ImageSource::Nowhere && self.keepers.contains(&node) {
            self.failed_keepers.insert(node);
        }
        if let Some(request) = nodes.get_mut(&node).and_then(|node| node.requests.get_mut(&digest)) {
            request.source = Some(source);
        }
    }

    /// Replaces the keepers. Returns the old and the new ones.
    pub(super) fn set_keepers(
        &mut self,
        digest: ImageDigest,
        keepers: BTreeSet<NodeId>,
        nodes: &mut Nodes,
    ) -> BTreeSet<NodeId> {
        let affected: BTreeSet<_> = self.keepers.union(&keepers).copied().collect();
        for id in &affected {
            let Some(node) = nodes.get_mut(id) else { continue };
            match self.services.values().next() {
                Some(reference) if keepers.contains(id) => node.keep.insert(digest, reference.clone()),
                Some(_) | None => node.keep.remove(&digest),
            };
        }
        // Forget the failures once every keeper has the image. Also forget them if a node that has failed was chosen
        // again, which means that no other candidate is left.
        if keepers.is_subset(&self.holders) || !keepers.is_disjoint(&self.failed_keepers) {
            self.failed_keepers.clear();
        }
        self.keepers = keepers;
        affected
    }

    /// Makes the grants match the answered requests. Returns the sources whose grants have changed.
    pub(super) fn update_grants(&mut self, digest: ImageDigest, nodes: &mut Nodes) -> Vec<NodeId> {
        let mut transfers = BTreeSet::new();
        for (requester, _, request) in self.requests(digest, nodes) {
            if let Some(ImageSource::Peer(peer)) = &request.source
                && self.holders.contains(&peer.node)
            {
                transfers.insert((peer.node, requester));
            }
        }
        let mut changed = Vec::new();
        for &(source, node) in transfers.symmetric_difference(&self.transfers) {
            let Some(record) = nodes.get_mut(&source) else { continue };
            if transfers.contains(&(source, node)) {
                record.grants.insert(ImageGrant { digest, node });
            } else {
                record.grants.remove(&ImageGrant { digest, node });
            }
            changed.push(source);
        }
        self.transfers = transfers;
        changed
    }
}
