//! Gives each slot a named volume in place of an anonymous one, so that its data survives updates, as in Compose.

use std::path::{Path, PathBuf};

use shoal_api::types::{Mount, MountType, ServiceSpec, UpdateOrder};
use shoal_compose::{STACK_LABEL, StackService};
use shoal_syntax::label::{self, ANONYMOUS, AUTOSCALE, CANARY, SNAPSHOT_SKIP, WAIT_FOR_VOLUMES};

use super::directory::{mounts, name_for, normalize, targets, volume_label};
use crate::output::console::note;

/// `written` is the service in the files, and `known` its spec in the swarm. `of_image` has the image's `VOLUME` paths, if
/// they are known.
pub(super) fn name_volumes(
    spec: &mut ServiceSpec,
    written: &StackService,
    known: Option<&ServiceSpec>,
    of_image: Option<&Vec<String>>,
) {
    let named = known.into_iter().flat_map(mounts).filter(|mount| volume_label(mount, ANONYMOUS).is_some());
    let named: Vec<String> = named.map(|mount| mount.target.clone()).collect();
    // The tasks of these come and go in any slot and on any node, so they cannot wait for a volume.
    if let Some(label) = [CANARY, AUTOSCALE].into_iter().find(|label| spec.labels.contains_key(*label)) {
        for target in named {
            note(&format!("WARNING: with {label}, each task of {} starts with an empty volume at {target}", spec.name));
        }
        return;
    }
    // The file says that these hold nothing worth keeping, and a snapshot cannot skip a named volume.
    let skipped: Vec<PathBuf> = label::entries(&spec.labels, SNAPSHOT_SKIP).into_iter().map(PathBuf::from).collect();
    let mut taken = targets(spec);
    taken.push(PathBuf::from("/"));
    let container = spec.task_template.container_spec.get_or_insert_default();
    for path in of_image.unwrap_or(&named) {
        let path = normalize(&Path::new("/").join(path));
        if !taken.contains(&path) && !skipped.contains(&path) {
            let target = path.display().to_string();
            container.mounts.push(Mount { kind: Some(MountType::Volume), target, ..Mount::default() });
            taken.push(path);
        }
    }
    let mut has_any = false;
    for mount in &mut container.mounts {
        let target = normalize(Path::new(&mount.target));
        let has_subpath = mount.volume_options.as_ref().is_some_and(|options| !options.subpath.is_empty());
        let is_anonymous = mount.kind == Some(MountType::Volume) && mount.source.is_empty();
        if is_anonymous && !mount.read_only && !has_subpath && !skipped.contains(&target) {
            let name = name_for(&format!("{}-", spec.name), &target.to_string_lossy(), "anonymous");
            mount.source = name + "-{{.Task.Slot}}";
            let labels = &mut mount.volume_options.get_or_insert_default().labels;
            labels.insert(ANONYMOUS.to_owned(), "true".to_owned());
            labels.extend(spec.labels.get(STACK_LABEL).map(|stack| (STACK_LABEL.to_owned(), stack.clone())));
            has_any = true;
        }
    }
    if has_any {
        spec.labels.entry(WAIT_FOR_VOLUMES.to_owned()).or_insert("always".to_owned());
        stop_first(spec, written);
    }
}

/// A task and its successor must not write to the volume at once, unless the file says so.
fn stop_first(spec: &mut ServiceSpec, written: &StackService) {
    if written.has_order {
        return;
    }
    if let Some(update) = &mut spec.update_config {
        update.order = UpdateOrder::StopFirst;
    }
    if !written.has_rollback_order
        && let Some(rollback) = &mut spec.rollback_config
    {
        rollback.order = UpdateOrder::StopFirst;
    }
}
