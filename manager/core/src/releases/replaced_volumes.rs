//! Describes a release that takes a volume away from the path where a service kept its data, as after an edit of the
//! volume's name or target in a Compose file, or the removal of its line. Nothing is deleted, but a database starts empty
//! and its clients keep writing to it.

use shoal_proto::model::{Mount, MountKind, ServiceSpec};
use shoal_syntax::label::FILL_FROM;

use super::postgres_data::{follows_mount, moved_data};
use crate::names::shell_word;
use crate::store::mounts::{is_per_task, written_volumes};

/// Returns one clause for each such volume. If there is none, the data may have left its volume instead.
pub(crate) fn replaced_volumes(before: &ServiceSpec, after: &ServiceSpec) -> Vec<String> {
    let mut changes = Vec::new();
    for mount in &before.task.container.mounts {
        let mounts_after = &after.task.container.mounts;
        let successor = mounts_after.iter().find(|other| other.target == mount.target);
        if mount.replaces_anonymous() && !successor.is_some_and(Mount::replaces_anonymous) {
            let risk = match successor {
                Some(_) => "",
                None => "; if its image has lost that VOLUME, each release now deletes the files there",
            };
            changes.push(format!(
                "{} no longer gets its anonymous volume at {}; that volume is kept, but its data is not copied{risk}",
                after.name, mount.target
            ));
        }
        let Some(old) = named_volume(mount) else { continue };
        if follows_mount(before, after, mount) {
            continue;
        }
        let moved = mounts_after.iter().find(|other| named_volume(other) == Some(old));
        if successor.is_none_or(Mount::replaces_anonymous)
            && let Some(moved) = moved
            && !before.task.container.mounts.contains(moved)
        {
            changes.push(format!(
                "{} gets the volume {old} at {} in place of {}; if its program still uses the old path, it starts \
                 without its data",
                after.name, moved.target, mount.target
            ));
        } else if let Some(new) = successor.and_then(named_volume)
            && !written_volumes(&after.task).any(|kept| kept == old)
        {
            changes.push(format!(
                "{} gets the volume {new} at {} in place of {old}, and its data is not copied; to keep using \
                 that data, give the volume the name {old}",
                after.name, mount.target
            ));
        } else if !mounts_after.iter().any(|other| volume_name(other) == Some(old)) {
            let effect = match successor.map(|mount| &mount.kind) {
                Some(MountKind::Bind { .. }) => "but a host path, which has that data only if you have copied it",
                Some(_) | None => "and starts without that data",
            };
            changes.push(format!(
                "{} no longer gets the volume {old} at {}, {effect}; the volume is kept, so mount it again if the \
                 program needs it",
                after.name, mount.target
            ));
        }
    }
    if changes.is_empty() {
        changes.extend(moved_data(before, after));
    }
    changes
}

/// Returns the volume that a service has lost at this path, if the text has a clause of [`replaced_volumes`] about it.
pub(crate) fn volume_lost_at<'a>(text: &'a str, target: &str) -> Option<&'a str> {
    if let Some((_, rest)) = text.split_once(&format!(" at {target} in place of ")) {
        // The clause for a volume that has moved has a path there.
        return rest.split(',').next().filter(|name| !name.starts_with('/'));
    }
    let (start, _) = text.split_once(&format!(" at {target}, "))?;
    start.rsplit(' ').next()
}

/// Returns the command that gives the service its earlier volumes again, whatever updates follow. Returns `None` if
/// more than plain mounts has changed.
pub(crate) fn remount_command(before: &ServiceSpec, after: &ServiceSpec) -> Option<String> {
    let old = &before.task.container;
    let new = &after.task.container;
    let mut flags = String::new();
    for mount in old.mounts.iter().filter(|mount| !new.mounts.contains(mount)) {
        let MountKind::Volume { options, .. } = &mount.kind else {
            return None;
        };
        let name = named_volume(mount)?;
        let has_options = options.subpath.is_some() || !options.driver_options.is_empty();
        let needs_quotes = shell_word(name) != name || shell_word(&mount.target) != mount.target;
        if has_options || needs_quotes {
            return None;
        }
        flags += &format!(" --mount-add src={name},dst={}", mount.target);
    }
    let is_enough = !flags.is_empty() && old.env == new.env;
    is_enough.then(|| format!("shoal service update{flags} {}", after.name))
}

pub(crate) fn volume_name(mount: &Mount) -> Option<&str> {
    let MountKind::Volume { source, .. } = &mount.kind else {
        return None;
    };
    Some(source)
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

#[cfg(test)]
mod tests {
    use shoal_proto::model::VolumeOptions;
    use shoal_syntax::label::ANONYMOUS;

    use super::*;

    #[test]
    fn a_volume_that_has_moved_is_not_lost_at_its_new_path() {
        let with_volume = |source: &str, target: &str| {
            let kind = MountKind::Volume {
                source: source.to_owned(),
                options: VolumeOptions::default(),
            };
            let mut spec = ServiceSpec::default();
            spec.task.container.mounts.push(Mount::new(kind, target));
            spec
        };
        let before = with_volume("rows", "/data");
        let renamed = replaced_volumes(&before, &with_volume("other", "/data")).concat();
        assert_eq!(volume_lost_at(&renamed, "/data"), Some("rows"));
        let moved = replaced_volumes(&before, &with_volume("rows", "/new")).concat();
        assert_eq!(volume_lost_at(&moved, "/new"), None);
    }

    #[test]
    fn an_anonymous_volume_counts_unless_it_is_renewed() {
        let with_volume = |source: &str| {
            let mut options = VolumeOptions::default();
            options.labels.insert(ANONYMOUS.to_owned(), "true".to_owned());
            let kind = MountKind::Volume {
                source: source.to_owned(),
                options,
            };
            let mut spec = ServiceSpec::default();
            spec.task.container.mounts.push(Mount::new(kind, "/uploads"));
            spec
        };
        let before = with_volume("first");
        let changes = replaced_volumes(&before, &ServiceSpec::default()).concat();
        assert!(changes.contains("its anonymous volume at /uploads"), "{changes}");
        assert!(replaced_volumes(&before, &with_volume("renewed")).is_empty());

        let mut named = ServiceSpec::default();
        let kind = MountKind::Volume {
            source: "uploads".to_owned(),
            options: VolumeOptions::default(),
        };
        named.task.container.mounts.push(Mount::new(kind, "/uploads"));
        let changes = replaced_volumes(&before, &named).concat();
        assert!(changes.ends_with("its data is not copied"), "{changes}");
    }
}
