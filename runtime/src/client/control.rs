//! The requests that an older keeper may not know: pauses, freezes, updates of limits and user namespaces.
//!
//! The keeper is the container supervisor. It outlives the daemon, and is upgraded in place by a *takeover*.
//! After a failed takeover, the daemon talks to the keeper of an earlier release. Such a keeper rejects an unknown
//! request, but would silently ignore an unknown option in a spec. The client therefore compares the spec with the
//! keeper's *format version*, which numbers the requests and options that a keeper understands.

use std::os::fd::OwnedFd;
use std::time::Duration;

use crate::client::connection::unexpected;
use crate::client::{Keeper, KeeperError};
use crate::failure::Failure;
use crate::spec::{
    BindFlags, Blkio, ContainerId, ContainerSpec, MountKind, Namespace, NetworkNamespace, Realtime, Resources,
    UserNamespace,
};
use crate::wire::KeeperRequest;

impl Keeper {
    /// Freezes all processes of a running container. Idempotent. The container stays paused when the keeper is
    /// replaced. `stop`, `delete` and SIGKILL thaw it; other signals stay pending.
    ///
    /// # Errors
    /// Fails if the container is not running, or a process does not stop in time. The container then keeps running.
    pub fn pause(&self, id: &ContainerId) -> Result<(), KeeperError> {
        self.call_if_known("pause", &KeeperRequest::Pause { id: id.clone() })
    }

    /// Thaws a running container. Idempotent.
    pub fn unpause(&self, id: &ContainerId) -> Result<(), KeeperError> {
        self.call_if_known("unpause", &KeeperRequest::Unpause { id: id.clone() })
    }

    /// Like [`Self::pause`], but the keeper thaws the container after `limit`, or when it is replaced. The container is
    /// not listed as paused.
    pub fn freeze(&self, id: &ContainerId, limit: Duration) -> Result<(), KeeperError> {
        self.call_if_known(
            "freeze",
            &KeeperRequest::Freeze {
                id: id.clone(),
                limit_ms: limit.as_millis() as u64,
            },
        )
    }

    /// Ends a freeze.
    ///
    /// # Errors
    /// Fails if the freeze has already ended. This tells the caller that the container may have run meanwhile.
    pub fn thaw(&self, id: &ContainerId) -> Result<(), KeeperError> {
        self.call_if_known("thaw", &KeeperRequest::Thaw { id: id.clone() })
    }

    /// Applies the limits that `resources` sets, and leaves the others and the device rules unchanged.
    ///
    /// # Errors
    /// Fails if the container has exited or the kernel rejects a limit. The previous limits then stay.
    pub fn update(&self, id: &ContainerId, resources: &Resources) -> Result<(), KeeperError> {
        self.call_if_known(
            "update",
            &KeeperRequest::Update {
                id: id.clone(),
                resources: Box::new(resources.clone()),
            },
        )
    }

    /// Creates a network namespace for containers in `user`, whose root then has all privileges over it. The first call
    /// creates `user` and mounts it at its path, where it stays until the caller unmounts it.
    ///
    /// # Errors
    /// Fails if the mappings are invalid or differ from those of the namespace at that path.
    pub fn create_network_namespace(&self, user: &UserNamespace) -> Result<OwnedFd, KeeperError> {
        match self.call(&KeeperRequest::CreateNetworkNamespace { user: user.clone() }) {
            Ok(mut reply) => reply.descriptors.pop().ok_or_else(|| unexpected(&reply.response)),
            Err(KeeperError::Rejected(failure)) if failure.is_unknown_request() => {
                Err(too_old("option", "userns-remap"))
            }
            Err(error) => Err(error),
        }
    }

    /// Fails if the keeper, left by a failed takeover, does not know all of the spec's options.
    pub(super) fn check_options(&self, spec: &ContainerSpec) -> Result<(), KeeperError> {
        let needed = if needs_version_5(spec) {
            5
        } else if needs_version_4(spec) {
            4
        } else {
            return Ok(());
        };
        if self.format_version()? < needed {
            return Err(too_old("container", spec.id.as_str()));
        }
        Ok(())
    }

    /// Returns whether the running keeper can mount a volatile root file system.
    ///
    /// # Errors
    /// Fails if the keeper does not respond.
    pub fn supports_volatile(&self) -> Result<bool, KeeperError> {
        Ok(self.format_version()? >= 4)
    }

    /// Sends a request. If the keeper does not know it, the error says that the keeper is too old for operation `name`.
    fn call_if_known(&self, name: &str, request: &KeeperRequest) -> Result<(), KeeperError> {
        match self.call_expecting_done(request) {
            Err(KeeperError::Rejected(failure)) if failure.is_unknown_request() => Err(too_old("operation", name)),
            outcome => outcome,
        }
    }
}

pub(super) fn too_old(field: &str, value: &str) -> KeeperError {
    KeeperError::Rejected(Failure::Invalid {
        field: field.to_owned(),
        value: value.to_owned(),
        remedy: "the running keeper is too old to apply it; restart shoald to upgrade the keeper".to_owned(),
    })
}

/// Returns whether the spec uses an option that format version 5 added.
fn needs_version_5(spec: &ContainerSpec) -> bool {
    spec.namespaces.user.is_some() || spec.namespaces.network == NetworkNamespace::New
}

/// Returns whether the spec uses an option that format version 4 added.
fn needs_version_4(spec: &ContainerSpec) -> bool {
    let resources = &spec.resources;
    let namespaces = &spec.namespaces;
    let mount_needs_version_4 = |kind: &MountKind| match kind {
        MountKind::Bind(bind) => bind.flags != BindFlags::default() || bind.beneath.is_some(),
        MountKind::Overlay(_) => true,
        MountKind::Tmpfs(_) => false,
    };
    !spec.devices.is_empty()
        || spec.mounts.iter().any(|mount| mount_needs_version_4(&mount.kind))
        || spec.rootfs.volatile
        || spec.hooks.is_some()
        || spec.writable_sysfs
        || spec.writable_cgroups
        || spec.shm_size == 0
        || matches!(namespaces.network, NetworkNamespace::Container(_))
        || [&namespaces.pid, &namespaces.ipc]
            .into_iter()
            .any(|namespace| matches!(namespace, Namespace::Container(_)))
        || !resources.device_rules.is_empty()
        || resources.oom_kill_disable
        || resources.realtime != Realtime::default()
        || resources.blkio != Blkio::default()
}
