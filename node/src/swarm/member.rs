//! A node in a swarm: its credentials in use, its manager while it is one.

use std::path::{Path, PathBuf};
use std::time::Duration;

use shoal_fs::remove_directory;
use shoal_manager::backup::Backup;
use shoal_manager::keys::UnlockKey;
use shoal_manager::tls::NodeTls;
use shoal_manager::{Manager, ManagerConfig, ManagerEnd, ManagerError};
use shoal_proto::model::Role;
use shoal_worker::Authority;
use tokio::time::{Instant, sleep_until};

use super::SwarmError;
use super::beacon::Beacon;
use super::dial::dial_address;
use super::state::SwarmState;
use crate::identity::{Credentials, NodeIdentity, Vault, node_tls, renew};
use crate::limits::RENEW_RETRY;

/// A node in a swarm.
#[derive(Debug)]
pub(super) struct Member {
    pub(super) identity: NodeIdentity,
    pub(super) tls: NodeTls,
    pub(super) state: SwarmState,
    pub(super) manager: Option<Manager>,
    /// Answers hosts that lost their managers, while this is one.
    beacon: Option<Beacon>,
    pub(super) vault: Vault,
    directory: PathBuf,
    /// Who signs certificates, as the managers said it last.
    authority: Authority,
    /// A change of the lock failed: not tried again before that.
    relock_at: Option<Instant>,
    renewed_at: Option<Instant>,
    /// A renewal was asked for, and failed.
    pub(super) owes_renewal: bool,
    /// The consensus has taken this node's manager out: its log is no member's.
    is_dismissed: bool,
}

/// What becomes of a manager by itself.
#[derive(Debug)]
pub(super) enum ManagerEvent {
    Ended(ManagerEnd),
    /// It is to be locked with this key, or with none.
    Lock(Option<UnlockKey>),
}

/// How a manager comes to run.
#[derive(Debug)]
pub(super) enum Start {
    /// The first of a new swarm.
    Bootstrap(Box<shoal_manager::InitParameters>),
    /// One more of a swarm.
    Join,
    /// Again, from what is on disk; joins when nothing is.
    Resume,
    /// Alone, from what is on disk.
    Recover,
    /// Alone, from a backup.
    Restore(Box<(Backup, shoal_manager::RestoreParameters)>),
}

impl Member {
    /// A member with these credentials; its manager does not run yet.
    pub(super) fn new(
        directory: &Path,
        vault: Vault,
        credentials: Credentials,
        state: SwarmState,
    ) -> Result<Self, SwarmError> {
        let identity = NodeIdentity::new(credentials);
        let tls = node_tls(&identity)?;
        Ok(Self {
            identity,
            tls,
            state,
            manager: None,
            beacon: None,
            vault,
            directory: directory.to_owned(),
            authority: Authority::default(),
            relock_at: None,
            renewed_at: None,
            owes_renewal: false,
            is_dismissed: false,
        })
    }

    pub(super) fn role(&self) -> Role {
        self.identity.current().holder.role
    }

    pub(super) fn has_renewed_within(&self, span: Duration) -> bool {
        self.renewed_at.is_some_and(|at| at.elapsed() < span)
    }

    /// Takes note of who signs certificates. Whether this node needs another one.
    pub(super) fn follow_authority(&mut self, authority: Authority) -> bool {
        self.authority = authority;
        self.is_outdated()
    }

    /// Whether the managers sign, or trust, by another root than this node's certificate knows.
    pub(super) fn is_outdated(&self) -> bool {
        let Authority { root_pem, issuer } = &self.authority;
        let present = self.identity.current();
        let is_other = |told: &str, own: &str| !told.is_empty() && told != own;
        is_other(root_pem, &present.root_pem) || is_other(issuer, &present.certificate.issuer)
    }

    /// Runs the manager.
    pub(super) async fn start_manager(&mut self, start: Start) -> Result<(), SwarmError> {
        let config = self.manager_config()?;
        // It was promoted again before it heard of its demotion.
        if matches!(start, Start::Join) && self.is_dismissed {
            self.forget_log().await;
        }
        let is_member = Manager::is_member(&config.data_dir).map_err(ManagerError::from)?;
        let manager = match start {
            Start::Bootstrap(init) => Manager::bootstrap(config, *init).await?,
            Start::Restore(source) => {
                let (backup, place) = *source;
                Manager::restore(config, &backup, place).await?
            }
            Start::Recover => Manager::recover(config).await?,
            Start::Resume if is_member => Manager::start(config).await?,
            Start::Join | Start::Resume => Manager::join(config, &self.state.managers).await?,
        };
        let beacon = Beacon::open(manager.handle(), manager.listen_address().port()).await;
        if let Err(error) = &beacon {
            tracing::warn!(%error, "hosts that lose their managers will not find this one by themselves");
        }
        (self.manager, self.beacon, self.is_dismissed) = (Some(manager), beacon.ok(), false);
        Ok(())
    }

    fn manager_config(&self) -> Result<ManagerConfig, SwarmError> {
        let holder = self.identity.current().holder;
        Ok(ManagerConfig {
            node: holder.node,
            cluster: holder.cluster,
            listen: self.state.listen,
            advertise: self.state.advertise.to_string(),
            data_dir: self.raft_directory(),
            data_keys: self.vault.keys().cloned().ok_or(SwarmError::NotManager)?,
            tls: self.tls.clone(),
        })
    }

    fn raft_directory(&self) -> PathBuf {
        self.directory.join("raft")
    }

    /// Waits until something becomes of the manager by itself; for ever while none runs.
    pub(super) async fn manager_event(&mut self) -> ManagerEvent {
        let Some(manager) = &mut self.manager else { return std::future::pending().await };
        let handle = manager.handle();
        let (vault, relock_at) = (&self.vault, self.relock_at);
        let lock = async {
            if let Some(at) = relock_at {
                sleep_until(at).await;
            }
            match vault.unsettled() {
                Some(_) => vault.unlock_key().cloned(),
                None => handle.lock_changed(vault.unlock_key()).await,
            }
        };
        tokio::select! {
            end = manager.ended() => {
                (self.manager, self.beacon) = (None, None);
                self.is_dismissed = matches!(end, ManagerEnd::Demoted);
                ManagerEvent::Ended(end)
            }
            key = lock => ManagerEvent::Lock(key),
        }
    }

    /// Locks the manager with `key`, or no longer. A change that was begun is completed first.
    pub(super) async fn relock(&mut self, key: Option<UnlockKey>) -> Result<(), SwarmError> {
        self.relock_at = Some(Instant::now() + RENEW_RETRY);
        self.settle_keys().await?;
        if self.vault.unlock_key() != key.as_ref() {
            self.vault.relock(key)?;
            self.settle_keys().await?;
        }
        self.relock_at = None;
        Ok(())
    }

    async fn settle_keys(&mut self) -> Result<(), SwarmError> {
        let (Some(manager), Some(key)) = (&self.manager, self.vault.unsettled()) else { return Ok(()) };
        manager.handle().rekey(key).await?;
        Ok(self.vault.settle(&self.identity.current())?)
    }

    /// Ends the manager in order; its log stays.
    pub(super) async fn stop_manager(&mut self) {
        self.beacon = None;
        if let Some(manager) = self.manager.take() {
            manager.shutdown().await;
        }
    }

    /// Ends the manager and forgets its log: this node is a worker now.
    pub(super) async fn retire_manager(&mut self) {
        self.stop_manager().await;
        if self.forget_log().await
            && let Err(error) = self.vault.forget_keys()
        {
            tracing::warn!(error = &error as &dyn std::error::Error, "the keys of the former manager's log stay");
        }
    }

    /// Whether it is gone.
    async fn forget_log(&self) -> bool {
        let directory = self.raft_directory();
        let path = directory.clone();
        let removed = tokio::task::spawn_blocking(move || remove_directory(&path)).await;
        let removed = removed.unwrap_or_else(|error| Err(error.into()));
        if let Err(error) = &removed {
            tracing::warn!(path = %directory.display(), %error, "the log of the former manager stays");
        }
        removed.is_ok()
    }

    /// Gets the next certificate from the first manager that gives one, keeps it, and uses it from now on.
    pub(super) async fn renew(&mut self) -> Result<Role, SwarmError> {
        let present = self.identity.current();
        let mut last = SwarmError::NoRemote;
        self.owes_renewal = true;
        for remote in self.state.managers.clone() {
            match renew(&dial_address(&self.state, self.role(), &remote), &self.tls, &present).await {
                Ok(enrolled) => {
                    self.vault.keep(&enrolled)?;
                    let role = enrolled.credentials.holder.role;
                    // All TLS settings follow the identity.
                    self.identity.replace(enrolled);
                    (self.renewed_at, self.owes_renewal) = (Some(Instant::now()), false);
                    return Ok(role);
                }
                Err(error) => last = error.into(),
            }
        }
        Err(last)
    }
}
