//! Reads a project's `security_opt`. An option that a service cannot have is refused.

use serde_json::Value;
use shoal_api::types::{AppArmorOpts, Privileges, SeccompOpts, ServiceSpec};

use super::document::texts;
use super::schema::STANDALONE;
use crate::error::StackError;

/// Splits `NAME=VALUE` or `NAME:VALUE`. A name alone is a flag that is set.
fn split(option: &str) -> (&str, &str) {
    option.split_once(['=', ':']).unwrap_or((option, "true"))
}

/// Returns the file that an option names as the seccomp profile.
pub fn seccomp_file(option: &str) -> Option<&str> {
    match split(option) {
        ("seccomp", "unconfined" | "builtin") => None,
        ("seccomp", file) => Some(file),
        _ => None,
    }
}

/// Sets the container's privileges from `options`. The caller has replaced the name of a seccomp file with its JSON.
pub(super) fn set_options(path: &str, options: &Value, spec: &mut ServiceSpec) -> Result<(), StackError> {
    let mut privileges = Privileges::default();
    for option in texts(options) {
        match split(&option) {
            ("no-new-privileges", "true") => privileges.no_new_privileges = true,
            ("seccomp", "unconfined") => {
                privileges.seccomp = Some(SeccompOpts {
                    mode: "unconfined".to_owned(),
                    ..SeccompOpts::default()
                });
            }
            ("seccomp", profile) if profile.starts_with('{') => {
                let profile = profile.as_bytes().to_vec().into();
                privileges.seccomp = Some(SeccompOpts {
                    mode: "custom".to_owned(),
                    profile,
                });
            }
            ("apparmor", "unconfined") => {
                privileges.app_armor = Some(AppArmorOpts {
                    mode: "disabled".to_owned(),
                })
            }
            // These ask for what a container has anyway.
            ("no-new-privileges", "false")
            | ("seccomp", "builtin")
            | ("apparmor", "docker-default")
            | ("label", "disable") => {}
            _ => {
                let reason = format!("a service cannot have {option:?}: {STANDALONE}");
                return Err(StackError::at(format!("{path}.security_opt"), reason));
            }
        }
    }
    if privileges != Privileges::default() {
        spec.task_template.container_spec.get_or_insert_default().privileges = Some(privileges);
    }
    Ok(())
}
