//! The state of a node that is in a swarm: its credentials and, if it is a manager, the running manager.
//!
//! A manager's *data key* encrypts its Raft log. With autolock, the swarm's *unlock key* encrypts the data key. When
//! the unlock key changes, the manager *relocks*: it rotates the data key too, and re-encrypts the log.

use std::path::{Path, PathBuf};
use std::time::Duration;

use shoal_fs::remove_directory;
use shoal_manager::backup::Backup;
use shoal_manager::keys::UnlockKey;
use shoal_manager::tls::NodeTls;
use shoal_manager::{Manager, ManagerConfig, ManagerError, ManagerExit};
use shoal_peer::Peers;
use shoal_plugin::Plugins;
use shoal_proto::model::Role;
use shoal_spawn::spawn_blocking;
use shoal_worker::Authority;
use tokio::time::{Instant, sleep_until};

use super::SwarmError;
use super::dial::dial_address;
use super::discovery::Responder;
use super::peer_port::PeerPort;
use super::state::SwarmState;
use crate::identity::{Credentials, Keystore, NodeIdentity, node_tls, renew};
use crate::limits::RENEW_RETRY;

/// A node in a swarm.
#[derive(Debug)]
pub(super) struct Member {
    pub(super) identity: NodeIdentity,
    pub(super) tls: NodeTls,
    pub(super) state: SwarmState,
    pub(super) manager: Option<Manager>,
    /// Replies to discovery queries while this node is a manager.
    responder: Option<Responder>,
    /// Accepts the connections over which other nodes fetch images and data.
    peer_port: PeerPort,
    pub(super) keystore: Keystore,
    directory: PathBuf,
    plugins: Plugins,
    /// The root CA and issuer that the managers last reported.
    authority: Authority,
    /// After a failed unlock key change, the time of the next attempt.
    relock_at: Option<Instant>,
    /// When the certificate was last renewed.
    renewed_at: Option<Instant>,
    /// A certificate renewal was attempted and failed.
    pub(super) renewal_pending: bool,
    /// This node's manager was removed from Raft, so its log is stale.
    removed_from_raft: bool,
}

/// An event from the running manager.
#[derive(Debug)]
pub(super) enum ManagerEvent {
    Exited(ManagerExit),
    /// The swarm's unlock key changed. `None` means that autolock is off.
    Lock(Option<UnlockKey>),
}

/// How to start a manager.
#[derive(Debug)]
pub(super) enum StartMode {
    /// As the first manager of a new swarm.
    Bootstrap(Box<shoal_manager::InitParameters>),
    /// By joining an existing Raft group.
    Join,
    /// From the on-disk state, or by joining if there is none.
    Resume,
    /// As the only manager, from the on-disk state.
    Recover,
    /// As the only manager, from a backup.
    Restore(Box<(Backup, shoal_manager::RestoreParameters)>),
}

impl Member {
    /// Creates a member with these credentials, without starting its manager.
    pub(super) fn new(
        directory: &Path,
        keystore: Keystore,
        credentials: Credentials,
        state: SwarmState,
        peers: Peers,
        plugins: Plugins,
    ) -> Result<Self, SwarmError> {
        let identity = NodeIdentity::new(credentials);
        let tls = node_tls(&identity)?;
        let peer_port = PeerPort::new(peers, identity.current().holder.cluster, &tls);
        Ok(Self {
            peer_port,
            identity,
            tls,
            state,
            manager: None,
            responder: None,
            keystore,
            directory: directory.to_owned(),
            plugins,
            authority: Authority::default(),
            relock_at: None,
            renewed_at: None,
            renewal_pending: false,
            removed_from_raft: false,
        })
    }

    pub(super) fn role(&self) -> Role {
        self.identity.current().holder.role
    }

    pub(super) fn has_renewed_within(&self, span: Duration) -> bool {
        self.renewed_at.is_some_and(|at| at.elapsed() < span)
    }

    /// Records the managers' current CA. Returns whether this node needs a new certificate.
    pub(super) fn update_authority(&mut self, authority: Authority) -> bool {
        self.authority = authority;
        self.is_outdated()
    }

    /// Returns whether the managers' trusted or signing root differs from that of this node's credentials.
    pub(super) fn is_outdated(&self) -> bool {
        let Authority { root_pem, issuer } = &self.authority;
        let current = self.identity.current();
        // An empty value has not been reported yet.
        let root_differs = !root_pem.is_empty() && *root_pem != current.root_pem;
        let issuer_differs = !issuer.is_empty() && *issuer != current.certificate.issuer;
        root_differs || issuer_differs
    }

    /// Starts the manager.
    pub(super) async fn start_manager(&mut self, start: StartMode) -> Result<(), SwarmError> {
        let config = self.manager_config()?;
        // The manager binds the address on which this node may still listen as a worker.
        self.peer_port.release().await;
        // The node was promoted again before it learned of its demotion, so it still has a stale log.
        if matches!(start, StartMode::Join) && self.removed_from_raft {
            self.remove_log().await;
        }
        let is_raft_member = Manager::is_member(&config.data_dir).map_err(ManagerError::from)?;
        let manager = match start {
            StartMode::Bootstrap(init) => Manager::bootstrap(config, *init).await?,
            StartMode::Restore(source) => {
                let (backup, parameters) = *source;
                Manager::restore(config, &backup, parameters).await?
            }
            StartMode::Recover => Manager::recover(config).await?,
            StartMode::Resume if is_raft_member => Manager::start(config).await?,
            StartMode::Join | StartMode::Resume => Manager::join(config, &self.state.managers).await?,
        };
        let responder = Responder::open(manager.handle(), manager.listen_address().port()).await;
        if let Err(error) = &responder {
            tracing::warn!(%error, "failed to start the discovery responder; nodes that lose their managers will not find this one automatically");
        }
        self.manager = Some(manager);
        self.responder = responder.ok();
        self.removed_from_raft = false;
        Ok(())
    }

    /// Makes this node reachable for other nodes, according to its current role and addresses. A node whose manager has
    /// failed listens like a worker, so that data can be moved off its full disk.
    pub(super) async fn update_peer_port(&mut self, manager_has_failed: bool) {
        let listens_as_worker = self.manager.is_none() && (self.role() == Role::Worker || manager_has_failed);
        if listens_as_worker {
            self.peer_port.listen(&self.state, &self.tls).await;
        } else {
            let bound = self.manager.as_ref().map(Manager::listen_address);
            self.peer_port.advertise(&self.state, bound);
        }
    }

    /// Asks the managers to forget this node, because it failed to join them.
    pub(super) async fn withdraw(&self) {
        if let Ok(config) = self.manager_config() {
            Manager::withdraw(&config, &self.state.managers).await;
        }
    }

    fn manager_config(&self) -> Result<ManagerConfig, SwarmError> {
        let holder = self.identity.current().holder;
        Ok(ManagerConfig {
            on_idle: crate::allocator::release_unused_memory,
            node: holder.node,
            cluster: holder.cluster,
            listen: self.state.listen,
            advertise: self.state.advertise.to_string(),
            data_dir: self.raft_directory(),
            data_keys: self.keystore.keys().cloned().ok_or(SwarmError::NotManager)?,
            tls: self.tls.clone(),
            plugins: self.plugins.clone(),
            other_protocol: Some(self.peer_port.protocol()),
        })
    }

    fn raft_directory(&self) -> PathBuf {
        self.directory.join("raft")
    }

    /// Waits for an event from the manager. Never returns if none is running.
    pub(super) async fn manager_event(&mut self) -> ManagerEvent {
        let Some(manager) = &mut self.manager else {
            return std::future::pending().await;
        };
        let handle = manager.handle();
        let keystore = &self.keystore;
        let relock_at = self.relock_at;
        let key_to_apply = async {
            if let Some(at) = relock_at {
                sleep_until(at).await;
            }
            match keystore.pending_key() {
                // A key rotation was interrupted. Reporting the current unlock key makes `relock` complete it.
                Some(_) => keystore.unlock_key().cloned(),
                None => handle.wait_for_unlock_key_change(keystore.unlock_key()).await,
            }
        };
        tokio::select! {
            exit = manager.wait() => {
                self.manager = None;
                self.responder = None;
                self.removed_from_raft = matches!(exit, ManagerExit::Demoted);
                ManagerEvent::Exited(exit)
            }
            key = key_to_apply => ManagerEvent::Lock(key),
        }
    }

    /// Switches the manager to unlock key `key`, or turns autolock off. Completes any interrupted change first.
    pub(super) async fn relock(&mut self, key: Option<UnlockKey>) -> Result<(), SwarmError> {
        // The retry is scheduled first, so that it stays in place if a step below fails.
        self.relock_at = Some(Instant::now() + RENEW_RETRY);
        self.finish_key_rotation().await?;
        if self.keystore.unlock_key() != key.as_ref() {
            self.keystore.start_rotation(key)?;
            self.finish_key_rotation().await?;
        }
        self.relock_at = None;
        Ok(())
    }

    /// If a rotation is in progress, re-encrypts the Raft log with the new data key and then records that in the
    /// keystore.
    async fn finish_key_rotation(&mut self) -> Result<(), SwarmError> {
        let (Some(manager), Some(key)) = (&self.manager, self.keystore.pending_key()) else {
            return Ok(());
        };
        manager.handle().rekey(key).await?;
        Ok(self.keystore.finish_rotation(&self.identity.current())?)
    }

    /// Stops the manager gracefully and keeps its log.
    pub(super) async fn stop_manager(&mut self) {
        self.responder = None;
        if let Some(manager) = self.manager.take() {
            manager.shutdown().await;
        }
    }

    /// Stops the manager and deletes its log and keys, because this node is now a worker.
    pub(super) async fn retire_manager(&mut self) {
        self.stop_manager().await;
        // The keys are kept as long as the log that they decrypt exists.
        if self.remove_log().await
            && let Err(error) = self.keystore.remove_keys()
        {
            tracing::warn!(
                error = &error as &dyn std::error::Error,
                "failed to delete the former manager's data keys"
            );
        }
    }

    /// Deletes the Raft log. Returns whether that succeeded.
    async fn remove_log(&self) -> bool {
        let directory = self.raft_directory();
        let path = directory.clone();
        let removed = spawn_blocking(move || remove_directory(&path)).await;
        let removed = removed.unwrap_or_else(|error| Err(error.into()));
        if let Err(error) = &removed {
            tracing::warn!(path = %directory.display(), %error, "failed to delete the former manager's Raft log");
        }
        removed.is_ok()
    }

    /// Renews the certificate through the first manager that issues one, stores it, and starts using it.
    pub(super) async fn renew(&mut self) -> Result<Role, SwarmError> {
        let current = self.identity.current();
        let mut last_error = SwarmError::NoRemote;
        self.renewal_pending = true;
        for remote in self.state.managers.clone() {
            match renew(&dial_address(&self.state, self.role(), &remote), &self.tls, &current).await {
                Ok(enrolled) => {
                    self.keystore.store(&enrolled)?;
                    let role = enrolled.credentials.holder.role;
                    // All TLS configurations read from the identity, so they use the new certificate too.
                    self.identity.replace(enrolled);
                    self.renewed_at = Some(Instant::now());
                    self.renewal_pending = false;
                    return Ok(role);
                }
                Err(error) => last_error = error.into(),
            }
        }
        Err(last_error)
    }
}
