//! The requests that format version 4 added, and the checks that keep an older keeper from ignoring newer options.

use crate::client::{Keeper, KeeperError};
use crate::failure::Failure;
use crate::spec::{
    BindFlags, Blkio, ContainerId, ContainerSpec, MountKind, Namespace, NetworkNamespace, Realtime, Resources,
};
use crate::wire::Request;

impl Keeper {
    /// Freezes all processes of a running container. Idempotent. The container stays paused when the keeper is
    /// replaced. `stop`, `delete` and SIGKILL thaw it; other signals stay pending.
    ///
    /// # Errors
    /// Fails if the container is not running, or a process does not stop in time. The container then keeps running.
    pub fn pause(&self, id: &ContainerId) -> Result<(), KeeperError> {
        self.call_version_4("pause", &Request::Pause { id: id.clone() })
    }

    /// Thaws a running container. Idempotent.
    pub fn unpause(&self, id: &ContainerId) -> Result<(), KeeperError> {
        self.call_version_4("unpause", &Request::Unpause { id: id.clone() })
    }

    /// Applies the limits that `resources` sets, and leaves the others and the device rules unchanged.
    ///
    /// # Errors
    /// Fails if the container has exited or the kernel rejects a limit. The previous limits then stay.
    pub fn update(&self, id: &ContainerId, resources: &Resources) -> Result<(), KeeperError> {
        self.call_version_4("update", &Request::Update { id: id.clone(), resources: Box::new(resources.clone()) })
    }

    /// Fails if the keeper, left by a failed takeover, does not know all of the spec's options.
    pub(super) fn check_options(&self, spec: &ContainerSpec) -> Result<(), KeeperError> {
        if needs_version_4(spec) && self.format_version()? < 4 {
            return Err(too_old("container", spec.id.as_str()));
        }
        Ok(())
    }

    fn call_version_4(&self, name: &str, request: &Request) -> Result<(), KeeperError> {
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

fn needs_version_4(spec: &ContainerSpec) -> bool {
    let (resources, namespaces) = (&spec.resources, &spec.namespaces);
    let is_new_mount = |kind: &MountKind| match kind {
        MountKind::Bind(bind) => bind.flags != BindFlags::default() || bind.beneath.is_some(),
        MountKind::Overlay(_) => true,
        MountKind::Tmpfs(_) => false,
    };
    !spec.devices.is_empty()
        || spec.mounts.iter().any(|mount| is_new_mount(&mount.kind))
        || spec.rootfs.volatile
        || spec.hooks.is_some()
        || spec.writable_sysfs
        || spec.writable_cgroups
        || spec.shm_size == 0
        || matches!(namespaces.network, NetworkNamespace::Container(_))
        || [&namespaces.pid, &namespaces.ipc].into_iter().any(|it| matches!(it, Namespace::Container(_)))
        || !resources.device_rules.is_empty()
        || resources.oom_kill_disable
        || resources.realtime != Realtime::default()
        || resources.blkio != Blkio::default()
}
