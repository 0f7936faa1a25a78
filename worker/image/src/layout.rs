//! Finds the images in a `docker save` archive (manifest.json) or an OCI layout (index.json). All functions block.
//!
//! Paths in an archive never refer to host files; members are looked up by exact path.

use std::{
    collections::{BTreeMap, HashMap},
    io::{self, Read as _},
    sync::Arc,
};

use serde::{Deserialize, Serialize};
use shoal_syntax::human::byte_size;

use super::{
    archive::{EntryKind, TarError, TarReader},
    digest::Digest,
    error::ImageError,
    files::TempPath,
    install::{self, Blob},
    limits,
    manifest::{self, Document, IndexEntry},
    platform::Platform,
    record::{ConfigDocument, Descriptor},
    reference::Reference,
};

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
pub(super) struct ArchiveImage {
    pub(super) config: Vec<u8>,
    /// Bottom layer first. Each may be compressed.
    pub(super) layers: Vec<Blob>,
    pub(super) manifest: Option<(Descriptor, Vec<u8>)>,
    pub(super) names: Vec<Reference>,
}

/// An entry of manifest.json.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct DockerEntry {
    pub(super) config: String,
    #[serde(default)]
    pub(super) repo_tags: Option<Vec<String>>,
    #[serde(default)]
    pub(super) layers: Option<Vec<String>>,
}

/// Returns the images in an uncompressed archive. With a platform, returns only the images for it.
pub(super) fn read_images(file: &Blob, platform: Option<&Platform>) -> Result<Vec<ArchiveImage>, ImageError> {
    let archive = Archive::scan(file)?;
    let wanted = platform.cloned().unwrap_or_else(Platform::host);
    let mut images = if archive.members.contains_key("manifest.json") {
        let mut images = docker_images(&archive)?;
        add_manifests(&archive, &mut images, &wanted);
        images
    } else if archive.members.contains_key("index.json") {
        oci_images(&archive, &wanted)?
    } else {
        let reason = "it contains neither manifest.json (docker save) nor index.json (OCI layout)";
        return Err(ImageError::Archive(reason.into()));
    };
    if platform.is_some() {
        images.retain(|image| match ConfigDocument::parse(&image.config) {
            Ok(document) => wanted.rank(&document.platform).is_some(),
            // The image is kept, so that installing it reports the malformed configuration.
            Err(_) => true,
        });
        if images.is_empty() {
            return Err(ImageError::NoPlatform(wanted));
        }
    }
    Ok(images)
}

/// Gives the images of a `docker save` archive the manifests from its OCI layout. They only preserve the manifest digest,
/// so a missing or incomplete layout is no error.
fn add_manifests(archive: &Archive, images: &mut [ArchiveImage], platform: &Platform) {
    let index = archive
        .read("index.json", limits::MANIFEST_BYTES_MAX)
        .and_then(|bytes| Document::parse(&bytes, UNKNOWN_MEDIA_TYPE));
    let Ok(Document::Index(entries)) = index else { return };
    for entry in &entries {
        let Ok(found) = oci_image(archive, entry, platform) else {
            continue;
        };
        for image in images.iter_mut() {
            if image.manifest.is_none() && image.config == found.config {
                image.manifest.clone_from(&found.manifest);
            }
        }
    }
}

fn docker_images(archive: &Archive) -> Result<Vec<ArchiveImage>, ImageError> {
    let bytes = archive.read("manifest.json", limits::MANIFEST_BYTES_MAX)?;
    let entries: Vec<DockerEntry> =
        serde_json::from_slice(&bytes).map_err(|error| ImageError::Archive(format!("manifest.json: {error}")))?;
    entries.into_iter().map(|entry| docker_image(archive, entry)).collect()
}

/// Reads the image of one entry of manifest.json.
fn docker_image(archive: &Archive, entry: DockerEntry) -> Result<ArchiveImage, ImageError> {
    let config = archive.read(&entry.config, limits::CONFIG_BYTES_MAX)?;
    let mut layers = Vec::new();
    for path in entry.layers.unwrap_or_default() {
        layers.push(archive.blob(&path)?);
    }
    let mut names = Vec::new();
    for name in entry.repo_tags.unwrap_or_default() {
        names.push(parse_tagged_name(&name)?);
    }
    Ok(ArchiveImage {
        config,
        layers,
        manifest: None,
        names,
    })
}

/// Returns the images that index.json lists. Entries for the same image are merged into one with all their names.
fn oci_images(archive: &Archive, platform: &Platform) -> Result<Vec<ArchiveImage>, ImageError> {
    let bytes = archive.read("index.json", limits::MANIFEST_BYTES_MAX)?;
    let Document::Index(entries) = Document::parse(&bytes, UNKNOWN_MEDIA_TYPE)? else {
        return Err(ImageError::Archive("index.json is not an index".into()));
    };
    let mut found: Vec<ArchiveImage> = Vec::new();
    for entry in entries_to_load(&entries, platform)? {
        let image = oci_image(archive, entry, platform)?;
        match found.iter_mut().find(|known| known.config == image.config) {
            Some(known) => known.names.extend(image.names),
            None => found.push(image),
        }
    }
    Ok(found)
}

/// Returns the entries of index.json that have names. If none has one, they are treated as the platform variants of one
/// image, and the best match is returned.
fn entries_to_load<'a>(entries: &'a [IndexEntry], platform: &Platform) -> Result<Vec<&'a IndexEntry>, ImageError> {
    let images = entries.iter().filter(|entry| entry.is_image());
    let (nameless, named): (Vec<_>, Vec<_>) =
        images.partition(|entry| names_from_annotations(&entry.annotations).is_empty());
    if !named.is_empty() {
        return Ok(named);
    }
    let variants: Vec<IndexEntry> = nameless.into_iter().cloned().collect();
    let best_digest = manifest::choose(&variants, platform)?.descriptor.digest.clone();
    let best = entries.iter().find(|entry| entry.descriptor.digest == best_digest);
    Ok(best.into_iter().collect())
}

/// Reads the image of one entry of index.json. If the entry is itself an index, it selects the image for `platform`.
fn oci_image(archive: &Archive, entry: &IndexEntry, platform: &Platform) -> Result<ArchiveImage, ImageError> {
    let mut descriptor = entry.descriptor.clone();
    let mut bytes = archive.read_verified(&descriptor, "manifest", limits::MANIFEST_BYTES_MAX)?;
    let mut document = Document::parse(&bytes, &descriptor.media_type)?;
    if let Document::Index(entries) = &document {
        descriptor = manifest::choose(entries, platform)?.descriptor.clone();
        bytes = archive.read_verified(&descriptor, "manifest", limits::MANIFEST_BYTES_MAX)?;
        document = Document::parse(&bytes, &descriptor.media_type)?;
    }
    let Document::Manifest(manifest) = document else {
        return Err(ImageError::Archive("its image indexes are nested too deeply".into()));
    };
    let layers = manifest
        .layers
        .iter()
        .map(|layer| archive.blob(&blob_path(&layer.digest)));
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
        return Err(ImageError::Archive(format!(
            "image name {name:?} has a digest instead of a tag"
        )));
    }
    Ok(reference)
}

/// Returns the image name from containerd's annotation, or else from the OCI annotation if that is more than a bare
/// tag.
fn names_from_annotations(annotations: &BTreeMap<String, String>) -> Vec<Reference> {
    let full_name = annotations
        .get(NAME_ANNOTATION)
        .and_then(|name| parse_tagged_name(name).ok());
    let oci_name = || {
        let name = annotations.get(TAG_ANNOTATION).filter(|name| name.contains([':', '/']));
        name.and_then(|name| parse_tagged_name(name).ok())
    };
    full_name.or_else(oci_name).into_iter().collect()
}

pub(super) fn blob_path(digest: &Digest) -> String {
    format!("blobs/{}", digest.as_str().replacen(':', "/", 1))
}

impl Archive {
    fn scan(whole: &Blob) -> Result<Self, ImageError> {
        let file = Arc::clone(&whole.file);
        let mut reader = TarReader::new(io::BufReader::with_capacity(
            limits::WRITE_BUFFER_BYTES,
            install::open(whole)?,
        ));
        let mut members = HashMap::new();
        let broken = |error: TarError| {
            let source = std::error::Error::source(&error).map_or_else(String::new, |source| format!(": {source}"));
            ImageError::Archive(format!("{error}{source}"))
        };
        while let Some(entry) = reader.next_entry().map_err(broken)? {
            let Ok(path) = std::str::from_utf8(&entry.path) else {
                continue;
            };
            let member = match entry.kind {
                EntryKind::File => Member::File {
                    offset: reader.position(),
                    length: entry.size,
                },
                EntryKind::Symlink | EntryKind::HardLink => {
                    let Ok(target) = std::str::from_utf8(&entry.link) else {
                        continue;
                    };
                    // A symlink's target is relative to the symlink, and a hard link's to the root of the archive.
                    let base = if entry.kind == EntryKind::Symlink {
                        path
                    } else {
                        ARCHIVE_ROOT
                    };
                    Member::Link(normalize_path(base, target))
                }
                _ => continue,
            };
            members.insert(normalize_path(ARCHIVE_ROOT, path), member);
            if members.len() > limits::ARCHIVE_ENTRIES_MAX {
                return Err(ImageError::TooLarge {
                    what: "archive",
                    limit: format!("{} entries", limits::ARCHIVE_ENTRIES_MAX),
                });
            }
        }
        Ok(Self { file, members })
    }

    /// Returns the byte range of a member, following links.
    fn blob(&self, path: &str) -> Result<Blob, ImageError> {
        let mut path = normalize_path(ARCHIVE_ROOT, path);
        for _ in 0..LINKS_MAX {
            match self.members.get(&path) {
                Some(&Member::File { offset, length }) => {
                    return Ok(Blob {
                        file: Arc::clone(&self.file),
                        offset,
                        length,
                    });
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
            return Err(ImageError::TooLarge {
                what: "archive member",
                limit: byte_size(limit),
            });
        }
        let mut bytes = Vec::new();
        install::open(&blob)?
            .read_to_end(&mut bytes)
            .map_err(|error| ImageError::storage("read", self.file.path(), error))?;
        Ok(bytes)
    }

    fn read_verified(&self, descriptor: &Descriptor, what: &'static str, limit: u64) -> Result<Vec<u8>, ImageError> {
        let bytes = self.read(&blob_path(&descriptor.digest), limit)?;
        if descriptor.digest.verifies(&bytes) {
            return Ok(bytes);
        }
        let expected = descriptor.digest.to_string();
        let actual = Digest::sha256(&bytes).to_string();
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

pub(super) const NAME_ANNOTATION: &str = "io.containerd.image.name";
pub(super) const TAG_ANNOTATION: &str = "org.opencontainers.image.ref.name";
/// The `base` of [`normalize_path`] for a path that is relative to the root of the archive.
const ARCHIVE_ROOT: &str = "";
/// No descriptor refers to index.json, so only its content shows its type.
const UNKNOWN_MEDIA_TYPE: &str = "";
/// Maximum links followed when resolving a member.
const LINKS_MAX: usize = 8;
