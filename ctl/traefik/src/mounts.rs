//! Finds out where the files in a container come from.

use std::path::{Path, PathBuf};

use serde_json::Value;
use shoal_api::types::ContainerSpec;
use shoal_compose::Base;

const SECRETS_DIRECTORY: &str = "/run/secrets";

/// A bind mount, volume, config or secret, or a part of one.
#[derive(Clone, Debug)]
pub struct Mount {
    /// The path that a Compose file gives, which may exist only on a server. A running service has none.
    pub source: Option<PathBuf>,
    pub target: PathBuf,
}

impl Mount {
    /// Returns those of a service in `document`, in either syntax.
    pub(crate) fn from_file(document: &Value, service: &Value, base: Base<'_>) -> Vec<Self> {
        let mut mounts = Vec::new();
        for (section, default_directory) in [("volumes", "/"), ("configs", "/"), ("secrets", SECRETS_DIRECTORY)] {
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
                    let device = declaration["driver_opts"]["device"].as_str();
                    declaration["file"].as_str().or(device)
                };
                mounts.push(Self {
                    source: source.map(|source| base.resolve(source)),
                    target: Path::new(default_directory).join(target),
                });
            }
        }
        mounts
    }

    pub(crate) fn from_spec(container: &ContainerSpec) -> Vec<Self> {
        let mut targets: Vec<PathBuf> = container
            .mounts
            .iter()
            .map(|mount| mount.target.clone().into())
            .collect();
        let configs = container.configs.iter().filter_map(|config| config.file.as_ref());
        targets.extend(configs.map(|file| Path::new("/").join(&file.name)));
        let secrets = container.secrets.iter().filter_map(|secret| secret.file.as_ref());
        targets.extend(secrets.map(|file| Path::new(SECRETS_DIRECTORY).join(&file.name)));
        targets
            .into_iter()
            .map(|target| Self { source: None, target })
            .collect()
    }

    /// Returns the part that the container sees at or below `path`.
    pub(crate) fn part_at(&self, path: &Path) -> Option<Self> {
        match path.strip_prefix(&self.target) {
            Ok(rest) => Some(Self {
                source: self.source.as_ref().map(|source| source.iter().chain(rest).collect()),
                target: path.to_owned(),
            }),
            Err(_) if self.target.starts_with(path) => Some(self.clone()),
            Err(_) => None,
        }
    }
}
