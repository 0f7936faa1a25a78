//! Plans a container's OCI hooks, and the JSON documents that they read.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::path::require_absolute;
use crate::failure::Failure;
use crate::spec::{ContainerId, ContainerSpec, Hook, HookStage, Hooks};

/// The hooks of one container, with all of their input except its PID.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct HookPlan {
    id: ContainerId,
    hooks: Hooks,
    /// The content of `config.json`: the parts of the OCI configuration that hooks use.
    pub(crate) config: String,
}

impl HookPlan {
    /// Returns `None` if the container has no hooks.
    pub(crate) fn new(spec: &ContainerSpec) -> Result<Option<Self>, Failure> {
        let Some(hooks) = &spec.hooks else { return Ok(None) };
        require_absolute("hooks.bundle", &hooks.bundle)?;
        for hook in &hooks.hooks {
            require_absolute("hooks.path", &hook.path)?;
        }
        let process = &spec.process;
        let config = json!({
            "ociVersion": OCI_VERSION,
            "root": {"path": spec.rootfs.mountpoint.to_string_lossy(), "readonly": spec.rootfs.read_only},
            "hostname": spec.hostname.as_deref().unwrap_or_default(),
            "process": {"args": process.args, "env": process.env, "cwd": process.cwd, "terminal": process.terminal},
            "annotations": hooks.annotations,
        });
        Ok(Some(Self { id: spec.id.clone(), hooks: hooks.clone(), config: config.to_string() }))
    }

    pub(crate) fn config_path(&self) -> PathBuf {
        self.hooks.bundle.join("config.json")
    }

    /// Returns the hooks of `stages`, in the order in which they run.
    pub(crate) fn of<'a>(&'a self, stages: &'a [HookStage]) -> impl Iterator<Item = &'a Hook> {
        stages.iter().flat_map(|stage| self.hooks.hooks.iter().filter(move |hook| hook.stage == *stage))
    }

    /// Returns the container's OCI state. `pid` is that of its init process, in the hook's PID namespace.
    pub(crate) fn state(&self, stage: HookStage, pid: u32) -> String {
        let status = match stage {
            HookStage::Prestart | HookStage::CreateRuntime | HookStage::CreateContainer => "creating",
            HookStage::StartContainer => "created",
            HookStage::Poststart => "running",
            HookStage::Poststop => "stopped",
        };
        let state = json!({
            "ociVersion": OCI_VERSION,
            "id": self.id,
            "status": status,
            "pid": if stage == HookStage::Poststop { 0 } else { pid },
            "bundle": self.hooks.bundle.to_string_lossy(),
            "annotations": self.hooks.annotations,
        });
        state.to_string()
    }
}

const OCI_VERSION: &str = "1.2.0";
