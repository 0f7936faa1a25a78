//! The installed plugins on disk. Everything blocks.
//!
//! ```text
//! <data root>/plugins/<id>/plugin.json       the record
//!                          content-<hex>/    the configuration, the layers and the root file system
//!                          propagated-mount/ what the plugin mounts for the host, and its data there
//!                          mountpoint/       where the keeper mounts the root file system
//!                          output.log        standard output and standard error
//! <data root>/plugins/tmp/                   emptied when the store opens
//! <exec root>/plugin/<short id>/             the plugin's /run/docker/plugins
//! ```
//!
//! A plugin appears and disappears with one rename of its directory. An upgrade adds new content, and takes effect when
//! the record names it.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use shoal_api::types::{Plugin, PluginConfig, PluginSettings, decode};
use shoal_fs::mount_table::check_unmounted;
use shoal_fs::{Durability, remove_tree, state_file, sync_directory};
use shoal_image::{PLUGIN_CONFIG, PLUGIN_ROOTFS, StagedPlugin};
use shoal_plugin::{Capability, Registration};
use shoal_runtime::spec::ContainerId;
use shoal_syntax::hex;

use super::error::ManagedPluginError as Error;
use super::settings::{self, Overrides};

/// The plugins' directory in the data root.
pub(super) const DATA_DIRECTORY: &str = "plugins";
/// The directory of their sockets in the exec root.
pub(crate) const EXEC_DIRECTORY: &str = "plugin";
pub(super) const PROPAGATED_MOUNT: &str = "propagated-mount";
/// The length of a plugin's ID, which is also the name of its directory.
const ID_LENGTH: usize = 64;
const RECORD: &str = "plugin.json";
const CONTENT_PREFIX: &str = "content-";

/// `plugin.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) id: String,
    /// The familiar name, with a tag.
    pub(super) name: String,
    /// Where the plugin was pulled from.
    pub(super) reference: String,
    pub(super) enabled: bool,
    /// The name of the content's directory.
    pub(super) content: String,
    pub(super) settings: Overrides,
}

/// An installed plugin.
#[derive(Debug, Clone)]
pub(crate) struct Installed {
    pub(super) record: Record,
    pub(super) config: PluginConfig,
    pub(super) container: ContainerId,
    pub(super) socket_directory: PathBuf,
    directory: PathBuf,
}

#[derive(Debug)]
pub(super) struct Store {
    data: PathBuf,
    exec: PathBuf,
}

impl Record {
    pub(super) fn new(name: &str, reference: &str) -> Self {
        let id = hex::encode(rand::random::<[u8; 32]>());
        let name = name.to_owned();
        let reference = reference.to_owned();
        Self {
            id,
            name,
            reference,
            enabled: false,
            content: content_name(),
            settings: Overrides::new(),
        }
    }
}

impl Installed {
    pub(crate) fn describe(&self) -> Plugin {
        let Record {
            id,
            name,
            reference,
            enabled,
            ..
        } = self.record.clone();
        Plugin {
            config: self.config.clone(),
            enabled,
            id,
            name,
            plugin_reference: reference,
            settings: self.settings(),
        }
    }

    pub(crate) fn id(&self) -> &str {
        &self.record.id
    }

    pub(crate) fn name(&self) -> &str {
        &self.record.name
    }

    pub(crate) fn content(&self) -> PathBuf {
        self.directory.join(&self.record.content)
    }

    pub(super) fn settings(&self) -> PluginSettings {
        settings::resolve(&self.config, &self.record.settings)
    }

    pub(super) fn rootfs(&self) -> PathBuf {
        self.content().join(PLUGIN_ROOTFS)
    }

    pub(super) fn mountpoint(&self) -> PathBuf {
        self.directory.join("mountpoint")
    }

    pub(super) fn log(&self) -> PathBuf {
        self.directory.join("output.log")
    }

    pub(super) fn socket(&self) -> PathBuf {
        self.socket_directory.join(&self.config.interface.socket)
    }

    /// Returns the propagated mount's path in the plugin and on the host.
    pub(super) fn propagated_mount(&self) -> Option<(PathBuf, PathBuf)> {
        let inside = &self.config.propagated_mount;
        (!inside.is_empty()).then(|| (inside.into(), self.directory.join(PROPAGATED_MOUNT)))
    }

    pub(super) fn registration(&self) -> Registration {
        Registration {
            id: self.record.id.clone(),
            name: self.record.name.clone(),
            enabled: self.record.enabled,
            capabilities: self
                .config
                .interface
                .capabilities()
                .filter_map(|name| Capability::parse(name).ok())
                .collect(),
            socket: self.socket(),
            rootfs: self.rootfs(),
            propagated_mount: self.propagated_mount(),
        }
    }

    pub(super) fn save(&self) -> Result<(), Error> {
        write_record(&self.directory, &self.record)
    }

    /// Saves the plugin with new content.
    pub(super) fn save_with(&mut self, content: StagedPlugin) -> Result<(), Error> {
        self.record.content = content_name();
        content.commit(&self.content())?;
        self.save()?;
        self.remove_other_content();
        Ok(())
    }

    /// Deletes the content directories that the record does not name, which an upgrade leaves behind.
    fn remove_other_content(&self) {
        let Ok(entries) = fs::read_dir(&self.directory) else {
            return;
        };
        for entry in entries.flatten() {
            let is_other_content = |name: &str| name.starts_with(CONTENT_PREFIX) && name != self.record.content;
            if entry.file_name().to_str().is_some_and(is_other_content) {
                discard(&entry.path());
            }
        }
    }
}

impl Store {
    pub(super) fn open(data_root: &Path, exec_root: &Path) -> Result<Self, Error> {
        let prepare = |path: PathBuf| {
            create_private(&path)?;
            // These paths are compared with the mount table, which has canonical paths.
            fs::canonicalize(&path).map_err(Error::file("resolve", &path))
        };
        let store = Self {
            data: prepare(data_root.join(DATA_DIRECTORY))?,
            exec: prepare(exec_root.join(EXEC_DIRECTORY))?,
        };
        // Empty the temporary directory, but keep the directory itself, because a full disk may not allow creating it
        // again.
        let temporary = store.temporary();
        create_private(&temporary)?;
        for entry in fs::read_dir(&temporary)
            .map_err(Error::file("list", &temporary))?
            .flatten()
        {
            discard(&entry.path());
        }
        Ok(store)
    }

    /// Returns the readable plugins. The others are reported and left as they are.
    pub(super) fn load(&self) -> Result<Vec<Installed>, Error> {
        let mut plugins = Vec::new();
        for entry in fs::read_dir(&self.data).map_err(Error::file("list", &self.data))? {
            let directory = entry.map_err(Error::file("list", &self.data))?.path();
            if directory.file_name().is_none_or(|name| name.len() != ID_LENGTH) {
                continue;
            }
            match self.load_one(&directory) {
                Ok(plugin) => {
                    plugin.remove_other_content();
                    plugins.push(plugin);
                }
                Err(error) => {
                    tracing::error!(
                        error = shoal_fs::chain(&error),
                        "a plugin is unreadable and is left untouched"
                    )
                }
            }
        }
        Ok(plugins)
    }

    fn load_one(&self, directory: &Path) -> Result<Installed, Error> {
        let unreadable = |reason: String| state_file::unreadable(reason, "install the plugin again");
        let record_path = directory.join(RECORD);
        let record = fs::read(&record_path).and_then(|bytes| match serde_json::from_slice::<Record>(&bytes) {
            Ok(record) if self.data.join(&record.id) == directory => Ok(record),
            Ok(record) => Err(unreadable(format!("it describes plugin {}", record.id))),
            Err(error) => Err(unreadable(error.to_string())),
        });
        let record = record.map_err(Error::file("read", &record_path))?;
        let config_path = directory.join(&record.content).join(PLUGIN_CONFIG);
        let config: PluginConfig = fs::read(&config_path)
            .and_then(|bytes| decode(&bytes).map_err(|error| unreadable(shoal_fs::chain(&error))))
            .map_err(Error::file("read", &config_path))?;
        self.locate(record, config)
    }

    /// Combines a record and its configuration with the paths that the plugin has in this store.
    pub(super) fn locate(&self, record: Record, config: PluginConfig) -> Result<Installed, Error> {
        let container = ContainerId::for_plugin(&record.id).map_err(|_| Error::NotFound(record.id.clone()))?;
        // Use the short ID, because a socket's path may have only 107 bytes.
        let socket_directory = self.exec.join(record.id.get(..12).unwrap_or(&record.id));
        Ok(Installed {
            directory: self.data.join(&record.id),
            socket_directory,
            container,
            record,
            config,
        })
    }

    /// Returns an unused path on the store's file system.
    pub(super) fn staging_path(&self) -> PathBuf {
        self.temporary().join(hex::encode(rand::random::<[u8; 8]>()))
    }

    pub(super) fn add(&self, plugin: &Installed, content: StagedPlugin) -> Result<(), Error> {
        let staging = self.staging_path();
        let add = || {
            create_private(&staging)?;
            content.commit(&staging.join(&plugin.record.content))?;
            write_record(&staging, &plugin.record)?;
            self.rename(&staging, &plugin.directory)
        };
        add().inspect_err(|_| discard(&staging))
    }

    /// Deletes a plugin with its data. Fails if anything is mounted there.
    pub(super) fn remove(&self, plugin: &Installed) -> Result<(), Error> {
        check_unmounted(&plugin.directory).map_err(Error::file("remove", &plugin.directory))?;
        let trash = self.staging_path();
        self.rename(&plugin.directory, &trash)?;
        discard(&trash);
        discard(&plugin.socket_directory);
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<(), Error> {
        fs::rename(from, to).map_err(Error::file("rename", from))?;
        // Sync the plugins' directory, and also its parent, because the plugins' directory may be new itself.
        for directory in self.data.ancestors().take(2) {
            sync_directory(directory).map_err(Error::file("sync", &self.data))?;
        }
        Ok(())
    }

    fn temporary(&self) -> PathBuf {
        self.data.join("tmp")
    }
}

pub(super) fn create_private(path: &Path) -> Result<(), Error> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .map_err(Error::file("create", path))
}

/// Removes a directory that nothing refers to. A failure only costs space.
pub(super) fn discard(path: &Path) {
    if let Err(error) = remove_tree(path) {
        tracing::warn!(path = %path.display(), %error, "failed to remove a plugin's old files");
    }
}

fn write_record(directory: &Path, record: &Record) -> Result<(), Error> {
    let path = directory.join(RECORD);
    let bytes = serde_json::to_vec(record).map_err(Error::file("write", &path))?;
    state_file::replace(&path, &bytes, Durability::Synced).map_err(Error::file("write", &path))
}

fn content_name() -> String {
    format!("{CONTENT_PREFIX}{}", hex::encode(rand::random::<[u8; 8]>()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn opening_removes_leftovers_and_keeps_an_unreadable_plugin() {
        let root = tempfile::tempdir().unwrap();
        let store = Store::open(root.path(), root.path()).unwrap();
        let [good, broken] = ["good:1", "broken:1"].map(|name| {
            let plugin = store.locate(Record::new(name, ""), PluginConfig::default()).unwrap();
            create_private(&plugin.content()).unwrap();
            create_private(&plugin.directory.join("content-interrupted")).unwrap();
            fs::write(plugin.content().join(PLUGIN_CONFIG), "{}").unwrap();
            plugin.save().unwrap();
            plugin
        });
        fs::write(broken.directory.join(RECORD), "{").unwrap();
        let staging = store.staging_path();
        create_private(&staging).unwrap();

        let loaded = Store::open(root.path(), root.path()).unwrap().load().unwrap();
        assert_eq!(
            Vec::from_iter(loaded.iter().map(|plugin| &plugin.record)),
            [&good.record]
        );
        assert!(!staging.exists() && !good.directory.join("content-interrupted").exists());
        assert!(good.content().exists() && broken.content().exists());
    }
}
