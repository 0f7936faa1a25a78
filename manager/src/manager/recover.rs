//! A manager that lost the others for good makes the swarm its own: its log stays, with all that it holds; the other
//! managers are members no longer.
//!
//! The order is what makes it safe to be cut off anywhere. What is to come of the log is worked out before anything is
//! written, so that a refusal changes nothing. The member file is written first, with a new number and a mark; then
//! the log, whose snapshot takes effect whole or not at all; then the mark goes. A start that finds the mark does the
//! same again, over either log.

use std::net::SocketAddr;
use std::time::{SystemTime, UNIX_EPOCH};

use shoal_manager_core::{Founder, Recovery, Restored, Survivor, check_node_description, recover, refound};
use shoal_proto::model::Timestamp;

use super::launch::{Parts, launch};
use super::{Manager, advertised, log_directory, new_raft_id, open_door, own_member, vacant};
use crate::backup::Backup;
use crate::config::{ManagerConfig, RestoreParameters};
use crate::error::ManagerError;
use crate::log::{FileLog, LogStore};
use crate::member::MemberFile;

impl Manager {
    /// Goes on alone from what the data directory holds: what is in the log is kept, also what was not committed. To be
    /// called when the other managers are lost for good; those that come back find that they are no members.
    ///
    /// # Errors
    /// [`ManagerError`]; either nothing was changed, or the next [`Manager::start`] makes it complete.
    pub async fn recover(config: ManagerConfig) -> Result<Self, ManagerError> {
        let member = own_member(&config)?;
        let (mut log, restored) = FileLog::open(&log_directory(&config), config.data_keys.clone())?;
        let (door, address, stop) = open_door(&config).await?;
        let survivor = survivor(&config, address);
        let member = MemberFile { raft_id: survivor.raft_id, ..member };
        let recovery = recover(&restored, &survivor, now())?;
        let restored = settle(&config, &mut log, member, &recovery)?;
        tracing::warn!(dismissed = ?recovery.dismissed, "this manager goes on alone: the others are members no longer");
        launch(&config, Parts { log, restored, member, door, address, stop })
    }
}

impl Manager {
    /// Makes the swarm of a backup anew, with this node, which was never in it, as its only member. Other nodes are down
    /// until they are heard.
    ///
    /// # Errors
    /// [`ManagerError`]; the caller takes back what was written.
    pub async fn restore(
        config: ManagerConfig,
        backup: &Backup,
        place: RestoreParameters,
    ) -> Result<Self, ManagerError> {
        check_node_description(&place.description)?;
        let (mut log, _) = vacant(&config)?;
        let (door, address, stop) = open_door(&config).await?;
        let RestoreParameters { description, availability, data_path_address } = place;
        let manager = survivor(&config, address);
        let member =
            MemberFile { raft_id: manager.raft_id, node: config.node, cluster: config.cluster, recovering: false };
        let founder = Founder { manager, description, availability, data_path_address };
        let recovery = refound(&backup.image, &founder, now())?;
        member.save(&config.data_dir)?;
        log.append(recovery.persist.clone())?;
        launch(&config, Parts { log, restored: recovery.restored(), member, door, address, stop })
    }
}

fn survivor(config: &ManagerConfig, bound: SocketAddr) -> Survivor {
    Survivor { raft_id: new_raft_id(), node: config.node, address: advertised(config, bound) }
}

/// Makes a recovery durable; gives what the log holds then.
fn settle(
    config: &ManagerConfig,
    log: &mut FileLog,
    member: MemberFile,
    recovery: &Recovery,
) -> Result<Restored, ManagerError> {
    MemberFile { recovering: true, ..member }.save(&config.data_dir)?;
    log.append(recovery.persist.clone())?;
    MemberFile { recovering: false, ..member }.save(&config.data_dir)?;
    Ok(recovery.restored())
}

/// The host's clock.
fn now() -> Timestamp {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp(i64::try_from(since.as_nanos()).unwrap_or(i64::MAX))
}
