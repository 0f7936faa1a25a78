//! Starts the network thread, and opens and closes its scopes. The local *scope* has the networks of standalone
//! containers, and the swarm scope those of tasks. Opening a scope adopts what an earlier run of the daemon left.
//!
//! The swarm scope's eBPF programs are slow to load, so they may be *deferred* until they are needed (see `scope`).

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::mpsc::sync_channel;

use shoal_proto::model::Cidr;
use tokio::sync::{mpsc, watch};

use super::bridge::LocalBridge;
use super::bridge_address::bridge_address;
use super::endpoints::Endpoints;
use super::forwarding::start_forwarding;
use super::host_links::link_names;
use super::local_networks::LocalNetworks;
use super::overlays::Overlays;
use super::scope::{NewScope, Scopes, can_defer_programs};
use super::validate::invalid;
use super::verify_schedule::VerifySchedule;
use super::wireguard::TunnelState;
use super::{Actor, Job};
use crate::NetworkScope::{self, Local, Swarm};
use crate::error::kernel;
use crate::executor::Executor;
use crate::firewall::ReplyHook;
use crate::notifications::Notifications;
use crate::plan::{NetworkPlan, OverlayRecord, Step};
use crate::state::{NetworkState, StateFiles};
use crate::{LocalMedium, NetworkConfig, NetworkError, SwarmConfig};

/// Starts the thread, which inherits the caller's network namespace, and waits until its netlink sockets are open.
pub(super) fn start(config: NetworkConfig, inbox: mpsc::Receiver<Job>) -> Result<(), NetworkError> {
    let (ready, started) = sync_channel(1);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(kernel("start the network thread"))?;
    std::thread::Builder::new()
        .name("network".to_owned())
        .spawn(move || match Actor::new(config, inbox) {
            Ok(actor) => {
                if ready.send(Ok(())).is_ok() {
                    runtime.block_on(actor.run());
                }
            }
            Err(error) => drop(ready.send(Err(error))),
        })
        .map_err(kernel("start the network thread"))?;
    started.recv().unwrap_or(Err(NetworkError::Stopped))
}

impl Actor {
    fn new(config: NetworkConfig, inbox: mpsc::Receiver<Job>) -> Result<Self, NetworkError> {
        let tag = config.tag(Swarm);
        let executor = Executor::open(&config, tag.retired_group()).map_err(kernel("open netlink sockets"))?;
        // An unreadable file is reported when the swarm scope is opened.
        let stored = StateFiles::new(config.directory(Swarm)).load().unwrap_or_default();
        Ok(Self {
            config,
            swarm: SwarmConfig::default(),
            inbox,
            executor,
            scopes: Scopes::default(),
            endpoints: Endpoints::default(),
            overlays: Overlays::new(tag, &stored),
            locals: LocalNetworks::default(),
            tunnel: TunnelState::closed(tag),
            verify_schedule: VerifySchedule::open().map_err(kernel("subscribe to network changes"))?,
            vips: None,
            is_leaving: false,
            reply_hook: ReplyHook::default(),
        })
    }

    /// Opens the local scope. A new default bridge avoids the subnets in `reserved`.
    pub(super) fn open_local(&mut self, reserved: &[Cidr]) -> Result<(), NetworkError> {
        self.close(Local);
        self.try_open_local(reserved).inspect_err(|_| self.close(Local))
    }

    fn try_open_local(&mut self, reserved: &[Cidr]) -> Result<(), NetworkError> {
        let unwatched_conflicts = watch::Sender::default();
        self.open(Local, reserved, unwatched_conflicts)?;
        // No service publishes ports in this scope, so the table's whole content is known already.
        self.data_path(Local)?.set_services(&[])?;
        self.apply_known_vips(Local)?;
        self.update_swarm_fast_path()
    }

    /// Opens the swarm scope. A new gateway bridge avoids the subnets in `reserved`.
    pub(super) fn open_swarm(
        &mut self,
        swarm: SwarmConfig,
        reserved: &[Cidr],
        notifications: Notifications,
    ) -> Result<(), NetworkError> {
        self.close(Swarm);
        self.swarm = swarm;
        self.try_open_swarm(reserved, notifications)
            .inspect_err(|_| self.close(Swarm))
    }

    fn try_open_swarm(&mut self, reserved: &[Cidr], notifications: Notifications) -> Result<(), NetworkError> {
        let previous_address = self.open(Swarm, reserved, notifications.port_conflicts.clone())?;
        self.tunnel = TunnelState::open(self.config.tag(Swarm), &self.swarm, notifications, &self.overlays)?;
        self.swarm_path()?.update_ping_responders();
        // The adopted VXLAN interfaces still send from the earlier run's address.
        if previous_address.is_some_and(|previous| previous != self.swarm.data_path_addr) {
            self.recreate_tunnels()?;
        }
        if let Some(network) = self.overlays.first_on_wireguard() {
            let port = network.spec.data_path_port;
            if let Err(error) = self
                .tunnel
                .ensure_up(&self.swarm, port, &self.overlays, &mut self.executor)
            {
                // This is retried with the network. Unencrypted networks do not depend on it.
                tracing::warn!(
                    error = &error as &dyn std::error::Error,
                    "failed to start the tunnel for encrypted networks"
                );
            }
        }
        Ok(())
    }

    /// Drops a scope from memory. Its kernel objects and files are left as they are.
    pub(super) fn close(&mut self, scope: NetworkScope) {
        self.scopes.close(scope);
        self.endpoints.forget_scope(scope);
        self.locals.forget_scope(scope);
        self.executor.release_flow_maps(scope);
        if scope == Swarm {
            self.overlays.forget_all();
            self.tunnel = TunnelState::closed(self.config.tag(Swarm));
            self.vips = None;
            self.is_leaving = false;
        }
    }

    /// Loads the swarm scope's eBPF programs and fills their maps, if that was deferred.
    pub(super) fn load_deferred_programs(&mut self) -> Result<(), NetworkError> {
        let Some(mesh) = self.scopes.load_deferred_programs(&self.config, &mut self.executor)? else {
            return Ok(());
        };
        // Set the virtual IPs even if switching the published ports to eBPF fails.
        let replaced = self.swarm_path()?.replace_mesh(mesh);
        self.apply_known_vips(Swarm)?;
        replaced
    }

    /// Creates or adopts a scope's bridge, tables and programs. Returns the data path address of the earlier run.
    fn open(
        &mut self,
        scope: NetworkScope,
        reserved: &[Cidr],
        port_conflicts: watch::Sender<BTreeSet<String>>,
    ) -> Result<Option<IpAddr>, NetworkError> {
        let files = StateFiles::new(self.config.directory(scope));
        files.create_directories()?;
        let stored = files.load()?;
        let gateway = bridge_address(&self.config, scope, &mut self.executor, reserved, stored.bridge_subnet)?;
        let bridge = LocalBridge::new(
            &self.config,
            scope,
            gateway,
            self.swarm.data_path_addr,
            &mut self.executor,
        )?;
        let present = link_names(&mut self.executor)?;
        // Persist the subnet first, so that it is reused after a crash.
        files.save(&NetworkState {
            bridge_subnet: Some(bridge.gateway),
            ..stored.clone()
        })?;
        self.set_up_bridge(scope, &bridge, &present)?;

        // The stored endpoints and the kernel's features decide whether the programs are loaded now.
        let endpoints = files.load_endpoints()?;
        if scope == Swarm {
            let hook = self.executor.find_reply_hook(self.config.use_egress_hook);
            self.reply_hook = hook.map_err(kernel("probe kernel features"))?;
        }
        let defers_programs =
            scope == Swarm && endpoints.is_empty() && can_defer_programs(&self.config, &stored, self.reply_hook);
        let new_scope = NewScope {
            scope,
            files,
            bridge,
            inherited_containers: endpoints.keys().cloned().collect(),
            defers_programs,
            reply_hook: self.reply_hook,
            port_conflicts,
        };
        self.scopes.open(new_scope, &self.config, &mut self.executor)?;

        // Adopt the records before the firewall starts, because its rules are derived from them.
        self.endpoints.adopt(scope, self.config.tag(scope), endpoints);
        self.locals.adopt(scope, stored.locals);
        if scope == Swarm {
            self.overlays.adopt(stored.networks, &present, &mut self.executor)?;
            self.configure_adopted_overlays()?;
        }
        self.update_adopted_links(scope, &present)?;
        self.endpoints.restore_ports(scope);

        // Enable forwarding last, once the rules that guard the container subnets exist.
        self.start_firewall(scope)?;
        start_forwarding(&self.config, &mut self.executor)?;
        Ok(stored.data_path_addr)
    }

    /// Adds any missing return-path rules to the adopted endpoints, and clears the earlier run's workarounds for faulty
    /// paths between hosts.
    fn configure_adopted_overlays(&mut self) -> Result<(), NetworkError> {
        if self.scopes.namespaces_track_return_path() {
            let files = self.scopes.get(Swarm)?.files();
            self.endpoints
                .restore_return_path(self.reply_hook, files, &mut self.executor)?;
        }
        self.overlays.apply_offloads();
        self.swarm_path()?.apply_fallback_rules()
    }

    fn set_up_bridge(
        &mut self,
        scope: NetworkScope,
        bridge: &LocalBridge,
        present: &BTreeSet<String>,
    ) -> Result<(), NetworkError> {
        if scope == Local && present.contains(&bridge.name) {
            // `--mtu` may have changed. Set it first, because the bridge's IPv6 sysctls exist only if its MTU allows
            // IPv6.
            self.executor.perform(&NetworkPlan::on_host([Step::Mtu {
                name: bridge.name.clone(),
                mtu: bridge.mtu,
            }]))?;
        }
        self.executor.perform(&bridge.plan(present))
    }

    /// Applies this run's options to the `present` links, which an earlier run may have created with other settings or
    /// an older version. That does not interrupt traffic. Missing links get their options when they are created.
    fn update_adopted_links(&mut self, scope: NetworkScope, present: &BTreeSet<String>) -> Result<(), NetworkError> {
        // A `Join` step sets the options of a bridge port: a VXLAN interface, or a container's veth.
        let mut steps: Vec<Step> = self.overlays.all().filter_map(OverlayRecord::tunnel_port).collect();
        steps.extend(self.endpoints.update_isolation(scope, &self.config.bridges));
        steps.retain(|step| matches!(step, Step::Join { name, .. } if present.contains(name)));

        // Put every bridge in the interface group by which firewall rules recognize Shoal's bridges.
        let mut bridges = Vec::new();
        for local in self.locals.in_scope(scope) {
            if !matches!(local.spec.medium, LocalMedium::Shared(_)) {
                bridges.push(&local.bridge);
            }
        }
        bridges.extend(self.overlays.all().map(|network| &network.bridge));
        bridges.push(&self.scopes.get(scope)?.bridge().name);
        bridges.retain(|name| present.contains(*name));
        steps.extend(bridges.into_iter().map(|name| Step::BridgeGroup { name: name.clone() }));
        self.executor.perform(&NetworkPlan::on_host(steps))
    }

    fn start_firewall(&mut self, scope: NetworkScope) -> Result<(), NetworkError> {
        let needs_isolation = !self.config.bridges.inter_container;
        let mut path = self.data_path(scope)?;
        path.detach_stale_mesh()?;
        path.start_rules()?;
        if needs_isolation && self.scopes.get(scope)?.lacks_isolation() {
            return Err(invalid(
                "--icc",
                "false",
                "isolating containers needs a kernel with NF_TABLES_BRIDGE",
            ));
        }
        Ok(())
    }
}
