//! `swarm init --force-new-cluster`: this manager goes on alone, with the swarm as its disk has it.
//!
//! The worker, its tasks and this node's credentials stay as they are. Addresses stay too, unless others are named: the
//! workers look for the managers where they knew them.

use shoal_manager::{Leadership, ManagerHandle};
use shoal_proto::model::{Availability, NodeId, Role};

use super::actor::SwarmNode;
use super::address::{AddressFlags, DEFAULT_PORT, host_addresses};
use super::member::Start;
use super::state::SwarmState;
use super::{InitParameters, SwarmError};
use crate::limits::LEADER_LOST_TIMEOUT;

impl SwarmNode {
    /// Goes on alone.
    pub(super) async fn recover(&mut self, parameters: &InitParameters) -> Result<NodeId, SwarmError> {
        unchangeable(parameters)?;
        if self.locked.is_some() {
            return Err(SwarmError::Locked);
        }
        let Some(member) = &self.member else {
            return Err(if self.is_outside() { SwarmError::NotMember } else { SwarmError::Member });
        };
        if member.role() != Role::Manager {
            return Err(SwarmError::NotManager);
        }
        if let Some(manager) = &member.manager {
            must_be_lost(&manager.handle()).await?;
        }
        let state = recovered_state(&member.state, &parameters.addresses, self.advertise_default.as_deref())?;
        self.go_on(state).await
    }

    async fn go_on(&mut self, state: SwarmState) -> Result<NodeId, SwarmError> {
        let Some(member) = &mut self.member else { return Err(SwarmError::NotMember) };
        member.stop_manager().await;
        let before = std::mem::replace(&mut member.state, state);
        // Before the manager's log: a start that completes a recovery announces these addresses.
        let stored = self.state_file.store(&member.state).map_err(SwarmError::from);
        let outcome = match stored {
            Ok(()) => member.start_manager(Start::Recover).await,
            Err(error) => Err(error),
        };
        let node = member.identity.current().holder.node;
        if let Err(error) = outcome {
            member.state = before;
            self.state_file.store(&member.state)?;
            self.restart_manager().await;
            return Err(error);
        }
        self.note_recovery();
        self.serve_swarm().await?;
        Ok(node)
    }
}

/// What the swarm was made with stays.
fn unchangeable(parameters: &InitParameters) -> Result<(), SwarmError> {
    let refused = |field, value: String| {
        let remedy = "the swarm keeps what it was made with; leave this flag out together with --force-new-cluster";
        Err(SwarmError::Parameter { field, value, remedy })
    };
    if parameters.data_path_port != 0 {
        return refused("--data-path-port", parameters.data_path_port.to_string());
    }
    if !parameters.default_address_pool.is_empty() {
        return refused("--default-addr-pool", parameters.default_address_pool.join(","));
    }
    if parameters.availability != Availability::Active {
        let remedy =
            "the node stays as it is; leave this flag out, and use 'docker node update --availability' afterwards";
        let value = format!("{:?}", parameters.availability).to_lowercase();
        return Err(SwarmError::Parameter { field: "--availability", value, remedy });
    }
    Ok(())
}

/// A swarm that has a leader must not be made two.
async fn must_be_lost(manager: &ManagerHandle) -> Result<(), SwarmError> {
    let alone = |manager: &ManagerHandle| manager.local_status().members.len() <= 1;
    if alone(manager) {
        return Ok(());
    }
    let mut leadership = manager.leadership();
    // A leader that was lost a moment ago is still believed in for an election's time.
    let lost = leadership.wait_for(|leadership| matches!(leadership, Leadership::Follower { leader: None }));
    match tokio::time::timeout(LEADER_LOST_TIMEOUT, lost).await {
        Ok(_) => Ok(()),
        Err(_) => Err(SwarmError::HasLeader),
    }
}

/// The addresses that were named, the others as they were. Docker's client names its default for the one to listen on.
fn recovered_state(
    before: &SwarmState,
    named: &AddressFlags,
    advertise_default: Option<&str>,
) -> Result<SwarmState, SwarmError> {
    let unsaid = format!("0.0.0.0:{DEFAULT_PORT}");
    let listen = Some(&named.listen).filter(|listen| **listen != unsaid).cloned().unwrap_or_default();
    let named = AddressFlags { listen, ..named.clone() };
    let follows = before.data_path == before.advertise.ip() && !named.advertise.is_empty();
    let kept = AddressFlags {
        listen: before.listen.to_string(),
        advertise: before.advertise.to_string(),
        data_path: if follows { String::new() } else { before.data_path.to_string() },
    };
    let mut state = SwarmState::on_host(&named.or(&kept), advertise_default, &host_addresses())?;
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
    fn addresses_stay_unless_others_are_named() {
        let named = AddressFlags { listen: "0.0.0.0:2377".to_owned(), ..AddressFlags::default() };
        let after = recovered_state(&before(), &named, Some("192.0.2.1")).unwrap();
        assert_eq!(after, SwarmState { managers: vec!["10.0.0.1:2400".to_owned()], ..before() });
    }

    #[test]
    fn the_data_path_goes_with_the_advertised_address() {
        let named = AddressFlags { advertise: "127.0.0.1".to_owned(), ..AddressFlags::default() };
        let after = recovered_state(&before(), &named, None).unwrap();
        assert_eq!(after.advertise, "127.0.0.1:2400".parse().unwrap());
        assert_eq!(after.data_path, after.advertise.ip());
        let apart = SwarmState { data_path: "10.9.0.1".parse().unwrap(), ..before() };
        assert_eq!(recovered_state(&apart, &named, None).unwrap().data_path, apart.data_path);
    }

    #[test]
    fn what_the_swarm_was_made_with_is_not_changed_in_silence() {
        let port = InitParameters { data_path_port: 4790, ..InitParameters::default() };
        assert!(unchangeable(&port).unwrap_err().to_string().contains("--data-path-port"));
        let pool = InitParameters { default_address_pool: vec!["10.0.0.0/8".to_owned()], ..InitParameters::default() };
        assert!(unchangeable(&pool).unwrap_err().to_string().contains("--default-addr-pool"));
        assert!(unchangeable(&InitParameters::default()).is_ok());
    }
}
