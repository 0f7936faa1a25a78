//! Warns of a release that gives a service another volume where it kept its data, as after a rename in a Compose file.
//! Nothing is deleted, but a database starts with an empty volume, and new writes go to that volume.

use shoal_proto::model::{Mount, MountKind, ServiceSpec};
use shoal_syntax::label::FILL_FROM;

use crate::store::mounts::{is_per_task, written_volumes};

pub(super) fn replaced_volume_warnings(before: &ServiceSpec, after: &ServiceSpec) -> Vec<String> {
    let mut warnings = Vec::new();
    for mount in &before.task.container.mounts {
        let mut mounts_after = after.task.container.mounts.iter();
        let successor = mounts_after.find(|other| other.target == mount.target);
        if let Some(old) = named_volume(mount)
            && let Some(new) = successor.and_then(named_volume)
            && !written_volumes(&after.task).any(|kept| kept == old)
        {
            warnings.push(format!(
                "WARNING: {} gets the volume {new} at {} in place of {old}, and its data is not copied; to keep using \
                 that data, give the volume the name {old}",
                after.name, mount.target
            ));
        }
    }
    warnings
}

/// Returns a writable volume that the user has named. `shoal up` checks those that it names itself.
fn named_volume(mount: &Mount) -> Option<&str> {
    let MountKind::Volume { source, options } = &mount.kind else {
        return None;
    };
    let is_generated = mount.replaces_anonymous() || options.labels.contains_key(FILL_FROM);
    let holds_data = !mount.read_only && !is_per_task(source);
    (holds_data && !is_generated).then_some(source)
}
