//! Finds out which nodes have a host path.

use std::os::unix::fs::MetadataExt;
use std::time::UNIX_EPOCH;
use std::{fs, io};

use futures_util::future::BoxFuture;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use shoal_api::ApiError;
use shoal_api::types::{HostPath, NodeHostPaths};
use shoal_proto::format::FormatVersion;

use crate::backend::remote::NodeQueries;
use crate::limits::HOST_PATHS_TIMEOUT;

/// Asks every node, and calls `local` for this one. A node that fails gets an entry with an error.
pub(super) async fn of_swarm<'a>(
    queries: &NodeQueries,
    paths: &[String],
    local: &(dyn Fn() -> BoxFuture<'a, Result<NodeHostPaths, ApiError>> + Sync),
) -> Result<Vec<NodeHostPaths>, ApiError> {
    let views = queries.swarm.control()?.nodes().await?;
    let nodes = views.into_iter().map(|view| view.node).collect();
    let parameters: Vec<String> = paths
        .iter()
        .map(|path| format!("path={}", utf8_percent_encode(path, NON_ALPHANUMERIC)))
        .collect();
    let url = format!("/shoal/node/host-paths?{}", parameters.join("&"));
    let answers = queries
        .ask(nodes, &|_| url.clone(), &|_| local(), HOST_PATHS_TIMEOUT)
        .await;
    let mut entries = Vec::new();
    for (node, result) in answers {
        let hostname = node.description.hostname;
        let mut entry = NodeHostPaths {
            node_id: node.id.to_string(),
            ..NodeHostPaths::default()
        };
        match result {
            Ok(found) => entry.paths = found.paths,
            Err(_) if node.description.format_version < FormatVersion::V17 => {
                entry.error = format!("node {hostname} is too old to examine host paths: upgrade it");
            }
            Err(error) => entry.error = error.to_string(),
        }
        entries.push(NodeHostPaths { hostname, ..entry });
    }
    Ok(entries)
}

/// Examines the paths on this node. Blocks if a path is on a network share that does not respond.
pub(super) fn of_node(paths: Vec<String>) -> Result<NodeHostPaths, ApiError> {
    let mut found = NodeHostPaths::default();
    for path in paths {
        match examine(&path) {
            Ok(state) => {
                found.paths.insert(path, state);
            }
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {}
            Err(error) => return Err(ApiError::system(format!("failed to examine {path:?}: {error}"))),
        }
    }
    Ok(found)
}

/// Describes an existing path. Its identity is its inode number and its birth time, which tell it from a later file
/// with the same path.
fn examine(path: &str) -> io::Result<HostPath> {
    let metadata = fs::metadata(path)?;
    // Not every file system records a birth time. It then counts as zero.
    let born = metadata
        .created()
        .ok()
        .and_then(|time| time.duration_since(UNIX_EPOCH).ok())
        .unwrap_or_default();
    let is_empty = metadata.is_dir() && has_no_entries(path)?;
    Ok(HostPath {
        is_empty,
        identity: format!("{}-{}", metadata.ino(), born.as_nanos()),
    })
}

/// Returns whether a directory is empty apart from `lost+found`, which even a new file system has.
fn has_no_entries(directory: &str) -> io::Result<bool> {
    for entry in fs::read_dir(directory)? {
        if entry?.file_name() != "lost+found" {
            return Ok(false);
        }
    }
    Ok(true)
}
