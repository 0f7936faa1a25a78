//! Reads `post_start` and `pre_stop` into the container labels by which a node runs their commands.

use std::collections::BTreeMap;

use serde_json::Value;
use shoal_syntax::hooks::Hook;
use shoal_syntax::label::{POST_START, PRE_STOP};

use super::container::command_args;
use super::container_file::ContainerFile;
use super::decode_at;
use super::document::{elements, texts};
use crate::error::StackError;

/// Returns the labels for the hooks of a normalized service, whose location is `path`.
pub(super) fn labels(path: &str, service: &Value) -> Result<BTreeMap<String, String>, StackError> {
    let mut labels = BTreeMap::new();
    for (key, label) in [("post_start", POST_START), ("pre_stop", PRE_STOP)] {
        let path = format!("{path}.{key}");
        let mut hooks = Vec::new();
        for entry in elements(&service[key]) {
            hooks.push(read_hook(&path, entry)?);
        }
        if hooks.is_empty() {
            continue;
        }
        labels.insert(label.to_owned(), Hook::to_label(&hooks));
        // Reading the label back finds what a node would refuse.
        Hook::from_label(&labels, label).map_err(|error| StackError::at(&path, error.to_string()))?;
    }
    Ok(labels)
}

fn read_hook(path: &str, entry: &Value) -> Result<Hook, StackError> {
    // A hook's keys are a subset of a container's.
    let file: ContainerFile = decode_at(path, entry.clone())?;
    let command = command_args(file.command).map_err(|source| StackError::at(path, source))?;
    if command.is_empty() {
        return Err(StackError::at(path, "each entry needs a command"));
    }
    let non_empty = |text: String| if text.is_empty() { None } else { Some(text) };
    Ok(Hook {
        command,
        user: non_empty(file.user.0),
        privileged: file.privileged == Some(true),
        working_dir: non_empty(file.working_dir),
        environment: texts(&entry["environment"]),
    })
}
