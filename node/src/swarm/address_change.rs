//! Handles address changes while a node is in a swarm: changes to this host's addresses, and managers that have moved.
//!
//! Nodes are identified by their certificates, not their addresses, so a node that moves only has to reconnect from its
//! new address. If all managers move at once, no known address works, and the node uses LAN discovery.

use std::net::SocketAddr;

use shoal_manager::ManagerHandle;
use shoal_proto::model::Role;
use shoal_spawn::boxed;

use super::actor::SwarmNode;
use super::address::host_addresses;
use super::discovery;
use super::state::SwarmState;
use crate::limits::KNOWN_MANAGERS_MAX;

impl SwarmNode {
    /// Switches to the host's current addresses if it has lost one that this node uses.
    pub(super) async fn update_addresses(&mut self) {
        let Some(member) = &mut self.member else { return };
        let current = member.state.with_host_addresses(&host_addresses());
        if current == member.state {
            return;
        }
        let previous = std::mem::replace(&mut member.state, current);
        let current = &member.state;
        if let Err(error) = self.state_file.store(current) {
            tracing::warn!(
                error = &error as &dyn std::error::Error,
                "failed to store this host's addresses"
            );
        }
        // If only the names of the interfaces have changed, nothing needs to reconnect.
        let addresses_of = |state: &SwarmState| (state.listen, state.advertise, state.data_path);
        if addresses_of(&previous) == addresses_of(current) {
            return;
        }
        tracing::warn!(before = %previous.advertise, now = %current.advertise, "this host's address has changed");
        if member.role() == Role::Manager {
            // The other managers learn the new address when this manager connects to them.
            member.stop_manager().await;
            self.restart_manager().await;
            self.contact_known_managers();
        }
        if let Err(error) = self.connect_worker().await {
            tracing::error!(
                error = &error as &dyn std::error::Error,
                "failed to reconnect the worker from the new address"
            );
        }
    }

    /// Makes this node's manager contact the managers that the worker knows, because its Raft log may not yet have the
    /// address of one that moved recently.
    pub(super) fn contact_known_managers(&mut self) {
        let Some(member) = &self.member else { return };
        let Some(manager) = member.manager.as_ref().map(shoal_manager::Manager::handle) else {
            return;
        };
        let own_address = member.state.advertise.to_string();
        let others: Vec<String> = member
            .state
            .managers
            .iter()
            .filter(|other| **other != own_address)
            .cloned()
            .collect();
        self.discovery_task.spawn(boxed(async move {
            contact_managers(&manager, others).await;
            // This task shares the set of discovery tasks, but discovers no addresses.
            Vec::new()
        }));
    }

    /// Starts LAN discovery of managers, unless it is already running.
    pub(super) fn start_discovery(&mut self) {
        let Some(member) = &self.member else { return };
        if !self.discovery_task.is_empty() {
            return;
        }
        // A manager that has moved probably listens on the same port as before, or on the same one as this node.
        let known_ports = member.state.managers.iter().filter_map(|manager| {
            let (_host, port) = manager.rsplit_once(':')?;
            port.parse().ok()
        });
        let mut ports: Vec<u16> = known_ports.chain([member.state.listen.port()]).collect();
        ports.sort();
        ports.dedup();
        let holder = member.identity.current().holder;
        let requester = discovery::Requester {
            cluster: holder.cluster,
            node: holder.node,
        };
        let manager = member.manager.as_ref().map(shoal_manager::Manager::handle);
        self.discovery_task.spawn(boxed(async move {
            let found = discovery::discover(requester, &ports, &host_addresses()).await;
            tracing::info!(?found, "no leader is reachable; ran LAN discovery of managers");
            if let Some(manager) = manager {
                contact_managers(&manager, found.iter().map(ToString::to_string)).await;
            }
            found
        }));
    }

    /// Puts newly discovered managers first in the list that the worker connects to.
    pub(super) async fn use_discovered(&mut self, found: Vec<SocketAddr>) {
        let Some(member) = &mut self.member else { return };
        let known = &member.state.managers;
        let mut managers: Vec<String> = found
            .iter()
            .map(ToString::to_string)
            .filter(|address| !known.contains(address))
            .collect();
        if managers.is_empty() {
            return;
        }
        managers.append(&mut member.state.managers);
        managers.truncate(KNOWN_MANAGERS_MAX);
        member.state.managers = managers;
        if let Err(error) = self.connect_worker().await {
            tracing::error!(
                error = &error as &dyn std::error::Error,
                "failed to reconnect the worker to the discovered managers"
            );
        }
    }
}

async fn contact_managers(manager: &ManagerHandle, addresses: impl IntoIterator<Item = String>) {
    for address in addresses {
        if let Err(error) = manager.probe_discovered_manager(&address).await {
            tracing::debug!(
                address,
                error = &error as &dyn std::error::Error,
                "failed to contact a manager"
            );
        }
    }
}
