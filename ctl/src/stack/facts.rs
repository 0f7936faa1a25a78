//! Reads what a plan depends on: the node that the client runs on, and the state that the stack already has.
//!
//! A *copy* is a volume that holds a project's paths on a node. Its *record* says what was last sent to it. A *claim*
//! says which project directory those paths belong to. A service's *home* is the node that has its state.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use futures_util::{StreamExt, stream};
use hyper::Method;
use shoal_api::types::{MountType, Node, NodeHostPaths, Service, SystemInfo};
use shoal_client::Client;
use shoal_compose::{STACK_LABEL, Stack};
use shoal_console::error::Error;
use shoal_console::streams::note;
use shoal_plan::{
    Claim, CopyOnNode, CopyVolume, HOMES_VERSION, Input, Intent, OtherCopies, OtherCopy, Questions, SentRecord,
    SwarmFacts, UnreachableCopy, normalize, stack_of_copy,
};
use shoal_syntax::reason::ErrorCode;
use tokio::net::UnixStream;
use tokio::try_join;

use super::copy::RemoteCopy;
use super::disk::LocalDisk;
use super::members::{stack_filters, stack_services};
use crate::limits::CONCURRENT_LOOKUPS_MAX;

/// Gathers the facts for a project whose deployed services are `services`. Also returns what the nodes were asked.
pub(super) async fn gather(
    client: &Client,
    stack: &Stack,
    intent: &Intent,
    services: Vec<Service>,
) -> Result<(SwarmFacts, Questions), Error> {
    let (info, nodes): (SystemInfo, Vec<Node>) = try_join!(
        client.get("/info", "check the daemon's version").fetch(),
        client.get("/nodes", "list the nodes").fetch(),
    )?;
    let client_node = if shares_host(client, &info).await {
        Some(info.swarm.node_id)
    } else {
        None
    };
    let mut swarm = SwarmFacts {
        client_node,
        nodes,
        daemon_name: info.name,
        daemon_format: info.format_version,
        now: info.system_time.parse().unwrap_or_default(),
        services,
        ..SwarmFacts::default()
    };
    // A swarm with older nodes does not support homes, so the remaining facts are not asked for.
    if !swarm.nodes_before(HOMES_VERSION).is_empty() {
        return Ok((swarm, Questions::default()));
    }
    (swarm.tasks, swarm.homes, swarm.volumes) = try_join!(
        client
            .get("/tasks", "list the tasks")
            .filters(&stack_filters(&stack.name))
            .fetch(),
        client
            .get(format!("/shoal/stacks/{}/homes", stack.name), "find the homes")
            .fetch(),
        client.get("/shoal/volume-records", "find the volumes").fetch(),
    )?;
    if swarm.stores_claims() && !stack.binds.is_empty() {
        swarm.claims = claims(client, &stack.name).await?;
    }
    if swarm.client_node.is_some() && !stack.binds.is_empty() {
        swarm.written_by_others = written_by_other_stacks(client, &stack.name).await?;
    }
    let questions = Questions::new(Input {
        stack,
        intent,
        swarm: &swarm,
        disk: &LocalDisk::of(stack),
    });
    for volume in &questions.copies {
        let answers = describe_on_nodes(client, &stack.name, volume, &swarm).await;
        swarm.copies.extend(answers);
    }
    swarm.host_paths = find_host_paths(client, &stack.name, &questions.host_paths).await?;
    Ok((swarm, questions))
}

/// Fetches the stack's claims. An older daemon has none.
pub(super) async fn claims(client: &Client, stack: &str) -> Result<Vec<Claim>, Error> {
    let call = client.get(claims_path(stack), "find the project's directory");
    Ok(call.fetch_if_found().await?.unwrap_or_default())
}

pub(super) async fn store_claims(client: &Client, stack: &str, claims: &[Claim]) -> Result<(), Error> {
    let call = client.call(Method::PUT, claims_path(stack), "record the project's directory");
    call.json(&claims).done().await
}

fn claims_path(stack: &str) -> String {
    format!("/shoal/stacks/{stack}/directories")
}

/// Asks each node on which services use the volume what it has of it.
async fn describe_on_nodes(client: &Client, stack: &str, volume: &CopyVolume, swarm: &SwarmFacts) -> Vec<CopyOnNode> {
    let copies = volume.nodes(swarm).into_iter().map(|node| RemoteCopy {
        client,
        stack,
        volume: &volume.name,
        node,
    });
    let answers = stream::iter(copies)
        .map(|copy| copy.describe(swarm))
        .buffered(CONCURRENT_LOOKUPS_MAX);
    let answers: Vec<Option<CopyOnNode>> = answers.collect().await;
    answers.into_iter().flatten().collect()
}

/// Returns the sources of the writable bind mounts of all services outside the stack.
async fn written_by_other_stacks(client: &Client, stack: &str) -> Result<Vec<PathBuf>, Error> {
    let mut services: Vec<Service> = client.get("/services", "list the services").fetch().await?;
    services.retain(|service| service.spec.labels.get(STACK_LABEL).is_none_or(|owner| owner != stack));
    let containers = services
        .into_iter()
        .filter_map(|service| service.spec.task_template.container_spec);
    let mounts = containers.flat_map(|container| container.mounts);
    let written = mounts.filter(|mount| mount.kind == Some(MountType::Bind) && !mount.read_only);
    Ok(written.map(|mount| normalize(Path::new(&mount.source))).collect())
}

/// Asks all nodes which of the paths they have.
async fn find_host_paths(client: &Client, stack: &str, paths: &[PathBuf]) -> Result<Vec<NodeHostPaths>, Error> {
    if paths.is_empty() {
        return Ok(Vec::new());
    }
    let mut call = client.get(format!("/shoal/stacks/{stack}/host-paths"), "find the host paths");
    for path in paths {
        call = call.query("path", path.to_string_lossy());
    }
    match call.fetch().await {
        // If the user may not mount one of the paths, the release is refused too, and with better advice than this.
        Err(Error::Api {
            status: 403, message, ..
        }) => {
            note(&format!(
                "WARNING: the nodes were not asked for the host paths: {message}"
            ));
            Ok(Vec::new())
        }
        answers => answers,
    }
}

/// Reads the records of the stack's copies that its Compose files no longer lead to, as after a path is renamed.
pub(super) async fn earlier_records(client: &Client, stack: &str, swarm: &SwarmFacts) -> Vec<SentRecord> {
    let mut records = Vec::new();
    if !swarm.is_current() {
        return records;
    }
    for volume in &swarm.volumes {
        let is_in_use = volume.current && !volume.node_removed;
        let is_described = swarm.copies.iter().any(|copy| copy.volume == volume.name);
        if stack_of_copy(&volume.name) == Some(stack) && is_in_use && !is_described {
            let copy = RemoteCopy {
                client,
                stack,
                volume: &volume.name,
                node: &volume.node_id,
            };
            records.extend(record_or_warn(copy, swarm).await);
        }
    }
    records
}

/// Reads the records of the other stacks' copies, skipping those that the user may not read. Also lists the stacks that
/// have a copy on a node that is down.
pub(super) async fn other_copies(client: &Client, own_stack: &str, swarm: &SwarmFacts) -> Result<OtherCopies, Error> {
    let mut copies: Vec<RemoteCopy<'_>> = Vec::new();
    for record in &swarm.volumes {
        let Some(stack) = stack_of_copy(&record.name) else {
            continue;
        };
        let is_in_use = record.current && !record.node_removed;
        // One node's record of each volume is enough.
        let is_listed = copies.iter().any(|copy| copy.volume == record.name);
        if stack != own_stack && is_in_use && !is_listed {
            copies.push(RemoteCopy {
                client,
                stack,
                volume: &record.name,
                node: &record.node_id,
            });
        }
    }
    let mut unreachable: Vec<UnreachableCopy> = Vec::new();
    for copy in copies.iter().filter(|copy| copy.is_node_down(swarm)) {
        if unreachable.iter().all(|known| known.stack != copy.stack) {
            unreachable.push(UnreachableCopy {
                stack: copy.stack.to_owned(),
                hostname: swarm.hostname(copy.node).to_owned(),
                is_deployed: !stack_services(client, copy.stack).await?.is_empty(),
            });
        }
    }
    let read_record = async |copy: RemoteCopy<'_>| {
        let record = record_or_warn(copy, swarm).await?;
        Some(OtherCopy {
            stack: copy.stack.to_owned(),
            volume: copy.volume.to_owned(),
            record,
        })
    };
    let records: Vec<_> = stream::iter(copies)
        .map(read_record)
        .buffered(CONCURRENT_LOOKUPS_MAX)
        .collect()
        .await;
    Ok(OtherCopies {
        readable: records.into_iter().flatten().collect(),
        unreachable,
    })
}

/// Reads a record that the command can do without. Skips a node that is down, and warns of an unexpected failure.
async fn record_or_warn(copy: RemoteCopy<'_>, swarm: &SwarmFacts) -> Option<SentRecord> {
    if copy.is_node_down(swarm) {
        return None;
    }
    match copy.read().await {
        Ok(found) => found.record,
        Err(error) if is_forbidden_or_no_copy(&error) => None,
        Err(error) => {
            note(&format!(
                "WARNING: volume {} on {} is not checked for this project's files: {error}",
                copy.volume,
                swarm.hostname(copy.node)
            ));
            None
        }
    }
}

/// Returns whether the user may not read the volume, or the node has no such copy. Status 400 means that the volume is
/// only named like a copy: it lacks the stack's label, or has a driver.
fn is_forbidden_or_no_copy(error: &Error) -> bool {
    let Error::Api { status, code, .. } = error else {
        return false;
    };
    matches!(
        (status, code),
        (403, _) | (400, None) | (_, Some(ErrorCode::NoSuchVolume))
    )
}

/// Returns whether the client sees the daemon's file system. A local socket does not prove that: it may be mounted into a
/// container, or forwarded from another machine. Users with roles always connect over TCP.
async fn shares_host(client: &Client, info: &SystemInfo) -> bool {
    let address = client.endpoint().address();
    let Some(socket) = address.strip_prefix("unix://") else {
        return false;
    };
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let lacks_data_root = fs::metadata(&info.docker_root_dir).is_err_and(|error| error.kind() == ErrorKind::NotFound);
    if kernel.trim() != info.kernel_version || lacks_data_root {
        return false;
    }
    // The kernel reports the PID 0 for a peer outside the client's PID namespace, as when the client runs in a
    // container.
    let peer = UnixStream::connect(socket).await.and_then(|stream| stream.peer_cred());
    peer.is_ok_and(|peer| peer.pid().is_some_and(|pid| pid > 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_forbidden_volume_or_one_that_is_no_copy_is_skipped_silently() {
        let is_silent = |status, code| {
            is_forbidden_or_no_copy(&Error::Api {
                action: "read",
                status,
                code,
                message: String::new(),
            })
        };
        assert!(is_silent(403, None));
        assert!(is_silent(400, None));
        assert!(is_silent(404, Some(ErrorCode::NoSuchVolume)));
        assert!(!is_silent(400, Some(ErrorCode::TooLarge)));
        assert!(!is_silent(409, None));
        assert!(!is_silent(503, None));
    }
}
