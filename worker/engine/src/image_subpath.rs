//! Refuses the subpath of an image mount if a symbolic link leads it out of the image. The runtime would resolve such a
//! link as if the image were the root directory, and so silently mount something that the link does not name.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use shoal_runtime::spec::{Mount, MountKind, OverlayMount};

use crate::ContainerError;
use crate::limits::SYMLINKS_MAX;

pub(crate) fn check_image_subpath(mount: &Mount) -> Result<(), ContainerError> {
    let MountKind::Overlay(OverlayMount {
        lower,
        subpath: Some(subpath),
        ..
    }) = &mount.kind
    else {
        return Ok(());
    };
    let image = shoal_fs::overlay::mount(lower, None)
        .map_err(|error| ContainerError::file("mount the image for", &mount.target, error))?;
    if escapes(&shoal_fs::descriptor_path(&image), subpath) {
        return Err(ContainerError::InvalidRequest(format!(
            "path concatenation escapes the base directory: the subpath {subpath:?} leads out of the image"
        )));
    }
    Ok(())
}

/// Resolves `path` below `root`, component by component, and returns whether a `..` leaves `root`. An absolute link
/// starts again at `root`. A chain of more than [`SYMLINKS_MAX`] links does not count as an escape.
fn escapes(root: &Path, path: &Path) -> bool {
    // The components that are left to resolve, with the next one at the end.
    let mut pending: Vec<OsString> = path.iter().rev().map(OsString::from).collect();
    let mut current = PathBuf::new();
    let mut links = 0;
    while let Some(name) = pending.pop()
        && links <= SYMLINKS_MAX
    {
        if name == "/" {
            current.clear();
        } else if name == ".." {
            if !current.pop() {
                return true;
            }
        } else if let Ok(target) = root.join(&current).join(&name).read_link() {
            links += 1;
            pending.extend(target.iter().rev().map(OsString::from));
        } else if name != "." {
            current.push(name);
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_link_above_the_root_escapes() {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir(root.path().join("d")).unwrap();
        for (link, target, expected) in [
            ("d/up", "..", false),
            ("d/out", "./../..", true),
            ("absolute", "/d", false),
            ("chain", "absolute/out", true),
            ("loop", "loop", false),
        ] {
            std::os::unix::fs::symlink(target, root.path().join(link)).unwrap();
            assert_eq!(escapes(root.path(), Path::new(link)), expected, "{link}");
        }
    }
}
