//! Connects the plan to the host: looks up the devices and the other containers that a spec names, and applies new
//! limits to a live container.

use std::fs;
use std::path::PathBuf;

use shoal_runtime::client::KeeperError;
use shoal_runtime::failure::Failure;
use shoal_runtime::host::HostSupport;
use shoal_runtime::spec::DeviceKind;

use super::cdi::{self, DeviceEdits};
use super::devices::{describe, host_devices, node_like};
use super::resources::{DeviceNumbers, check_cpusets, plan_resources};
use crate::engine::{Inner, runtime_id};
use crate::{ContainerError, ContainerSpec, ContainerView, Engine, IpcMode};

/// The host resources that a container uses when it starts. The default is enough to validate a spec.
#[derive(Debug, Default)]
pub(crate) struct HostResources {
    pub(super) devices: DeviceEdits,
    /// The devices that block I/O limits name.
    pub(super) block_devices: DeviceNumbers,
    pub(super) network: Option<JoinedNetwork>,
}

/// What comes with the network namespace of another container.
#[derive(Debug)]
pub(super) struct JoinedNetwork {
    pub(super) hostname: String,
    pub(super) domainname: Option<String>,
    /// The directory with its `hosts`, `hostname` and `resolv.conf`.
    pub(super) etc_files: PathBuf,
}

impl Engine {
    /// Replaces the names of the containers whose namespaces the spec joins by their IDs, so that a rename does not
    /// affect it. Since they must exist first, containers cannot join each other in a circle.
    pub(crate) fn pin_namespaces(&self, spec: &mut ContainerSpec) -> Result<(), ContainerError> {
        let id_of = |namespace: &str, reference: &str| {
            self.inner.to_join(namespace, reference).map(|view| view.record.id.clone())
        };
        if let Some(reference) = spec.network_container() {
            spec.network_mode = format!("container:{}", id_of("network", reference)?);
        }
        if let Some(reference) = &mut spec.pid_container {
            *reference = id_of("PID", reference)?;
        }
        if let IpcMode::Container(reference) = &mut spec.ipc_mode {
            *reference = id_of("IPC", reference)?;
        }
        Ok(())
    }
}

impl Inner {
    /// Looks up the host resources for a container's start. Does no I/O unless the spec names devices.
    pub(crate) fn host_resources(&self, spec: &ContainerSpec) -> Result<HostResources, ContainerError> {
        let (nodes, rules) = host_devices(spec)?;
        let mut devices = DeviceEdits { nodes, rules, ..DeviceEdits::default() };
        cdi::inject(&spec.device_requests, &self.defaults.cdi_spec_dirs, &mut devices)?;
        if let Some(other) = &spec.pid_container {
            self.check_same_user_namespace("PID", spec, &self.running_to_join("PID", other)?)?;
        }
        if let IpcMode::Container(other) = &spec.ipc_mode {
            let other = self.running_to_join("IPC", other)?;
            self.check_shareable(&other)?;
            self.check_same_user_namespace("IPC", spec, &other)?;
        }
        // The host's root is privileged over every network namespace, so a container that is not remapped can join any.
        if let Some(other) = spec.network_container().filter(|_| self.defaults.user_namespace_of(spec).is_some()) {
            self.check_same_user_namespace("network", spec, &self.running_to_join("network", other)?)?;
        }
        let network = spec.network_container().map(|other| self.joined_network(other)).transpose()?;
        Ok(HostResources { devices, block_devices: block_devices(spec)?, network })
    }

    /// Validates the spec's limits, and applies those that can change to the container's process if it has one. Returns
    /// a warning for each limit that the host cannot enforce.
    pub(crate) fn update_resources(&self, id: &str, spec: &ContainerSpec) -> Result<Vec<String>, ContainerError> {
        check_cpusets(spec, online)?;
        let (mut resources, warnings) =
            plan_resources(spec, &self.defaults, &DeviceNumbers::new(), HostSupport::get())?;
        resources.blkio = shoal_runtime::spec::Blkio { weight: resources.blkio.weight, ..Default::default() };
        // The keeper leaves a limit that is not set as it is, and this is the one limit that an update can remove.
        resources.pids.get_or_insert(-1);
        match self.keeper.update(&runtime_id(id)?, &resources) {
            Ok(()) | Err(KeeperError::Rejected(Failure::NotFound { .. } | Failure::WrongStatus { .. })) => Ok(warnings),
            Err(error) => Err(error.into()),
        }
    }

    fn to_join(&self, namespace: &str, reference: &str) -> Result<ContainerView, ContainerError> {
        // Clients take "not found" as a missing image, and would try to pull it.
        self.index.find(reference).map_err(|error| {
            ContainerError::InvalidRequest(match namespace {
                "network" => format!("joining network namespace of container: {error}"),
                _ => format!("failed to join {namespace} namespace: {error}"),
            })
        })
    }

    fn running_to_join(&self, namespace: &str, id: &str) -> Result<ContainerView, ContainerError> {
        let view = self.to_join(namespace, id)?;
        let name = &view.record.name;
        match namespace {
            _ if view.state.is_running() => Ok(view),
            "network" => Err(ContainerError::Conflict(format!(
                "cannot join network namespace of a non running container: container {name} is {}; start it first",
                if view.state.is_finished() { "exited" } else { "created" },
            ))),
            _ => Err(ContainerError::Conflict(format!(
                "failed to join {namespace} namespace: container {id} is not running; start {name} first"
            ))),
        }
    }

    /// As in Docker, an IPC namespace that is already shared can be joined too.
    fn check_shareable(&self, view: &ContainerView) -> Result<(), ContainerError> {
        let id = &view.record.id;
        let is_shared =
            |spec: &ContainerSpec| spec.host_namespaces.ipc || matches!(spec.ipc_mode, IpcMode::Container(_));
        if view.record.options.shareable_ipc || self.index.stored(id).is_some_and(|stored| is_shared(&stored.spec)) {
            return Ok(());
        }
        Err(ContainerError::InvalidRequest(format!(
            "failed to join IPC namespace: container {id}: non-shareable IPC (hint: use IpcMode:shareable for the donor \
             container)"
        )))
    }

    fn joined_network(&self, id: &str) -> Result<JoinedNetwork, ContainerError> {
        let mut owner = self.running_to_join("network", id)?.record;
        // That container may have joined another one, whose files it then uses.
        while let Some(next) = owner.network.mode.strip_prefix("container:") {
            owner = self.to_join("network", next)?.record;
        }
        Ok(JoinedNetwork {
            hostname: owner.hostname.clone(),
            domainname: self.index.stored(&owner.id).and_then(|stored| stored.spec.domainname.clone()),
            etc_files: self.roots.dir(&owner.id).exec,
        })
    }
}

/// Returns the kernel's list of the CPUs (`cpu`) or memory nodes (`node`) that are online, if it has one.
pub(crate) fn online(kind: &str) -> Option<String> {
    Some(fs::read_to_string(format!("/sys/devices/system/{kind}/online")).ok()?.trim().to_owned())
}

fn block_devices(spec: &ContainerSpec) -> Result<DeviceNumbers, ContainerError> {
    let blkio = &spec.blkio;
    let rates = [&blkio.read_bps, &blkio.write_bps, &blkio.read_iops, &blkio.write_iops].into_iter().flatten();
    let paths = rates.map(|(path, _)| path).chain(blkio.weight_devices.iter().map(|(path, _)| path));
    let numbers = |path: &String| {
        let problem = match fs::metadata(path).map(|metadata| node_like(&metadata, PathBuf::new())) {
            Ok(Some(node)) if node.kind == DeviceKind::Block => return Ok((path.clone(), (node.major, node.minor))),
            Ok(_) => "not a block device".to_owned(),
            Err(error) => describe(&error),
        };
        let path = path.escape_debug();
        Err(ContainerError::InvalidRequest(format!("stat {path}: {problem}; block I/O limits need a disk of the host")))
    };
    paths.map(numbers).collect()
}
