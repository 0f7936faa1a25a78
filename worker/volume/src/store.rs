//! The volumes on disk: one folder each, with `volume.json` beside the data.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, chown};
use std::path::{Component, Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use serde::{Deserialize, Serialize};
use shoal_fs::disk::bytes_below;
use shoal_fs::state_file::{self, Durability};
use shoal_proto::model::{Labels, Timestamp};

use super::file_system::unmount;
use super::mounts::Needs;
use super::{DriverOptions, VolumeError, copy};

/// The volumes of this host. Clones share them. Methods touch the disk and block.
#[derive(Debug, Clone)]
pub struct Volumes {
    pub(super) shared: Arc<Shared>,
}

#[derive(Debug)]
pub(super) struct Shared {
    root: PathBuf,
    /// Held while a volume is made and filled: two containers may ask for the same one at once.
    making: Mutex<()>,
    pub(super) needs: Needs,
}

/// A volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Volume {
    /// Its name.
    pub name: String,
    /// Its data on the host.
    pub mountpoint: PathBuf,
    /// Its labels.
    pub labels: Labels,
    /// What is mounted on its folder while containers use it.
    pub options: DriverOptions,
    /// When it was made.
    pub created_at: Timestamp,
    /// It was made for one container and goes with it.
    pub anonymous: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Description {
    labels: Labels,
    #[serde(skip_serializing_if = "DriverOptions::is_empty")]
    options: DriverOptions,
    created_at: Timestamp,
    anonymous: bool,
}

/// Where an empty volume gets its first content from.
#[derive(Debug, Clone, Copy)]
pub struct Content<'a> {
    /// Unpacked layers of the image, top first.
    pub layers: &'a [PathBuf],
    /// The path in the image.
    pub target: &'a str,
}

/// A volume that should be there.
#[derive(Debug, Clone, Copy)]
pub struct Wanted<'a> {
    pub name: &'a str,
    pub labels: &'a Labels,
    /// None for a volume as it is.
    pub options: &'a DriverOptions,
    pub anonymous: bool,
    pub content: Option<Content<'a>>,
}

impl Volumes {
    /// The volumes below the data-root.
    ///
    /// # Errors
    /// When the folder can't be made.
    pub fn open(data_root: &Path) -> Result<Self, VolumeError> {
        let root = data_root.join("volumes");
        let made = DirBuilder::new().recursive(true).mode(0o701).create(&root);
        made.map_err(|error| VolumeError::file("create", &root, error))?;
        let volumes = Self { shared: Arc::new(Shared { root, making: Mutex::new(()), needs: Needs::default() }) };
        for name in volumes.names()?.into_iter().filter(|name| name.starts_with(REMOVED_PREFIX)) {
            let path = volumes.root().join(name);
            if let Err(error) = fs::remove_dir_all(&path) {
                tracing::warn!(path = %path.display(), %error, "failed to finish removing a volume");
            }
        }
        volumes.unreadable().iter().for_each(|message| tracing::error!("{message}"));
        Ok(volumes)
    }

    /// All volumes, sorted by name, except those that [`Self::unreadable`] reports.
    ///
    /// # Errors
    /// When the folder can't be read.
    pub fn list(&self) -> Result<Vec<Volume>, VolumeError> {
        let mut volumes: Vec<Volume> = self.names()?.iter().filter_map(|name| self.inspect(name).ok()).collect();
        volumes.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(volumes)
    }

    /// One message for each volume whose `volume.json` cannot be read, with the file, the cause and the remedy.
    #[must_use]
    pub fn unreadable(&self) -> Vec<String> {
        let errors = self.names().into_iter().flatten().filter_map(|name| self.inspect(&name).err());
        errors.filter(|error| matches!(error, VolumeError::Unreadable { .. })).map(|error| error.to_string()).collect()
    }

    fn names(&self) -> Result<Vec<String>, VolumeError> {
        let entries = fs::read_dir(self.root()).map_err(|error| VolumeError::file("list", self.root(), error))?;
        Ok(entries.flatten().filter_map(|entry| entry.file_name().into_string().ok()).collect())
    }

    /// One volume.
    ///
    /// # Errors
    /// Fails if the volume does not exist or its `volume.json` cannot be read.
    pub fn inspect(&self, name: &str) -> Result<Volume, VolumeError> {
        let folder = self.folder(name)?;
        if !is_made(&folder) {
            return Err(VolumeError::NotFound(name.to_owned()));
        }
        let Description { labels, options, created_at, anonymous } = read_description(name, &folder)?;
        Ok(Volume { name: name.to_owned(), mountpoint: folder.join(DATA), labels, options, created_at, anonymous })
    }

    /// Makes a volume for a person, or finds it; an empty name is one of its own.
    ///
    /// # Errors
    /// When the name can't be one, the volume is there with other options, or the disk refuses.
    pub fn create(&self, name: &str, labels: &Labels, options: DriverOptions) -> Result<Volume, VolumeError> {
        let drawn: [u128; 2] = rand::random();
        let own = format!("{:032x}{:032x}", drawn[0], drawn[1]);
        let name = if name.is_empty() { own.as_str() } else { name };
        self.ensure(Wanted { name, labels, options: &options, anonymous: false, content: None })?;
        self.inspect(name)
    }

    /// Has the volume there; a folder that is made or still empty is filled. Its data on the host.
    pub fn ensure(&self, wanted: Wanted<'_>) -> Result<PathBuf, VolumeError> {
        let folder = self.folder(wanted.name)?;
        let data = folder.join(DATA);
        let _making = self.shared.making.lock().unwrap_or_else(PoisonError::into_inner);
        let is_new = !is_made(&folder);
        if is_new {
            let description = Description {
                labels: wanted.labels.clone(),
                options: wanted.options.clone(),
                created_at: now(),
                anonymous: wanted.anonymous,
            };
            make(&folder, &description).map_err(|error| VolumeError::file("create volume", &folder, error))?;
        }
        let options = self.inspect(wanted.name)?.options;
        if !wanted.options.is_empty() && *wanted.options != options {
            return Err(VolumeError::OtherOptions { name: wanted.name.to_owned(), options });
        }
        let (ready, unfilled) = (folder.join(READY), |error| VolumeError::file("fill", &data, error));
        // What is mounted there is filled when it is mounted.
        if let Some(content) = wanted.content.filter(|_| options.is_empty())
            && !ready.exists()
            && is_empty(&data).map_err(|error| VolumeError::file("read", &data, error))?
        {
            let fresh = copy_beside(&folder, content)?;
            // A rename leaves a new one empty or whole at a crash. One that was there may be mounted, and must stay.
            fs::rename(&fresh, if is_new { &data } else { &ready }).map_err(unfilled)?;
        }
        if ready.exists() {
            move_in(&ready, &data).map_err(unfilled)?;
        }
        Ok(data)
    }

    /// A folder inside a volume; of one that is yet to be mounted, where it will be.
    pub fn subpath(&self, name: &str, inner: &str) -> Result<PathBuf, VolumeError> {
        let volume = self.inspect(name)?;
        if volume.options.is_empty() || self.is_needed(name) {
            return subpath(&volume.mountpoint, inner);
        }
        if leads_out(inner) { Err(VolumeError::Subpath(inner.to_owned())) } else { Ok(volume.mountpoint.join(inner)) }
    }

    /// Bytes of a volume's files, each looked at; `None` when they can't be read, or lie elsewhere and are mounted here.
    #[must_use]
    pub fn size(&self, volume: &Volume) -> Option<u64> {
        volume.options.is_empty().then(|| bytes_below(&volume.mountpoint).ok())?
    }

    /// Removes a volume and what is in it, but not what is mounted there; no error when there is none. Whether it is used
    /// is the caller's to know. May wait for a server.
    ///
    /// # Errors
    /// When the name can't be one, its file system is needed, or the disk refuses.
    pub fn remove(&self, name: &str) -> Result<(), VolumeError> {
        let folder = self.folder(name)?;
        if self.is_needed(name) {
            return Err(VolumeError::InUse(name.to_owned()));
        }
        if let Err(error @ VolumeError::Unreadable { .. }) = self.inspect(name) {
            return Err(error);
        }
        // The kernel removes no folder that something is mounted on, and says so before it looks whether it is empty.
        let data = folder.join(DATA);
        let is_mounted = || fs::remove_dir(&data).is_err_and(|error| error.kind() == io::ErrorKind::ResourceBusy);
        if is_mounted() {
            unmount(&data).map_err(|error| VolumeError::file("unmount", &data, error))?;
            if is_mounted() {
                return Err(VolumeError::InUse(name.to_owned()));
            }
        }
        // Renamed first, so that a crash cannot leave a volume that has lost some of its files.
        let removed = self.root().join(format!("{REMOVED_PREFIX}{:016x}", rand::random::<u64>()));
        match fs::rename(&folder, &removed) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(VolumeError::file("remove", folder, error)),
            Ok(()) => fs::remove_dir_all(&removed).map_err(|error| VolumeError::file("remove", &removed, error)),
        }
    }

    pub(super) fn root(&self) -> &Path {
        &self.shared.root
    }

    fn folder(&self, name: &str) -> Result<PathBuf, VolumeError> {
        let sound = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.' | b'-');
        let begins = name.bytes().next().is_some_and(|byte| byte.is_ascii_alphanumeric());
        if !begins || name.len() > 255 || !name.bytes().all(sound) {
            return Err(VolumeError::Name(name.to_owned()));
        }
        Ok(self.shared.root.join(name))
    }
}

fn leads_out(subpath: &str) -> bool {
    Path::new(subpath).components().any(|part| !matches!(part, Component::Normal(_) | Component::CurDir))
}

fn subpath(volume: &Path, subpath: &str) -> Result<PathBuf, VolumeError> {
    let refused = || VolumeError::Subpath(subpath.to_owned());
    if leads_out(subpath) {
        return Err(refused());
    }
    // What a container left there may be a link to anywhere.
    let inside = volume.join(subpath).canonicalize().map_err(|_| refused())?;
    let root = volume.canonicalize().map_err(|_| refused())?;
    if inside.starts_with(root) { Ok(inside) } else { Err(refused()) }
}

/// A volume without the file is a plain local directory.
fn read_description(name: &str, folder: &Path) -> Result<Description, VolumeError> {
    let path = folder.join(DESCRIPTION);
    match fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Description::default()),
        parsed => parsed.map_err(|reason| VolumeError::Unreadable { name: name.to_owned(), path, reason }),
    }
}

/// The data comes last, so that what has it is whole.
fn make(folder: &Path, description: &Description) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o701).create(folder)?;
    state_file::replace(&folder.join(DESCRIPTION), &serde_json::to_vec(description)?, Durability::Synced)?;
    DirBuilder::new().mode(0o755).create(folder.join(DATA))?;
    // If a volume with options were lost, its next user would silently get a local directory instead.
    if !description.options.is_empty() {
        File::open(folder)?.sync_all()?;
        File::open(folder.parent().unwrap_or(folder))?.sync_all()?;
    }
    Ok(())
}

/// By its name alone: to look at what is mounted there may wait for a server.
fn is_made(folder: &Path) -> bool {
    fs::read_dir(folder).is_ok_and(|entries| entries.flatten().any(|entry| entry.file_name() == DATA))
}

/// Copies what a volume is to be filled with into a folder beside its data, which no container sees.
fn copy_beside(folder: &Path, content: Content<'_>) -> Result<PathBuf, VolumeError> {
    let fresh = folder.join(FRESH);
    match fs::remove_dir_all(&fresh) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(VolumeError::file("remove", fresh, error)),
        _ => {}
    }
    let made = fs::create_dir(&fresh).and_then(|()| copy_rights(&folder.join(DATA), &fresh));
    made.map_err(|error| VolumeError::file("create", &fresh, error))?;
    copy::fill(&fresh, content.layers, content.target)?;
    Ok(fresh)
}

/// What a container has written meanwhile stays.
fn move_in(fresh: &Path, data: &Path) -> io::Result<()> {
    copy_rights(fresh, data)?;
    for entry in fs::read_dir(fresh)?.collect::<io::Result<Vec<_>>>()? {
        let place = data.join(entry.file_name());
        if fs::symlink_metadata(&place).is_err() {
            fs::rename(entry.path(), place)?;
        }
    }
    fs::remove_dir_all(fresh)
}

fn copy_rights(from: &Path, to: &Path) -> io::Result<()> {
    let rights = fs::metadata(from)?;
    chown(to, Some(rights.uid()), Some(rights.gid()))?;
    fs::set_permissions(to, rights.permissions())
}

pub(super) fn is_empty(folder: &Path) -> io::Result<bool> {
    Ok(fs::read_dir(folder)?.next().is_none())
}

pub(super) const DATA: &str = "_data";
const FRESH: &str = "_data.new";
/// A whole copy, as far as it was not moved in yet: whoever finds it goes on.
const READY: &str = "_data.ready";
const DESCRIPTION: &str = "volume.json";
/// Marks a directory that is being deleted. No volume name starts with a dot.
const REMOVED_PREFIX: &str = ".removed-";

fn now() -> Timestamp {
    Timestamp(0) + std::time::UNIX_EPOCH.elapsed().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{PermissionsExt, symlink};
    use std::sync::LazyLock;

    static PLAIN: LazyLock<DriverOptions> = LazyLock::new(DriverOptions::default);

    fn wanted<'a>(name: &'a str, labels: &'a Labels, content: Option<Content<'a>>) -> Wanted<'a> {
        Wanted { name, labels, options: &PLAIN, anonymous: false, content }
    }

    #[test]
    fn an_empty_volume_stays_the_folder_that_others_have_mounted() {
        let root = tempfile::tempdir().unwrap();
        let (volumes, labels) = (Volumes::open(root.path()).unwrap(), Labels::new());
        let layers = [root.path().join("layer")];
        fs::create_dir_all(layers[0].join("full/deep")).unwrap();
        let ensure =
            |target| volumes.ensure(wanted("shared", &labels, Some(Content { layers: &layers, target }))).unwrap();
        let mounted = File::open(ensure("/absent")).unwrap();
        chown(ensure("/absent"), Some(7), None).unwrap();
        assert_eq!(fs::metadata(ensure("/absent")).unwrap().uid(), 7);
        let data = ensure("/full");
        assert!(data.join("deep").is_dir());
        assert_eq!(fs::metadata(data).unwrap().ino(), mounted.metadata().unwrap().ino());
    }

    #[test]
    fn an_unreadable_volume_is_reported_and_neither_used_nor_removed() {
        let root = tempfile::tempdir().unwrap();
        let (volumes, labels) = (Volumes::open(root.path()).unwrap(), Labels::new());
        let data = volumes.ensure(wanted("nfs", &labels, None)).unwrap();
        let path = data.with_file_name(DESCRIPTION);
        for damaged in ["", r#"{"options":7}"#] {
            fs::write(&path, damaged).unwrap();
            let errors =
                [volumes.ensure(wanted("nfs", &labels, None)).unwrap_err(), volumes.remove("nfs").unwrap_err()];
            for message in [errors[0].to_string(), errors[1].to_string(), volumes.unreadable().concat()] {
                assert!(message.contains(path.to_str().unwrap()), "{message}");
            }
            assert!(data.exists() && fs::read_to_string(&path).unwrap() == damaged);
        }
        fs::remove_file(&path).unwrap();
        volumes.remove("nfs").unwrap();
        assert!(is_empty(volumes.root()).unwrap());
    }

    #[test]
    fn an_interrupted_removal_is_finished_at_startup() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join(format!("volumes/{REMOVED_PREFIX}1/{DATA}/file"))).unwrap();
        assert!(is_empty(Volumes::open(root.path()).unwrap().root()).unwrap());
    }

    #[test]
    fn filling_goes_on_after_a_crash() {
        let root = tempfile::tempdir().unwrap();
        let (volumes, labels) = (Volumes::open(root.path()).unwrap(), Labels::new());
        let data = volumes.ensure(wanted("web", &labels, None)).unwrap();
        let ready = data.with_file_name(READY);
        fs::create_dir(data.join("moved")).unwrap();
        fs::create_dir_all(ready.join("left")).unwrap();
        volumes.ensure(wanted("web", &labels, None)).unwrap();
        assert!(data.join("moved").is_dir() && data.join("left").is_dir() && !ready.exists());
    }

    #[test]
    fn a_volume_is_made_filled_listed_and_removed() {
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
        let content = Content { layers: &layers, target: "/alias/www" };
        let data = volumes.ensure(wanted("web", &labels, Some(content))).unwrap();
        assert_eq!(fs::read_to_string(data.join("index")).unwrap(), "hello");
        assert_eq!(fs::metadata(data.join("index")).unwrap().mode() & 0o7777, 0o640);
        assert_eq!(fs::read_link(data.join("deep/link")).unwrap(), Path::new("index"));
        assert_eq!((fs::metadata(&data).unwrap().uid(), fs::metadata(&data).unwrap().gid()), (7, 8));
        fs::write(data.join("index"), "changed").unwrap();
        volumes.ensure(wanted("web", &labels, Some(content))).unwrap();
        assert_eq!(fs::read_to_string(data.join("index")).unwrap(), "changed");
        assert_eq!(volumes.list().unwrap()[0].labels, labels);
        volumes.remove("web").unwrap();
        volumes.remove("web").unwrap();
        assert!(matches!(volumes.inspect("web"), Err(VolumeError::NotFound(_))));
    }

    #[test]
    fn layers_are_seen_as_one_and_links_do_not_lead_out() {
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
        let fill =
            |name, target| volumes.ensure(wanted(name, &labels, Some(Content { layers: &layers, target }))).unwrap();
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
            assert!(matches!(volumes.inspect(name), Err(VolumeError::Name(_))), "{name}");
        }
        let data = volumes.ensure(wanted("web", &Labels::new(), None)).unwrap();
        fs::create_dir(data.join("inner")).unwrap();
        symlink("/etc", data.join("etc")).unwrap();
        assert!(subpath(&data, "inner").unwrap().ends_with("inner"));
        for path in ["../web", "/etc", "etc", "none"] {
            assert!(matches!(subpath(&data, path), Err(VolumeError::Subpath(_))), "{path}");
        }
    }

    #[test]
    fn options_are_kept_and_no_others_are_taken() {
        let root = tempfile::tempdir().unwrap();
        let options = |size: &str| {
            let options = [("type", "tmpfs"), ("device", "tmpfs"), ("o", size)];
            let options = options.map(|(name, value)| (name.to_owned(), value.to_owned()));
            DriverOptions::new(options.into()).unwrap()
        };
        let create = |options| Volumes::open(root.path()).unwrap().create("fast", &Labels::new(), options);
        create(options("size=1m")).unwrap();
        for found in [create(options("size=1m")), create(DriverOptions::default())] {
            assert_eq!(found.unwrap().options, options("size=1m"));
        }
        assert_eq!(
            create(options("size=2m")).unwrap_err().to_string(),
            "volume fast exists with other options (device=tmpfs o=size=1m type=tmpfs): remove it first, or give this one \
             another name"
        );
        let description = fs::metadata(root.path().join("volumes/fast/volume.json")).unwrap();
        assert_eq!(description.mode() & 0o777, 0o600);
    }
}
