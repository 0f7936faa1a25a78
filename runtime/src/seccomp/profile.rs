//! Seccomp profiles in Docker's JSON format. An unknown action or comparison is an error. Unknown keys are ignored, and
//! so are unknown system call names, which may be newer or belong to another architecture.

use serde::{Deserialize, Serialize};

/// A container's seccomp setting.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SeccompProfile {
    /// Docker's default profile, with its conditions evaluated against the container's capabilities.
    #[default]
    Default,
    /// No filter.
    Unconfined,
    /// A user-supplied profile.
    Custom(Box<Profile>),
}

impl SeccompProfile {
    /// Parses a profile in Docker's JSON format.
    pub fn parse(json: &str) -> Result<Self, ProfileError> {
        // Docker matches keys regardless of their case, so respell them as these before deserializing.
        let fields = "defaultAction defaultErrnoRet syscalls names name action errnoRet args index value valueTwo op \
                      includes excludes caps arches minKernel";
        let mut profile = serde_json::from_str(json)?;
        shoal_syntax::json_keys::normalize(&mut profile, &Vec::from_iter(fields.split(' ')), &[]);
        Ok(Self::Custom(Box::new(serde_json::from_value(profile)?)))
    }
}

/// A seccomp profile that cannot be parsed.
#[derive(Debug, thiserror::Error)]
#[error("failed to parse the seccomp profile")]
pub struct ProfileError(#[from] serde_json::Error);

/// An ordered list of rules and a default action.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Profile {
    /// The action for a call that no rule matches.
    pub default_action: Action,
    /// The default errno for `Action::Errno`; EPERM if unset.
    #[serde(default)]
    pub default_errno_ret: Option<u32>,
    #[serde(default)]
    pub syscalls: Vec<Rule>,
}

/// The action for a set of system calls when all conditions hold.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Rule {
    /// System call names.
    #[serde(default)]
    pub names: Vec<String>,
    /// A single name, as used by the oldest version of the format.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    pub action: Action,
    /// The errno for `Action::Errno`. If unset, the profile's `default_errno_ret` applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub errno_ret: Option<u32>,
    /// Conditions on the call's arguments, which must all hold.
    #[serde(default, deserialize_with = "null_is_empty")]
    pub args: Vec<ArgumentRule>,
    /// The rule applies only if all of these hold.
    #[serde(default)]
    pub includes: Conditions,
    /// The rule does not apply if any of these holds.
    #[serde(default)]
    pub excludes: Conditions,
}

/// Conditions on the container and the host, evaluated when the profile is compiled.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Conditions {
    /// Capabilities in the container's bounding set.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub caps: Vec<String>,
    /// Host architectures by their Go names (`amd64`, `arm64`).
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub arches: Vec<String>,
    /// The minimum kernel version, such as `4.8`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub min_kernel: Option<String>,
}

/// A condition on one argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ArgumentRule {
    /// The argument's position, 0 to 5.
    pub index: u32,
    /// The value to compare with, or the mask for `MaskedEqual`.
    pub value: u64,
    /// The expected value of the masked argument, for `MaskedEqual`.
    #[serde(default)]
    pub value_two: u64,
    pub op: Comparison,
}

/// How an argument is compared, as an unsigned 64-bit number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Comparison {
    #[serde(rename = "SCMP_CMP_NE")]
    NotEqual,
    #[serde(rename = "SCMP_CMP_LT")]
    Less,
    #[serde(rename = "SCMP_CMP_LE")]
    LessOrEqual,
    #[serde(rename = "SCMP_CMP_EQ")]
    Equal,
    #[serde(rename = "SCMP_CMP_GE")]
    GreaterOrEqual,
    #[serde(rename = "SCMP_CMP_GT")]
    Greater,
    #[serde(rename = "SCMP_CMP_MASKED_EQ")]
    MaskedEqual,
}

/// What the kernel does with a system call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    #[serde(rename = "SCMP_ACT_ALLOW")]
    Allow,
    /// Fails the call with an errno.
    #[serde(rename = "SCMP_ACT_ERRNO")]
    Errno,
    #[serde(rename = "SCMP_ACT_KILL", alias = "SCMP_ACT_KILL_THREAD")]
    KillThread,
    #[serde(rename = "SCMP_ACT_KILL_PROCESS")]
    KillProcess,
    /// Sends SIGSYS.
    #[serde(rename = "SCMP_ACT_TRAP")]
    Trap,
    /// Allows the call and records it in the audit log.
    #[serde(rename = "SCMP_ACT_LOG")]
    Log,
    /// Lets a tracer decide. The call fails with ENOSYS if there is no tracer.
    #[serde(rename = "SCMP_ACT_TRACE")]
    Trace,
    /// Lets a listener decide. Only an OCI configuration can name one.
    #[serde(skip)]
    Notify,
}

/// An architecture that filters can be compiled for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Arch {
    /// 64-bit x86, which also runs i386 programs. Calls that use the x32 ABI are rejected.
    X86_64,
    /// 64-bit ARM, which also runs 32-bit ARM programs.
    Aarch64,
}

impl Arch {
    /// Returns the architecture of this build, or `None` if it is unsupported.
    pub const fn host() -> Option<Self> {
        if cfg!(target_arch = "x86_64") {
            Some(Self::X86_64)
        } else if cfg!(target_arch = "aarch64") {
            Some(Self::Aarch64)
        } else {
            None
        }
    }

    /// Returns the architecture's Go name, which profiles use.
    pub const fn go_name(self) -> &'static str {
        match self {
            Self::X86_64 => "amd64",
            Self::Aarch64 => "arm64",
        }
    }
}

fn null_is_empty<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Vec<ArgumentRule>, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seccomp_profile_keeps_its_rules_in_any_case() {
        let exact = r#"{"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{"names": ["KILL"], "action": "SCMP_ACT_ERRNO",
            "errnoRet": 2, "args": [{"index": 1, "value": 3, "valueTwo": 2, "op": "SCMP_CMP_MASKED_EQ"}],
            "includes": {"minKernel": "4.8"}, "excludes": {"caps": ["CAP_KILL"]}}]}"#;
        let upper = exact.to_ascii_uppercase();
        assert_eq!(
            SeccompProfile::parse(&upper).unwrap(),
            SeccompProfile::parse(exact).unwrap()
        );
    }
}
