//! Enforces on this node what a deployer's services may mount, and gives tasks the read-only API socket.
//!
//! A deployer is a user whose role is limited to a stack. The managers check the specs, but only the node can see its
//! existing volumes and symlinks. A [`Confinement`] names the stack, and the other volumes that an administrator has
//! allowed it to use.

use std::path::{Path, PathBuf};

use shoal_engine::{ContainerRecord, ContainerSpec, MountPoint};
use shoal_proto::model::{BindOptions, Confinement, Mount, MountKind, STACK_LABEL, VolumeReport};
use shoal_syntax::label::API;
use shoal_volume::{VolumeError, Volumes};

/// Returns the path of the socket that serves discovery to tasks.
#[must_use]
pub fn task_socket(exec_root: &Path) -> PathBuf {
    exec_root.join("api/ro.sock")
}

/// Mounts the task socket if the container's labels ask for the API. The mount is read-only, so that a task cannot
/// change the socket's mode for other tasks.
pub(crate) fn mount_socket(spec: &mut ContainerSpec, exec_root: &Path) {
    if spec.labels.contains_key(API) {
        let kind = MountKind::Bind {
            source: task_socket(exec_root).to_string_lossy().into_owned(),
            options: BindOptions::default(),
        };
        spec.mounts.push(Mount {
            read_only: true,
            ..Mount::new(kind, "/var/run/docker.sock")
        });
    }
}

/// Checks that a deployer may use a volume: an administrator has allowed it, it does not exist yet, or it is a local
/// volume without options that was created for the stack.
pub(crate) fn check_volume(volumes: &Volumes, confinement: &Confinement, name: &str) -> Result<(), String> {
    let Confinement { stack, allowed_volumes } = confinement;
    if allowed_volumes.iter().any(|allowed| allowed == name) {
        return Ok(());
    }
    match volumes.definition(name) {
        Err(VolumeError::NotFound(_)) => Ok(()),
        Err(error) => Err(error.to_string()),
        Ok(volume) if volume.has_local_data() && volume.labels.get(STACK_LABEL) == Some(stack) => Ok(()),
        Ok(_) => Err(format!(
            "volume {name} has options, or was not created for stack {stack}: an administrator can run shoal stack allow {stack} volume={name} before you deploy again"
        )),
    }
}

/// Checks the named volumes of a container in which a deployer is about to run a command.
///
/// # Errors
/// Fails with a message for the user.
pub fn check_container(
    volumes: &Volumes,
    confinement: &Confinement,
    container: &ContainerRecord,
) -> Result<(), String> {
    // `covers` is false for the generated names of anonymous volumes.
    let mut named_volumes = container
        .mounts
        .iter()
        .filter_map(MountPoint::volume)
        .filter(|name| VolumeReport::covers(name));
    named_volumes.try_for_each(|name| check_volume(volumes, confinement, name))
}

/// Fails if a host path leads through a symlink. A task that once mounted the path's parent may have left one there, to
/// reach a path that is not allowed. `/etc/localtime` is exempt, because it is normally a symlink.
pub(crate) fn check_path(path: &str) -> Result<(), String> {
    check_links(path, |link| link == Path::new("/etc/localtime"))
}

/// Checks the source of a bind mount. `roots` are the daemon's own directories. Only the administrator or the daemon
/// makes a symlink that leads to a root or is directly in one, but a task can make a deeper one, such as in a volume.
fn check_bind(source: &str, roots: [&Path; 2]) -> Result<(), String> {
    if !roots.iter().any(|root| Path::new(source).starts_with(root)) {
        return check_path(source);
    }
    check_links(source, |link| {
        roots
            .iter()
            .any(|root| root.starts_with(link) || link.parent() == Some(*root))
    })
}

fn check_links(path: &str, is_trusted: impl Fn(&Path) -> bool) -> Result<(), String> {
    // This drops a trailing `/` or `/.`, with which the kernel would follow the last symlink instead of reporting it.
    let path: PathBuf = Path::new(path).components().collect();
    match path.ancestors().find(|part| part.is_symlink() && !is_trusted(part)) {
        Some(link) => Err(format!(
            "{} is a symlink: a deployer's service must mount the real path",
            link.display()
        )),
        None => Ok(()),
    }
}

/// Restricts the container of a deployer's task, and checks its mounts. `roots` are the daemon's own directories.
pub(crate) fn confine(
    spec: &mut ContainerSpec,
    volumes: &Volumes,
    confinement: &Confinement,
    roots: [&Path; 2],
) -> Result<(), String> {
    spec.labels.insert(STACK_LABEL.to_owned(), confinement.stack.clone());
    // Raw sockets could forge other tasks' packets, so a task gets them only if its spec adds the capability.
    let adds_raw_sockets = spec
        .capability_add
        .iter()
        .any(|name| matches!(name.to_ascii_uppercase().as_str(), "CAP_NET_RAW" | "NET_RAW" | "ALL"));
    if !adds_raw_sockets {
        spec.capability_drop.push("CAP_NET_RAW".to_owned());
    }
    for mount in &mut spec.mounts {
        if let MountKind::Bind { source, .. } = &mount.kind {
            // The daemon has chosen these paths, and a plugin may publish a volume as a symlink.
            let is_cluster_volume = spec.block_devices.contains(&PathBuf::from(source));
            if !is_cluster_volume {
                check_bind(source, roots)?;
            }
        }
        let MountKind::Volume { source, options } = &mut mount.kind else {
            continue;
        };
        // The option `device` can bind a host path, both in the existing volume and in one that the mount creates.
        let stored_options = volumes
            .inspect(source)
            .map(|volume| volume.options.into_labels())
            .unwrap_or_default();
        for driver_options in [&stored_options, &options.driver_options] {
            if let Some(device) = driver_options.get("device")
                && !device.starts_with("/dev/")
            {
                check_path(device)?;
            }
        }
        if confinement.allowed_volumes.contains(source) {
            continue;
        }
        options.labels.insert(STACK_LABEL.to_owned(), confinement.stack.clone());
        if options.driver.is_empty() {
            // Without an explicit driver, a plugin's volume of the same name would be used.
            "local".clone_into(&mut options.driver);
        }
        let is_anonymous = source.is_empty();
        if !is_anonymous {
            check_volume(volumes, confinement, source)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::check_bind;

    #[test]
    fn a_symlink_in_a_volume_is_refused_but_not_those_of_the_data_root() {
        let directory = tempfile::tempdir().unwrap();
        let base = directory.path().canonicalize().unwrap();
        let data_root = base.join("data");
        let exec_root = base.join("run");
        fs::create_dir_all(base.join("disk/volumes/site/_data/real")).unwrap();
        symlink("disk", &data_root).unwrap();
        symlink("container", data_root.join("containers")).unwrap();
        symlink("real", data_root.join("volumes/site/_data/link")).unwrap();
        symlink("disk", base.join("other")).unwrap();
        for (path, is_allowed) in [
            ("data/containers", true),
            ("data/volumes/site/_data/real", true),
            ("data/volumes/site/_data/link", false),
            ("data/volumes/site/_data/link/", false),
            ("data/volumes/site/_data/link/below", false),
            ("other/.", false),
        ] {
            let source = base.join(path).display().to_string();
            let outcome = check_bind(&source, [data_root.as_path(), exec_root.as_path()]);
            assert_eq!(outcome.is_ok(), is_allowed, "{path}");
        }
    }
}
