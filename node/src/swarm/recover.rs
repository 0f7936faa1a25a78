//! `swarm init --force-new-cluster`: this manager continues as the only one, with the swarm state on its disk.
//!
//! The worker, its tasks and the node's credentials are unchanged. So are the addresses, unless new ones are given,
//! because workers look for managers at the addresses that they already know.

use shoal_manager::{Leadership, ManagerHandle, OtherManagers};
use shoal_proto::model::{Availability, NodeId, Role};

use super::actor::SwarmNode;
use super::address::{AddressFlags, DEFAULT_PORT, host_addresses};
use super::member::StartMode;
use super::state::SwarmState;
use super::{InitParameters, SwarmError};
use crate::limits::LEADER_LOST_TIMEOUT;

impl SwarmNode {
    /// Makes this node the swarm's only manager.
    pub(super) async fn recover(&mut self, parameters: &InitParameters) -> Result<NodeId, SwarmError> {
        reject_immutable_flags(parameters)?;
        if self.locked.is_some() {
            return Err(SwarmError::Locked);
        }
        let Some(member) = &self.member else {
            // A node that has failed to resume its membership still counts as a member, and must leave first.
            return Err(if self.is_inactive() {
                SwarmError::NotMember
            } else {
                SwarmError::Member
            });
        };
        if member.role() != Role::Manager {
            return Err(SwarmError::NotManager);
        }
        if let Some(manager) = &member.manager {
            ensure_no_leader(&manager.handle()).await?;
        }
        let state = recovered_state(&member.state, &parameters.addresses, self.advertise_default.as_deref())?;
        self.restart_as_sole_manager(state).await
    }

    /// Restarts the manager as the only one, with the addresses in `state`. If that fails, it is restarted as it was.
    async fn restart_as_sole_manager(&mut self, state: SwarmState) -> Result<NodeId, SwarmError> {
        let Some(member) = &mut self.member else {
            return Err(SwarmError::NotMember);
        };
        member.stop_manager().await;
        let previous = std::mem::replace(&mut member.state, state);
        // Store the addresses before touching the Raft log, because a restart that completes an interrupted recovery
        // advertises them.
        let stored = self.state_file.store(&member.state).map_err(SwarmError::from);
        let outcome = match stored {
            Ok(()) => member.start_manager(StartMode::Recover).await,
            Err(error) => Err(error),
        };
        let node = member.identity.current().holder.node;
        if let Err(error) = outcome {
            member.state = previous;
            // A full disk fails this write too. The manager must still be restarted, which is retried if it fails.
            if let Err(failure) = self.state_file.store(&member.state) {
                let failure: &(dyn std::error::Error + 'static) = &SwarmError::from(failure);
                tracing::error!(
                    error = failure,
                    "failed to store the previous addresses after a failed recovery"
                );
            }
            self.restart_manager().await;
            return Err(error);
        }
        self.record_recovery();
        self.connect_worker().await?;
        Ok(node)
    }
}

/// Rejects flags for settings that a recovery cannot change.
fn reject_immutable_flags(parameters: &InitParameters) -> Result<(), SwarmError> {
    let invalid = |field, value: String| {
        let remedy = "this setting is fixed when the swarm is created; omit the flag when using --force-new-cluster";
        Err(SwarmError::Parameter { field, value, remedy })
    };
    if parameters.data_path_port != 0 {
        return invalid("--data-path-port", parameters.data_path_port.to_string());
    }
    if !parameters.default_address_pool.is_empty() {
        return invalid("--default-addr-pool", parameters.default_address_pool.join(","));
    }
    if parameters.availability != Availability::Active {
        let remedy = "recovery does not change the node's availability; omit the flag and use 'docker node update --availability' afterwards";
        let value = format!("{:?}", parameters.availability).to_lowercase();
        return Err(SwarmError::Parameter {
            field: "--availability",
            value,
            remedy,
        });
    }
    Ok(())
}

/// Fails if the swarm still has a leader, because forcing a new cluster would split it in two.
async fn ensure_no_leader(manager: &ManagerHandle) -> Result<(), SwarmError> {
    let is_only_manager = manager.local_status().members.len() <= 1;
    if is_only_manager {
        return Ok(());
    }
    let mut leadership = manager.leadership();
    // A follower still treats a lost leader as the leader until the election timeout.
    let lost = leadership.wait_for(|leadership| matches!(leadership, Leadership::Follower { leader: None }));
    let has_lost_leader = tokio::time::timeout(LEADER_LOST_TIMEOUT, lost).await.is_ok();
    if !has_lost_leader {
        return Err(SwarmError::HasLeader);
    }
    match manager.search_for_leader().await {
        OtherManagers::HaveLeader => Err(SwarmError::HasLeader),
        OtherManagers::MayHaveLeader => Err(SwarmError::MayHaveLeader),
        OtherManagers::LackLeader => Ok(()),
    }
}

/// Applies the given address flags and keeps the other addresses. The Docker CLI always sends its default listen
/// address, so that value counts as unset.
fn recovered_state(
    previous: &SwarmState,
    specified: &AddressFlags,
    advertise_default: Option<&str>,
) -> Result<SwarmState, SwarmError> {
    let cli_default = format!("0.0.0.0:{DEFAULT_PORT}");
    let mut specified = specified.clone();
    if specified.listen == cli_default {
        specified.listen.clear();
    }
    // A data path address that was the advertise address moves with it. Leaving the flag empty has that effect.
    let follows_advertise = previous.data_path == previous.advertise.ip() && !specified.advertise.is_empty();
    let kept = AddressFlags {
        listen: previous.listen.to_string(),
        advertise: previous.advertise.to_string(),
        data_path: if follows_advertise {
            String::new()
        } else {
            previous.data_path.to_string()
        },
    };
    let mut state = SwarmState::on_host(&specified.or(&kept), advertise_default, &host_addresses())?;
    state.managers = vec![state.advertise.to_string()];
    Ok(state)
}

#[cfg(test)]
mod tests {

    use std::collections::BTreeMap;

    use super::*;

    fn before() -> SwarmState {
        SwarmState {
            listen: "0.0.0.0:2400".parse().unwrap(),
            advertise: "10.0.0.1:2400".parse().unwrap(),
            data_path: "10.0.0.1".parse().unwrap(),
            managers: vec!["10.0.0.1:2400".to_owned(), "10.0.0.2:2377".to_owned()],
            interfaces: BTreeMap::new(),
        }
    }

    #[test]
    fn addresses_are_kept_unless_specified() {
        let specified = AddressFlags {
            listen: "0.0.0.0:2377".to_owned(),
            ..AddressFlags::default()
        };
        let after = recovered_state(&before(), &specified, Some("192.0.2.1")).unwrap();
        assert_eq!(
            after,
            SwarmState {
                managers: vec!["10.0.0.1:2400".to_owned()],
                ..before()
            }
        );
    }

    #[test]
    fn data_path_follows_the_advertise_address() {
        let specified = AddressFlags {
            advertise: "127.0.0.1".to_owned(),
            ..AddressFlags::default()
        };
        let after = recovered_state(&before(), &specified, None).unwrap();
        assert_eq!(after.advertise, "127.0.0.1:2400".parse().unwrap());
        assert_eq!(after.data_path, after.advertise.ip());
        let separate = SwarmState {
            data_path: "10.9.0.1".parse().unwrap(),
            ..before()
        };
        assert_eq!(
            recovered_state(&separate, &specified, None).unwrap().data_path,
            separate.data_path
        );
    }

    #[test]
    fn immutable_settings_are_rejected() {
        let port = InitParameters {
            data_path_port: 4790,
            ..InitParameters::default()
        };
        assert!(
            reject_immutable_flags(&port)
                .unwrap_err()
                .to_string()
                .contains("--data-path-port")
        );
        let pool = InitParameters {
            default_address_pool: vec!["10.0.0.0/8".to_owned()],
            ..InitParameters::default()
        };
        assert!(
            reject_immutable_flags(&pool)
                .unwrap_err()
                .to_string()
                .contains("--default-addr-pool")
        );
        assert!(reject_immutable_flags(&InitParameters::default()).is_ok());
    }
}
