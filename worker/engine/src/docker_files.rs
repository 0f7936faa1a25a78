//! Adds the names and files that tools expect in Docker's data root. Shoal itself reads none of them.
//!
//! They are derived, never synced and restored when the daemon starts. A failure is logged and fails no request. Those
//! of a container are inside its own directories, so any release removes them with the container.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};

use serde_json::json;
use shoal_fs::state_file::{self, Durability};
use shoal_runtime::spec as runtime;

use crate::ContainerRecord;
use crate::record::ContainerDir;

/// Symlinks in the data root, with their targets. These are relative, so that they also work inside a container.
const LINKS: [(&str, &str); 2] = [
    ("containers", "container"),
    ("image/overlay2/layerdb/mounts", "../../../container"),
];

/// cAdvisor requires `overlay2/MOUNT_ID/diff`, and adds its size to that of `containers/ID`. The latter already has the
/// writable layer, so all containers name one empty directory.
const MOUNT_ID: &str = "empty";

/// Creates the links and directories that all containers share.
pub(crate) fn link_data_root(data_root: &Path) {
    for (name, target) in LINKS {
        let link = data_root.join(name);
        warn_on_failure(&link, ensure_link(&link, Path::new(target)));
    }
    let layer = data_root.join("overlay2").join(MOUNT_ID).join("diff");
    warn_on_failure(&layer, create_directory(&layer));
}

/// Writes a container's `config.v2.json` and `mount-id`, unless they are current.
pub(crate) fn write_metadata(dir: &ContainerDir, record: &ContainerRecord) {
    let config = config_v2(record);
    for (name, text) in [("config.v2.json", config.as_str()), ("mount-id", MOUNT_ID)] {
        let path = dir.file(name);
        let is_current = fs::read_to_string(&path).is_ok_and(|found| found == text);
        if !is_current {
            warn_on_failure(&path, state_file::replace(&path, text.as_bytes(), Durability::Unsynced));
        }
    }
}

/// Mounts the generated `/etc/hostname` from a path that ends in `docker/containers/ID/hostname`. Programs find their
/// container's ID by that pattern in `/proc/self/mountinfo`, which would not show a symlink.
pub(crate) fn show_id_in_mountinfo(id: &str, dir: &ContainerDir, mounts: &mut [runtime::Mount]) {
    for mount in mounts {
        let runtime::MountKind::Bind(bind) = &mut mount.kind else {
            continue;
        };
        // The file may be that of another container, whose network this one has joined.
        let is_generated = bind.source.parent().and_then(Path::parent) == dir.exec.parent();
        if is_generated && mount.target == Path::new("/etc/hostname") {
            let directory = dir.exec.join("docker/containers").join(id);
            match link_hostname(&bind.source, &directory) {
                Ok(link) => bind.source = link,
                Err(error) => warn_on_failure(&directory, Err(error)),
            }
        }
    }
}

/// Returns the fields by which log shippers label lines. Their scripts search the text for the first `"Image":"`, so
/// it must be compact, with `Config` before the image's ID.
fn config_v2(record: &ContainerRecord) -> String {
    let log_path = record.log.path.as_deref().map(Path::to_string_lossy);
    let config = json!({
        "Config": {
            "Hostname": record.hostname,
            "Image": record.image,
            "Labels": record.config.labels,
            "Tty": record.tty,
        },
        "ID": record.id,
        "Image": record.image_id,
        "LogPath": log_path.unwrap_or_default(),
        "Name": format!("/{}", record.name),
    });
    config.to_string()
}

fn link_hostname(file: &Path, directory: &Path) -> io::Result<PathBuf> {
    create_directory(directory)?;
    let link = directory.join("hostname");
    let _absent_in_first_run = fs::remove_file(&link);
    fs::hard_link(file, &link)?;
    Ok(link)
}

fn ensure_link(link: &Path, target: &Path) -> io::Result<()> {
    if link.is_symlink() {
        return Ok(());
    }
    if let Some(parent) = link.parent() {
        create_directory(parent)?;
    }
    // Under an earlier release, `-v` may have created an empty directory here.
    let _absent_or_not_empty = fs::remove_dir(link);
    symlink(target, link)
}

fn create_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

fn warn_on_failure(path: &Path, outcome: io::Result<()>) {
    if let Err(error) = outcome {
        tracing::warn!(path = %path.display(), %error, "failed to create a path that monitoring tools read");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_is_found_under_dockers_names() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        let dir = ContainerDir {
            data: path("container/c"),
            exec: path("container/c"),
        };
        fs::create_dir_all(&dir.data).unwrap();
        fs::create_dir(path("containers")).unwrap();
        for name in ["web", "renamed"] {
            link_data_root(root.path());
            write_metadata(&dir, &ContainerRecord::example("c", name));
            let config = fs::read_to_string(path("containers/c/config.v2.json")).unwrap();
            assert!(config.contains(&format!(r#""Name":"/{name}""#)), "{config}");
            assert_eq!(config.find(r#""Image":"#), config.find(r#""Image":"web:1""#));
        }
        let mount_id = fs::read_to_string(path("image/overlay2/layerdb/mounts/c/mount-id")).unwrap();
        assert!(path("overlay2").join(mount_id).join("diff").is_dir());
    }
}
