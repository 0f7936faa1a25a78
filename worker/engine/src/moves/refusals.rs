//! Finds the reasons why a container cannot leave its host, or could not run on this one, before anything is stopped.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use shoal_fs::mount_table::check_unmounted;
use shoal_network::{AttachmentNetwork, EndpointConfig, HostNetworks, LocalMember};
use shoal_plugin::{Capability, Plugins};
use shoal_proto::model::MountKind;
use shoal_volume::Volumes;

use super::{WRITABLE_LAYER, refusal};
use crate::base::Base;
use crate::containers::Containers;
use crate::docker_mounts::DockerMounts;
use crate::logs::Shippers;
use crate::mounts::{check, requested_mounts};
use crate::move_manifest::ContainerDescription;
use crate::planner::Planner;
use crate::subsystems::Subsystems;
use crate::threads::Threads;
use crate::{ContainerError, ContainerSpec, ContainerView, MoveManifest};

#[derive(Debug)]
pub(super) struct MoveChecks {
    containers: Arc<Containers>,
    volumes: Volumes,
    docker: DockerMounts,
    networks: HostNetworks,
    plugins: Plugins,
    threads: Threads,
    shippers: Arc<Shippers>,
    planner: Arc<Planner>,
}

impl MoveChecks {
    pub(super) fn new(base: &Base, subsystems: &Subsystems) -> Self {
        Self {
            containers: base.containers.clone(),
            volumes: base.volumes.clone(),
            docker: base.docker.clone(),
            networks: base.networks.clone(),
            plugins: base.plugins.clone(),
            threads: base.threads.clone(),
            shippers: subsystems.shippers.clone(),
            planner: subsystems.planner.clone(),
        }
    }

    pub(super) async fn check_requirements(self: &Arc<Self>, spec: ContainerSpec) -> Result<(), ContainerError> {
        self.shippers.check_log_driver(&spec).await?;
        for mount in requested_mounts(&spec) {
            if let MountKind::Volume { options, .. } = mount.kind {
                self.check_volume_driver(&options.driver).await?;
            }
        }
        self.threads.run(self, move |this| this.check_paths(&spec)).await
    }

    pub(super) async fn check_volume_driver(&self, name: &str) -> Result<(), ContainerError> {
        if matches!(name, "" | "local") {
            return Ok(());
        }
        let found = self.plugins.get(name, Capability::Volume).await;
        found
            .map(drop)
            .map_err(|error| refusal(format!("volume driver {name}: {}", shoal_fs::chain(&error))))
    }

    /// Returns the container's spec, unless the container is tied to others on this host.
    pub(super) fn movable_spec(&self, view: &ContainerView) -> Result<ContainerSpec, ContainerError> {
        let id = view.record.id.as_str();
        let name = &view.record.name;
        let stored = self
            .containers
            .stored(id)
            .ok_or_else(|| refusal(format!("{name} is not a standalone container")))?;
        if view.paused {
            return Err(refusal(format!("container {name} is paused: unpause it first")));
        }
        check_independent(&stored.spec)?;
        let others = self
            .containers
            .all()
            .into_iter()
            .filter_map(|other| self.containers.stored(&other.record.id));
        for other in others {
            if dependencies(&other.spec).any(|reference| reference == id || reference == name) {
                let other = &other.spec.name;
                return Err(refusal(format!(
                    "container {other} links to {name} or shares its namespaces: remove {other} first"
                )));
            }
        }
        Ok(stored.spec.clone())
    }

    /// Fails if something is mounted in a tree that the move would copy and then delete.
    pub(super) fn check_no_mounts(&self, manifest: &MoveManifest) -> Result<(), ContainerError> {
        if let Some(container) = manifest.container_id() {
            let layer = self.containers.dir(&container).file(WRITABLE_LAYER);
            check_unmounted(&layer).map_err(|error| refusal(format!("cannot copy the writable layer: {error}")))?;
        }
        for name in manifest.copied_volumes() {
            self.volumes.check_no_mounts(name)?;
        }
        Ok(())
    }

    /// Replaces the source's local networks by those of this host that have the same names.
    pub(super) fn localize_networks(&self, container: &mut ContainerDescription) -> Result<(), ContainerError> {
        let spec = &mut container.spec;
        let local = self.networks.list();
        for config in &mut spec.networks {
            let AttachmentNetwork::Local(id) = config.network else {
                continue;
            };
            let name = container.networks.get(&id).cloned().unwrap_or_else(|| id.to_string());
            let found = local.iter().find(|view| view.record.spec.name == name);
            let found = found.ok_or_else(|| refusal(format!("network {name} not found: create it there first")))?;
            config.network = AttachmentNetwork::Local(found.record.id);
            // The network mode may be a prefix of the source's network ID, which means nothing on this host.
            if id.to_string().starts_with(&spec.network_mode) {
                spec.network_mode = name;
            }
        }
        Ok(())
    }

    /// Validates a manifest like a create request, as far as that is possible without the image. Call it after
    /// [`Self::localize_networks`].
    pub(super) fn check_host(&self, manifest: &MoveManifest) -> Result<(), ContainerError> {
        for volume in &manifest.volumes {
            self.volumes.check_arrival(volume)?;
        }
        let Some(ContainerDescription { spec, networks, .. }) = &manifest.container else {
            return Ok(());
        };
        spec.check()?;
        check_independent(spec)?;
        self.check_paths(spec)?;
        for config in &spec.networks {
            let is_known_here = self.networks.name_of(config.network).is_some();
            if !is_known_here && let Some(id) = config.network.id() {
                let name = networks.get(&id).cloned().unwrap_or_else(|| id.to_string());
                return Err(refusal(format!("network {name} not found")));
            }
            self.networks.check(config)?;
            self.check_addresses(config)?;
        }
        Ok(self.networks.check_ports(&spec.ports)?)
    }

    /// Checks the bind sources and devices.
    fn check_paths(&self, spec: &ContainerSpec) -> Result<(), ContainerError> {
        let mut mounts = requested_mounts(spec);
        self.docker.redirect(&mut mounts)?;
        // Unlike a create request, a move never creates a bind source: the container expects its files there.
        for mount in &mounts {
            if let MountKind::Bind { source, .. } = &mount.kind
                && !Path::new(source).exists()
            {
                return Err(ContainerError::BindSourceMissing(source.into()));
            }
        }
        check(&mounts, spec)?;
        self.planner.host_resources(spec).map(drop)
    }

    /// Fails if another container on the local network already has one of the endpoint's static addresses.
    fn check_addresses(&self, config: &EndpointConfig) -> Result<(), ContainerError> {
        let AttachmentNetwork::Local(id) = config.network else {
            return Ok(());
        };
        let network = self.networks.find(&id.to_string())?;
        let static_addresses = [config.address.map(IpAddr::V4), config.address6.map(IpAddr::V6)];
        for address in static_addresses.into_iter().flatten() {
            let has_address = |member: &LocalMember| {
                member.address.address == address || member.ipv6.as_ref().is_some_and(|ipv6| ipv6.address == address)
            };
            if network.members.values().any(has_address) {
                return Err(refusal(format!(
                    "Address already in use: {address} on network {}",
                    network.record.spec.name
                )));
            }
        }
        Ok(())
    }
}

fn check_independent(spec: &ContainerSpec) -> Result<(), ContainerError> {
    let Some(other) = dependencies(spec).next() else {
        return Ok(());
    };
    Err(refusal(format!(
        "container {} links to container {other} or shares its namespaces, which works only on one host",
        spec.name
    )))
}

/// The containers that a spec links to or whose namespaces it joins.
fn dependencies(spec: &ContainerSpec) -> impl Iterator<Item = &str> {
    spec.joined_containers()
        .chain(spec.links.iter().filter_map(|link| link.split(':').next()))
}
