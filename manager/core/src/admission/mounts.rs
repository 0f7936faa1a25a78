//! Validates a service's mounts: a mounted image, the labels that give a new volume its first data, and a volume that
//! its replicas would corrupt.

use std::path::{Component, Path};

use shoal_proto::model::{AutoscaleSettings, ImageDigest, Mount, MountKind, ServiceMode, ServiceSpec, VolumeOptions};
use shoal_syntax::label::{self, ANONYMOUS, FILL_FROM};
use shoal_syntax::reference::is_reference;

use super::Problems;
use crate::constraint::Constraint;

/// Where the images of PostgreSQL keep their data.
const POSTGRES_DIRECTORY: &str = "/var/lib/postgresql";

/// Refuses several PostgreSQL servers on one volume. Its lock file holds a process ID, which means nothing in another
/// container, so each server starts and overwrites the others' commits. Other programs may share a volume, and get only
/// a warning. A service that is already in that state must remain updatable.
pub(super) fn check_single_postgres(existing: Option<&ServiceSpec>, spec: &ServiceSpec, problems: &mut Problems) {
    if let Some(source) = shared_postgres_data(spec)
        && existing.and_then(shared_postgres_data).is_none()
    {
        problems.add(format!(
            "its replicas would run several PostgreSQL servers on the data in {source}, which corrupts the database: keep one \
             replica"
        ));
    }
}

/// Returns the volume or host directory in which several replicas would keep PostgreSQL's data.
fn shared_postgres_data(spec: &ServiceSpec) -> Option<&str> {
    let container = &spec.task.container;
    let is_per_task = |text: &str| text.contains(".Task.");
    let has_own_directory = |variable: &String| variable.starts_with("PGDATA=") && is_per_task(variable);
    // Another entry point may give each replica its own directory too.
    let may_divide_data = !container.command.is_empty() || container.env.iter().any(has_own_directory);
    if may_divide_data || !has_replicas_on_one_node(spec) {
        return None;
    }
    container
        .mounts
        .iter()
        .filter(|mount| !mount.read_only && Path::new(&mount.target).starts_with(POSTGRES_DIRECTORY))
        .filter_map(|mount| match &mount.kind {
            MountKind::Volume { source, .. } | MountKind::Bind { source, .. } => Some(source.as_str()),
            MountKind::Image { .. } | MountKind::Cluster { .. } | MountKind::Tmpfs { .. } => None,
        })
        .find(|source| !source.is_empty() && !is_per_task(source))
}

/// Returns whether the service may get several replicas, all of which must run on the same node.
fn has_replicas_on_one_node(spec: &ServiceSpec) -> bool {
    let ServiceMode::Replicated { replicas } = spec.mode else {
        return false;
    };
    let autoscale = AutoscaleSettings::from_labels(&spec.labels).ok().flatten();
    let most_replicas = autoscale.map_or(replicas, |settings| settings.max);
    let placement = &spec.task.placement;
    let names_node = |text: &String| Constraint::parse(text).is_ok_and(|constraint| constraint.names_one_node());
    let is_pinned = spec.has_home() || placement.constraints.iter().any(names_node);
    most_replicas > 1 && is_pinned && placement.max_replicas != 1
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
