//! `swarm init` and `swarm join`: gets this node its first credentials and makes it a member.

use shoal_proto::model::{Availability, NodeId, Role};

use super::actor::SwarmNode;
use super::address::{AddressError, AddressFlags, source_address_for};
use super::init::bootstrap;
use super::member::{Member, StartMode};
use super::state::SwarmState;
use super::{InitParameters, JoinParameters, SwarmError};
use crate::identity::{EnrollError, Enrolled, Keystore, enroll};

impl SwarmNode {
    pub(super) async fn init(&mut self, parameters: InitParameters) -> Result<NodeId, SwarmError> {
        self.ensure_not_in_swarm()?;
        let mut state = self.new_state(&parameters.addresses)?;
        state.managers = vec![state.advertise.to_string()];
        let (enrolled, init) = bootstrap(parameters, &state, self.current_description()).await?;
        let node = enrolled.credentials.holder.node;
        self.become_member(enrolled, state, StartMode::Bootstrap(Box::new(init)))
            .await?;
        Ok(node)
    }

    pub(super) async fn join(&mut self, parameters: JoinParameters) -> Result<(), SwarmError> {
        self.ensure_not_in_swarm()?;
        if parameters.remotes.iter().any(String::is_empty) {
            return Err(SwarmError::EmptyRemote);
        }
        let mut state = match self.new_state(&parameters.addresses) {
            Err(several @ SwarmError::Address(AddressError::Several(_))) => {
                // The host has several addresses, so use the one from which it reaches the managers.
                let source = source_address_for(&parameters.remotes).await;
                let advertise = source.ok_or(several)?.to_string();
                self.new_state(&AddressFlags {
                    advertise,
                    ..parameters.addresses
                })?
            }
            state => state?,
        };
        let enrolled = enroll_with_any(&parameters.remotes, &parameters.token, parameters.availability).await?;
        state.managers = parameters.remotes;
        self.become_member(enrolled, state, StartMode::Join).await
    }

    /// Stores the certificates, starts the manager, and writes the state file last. A crash before that leaves the node
    /// outside any swarm.
    pub(super) async fn become_member(
        &mut self,
        enrolled: Enrolled,
        state: SwarmState,
        start: StartMode,
    ) -> Result<(), SwarmError> {
        self.state_file.remove()?;
        let keystore = Keystore::create(&self.directory, &enrolled)?;
        let peers = self.peers.clone();
        let plugins = self.worker.plugins().clone();
        let mut member = Member::new(&self.directory, keystore, enrolled.credentials, state, peers, plugins)?;
        member.identity.clock().set(enrolled.time);
        let is_join = matches!(start, StartMode::Join);
        if member.role() == Role::Manager
            && let Err(error) = member.start_manager(start).await
        {
            if is_join {
                member.withdraw().await;
            }
            self.state_file.remove()?;
            return Err(error);
        }
        self.state_file.store(&member.state)?;
        self.adopt_member(member).await
    }
}

/// Gets credentials from the first manager that answers. A refusal is final.
async fn enroll_with_any(remotes: &[String], token: &str, availability: Availability) -> Result<Enrolled, SwarmError> {
    let mut last_error = SwarmError::NoRemote;
    for remote in remotes {
        match enroll(remote, token, availability).await {
            Ok(enrolled) => return Ok(enrolled),
            Err(error @ (EnrollError::Unreachable { .. } | EnrollError::TimedOut(_))) => last_error = error.into(),
            Err(refused) => return Err(refused.into()),
        }
    }
    Err(last_error)
}
