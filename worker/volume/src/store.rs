//! On-disk volume store: one directory per volume, with `volume.json` next to the data.
//!
//! To *populate* an empty volume is to copy into it what the container's image has at the mount's target, as Docker
//! does. The copy is made in `_data.new`, synced, and then renamed or moved into `_data`.

use std::fs::{self, DirBuilder, File};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, chown};
use std::path::{Component, Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::{fmt, io};

use rustix::fs::{Mode, OFlags};
use serde::{Deserialize, Serialize};
use shoal_fs::disk::directory_size;
use shoal_fs::state_file::{self, Durability};
use shoal_fs::{descriptor_path, remove_tree, sync_directory};
use shoal_plugin::Plugins;
use shoal_proto::model::{Labels, Timestamp, VolumeReport};
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::files::EditTurns;
use super::identity::DataDirectory;
use super::mounts::MountUsers;
use super::moves::VolumeLocks;
use super::plugin_mounts::PluginMounts;
use super::plugin_records::PluginRecords;
use super::{DriverOptions, VolumeError, copy};
use crate::limits::SEPARATE_SYNCS_MAX;

/// This node's volumes. Clones share state. Methods that are not async do blocking disk I/O, and those without `plugin`
/// in their name list, create and remove only local volumes.
#[derive(Debug, Clone)]
pub struct Volumes {
    pub(super) shared: Arc<VolumeStore>,
}

/// The state behind all clones of [`Volumes`].
#[derive(Debug)]
pub(super) struct VolumeStore {
    root: PathBuf,
    /// Held while a volume is created and populated, because two containers may request the same one concurrently.
    create_lock: Mutex<()>,
    pub(super) locks: VolumeLocks,
    pub(super) edit_turns: EditTurns,
    pub(super) mount_users: MountUsers,
    listener: OnceLock<Listener>,
    pub(super) report: watch::Sender<VolumeReport>,
    pub(super) plugins: Plugins,
    pub(super) records: PluginRecords,
    /// Whether each plugin that was asked has global scope.
    pub(super) global_plugins: Mutex<std::collections::BTreeMap<String, bool>>,
    pub(super) plugin_mounts: PluginMounts,
    /// Runs the calls to plugins that nobody waits for. `None` if the store was opened outside of a runtime.
    pub(super) runtime: Option<Handle>,
}

/// Receives a volume's name, its driver, and `create` or `destroy`.
type Notify = dyn Fn(&str, &str, &str) + Send + Sync;

struct Listener(Box<Notify>);

impl fmt::Debug for Listener {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Listener")
    }
}

/// A volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Volume {
    pub name: String,
    /// Path of the volume's data on the host.
    pub mountpoint: PathBuf,
    pub labels: Labels,
    /// The filesystem that is mounted on the volume while containers use it.
    pub options: DriverOptions,
    pub created_at: Timestamp,
    /// When a restore or a failover last replaced the data.
    pub recovered_at: Option<Timestamp>,
    /// The expected digest of the record of sent files, if a client has ever written one.
    pub record_digest: Option<String>,
    /// The volume was created without a name, so a prune removes it by default.
    pub anonymous: bool,
}

/// The contents of `volume.json`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct VolumeMetadata {
    pub(super) labels: Labels,
    #[serde(skip_serializing_if = "DriverOptions::is_empty")]
    pub(super) options: DriverOptions,
    pub(super) created_at: Timestamp,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) recovered_at: Option<Timestamp>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) record_digest: Option<String>,
    pub(super) anonymous: bool,
    /// `None` until the volume has been examined for a swarm.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) data_directory: Option<DataDirectory>,
}

/// Image content that populates an empty volume.
#[derive(Debug, Clone, Copy)]
pub struct ImageContent<'a> {
    /// Unpacked layers of the image, top first.
    pub layers: &'a [PathBuf],
    /// The path in the image.
    pub target: &'a str,
    /// The directory of the volume to populate instead of its root.
    pub subpath: Option<&'a str>,
}

/// A request for a volume to exist.
#[derive(Debug, Clone, Copy)]
pub struct VolumeRequest<'a> {
    pub name: &'a str,
    pub labels: &'a Labels,
    /// If empty, an existing volume is accepted with any options.
    pub options: &'a DriverOptions,
    pub anonymous: bool,
    pub content: Option<ImageContent<'a>>,
}

impl Volumes {
    /// Opens the volume store under the data root.
    ///
    /// # Errors
    /// Fails if the directory cannot be created.
    pub fn open(data_root: &Path) -> Result<Self, VolumeError> {
        Self::with_plugins(data_root, Plugins::default())
    }

    /// Like [`Self::open`], with the daemon's plugins. Must be called inside a Tokio runtime. It calls no plugin.
    pub fn with_plugins(data_root: &Path, plugins: Plugins) -> Result<Self, VolumeError> {
        let root = data_root.join("volumes");
        let created = DirBuilder::new().recursive(true).mode(0o701).create(&root);
        created.map_err(|error| VolumeError::file("create", &root, error))?;
        let mount_users = MountUsers::default();
        let listener = OnceLock::new();
        let volumes = Self {
            shared: Arc::new(VolumeStore {
                root,
                create_lock: Mutex::new(()),
                locks: VolumeLocks::default(),
                edit_turns: EditTurns::default(),
                global_plugins: Mutex::default(),
                records: PluginRecords::open(data_root, plugins.clone()),
                plugins,
                plugin_mounts: PluginMounts::default(),
                runtime: Handle::try_current().ok(),
                report: watch::Sender::default(),
                mount_users,
                listener,
            }),
        };
        volumes.finish_removals()?;
        volumes.load_report(&volumes.names()?);
        for message in volumes.unreadable() {
            tracing::error!("{message}");
        }
        Ok(volumes)
    }

    /// Sets the function that is called with a volume's name, its driver, and `create` or `destroy`. Only the first
    /// call has an effect.
    pub fn set_listener(&self, listener: impl Fn(&str, &str, &str) + Send + Sync + 'static) {
        self.shared.listener.get_or_init(|| Listener(Box::new(listener)));
    }

    /// Updates the report for the managers and calls the listener. `action` is `create` or `destroy`.
    pub(super) fn notify(&self, name: &str, action: &str) {
        if action == "create" {
            self.report_present(name);
        } else {
            self.report_removed(name);
        }
        if let Some(Listener(listener)) = self.shared.listener.get() {
            match self.shared.records.get(name) {
                Ok(Some(plugin_volume)) => listener(name, &plugin_volume.driver, action),
                Ok(None) | Err(_) => listener(name, "local", action),
            }
        }
    }

    /// Returns all volumes sorted by name, except those that [`Self::unreadable`] reports.
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    pub fn list(&self) -> Result<Vec<Volume>, VolumeError> {
        let mut volumes: Vec<Volume> = self
            .names()?
            .iter()
            .filter_map(|name| self.inspect(name).ok())
            .collect();
        volumes.sort_by(|left, right| left.name.cmp(&right.name));
        Ok(volumes)
    }

    /// Returns one message for each volume that cannot be read, with the file, the cause and the remedy.
    #[must_use]
    pub fn unreadable(&self) -> Vec<String> {
        let names = self.names().unwrap_or_default();
        let errors = names.iter().filter_map(|name| self.inspect(name).err());
        let errors = errors.filter(|error| !matches!(error, VolumeError::NotFound(_)));
        let of_plugins = self.shared.records.all().into_iter().filter_map(Result::err);
        errors.chain(of_plugins).map(|error| shoal_fs::chain(&error)).collect()
    }

    pub(super) fn names(&self) -> Result<Vec<String>, VolumeError> {
        let entries = fs::read_dir(self.root()).map_err(|error| VolumeError::file("list", self.root(), error))?;
        Ok(entries
            .flatten()
            .filter_map(|entry| entry.file_name().into_string().ok())
            .collect())
    }

    /// Returns one volume.
    ///
    /// # Errors
    /// Fails if the volume does not exist or its `volume.json` cannot be read.
    pub fn inspect(&self, name: &str) -> Result<Volume, VolumeError> {
        let directory = match self.directory(name) {
            Ok(directory) if volume_exists(&directory)? => directory,
            _ => return Err(VolumeError::NotFound(name.to_owned())),
        };
        let VolumeMetadata {
            mut labels,
            options,
            created_at,
            recovered_at,
            record_digest,
            anonymous,
            ..
        } = read_metadata(name, &directory)?;
        if anonymous {
            labels.entry(ANONYMOUS_LABEL.to_owned()).or_default();
        }
        // A volume is also anonymous if it was created with Docker's label.
        let anonymous = labels.contains_key(ANONYMOUS_LABEL);
        Ok(Volume {
            name: name.to_owned(),
            mountpoint: directory.join(DATA),
            labels,
            options,
            created_at,
            recovered_at,
            record_digest,
            anonymous,
        })
    }

    /// Creates a volume for a user, durably, or returns the existing one. An empty name is replaced by a random one.
    ///
    /// # Errors
    /// Fails if the name is invalid, the volume exists with different options or a disk operation fails.
    pub fn create(&self, name: &str, labels: &Labels, options: DriverOptions) -> Result<Volume, VolumeError> {
        let generated = random_name();
        let anonymous = name.is_empty();
        let name = if anonymous { generated.as_str() } else { name };
        self.ensure(VolumeRequest {
            name,
            labels,
            options: &options,
            anonymous,
            content: None,
        })?;
        // `ensure` does not sync a plain anonymous volume, but one that a user creates must be durable.
        if anonymous {
            let directory = self.directory(name)?;
            sync_volume_directory(&directory).map_err(|error| VolumeError::file("sync", directory, error))?;
        }
        self.inspect(name)
    }

    /// Creates the volume if necessary, populates it if it is empty, and returns its data path.
    pub fn ensure(&self, request: VolumeRequest<'_>) -> Result<PathBuf, VolumeError> {
        let directory = self.directory(request.name)?;
        let data = directory.join(DATA);
        let _create_guard = self.lock_names();
        let is_new = !volume_exists(&directory)?;
        self.shared.locks.check_use(request.name, !is_new)?;
        if is_new {
            if let Some(other) = self.shared.records.get(request.name)? {
                return Err(VolumeError::OtherDriver {
                    name: other.name,
                    driver: other.driver,
                });
            }
            let metadata = VolumeMetadata {
                labels: request.labels.clone(),
                options: request.options.clone(),
                created_at: now(),
                recovered_at: None,
                record_digest: None,
                anonymous: request.anonymous,
                data_directory: None,
            };
            create_volume_directory(&directory, &metadata)
                .map_err(|error| VolumeError::file("create volume", &directory, error))?;
            self.notify(request.name, "create");
        }
        let options = self.inspect(request.name)?.options;
        if !request.options.is_empty() && *request.options != options {
            return Err(VolumeError::OtherOptions {
                name: request.name.to_owned(),
                options,
            });
        }
        // A volume with options is populated when it is mounted.
        let content = if options.is_empty() { request.content } else { None };
        // `populate` runs even without content, because it also finishes a copy that a crash interrupted.
        let root_content = content.filter(|content| content.subpath.is_none());
        populate(&directory, root_content, is_new)?;
        if let Some(content) = content
            && let Some(subpath) = content.subpath
        {
            populate_subpath(&directory, subpath, content)?;
        }
        Ok(data)
    }

    /// Resolves a subpath inside a volume. If the volume is not mounted yet, returns the path it will have.
    pub fn subpath(&self, name: &str, inner: &str) -> Result<PathBuf, VolumeError> {
        let volume = self.inspect(name)?;
        if volume.options.is_empty() || self.is_needed(name) {
            return subpath(&volume.mountpoint, inner);
        }
        if escapes_volume(inner) {
            Err(VolumeError::Subpath(inner.to_owned()))
        } else {
            Ok(volume.mountpoint.join(inner))
        }
    }

    /// Returns a volume's size in bytes by walking its files. Returns `None` if that fails or the volume has a mounted
    /// filesystem.
    #[must_use]
    pub fn size(&self, volume: &Volume) -> Option<u64> {
        if !volume.options.is_empty() {
            return None;
        }
        directory_size(&volume.mountpoint).ok()
    }

    /// The registry in which volume drivers are found.
    #[must_use]
    pub fn plugins(&self) -> &Plugins {
        &self.shared.plugins
    }

    /// Takes `create_lock`. While the guard is held, no other thread creates, populates or replaces a local volume.
    pub(super) fn lock_names(&self) -> MutexGuard<'_, ()> {
        self.shared.create_lock.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn root(&self) -> &Path {
        &self.shared.root
    }

    /// Returns the directory for a volume's name. Fails if the name is invalid.
    pub(super) fn directory(&self, name: &str) -> Result<PathBuf, VolumeError> {
        let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.' | b'-');
        let begins_alphanumeric = name.bytes().next().is_some_and(|byte| byte.is_ascii_alphanumeric());
        if !begins_alphanumeric || name.len() > 255 || !name.bytes().all(is_valid) {
            return Err(VolumeError::Name(name.to_owned()));
        }
        Ok(self.shared.root.join(name))
    }
}

fn escapes_volume(subpath: &str) -> bool {
    Path::new(subpath)
        .components()
        .any(|part| !matches!(part, Component::Normal(_) | Component::CurDir))
}

pub(super) fn random_name() -> String {
    let random: [u128; 2] = rand::random();
    format!("{:032x}{:032x}", random[0], random[1])
}

/// Resolves a subpath in the data directory of a volume.
///
/// # Errors
/// Fails if the subpath does not exist or leads out of the volume.
pub fn subpath(volume: &Path, subpath: &str) -> Result<PathBuf, VolumeError> {
    let invalid = || VolumeError::Subpath(subpath.to_owned());
    if escapes_volume(subpath) {
        return Err(invalid());
    }
    // A container may have left a symlink that points anywhere.
    let inside = volume.join(subpath).canonicalize().map_err(|_| invalid())?;
    let root = volume.canonicalize().map_err(|_| invalid())?;
    if inside.starts_with(root) {
        Ok(inside)
    } else {
        Err(invalid())
    }
}

/// Reads `volume.json`. A volume without that file is a plain local directory.
pub(super) fn read_metadata(name: &str, directory: &Path) -> Result<VolumeMetadata, VolumeError> {
    let path = directory.join(METADATA_FILE);
    match fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(VolumeMetadata::default()),
        parsed => parsed.map_err(|reason| VolumeError::Unreadable {
            name: name.to_owned(),
            path,
            reason,
        }),
    }
}

/// Creates a volume's directory with its `volume.json`. The data directory comes last, so a volume that has one is
/// complete.
pub(super) fn create_volume_directory(directory: &Path, metadata: &VolumeMetadata) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o701).create(directory)?;
    state_file::replace(
        &directory.join(METADATA_FILE),
        &serde_json::to_vec(metadata)?,
        Durability::Synced,
    )?;
    DirBuilder::new().mode(0o755).create(directory.join(DATA))?;
    // A plain anonymous volume is not synced, so that the start of its container does not wait for the disk.
    if !metadata.anonymous || !metadata.options.is_empty() {
        sync_volume_directory(directory)?;
    }
    Ok(())
}

/// Syncs a volume's directory and the two directories above it, because the one that holds the volumes may be new too.
fn sync_volume_directory(directory: &Path) -> io::Result<()> {
    directory.ancestors().take(3).try_for_each(sync_directory)
}

/// Returns whether a volume's directory contains the data directory. It only lists names, because a stat of a mounted
/// filesystem may block on its server.
fn volume_exists(directory: &Path) -> Result<bool, VolumeError> {
    match fs::read_dir(directory).and_then(Iterator::collect::<io::Result<Vec<_>>>) {
        Ok(entries) => Ok(entries.iter().any(|entry| entry.file_name() == DATA)),
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(false),
        Err(error) => Err(VolumeError::file("read", directory, error)),
    }
}

/// Populates an empty volume, or finishes doing so after a crash.
fn populate(directory: &Path, content: Option<ImageContent<'_>>, is_new: bool) -> Result<(), VolumeError> {
    let data = directory.join(DATA);
    let ready = directory.join(READY);
    let failed = |error| VolumeError::file("populate", &data, error);
    if let Some(content) = content
        && !ready.exists()
        && is_empty(&data).map_err(failed)?
    {
        let staging = copy_to_staging(directory, &data, content)?;
        // A new volume's data directory is simply replaced by the copy, which is crash-safe. An existing one may
        // already be bind-mounted and must stay, so the copy is marked as ready and its entries are moved in below.
        let destination = if is_new { &data } else { &ready };
        fs::rename(&staging, destination).map_err(failed)?;
    }
    if ready.exists() {
        move_staged_entries(&ready, &data).map_err(failed)?;
    }
    Ok(())
}

/// Like [`populate`], for an existing directory of the volume. Other containers may be changing the volume.
fn populate_subpath(directory: &Path, subpath: &str, content: ImageContent<'_>) -> Result<(), VolumeError> {
    let Some(opened) = open_subdirectory(&directory.join(DATA), subpath) else {
        return Ok(());
    };
    let failed = |error| VolumeError::file("populate", directory.join(DATA).join(subpath), error);
    let destination = descriptor_path(&opened);
    // The destination's inode number is in the name, so that an interrupted move resumes into the same subdirectory.
    let inode = fs::metadata(&destination).map_err(failed)?.ino();
    let ready = directory.join(format!("{READY}-{inode}"));
    if !ready.exists() && is_empty(&destination).map_err(failed)? {
        let staging = copy_to_staging(directory, &destination, content)?;
        fs::rename(staging, &ready).map_err(failed)?;
    }
    if ready.exists() {
        move_staged_entries(&ready, &destination).map_err(failed)?;
    }
    Ok(())
}

/// Opens a subpath of a volume. Returns `None` unless it is a directory inside the volume. Callers skip their work
/// then, because mounting the subpath will report the error.
pub(super) fn open_subdirectory(data: &Path, subpath: &str) -> Option<OwnedFd> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let data = rustix::fs::open(data, flags, Mode::empty()).ok()?;
    shoal_fs::Confinement::Beneath.open_once(data, subpath, flags).ok()
}

/// Copies the image content into a staging directory next to the data, which no container can see.
fn copy_to_staging(directory: &Path, destination: &Path, content: ImageContent<'_>) -> Result<PathBuf, VolumeError> {
    let staging = directory.join(STAGING);
    remove_tree(&staging).map_err(|error| VolumeError::file("remove", &staging, error))?;
    let created = fs::create_dir(&staging).and_then(|()| copy_owner_and_mode(destination, &staging));
    created.map_err(|error| VolumeError::file("create", &staging, error))?;
    copy::populate(&staging, content.layers, content.target)?;
    sync_staging(&staging).map_err(|error| VolumeError::file("sync", &staging, error))?;
    Ok(staging)
}

/// Makes a copy durable before its rename. Otherwise a power cut could leave truncated files in a volume that counts as
/// populated. An empty copy is not synced, so that its container does not wait for the disk.
fn sync_staging(staging: &Path) -> io::Result<()> {
    if is_empty(staging)? {
        return Ok(());
    }
    let mut paths = vec![staging.to_owned()];
    let mut unlisted = vec![staging.to_owned()];
    while let Some(directory) = unlisted.pop() {
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let kind = entry.file_type()?;
            if kind.is_dir() {
                unlisted.push(entry.path());
            }
            // Symlinks, FIFOs and devices must not be opened. They are synced with their directory.
            if kind.is_dir() || kind.is_file() {
                paths.push(entry.path());
            }
            if paths.len() > SEPARATE_SYNCS_MAX {
                return Ok(rustix::fs::syncfs(File::open(staging)?)?);
            }
        }
    }
    paths.iter().try_for_each(|path| File::open(path)?.sync_all())
}

/// Moves staged entries into the data directory without overwriting what a container has written meanwhile.
fn move_staged_entries(staging: &Path, data: &Path) -> io::Result<()> {
    copy_owner_and_mode(staging, data)?;
    for entry in fs::read_dir(staging)?.collect::<io::Result<Vec<_>>>()? {
        let destination = data.join(entry.file_name());
        if fs::symlink_metadata(&destination).is_err() {
            fs::rename(entry.path(), destination)?;
        }
    }
    remove_tree(staging)
}

fn copy_owner_and_mode(from: &Path, to: &Path) -> io::Result<()> {
    let metadata = fs::metadata(from)?;
    chown(to, Some(metadata.uid()), Some(metadata.gid()))?;
    fs::set_permissions(to, metadata.permissions())
}

pub(super) fn is_empty(directory: &Path) -> io::Result<bool> {
    Ok(fs::read_dir(directory)?.next().is_none())
}

pub(super) const DATA: &str = "_data";
const STAGING: &str = "_data.new";
/// A complete copy whose remaining entries are yet to be moved in. The next `ensure` resumes the move.
const READY: &str = "_data.ready";
pub(super) const METADATA_FILE: &str = "volume.json";
/// The label with which Docker marks anonymous volumes.
pub const ANONYMOUS_LABEL: &str = "com.docker.volume.anonymous";

pub(super) fn now() -> Timestamp {
    Timestamp(0) + std::time::UNIX_EPOCH.elapsed().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{PermissionsExt, symlink};
    use std::sync::LazyLock;

    static PLAIN: LazyLock<DriverOptions> = LazyLock::new(DriverOptions::default);

    fn volume_request<'a>(name: &'a str, labels: &'a Labels, content: Option<ImageContent<'a>>) -> VolumeRequest<'a> {
        VolumeRequest {
            name,
            labels,
            options: &PLAIN,
            anonymous: false,
            content,
        }
    }

    #[test]
    fn syncing_a_copy_does_not_follow_symlinks() {
        let staging = tempfile::tempdir().unwrap();
        fs::create_dir(staging.path().join("deep")).unwrap();
        fs::write(staging.path().join("deep/file"), "data").unwrap();
        symlink("missing", staging.path().join("deep/link")).unwrap();
        sync_staging(staging.path()).unwrap();
    }

    #[test]
    fn populating_an_existing_volume_keeps_its_directory_inode() {
        let root = tempfile::tempdir().unwrap();
        let (volumes, labels) = (Volumes::open(root.path()).unwrap(), Labels::new());
        let layers = [root.path().join("layer")];
        fs::create_dir_all(layers[0].join("full/deep")).unwrap();
        let ensure = |target| {
            volumes
                .ensure(volume_request(
                    "shared",
                    &labels,
                    Some(ImageContent {
                        layers: &layers,
                        target,
                        subpath: None,
                    }),
                ))
                .unwrap()
        };
        let mounted = File::open(ensure("/absent")).unwrap();
        chown(ensure("/absent"), Some(7), None).unwrap();
        assert_eq!(fs::metadata(ensure("/absent")).unwrap().uid(), 7);
        let data = ensure("/full");
        assert!(data.join("deep").is_dir());
        assert_eq!(fs::metadata(data).unwrap().ino(), mounted.metadata().unwrap().ino());
    }

    #[test]
    fn only_an_empty_subpath_inside_the_volume_is_populated() {
        let root = tempfile::tempdir().unwrap();
        let (volumes, labels) = (Volumes::open(root.path()).unwrap(), Labels::new());
        let (layers, outside) = ([root.path().join("layer")], root.path().join("outside"));
        let data = volumes.ensure(volume_request("web", &labels, None)).unwrap();
        for directory in [
            layers[0].join("srv/seed"),
            data.join("empty"),
            data.join("used/own"),
            outside.clone(),
        ] {
            fs::create_dir_all(directory).unwrap();
        }
        symlink(&outside, data.join("link")).unwrap();
        for subpath in ["empty", "used", "link", "missing"] {
            let content = ImageContent {
                layers: &layers,
                target: "/srv",
                subpath: Some(subpath),
            };
            volumes.ensure(volume_request("web", &labels, Some(content))).unwrap();
            assert_eq!(
                data.join(subpath).join("seed").exists(),
                subpath == "empty",
                "{subpath}"
            );
        }
        assert!(!data.join("seed").exists());
    }

    #[test]
    fn a_volume_without_a_name_is_anonymous_and_changes_are_reported_once() {
        let root = tempfile::tempdir().unwrap();
        let (volumes, (changes, received)) = (Volumes::open(root.path()).unwrap(), std::sync::mpsc::sync_channel(8));
        volumes.set_listener(move |name, _, action| changes.send(format!("{action} {name}")).unwrap());
        let create = |name| volumes.create(name, &Labels::new(), DriverOptions::default()).unwrap();
        let unnamed = create("");
        assert!(unnamed.anonymous && unnamed.labels.contains_key(ANONYMOUS_LABEL));
        assert!(!create("web").anonymous && create("web").labels.is_empty());
        volumes.remove("web").unwrap();
        volumes.remove("web").unwrap();
        let expected = [
            format!("create {}", unnamed.name),
            "create web".to_owned(),
            "destroy web".to_owned(),
        ];
        assert_eq!(received.try_iter().collect::<Vec<_>>(), expected);
    }

    #[test]
    fn an_unreadable_volume_is_reported_and_neither_used_nor_removed() {
        let root = tempfile::tempdir().unwrap();
        let (volumes, labels) = (Volumes::open(root.path()).unwrap(), Labels::new());
        let data = volumes.ensure(volume_request("nfs", &labels, None)).unwrap();
        let path = data.with_file_name(METADATA_FILE);
        for damaged in ["", r#"{"options":7}"#] {
            fs::write(&path, damaged).unwrap();
            let errors = [
                volumes.ensure(volume_request("nfs", &labels, None)).unwrap_err(),
                volumes.remove("nfs").unwrap_err(),
            ];
            for message in [
                errors[0].to_string(),
                errors[1].to_string(),
                volumes.unreadable().concat(),
            ] {
                assert!(message.contains(path.to_str().unwrap()), "{message}");
            }
            assert!(data.exists() && fs::read_to_string(&path).unwrap() == damaged);
        }
        fs::remove_file(&path).unwrap();
        volumes.remove("nfs").unwrap();
        assert!(is_empty(volumes.root()).unwrap());
    }

    #[test]
    fn a_directory_that_cannot_be_read_is_not_a_missing_volume() {
        let root = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(root.path()).unwrap();
        symlink("db", volumes.root().join("db")).unwrap();
        assert!(matches!(volumes.inspect("db"), Err(VolumeError::File { .. })));
        assert!(volumes.unreadable().concat().contains("volumes/db"));
    }

    #[test]
    fn populating_resumes_after_a_crash() {
        let root = tempfile::tempdir().unwrap();
        let (volumes, labels) = (Volumes::open(root.path()).unwrap(), Labels::new());
        let data = volumes.ensure(volume_request("web", &labels, None)).unwrap();
        let ready = data.with_file_name(READY);
        fs::create_dir(data.join("moved")).unwrap();
        fs::create_dir_all(ready.join("left")).unwrap();
        volumes.ensure(volume_request("web", &labels, None)).unwrap();
        assert!(data.join("moved").is_dir() && data.join("left").is_dir() && !ready.exists());
    }

    #[test]
    fn volume_is_created_populated_listed_and_removed() {
        let root = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(root.path()).unwrap();
        let layer = root.path().join("layer");
        fs::create_dir_all(layer.join("srv/www/deep")).unwrap();
        fs::write(layer.join("srv/www/index"), "hello").unwrap();
        fs::set_permissions(layer.join("srv/www/index"), fs::Permissions::from_mode(0o640)).unwrap();
        chown(layer.join("srv/www"), Some(7), Some(8)).unwrap();
        symlink("index", layer.join("srv/www/deep/link")).unwrap();
        symlink("/srv", layer.join("alias")).unwrap();
        let labels = Labels::from([("a".to_owned(), "b".to_owned())]);
        let layers = [layer];
        let content = ImageContent {
            layers: &layers,
            target: "/alias/www",
            subpath: None,
        };
        let data = volumes.ensure(volume_request("web", &labels, Some(content))).unwrap();
        assert_eq!(fs::read_to_string(data.join("index")).unwrap(), "hello");
        assert_eq!(fs::metadata(data.join("index")).unwrap().mode() & 0o7777, 0o640);
        assert_eq!(fs::read_link(data.join("deep/link")).unwrap(), Path::new("index"));
        assert_eq!(
            (fs::metadata(&data).unwrap().uid(), fs::metadata(&data).unwrap().gid()),
            (7, 8)
        );
        fs::write(data.join("index"), "changed").unwrap();
        volumes.ensure(volume_request("web", &labels, Some(content))).unwrap();
        assert_eq!(fs::read_to_string(data.join("index")).unwrap(), "changed");
        assert_eq!(volumes.list().unwrap()[0].labels, labels);
        volumes.remove("web").unwrap();
        volumes.remove("web").unwrap();
        assert!(matches!(volumes.inspect("web"), Err(VolumeError::NotFound(_))));
    }

    #[test]
    fn layers_are_merged_and_symlinks_cannot_escape() {
        let root = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(root.path()).unwrap();
        let layers: Vec<PathBuf> = ["top", "bottom"].iter().map(|name| root.path().join(name)).collect();
        for layer in &layers {
            fs::create_dir_all(layer.join("data")).unwrap();
        }
        fs::write(layers[0].join("data/one"), "top").unwrap();
        fs::write(layers[1].join("data/one"), "bottom").unwrap();
        fs::write(layers[1].join("data/two"), "bottom").unwrap();
        fs::create_dir(root.path().join("secret")).unwrap();
        fs::write(root.path().join("secret/file"), "host").unwrap();
        symlink(root.path().join("secret"), layers[0].join("escape")).unwrap();
        let labels = Labels::new();
        let fill = |name, target| {
            volumes
                .ensure(volume_request(
                    name,
                    &labels,
                    Some(ImageContent {
                        layers: &layers,
                        target,
                        subpath: None,
                    }),
                ))
                .unwrap()
        };
        let data = fill("both", "/data");
        assert_eq!(fs::read_to_string(data.join("one")).unwrap(), "top");
        assert_eq!(fs::read_to_string(data.join("two")).unwrap(), "bottom");
        assert!(is_empty(&fill("escaped", "/escape")).unwrap());
        assert!(is_empty(&fill("absent", "/no/such")).unwrap());
    }

    #[test]
    fn names_and_subpaths_stay_inside() {
        let root = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(root.path()).unwrap();
        for name in ["", ".", "..", "a/b", "-a", "a b"] {
            assert!(matches!(volumes.inspect(name), Err(VolumeError::NotFound(_))), "{name}");
            let created = volumes.ensure(volume_request(name, &Labels::new(), None));
            assert!(matches!(created, Err(VolumeError::Name(_))), "{name}");
        }
        let data = volumes.ensure(volume_request("web", &Labels::new(), None)).unwrap();
        fs::create_dir(data.join("inner")).unwrap();
        symlink("/etc", data.join("etc")).unwrap();
        assert!(subpath(&data, "inner").unwrap().ends_with("inner"));
        for path in ["../web", "/etc", "etc", "none"] {
            assert!(matches!(subpath(&data, path), Err(VolumeError::Subpath(_))), "{path}");
        }
    }

    #[test]
    fn options_are_persisted_and_conflicting_options_are_rejected() {
        let root = tempfile::tempdir().unwrap();
        let options = |size: &str| {
            let options = [("type", "tmpfs"), ("device", "tmpfs"), ("o", size)];
            let options = options.map(|(name, value)| (name.to_owned(), value.to_owned()));
            DriverOptions::new(options.into()).unwrap()
        };
        let create = |options| {
            Volumes::open(root.path())
                .unwrap()
                .create("fast", &Labels::new(), options)
        };
        create(options("size=1m")).unwrap();
        for found in [create(options("size=1m")), create(DriverOptions::default())] {
            assert_eq!(found.unwrap().options, options("size=1m"));
        }
        assert_eq!(
            create(options("size=2m")).unwrap_err().to_string(),
            "volume fast already exists with different options (device=tmpfs o=size=1m type=tmpfs): use another name, or remove it once no service has those options"
        );
        let metadata = fs::metadata(root.path().join("volumes/fast/volume.json")).unwrap();
        assert_eq!(metadata.mode() & 0o777, 0o600);
    }
}
