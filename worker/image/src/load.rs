//! Loads images from `docker save` archives (manifest.json) and OCI layouts, optionally compressed.
//!
//! The whole archive is spooled to disk first, because layers may come before or after the manifests that reference
//! them. Layers are unpacked directly from that file. Paths in an archive never refer to host files; members are looked
//! up by exact path.

use std::{
    collections::{BTreeMap, HashMap},
    io::{self, Read},
    sync::Arc,
};

use serde::Deserialize;
use tokio::io::{AsyncRead, AsyncWriteExt as _, BufWriter};
use tokio_util::sync::CancellationToken;

use super::{
    config::PullOrigin,
    digest::{Digest, ImageId},
    error::ImageError,
    files::{self, TempPath},
    index::StoredLayer,
    install::{self, Blob, Installer, StagedImage},
    layers, limits,
    manifest::{self, Document, IndexEntry},
    platform::Platform,
    record::{ConfigDocument, Descriptor},
    reference::Reference,
    store::ImageStore,
    unpack::{self, Compression, EntryKind, TarError, TarReader},
};

/// An image loaded from an archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoadedImage {
    pub id: ImageId,
    /// Its names from the archive; empty when it had none.
    pub names: Vec<Reference>,
}

impl ImageStore {
    /// Loads the images in an archive (`docker save` or OCI layout; plain, gzip or zstd). Dropping the future cancels
    /// the load. On failure, incomplete images are removed.
    ///
    /// # Errors
    /// Fails if the archive is malformed or a disk operation fails.
    pub async fn load(&self, archive: impl AsyncRead + Send + Unpin + 'static) -> Result<Vec<LoadedImage>, ImageError> {
        let cancel = self.inner.stop.child_token();
        let _guard = cancel.clone().drop_guard();
        match self.spawn_load(archive, cancel).await {
            Ok(outcome) => outcome,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(_) => Err(ImageError::Cancelled),
        }
    }

    fn spawn_load(
        &self,
        archive: impl AsyncRead + Send + Unpin + 'static,
        cancel: CancellationToken,
    ) -> tokio::task::JoinHandle<Result<Vec<LoadedImage>, ImageError>> {
        let store = self.clone();
        self.inner.jobs.spawn(Installer::run(store, cancel, |installer| Load { installer }.run(archive)))
    }
}

struct Load {
    installer: Installer,
}

/// An archive on disk and the offsets of its members.
struct Archive {
    file: Arc<TempPath>,
    members: HashMap<String, Member>,
}

#[derive(Debug, Clone)]
enum Member {
    File {
        offset: u64,
        length: u64,
    },
    /// Older versions of `docker save` use links for duplicate layers.
    Link(String),
}

/// An image found in an archive.
struct ArchiveImage {
    config: Vec<u8>,
    /// Bottom layer first. Each may be compressed.
    layers: Vec<Blob>,
    manifest: Option<(Descriptor, Vec<u8>)>,
    names: Vec<Reference>,
}

impl Load {
    async fn run(self, archive: impl AsyncRead + Unpin) -> Result<Vec<LoadedImage>, ImageError> {
        let file = self.receive(archive).await?;
        let found = self.installer.blocking(move |inner| read_images(decompress(file, &inner.paths)?)).await?;
        let mut loaded = Vec::new();
        for image in found {
            loaded.push(self.install(image).await?);
        }
        Ok(loaded)
    }

    async fn receive(&self, mut archive: impl AsyncRead + Unpin) -> Result<TempPath, ImageError> {
        let (temp, file) = self.installer.create("archive").await?;
        let failed = |e| ImageError::storage("write", temp.path(), e);
        let mut file = BufWriter::with_capacity(limits::WRITE_BUFFER_BYTES, file);
        let mut buffer = vec![0; limits::WRITE_BUFFER_BYTES];
        loop {
            let count = tokio::io::AsyncReadExt::read(&mut archive, &mut buffer).await;
            let count = count.map_err(|e| ImageError::Archive(format!("the upload was interrupted: {e}")))?;
            if count == 0 {
                break;
            }
            file.write_all(&buffer[..count]).await.map_err(failed)?;
        }
        file.flush().await.map_err(failed)?;
        Ok(temp)
    }

    async fn install(&self, image: ArchiveImage) -> Result<LoadedImage, ImageError> {
        let document = ConfigDocument::parse(&image.config)?;
        let diff_ids = document.rootfs.diff_ids.clone();
        if diff_ids.len() != image.layers.len() {
            let reason =
                format!("an image has {} layers but its configuration lists {}", image.layers.len(), diff_ids.len());
            return Err(ImageError::Archive(reason));
        }
        let chain = layers::chain_ids(&diff_ids);
        let manifest = image.manifest.iter().map(|(descriptor, _)| descriptor.digest.clone());
        let leased = chain.iter().cloned().chain([Digest::sha256(&image.config)]).chain(manifest);
        let _lease = self.installer.store.inner.leases.take(leased);
        let mut stored = Vec::with_capacity(chain.len());
        for (at, (blob, diff_id)) in image.layers.into_iter().zip(diff_ids).enumerate() {
            stored.push(self.layer(blob, diff_id, &chain[..=at]).await?);
        }
        let names = image.names.clone();
        let (config, manifest) = (image.config, image.manifest);
        let id = self
            .installer
            .finish(StagedImage {
                config,
                document,
                layers: stored,
                manifest,
                names: image.names,
                origin: PullOrigin::User,
            })
            .await?;
        Ok(LoadedImage { id, names })
    }

    async fn layer(&self, blob: Blob, diff_id: Digest, chain: &[Digest]) -> Result<StoredLayer, ImageError> {
        let Some(chain_id) = chain.last() else { return Err(ImageError::Cancelled) };
        let _layer_lock = self.installer.store.inner.layer_locks.acquire(chain_id).await;
        if let Some(stored) = self.installer.find(chain_id).await? {
            return Ok(stored);
        }
        let staged = self.installer.unpack(blob, diff_id, Arc::new(|_| ())).await?;
        self.installer.commit_layer(staged, chain).await
    }
}

/// Removes the archive's outer compression, if any.
fn decompress(file: TempPath, paths: &files::Paths) -> Result<TempPath, ImageError> {
    let length = std::fs::metadata(file.path()).map_err(|e| ImageError::storage("read", file.path(), e))?.len();
    let blob = Blob::whole(file, length);
    let mut head = Vec::new();
    install::open(&blob)?
        .take(6)
        .read_to_end(&mut head)
        .map_err(|e| ImageError::storage("read", blob.file.path(), e))?;
    if Compression::detect(&head) == Compression::Plain {
        return Arc::into_inner(blob.file).ok_or(ImageError::Cancelled);
    }
    let temp = TempPath::new(paths.temp_path("archive"));
    let mut stream = unpack::decoder(install::open(&blob)?).map_err(|e| ImageError::Archive(e.to_string()))?;
    let mut out = files::create_private(temp.path()).map_err(|e| ImageError::storage("create", temp.path(), e))?;
    let mut buffer = vec![0; limits::WRITE_BUFFER_BYTES];
    let mut total: u64 = 0;
    loop {
        let count =
            stream.read(&mut buffer).map_err(|e| ImageError::Archive(format!("it cannot be decompressed: {e}")))?;
        if count == 0 {
            return Ok(temp);
        }
        total += count as u64;
        if total > limits::LAYER_BYTES_MAX {
            return Err(ImageError::TooLarge { what: "archive", limit: format!("{} bytes", limits::LAYER_BYTES_MAX) });
        }
        io::Write::write_all(&mut out, &buffer[..count]).map_err(|e| ImageError::storage("write", temp.path(), e))?;
    }
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DockerEntry {
    config: String,
    #[serde(default)]
    repo_tags: Option<Vec<String>>,
    #[serde(default)]
    layers: Option<Vec<String>>,
}

/// Returns the images in an archive.
fn read_images(file: TempPath) -> Result<Vec<ArchiveImage>, ImageError> {
    let archive = Archive::scan(file)?;
    if archive.members.contains_key("manifest.json") {
        return docker_images(&archive);
    }
    if archive.members.contains_key("index.json") {
        return oci_images(&archive);
    }
    Err(ImageError::Archive("it contains neither manifest.json (docker save) nor index.json (OCI layout)".into()))
}

fn docker_images(archive: &Archive) -> Result<Vec<ArchiveImage>, ImageError> {
    let bytes = archive.read("manifest.json", limits::MANIFEST_BYTES_MAX)?;
    let entries: Vec<DockerEntry> =
        serde_json::from_slice(&bytes).map_err(|error| ImageError::Archive(format!("manifest.json: {error}")))?;
    let image = |entry: DockerEntry| {
        let layers = entry.layers.unwrap_or_default();
        let names = entry.repo_tags.unwrap_or_default();
        Ok(ArchiveImage {
            config: archive.read(&entry.config, limits::CONFIG_BYTES_MAX)?,
            layers: layers.iter().map(|path| archive.blob(path)).collect::<Result<_, _>>()?,
            manifest: None,
            names: names.iter().map(|name| parse_tagged_name(name)).collect::<Result<_, ImageError>>()?,
        })
    };
    entries.into_iter().map(image).collect()
}

fn oci_images(archive: &Archive) -> Result<Vec<ArchiveImage>, ImageError> {
    let bytes = archive.read("index.json", limits::MANIFEST_BYTES_MAX)?;
    let Document::Index(entries) = Document::parse(&bytes, "")? else {
        return Err(ImageError::Archive("index.json is not an index".into()));
    };
    let mut found: Vec<ArchiveImage> = Vec::new();
    let images: Vec<&IndexEntry> = entries.iter().filter(|entry| entry.is_image()).collect();
    // Unnamed entries are treated as platform variants of one image.
    let (named, nameless): (Vec<_>, Vec<_>) =
        images.into_iter().partition(|entry| !names_from_annotations(&entry.annotations).is_empty());
    let mut chosen: Vec<&IndexEntry> = named;
    if chosen.is_empty() {
        let nameless: Vec<IndexEntry> = nameless.into_iter().cloned().collect();
        let pick = manifest::choose(&nameless, &Platform::host())?.descriptor.digest.clone();
        chosen.extend(entries.iter().find(|entry| entry.descriptor.digest == pick));
    }
    for entry in chosen {
        let image = oci_image(archive, entry)?;
        match found.iter_mut().find(|known| known.config == image.config) {
            Some(known) => known.names.extend(image.names),
            None => found.push(image),
        }
    }
    Ok(found)
}

fn oci_image(archive: &Archive, entry: &IndexEntry) -> Result<ArchiveImage, ImageError> {
    let mut descriptor = entry.descriptor.clone();
    let mut bytes = archive.read_verified(&descriptor, "manifest", limits::MANIFEST_BYTES_MAX)?;
    let mut document = Document::parse(&bytes, &descriptor.media_type)?;
    if let Document::Index(entries) = &document {
        descriptor = manifest::choose(entries, &Platform::host())?.descriptor.clone();
        bytes = archive.read_verified(&descriptor, "manifest", limits::MANIFEST_BYTES_MAX)?;
        document = Document::parse(&bytes, &descriptor.media_type)?;
    }
    let Document::Manifest(manifest) = document else {
        return Err(ImageError::Archive("its image indexes are nested too deeply".into()));
    };
    let layers = manifest.layers.iter().map(|layer| archive.blob(&blob_path(&layer.digest)));
    Ok(ArchiveImage {
        config: archive.read_verified(&manifest.config, "image configuration", limits::CONFIG_BYTES_MAX)?,
        // Layer blobs are not hashed here. Their unpacked content is verified against the configuration.
        layers: layers.collect::<Result<_, _>>()?,
        manifest: Some((descriptor, bytes)),
        names: names_from_annotations(&entry.annotations),
    })
}

/// Parses an image name from an archive. Digest references are rejected because an archive cannot prove what a registry
/// holds.
fn parse_tagged_name(name: &str) -> Result<Reference, ImageError> {
    let reference = Reference::parse(name)?;
    if reference.digest().is_some() {
        return Err(ImageError::Archive(format!("image name {name:?} has a digest instead of a tag")));
    }
    Ok(reference)
}

/// Returns the image name from containerd's annotation, or else from the OCI annotation if that is more than a bare
/// tag.
fn names_from_annotations(annotations: &BTreeMap<String, String>) -> Vec<Reference> {
    let full_name = annotations.get("io.containerd.image.name").and_then(|name| parse_tagged_name(name).ok());
    let oci_name = || {
        let name = annotations.get("org.opencontainers.image.ref.name").filter(|name| name.contains([':', '/']));
        name.and_then(|name| parse_tagged_name(name).ok())
    };
    full_name.or_else(oci_name).into_iter().collect()
}

fn blob_path(digest: &Digest) -> String {
    format!("blobs/{}", digest.as_str().replacen(':', "/", 1))
}

impl Archive {
    fn scan(file: TempPath) -> Result<Self, ImageError> {
        let file = Arc::new(file);
        let length = std::fs::metadata(file.path()).map_err(|e| ImageError::storage("read", file.path(), e))?.len();
        let blob = Blob { file: Arc::clone(&file), offset: 0, length };
        let mut reader =
            TarReader::new(io::BufReader::with_capacity(limits::WRITE_BUFFER_BYTES, install::open(&blob)?));
        let mut members = HashMap::new();
        let broken = |error: TarError| {
            let source = std::error::Error::source(&error).map_or_else(String::new, |source| format!(": {source}"));
            ImageError::Archive(format!("{error}{source}"))
        };
        while let Some(entry) = reader.next().map_err(broken)? {
            let Ok(path) = std::str::from_utf8(&entry.path) else { continue };
            let member = match entry.kind {
                EntryKind::File => Member::File { offset: reader.position(), length: entry.size },
                EntryKind::Symlink | EntryKind::HardLink => {
                    let Ok(target) = std::str::from_utf8(&entry.link) else { continue };
                    let base = if entry.kind == EntryKind::Symlink { path } else { "" };
                    Member::Link(normalize_path(base, target))
                }
                _ => continue,
            };
            members.insert(normalize_path("", path), member);
            if members.len() > limits::ARCHIVE_ENTRIES_MAX {
                return Err(ImageError::TooLarge {
                    what: "archive",
                    limit: format!("{} entries", limits::ARCHIVE_ENTRIES_MAX),
                });
            }
        }
        Ok(Self { file, members })
    }

    fn blob(&self, path: &str) -> Result<Blob, ImageError> {
        let mut path = normalize_path("", path);
        for _ in 0..LINKS_MAX {
            match self.members.get(&path) {
                Some(&Member::File { offset, length }) => {
                    return Ok(Blob { file: Arc::clone(&self.file), offset, length });
                }
                Some(Member::Link(target)) => path.clone_from(target),
                None => break,
            }
        }
        Err(ImageError::Archive(format!("its member {path:?} is missing")))
    }

    fn read(&self, path: &str, limit: u64) -> Result<Vec<u8>, ImageError> {
        let blob = self.blob(path)?;
        if blob.length > limit {
            return Err(ImageError::TooLarge { what: "archive member", limit: format!("{limit} bytes") });
        }
        let mut bytes = Vec::new();
        install::open(&blob)?.read_to_end(&mut bytes).map_err(|e| ImageError::storage("read", self.file.path(), e))?;
        Ok(bytes)
    }

    fn read_verified(&self, descriptor: &Descriptor, what: &'static str, limit: u64) -> Result<Vec<u8>, ImageError> {
        let bytes = self.read(&blob_path(&descriptor.digest), limit)?;
        if descriptor.digest.verifies(&bytes) {
            return Ok(bytes);
        }
        let (expected, actual) = (descriptor.digest.to_string(), Digest::sha256(&bytes).to_string());
        Err(ImageError::DigestMismatch { what, expected, actual })
    }
}

/// Normalizes a member path. If `path` is a symlink target, `base` is the symlink's own path.
fn normalize_path(base: &str, path: &str) -> String {
    let directory = base.rsplit_once('/').map_or("", |(directory, _)| directory);
    let mut parts: Vec<&str> = Vec::new();
    let start = if path.starts_with('/') { "" } else { directory };
    for part in start.split('/').chain(path.split('/')) {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    parts.join("/")
}

/// Maximum links followed when resolving a member.
const LINKS_MAX: usize = 8;
