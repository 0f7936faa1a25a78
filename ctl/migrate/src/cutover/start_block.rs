//! Keeps Docker from starting the containers that have moved, whoever asks it to. Both functions can be repeated.
//!
//! The containers keep their names. After a rename, they could still be started by ID, and `docker run --name` would
//! create another container on the same data.

use shoal_api::types::SystemInfo;
use shoal_console::error::Error;
use shoal_hosts::script;

use super::members::Members;
use crate::fleet::Fleet;
use crate::groups::Group;

const BLOCK_STARTS: &str = include_str!("../../scripts/block-starts.sh");
const ALLOW_STARTS: &str = include_str!("../../scripts/allow-starts.sh");

/// Makes every start of the group's containers fail in Docker. Those that run go on running.
pub(super) async fn add(fleet: &Fleet, in_docker: &Members, group: &Group) -> Result<(), Error> {
    run(fleet, in_docker, group, "block Docker's containers", BLOCK_STARTS).await
}

pub(super) async fn remove(fleet: &Fleet, in_docker: &Members, group: &Group) -> Result<(), Error> {
    run(fleet, in_docker, group, "unblock Docker's containers", ALLOW_STARTS).await
}

async fn run(fleet: &Fleet, in_docker: &Members, group: &Group, action: &str, text: &str) -> Result<(), Error> {
    for host in &fleet.hosts {
        let originals = in_docker.originals_on(host.name(), group);
        if originals.is_empty() {
            continue;
        }
        let ids: Vec<&str> = originals.iter().map(|container| container.id.as_str()).collect();
        let ids = ids.join(" ");
        let info: SystemInfo = host.docker()?.get("/info", "ask dockerd").fetch().await?;
        let inputs = [
            ("DOCKER_ROOT", info.docker_root_dir.as_str()),
            ("CONTAINERS", ids.as_str()),
        ];
        host.connection.run(action, &script::render(text, &inputs)).await?;
    }
    Ok(())
}
