//! Streams images as one tar that is both a `docker save` archive and an OCI layout.
//!
//! The archives of the layers are copied from the content store as they are, so a save needs no free space. The lists of
//! images come last, so a truncated archive cannot be loaded.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::{self, BufReader, Write},
};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream::BoxStream};
use serde_json::{Value, json};
use shoal_spawn::spawn_blocking;
use tokio::sync::mpsc;

use super::{
    archive::{ArchiveError, Entry, EntryKind, TarWriter},
    digest::ImageId,
    error::ImageError,
    export::{Export, ExportLayer},
    files::Paths,
    layout::{DockerEntry, NAME_ANNOTATION, TAG_ANNOTATION, blob_path},
    limits,
    manifest::OCI_INDEX,
    platform::Platform,
    reference::Reference,
    store::ImageStore,
};

/// An image to save, and the tags that the archive gives it.
struct Selected {
    export: Export,
    tags: BTreeSet<Reference>,
}

impl ImageStore {
    /// Returns an archive of the images with these names or IDs. A repository without a tag stands for all its tags.
    /// Removing an image does not disturb its save. An error in the stream is the last item.
    ///
    /// # Errors
    /// Fails if an image does not exist, is not for `platform`, or cannot be saved with its ID.
    pub async fn save(
        &self,
        names: &[String],
        platform: Option<&Platform>,
    ) -> Result<BoxStream<'static, Result<Bytes, ImageError>>, ImageError> {
        let images = self.select_images(names, platform).await?;
        let (chunks, mut receiver) = mpsc::channel(limits::SAVE_CHUNKS_MAX);
        let store = self.clone();
        spawn_blocking(move || {
            let out = ChunkWriter {
                chunk: Vec::new(),
                chunks: &chunks,
            };
            match write_archive(&store.inner.paths, &images, out) {
                Ok(()) => {
                    for image in &images {
                        store.inner.emit("save", &image.export.id);
                    }
                }
                // Sending the error fails only if the client is gone.
                Err(error) => drop(chunks.blocking_send(Err(error.into()))),
            }
        });
        Ok(futures_util::stream::poll_fn(move |context| receiver.poll_recv(context)).boxed())
    }

    /// Returns each image that `names` refer to once, with all the tags by which they refer to it.
    async fn select_images(&self, names: &[String], platform: Option<&Platform>) -> Result<Vec<Selected>, ImageError> {
        let mut images: Vec<Selected> = Vec::new();
        for text in names {
            for (tag, id) in self.select(text)? {
                if let Some(known) = images.iter_mut().find(|known| known.export.id == id) {
                    if let Some(tag) = tag {
                        known.tags.insert(tag);
                    }
                    continue;
                }
                self.check_platform(text, &id, platform)?;
                let export = self.export(&id, None).await?;
                // If the original layer archives cannot be reproduced, the export is a copy with another ID.
                if let Some(reason) = export.copy_reason {
                    let name = match tag {
                        Some(tag) => tag.familiar(),
                        None => text.clone(),
                    };
                    return Err(ImageError::NotReproducible {
                        name,
                        reason,
                        copy: export.id.0.short().to_owned(),
                    });
                }
                let tags = match tag {
                    Some(tag) => BTreeSet::from([tag]),
                    None => BTreeSet::new(),
                };
                images.push(Selected { export, tags });
            }
        }
        Ok(images)
    }

    /// Returns the images that one argument refers to, each with its tag. An ID or a digest reference gives no tag.
    fn select(&self, text: &str) -> Result<Vec<(Option<Reference>, ImageId)>, ImageError> {
        let snapshot = self.snapshot();
        let tags = if Reference::is_repository(text) {
            snapshot.tags_of(&Reference::parse(text)?)
        } else {
            Vec::new()
        };
        if !tags.is_empty() {
            return Ok(tags.into_iter().map(|(tag, id)| (Some(tag), id)).collect());
        }
        let (id, name) = snapshot.resolve(text)?;
        Ok(vec![(name.filter(|name| name.digest().is_none()), id)])
    }
}

/// Writes the blobs, the images' manifests, and the lists of images in both formats: `index.json` for the OCI layout,
/// and `manifest.json` and `repositories` for Docker.
fn write_archive(paths: &Paths, images: &[Selected], out: ChunkWriter<'_>) -> Result<(), ArchiveError> {
    let mut blobs = BTreeMap::new();
    let mut manifests = BTreeMap::new();
    let mut oci_index = Vec::new();
    let mut docker_entries = Vec::new();
    // Maps a repository and a tag to the digest of the image's top layer.
    let mut repositories: BTreeMap<String, BTreeMap<&str, &str>> = BTreeMap::new();
    for Selected { export: image, tags } in images {
        blobs.insert(&image.id.0, image.config_size);
        blobs.extend(image.layers.iter().map(|layer| (&layer.blob.digest, layer.blob.size)));
        let stored_layers: Vec<_> = image.layers.iter().map(ExportLayer::as_stored).collect();
        let prefers_docker_media_types = false;
        let (manifest, bytes) = image.manifest(&stored_layers, prefers_docker_media_types);
        if tags.is_empty() {
            oci_index.push(json!(manifest));
        }
        for name in tags {
            let mut entry = json!(manifest);
            let tag = name.tag().unwrap_or_default();
            entry["annotations"] = json!({NAME_ANNOTATION: name.to_string(), TAG_ANNOTATION: tag});
            oci_index.push(entry);
            let top_layers = repositories.entry(name.familiar_name()).or_default();
            if let Some(top_layer) = image.layers.last() {
                top_layers.insert(tag, top_layer.blob.digest.hex());
            }
        }
        manifests.insert(blob_path(&manifest.digest), bytes);
        docker_entries.push(DockerEntry {
            config: blob_path(&image.id.0),
            repo_tags: (!tags.is_empty()).then(|| tags.iter().map(Reference::familiar).collect()),
            layers: Some(image.layers.iter().map(|layer| blob_path(&layer.blob.digest)).collect()),
        });
    }
    let mut tar = TarWriter::new(out);
    for directory in ["blobs", "blobs/sha256"] {
        tar.append(&Entry::new(EntryKind::Directory, directory), io::empty())?;
    }
    for (digest, size) in blobs {
        let path = paths.blob(digest);
        let file = File::open(&path).map_err(|source| ArchiveError::File {
            path: path.display().to_string(),
            source,
        })?;
        let entry = Entry {
            size,
            ..Entry::new(EntryKind::File, blob_path(digest))
        };
        tar.append(&entry, BufReader::with_capacity(limits::WRITE_BUFFER_BYTES, file))?;
    }
    for (path, bytes) in manifests {
        append_file(&mut tar, &path, &bytes)?;
    }
    let lists: [(&str, Value); 4] = [
        ("oci-layout", json!({"imageLayoutVersion": "1.0.0"})),
        ("repositories", json!(repositories)),
        (
            "index.json",
            json!({"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": oci_index}),
        ),
        ("manifest.json", json!(docker_entries)),
    ];
    for (path, list) in lists {
        append_file(&mut tar, path, list.to_string().as_bytes())?;
    }
    tar.finish().map(drop)
}

fn append_file(tar: &mut TarWriter<ChunkWriter<'_>>, path: &str, content: &[u8]) -> Result<(), ArchiveError> {
    let entry = Entry {
        size: content.len() as u64,
        ..Entry::new(EntryKind::File, path)
    };
    tar.append(&entry, content)
}

/// Sends what is written to it in chunks, and blocks while the client is slow.
struct ChunkWriter<'a> {
    chunk: Vec<u8>,
    chunks: &'a mpsc::Sender<Result<Bytes, ImageError>>,
}

impl Write for ChunkWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.chunk.len() + bytes.len() > limits::WRITE_BUFFER_BYTES {
            self.flush()?;
        }
        self.chunk.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.chunk.is_empty() {
            return Ok(());
        }
        let chunk = std::mem::replace(&mut self.chunk, Vec::with_capacity(limits::WRITE_BUFFER_BYTES));
        self.chunks
            .blocking_send(Ok(chunk.into()))
            .map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}
