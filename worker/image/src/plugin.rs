//! The content of managed plugins: creates it from an upload, and transfers it to and from registries.
//!
//! In a registry, a plugin is an image manifest whose configuration has a media type of its own. Plugins are not part of
//! the image store: each is a directory that the caller owns, and the caller interprets its configuration.
//!
//! ```text
//! manifest.json, config.json  as in the registry
//! <hex>                       each layer's archive, for a push
//! rootfs/                     the layers, extracted in order
//! ```

use std::{
    fs::{self, DirBuilder, File},
    io::{self, BufWriter, Read, Write},
    os::unix::fs::{DirBuilderExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use futures_util::{StreamExt as _, TryStreamExt as _};
use serde_json::json;
use shoal_syntax::human::byte_size;
use tokio::{io::AsyncRead, sync::mpsc};
use tokio_util::sync::CancellationToken;

use super::{
    archive::{
        self, ArchiveError, Entry, EntryKind, ExtractOptions, Extractor, Root, TarReader, TarWriter, layer::WHITEOUT,
    },
    config::RegistryAuth,
    digest::{Algorithm, Digest, Hasher},
    error::ImageError,
    export::DOCKER_LAYER,
    files::{self, TempPath},
    gzip,
    install::Installer,
    limits,
    manifest::{self, DOCKER_MANIFEST, Document, Manifest, OCI_MANIFEST},
    platform::Platform,
    progress::{Counter, Progress, ProgressSender, Status},
    record::Descriptor,
    reference::Reference,
    registry::{BlobSource, DownloadEvent, ManifestContent, Session},
    store::ImageStore,
};

/// The name of the configuration in a plugin's directory and in an upload.
pub const PLUGIN_CONFIG: &str = "config.json";
/// The name of the root file system in a plugin's directory and in an upload.
pub const PLUGIN_ROOTFS: &str = "rootfs";

/// A plugin in a registry. Its configuration has been fetched and verified, and its layers have not.
#[derive(Debug)]
pub struct RemotePlugin {
    pub config: Bytes,
    store: ImageStore,
    session: Session,
    manifest: ManifestContent,
    layers: Vec<Descriptor>,
}

/// A plugin's complete directory, which is removed on drop unless it is committed.
#[derive(Debug)]
pub struct StagedPlugin(TempPath);

/// An upload whose root file system has been extracted. It still needs its final configuration.
#[derive(Debug)]
pub struct UploadedPlugin {
    pub config: Vec<u8>,
    pub layer: Descriptor,
    directory: TempPath,
}

impl ImageStore {
    /// Fetches a plugin's manifest and configuration. Returns `None` if the reference names an image or another artifact.
    pub async fn resolve_plugin(
        &self,
        reference: &Reference,
        auth: Option<RegistryAuth>,
    ) -> Result<Option<RemotePlugin>, ImageError> {
        let session = self.session(reference, auth).await.for_plugin("pull");
        let mut content = session.manifest(reference).await?;
        if let Document::Index(entries) = Document::parse(&content.bytes, &content.media_type)? {
            let digest = manifest::choose(&entries, &Platform::host())?.descriptor.digest.clone();
            content = session.manifest(&reference.at_digest(digest)).await?;
        }
        match Document::parse(&content.bytes, &content.media_type)? {
            Document::Manifest(Manifest { config, layers }) if config.media_type == CONFIG_TYPE => {
                let config = session
                    .small_blob("plugin configuration", &config.digest, config.size)
                    .await?;
                Ok(Some(RemotePlugin {
                    config,
                    store: self.clone(),
                    session,
                    manifest: content,
                    layers,
                }))
            }
            _ => Ok(None),
        }
    }

    /// Extracts a tar of `config.json` and `rootfs`, which may be compressed, into the new directory `path`.
    pub async fn receive_plugin(
        &self,
        upload: impl AsyncRead + Unpin + Send + 'static,
        path: PathBuf,
    ) -> Result<UploadedPlugin, ImageError> {
        self.run_job(move |installer| async move {
            let upload = installer.receive(upload).await?;
            let cancel = installer.cancel.clone();
            let work = installer.blocking(move |_| {
                let directory = create_directory(path)?;
                let (config, layer) = split_upload(upload.file.path(), directory.path(), &cancel)?;
                extract_layer(directory.path(), &layer, &cancel)?;
                Ok(UploadedPlugin {
                    config,
                    layer,
                    directory,
                })
            });
            work.await
        })
        .await
    }

    /// Pushes the plugin in `directory`, with the manifest that it was created or pulled with.
    pub async fn push_plugin(
        &self,
        reference: &Reference,
        auth: Option<RegistryAuth>,
        directory: &Path,
        out: mpsc::Sender<Progress>,
    ) -> Result<(), ImageError> {
        let session = self
            .session(reference, auth)
            .await
            .for_push(None)
            .for_plugin("pull,push");
        let progress = ProgressSender::default();
        let push = push_directory(&session, reference, directory, &progress);
        progress.forward(Some(out), push).await.map_err(|error| match error {
            ImageError::AccessDenied { name, detail } => ImageError::PushDenied { name, detail },
            error => error,
        })
    }
}

impl RemotePlugin {
    /// Downloads and extracts the layers into the new directory `path`. Dropping the future cancels that.
    pub async fn download(self, path: PathBuf, out: mpsc::Sender<Progress>) -> Result<StagedPlugin, ImageError> {
        let store = self.store.clone();
        let progress = ProgressSender::default();
        let reporter = progress.clone();
        progress
            .forward(
                Some(out),
                store.run_job(move |installer| self.fetch(installer, path, reporter)),
            )
            .await
    }

    async fn fetch(
        self,
        installer: Installer,
        path: PathBuf,
        progress: ProgressSender,
    ) -> Result<StagedPlugin, ImageError> {
        // Each blocking step owns the directory, so that a cancellation removes it only after the step has ended.
        let mut directory = installer.blocking(move |_| create_directory(path)).await?;
        for layer in &self.layers {
            let id = layer.digest.short();
            let total = layer.size;
            progress.layer(id, Status::PullingFsLayer);
            let path = directory.path().join(layer.digest.hex());
            let file = File::options()
                .read(true)
                .write(true)
                .create(true)
                .truncate(true)
                .open(&path);
            let file = file.map_err(|error| ImageError::storage("create", &path, error))?;
            let report = |event: DownloadEvent| {
                let status = match event {
                    DownloadEvent::Bytes(current) => Status::Downloading(Counter { current, total }),
                    DownloadEvent::Retrying(seconds) => Status::Retrying { seconds },
                    DownloadEvent::Verifying => Status::VerifyingChecksum,
                };
                progress.layer(id, status);
            };
            self.session.fetch(layer, file.into(), &path, &report).await?;
            progress.layer(id, Status::DownloadComplete);
            let layer = layer.clone();
            let cancel = installer.cancel.clone();
            let extracted =
                installer.blocking(move |_| extract_layer(directory.path(), &layer, &cancel).map(|()| directory));
            directory = extracted.await?;
            progress.layer(id, Status::PullComplete);
        }
        progress.overall(Status::Digest(self.manifest.digest.clone()));
        let manifest = self.manifest.bytes;
        let config = self.config;
        installer
            .blocking(move |_| write_documents(directory, &manifest, &config))
            .await
    }
}

impl UploadedPlugin {
    /// Adds the configuration and a manifest like the one that dockerd writes. Blocks.
    pub fn finish(self, config: &[u8]) -> Result<StagedPlugin, ImageError> {
        let descriptor = Descriptor {
            media_type: CONFIG_TYPE.into(),
            digest: Digest::sha256(config),
            size: config.len() as u64,
        };
        let manifest =
            json!({"schemaVersion": 2, "mediaType": DOCKER_MANIFEST, "config": descriptor, "layers": [self.layer]});
        write_documents(self.directory, manifest.to_string().as_bytes(), config)
    }
}

impl StagedPlugin {
    /// Syncs the content and renames the directory to `target`. Blocks.
    pub fn commit(self, target: &Path) -> Result<(), ImageError> {
        files::sync_filesystem(self.0.path())?;
        self.0.persist_unsynced(target)?;
        files::sync_parent_directory(target)
    }
}

/// Creates a plugin's directory with an empty root file system.
fn create_directory(path: PathBuf) -> Result<TempPath, ImageError> {
    DirBuilder::new()
        .mode(0o700)
        .create(&path)
        .map_err(|error| ImageError::storage("create", &path, error))?;
    let rootfs = path.join(PLUGIN_ROOTFS);
    let directory = TempPath::new(path);
    let failed = |error| ImageError::storage("create", &rootfs, error);
    fs::create_dir(&rootfs).map_err(failed)?;
    fs::set_permissions(&rootfs, fs::Permissions::from_mode(0o755)).map_err(failed)?;
    Ok(directory)
}

fn write_documents(directory: TempPath, manifest: &[u8], config: &[u8]) -> Result<StagedPlugin, ImageError> {
    for (name, bytes) in [(MANIFEST, manifest), (PLUGIN_CONFIG, config)] {
        let path = directory.path().join(name);
        fs::write(&path, bytes).map_err(|error| ImageError::storage("write", path, error))?;
    }
    Ok(StagedPlugin(directory))
}

/// Passes each entry of an archive file to `visit`, with its path normalized.
fn read_entries(
    path: &Path,
    cancel: &CancellationToken,
    mut visit: impl FnMut(Entry, &mut dyn Read) -> Result<(), ImageError>,
) -> Result<(), ImageError> {
    let stream = File::open(path)
        .and_then(archive::decoder)
        .map_err(|error| ImageError::storage("read", path, error))?;
    let mut reader = TarReader::new(stream);
    let mut bytes = 0_u64;
    while let Some(mut entry) = reader.next_entry().map_err(ArchiveError::from)? {
        bytes = bytes.saturating_add(entry.size);
        if bytes > limits::LAYER_BYTES_MAX {
            let limit = format!("{} unpacked", byte_size(limits::LAYER_BYTES_MAX));
            return Err(ImageError::TooLarge { what: "plugin", limit });
        }
        if cancel.is_cancelled() {
            return Err(ImageError::Cancelled);
        }
        entry.path = archive::clean_path(&entry.path).map_err(ArchiveError::from)?;
        visit(entry, &mut reader)?;
    }
    Ok(())
}

/// Returns an upload's configuration, and writes the content of its `rootfs` to `directory` as a compressed layer.
fn split_upload(
    upload: &Path,
    directory: &Path,
    cancel: &CancellationToken,
) -> Result<(Vec<u8>, Descriptor), ImageError> {
    let path = directory.join("layer");
    let failed = |error| ImageError::storage("write", &path, error);
    let file = BufWriter::new(files::create_private(&path).map_err(failed)?);
    let hashing = HashingWriter {
        file,
        hasher: Hasher::new(Algorithm::Sha256),
        size: 0,
    };
    let mut writer = TarWriter::new(GzEncoder::new(hashing, Compression::new(3)));
    let mut config = None;
    let mut has_rootfs = false;
    read_entries(upload, cancel, |mut entry, data| {
        if entry.path == PLUGIN_CONFIG.as_bytes() {
            config = Some(read_config(&entry, data)?);
        } else if let Some(inner) = path_in_rootfs(&entry.path) {
            if entry.kind == EntryKind::HardLink {
                let target = archive::clean_path(&entry.link).map_err(ArchiveError::from)?;
                entry.link = path_in_rootfs(&target)
                    .ok_or_else(|| invalid_entry(&entry, "it is a hard link to a file outside rootfs"))?;
            }
            entry.path = inner;
            has_rootfs = true;
            writer.append(&entry, data)?;
        }
        Ok(())
    })?;
    let missing = |what| {
        ImageError::Archive(format!(
            "{what}: a plugin's directory needs config.json and files in rootfs"
        ))
    };
    let config = config.ok_or_else(|| missing("config not found"))?;
    if !has_rootfs {
        return Err(missing("no rootfs found"));
    }
    let encoder = writer.finish()?;
    let mut hashing = encoder.finish().map_err(failed)?;
    hashing.flush().map_err(failed)?;
    let layer = Descriptor {
        media_type: DOCKER_LAYER.into(),
        digest: hashing.hasher.finish(),
        size: hashing.size,
    };
    fs::rename(&path, directory.join(layer.digest.hex())).map_err(failed)?;
    Ok((config, layer))
}

/// Turns an upload's path `rootfs/PATH` into `PATH`. Returns `None` for any other path.
fn path_in_rootfs(path: &[u8]) -> Option<Vec<u8>> {
    let rest = path.strip_prefix(PLUGIN_ROOTFS.as_bytes())?;
    rest.strip_prefix(b"/").map(<[u8]>::to_vec)
}

fn read_config(entry: &Entry, data: &mut dyn Read) -> Result<Vec<u8>, ImageError> {
    if entry.kind != EntryKind::File || entry.size > limits::PLUGIN_CONFIG_BYTES_MAX {
        let limit = limits::PLUGIN_CONFIG_BYTES_MAX;
        return Err(ImageError::Archive(format!(
            "config.json must be a regular file of at most {}",
            byte_size(limit)
        )));
    }
    let mut bytes = Vec::new();
    data.read_to_end(&mut bytes)
        .map_err(|error| ArchiveError::Tar(error.into()))?;
    Ok(bytes)
}

/// Extracts a layer's archive, which is in the plugin's `directory`, into the plugin's root file system.
fn extract_layer(directory: &Path, layer: &Descriptor, cancel: &CancellationToken) -> Result<(), ImageError> {
    let rootfs = directory.join(PLUGIN_ROOTFS);
    let root = Root::open(&rootfs).map_err(|error| ImageError::storage("open", &rootfs, error))?;
    let mut extractor = Extractor::new(&root, Path::new("/"), ExtractOptions::default());
    read_entries(&directory.join(layer.digest.hex()), cancel, |entry, data| {
        let name = entry.path.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
        if name.starts_with(WHITEOUT) {
            return Err(invalid_entry(
                &entry,
                "a plugin's layers cannot delete files: flatten them into one",
            ));
        }
        Ok(extractor.add(&entry, data)?)
    })?;
    Ok(extractor.finish()?)
}

fn invalid_entry(entry: &Entry, reason: &str) -> ImageError {
    ImageError::Layer {
        entry: entry.display_path(),
        reason: reason.to_owned(),
    }
}

/// Pushes a plugin's layers, then its configuration, and then its manifest.
async fn push_directory(
    session: &Session,
    reference: &Reference,
    directory: &Path,
    progress: &ProgressSender,
) -> Result<(), ImageError> {
    let path = directory.join(MANIFEST);
    let bytes = tokio::fs::read(&path)
        .await
        .map_err(|error| ImageError::storage("read", &path, error))?;
    let Document::Manifest(Manifest { config, layers }) = Document::parse(&bytes, "")? else {
        return Err(ImageError::malformed(
            "manifest",
            format!("{} is an index", path.display()),
        ));
    };
    progress.overall(Status::PushingTo(reference.name()));
    for layer in &layers {
        push_blob(session, directory.join(layer.digest.hex()), layer, progress).await?;
    }
    push_blob(session, directory.join(PLUGIN_CONFIG), &config, progress).await?;
    // Only the OCI format may omit `mediaType`, so a manifest without it is an OCI manifest.
    let document: serde_json::Value = serde_json::from_slice(&bytes).unwrap_or_default();
    let media_type = document["mediaType"].as_str().unwrap_or(OCI_MANIFEST);
    let tag = reference.tag().ok_or(ImageError::PushDigest)?.to_owned();
    let digest = Digest::sha256(&bytes);
    let size = bytes.len() as u64;
    session.put_manifest(&tag, media_type, bytes.into()).await?;
    progress.overall(Status::PushedTag { tag, digest, size });
    Ok(())
}

async fn push_blob(
    session: &Session,
    path: PathBuf,
    blob: &Descriptor,
    progress: &ProgressSender,
) -> Result<(), ImageError> {
    let id = blob.digest.short();
    let total = blob.size;
    progress.layer(id, Status::Preparing);
    if session.has_blob(&blob.digest).await? {
        progress.layer(id, Status::LayerAlreadyExists);
        return Ok(());
    }
    // Each attempt of the upload opens the file again, so the closure owns its inputs.
    let file = path.clone();
    let reporter = progress.clone();
    let name = id.to_owned();
    let open = move || {
        let reporter = reporter.clone();
        let name = name.clone();
        let compress = false;
        let counted = gzip::blocks(file.clone(), total, compress).map_ok(move |(bytes, current)| {
            reporter.layer(&name, Status::Pushing(Counter { current, total }));
            bytes
        });
        counted.boxed()
    };
    let source = BlobSource {
        path,
        digest: Some(blob.digest.clone()),
        open: Arc::new(open),
    };
    session
        .upload(&source, &|seconds| progress.layer(id, Status::Retrying { seconds }))
        .await?;
    progress.layer(id, Status::Pushed);
    Ok(())
}

/// Writes a file, and computes its digest and size.
struct HashingWriter {
    file: BufWriter<File>,
    hasher: Hasher,
    size: u64,
}

impl Write for HashingWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write_all(bytes)?;
        self.hasher.update(bytes);
        self.size += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

const MANIFEST: &str = "manifest.json";
const CONFIG_TYPE: &str = "application/vnd.docker.plugin.v1+json";

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    /// Splits and extracts an upload of `(path, content)` entries. A content of `=PATH` makes a hard link.
    fn receive(scratch: &Path, entries: &[(&str, &str)]) -> Result<(Vec<u8>, Descriptor), ImageError> {
        let mut writer = TarWriter::new(File::create(scratch.join("upload")).unwrap());
        for (path, content) in entries {
            let entry = match content.strip_prefix('=') {
                Some(link) => Entry {
                    link: link.into(),
                    ..Entry::new(EntryKind::HardLink, *path)
                },
                None => Entry {
                    size: content.len() as u64,
                    ..Entry::new(EntryKind::File, *path)
                },
            };
            writer.append(&entry, content.as_bytes()).unwrap();
        }
        writer.finish().unwrap();
        let directory = create_directory(scratch.join("staged"))?;
        let cancel = CancellationToken::new();
        let (config, layer) = split_upload(&scratch.join("upload"), directory.path(), &cancel)?;
        extract_layer(directory.path(), &layer, &cancel)?;
        directory
            .persist_unsynced(&scratch.join("plugin"))
            .map(|()| (config, layer))
    }

    #[test]
    fn only_the_rootfs_of_an_upload_becomes_the_layer() {
        let scratch = tempfile::tempdir().unwrap();
        let entries = [
            ("./config.json", "{}"),
            ("rootfs/bin/a", "text"),
            ("rootfs/b", "=rootfs/bin/a"),
            ("rootfs.old/c", "c"),
        ];
        let (config, layer) = receive(scratch.path(), &entries).unwrap();
        let plugin = scratch.path().join("plugin");
        assert_eq!(config, b"{}");
        assert_eq!(fs::read_dir(plugin.join("rootfs")).unwrap().count(), 2);
        assert_eq!(fs::metadata(plugin.join("rootfs/b")).unwrap().nlink(), 2);
        let archive = fs::read(plugin.join(layer.digest.hex())).unwrap();
        assert!(layer.digest.verifies(&archive) && layer.size == archive.len() as u64);
    }

    #[test]
    fn a_bad_upload_is_refused_and_leaves_nothing() {
        for (entries, reason) in [
            (&[("rootfs/a", "")][..], "config not found"),
            (&[("config.json", "{}")], "no rootfs found"),
            (&[("config.json", "{}"), ("rootfs/a", "=config.json")], "outside rootfs"),
            (&[("config.json", "{}"), ("rootfs/.wh.a", "")], "cannot delete files"),
        ] {
            let scratch = tempfile::tempdir().unwrap();
            let error = receive(scratch.path(), entries).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
            assert!(!scratch.path().join("staged").exists());
        }
    }
}
