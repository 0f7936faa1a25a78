//! Defers the loading of the swarm scope's eBPF programs until a container or a published port needs them.
//!
//! The kernel's verifier takes longer than all the rest of `swarm join`. Until then, the scope works as it does with
//! nftables. Invariant: while the programs are deferred, the scope has no endpoint, overlay network or published port.

use super::Actor;
use super::mesh::MeshForwarding;
use super::vip::VipState;
use crate::NetworkScope::Swarm;
use crate::firewall::ReplyHook;
use crate::state::NetworkState;
use crate::{Mechanism, NetworkError, NetworkKind};

impl Actor {
    /// Returns whether a swarm scope that has no endpoints can be opened without its programs.
    pub(super) fn can_defer_programs(&self, state: &NetworkState) -> bool {
        // If eBPF was asked for, the lack of it must fail the join.
        let is_required = [self.config.vip_translation, self.config.mesh_forwarding].contains(&Mechanism::Ebpf);
        let has_overlays = state
            .networks
            .values()
            .any(|network| network.spec.kind == NetworkKind::Overlay);
        let has_pins = self.config.directory(Swarm).join("bpf").exists();
        // Without a reply hook, the programs decide whether tasks see their clients' addresses.
        !is_required && !has_overlays && !has_pins && self.reply_hook != ReplyHook::Missing
    }

    /// Loads the programs and fills their maps, if that was deferred.
    pub(super) fn load_deferred_programs(&mut self) -> Result<(), NetworkError> {
        let Some(state) = self.scopes.get_mut(&Swarm).filter(|state| state.defers_programs) else {
            return Ok(());
        };
        let config = &self.config;
        let directory = config.directory(Swarm);
        state.vip_state = VipState::start(
            Swarm,
            config.vip_translation,
            &directory,
            Default::default(),
            &mut self.executor,
        )?;
        let mesh = MeshForwarding::open(Swarm, config.mesh_forwarding, config, &mut self.executor)?;
        state.defers_programs = false;
        let vips = self.vips.clone();
        let mut path = self.swarm_path()?;
        let replaced = path.replace_mesh(mesh);
        vips.map_or(Ok(()), |vips| path.set_virtual_services(&vips))
            .and(replaced)
    }
}
