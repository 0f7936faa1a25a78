//! Reads the managers' volume records for the commands that take a node out of service, and warns about a drain.
//!
//! A record describes one node's copy of a named local volume. Its `user` is the task that has mounted the copy, as
//! `SERVICE.SLOT`.

use shoal_api::types::{Move, Node, VolumeRecord};
use shoal_console::error::Error;

use crate::Client;
use crate::limits::DRAIN_VOLUMES_LISTED_MAX;

/// Returns all records. There are none if the daemon lacks the route (404), or if a manager is too old for it (400).
pub async fn fetch_records(client: &Client, action: &'static str) -> Result<Vec<VolumeRecord>, Error> {
    match client.get("/shoal/volume-records", action).fetch().await {
        Err(Error::Api { status: 400 | 404, .. }) => Ok(Vec::new()),
        result => result,
    }
}

/// Names a record as `VOLUME of TASK`, or as `VOLUME` if it has no user.
pub fn describe(record: &VolumeRecord) -> String {
    if record.user.is_empty() {
        record.name.clone()
    } else {
        format!("{} of {}", record.name, record.user)
    }
}

/// Names the volumes that are still on a drained node, except for those that `moves` take along.
pub async fn drain_warning(client: &Client, node: &Node, moves: &[Move]) -> Option<String> {
    let host = &node.description.hostname;
    let mut records = match fetch_records(client, "list the volume records").await {
        Ok(records) => records,
        // The drain itself has been accepted, so this failure is only a warning too.
        Err(error) => return Some(format!("local volumes may still be on node {host}: {error}")),
    };
    // A move takes along only the copy that its task currently uses, and no volume that is backed by a host's device or
    // directory.
    let is_moving = |record: &VolumeRecord| {
        record.current && record.device.is_empty() && moves.iter().any(|status| status.name == record.user)
    };
    records.retain(|record| record.node_id == node.id && !is_moving(record));
    if records.is_empty() {
        return None;
    }
    // The list may be cut short, so the volumes that a service still mounts come first.
    records.sort_by_key(|record| !record.in_use);
    let mut names: Vec<String> = records.iter().take(DRAIN_VOLUMES_LISTED_MAX).map(describe).collect();
    if records.len() > names.len() {
        names.push(format!("and {} more", records.len() - names.len()));
    }
    Some(format!(
        "these local volumes are still on node {host}: {}; a task that starts on another node does not get their data, \
         unless it is moved with `shoal service move` or --move-volumes; see `shoal volume ls --swarm`",
        names.join(", ")
    ))
}
