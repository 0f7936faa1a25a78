//! The user namespace of `--userns-remap`, and the rules for the containers in it.
//!
//! All remapped containers share one namespace, which the keeper mounts in `<exec-root>/userns`. Layers and plain
//! volumes are ID-mapped mounts, so the IDs on disk are those that a container sees. Everything else has the host's IDs.

use std::fs::{self, DirBuilder, Permissions};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

use sha2::{Digest, Sha256};
use shoal_runtime::client::Keeper;
use shoal_runtime::spec::{IdMappings, Namespaces, NetworkNamespace, UserNamespace};

use crate::{ContainerError, ContainerSpec};

/// The directory in the exec root on whose files user namespaces are mounted.
pub const USERNS_DIRECTORY: &str = "userns";

/// Has the keeper create the namespace unless it exists. Blocks. The directory of the volumes must exist.
pub fn open_user_namespace(
    keeper: &Keeper,
    mappings: IdMappings,
    data_root: &Path,
    exec_root: &Path,
) -> Result<UserNamespace, ContainerError> {
    // A set-user-ID file that a container creates in a volume belongs to the host's root, so the host's other users
    // must not be able to reach the volumes.
    let volumes = data_root.join("volumes");
    let restricted = fs::set_permissions(&volumes, Permissions::from_mode(0o700));
    restricted.map_err(|error| ContainerError::file("restrict access to", volumes, error))?;
    let directory = exec_root.join(USERNS_DIRECTORY);
    let created = DirBuilder::new().recursive(true).mode(0o700).create(&directory);
    created.map_err(|error| ContainerError::file("create", &directory, error))?;
    // The file is named after a hash of the mappings, because running containers may still use a namespace with other
    // mappings.
    let name = shoal_syntax::hex::encode(&Sha256::digest(serde_json::json!(mappings).to_string())[..8]);
    let user = UserNamespace {
        path: directory.join(name),
        mappings,
    };
    // The first request for a network namespace also creates the user namespace and mounts it at its path. Only that
    // effect is needed here, so the network namespace is dropped.
    keeper.create_network_namespace(&user)?;
    Ok(user)
}

/// Refuses the settings that need privileges on the host if the container is remapped.
pub(crate) fn check_remapped(spec: &ContainerSpec, namespaces: &Namespaces) -> Result<(), ContainerError> {
    let is_remapped = namespaces.user.is_some();
    if !is_remapped {
        return Ok(());
    }
    let cannot_share = |name| format!("cannot share the {name} namespace when user namespaces are enabled");
    let problem = if spec.privileged {
        "privileged mode is incompatible with user namespaces".to_owned()
    } else if namespaces.network == NetworkNamespace::Host {
        cannot_share("host's network")
    } else if spec.host_namespaces.pid {
        cannot_share("host PID")
    } else if spec.host_namespaces.ipc {
        cannot_share("host IPC")
    } else {
        return Ok(());
    };
    let remedy = "run a standalone container with --userns=host, or use a daemon without --userns-remap";
    Err(ContainerError::InvalidRequest(format!("{problem}: {remedy}")))
}

/// Translates a container's user and group IDs to the host's. Without mappings, they are the same.
pub(crate) fn host_owner(mappings: Option<&IdMappings>, uid: u32, gid: u32) -> Result<(u32, u32), ContainerError> {
    let Some(mappings) = mappings else {
        return Ok((uid, gid));
    };
    mappings.to_host(uid, gid).ok_or_else(|| {
        let remedy = "it is outside the container's user namespace; enlarge the ranges in /etc/subuid and /etc/subgid";
        ContainerError::invalid("file owner", format!("{uid}:{gid}"), remedy)
    })
}
