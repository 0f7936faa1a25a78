//! OCI hooks: programs that run at fixed points of a container's lifecycle, with its state as JSON on standard input.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// A container's hooks and the state that they receive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hooks {
    /// An existing directory on the host. The runtime writes a `config.json` there, in which hooks look up the root.
    pub bundle: PathBuf,
    pub annotations: BTreeMap<String, String>,
    /// The hooks of one stage run in this order.
    pub hooks: Vec<Hook>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hook {
    pub stage: HookStage,
    /// The program's absolute path: in the container for `StartContainer`, otherwise on the host.
    pub path: PathBuf,
    /// The whole command line, including the program's name.
    pub args: Vec<String>,
    /// The whole environment, as `NAME=value` pairs.
    pub env: Vec<String>,
    /// Defaults to `limits::HOOK_TIMEOUT`.
    pub timeout_s: Option<u64>,
}

/// When and where a hook runs, in lifecycle order. A failure before `Poststart` fails the start; later ones are logged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum HookStage {
    /// The deprecated predecessor of `CreateRuntime`.
    Prestart,
    /// On the host, once the container's mounts exist and before its root is changed.
    CreateRuntime,
    /// In the container's namespaces, which still show the host's files.
    CreateContainer,
    /// In the container, with the credentials of its process, just before the command.
    StartContainer,
    /// On the host, after the command was executed.
    Poststart,
    /// On the host, after the container has exited.
    Poststop,
}
