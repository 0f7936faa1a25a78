//! Finds the writable layers of Docker's containers, which have the files that they wrote outside of volumes.
//!
//! In both systems, such a layer is the upper directory of an overlay mount on the same image, with a whiteout for each
//! deleted file. So it can be copied like a volume.

use std::collections::BTreeMap;

use serde_json::Value;
use shoal_api::types::ContainerInspect;
use shoal_console::error::Error;
use shoal_hosts::{SurveyedHost, script};

const FIND_SNAPSHOTS: &str = include_str!("../scripts/find-snapshots.sh");
const READ_METACOPY: &str = "cat /sys/module/overlay/parameters/metacopy 2>/dev/null || true";

/// Returns the upper directory that the daemon reports. Docker reports none with containerd's image store.
pub(crate) fn upper_directory(container: &ContainerInspect) -> Option<&String> {
    container.graph_driver.data.get("UpperDir")
}

/// Returns the directory of each layer that can be copied, by the container's ID.
pub(crate) async fn in_docker(
    host: &SurveyedHost,
    containers: &[&ContainerInspect],
) -> Result<BTreeMap<String, String>, Error> {
    const ACTION: &str = "find the containers' writable layers";
    let mut directories = BTreeMap::new();
    if containers.is_empty() {
        return Ok(directories);
    }
    // With metacopy, an upper directory can have files without their data, which Shoal's mounts refuse to open.
    if host.connection.run(ACTION, READ_METACOPY).await?.trim() == "Y" {
        return Ok(directories);
    }
    let mut snapshots = Vec::new();
    for container in containers {
        match (container.driver.as_str(), upper_directory(container)) {
            ("overlay2", Some(directory)) => {
                directories.insert(container.id.clone(), directory.clone());
            }
            ("overlayfs", _) => snapshots.push(container.id.as_str()),
            _ => {}
        }
    }
    if snapshots.is_empty() {
        return Ok(directories);
    }
    let info: Value = host.docker()?.get("/info", "ask dockerd").fetch().await?;
    let containerd = &info["Containerd"];
    let ids = snapshots.join(" ");
    let inputs = [
        ("ADDRESS", containerd["Address"].as_str().unwrap_or_default()),
        (
            "NAMESPACE",
            containerd["Namespaces"]["Containers"].as_str().unwrap_or("moby"),
        ),
        ("CONTAINERS", ids.as_str()),
    ];
    let output = host
        .connection
        .run(ACTION, &script::render(FIND_SNAPSHOTS, &inputs))
        .await?;
    for (id, directory) in output.lines().filter_map(|line| line.split_once(' ')) {
        directories.insert(id.to_owned(), directory.to_owned());
    }
    Ok(directories)
}
