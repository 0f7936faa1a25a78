//! The container labels `shoal.post-start` and `shoal.pre-stop`, which hold Compose's life cycle hooks.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::label::LabelError;

/// The most commands in one label. Each is an exec, and every task of the service carries the label.
pub const HOOKS_MAX: usize = 32;

/// A command that the node runs in a task's container, as `exec` would.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Hook {
    /// The program and its arguments. No shell is involved.
    pub command: Vec<String>,
    /// `USER[:GROUP]`. Defaults to the container's user.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// Grants all capabilities.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub privileged: bool,
    /// Defaults to the container's working directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub working_dir: Option<String>,
    /// `NAME=value`, added to the container's environment.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub environment: Vec<String>,
}

impl Hook {
    /// Parses the label `key` of a service's container spec. Never pass an image's labels, because a hook can be
    /// privileged, and an image must not be able to grant itself that.
    ///
    /// # Errors
    /// Fails if the value is malformed, has too many commands, or has one that could never run.
    pub fn from_label(labels: &BTreeMap<String, String>, key: &str) -> Result<Vec<Self>, LabelError> {
        let Some(value) = labels.get(key) else {
            return Ok(Vec::new());
        };
        let hooks: Vec<Self> = serde_json::from_str(value).map_err(|error| {
            LabelError::invalid(
                key,
                value,
                &format!(r#"{error}; write [{{"command": ["PROGRAM", "ARGUMENT"]}}]"#),
            )
        })?;
        if hooks.len() > HOOKS_MAX {
            return Err(LabelError::new(
                key,
                &format!("it has {} commands: use at most {HOOKS_MAX}", hooks.len()),
            ));
        }
        for hook in &hooks {
            if hook.command.first().is_none_or(String::is_empty) {
                return Err(LabelError::invalid(key, value, "give each entry a command"));
            }
            if let Some(directory) = &hook.working_dir
                && !directory.starts_with('/')
            {
                return Err(LabelError::invalid(
                    key,
                    directory,
                    "use an absolute path as working_dir",
                ));
            }
        }
        Ok(hooks)
    }

    /// Returns the value of a label with these commands.
    #[must_use]
    pub fn to_label(hooks: &[Self]) -> String {
        serde_json::json!(hooks).to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::label::POST_START;

    fn parse(value: &str) -> Result<Vec<Hook>, LabelError> {
        Hook::from_label(&BTreeMap::from([(POST_START.to_owned(), value.to_owned())]), POST_START)
    }

    #[test]
    fn a_label_is_read_as_it_was_written() {
        let command = vec!["chown".to_owned(), "app".to_owned(), "/data".to_owned()];
        let hooks = [Hook {
            command,
            user: Some("root".to_owned()),
            ..Hook::default()
        }];
        assert_eq!(
            Hook::to_label(&hooks),
            r#"[{"command":["chown","app","/data"],"user":"root"}]"#
        );
        assert_eq!(parse(&Hook::to_label(&hooks)).unwrap(), hooks);
        assert!(parse(&Hook::to_label(&vec![hooks[0].clone(); HOOKS_MAX + 1])).is_err());
    }

    #[test]
    fn a_command_that_could_never_run_is_refused() {
        let unknown_key = r#"[{"command": ["true"], "Privileged": true}]"#;
        let relative = r#"[{"command": ["true"], "working_dir": "data"}]"#;
        for value in [
            "",
            "true",
            "[{}]",
            r#"[{"command": [""]}]"#,
            r#"[{"command": "true"}]"#,
            unknown_key,
            relative,
        ] {
            assert!(parse(value).is_err(), "{value}");
        }
    }
}
