//! Plans a container's OCI hooks, and the JSON documents that they read.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::path::require_absolute;
use crate::failure::Failure;
use crate::spec::{ContainerSpec, Hook, HookStage, Hooks};

/// The hooks of one container, with all of their input except its PID.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct HookPlan {
    pub(super) id: String,
    pub(super) hooks: Hooks,
    /// Where the root file system is mounted, so that a hook need not read `config.json`.
    #[serde(default)]
    pub(super) root: Option<PathBuf>,
    /// The `config.json` to write if the bundle has none: the parts of the OCI configuration that hooks use.
    pub(crate) config: Option<String>,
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
        Ok(Some(Self {
            id: spec.id.to_string(),
            hooks: hooks.clone(),
            root: Some(spec.rootfs.mountpoint.clone()),
            config: Some(config.to_string()),
        }))
    }

    /// Returns a copy of the plan that gives the hooks these paths for the bundle and the root file system.
    pub(crate) fn with_paths(&self, bundle: &str, root: &str) -> serde_json::Result<Self> {
        let mut plan = Self {
            root: Some(root.into()),
            ..self.clone()
        };
        plan.hooks.bundle = bundle.into();
        if let Some(config) = &mut plan.config {
            let mut value: Value = serde_json::from_str(config)?;
            value["root"]["path"] = root.into();
            *config = value.to_string();
        }
        Ok(plan)
    }

    pub(crate) fn config_path(&self) -> PathBuf {
        self.hooks.bundle.join("config.json")
    }

    /// Gives `environment` to the hooks that have none.
    pub(crate) fn set_default_environment(&mut self, environment: &[String]) {
        for hook in self.hooks.hooks.iter_mut().filter(|hook| hook.env.is_empty()) {
            hook.env = environment.to_vec();
        }
    }

    /// Returns the hooks of `stages`, in the order in which they run.
    pub(crate) fn of<'a>(&'a self, stages: &'a [HookStage]) -> impl Iterator<Item = &'a Hook> {
        stages
            .iter()
            .flat_map(|stage| self.hooks.hooks.iter().filter(move |hook| hook.stage == *stage))
    }

    /// Returns whether the init process runs some of the hooks itself.
    pub(crate) fn runs_in_container(&self) -> bool {
        self.of(&[HookStage::CreateContainer, HookStage::StartContainer])
            .next()
            .is_some()
    }

    /// Returns the container's OCI state. `pid` is that of its init process, in the hook's PID namespace.
    pub(crate) fn state(&self, stage: HookStage, pid: u32) -> String {
        let status = match stage {
            HookStage::CreateRuntime | HookStage::CreateContainer => "creating",
            HookStage::Prestart | HookStage::StartContainer => "created",
            HookStage::Poststart => "running",
            HookStage::Poststop => "stopped",
        };
        // The init process has exited by `Poststop`, which the state shows as PID 0.
        let pid = if stage == HookStage::Poststop { 0 } else { pid };
        let mut state = oci_state(&self.id, &self.hooks.bundle, &self.hooks.annotations, status, pid);
        if let Some(root) = &self.root {
            state["root"] = root.to_string_lossy().into();
        }
        state.to_string()
    }
}

/// Returns a container's state in the format of the OCI runtime specification.
pub(super) fn oci_state(
    id: &str,
    bundle: &Path,
    annotations: &BTreeMap<String, String>,
    status: &str,
    pid: u32,
) -> Value {
    json!({
        "ociVersion": OCI_VERSION,
        "id": id,
        "status": status,
        "pid": pid,
        "bundle": bundle.to_string_lossy(),
        "annotations": annotations,
    })
}

pub(super) const OCI_VERSION: &str = "1.2.0";
