//! The actor's jobs on networks: creating and removing overlay and host-local networks, and setting an overlay's peers.
//!
//! Each job changes the records, saves them, and then updates the links and the firewall to match.
//!
//! `self.tunnel` is the WireGuard tunnel that all encrypted networks share. The `tunnel` field of a network's record
//! names that network's VXLAN interface. `swarm_path()` returns the swarm's data path, which maintains its firewall
//! rules and eBPF maps.

use std::collections::BTreeSet;
use std::net::IpAddr;

use shoal_proto::model::{Cidr, NetworkId};

use super::Actor;
use super::bridge_address::subnet_from_pools;
use super::host_links::{link_names, plain_underlay};
use super::local_networks::{NetworkFamily, check_parent};
use super::overlays::SortedPeers;
use super::validate::check_overlay;
use crate::plan::{
    LocalRecord, NetworkPlan, OverlayRecord, PeerTable, Step, Underlay, local_plan, migrated_routes, network_plan,
};
use crate::{
    AttachmentNetwork, Fallbacks, LocalMedium, LocalNetwork, NetworkError, NetworkKind, NetworkPlanInput, NetworkScope,
    Peer,
};

/// Overlay networks.
impl Actor {
    /// Creates an overlay network, or its missing links. If its settings have changed, recreates it, which fails while
    /// containers are attached.
    pub(super) fn ensure_network(&mut self, spec: NetworkPlanInput) -> Result<(), NetworkError> {
        check_overlay(&spec)?;
        self.scopes.require_open(NetworkScope::Swarm)?;
        if spec.kind == NetworkKind::Overlay {
            self.load_deferred_programs()?;
        }
        let id = spec.id;
        let record = self
            .overlays
            .new_record(spec, self.swarm.data_path_addr, &mut self.executor)?;
        let present = link_names(&mut self.executor)?;
        if let Some(known) = self.overlays.get(id).cloned() {
            if known != record {
                self.ensure_unused(id)?;
                self.forget_network(&known)?;
            } else if self.is_network_up(&record, &present) {
                return Ok(());
            }
        }
        self.overlays.insert(record.clone());
        self.save_networks()?;
        if let Err(error) = self.create_network(&record) {
            // If containers are attached, keep what exists of the network; the operation is retried.
            if self.user_of(id).is_none() {
                self.forget_network(&record)?;
                self.tunnel.stop_if_unused(&self.overlays, &mut self.executor)?;
            }
            return Err(error);
        }
        self.update_responders()?;
        self.overlays.reapply_offloads();
        self.overlays.load_peers(&record, &mut self.executor)?;
        if record.is_ingress() && self.overlays.peers_of(id).is_some_and(PeerTable::is_empty) {
            // A host with no peers never receives a peer update, so record now that there are no other hosts.
            self.swarm_path()?.set_other_hosts(BTreeSet::new())?;
        }
        self.swarm_path()?.update_links()
    }

    /// Returns whether a network's links are among the `present` ones, and the tunnel is up if the network needs it.
    fn is_network_up(&self, network: &OverlayRecord, present: &BTreeSet<String>) -> bool {
        let has_transport = !network.uses_wireguard() || self.tunnel.is_up();
        has_transport && network.links().all(|link| present.contains(link))
    }

    fn create_network(&mut self, record: &OverlayRecord) -> Result<(), NetworkError> {
        let underlay = self.prepare_underlay(record)?;
        let present = link_names(&mut self.executor)?;
        self.executor.perform(&network_plan(record, &underlay, &present))?;
        self.update_all_rules()
    }

    /// Returns a network's underlay. For an encrypted network, first starts the WireGuard tunnel and installs its
    /// firewall rules, before any packet can arrive.
    pub(super) fn prepare_underlay(&mut self, record: &OverlayRecord) -> Result<Underlay, NetworkError> {
        let port = record.spec.data_path_port;
        if !record.uses_wireguard() {
            return plain_underlay(&mut self.executor, self.swarm.data_path_addr, port);
        }
        self.tunnel
            .ensure_up(&self.swarm, port, &self.overlays, &mut self.executor)?;
        self.update_all_rules()?;
        Ok(self.tunnel.underlay(&self.swarm, port))
    }

    /// Updates what answers pings to virtual IPs and liveness probes, after a bridge was created or deleted.
    fn update_responders(&mut self) -> Result<(), NetworkError> {
        let mut path = self.swarm_path()?;
        path.update_ping_responders();
        path.update_probe_replies()
    }

    pub(super) fn remove_network(&mut self, id: NetworkId) -> Result<(), NetworkError> {
        let Some(known) = self.overlays.get(id).cloned() else {
            return Ok(());
        };
        self.ensure_unused(id)?;
        self.forget_network(&known)?;
        self.tunnel.stop_if_unused(&self.overlays, &mut self.executor)?;
        self.update_all_rules()
    }

    /// Deletes a network's interfaces, record and peers. The caller stops the WireGuard tunnel and updates the
    /// firewall.
    fn forget_network(&mut self, known: &OverlayRecord) -> Result<(), NetworkError> {
        self.overlays.remove(known, &mut self.executor)?;
        self.update_responders()?;
        self.tunnel.remove_peers(known.spec.id, &self.overlays);
        self.update_swarm_fast_path()?;
        self.save_networks()
    }

    fn ensure_unused(&self, id: NetworkId) -> Result<(), NetworkError> {
        match self.user_of(id) {
            None => Ok(()),
            Some(container) => Err(NetworkError::Attached {
                network: id,
                container: container.to_owned(),
            }),
        }
    }

    /// Returns a container that prevents the removal of an overlay network, if there is any. While the node is leaving
    /// the swarm, standalone containers do not.
    fn user_of(&self, id: NetworkId) -> Option<&str> {
        let mut users = self.endpoints.on_overlay(id);
        let user = users.find(|user| user.scope == NetworkScope::Swarm || !self.is_leaving)?;
        Some(user.container_id())
    }

    pub(super) fn set_peers(&mut self, id: NetworkId, peers: &[Peer]) -> Result<(), NetworkError> {
        let network = self.overlays.require(id)?.clone();
        let old_remote = self.overlays.current_peers(&network, &mut self.executor)?;
        let own_addresses = self
            .endpoints
            .allocated_on_overlay(id)
            .chain(network.spec.node_address)
            .collect();
        let sorted = SortedPeers::new(&network, peers, self.swarm.data_path_addr, &own_addresses);
        if network.spec.encrypted {
            self.tunnel.set_peers(&network, peers, &self.swarm, &self.overlays);
        }
        self.overlays
            .replace_peers(&network, &old_remote, sorted.remote, &mut self.executor)?;
        self.swarm_path()?.update_hosts()?;
        let old_colocated = self.overlays.replace_colocated(id, sorted.colocated);
        let mut path = self.swarm_path()?;
        if network.is_ingress() {
            let node_addresses = peers.iter().filter_map(|peer| peer.own).collect();
            path.set_other_hosts(node_addresses)?;
            path.update_mesh()?;
        }
        // Of the previous addresses, this flushes only those that are no longer in use.
        path.flush_connections(old_remote.into_keys().chain(old_colocated));
        Ok(())
    }

    pub(super) fn set_fallbacks(&mut self, fallbacks: Fallbacks) -> Result<(), NetworkError> {
        self.overlays.set_fallbacks(fallbacks);
        self.swarm_path()?.update_hosts()?;
        self.overlays.apply_offloads();
        self.swarm_path()?.apply_fallback_rules()
    }

    /// Sets the address at which other hosts reach this one.
    pub(super) fn set_data_path_addr(&mut self, address: IpAddr) -> Result<(), NetworkError> {
        if address == self.swarm.data_path_addr {
            return Ok(());
        }
        self.swarm.data_path_addr = address;
        self.recreate_tunnels()
    }

    /// Recreates the VXLAN interfaces of all networks and the WireGuard tunnel, because they use the data path address
    /// as their source. The bridges and their other ports are kept.
    pub(super) fn recreate_tunnels(&mut self) -> Result<(), NetworkError> {
        let mut removal = NetworkPlan::default();
        let mut specs = Vec::new();
        for network in self.overlays.all() {
            if let Some(name) = &network.tunnel {
                removal.host(Step::LinkRemoved { name: name.clone() });
                specs.push(network.spec.clone());
            }
        }
        self.executor.perform(&removal)?;
        self.tunnel.stop(&self.overlays, &mut self.executor)?;
        for spec in specs {
            self.ensure_network(spec)?;
        }
        // The peer entries and eBPF programs were deleted along with the VXLAN interfaces.
        self.overlays.verify_peers(&mut self.executor)?;
        self.swarm_path()?.reattach_to_ports()?;
        Ok(())
    }
}

/// Host-local networks.
impl Actor {
    /// Returns a subnet from the address pools that overlaps no route or network of this host, and none of `taken`.
    pub(super) fn free_subnet(
        &mut self,
        scope: NetworkScope,
        ipv4: bool,
        mut taken: Vec<Cidr>,
    ) -> Result<Cidr, NetworkError> {
        taken.extend(self.locals.taken_subnets(scope));
        if let Ok(state) = self.scopes.get(scope) {
            taken.push(state.bridge().subnet);
        }
        subnet_from_pools(&self.config.bridges, &mut self.executor, ipv4, taken)
    }

    /// Returns the subnet of this host's instance of a swarm-scoped network, and chooses it if there is none yet.
    pub(super) fn instance_subnet(
        &mut self,
        scope: NetworkScope,
        family: NetworkFamily,
        taken: Vec<Cidr>,
    ) -> Result<Cidr, NetworkError> {
        if let Some(subnet) = self.locals.instance_subnet(family) {
            return Ok(subnet);
        }
        let subnet = self.free_subnet(scope, family.is_ipv4, taken)?;
        self.locals.choose_instance_subnet(family, subnet);
        Ok(subnet)
    }

    /// Creates or updates a network. Returns the name of its bridge or parent interface.
    pub(super) fn ensure_local(&mut self, scope: NetworkScope, spec: LocalNetwork) -> Result<String, NetworkError> {
        let state = self.scopes.get(scope)?;
        self.locals.check(scope, &spec, state.bridge(), &mut self.executor)?;
        let present = link_names(&mut self.executor)?;
        let record = if let LocalMedium::Shared(link) = spec.medium.clone() {
            self.locals.macvlan_record(scope, spec, &link, &mut self.executor)?
        } else {
            self.locals
                .bridge_record(scope, spec, state.tag(), state.bridge().mtu, &present)?
        };
        let previous = self.locals.insert(record.clone());
        if previous.as_ref() == Some(&record) && present.contains(&record.bridge) {
            self.update_migrated(record.spec.id)?;
            return Ok(record.bridge);
        }
        if let Err(error) = self.create_local(&record, &present) {
            if self.endpoints.user_of_local(record.spec.id).is_none() {
                self.forget_local(record.spec.id)?;
            } else if let Some(previous) = previous {
                // The containers keep their bridge. With the previous record, the next call tries the update again.
                self.locals.insert(previous);
                self.save_networks()?;
            }
            return Err(error);
        }
        Ok(record.bridge)
    }

    fn create_local(&mut self, record: &LocalRecord, present: &BTreeSet<String>) -> Result<(), NetworkError> {
        self.save_networks()?;
        self.executor.perform(&local_plan(record, present))?;
        self.update_migrated(record.spec.id)?;
        // A network that has containers is known to work.
        if self.endpoints.user_of_local(record.spec.id).is_none() {
            check_parent(record, &mut self.executor)?;
        }
        let mut path = self.data_path(record.scope)?;
        path.update_rules()?;
        path.update_links()
    }

    /// Gives a migrated network its routes and rules if it has containers, and removes them otherwise. Does nothing for
    /// any other network.
    pub(super) fn update_migrated(&mut self, id: NetworkId) -> Result<(), NetworkError> {
        let Some(local) = self.locals.get(id).filter(|local| local.spec.is_migrated) else {
            return Ok(());
        };
        let scope = local.scope;
        let routes = migrated_routes(local, self.endpoints.user_of_local(id).is_some());
        self.data_path(scope)?.update_rules()?;
        self.executor.perform(&routes)
    }

    pub(super) fn remove_local(&mut self, id: NetworkId) -> Result<(), NetworkError> {
        let Some(scope) = self.locals.get(id).map(|local| local.scope) else {
            return Ok(());
        };
        if let Some(container) = self.endpoints.user_of_local(id) {
            return Err(NetworkError::Attached {
                network: id,
                container: container.to_owned(),
            });
        }
        self.forget_local(id)?;
        self.data_path(scope)?.update_rules()
    }

    fn forget_local(&mut self, id: NetworkId) -> Result<(), NetworkError> {
        self.locals.remove(id, &mut self.executor)?;
        self.save_networks()
    }

    /// Removes the instances of swarm-scoped networks that no container is attached to.
    pub(super) fn remove_unused_locals(&mut self) -> Result<(), NetworkError> {
        let instances: Vec<NetworkId> = self
            .locals
            .in_scope(NetworkScope::Swarm)
            .map(|local| local.spec.id)
            .collect();
        if instances.is_empty() {
            return Ok(());
        }
        let used: BTreeSet<AttachmentNetwork> =
            self.endpoints.interfaces().map(|interface| interface.network).collect();
        for id in instances {
            if !used.contains(&AttachmentNetwork::Local(id)) {
                self.remove_local(id)?;
            }
        }
        Ok(())
    }
}
