//! Formats the lines that tell the user where each path of the project lives, and why.

use std::path::Path;

use crate::directory::Directory;
use crate::disk::Found;
use crate::facts::Input;
use crate::paths::{BindReason, ImmutableReason, Storage};
use crate::uses::Uses;

/// The start of a line that is printed even with `--quiet`.
pub(crate) const WARNING: &str = "WARNING: ";

/// Returns the line that says where a path of the project lives.
pub(crate) fn describe(input: Input<'_>, uses: &Uses<'_>, path: &Path, storage: &Storage) -> String {
    let swarm = input.swarm;
    let name = Directory::of(input.stack).relative(path).display().to_string();
    match storage {
        Storage::Immutable {
            reason: ImmutableReason::CannotBeShared,
            ..
        } => {
            let cause = if swarm.is_current() {
                "its services cannot all run on one node that has it".to_owned()
            } else {
                format!("some nodes are too old to share it: {}", swarm.upgrade_advice())
            };
            let effect = if uses.is_written(path) {
                "is read-only"
            } else {
                "changes only with the next release"
            };
            format!("{WARNING}{name} is sent with the release and {effect}, because {cause}")
        }
        Storage::Immutable { left_out, .. } if !left_out.is_empty() => {
            format!("{name} is sent with the release, without the writable paths in it")
        }
        Storage::Immutable { .. } if input.disk.find(path) == Found::Nothing => {
            format!("{name} does not exist, so an empty directory is mounted")
        }
        Storage::Immutable { .. } => format!("{name} is sent with the release"),
        Storage::Bind { source, node, reason } => {
            let node = node.as_ref().map_or("its node", |id| swarm.hostname(id));
            match reason {
                BindReason::Here => format!("{name} stays on {node}, at {source}"),
                BindReason::Kept => format!(
                    "{WARNING}{name} stays on {node}, at {source}, as in the earlier release; the path here is not used"
                ),
                BindReason::Unsendable(obstacle) => format!("{name} stays on {node} and is not sent: {obstacle}"),
            }
        }
        Storage::Copy(volume) if !swarm.is_current() && volume.exists_in(swarm) => format!(
            "{WARNING}{name} stays in the volume {}, and edits here are not sent until you {}",
            volume.name,
            swarm.upgrade_advice()
        ),
        Storage::Copy(volume) if swarm.client_node.is_some() && uses.is_written(path) => format!(
            "{WARNING}{name} is copied to the volume {}, so what services write does not appear here; `shoal compose \
             fetch {name}` brings it",
            volume.name
        ),
        Storage::Copy(volume) if volume.exists_in(swarm) && uses.is_written(path) => format!(
            "{name} is copied to the volume {}, which keeps what services have written there",
            volume.name
        ),
        Storage::Copy(volume) => format!("{name} is copied to the volume {}", volume.name),
    }
}

/// Returns the warning for a path to which only a one-off task writes.
pub(crate) fn describe_output(relative: &Path) -> String {
    let name = relative.display();
    format!("{WARNING}the command writes to the swarm's copy of {name}; `shoal compose fetch {name}` brings it here")
}
