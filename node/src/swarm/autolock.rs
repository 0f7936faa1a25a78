//! Autolock: starting a manager without its unlock key, unlocking it, and applying a change of the key.
//!
//! A locked manager serves no swarm requests. Its worker keeps its current assignments, so containers keep running. The
//! unlock key is in the state store, and each manager applies changes to it independently.

use std::sync::Arc;

use shoal_manager::keys::{KeyError, UnlockKey};
use shoal_proto::model::{NodeCertificate, Role};
use shoal_worker::SwarmSession;

use super::SwarmError;
use super::actor::{Locked, SwarmNode};
use super::member::{Member, StartMode};
use super::state::SwarmState;
use crate::identity::{CertificateFiles, FilesError, Keystore, is_locked};

impl SwarmNode {
    /// Resumes the node's previous swarm membership. A locked manager waits for its key.
    pub(super) async fn resume(&mut self) -> Result<(), SwarmError> {
        let Some(state) = self.state_file.load()? else {
            return Ok(());
        };
        match self.resume_with_key(state.clone(), None).await {
            Err(SwarmError::Files(error)) if is_locked(&error) => self.stay_locked(state).await,
            result => result,
        }
    }

    async fn resume_with_key(&mut self, state: SwarmState, unlock: Option<UnlockKey>) -> Result<(), SwarmError> {
        let (keystore, credentials) = Keystore::open(&self.directory, unlock)?.ok_or(SwarmError::NotMember)?;
        let peers = self.peers.clone();
        let plugins = self.worker.plugins().clone();
        let mut member = Member::new(&self.directory, keystore, credentials, state, peers, plugins)?;
        self.locked = None;
        if member.role() == Role::Manager {
            self.member = Some(member);
            self.restart_manager().await;
        } else {
            // Finish a demotion that a crash may have interrupted.
            member.retire_manager().await;
            self.member = Some(member);
        }
        self.connect_worker().await
    }

    /// Records that the manager is locked, and gives the worker a session that cannot connect, so that it keeps running
    /// its saved assignments.
    async fn stay_locked(&mut self, state: SwarmState) -> Result<(), SwarmError> {
        let holder = CertificateFiles::new(&self.directory)
            .holder()?
            .ok_or(SwarmError::NotMember)?;
        tracing::warn!("this manager is locked; run 'docker swarm unlock' or 'shoal swarm unlock' to start it");
        let session = SwarmSession {
            node: holder.node,
            managers: state.managers.clone(),
            data_path_address: state.data_path,
            connect: Arc::new(LockedConnector),
            certificate: NodeCertificate::default(),
        };
        self.locked = Some(Locked {
            node: holder.node,
            state,
        });
        self.worker
            .join_swarm(session)
            .await
            .map_err(|error| SwarmError::Worker(Box::new(error)))
    }

    /// Starts a locked manager. A wrong key changes nothing.
    pub(super) async fn unlock(&mut self, key: &str) -> Result<(), SwarmError> {
        let Some(locked) = &self.locked else {
            return Err(SwarmError::NotLocked);
        };
        let key: UnlockKey = key.parse().map_err(SwarmError::UnlockKey)?;
        match self.resume_with_key(locked.state.clone(), Some(key)).await {
            Err(SwarmError::Files(FilesError::Key(error @ KeyError::WrongKey))) => Err(SwarmError::UnlockKey(error)),
            result => result,
        }
    }

    /// Applies a change of the swarm's unlock key to this manager.
    pub(super) async fn relock(&mut self, key: Option<UnlockKey>) {
        let Some(member) = &mut self.member else { return };
        let is_new_key = key.is_some() && member.keystore.unlock_key() != key.as_ref();
        match member.relock(key).await {
            // Replace the private key, because it was stored in plaintext or under an unlock key that is now revoked.
            Ok(()) if is_new_key => self.renew().await,
            Ok(()) => {}
            Err(error) => {
                let error = &error as &dyn std::error::Error;
                tracing::error!(
                    error,
                    "failed to apply the new unlock key; the previous setting stays in effect until a retry succeeds"
                );
            }
        }
    }

    /// Starts the manager from its on-disk state. The node's tasks keep running even if that fails.
    pub(super) async fn restart_manager(&mut self) {
        let Some(member) = &mut self.member else { return };
        match member.start_manager(StartMode::Resume).await {
            Ok(()) => self.manager_failure.clear(),
            Err(error) => self.record_manager_failure(&error),
        }
    }
}

/// A connector that always fails, because a locked manager has no private key to authenticate with.
#[derive(Debug)]
struct LockedConnector;

#[shoal_boxed_async::boxed_async]
impl shoal_worker::Connect for LockedConnector {
    async fn connect(
        &self,
        _address: &str,
    ) -> Result<tonic::transport::Channel, Box<dyn std::error::Error + Send + Sync>> {
        Err(Box::new(KeyError::Locked))
    }
}
