//! Validates where a mount's files come from: a mounted image, and the labels that give a new volume its first data.

use std::path::{Component, Path};

use shoal_proto::model::{ImageDigest, Mount, MountKind, VolumeOptions};
use shoal_syntax::label::{self, ANONYMOUS, FILL_FROM};
use shoal_syntax::reference::is_reference;

use super::Problems;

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
