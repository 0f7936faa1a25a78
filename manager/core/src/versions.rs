//! Keeps data away from nodes whose format version is too old to read it.
//!
//! [`required`] declares the version that each request, write and assignment needs. It is enforced in these places:
//!
//! - The leader rejects a request, and as a last resort withholds a Raft entry, unless every manager supports its version.
//! - The manager that receives a request checks the same, because an older leader would not.
//! - The first entry that needs a newer version raises the cluster's `format_version`. From then on an older node cannot
//!   join the managers or be promoted.
//! - The scheduler does not place a task on an older node, and the dispatcher does not send it newer assignments.

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{ControlError, ControlErrorKind, ControlRequest, ErrorCode, Node, NodeView};

use crate::names::{display_name, name_list};
use crate::store::{Tables, required};

/// Returns the version that every manager is already known to support.
pub(crate) fn in_use(tables: &Tables) -> FormatVersion {
    tables
        .cluster()
        .map_or(FormatVersion::V1, |cluster| cluster.format_version)
}

/// Returns whether the leader may store data that requires this version.
pub(crate) fn can_store(tables: &Tables, required: FormatVersion) -> bool {
    check_managers(tables, in_use(tables), required).is_ok()
}

/// Checks that the swarm can move from version `in_use` to `required`. Managers that are down count too, because they
/// replay the log when they return.
pub(crate) fn check_managers(
    tables: &Tables,
    in_use: FormatVersion,
    required: FormatVersion,
) -> Result<(), ControlError> {
    if required <= in_use {
        return Ok(());
    }
    check_supported(tables.managers().map(AsRef::as_ref), required)
}

/// Returns whether a leader of an earlier release could mishandle the request, so that the manager that receives it must
/// call [`check_request_version`] first.
#[must_use]
pub fn needs_version_check(request: &ControlRequest) -> bool {
    required::for_request(&Tables::default(), request) > FormatVersion::V1
}

/// Checks that every manager among `nodes` supports what the request uses.
///
/// # Errors
/// Fails with the names of the managers that do not.
pub fn check_request_version(
    tables: &Tables,
    nodes: &[NodeView],
    request: &ControlRequest,
) -> Result<(), ControlError> {
    let managers = nodes
        .iter()
        .map(|view| &view.node)
        .filter(|node| node.manager.is_some());
    // A manager that is still joining has not reported its version. The leader checked it at the join.
    let known = managers.filter(|node| !node.description.hostname.is_empty());
    check_supported(known, required::for_request(tables, request))
}

fn check_supported<'a>(managers: impl Iterator<Item = &'a Node>, required: FormatVersion) -> Result<(), ControlError> {
    let outdated = managers.filter(|node| node.description.format_version < required);
    let names: Vec<String> = outdated.map(display_name).collect();
    if names.is_empty() {
        return Ok(());
    }
    let message = format!(
        "this change requires format version {required} on every manager: upgrade or demote {}",
        name_list(names)
    );
    let error = ControlError::new(ControlErrorKind::FailedPrecondition, message);
    // Version 7 added the revisions of stacks. The code tells `stack deploy` that it can deploy without a revision.
    Err(if required == FormatVersion::V7 {
        error.with_code(ErrorCode::ReleasesUnsupported)
    } else {
        error
    })
}

/// Checks that a node which supports version `supported` can read the swarm's Raft log.
pub(crate) fn check_new_manager(tables: &Tables, node: &Node, supported: FormatVersion) -> Result<(), ControlError> {
    let required = in_use(tables);
    if supported >= required {
        return Ok(());
    }
    let message = format!(
        "node {} supports only format version {supported}, but the managers of this swarm need version {required}: \
         upgrade it before making it a manager",
        display_name(node)
    );
    Err(ControlError::new(ControlErrorKind::FailedPrecondition, message))
}

/// Returns a warning that names the nodes whose format version is older than that of this build or of another node.
#[must_use]
pub fn version_skew(nodes: &[NodeView]) -> Option<String> {
    let version = |view: &NodeView| view.node.description.format_version;
    if let Some(leader) = nodes
        .iter()
        .find(|view| view.leader && version(view) == FormatVersion::V1)
    {
        return Some(format!(
            "version skew: the leader {} supports only format version 1, so every node is shown as version 1: upgrade it",
            display_name(&leader.node)
        ));
    }
    let newest = nodes.iter().map(version).fold(FormatVersion::CURRENT, Ord::max);
    // A node that is still joining has not reported anything yet.
    let outdated = nodes
        .iter()
        .filter(|view| version(view) < newest && !view.node.description.hostname.is_empty());
    let names: Vec<String> = outdated.map(|view| display_name(&view.node)).collect();
    (!names.is_empty()).then(|| {
        format!(
            "version skew: not all nodes support format version {newest}: upgrade {}",
            name_list(names)
        )
    })
}
