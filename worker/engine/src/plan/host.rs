//! Connects the plan to the host: looks up the devices that a spec names, and applies new limits to a live container.

use std::fs;
use std::path::PathBuf;

use shoal_runtime::client::{Keeper, KeeperError};
use shoal_runtime::failure::Failure;
use shoal_runtime::host::HostSupport;
use shoal_runtime::spec::DeviceKind;

use super::cdi::{self, DeviceEdits};
use super::devices::{describe, host_devices, node_like};
use super::resources::{DeviceNumbers, plan_resources};
use crate::keeper::runtime_id;
use crate::spec::{check_cpusets, online};
use crate::{ContainerDefaults, ContainerError, ContainerSpec};

/// The host resources that a container uses when it starts. The default is enough to validate a spec.
#[derive(Debug, Default)]
pub(crate) struct HostResources {
    pub(crate) devices: DeviceEdits,
    /// The devices that block I/O limits name.
    pub(crate) block_devices: DeviceNumbers,
    pub(crate) network: Option<JoinedNetwork>,
}

/// What comes with the network namespace of another container.
#[derive(Debug)]
pub(crate) struct JoinedNetwork {
    pub(crate) hostname: String,
    pub(crate) domainname: Option<String>,
    /// The directory with its `hosts`, `hostname` and `resolv.conf`.
    pub(crate) etc_files: PathBuf,
}

/// Looks up the spec's devices, including its CDI devices. Does no I/O unless it names some.
pub(crate) fn device_edits(spec: &ContainerSpec, defaults: &ContainerDefaults) -> Result<DeviceEdits, ContainerError> {
    let (nodes, rules) = host_devices(spec)?;
    let mut devices = DeviceEdits {
        nodes,
        rules,
        ..DeviceEdits::default()
    };
    cdi::inject(&spec.device_requests, &defaults.cdi_spec_dirs, &mut devices)?;
    Ok(devices)
}

/// Validates the spec's limits, and applies those that can change to the container's process if it has one. Returns
/// a warning for each limit that the host cannot enforce.
pub(crate) fn update_resources(
    keeper: &Keeper,
    defaults: &ContainerDefaults,
    id: &str,
    spec: &ContainerSpec,
) -> Result<Vec<String>, ContainerError> {
    check_cpusets(spec, online)?;
    let (mut resources, warnings) = plan_resources(spec, defaults, &DeviceNumbers::new(), HostSupport::get())?;
    // Of the block I/O settings, only the weight can change.
    resources.blkio = shoal_runtime::spec::Blkio {
        weight: resources.blkio.weight,
        ..Default::default()
    };
    // The keeper does not change a limit that is `None`. The PID limit is the only one that an update can remove, so
    // send -1 (unlimited) if the spec has none.
    resources.pids.get_or_insert(-1);
    match keeper.update(&runtime_id(id)?, &resources) {
        Ok(()) | Err(KeeperError::Rejected(Failure::NotFound { .. } | Failure::WrongStatus { .. })) => Ok(warnings),
        Err(error) => Err(error.into()),
    }
}

/// The host's current name, which can change while the daemon runs.
pub(crate) fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Looks up the major and minor number of each disk that the spec's block I/O limits name.
pub(crate) fn block_device_numbers(spec: &ContainerSpec) -> Result<DeviceNumbers, ContainerError> {
    let blkio = &spec.blkio;
    let rates = [&blkio.read_bps, &blkio.write_bps, &blkio.read_iops, &blkio.write_iops]
        .into_iter()
        .flatten();
    let paths = rates
        .map(|(path, _)| path)
        .chain(blkio.weight_devices.iter().map(|(path, _)| path));
    paths.map(|path| Ok((path.clone(), major_and_minor(path)?))).collect()
}

/// Fails unless `path` is a block device.
fn major_and_minor(path: &str) -> Result<(u32, u32), ContainerError> {
    let problem = match fs::metadata(path).map(|metadata| node_like(&metadata, PathBuf::new())) {
        Ok(Some(node)) if node.kind == DeviceKind::Block => return Ok((node.major, node.minor)),
        Ok(_) => "not a block device".to_owned(),
        Err(error) => describe(&error),
    };
    let path = path.escape_debug();
    Err(ContainerError::InvalidRequest(format!(
        "stat {path}: {problem}; block I/O limits need a disk of the host"
    )))
}
