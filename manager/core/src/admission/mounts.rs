//! Validates a service's mounts: a mounted image, the labels that give a new volume its first data, and a volume that
//! its replicas would corrupt.

use std::path::{Component, Path};

use shoal_proto::model::{ImageDigest, Mount, MountKind, ServiceMode, ServiceSpec, VolumeOptions};
use shoal_syntax::label::{self, ANONYMOUS, FILL_FROM};
use shoal_syntax::reference::is_reference;

use super::Problems;
use crate::store::mounts::local_mounts;

/// Where the images of PostgreSQL keep their data.
const POSTGRES_DIRECTORY: &str = "/var/lib/postgresql";

/// Refuses several PostgreSQL servers on one volume. Its lock file holds a process ID, which means nothing in another
/// container, so each server starts and overwrites the others' commits. Other programs may share a volume, and get only
/// a warning. A service that is already in that state must remain updatable.
pub(super) fn check_single_postgres(existing: Option<&ServiceSpec>, spec: &ServiceSpec, problems: &mut Problems) {
    if let Some(volume) = shared_postgres_volume(spec)
        && existing.and_then(shared_postgres_volume).is_none()
    {
        problems.add(format!(
            "its replicas would run several PostgreSQL servers on volume {volume}, which corrupts the database: keep one \
             replica"
        ));
    }
}

fn shared_postgres_volume(spec: &ServiceSpec) -> Option<&str> {
    let container = &spec.task.container;
    let has_replicas_on_one_node = spec.has_home() && matches!(spec.mode, ServiceMode::Replicated { replicas: 2.. });
    let is_per_task = |text: &str| text.contains(".Task.");
    // A template or another entry point may give each replica its own directory.
    let may_divide_volume = !container.command.is_empty() || container.env.iter().any(|variable| is_per_task(variable));
    if !has_replicas_on_one_node || may_divide_volume {
        return None;
    }
    local_mounts(&spec.task)
        .filter(|mount| mount.is_writable && !is_per_task(mount.source))
        .find(|mount| Path::new(mount.target).starts_with(POSTGRES_DIRECTORY))
        .map(|mount| mount.source)
}

pub(super) fn check_content(mount: &Mount, problems: &mut Problems) {
    let problem = match &mount.kind {
        MountKind::Image { source, subpath } => image_problem(source, subpath.as_deref().unwrap_or_default()),
        MountKind::Volume { source, options } => volume_problem(source, options),
        MountKind::Bind { .. } | MountKind::Cluster { .. } | MountKind::Tmpfs { .. } => None,
    };
    if let Some(problem) = problem {
        problems.add(format!("ContainerSpec: mount at '{}': {problem}", mount.target));
    }
}

fn image_problem(source: &str, subpath: &str) -> Option<String> {
    if !is_reference(source) {
        return Some(format!(
            "{source:?} is not a valid repository/tag: write [host[:port]/]path[:tag]"
        ));
    }
    let escapes = Path::new(subpath)
        .components()
        .any(|part| matches!(part, Component::RootDir | Component::ParentDir));
    escapes.then(|| format!("invalid image subpath {subpath:?}: use a relative path without '..'"))
}

/// Returns what is wrong with the labels that give a new volume its first data, if anything.
fn volume_problem(source: &str, options: &VolumeOptions) -> Option<String> {
    let is_anonymous = match label::boolean(&options.labels, ANONYMOUS) {
        Ok(value) => value == Some(true),
        Err(error) => return Some(error.to_string()),
    };
    // At most one of the two labels gives the volume its first data.
    let key = match options.labels.get(FILL_FROM) {
        Some(image) if !is_reference(image) || ImageDigest::of_reference(image).is_none() => {
            return Some(format!("invalid label {FILL_FROM}={image:?}: write NAME@sha256:DIGEST"));
        }
        Some(_) if is_anonymous => return Some(format!("{FILL_FROM} conflicts with {ANONYMOUS}: remove one of them")),
        Some(_) => FILL_FROM,
        None if is_anonymous => ANONYMOUS,
        None => return None,
    };
    let is_plain = matches!(options.driver.as_str(), "" | "local") && options.driver_options.is_empty();
    if source.is_empty() || !is_plain {
        return Some(format!(
            "the label {key} needs a named volume of the local driver, without driver options"
        ));
    }
    None
}
