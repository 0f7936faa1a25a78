//! Describes a release whose `PGDATA` leads PostgreSQL away from its data. The official image then creates an empty
//! database, and backups of the unused volume keep succeeding.

use std::path::Path;

use shoal_proto::model::{Mount, MountKind, ServiceSpec};

/// The data directory of the official images before PostgreSQL 18.
const USUAL_DIRECTORY: &str = "/var/lib/postgresql/data";

/// Returns a clause if the data directory is no longer the one in the same volume or host path.
pub(crate) fn moved_data(before: &ServiceSpec, after: &ServiceSpec) -> Option<String> {
    let old = data_directory(before)?;
    let new = data_directory(after)?;
    if old == new {
        return None;
    }
    let (old_mount, old_subpath) = stored_in(before, old)?;
    let effect = match stored_in(after, new) {
        Some((mount, subpath)) if mount.kind == old_mount.kind && subpath == old_subpath => return None,
        Some(_) => "which has that data only if you have copied it",
        None => "which is in no volume, so it starts empty, is not backed up, and is lost with each task",
    };
    Some(format!(
        "{} looks for its database in {} (PGDATA) in place of {}, {effect}",
        after.name,
        new.display(),
        old.display()
    ))
}

/// Returns whether the data directory has moved with this mount, so that it has the same files.
pub(super) fn follows_mount(before: &ServiceSpec, after: &ServiceSpec, mount: &Mount) -> bool {
    let old = data_directory(before).and_then(|directory| stored_in(before, directory));
    let is_in_mount = old.is_some_and(|(old_mount, _)| old_mount == mount);
    let has_moved = data_directory(after).is_some_and(|new| Some(new) != data_directory(before));
    is_in_mount && has_moved && moved_data(before, after).is_none()
}

/// Returns `None` if only the image knows the directory.
fn data_directory(spec: &ServiceSpec) -> Option<&Path> {
    let container = &spec.task.container;
    let named = container
        .env
        .iter()
        .rev()
        .find_map(|entry| entry.strip_prefix("PGDATA="));
    if let Some(directory) = named {
        return Some(Path::new(directory)).filter(|path| path.is_absolute());
    }
    let usual = Path::new(USUAL_DIRECTORY);
    let has_usual_mount = container.mounts.iter().any(|mount| Path::new(&mount.target) == usual);
    has_usual_mount.then_some(usual)
}

/// Returns the volume or the host path that has the directory, and the directory's path in it.
fn stored_in<'a>(spec: &'a ServiceSpec, directory: &'a Path) -> Option<(&'a Mount, &'a Path)> {
    let mounts = spec.task.container.mounts.iter();
    let (mount, subpath) = mounts
        .filter_map(|mount| Some((mount, directory.strip_prefix(&mount.target).ok()?)))
        .max_by_key(|(mount, _)| mount.target.len())?;
    let is_temporary = matches!(mount.kind, MountKind::Tmpfs { .. });
    (!is_temporary).then_some((mount, subpath))
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::VolumeOptions;

    use super::*;
    use crate::releases::replaced_volumes::replaced_volumes;

    fn database(target: &str, directory: Option<&str>) -> ServiceSpec {
        let kind = MountKind::Volume {
            source: "rows".to_owned(),
            options: VolumeOptions::default(),
        };
        let mut spec = ServiceSpec::default();
        let container = &mut spec.task.container;
        container.mounts.push(Mount::new(kind, target));
        container.env.extend(directory.map(|path| format!("PGDATA={path}")));
        spec
    }

    #[test]
    fn another_directory_counts_unless_it_has_the_same_files() {
        let before = database(USUAL_DIRECTORY, None);
        let change = |target, directory| moved_data(&before, &database(target, Some(directory)));
        let outside = change(USUAL_DIRECTORY, "/var/lib/postgresql/18/docker").unwrap();
        assert!(outside.contains("in no volume"), "{outside}");
        let inside = change(USUAL_DIRECTORY, "/var/lib/postgresql/data/pgdata").unwrap();
        assert!(inside.contains("only if you have copied it"), "{inside}");
        assert_eq!(change(USUAL_DIRECTORY, "/var/lib/postgresql/data/"), None);
        assert_eq!(change("/data", "/data"), None);
    }

    #[test]
    fn a_volume_may_move_together_with_the_directory() {
        let before = database(USUAL_DIRECTORY, None);
        let after = database("/data", Some("/data"));
        assert_eq!(replaced_volumes(&before, &after), [""; 0]);
        assert_eq!(replaced_volumes(&after, &before), [""; 0]);
        assert_eq!(replaced_volumes(&before, &database("/data", None)).len(), 1);
        assert_eq!(replaced_volumes(&after, &database("/rows", Some("/data"))).len(), 1);
    }

    #[test]
    fn a_directory_that_only_the_image_names_is_not_guessed() {
        let before = database("/var/lib/postgresql", None);
        let after = database("/var/lib/postgresql", Some("/var/lib/postgresql/18/docker"));
        assert_eq!(moved_data(&before, &after), None);
        assert_eq!(moved_data(&after, &before), None);
    }
}
