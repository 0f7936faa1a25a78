//! The store's index of images, their names and their layers.
//!
//! Owns `images/*.json`, `repositories.json` and an in-memory snapshot of both that readers can use without disk I/O.
//! [`Index::write`] serializes writers. Content is written before the image record, and the record before its names;
//! content is removed last. After a crash, every image is therefore complete, and a name without an image is dropped.

use std::{
    collections::BTreeMap,
    fs, io,
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock},
};

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use shoal_fs::chain;
use shoal_fs::state_file::unreadable;
use tokio::sync::watch;

use super::{
    content::{LayerBlob, Referenced},
    digest::{Digest, ImageId},
    error::ImageError,
    files::{self, Paths},
    layers::{self, LayerFile},
    limits,
    record::{ConfigDocument, Descriptor, ImageRecord},
    reference::Reference,
};

/// The on-disk record of an image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredImage {
    pub(super) version: u32,
    pub(super) id: ImageId,
    /// The manifest that the image was pulled with, if any. Its content is stored as a blob.
    pub(super) manifest: Option<Descriptor>,
    /// The OCI image indexes and the other manifests that refer to the image, oldest first. Another host that fetches
    /// the image by one of their digests needs them to verify it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) other_manifests: Vec<Descriptor>,
    /// Bottom layer first.
    pub(super) layers: Vec<StoredLayer>,
    /// In Unix seconds.
    pub(super) last_tag_time: i64,
    /// Only tasks have pulled the image, so it may be deleted when it is unused.
    #[serde(default)]
    pub(super) collectible: bool,
    #[serde(default)]
    pub(super) parent: Option<ImageId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredLayer {
    pub(super) chain_id: Digest,
    pub(super) diff_id: Digest,
    /// Unpacked size in bytes.
    pub(super) size: u64,
    /// `None` if a release that kept no archives stored the layer.
    #[serde(default)]
    pub(super) blob: Option<LayerBlob>,
}

impl StoredImage {
    /// Returns the digests of the configuration, the manifests and the OCI image indexes.
    pub(super) fn documents(&self) -> impl Iterator<Item = Digest> {
        self.manifests()
            .map(|manifest| manifest.digest.clone())
            .chain([self.id.0.clone()])
    }

    pub(super) fn manifests(&self) -> impl Iterator<Item = &Descriptor> {
        self.other_manifests.iter().chain(&self.manifest)
    }

    /// Remembers another manifest or index that leads to the image. Beyond the limit, the oldest are forgotten.
    pub(super) fn add_manifest(&mut self, manifest: &Descriptor) {
        if !self.manifests().any(|known| known.digest == manifest.digest) {
            self.other_manifests.push(manifest.clone());
            let surplus = self.other_manifests.len().saturating_sub(limits::OTHER_MANIFESTS_MAX);
            self.other_manifests.drain(..surplus);
        }
    }
}

impl StoredLayer {
    /// Returns the digests that must be leased to protect the layer from garbage collection.
    pub(super) fn digests(&self) -> impl Iterator<Item = Digest> {
        self.blob
            .iter()
            .map(|blob| blob.digest.clone())
            .chain([self.chain_id.clone()])
    }

    pub(super) fn add_references(&self, referenced: &mut Referenced) {
        referenced.layers.insert(self.chain_id.clone());
        if let Some(blob) = &self.blob {
            referenced.blobs.insert(blob.digest.clone());
        }
    }
}

impl From<LayerFile> for StoredLayer {
    fn from(file: LayerFile) -> Self {
        Self {
            chain_id: file.chain_id,
            diff_id: file.diff_id,
            size: file.size,
            blob: None,
        }
    }
}

/// Format version of `images/*.json`, `repositories.json` and `build-cache.json`.
pub(super) const VERSION: u32 = 1;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct RepositoriesFile {
    version: u32,
    names: BTreeMap<String, ImageId>,
}

/// One image in memory.
#[derive(Debug)]
pub(super) struct Image {
    pub(super) stored: StoredImage,
    pub(super) document: ConfigDocument,
}

/// A point-in-time view of the index.
#[derive(Debug, Clone, Default)]
pub(super) struct Snapshot {
    pub(super) images: BTreeMap<ImageId, Arc<Image>>,
    /// Includes the names of unreadable images.
    pub(super) names: BTreeMap<Reference, ImageId>,
    /// Images whose record or content cannot be read, each with the message for the user.
    pub(super) unreadable: BTreeMap<ImageId, String>,
}

impl Snapshot {
    /// Returns the image that a reference points to.
    pub(super) fn lookup(&self, reference: &Reference) -> Option<&ImageId> {
        let Some(digest) = reference.digest() else {
            return self.names.get(reference);
        };
        if let Some(id) = self.names.get(&reference.at_digest(digest.clone())) {
            return Some(id);
        }
        // As in Docker, an image ID is accepted in place of a registry digest.
        let (id, _) = self.images.get_key_value(&ImageId(digest.clone()))?;
        Some(id)
    }

    /// Finds a usable image by name, ID or ID prefix. Also returns the name, if the text is one.
    pub(super) fn resolve(&self, text: &str) -> Result<(ImageId, Option<Reference>), ImageError> {
        let (id, name) = self.resolve_any(text)?;
        self.check_readable(&id)?;
        Ok((id, name))
    }

    pub(super) fn check_readable(&self, id: &ImageId) -> Result<(), ImageError> {
        match self.unreadable.get(id) {
            Some(message) => Err(ImageError::Unreadable(message.clone())),
            None => Ok(()),
        }
    }

    /// Like [`Self::resolve`], but also finds unreadable images.
    pub(super) fn resolve_any(&self, text: &str) -> Result<(ImageId, Option<Reference>), ImageError> {
        let missing = || match Reference::parse(text) {
            Ok(name) => ImageError::NoSuchImage(name.familiar()),
            Err(_) => ImageError::NoSuchImage(text.into()),
        };
        let hex = text.strip_prefix("sha256:").unwrap_or(text);
        if let Ok(id) = format!("sha256:{hex}").parse::<ImageId>() {
            return if self.contains(&id) {
                Ok((id, None))
            } else {
                Err(ImageError::NoSuchImage(id.to_string()))
            };
        }
        if let Ok(reference) = Reference::parse(text)
            && let Some(id) = self.lookup(&reference)
        {
            return Ok((id.clone(), Some(reference)));
        }
        let is_prefix = !hex.is_empty() && hex.len() < 64 && hex.bytes().all(super::digest::is_lower_hex);
        if !is_prefix {
            // Distinguish a malformed name from one that does not exist.
            return match Reference::parse(text) {
                Ok(_) => Err(missing()),
                Err(malformed) => Err(malformed.into()),
            };
        }
        let mut found = self
            .images
            .keys()
            .chain(self.unreadable.keys())
            .filter(|id| id.0.hex().starts_with(hex));
        match (found.next(), found.next()) {
            (Some(id), None) => Ok((id.clone(), None)),
            (Some(_), Some(_)) => Err(ImageError::AmbiguousId(text.into())),
            (None, _) => Err(missing()),
        }
    }

    pub(super) fn contains(&self, id: &ImageId) -> bool {
        self.images.contains_key(id) || self.unreadable.contains_key(id)
    }

    pub(super) fn names_of<'a>(&'a self, id: &'a ImageId) -> impl Iterator<Item = &'a Reference> {
        self.names
            .iter()
            .filter(move |(_, named)| *named == id)
            .map(|(reference, _)| reference)
    }

    /// Returns the tags of a reference's repository, with their images.
    pub(super) fn tags_of(&self, repository: &Reference) -> Vec<(Reference, ImageId)> {
        let tags = self
            .names
            .iter()
            .filter(|(name, _)| name.digest().is_none() && name.name() == repository.name());
        tags.map(|(name, id)| (name.clone(), id.clone())).collect()
    }

    /// Builds the public description of a readable image, including its names and its parent.
    pub(super) fn record(&self, id: &ImageId) -> Option<ImageRecord> {
        let image = self.images.get(id)?;
        let (tagged, digested): (Vec<_>, Vec<_>) = self.names_of(id).partition(|name| name.digest().is_none());
        let mut record = image.record();
        record.parent = image.stored.parent.clone().filter(|parent| self.contains(parent));
        record.repo_tags = tagged.into_iter().map(Reference::familiar).collect();
        record.repo_digests = digested.into_iter().map(Reference::familiar).collect();
        record.repo_tags.sort();
        record.repo_digests.sort();
        Some(record)
    }

    pub(super) fn records(&self) -> impl Iterator<Item = ImageRecord> {
        self.images.keys().filter_map(|id| self.record(id))
    }

    /// Returns the total size of all layers in bytes. Shared layers count once.
    pub(super) fn layers_size(&self) -> u64 {
        let layers = self.images.values().flat_map(|image| &image.stored.layers);
        layers
            .map(|layer| (&layer.chain_id, layer.size))
            .collect::<BTreeMap<_, _>>()
            .values()
            .sum()
    }

    /// Returns the layers and blobs that the readable images need.
    pub(super) fn referenced(&self) -> Referenced {
        let mut referenced = Referenced::default();
        for image in self.images.values() {
            referenced.blobs.extend(image.stored.documents());
            for layer in &image.stored.layers {
                layer.add_references(&mut referenced);
            }
        }
        referenced
    }

    /// Returns each layer with this diff ID, with its image and its position there.
    pub(super) fn layers_with<'a>(
        &'a self,
        diff_id: &'a Digest,
    ) -> impl Iterator<Item = (&'a StoredImage, usize, &'a StoredLayer)> {
        let images = self.images.values().map(|image| &image.stored);
        let layers = images.flat_map(|image| {
            image
                .layers
                .iter()
                .enumerate()
                .map(move |(at, layer)| (image, at, layer))
        });
        layers.filter(move |(_, _, layer)| layer.diff_id == *diff_id)
    }
}

impl Image {
    pub(super) fn new(stored: StoredImage, document: ConfigDocument) -> Self {
        Self { stored, document }
    }

    /// Builds the image's record, without its names and its parent.
    fn record(&self) -> ImageRecord {
        let document = self.document.clone();
        ImageRecord {
            id: self.stored.id.clone(),
            parent: None,
            repo_tags: Vec::new(),
            repo_digests: Vec::new(),
            manifest: self.stored.manifest.clone(),
            created: document.created,
            size: self.stored.layers.iter().map(|layer| layer.size).sum(),
            layer_sizes: self.stored.layers.iter().map(|layer| layer.size).collect(),
            platform: document.platform,
            author: document.author,
            comment: document.comment,
            config: document.config,
            diff_ids: document.rootfs.diff_ids,
            history: document.history,
            last_tag_time: self.stored.last_tag_time,
        }
    }
}

/// The image index. Readers take snapshots, and writers are serialized.
#[derive(Debug)]
pub(super) struct Index {
    paths: Paths,
    snapshot: RwLock<Arc<Snapshot>>,
    writer: Mutex<()>,
    changes: watch::Sender<()>,
}

impl Index {
    /// Reads the index. An unreadable image is kept and reported; an unreadable `repositories.json` is an error.
    pub(super) fn open(paths: &Paths) -> Result<Self, ImageError> {
        let mut snapshot = Snapshot::default();
        for name in files::list_directory(&paths.images())? {
            let id = name
                .strip_suffix(".json")
                .and_then(|hex| format!("sha256:{hex}").parse::<ImageId>().ok());
            let Some(id) = id else { continue };
            let path = paths.images().join(&name);
            match read_image(paths, &path, &id) {
                Ok(image) => {
                    snapshot.images.insert(id, Arc::new(image));
                }
                Err(error) => {
                    let message = unreadable_message(&id, &error);
                    tracing::error!("{message}");
                    snapshot.unreadable.insert(id, message);
                }
            }
        }
        let path = paths.repositories();
        let names = read_names(&path).map_err(|reason| {
            let source = unreadable(reason, "delete it: images then keep their IDs and lose their names");
            ImageError::storage("read", &path, source)
        })?;
        for (name, id) in names {
            if snapshot.contains(&id) {
                snapshot.names.insert(name, id);
            } else {
                tracing::warn!(%name, image = %id, "dropping a name that points to a missing image");
            }
        }
        let snapshot = RwLock::new(Arc::new(snapshot));
        Ok(Self {
            paths: paths.clone(),
            snapshot,
            writer: Mutex::new(()),
            changes: watch::Sender::new(()),
        })
    }

    pub(super) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    pub(super) fn snapshot(&self) -> Arc<Snapshot> {
        Arc::clone(&self.snapshot.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Acquires the write lock. This blocks, so call it only on a blocking thread.
    pub(super) fn write(&self) -> Writer<'_> {
        let guard = self.writer.lock().unwrap_or_else(PoisonError::into_inner);
        Writer {
            index: self,
            next: Snapshot::clone(&self.snapshot()),
            _guard: guard,
        }
    }
}

/// Exclusive write access to the index. Each change is durable when its method returns.
#[derive(Debug)]
pub(super) struct Writer<'a> {
    index: &'a Index,
    /// The writer's working copy, which readers see once it is published.
    next: Snapshot,
    _guard: MutexGuard<'a, ()>,
}

impl Writer<'_> {
    pub(super) fn snapshot(&self) -> &Snapshot {
        &self.next
    }

    /// Adds or replaces an image and points `names` at it.
    pub(super) fn add(&mut self, image: Image, names: &[Reference]) -> Result<(), ImageError> {
        let id = image.stored.id.clone();
        let is_new = !self.next.contains(&id);
        let was_unreadable = self.next.unreadable.remove(&id).is_some();
        if was_unreadable {
            // Pulling or loading the image again repairs it. The previous record stays available for inspection.
            let path = self.image_path(&id);
            match fs::copy(&path, path.with_extension("damaged")) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(ImageError::storage("copy", path, error));
                }
                _ => {}
            }
        }
        let known = self.next.images.get(&id);
        if known.is_none_or(|known| known.stored != image.stored) {
            self.write_image(&image.stored)?;
            self.next.images.insert(id.clone(), Arc::new(image));
        }
        let outcome = self.add_names(&id, names);
        if outcome.is_err() && is_new {
            // The record would be unreachable, and its content is about to be garbage-collected.
            files::discard(&self.image_path(&id));
        }
        outcome
    }

    /// Points `names` at an existing image.
    pub(super) fn add_names(&mut self, id: &ImageId, names: &[Reference]) -> Result<(), ImageError> {
        let mut changed = false;
        for name in names {
            let previous = self.next.names.insert(name.clone(), id.clone());
            changed |= previous.as_ref() != Some(id);
        }
        if changed {
            self.write_names()?;
        }
        self.publish();
        Ok(())
    }

    /// Keeps the image from being deleted when it is unused. Does nothing if the image does not exist.
    pub(super) fn exempt_from_collection(&mut self, id: &ImageId) -> Result<(), ImageError> {
        let Some(image) = self.next.images.get(id).filter(|image| image.stored.collectible) else {
            return Ok(());
        };
        let image = Image::new(
            StoredImage {
                collectible: false,
                ..image.stored.clone()
            },
            image.document.clone(),
        );
        self.add(image, &[])
    }

    /// Gives the image a name that a user has chosen, and records the time. The image stops being collectible.
    pub(super) fn tag(&mut self, id: &ImageId, name: &Reference) -> Result<(), ImageError> {
        let Some(image) = self.next.images.get(id) else {
            return self.add_names(id, std::slice::from_ref(name));
        };
        let image = Image::new(
            StoredImage {
                collectible: false,
                last_tag_time: time::OffsetDateTime::now_utc().unix_timestamp(),
                ..image.stored.clone()
            },
            image.document.clone(),
        );
        self.add(image, std::slice::from_ref(name))
    }

    pub(super) fn remove_names(&mut self, names: &[Reference]) -> Result<(), ImageError> {
        self.next.names.retain(|name, _| !names.contains(name));
        self.write_names()?;
        self.publish();
        Ok(())
    }

    /// Removes an image without writing a file, so that this works on a full disk. Its names therefore stay in
    /// `repositories.json` until [`Self::write_names`].
    pub(super) fn remove(&mut self, id: &ImageId) -> Result<(), ImageError> {
        let path = self.image_path(id);
        files::remove_file(&path)?;
        files::sync_parent_directory(&path)?;
        self.next.names.retain(|_, named| named != id);
        self.next.images.remove(id);
        self.next.unreadable.remove(id);
        self.publish();
        Ok(())
    }

    fn publish(&self) {
        *self.index.snapshot.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(self.next.clone());
        self.index.changes.send_replace(());
    }

    fn image_path(&self, id: &ImageId) -> std::path::PathBuf {
        self.index.paths.images().join(format!("{}.json", id.0.hex()))
    }

    fn write_image(&self, stored: &StoredImage) -> Result<(), ImageError> {
        let bytes = to_json(stored)?;
        files::replace(
            &self.image_path(&stored.id),
            &bytes,
            self.index.paths.temp_path("index"),
        )
    }

    pub(super) fn write_names(&self) -> Result<(), ImageError> {
        let names = self
            .next
            .names
            .iter()
            .map(|(name, id)| (name.to_string(), id.clone()))
            .collect();
        let bytes = to_json(&RepositoriesFile {
            version: VERSION,
            names,
        })?;
        files::replace(
            &self.index.paths.repositories(),
            &bytes,
            self.index.paths.temp_path("index"),
        )
    }
}

fn to_json<T: Serialize>(value: &T) -> Result<Vec<u8>, ImageError> {
    serde_json::to_vec_pretty(value).map_err(|error| ImageError::malformed("index entry", error.to_string()))
}

fn unreadable_message(id: &ImageId, error: &ImageError) -> String {
    let cause = match error {
        ImageError::Damaged { path, reason } => format!("failed to read {}: {reason}", path.display()),
        error => chain(error),
    };
    let id = id.0.short();
    format!(
        "image {id} is unavailable, and no unused layers are deleted meanwhile: {cause}; restore the file and restart \
         shoald, pull the image again, or delete it with 'docker rmi {id}'"
    )
}

/// Parses one of the versioned JSON files. Checks the version first, because the other fields of a newer version may
/// not parse.
pub(super) fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    #[derive(Deserialize)]
    struct Header {
        version: u32,
    }
    let header: Header = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
    match header.version {
        VERSION => serde_json::from_slice(bytes).map_err(|error| error.to_string()),
        version => Err(format!(
            "it has version {version}, but this shoald reads version {VERSION}: upgrade Shoal"
        )),
    }
}

fn read_image(paths: &Paths, path: &Path, id: &ImageId) -> Result<Image, ImageError> {
    let damaged = |reason: String| ImageError::Damaged {
        path: path.into(),
        reason,
    };
    let bytes = fs::read(path).map_err(|error| ImageError::storage("read", path, error))?;
    let mut stored: StoredImage = parse(&bytes).map_err(damaged)?;
    // An earlier release does not know `other_manifests`, and deletes their blobs as garbage. After a downgrade and
    // another upgrade, some may therefore be gone.
    stored
        .other_manifests
        .retain(|manifest| paths.blob(&manifest.digest).exists());
    if stored.id != *id {
        return Err(damaged(format!("it describes image {}", stored.id)));
    }
    if let Some(manifest) = &stored.manifest {
        let path = paths.blob(&manifest.digest);
        fs::metadata(&path).map_err(|error| ImageError::storage("read", path, error))?;
    }
    let config_path = paths.blob(&stored.id.0);
    let config = fs::read(&config_path).map_err(|error| ImageError::storage("read", &config_path, error))?;
    if !stored.id.0.verifies(&config) {
        return Err(ImageError::Damaged {
            path: config_path,
            reason: "its content does not match its digest".into(),
        });
    }
    let document = ConfigDocument::parse(&config)?;
    let stored_diff_ids = stored.layers.iter().map(|layer| &layer.diff_id);
    if !stored_diff_ids.eq(&document.rootfs.diff_ids) {
        return Err(damaged("its layers do not match its configuration".into()));
    }
    for layer in &stored.layers {
        layers::check(paths, &layer.chain_id)?;
    }
    Ok(Image::new(stored, document))
}

fn read_names(path: &Path) -> Result<Vec<(Reference, ImageId)>, String> {
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        bytes => bytes.map_err(|error| error.to_string())?,
    };
    let mut names = Vec::new();
    for (name, id) in parse::<RepositoriesFile>(&bytes)?.names {
        let reference = Reference::parse(&name).map_err(|error| format!("{name:?}: {error}"))?;
        names.push((reference, id));
    }
    Ok(names)
}
