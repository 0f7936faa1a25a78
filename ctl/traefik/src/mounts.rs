//! Finds the files of a checkout that a Compose file mounts into a container.

use std::path::{Path, PathBuf};

use serde_json::Value;
use shoal_compose::Base;

/// A bind mount, or a config or secret that comes from a file.
#[derive(Debug)]
pub(crate) struct LocalMount {
    source: PathBuf,
    target: PathBuf,
}

impl LocalMount {
    /// Returns those of a service in `document`, in either syntax.
    pub(crate) fn all(document: &Value, service: &Value, base: Base<'_>) -> Vec<Self> {
        let mut mounts = Vec::new();
        for (section, default_directory) in [("volumes", "/"), ("configs", "/"), ("secrets", "/run/secrets")] {
            for entry in service[section].as_array().into_iter().flatten() {
                let mut parts = entry.as_str().unwrap_or_default().split(':');
                let name = entry["source"].as_str().or(parts.next()).unwrap_or_default();
                let target = entry["target"].as_str().or(parts.next()).unwrap_or(name);
                let declaration = &document[section][name];
                let is_bind = entry["type"] == "bind" || name.starts_with(['.', '/', '~']);
                let source = if is_bind {
                    Some(name)
                } else {
                    // The local driver's option `device` binds a named volume to a directory.
                    declaration["file"]
                        .as_str()
                        .or(declaration["driver_opts"]["device"].as_str())
                };
                if let Some(source) = source {
                    mounts.push(Self {
                        source: base.resolve(source),
                        target: Path::new(default_directory).join(target),
                    });
                }
            }
        }
        mounts
    }

    /// Returns the part of the source that the container sees at or below `path`.
    pub(crate) fn source_of(&self, path: &Path) -> Option<PathBuf> {
        if self.target.starts_with(path) {
            return Some(self.source.clone());
        }
        let rest = path.strip_prefix(&self.target).ok()?;
        Some(self.source.join(rest))
    }
}
