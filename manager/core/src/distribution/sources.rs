//! Chooses where each node that waits for an image downloads it: from a peer that has it, a *holder*, or from the
//! registry.
//!
//! A peer is preferred, and one with the fewest uploads first. Uploads per node are bounded and every finished download
//! adds a source, so the transfers form a tree. Without a usable peer, one node per platform uses the registry and the
//! others wait for it.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::model::{ImageDigest, ImagePeer, ImageSource, NodeId, PEER_ATTEMPTS_MAX, Platform};

use super::reachability::Reachability;
use super::records::{Image, NodeImages, Nodes, TrackedRequest};
use crate::limits::{PEER_ATTEMPTS_BEFORE_REGISTRY, UPLOADS_PER_NODE};
use crate::store::Tables;

/// What the choice depends on.
#[derive(Debug)]
pub(super) struct SourceContext<'a> {
    pub(super) digest: ImageDigest,
    pub(super) image: &'a Image,
    pub(super) nodes: &'a Nodes,
    pub(super) tables: &'a Tables,
    pub(super) reachability: &'a Reachability,
    /// Whether all nodes have reported, so that an image without holders is known to have none.
    pub(super) is_settled: bool,
}

/// Returns the new answers. The requests that get none keep waiting.
pub(super) fn choose(context: &SourceContext<'_>) -> Vec<(NodeId, ImageSource)> {
    let requests = || context.image.requests(context.digest, context.nodes);
    let mut waiting = requests()
        .filter(|(_, node, request)| node.has_reported && request.source.is_none())
        .peekable();
    if waiting.peek().is_none() {
        return Vec::new();
    }
    let mut chooser = Chooser::new(context);
    let downloading = requests().filter(|(.., request)| request.source == Some(ImageSource::Registry));
    for (_, node, request) in downloading.filter(|(_, node, _)| node.address.is_some()) {
        let downloads = chooser.downloads.entry(&node.platform).or_default();
        downloads.all += 1;
        downloads.stalled += usize::from(request.reported.is_stalled);
    }
    let mut answers = Vec::new();
    for (id, node, request) in waiting {
        if let Some(source) = chooser.choose(id, node, request) {
            answers.push((id, source));
        }
    }
    answers
}

/// The capacity that is left while answers are given.
#[derive(Debug)]
struct Chooser<'a> {
    context: &'a SourceContext<'a>,
    /// The holders that can be told to upload now. Each is paired with its number of uploads, so the idlest is first.
    online: BTreeSet<(usize, NodeId)>,
    /// The holders that have no session at the moment.
    away: Vec<NodeId>,
    downloads: BTreeMap<&'a Platform, RegistryDownloads>,
    is_in_registry: bool,
    /// So many workers are unreachable for their peers that a firewall probably blocks all of them.
    is_blocked: bool,
}

#[derive(Debug, Default)]
struct RegistryDownloads {
    all: usize,
    stalled: usize,
}

impl<'a> Chooser<'a> {
    fn new(context: &'a SourceContext<'a>) -> Self {
        let SourceContext {
            digest,
            image,
            nodes,
            tables,
            reachability,
            ..
        } = *context;
        let mut online = BTreeSet::new();
        let mut away = Vec::new();
        for (id, node, _) in image.copies(digest, nodes) {
            let listens_for_peers = node.address.is_some();
            if !listens_for_peers {
                continue;
            }
            if node.has_reported {
                online.insert((node.grants.len(), id));
            } else {
                away.push(id);
            }
        }
        let is_in_registry = image.is_in_registry(digest, nodes);
        let is_blocked = reachability.is_blocked(|node| is_manager(tables, node));
        Self {
            context,
            online,
            away,
            downloads: BTreeMap::new(),
            is_in_registry,
            is_blocked,
        }
    }

    /// Chooses the source for one request, or returns `None` if the request must wait.
    fn choose(&mut self, id: NodeId, node: &'a NodeImages, request: &TrackedRequest) -> Option<ImageSource> {
        let SourceContext {
            digest,
            nodes,
            is_settled,
            ..
        } = *self.context;
        let failed = &request.reported.failed_peers;
        let may_use_registry = request.has_task && !request.reported.skips_registry;
        let attempts_max = if may_use_registry {
            PEER_ATTEMPTS_BEFORE_REGISTRY
        } else {
            PEER_ATTEMPTS_MAX
        };
        let has_tried_enough = failed.len() >= attempts_max;
        if !has_tried_enough {
            let needs_peer = !may_use_registry || !self.is_in_registry;
            let is_untried = |holder: NodeId| {
                let copy = nodes.get(&holder).and_then(|holder| holder.held.get(&digest));
                holder != id && !failed.contains_key(&holder) && copy.is_some_and(|copy| copy.serves(&node.platform))
            };
            let untried = || self.online.iter().copied().filter(|(_, holder)| is_untried(*holder));
            let mut chosen = untried().find(|(_, holder)| !self.is_probably_unreachable(*holder));
            // If the registry is no alternative, try even a holder that is probably unreachable.
            if chosen.is_none() && needs_peer {
                chosen = untried().next();
            }
            if let Some((uploads, holder)) = chosen {
                return self.use_peer(uploads, holder);
            }
            // Wait for a holder without a session to come back.
            if needs_peer && self.away.iter().any(|holder| is_untried(*holder)) {
                return None;
            }
        }
        if !is_settled {
            None
        } else if may_use_registry {
            // Waiting for another node's download is pointless if this node could not fetch the image from that one.
            let is_unlimited = has_tried_enough || self.is_blocked;
            self.use_registry(node, is_unlimited)
        } else {
            Some(ImageSource::Nowhere)
        }
    }

    fn is_probably_unreachable(&self, node: NodeId) -> bool {
        // Every node must be able to reach the managers' port.
        (self.is_blocked || self.context.reachability.is_unreachable(node)) && !is_manager(self.context.tables, node)
    }

    /// Counts one more upload for the holder, which has `uploads` so far. Returns `None` if it is at its limit.
    fn use_peer(&mut self, uploads: usize, holder: NodeId) -> Option<ImageSource> {
        if uploads >= UPLOADS_PER_NODE {
            return None;
        }
        let node = self.context.nodes.get(&holder)?;
        let peer = ImagePeer {
            node: holder,
            name: node.name.clone(),
            address: node.address.clone()?,
        };
        self.online.remove(&(uploads, holder));
        self.online.insert((uploads + 1, holder));
        Some(ImageSource::Peer(peer))
    }

    /// Sends the node to the registry, or returns `None` if enough nodes of its platform are downloading from there.
    ///
    /// The limit is one download, and a second if one stalls. From the second failure on, each failure doubles the
    /// limit, so that a registry that is down does not make many nodes time out one after another. The download of a
    /// node that does not listen for its peers does not count, because waiting for it would help no other node.
    fn use_registry(&mut self, node: &'a NodeImages, is_unlimited: bool) -> Option<ImageSource> {
        let downloads = self.downloads.entry(&node.platform).or_default();
        let doublings = self.context.image.registry_failures.saturating_sub(1);
        let limit = 2_usize.saturating_pow(doublings);
        let running = downloads.all.saturating_sub(downloads.stalled.min(1));
        if running >= limit && !is_unlimited {
            return None;
        }
        downloads.all += usize::from(node.address.is_some());
        Some(ImageSource::Registry)
    }
}

/// Returns whether the node is a member of the Raft group.
pub(super) fn is_manager(tables: &Tables, node: NodeId) -> bool {
    tables.node(node).is_some_and(|node| node.manager.is_some())
}
