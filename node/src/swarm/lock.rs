//! Locked managers: one that starts without the unlock key, one that gets it, and one whose swarm changes it.
//!
//! A locked manager serves nothing of the swarm; the worker beside it goes on with the assignments that it has, so that
//! containers run. Which key locks managers is in the swarm's tables, and each manager follows them by itself.

use std::sync::Arc;

use shoal_manager::keys::{KeyError, UnlockKey};
use shoal_proto::model::{NodeCertificate, Role};
use shoal_worker::SwarmSession;

use super::SwarmError;
use super::actor::{Locked, SwarmNode};
use super::member::{Member, Start};
use super::state::SwarmState;
use crate::identity::{CertificateFiles, FilesError, Vault, is_locked};

impl SwarmNode {
    /// Takes up the swarm that this node was in; one that is locked waits for its key.
    pub(super) async fn resume(&mut self) -> Result<(), SwarmError> {
        let Some(state) = self.state_file.load()? else { return Ok(()) };
        match self.take_up(state.clone(), None).await {
            Err(SwarmError::Files(error)) if is_locked(&error) => self.stay_locked(state).await,
            taken_up => taken_up,
        }
    }

    async fn take_up(&mut self, state: SwarmState, unlock: Option<UnlockKey>) -> Result<(), SwarmError> {
        let (vault, credentials) = Vault::open(&self.directory, unlock)?.ok_or(SwarmError::NotMember)?;
        let mut member = Member::new(&self.directory, vault, credentials, state)?;
        self.locked = None;
        if member.role() == Role::Manager {
            self.member = Some(member);
            self.restart_manager().await;
        } else {
            // What a manager that became a worker was cut off from.
            member.retire_manager().await;
            self.member = Some(member);
        }
        self.serve_swarm().await
    }

    async fn stay_locked(&mut self, state: SwarmState) -> Result<(), SwarmError> {
        let holder = CertificateFiles::new(&self.directory).holder()?.ok_or(SwarmError::NotMember)?;
        tracing::warn!("this manager is locked: 'docker swarm unlock' or 'shoal swarm unlock' starts it");
        let session = SwarmSession {
            node: holder.node,
            managers: state.managers.clone(),
            data_path_address: state.data_path,
            connect: Arc::new(Shut),
            certificate: NodeCertificate::default(),
        };
        self.locked = Some(Locked { node: holder.node, state });
        self.worker.join_swarm(session).await.map_err(|error| SwarmError::Worker(Box::new(error)))
    }

    /// Starts a locked manager. A wrong key changes nothing.
    pub(super) async fn unlock(&mut self, key: &str) -> Result<(), SwarmError> {
        let Some(locked) = &self.locked else { return Err(SwarmError::NotLocked) };
        let key: UnlockKey = key.parse().map_err(SwarmError::UnlockKey)?;
        match self.take_up(locked.state.clone(), Some(key)).await {
            Err(SwarmError::Files(FilesError::Key(error @ KeyError::WrongKey))) => Err(SwarmError::UnlockKey(error)),
            taken_up => taken_up,
        }
    }

    /// The swarm has its managers locked in another way: so is this one from now on.
    pub(super) async fn relock(&mut self, key: Option<UnlockKey>) {
        let Some(member) = &mut self.member else { return };
        let is_new = key.is_some() && member.vault.unlock_key() != key.as_ref();
        match member.relock(key).await {
            // The private key lay in the clear, or under a key that is to open nothing any longer.
            Ok(()) if is_new => self.renew().await,
            Ok(()) => {}
            Err(error) => {
                let error = &error as &dyn std::error::Error;
                tracing::error!(error, "this manager is still locked as before; it is tried again");
            }
        }
    }

    /// Runs the manager on what its disk holds. Its tasks run meanwhile, whatever comes of it.
    pub(super) async fn restart_manager(&mut self) {
        let Some(member) = &mut self.member else { return };
        match member.start_manager(Start::Resume).await {
            Ok(()) => self.manager_failure.clear(),
            Err(error) => self.note_manager_failure(&error),
        }
    }
}

/// A locked manager has no key to show to others.
#[derive(Debug)]
struct Shut;

#[async_trait::async_trait]
impl shoal_worker::Connect for Shut {
    async fn connect(
        &self,
        _address: &str,
    ) -> Result<tonic::transport::Channel, Box<dyn std::error::Error + Send + Sync>> {
        Err(Box::new(KeyError::Locked))
    }
}
