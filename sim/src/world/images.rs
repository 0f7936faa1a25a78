//! Simulates the registry, the hosts' copies of pinned images, and the transfers between hosts.
//!
//! A host takes part in image distribution if its description has a peer address. Otherwise it only pulls, like a node
//! of an earlier release.
//!
//! An image is *pinned* if its reference has a digest. A *pull* downloads from the registry, and a *fetch* from another
//! host. That host serves the fetch only with a *grant*, in which the leader names the image and the fetching node. A
//! *spare copy* is an extra copy of an image that the registry lacks.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_manager_core::Output;
use shoal_manager_core::store::Tables;
use shoal_proto::model::{HeldImage, ImageDigest, ImageGrant, NodeId, Service, TaskSpec, TaskState};
use shoal_worker_core::{Action, Input, PullId};

use super::World;
use crate::host::{SimHost, fatal, temporary};
use crate::limits::PEER_CONNECT_TIMEOUT;
use crate::network::HostId;
use crate::scenario::Scenario;

/// The registry. It has every image that was not built on a host.
#[derive(Debug, Default)]
pub(crate) struct Registry {
    is_down: bool,
    /// The images that were built on a host, and never pushed.
    lacks: BTreeSet<ImageDigest>,
    /// How many downloads of each pinned image have begun.
    downloads: BTreeMap<ImageDigest, u32>,
}

impl Registry {
    /// Describes a grant in these outputs of the leader that is neither for a task nor for a spare copy.
    pub(super) fn unjustified_grant(&self, outputs: &[Output], tables: &Tables) -> Option<String> {
        let plans = outputs.iter().filter_map(|output| match output {
            Output::ImagePlan { plan, .. } => Some(plan),
            _ => None,
        });
        plans
            .flat_map(|plan| &plan.grants)
            .find(|grant| !self.is_justified(grant, tables))
            .map(|grant| format!("{grant:?}"))
    }

    /// Returns whether the grant's node has a live task with the image, or the image deserves a spare copy because the
    /// registry lacks it and a service's current or previous spec uses it.
    fn is_justified(&self, grant: &ImageGrant, tables: &Tables) -> bool {
        let is_for_task = tables
            .node_tasks(grant.node)
            .any(|task| task.desired < TaskState::Shutdown && uses_image(&task.spec, grant.digest));
        if is_for_task {
            return true;
        }
        self.lacks.contains(&grant.digest) && tables.services().any(|service| may_run_image(service, grant.digest))
    }
}

fn uses_image(spec: &TaskSpec, digest: ImageDigest) -> bool {
    ImageDigest::of_reference(&spec.container.image) == Some(digest)
}

/// Returns whether the service uses the image now, or would after a rollback.
fn may_run_image(service: &Service, digest: ImageDigest) -> bool {
    let previous = service.previous_spec.as_ref();
    uses_image(&service.spec.task, digest) || previous.is_some_and(|spec| uses_image(&spec.task, digest))
}

impl<S: Scenario> World<S> {
    /// Tells a worker which images its host has.
    pub(crate) fn feed_images(&mut self, host: HostId) {
        let host_state = &self.hosts[host.0];
        if host_state.description.peer_address.is_some() {
            let held = host_state.images.clone().into_iter().collect();
            self.feed_agent(host, Input::ImagesHeld(held));
        }
    }

    /// Sets a worker's grants, and admits the fetches in progress that they cover. Only an admitted fetch can succeed.
    pub(super) fn grant_images(&mut self, host: HostId, grants: BTreeSet<ImageGrant>) {
        let source = self.hosts[host.0].node;
        for other in &mut self.hosts {
            let node = other.node;
            let Some(agent) = &mut other.agent else {
                continue;
            };
            for (pull, digest, from) in agent.operations.values().filter_map(fetch_of) {
                if from == source && grants.contains(&ImageGrant { digest, node }) {
                    agent.admitted_fetches.insert(pull);
                }
            }
        }
        if let Some(agent) = &mut self.hosts[host.0].agent {
            agent.grants = grants;
        }
    }

    /// Begins a pull or a fetch. Returns a special duration if the image is already present or the source is
    /// unreachable. Returns `None` for a download of the usual duration, and for any other action.
    pub(super) fn begin_download(&mut self, host: HostId, action: &Action) -> Option<Duration> {
        let host_state = &self.hosts[host.0];
        if let Action::Pull { image, .. } = action {
            let digest = ImageDigest::of_reference(image);
            let is_present = host_state.kernel.images.contains(image)
                || digest.is_some_and(|digest| host_state.images.contains_key(&digest));
            if is_present {
                return Some(self.rng.micros(500..3_000));
            }
            if let Some(digest) = digest {
                *self.registry.downloads.entry(digest).or_default() += 1;
            }
            return None;
        }
        let (pull, digest, from) = fetch_of(action)?;
        let grant = ImageGrant {
            digest,
            node: host_state.node,
        };
        let source = self.reachable_peer(host, from).and_then(|source| source.agent.as_ref());
        let is_reachable = source.is_some();
        let is_granted = source.is_some_and(|source| source.grants.contains(&grant));
        let admitted = &mut self.hosts[host.0].agent.as_mut()?.admitted_fetches;
        if is_granted {
            admitted.insert(pull);
        } else {
            admitted.remove(&pull);
        }
        if is_reachable { None } else { Some(PEER_CONNECT_TIMEOUT) }
    }

    /// Ends a pull or a fetch of a pinned image. Returns `None` for any other action.
    pub(super) fn end_download(&mut self, host: HostId, action: &Action) -> Option<Input> {
        let (Action::Pull { pull, image, .. } | Action::FetchImage { pull, image, .. }) = action else {
            return None;
        };
        let pull = *pull;
        let digest = ImageDigest::of_reference(image)?;
        let copy = if let Some(copy) = self.hosts[host.0].images.get(&digest) {
            Ok(copy.clone())
        } else if let Action::FetchImage { peer, .. } = action {
            let Some(source) = self.reachable_peer(host, peer.node) else {
                return Some(Input::PeerUnreachable {
                    pull,
                    failure: temporary("connection timed out".to_owned()),
                });
            };
            let is_admitted = self.hosts[host.0]
                .agent
                .as_ref()
                .is_some_and(|agent| agent.admitted_fetches.contains(&pull));
            match source.images.get(&digest) {
                Some(image) if is_admitted => Ok(image.clone()),
                Some(_) | None => Err(temporary("refused".to_owned())),
            }
        } else if self.registry.is_down {
            Err(temporary("the registry is down".to_owned()))
        } else if self.registry.lacks.contains(&digest) {
            Err(fatal("manifest unknown".to_owned()))
        } else {
            Ok(HeldImage {
                platforms: Vec::new(),
                in_registry: true,
            })
        };
        Some(match copy {
            Ok(copy) => {
                self.hosts[host.0].images.insert(digest, copy);
                self.hosts[host.0].kernel.images.insert(image.clone());
                Input::ImageReady {
                    pull,
                    image: image.clone(),
                }
            }
            Err(failure) => Input::ImageFailed { pull, failure },
        })
    }

    fn reachable_peer(&self, from: HostId, node: NodeId) -> Option<&SimHost> {
        let peer = self.hosts.iter().find(|host| host.node == node)?;
        (peer.agent.is_some() && !peer.is_port_blocked && self.network.connects(from, peer.id)).then_some(peer)
    }
}

/// Returns the pull, the image and the source of a fetch from a peer.
fn fetch_of(action: &Action) -> Option<(PullId, ImageDigest, NodeId)> {
    let Action::FetchImage { pull, image, peer } = action else {
        return None;
    };
    Some((*pull, ImageDigest::of_reference(image)?, peer.node))
}
