//! Addresses that change while a node is in a swarm: this host's own, and those of managers that are no longer where they
//! were.
//!
//! Others know a node by its certificate, not by its address: it need only call them from the new one. When the managers
//! all moved at once, nobody knows whom to call, and this host's links are searched.

use std::net::SocketAddr;

use shoal_manager::ManagerHandle;
use shoal_proto::model::Role;

use super::actor::SwarmNode;
use super::address::host_addresses;
use super::beacon;
use super::state::SwarmState;
use crate::limits::MANAGERS_KEPT;

impl SwarmNode {
    /// Uses the host's addresses of now, when it lost one that this node uses.
    pub(super) async fn follow_host(&mut self) {
        let Some(member) = &mut self.member else { return };
        let now = member.state.followed(&host_addresses());
        if now == member.state {
            return;
        }
        let before = std::mem::replace(&mut member.state, now);
        let now = &member.state;
        if let Err(error) = self.state_file.store(now) {
            tracing::warn!(error = &error as &dyn std::error::Error, "this host's addresses were not remembered");
        }
        let used = |state: &SwarmState| (state.listen, state.advertise, state.data_path);
        if used(&before) == used(now) {
            return;
        }
        tracing::warn!(before = %before.advertise, now = %now.advertise, "this host's address has changed");
        if member.role() == Role::Manager {
            // The other managers hear of the new address as the manager calls them.
            member.stop_manager().await;
            self.restart_manager().await;
            self.introduce();
        }
        if let Err(error) = self.serve_swarm().await {
            tracing::error!(error = &error as &dyn std::error::Error, "the worker did not follow");
        }
    }

    /// Has this host's manager call the managers that the worker knows: of one that moved lately, its own log may not tell yet.
    pub(super) fn introduce(&mut self) {
        let Some(member) = &self.member else { return };
        let Some(manager) = member.manager.as_ref().map(shoal_manager::Manager::handle) else { return };
        let own = member.state.advertise.to_string();
        let others: Vec<String> = member.state.managers.iter().filter(|other| **other != own).cloned().collect();
        self.seeking.spawn(async move {
            meet(&manager, others).await;
            Vec::new()
        });
    }

    /// Looks for managers on this host's links, unless that goes on already.
    pub(super) fn seek(&mut self) {
        let Some(member) = &self.member else { return };
        if !self.seeking.is_empty() {
            return;
        }
        let known = member.state.managers.iter().filter_map(|manager| manager.rsplit_once(':')?.1.parse().ok());
        let mut ports: Vec<u16> = known.chain([member.state.listen.port()]).collect();
        ports.sort_unstable();
        ports.dedup();
        let holder = member.identity.current().holder;
        let seeker = beacon::Seeker { cluster: holder.cluster, node: holder.node };
        let manager = member.manager.as_ref().map(shoal_manager::Manager::handle);
        self.seeking.spawn(async move {
            let found = beacon::seek(seeker, &ports, &host_addresses()).await;
            tracing::info!(?found, "no leader is heard of: searched this host's links for managers");
            if let Some(manager) = manager {
                meet(&manager, found.iter().map(ToString::to_string)).await;
            }
            found
        });
    }

    /// Has the worker ask the managers that were found, first.
    pub(super) async fn take_found(&mut self, found: Vec<SocketAddr>) {
        let Some(member) = &mut self.member else { return };
        let known = &member.state.managers;
        let mut managers: Vec<String> =
            found.iter().map(ToString::to_string).filter(|one| !known.contains(one)).collect();
        if managers.is_empty() {
            return;
        }
        managers.append(&mut member.state.managers);
        managers.truncate(MANAGERS_KEPT);
        member.state.managers = managers;
        if let Err(error) = self.serve_swarm().await {
            tracing::error!(error = &error as &dyn std::error::Error, "the worker did not follow");
        }
    }
}

async fn meet(manager: &ManagerHandle, addresses: impl IntoIterator<Item = String>) {
    for address in addresses {
        if let Err(error) = manager.meet(&address).await {
            tracing::debug!(address, error = &error as &dyn std::error::Error, "no manager to meet");
        }
    }
}
