//! Keeper errors, in a serializable form that keeps their cause across the socket.

use serde::{Deserialize, Serialize};
use shoal_syntax::human::counted;

use crate::spec::ContainerId;

/// The keeper's response to a request that it rejected or could not complete. No partial changes remain.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Failure {
    #[error("container {id} does not exist")]
    NotFound { id: ContainerId },
    #[error("container {id} already exists; delete it first")]
    AlreadyExists { id: ContainerId },
    /// The container's status does not allow the request.
    #[error("container {id} is {status}: it cannot be {request}")]
    WrongStatus {
        id: ContainerId,
        /// One of created, running or exited.
        status: String,
        /// The request as a past participle, such as "started" or "attached to".
        request: String,
    },
    #[error("container {id} is paused; unpause it first")]
    Paused { id: ContainerId },
    /// The exec process does not exist or has exited.
    #[error("exec {exec} is not running")]
    ExecNotFound { exec: String },
    /// A field has an invalid value.
    #[error("invalid {field} {value:?}: {remedy}")]
    Invalid {
        /// The field's path, such as `resources.memory`.
        field: String,
        value: String,
        /// How to fix the value.
        remedy: String,
    },
    /// The container or the exec process could not be started.
    #[error(transparent)]
    Start(#[from] StartFailure),
    /// One of the keeper's own limits was reached.
    #[error("the keeper already has the maximum of {held} {what}")]
    Full {
        /// The limited resource, as a plural noun.
        what: String,
        /// The current count.
        held: usize,
    },
    /// The keeper still has containers.
    #[error("the keeper still has {}; delete every container first", counted(held, "container"))]
    InUse {
        /// The number of containers.
        held: usize,
    },
    /// A system call failed outside of a container start.
    #[error("failed to {operation}: {}", errno_text(*.errno))]
    System {
        /// The operation as a verb phrase, including the path.
        operation: String,
        errno: i32,
    },
}

impl Failure {
    pub(crate) fn invalid(field: impl Into<String>, value: impl std::fmt::Display, remedy: impl Into<String>) -> Self {
        Self::Invalid {
            field: field.into(),
            value: value.to_string(),
            remedy: remedy.into(),
        }
    }

    /// Whether the keeper could not parse the request, which is how an older keeper answers a newer kind of request.
    pub(crate) fn is_unknown_request(&self) -> bool {
        matches!(self, Self::Invalid { field, .. } if field == "request")
    }
}

/// A failed start: the stage, the errno and what it was working on.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error("{}", self.text())]
pub struct StartFailure {
    pub stage: Stage,
    /// 0 if no system call failed.
    pub errno: i32,
    /// What the stage was working on, and the fix if there is one.
    pub detail: String,
}

impl StartFailure {
    /// Docker's exit code for a container that could not be started: 127 when the command does not exist, 126 when
    /// it cannot be executed, 128 for everything else.
    pub fn exit_code(&self) -> u8 {
        match self.stage {
            Stage::CommandLookup => 127,
            Stage::Execute => 126,
            _ => 128,
        }
    }

    fn text(&self) -> String {
        match (self.stage, self.errno) {
            // After a failed lookup, or without an errno, the detail is already the whole message.
            (Stage::CommandLookup, _) | (_, 0) => self.detail.clone(),
            (Stage::Execute, errno) => format!("exec: {:?}: {}", self.detail, errno_text(errno)),
            (stage, errno) => format!("{}: {}: {}", stage.name(), self.detail, errno_text(errno)),
        }
    }
}

/// The stages of a start, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    Clone,
    Cgroup,
    Namespace,
    AppArmor,
    Rootfs,
    Mount,
    Device,
    Terminal,
    Hook,
    Mask,
    Sysctl,
    Hostname,
    User,
    Rlimit,
    Capability,
    Seccomp,
    WorkingDirectory,
    CommandLookup,
    Execute,
    Protocol,
}

impl Stage {
    /// Describes the stage as an -ing phrase.
    pub fn name(self) -> &'static str {
        match self {
            Self::Clone => "creating the process",
            Self::Cgroup => "entering the cgroup",
            Self::Namespace => "entering the namespaces",
            Self::AppArmor => "applying the AppArmor profile",
            Self::Rootfs => "mounting the root file system",
            Self::Mount => "mounting",
            Self::Device => "creating the devices",
            Self::Terminal => "creating the terminal",
            Self::Hook => "running the hooks",
            Self::Mask => "masking a path",
            Self::Sysctl => "setting a sysctl",
            Self::Hostname => "setting the host name",
            Self::User => "switching to the user",
            Self::Rlimit => "setting a resource limit",
            Self::Capability => "setting the capabilities",
            Self::Seccomp => "installing the seccomp filter",
            Self::WorkingDirectory => "entering the working directory",
            Self::CommandLookup => "looking up the command",
            Self::Execute => "executing the command",
            Self::Protocol => "communicating with the keeper",
        }
    }
}

/// Returns the strerror(3) text for an errno, in lowercase.
fn errno_text(errno: i32) -> String {
    let text = std::io::Error::from_raw_os_error(errno).to_string();
    let bare = text.split(" (os error").next().unwrap_or(&text);
    bare.to_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_message_has_stage_detail_and_cause() {
        let failure = StartFailure {
            stage: Stage::Mount,
            errno: libc::ENOENT,
            detail: "bind of /nope on /data".into(),
        };
        assert_eq!(
            failure.to_string(),
            "mounting: bind of /nope on /data: no such file or directory"
        );
        let failure = StartFailure {
            stage: Stage::Execute,
            errno: libc::EACCES,
            detail: "/etc/passwd".into(),
        };
        assert_eq!(failure.to_string(), "exec: \"/etc/passwd\": permission denied");
        assert_eq!(failure.exit_code(), 126);
        let invalid = Failure::Invalid {
            field: "resources.memory".into(),
            value: "5".into(),
            remedy: "use at least 6 MiB".into(),
        };
        assert_eq!(
            invalid.to_string(),
            "invalid resources.memory \"5\": use at least 6 MiB"
        );
    }
}
