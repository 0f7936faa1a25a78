//! A node's part in limiting tasks: the volumes of a deployer's services, and the read-only API socket.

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

/// The mount is read-only, so that a task cannot change the socket's mode for the others.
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

/// Checks that a volume is allowed, does not exist yet, or is a plain local one of the stack.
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
    let mut named = container
        .mounts
        .iter()
        .filter_map(MountPoint::volume)
        .filter(|name| VolumeReport::covers(name));
    named.try_for_each(|name| check_volume(volumes, confinement, name))
}

/// Fails if an allowed path of the host leads elsewhere. A task that once had its parent may have left a symlink.
pub(crate) fn check_path(path: &str) -> Result<(), String> {
    match Path::new(path)
        .ancestors()
        .find(|part| part.is_symlink() && *part != Path::new("/etc/localtime"))
    {
        Some(link) => Err(format!(
            "{} is a symlink: a deployer's service must mount the real path",
            link.display()
        )),
        None => Ok(()),
    }
}

/// `roots` are the daemon's own directories, from which it binds cluster volumes.
pub(crate) fn confine(
    spec: &mut ContainerSpec,
    volumes: &Volumes,
    confinement: &Confinement,
    roots: [&Path; 2],
) -> Result<(), String> {
    spec.labels.insert(STACK_LABEL.to_owned(), confinement.stack.clone());
    // Raw sockets could forge other tasks' packets.
    if !spec
        .capability_add
        .iter()
        .any(|name| matches!(name.to_ascii_uppercase().as_str(), "CAP_NET_RAW" | "NET_RAW" | "ALL"))
    {
        spec.capability_drop.push("CAP_NET_RAW".to_owned());
    }
    for mount in &mut spec.mounts {
        if let MountKind::Bind { source, .. } = &mount.kind
            && !roots.iter().any(|root| Path::new(source).starts_with(root))
        {
            check_path(source)?;
        }
        let MountKind::Volume { source, options } = &mut mount.kind else {
            continue;
        };
        let stored = volumes
            .inspect(source)
            .map(|volume| volume.options.into_labels())
            .unwrap_or_default();
        [&stored, &options.driver_options]
            .into_iter()
            .filter_map(|options| options.get("device"))
            .filter(|path| !path.starts_with("/dev/"))
            .try_for_each(|path| check_path(path))?;
        if confinement.allowed_volumes.contains(source) {
            continue;
        }
        options.labels.insert(STACK_LABEL.to_owned(), confinement.stack.clone());
        if options.driver.is_empty() {
            // Otherwise a plugin's volume of that name would be used.
            "local".clone_into(&mut options.driver);
        }
        if !source.is_empty() {
            check_volume(volumes, confinement, source)?;
        }
    }
    Ok(())
}
