//! Pairs the writable layer of each container in Docker with that of its counterpart in Shoal, for `volumes` to copy.
//! Also checks that Docker's layer may be overwritten.

use shoal_client::ssh::quote;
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

/// Fails if a file was written to one of Docker's layers since it was copied. `docker cp` works on a blocked container.
pub(super) async fn check_unwritten(fleet: &Fleet, in_docker: &Members, record: &Record) -> Result<(), Error> {
    for host in &fleet.hosts {
        let Some(time) = record.copied_at.get(host.name()) else {
            continue;
        };
        let mut copied = in_docker.originals_on(host.name(), &record.group);
        copied.retain(|container| record.layer_copies.contains_key(&container.id));
        let directories = layers::in_docker(host, &copied).await?;
        for container in copied {
            let Some(directory) = directories.get(&container.id) else {
                continue;
            };
            let path = quote(directory);
            // Directories and empty files do not count, because Docker creates them as mount points even for a read.
            let command = format!("find {path} -newerct @{time} '(' -type l -o -type f -size +0 ')' -print");
            let found = host.connection.run("examine Docker's container", &command).await?;
            if !found.is_empty() {
                let name = container.name.trim_start_matches('/');
                return Err(Error::Task {
                    message: format!(
                        "Docker's container {name} on {} was written after it had moved to Shoal",
                        host.name()
                    ),
                    hint: format!(
                        "move these files elsewhere, and copy those that you need into Shoal's container\n  {}",
                        found.trim_end().replace('\n', "\n  ")
                    ),
                });
            }
        }
    }
    Ok(())
}
