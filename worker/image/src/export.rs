//! Gathers what push and save send: an image's configuration, an archive of each layer, and a manifest for them.
//!
//! Earlier releases kept no archives. A missing one is taken from another image or fetched from where the image was
//! pulled. Failing that, the unpacked layers are packed again. That gives other diff IDs, so the result is a copy of the
//! image with a new ID, and the caller must tell the user.

use std::{fs, sync::Arc};

use serde_json::json;

use super::{
    archive::{self, Compression},
    chain::LayerChain,
    commit::NewImage,
    config::RegistryAuth,
    content::LayerBlob,
    digest::{Digest, ImageId},
    error::{ErrorKind, ImageError},
    files,
    index::{Image, StoredImage},
    install::{Blob, Installer},
    layers,
    leases::Lease,
    limits,
    manifest::{DOCKER_MANIFEST, Document, Manifest, OCI_MANIFEST},
    platform::Platform,
    record::Descriptor,
    reference::Reference,
    store::{ImageStore, Inner},
};

/// An image whose content is all in the store. The content is leased, which protects it from garbage collection.
#[derive(Debug)]
pub(super) struct Export {
    pub(super) id: ImageId,
    pub(super) config_size: u64,
    /// Bottom layer first.
    pub(super) layers: Vec<ExportLayer>,
    /// The manifest that the image came with.
    manifest: Option<StoredManifest>,
    /// Why this is a copy of the requested image, if it is.
    pub(super) copy_reason: Option<String>,
    /// Holds the lease.
    _chain: LayerChain,
}

#[derive(Debug)]
pub(super) struct ExportLayer {
    pub(super) chain_id: Digest,
    pub(super) diff_id: Digest,
    pub(super) blob: LayerBlob,
    pub(super) compression: Compression,
}

#[derive(Debug)]
struct StoredManifest {
    descriptor: Descriptor,
    bytes: Vec<u8>,
    parsed: Manifest,
}

/// A layer as a manifest lists it.
#[derive(Debug, Clone)]
pub(super) struct SentLayer {
    pub(super) digest: Digest,
    pub(super) size: u64,
    pub(super) compression: Compression,
}

/// The result of an attempt to gather an image.
enum Gathered {
    Complete(Box<Export>),
    /// The layer at this position, counted from the bottom, is the first that has no archive.
    LacksArchive(usize),
}

/// A registry's name, and the credentials for it.
pub(super) type Credentials = (String, RegistryAuth);

impl ExportLayer {
    /// Describes the layer for a manifest, if its archive is sent unchanged.
    pub(super) fn as_stored(&self) -> SentLayer {
        SentLayer {
            digest: self.blob.digest.clone(),
            size: self.blob.size,
            compression: self.compression,
        }
    }
}

impl SentLayer {
    /// Returns the layer's entry in a Docker manifest if `is_docker`, and otherwise in an OCI manifest.
    fn descriptor(&self, is_docker: bool) -> Descriptor {
        let media_type = match self.compression {
            Compression::Gzip if is_docker => DOCKER_LAYER,
            Compression::Gzip => "application/vnd.oci.image.layer.v1.tar+gzip",
            Compression::Zstd => "application/vnd.oci.image.layer.v1.tar+zstd",
            _ => "application/vnd.oci.image.layer.v1.tar",
        };
        Descriptor {
            media_type: media_type.into(),
            digest: self.digest.clone(),
            size: self.size,
        }
    }
}

impl StoredManifest {
    /// Returns whether the manifest has a standard format, and lists exactly this configuration and these layers.
    fn describes(&self, id: &ImageId, layers: &[SentLayer]) -> bool {
        let has_standard_format = [OCI_MANIFEST, DOCKER_MANIFEST].contains(&self.descriptor.media_type.as_str());
        let listed = self.parsed.layers.iter().map(|layer| &layer.digest);
        has_standard_format && self.parsed.config.digest == id.0 && listed.eq(layers.iter().map(|layer| &layer.digest))
    }
}

impl Export {
    /// Returns the image's own manifest if that lists these layers, and otherwise a new one. `prefers_docker` selects
    /// Docker's media types, which every registry accepts, if they can describe the layers.
    pub(super) fn manifest(&self, layers: &[SentLayer], prefers_docker: bool) -> (Descriptor, Vec<u8>) {
        if let Some(original) = &self.manifest
            && original.describes(&self.id, layers)
        {
            return (original.descriptor.clone(), original.bytes.clone());
        }
        let is_docker = prefers_docker && layers.iter().all(|layer| layer.compression == Compression::Gzip);
        let (media_type, config_type) = if is_docker {
            (DOCKER_MANIFEST, "application/vnd.docker.container.image.v1+json")
        } else {
            (OCI_MANIFEST, "application/vnd.oci.image.config.v1+json")
        };
        let layers: Vec<Descriptor> = layers.iter().map(|layer| layer.descriptor(is_docker)).collect();
        let config = Descriptor {
            media_type: config_type.into(),
            digest: self.id.0.clone(),
            size: self.config_size,
        };
        let document = json!({"schemaVersion": 2, "mediaType": media_type, "config": config, "layers": layers});
        let bytes = document.to_string().into_bytes();
        let descriptor = Descriptor {
            media_type: media_type.into(),
            digest: Digest::sha256(&bytes),
            size: bytes.len() as u64,
        };
        (descriptor, bytes)
    }
}

pub(super) const DOCKER_LAYER: &str = "application/vnd.docker.image.rootfs.diff.tar.gzip";

impl ImageStore {
    /// Fails if a platform is given and the image is for another. `name` is used in the error.
    pub fn check_platform(&self, name: &str, id: &ImageId, wanted: Option<&Platform>) -> Result<(), ImageError> {
        let actual = self
            .snapshot()
            .images
            .get(id)
            .map(|image| image.document.platform.clone());
        match wanted.zip(actual) {
            Some((wanted, actual)) if wanted.rank(&actual).is_none() => {
                let wanted = Box::new(wanted.clone());
                let actual = Box::new(actual);
                Err(ImageError::PlatformMismatch {
                    reference: name.into(),
                    wanted,
                    actual,
                })
            }
            _ => Ok(()),
        }
    }

    /// Gathers the image for sending. If archives are missing, it tries to restore them, and failing that returns a
    /// repacked copy of the image.
    pub(super) async fn export(&self, id: &ImageId, credentials: Option<Credentials>) -> Result<Export, ImageError> {
        if let Gathered::Complete(export) = self.gather(id).await? {
            return Ok(*export);
        }
        let wanted = id.clone();
        let fetched = self
            .run_job(move |installer| restore_archives(installer, wanted, credentials))
            .await;
        // The explanation for the user, in case some archives turn out to be missing still.
        let cause = match fetched {
            Err(error) if matches!(error.kind(), ErrorKind::Storage | ErrorKind::Cancelled) => return Err(error),
            Err(error) => format!("fetching them again failed: {}", shoal_fs::chain(&error)),
            Ok(()) => "no registry is known to have them".to_owned(),
        };
        let first_missing = match self.gather(id).await? {
            Gathered::Complete(export) => return Ok(*export),
            Gathered::LacksArchive(position) => position,
        };
        let copy = self.repack(id, first_missing).await?;
        let Gathered::Complete(export) = self.gather(&copy).await? else {
            return Err(ImageError::NoSuchImage(copy.to_string()));
        };
        let reason = format!("it was stored without its layer archives, and {cause}");
        Ok(Export {
            copy_reason: (copy != *id).then_some(reason),
            ..*export
        })
    }

    /// Leases the image, and finds the archives of its layers.
    async fn gather(&self, id: &ImageId) -> Result<Gathered, ImageError> {
        let id = id.clone();
        self.blocking(move |inner| {
            let (image, chain) = inner.lease_image(&id)?;
            let mut layers = Vec::new();
            for layer in chain.layers.iter() {
                let Some(blob) = layer.blob.clone().filter(|blob| blob.is_present(&inner.paths)) else {
                    return Ok(Gathered::LacksArchive(layers.len()));
                };
                let chain_id = layer.chain_id.clone();
                let diff_id = layer.diff_id.clone();
                layers.push(ExportLayer {
                    chain_id,
                    diff_id,
                    compression: blob.compression(&inner.paths)?,
                    blob,
                });
            }
            let path = inner.paths.blob(&id.0);
            let config_size = fs::metadata(&path)
                .map_err(|error| ImageError::storage("read", path, error))?
                .len();
            let manifest = read_manifest(inner, &image.stored);
            let export = Export {
                id,
                config_size,
                layers,
                manifest,
                copy_reason: None,
                _chain: chain,
            };
            Ok(Gathered::Complete(Box::new(export)))
        })
        .await
    }

    /// Creates an unnamed copy of an image, with new archives of all but its bottom `kept_layers`.
    async fn repack(&self, id: &ImageId, kept_layers: usize) -> Result<ImageId, ImageError> {
        let (original, config) = self.open_image(id).await?;
        let mut chain = original.prefix(kept_layers);
        for layer in original.layers.iter().skip(kept_layers) {
            let directory = layers::diff(&self.inner.paths, &layer.chain_id);
            chain = self
                .commit_tar(&chain, move |out| archive::write_layer(&directory, None, out).map(drop))
                .await?;
        }
        self.create_image(NewImage {
            chain,
            config,
            parent: None,
            names: Vec::new(),
        })
        .await
    }
}

/// Returns `None` if the image has no usable manifest. A new one is then made.
fn read_manifest(inner: &Inner, image: &StoredImage) -> Option<StoredManifest> {
    let descriptor = image.manifest.clone()?;
    let bytes = fs::read(inner.paths.blob(&descriptor.digest))
        .ok()
        .filter(|bytes| descriptor.digest.verifies(bytes))?;
    let Ok(Document::Manifest(parsed)) = Document::parse(&bytes, &descriptor.media_type) else {
        return None;
    };
    Some(StoredManifest {
        descriptor: Descriptor {
            size: bytes.len() as u64,
            ..descriptor
        },
        bytes,
        parsed,
    })
}

/// Adds the missing archives that can be found to an image's record. Stops at the first that fails to download.
pub(super) async fn restore_archives(
    installer: Installer,
    id: ImageId,
    credentials: Option<Credentials>,
) -> Result<(), ImageError> {
    let inner = &installer.store.inner;
    let (_, mut chain) = inner.lease_image(&id)?;
    let mut leases = Vec::new();
    let mut outcome = Ok(());
    for layer in Arc::make_mut(&mut chain.layers) {
        if layer.blob.as_ref().is_some_and(|blob| blob.is_present(&inner.paths)) {
            continue;
        }
        match find_archive(&installer, &layer.diff_id, credentials.as_ref()).await {
            Ok(Some((blob, lease))) => {
                layer.blob = Some(blob);
                leases.push(lease);
            }
            Ok(None) => {}
            Err(error) => {
                outcome = Err(error);
                break;
            }
        }
    }
    if leases.is_empty() {
        return outcome;
    }
    // Save the archives that were found, even if a later one has failed.
    let save = installer.blocking(move |inner| {
        let _leases = leases;
        files::sync_filesystem(&inner.paths.layers())?;
        let mut writer = inner.index.write();
        let Some(image) = writer.snapshot().images.get(&id).cloned() else {
            return Ok(());
        };
        let stored = StoredImage {
            layers: chain.layers.to_vec(),
            ..image.stored.clone()
        };
        writer.add(Image::new(stored, image.document.clone()), &[])
    });
    save.await?;
    outcome
}

/// Returns an archive of a layer from the store, or else from a repository that an image with the layer was pulled from.
async fn find_archive(
    installer: &Installer,
    diff_id: &Digest,
    credentials: Option<&Credentials>,
) -> Result<Option<(LayerBlob, Lease)>, ImageError> {
    let store = &installer.store;
    let wanted = diff_id.clone();
    if let Some(known) = store.inner.known_blob(diff_id, |_| true) {
        return Ok(Some(known));
    }
    let mut outcome = Ok(None);
    let repositories = installer.blocking(move |inner| Ok(sources(inner, &wanted))).await?;
    for (name, descriptor) in repositories {
        let auth = credentials
            .filter(|(registry, _)| registry == name.registry())
            .map(|(_, auth)| auth.clone());
        let (temp, file) = installer.create("blob").await?;
        let fetched = store
            .session(&name, auth)
            .await
            .fetch(&descriptor, file, temp.path(), &|_| ())
            .await;
        if let Err(error) = fetched {
            outcome = Err(error);
            continue;
        }
        installer.verify(temp.path().into(), diff_id).await?;
        let lease = store.inner.leases.take([descriptor.digest.clone()]);
        let blob = LayerBlob {
            digest: descriptor.digest,
            size: descriptor.size,
            compress: false,
        };
        let blob = installer.commit_blob(blob, Blob::whole(temp, descriptor.size)).await?;
        return Ok(Some((blob, lease)));
    }
    outcome
}

/// Returns repositories that an image with this layer was pulled from, each with the layer's descriptor there.
fn sources(inner: &Inner, diff_id: &Digest) -> Vec<(Reference, Descriptor)> {
    let snapshot = inner.index.snapshot();
    let mut sources: Vec<(Reference, Descriptor)> = Vec::new();
    for (image, position, _) in snapshot.layers_with(diff_id) {
        let listed = read_manifest(inner, image).and_then(|manifest| manifest.parsed.layers.into_iter().nth(position));
        let Some(descriptor) = listed else { continue };
        // A name with a digest shows that the image was pulled from that repository or pushed to it.
        for name in snapshot.names_of(&image.id).filter(|name| name.digest().is_some()) {
            if !sources.iter().any(|(known, _)| known.name() == name.name()) {
                sources.push((name.clone(), descriptor.clone()));
            }
        }
    }
    sources.truncate(limits::LAYER_SOURCES_MAX);
    sources
}
