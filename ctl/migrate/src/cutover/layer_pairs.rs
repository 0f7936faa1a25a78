//! Pairs the writable layer of each container in Docker with that of its counterpart in Shoal, for `volumes` to copy.

use shoal_console::error::Error;

use super::members::{ContainerMember, Members};
use crate::fleet::Fleet;
use crate::layers;
use crate::state::Record;
use crate::step::System;

/// One container's layer in both systems.
pub(super) struct LayerPair {
    pub(super) host: String,
    pub(super) docker_id: String,
    pub(super) shoal_id: String,
    docker_directory: String,
    shoal_directory: String,
}

impl LayerPair {
    pub(super) fn directory(&self, system: System) -> &String {
        match system {
            System::Docker => &self.docker_directory,
            System::Shoal => &self.shoal_directory,
        }
    }
}

/// Returns the layers to copy out of the system `from`. A layer goes back only if it began as a copy of Docker's. Any
/// other may belong to another image, and would replace files that only Docker has.
pub(super) async fn find(
    fleet: &Fleet,
    from: System,
    in_docker: &Members,
    record: &Record,
) -> Result<Vec<LayerPair>, Error> {
    let mut pairs = Vec::new();
    for host in &fleet.hosts {
        let originals = in_docker.originals_on(host.name(), &record.group);
        let directories = layers::in_docker(host, &originals).await?;
        for recorded in &record.group.containers {
            let Some(docker_directory) = directories.get(&recorded.id) else {
                continue;
            };
            let Some(in_shoal) = ContainerMember::read(host, System::Shoal, &recorded.name).await? else {
                continue;
            };
            let began_as_copy = record.layer_copies.get(&recorded.id) == Some(&in_shoal.container.id);
            if from == System::Shoal && !began_as_copy {
                continue;
            }
            let shoal_directory = layers::upper_directory(&in_shoal.container).ok_or_else(|| Error::NotFound {
                kind: "writable layer",
                name: recorded.name.clone(),
            })?;
            pairs.push(LayerPair {
                host: recorded.host.clone(),
                docker_id: recorded.id.clone(),
                shoal_id: in_shoal.container.id.clone(),
                docker_directory: docker_directory.clone(),
                shoal_directory: shoal_directory.clone(),
            });
        }
    }
    Ok(pairs)
}
