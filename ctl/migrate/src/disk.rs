//! Asks the hosts' file systems what Docker's API does not report: where paths lead, and how much room volumes take.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::try_join_all;
use shoal_console::error::Error;
use shoal_hosts::{SurveyedHost, script};

use crate::docker_paths::volumes_directory;
use crate::fleet::Fleet;
use crate::inventory::{DockerHost, Inventory, has_data};
use crate::limits::REMEASURED_VOLUME_BYTES_MIN;

const RESOLVE_PATHS: &str = include_str!("../scripts/resolve-paths.sh");
const MEASURE_VOLUMES: &str = include_str!("../scripts/measure-volumes.sh");

/// Reads the inventory, with each host's `real_paths`, and without the holes of sparse files in the volumes' sizes.
pub(crate) async fn read_inventory(fleet: &Fleet) -> Result<Inventory, Error> {
    let mut inventory = Inventory::read(fleet).await?;
    let mut of_services = BTreeSet::new();
    for docker in &inventory.services {
        if let Some(container) = &docker.service.spec.task_template.container_spec {
            of_services.extend(container.mounts.iter().map(|mount| mount.source.clone()));
        }
    }
    let hosts = fleet.hosts.iter().zip(&mut inventory.hosts);
    try_join_all(hosts.map(|(host, docker)| examine(host, docker, of_services.clone()))).await?;
    Ok(inventory)
}

async fn examine(host: &SurveyedHost, docker: &mut DockerHost, mut paths: BTreeSet<String>) -> Result<(), Error> {
    paths.extend([docker.info.docker_root_dir.clone(), volumes_directory(docker)]);
    let of_containers = docker.containers.iter().flat_map(|container| &container.mounts);
    let of_tasks = docker.task_containers.values().flat_map(|container| &container.mounts);
    paths.extend(of_containers.chain(of_tasks).map(|mount| mount.source.clone()));
    for volume in docker.volumes.values() {
        let device = volume.options.as_ref().and_then(|options| options.get("device"));
        paths.insert(device.unwrap_or(&volume.mountpoint).clone());
    }
    docker.real_paths = resolve(host, paths).await?;
    measure_volumes(host, docker).await
}

/// Returns the real path of each absolute one among the `paths`.
pub(crate) async fn resolve(
    host: &SurveyedHost,
    mut paths: BTreeSet<String>,
) -> Result<BTreeMap<String, String>, Error> {
    paths.retain(|path| path.starts_with('/') && !path.contains('\0'));
    let input: String = paths.iter().flat_map(|path| [path.as_str(), "\0"]).collect();
    let command = script::render(RESOLVE_PATHS, &[]);
    let output = host
        .connection
        .run_with("resolve paths", &command, input.as_bytes())
        .await?;
    Ok(paths
        .into_iter()
        .zip(output.split_terminator('\0').map(str::to_owned))
        .collect())
}

async fn measure_volumes(host: &SurveyedHost, docker: &mut DockerHost) -> Result<(), Error> {
    let mut input = String::new();
    let mut usages = Vec::new();
    for volume in docker.volumes.values_mut() {
        if has_data(volume)
            && let Some(usage) = &mut volume.usage_data
            && usage.size >= REMEASURED_VOLUME_BYTES_MIN
        {
            input += &format!("{}\n", volume.mountpoint);
            usages.push(usage);
        }
    }
    if usages.is_empty() {
        return Ok(());
    }
    let command = script::render(MEASURE_VOLUMES, &[]);
    let output = host
        .connection
        .run_with("measure the volumes", &command, input.as_bytes())
        .await?;
    for (usage, line) in usages.into_iter().zip(output.lines()) {
        if let Ok(kibibytes) = line.parse::<i64>() {
            // A size of 0 would mean that the volume has no data.
            usage.size = usage.size.min(kibibytes.max(1) << 10);
        }
    }
    Ok(())
}
