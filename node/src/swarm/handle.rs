//! The handle through which the rest of the daemon changes and observes membership.

use std::sync::Arc;

use shoal_manager::keys::UnlockKey;
use shoal_proto::model::{Availability, ClusterSpec, NodeId};
use tokio::sync::{mpsc, oneshot, watch};

use super::address::AddressFlags;
use super::{Membership, RestoreParameters, SwarmError, SwarmView};
use crate::limits::{LOCK_TIMEOUT, SWARM_LOAD_TIMEOUT, VOTER_WAIT};

/// The parameters of `swarm init`.
#[derive(Debug, Clone, Default)]
pub struct InitParameters {
    pub addresses: AddressFlags,
    /// The UDP port for overlay traffic. Zero means 4789.
    pub data_path_port: u32,
    pub spec: ClusterSpec,
    pub availability: Availability,
    /// Empty means 10.0.0.0/8.
    pub default_address_pool: Vec<String>,
    /// Zero means 24.
    pub subnet_size: u32,
}

/// The parameters of `swarm join`.
#[derive(Debug, Clone, Default)]
pub struct JoinParameters {
    pub addresses: AddressFlags,
    /// host:port of managers. Any one of them is enough to join.
    pub remotes: Vec<String>,
    /// The join token, which determines the node's role.
    pub token: String,
    pub availability: Availability,
}

/// A handle to the membership actor.
#[derive(Debug, Clone)]
pub struct SwarmHandle {
    pub(super) requests: mpsc::Sender<SwarmCommand>,
    pub(super) view: watch::Receiver<Arc<SwarmView>>,
}

/// A request to the membership actor, with the channel for its reply.
pub(super) enum SwarmCommand {
    Init(Box<InitParameters>, oneshot::Sender<Result<NodeId, SwarmError>>),
    Recover(Box<InitParameters>, oneshot::Sender<Result<NodeId, SwarmError>>),
    Restore(Box<RestoreParameters>, oneshot::Sender<Result<NodeId, SwarmError>>),
    Join(Box<JoinParameters>, oneshot::Sender<Result<(), SwarmError>>),
    Leave(oneshot::Sender<Result<(), SwarmError>>),
    Unlock(String, oneshot::Sender<Result<(), SwarmError>>),
    Stop(oneshot::Sender<()>),
}

impl SwarmHandle {
    /// Runs `work` for whichever manager this node has, and cancels it when that manager stops. Returns when the
    /// actor stops.
    pub(crate) async fn with_each_manager<F: Future<Output = ()>>(
        &self,
        work: impl Fn(shoal_manager::ManagerHandle) -> F,
    ) {
        let mut view = self.watch();
        loop {
            let started = view
                .wait_for(|view| view.manager.is_some())
                .await
                .map(|view| view.manager.clone());
            let Ok(Some(manager)) = started else { return };
            let working = async {
                work(manager.clone()).await;
                // The work runs only once for each manager, so wait for the next manager if it finishes early.
                std::future::pending().await
            };
            let is_same = |current: &shoal_manager::ManagerHandle| current.is_same(&manager);
            let replaced = view.wait_for(|view| !view.manager.as_ref().is_some_and(is_same));
            tokio::select! {
                next = replaced => if next.is_err() { return },
                () = working => {}
            }
        }
    }

    /// Creates a swarm with this node as its first manager. Then waits until the manager has accepted the node's own
    /// session, which completes the node's record in the store.
    ///
    /// # Errors
    /// On failure, the node is in no swarm.
    pub async fn init(&self, parameters: InitParameters) -> Result<NodeId, SwarmError> {
        let node = self
            .call(|reply| SwarmCommand::Init(Box::new(parameters), reply))
            .await??;
        // The swarm exists even if this times out.
        self.wait_until_registered().await;
        Ok(node)
    }

    /// Makes this node the swarm's only manager after the others were lost (`--force-new-cluster`). Addresses that are
    /// not specified are kept.
    ///
    /// # Errors
    /// On failure, the manager either continues unchanged or completes the recovery on its next start.
    pub async fn recover(&self, parameters: InitParameters) -> Result<NodeId, SwarmError> {
        self.call(|reply| SwarmCommand::Recover(Box::new(parameters), reply))
            .await?
    }

    /// Restores a swarm from a backup, with this node as its only manager.
    ///
    /// # Errors
    /// On failure, the node is in no swarm.
    pub async fn restore(&self, parameters: RestoreParameters) -> Result<NodeId, SwarmError> {
        self.call(|reply| SwarmCommand::Restore(Box::new(parameters), reply))
            .await?
    }

    /// Joins a swarm and waits until a manager has accepted this node's session. A manager also waits briefly until it
    /// is a voter.
    ///
    /// # Errors
    /// After [`SwarmError::JoinTimeout`], the join continues in the background. After any other error, the node is in
    /// no swarm.
    pub async fn join(&self, parameters: JoinParameters) -> Result<(), SwarmError> {
        self.call(|reply| SwarmCommand::Join(Box::new(parameters), reply))
            .await??;
        if !self.wait_until_registered().await {
            return Err(SwarmError::JoinTimeout);
        }
        if let Some(manager) = &self.view().manager {
            let voting = manager.wait_for_status(|status| {
                status
                    .members
                    .iter()
                    .any(|listed| listed.is_voter && listed.member.raft_id == status.raft_id)
            });
            // A timeout is no error: the manager has joined, and is still catching up with the log.
            let _catching_up = tokio::time::timeout(VOTER_WAIT, voting).await;
        }
        Ok(())
    }

    /// Waits until a manager has accepted this node's session. Returns false after a timeout.
    async fn wait_until_registered(&self) -> bool {
        let mut view = self.view.clone();
        // Also stop waiting if the node leaves in the meantime.
        let registered = view.wait_for(|view| view.registered || view.membership != Membership::Active);
        tokio::time::timeout(SWARM_LOAD_TIMEOUT, registered).await.is_ok()
    }

    /// Leaves the swarm, whatever the node's role. Stops its tasks and deletes its swarm state.
    ///
    /// # Errors
    /// Fails if the node is not in a swarm, or a file cannot be removed.
    pub async fn leave(&self) -> Result<(), SwarmError> {
        self.call(SwarmCommand::Leave).await?
    }

    /// Unlocks and starts this node's manager.
    ///
    /// # Errors
    /// Fails if the manager is not locked or the key is wrong. A wrong key changes nothing.
    pub async fn unlock(&self, key: String) -> Result<(), SwarmError> {
        self.call(|reply| SwarmCommand::Unlock(key, reply)).await?
    }

    /// Waits, with a timeout, until this node's manager has applied `key` as its unlock key. The manager applies the
    /// change from the state store whether or not anyone waits.
    pub async fn wait_for_unlock_key(&self, key: Option<&UnlockKey>) {
        let mut view = self.view.clone();
        let applied = view.wait_for(|view| view.manager.is_none() || view.unlock_key.as_ref() == key);
        if tokio::time::timeout(LOCK_TIMEOUT, applied).await.is_err() {
            tracing::warn!("this manager has not applied the new unlock key yet");
        }
    }

    /// Stops the manager gracefully, transferring leadership, and then the actor. Containers keep running.
    pub async fn stop(&self) {
        if let Err(error) = self.call(SwarmCommand::Stop).await {
            tracing::debug!(%error, "the swarm actor had already stopped");
        }
    }

    /// Returns the current membership state.
    #[must_use]
    pub fn view(&self) -> Arc<SwarmView> {
        self.view.borrow().clone()
    }

    /// Waits, with a timeout, until the node has loaded its previous swarm state. Until then, it is unknown whether the
    /// node is in a swarm.
    pub async fn wait_until_loaded(&self) {
        let mut view = self.view.clone();
        let known = view.wait_for(|view| view.membership != Membership::Pending);
        if tokio::time::timeout(SWARM_LOAD_TIMEOUT, known).await.is_err() {
            tracing::warn!("loading the swarm state is slow; serving API requests in the meantime");
        }
    }

    /// Subscribes to the membership state.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<Arc<SwarmView>> {
        self.view.clone()
    }

    async fn call<T>(&self, request: impl FnOnce(oneshot::Sender<T>) -> SwarmCommand) -> Result<T, SwarmError> {
        let (reply, response) = oneshot::channel();
        self.requests
            .send(request(reply))
            .await
            .map_err(|_| SwarmError::ShuttingDown)?;
        response.await.map_err(|_| SwarmError::ShuttingDown)
    }
}
