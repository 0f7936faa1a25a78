//! Tests the store against a real registry (Debian's docker-registry), a deliberately misbehaving server, archives and
//! crashes.

mod archives;
mod building;
mod certificates;
mod collection;
mod crash;
mod misbehaving;
mod peers;
mod proxies;
mod rate_limits;
mod redirects;
mod registry;
mod server;
mod store;
mod transfer;

use std::path::Path;

use futures_util::TryStreamExt as _;

use super::{
    ImageConfig, ImageError, ImageId, ImageStore, LayerChain, NewImage, Platform, PullOptions, PulledImage, Reference,
    RegistryAuth, RegistrySettings, StoreConfig,
    archive::ArchiveError,
    fixture::{LayerBuilder, TestImage},
};

fn open(root: &Path) -> ImageStore {
    open_with(root, RegistrySettings::default())
}

fn open_with(root: &Path, registries: RegistrySettings) -> ImageStore {
    ImageStore::open(&StoreConfig {
        root: root.into(),
        registries,
    })
    .unwrap()
}

fn with_auth(auth: RegistryAuth) -> PullOptions {
    PullOptions {
        auth: Some(auth),
        ..PullOptions::default()
    }
}

fn reference(text: &str) -> Reference {
    Reference::parse(text).unwrap()
}

/// Builds a two-layer image whose content is unique to `name`.
fn image(name: &str) -> TestImage {
    let base = LayerBuilder::default()
        .directory("etc", 0o755)
        .file("etc/name", name)
        .directory("tmp", 0o1777)
        .file("gone", "x");
    let top = LayerBuilder::default()
        .file("server", format!("program of {name}"))
        .file(".wh.gone", "")
        .file("tmp/f", "");
    TestImage::new(vec![base.build(), top.build()])
}

async fn pull(store: &ImageStore, name: &str) -> Result<PulledImage, ImageError> {
    store.pull(&reference(name), PullOptions::default(), None).await
}

async fn add_layer(store: &ImageStore, base: &LayerChain, layer: LayerBuilder) -> Result<LayerChain, ImageError> {
    store
        .commit_tar(base, move |out| {
            out.write_all(&layer.build()).map_err(ArchiveError::Write)
        })
        .await
}

async fn create(store: &ImageStore, chain: &LayerChain, name: &str) -> Result<ImageId, ImageError> {
    let config = ImageConfig::scratch(Platform::host());
    store
        .create_image(NewImage {
            chain: chain.clone(),
            config,
            parent: None,
            names: vec![reference(name)],
        })
        .await
}

async fn save(store: &ImageStore, names: &[&str]) -> Result<Vec<u8>, ImageError> {
    let names: Vec<String> = names.iter().map(|&name| name.to_owned()).collect();
    store
        .save(&names, None)
        .await?
        .map_ok(|chunk| chunk.to_vec())
        .try_concat()
        .await
}

/// Saves an image and loads it into a new store, which verifies every digest.
async fn reload(store: &ImageStore, name: &str) -> (ImageStore, tempfile::TempDir) {
    let directory = tempfile::tempdir_in("/dev/shm").unwrap();
    let copy = open(directory.path());
    let loaded = copy
        .load(std::io::Cursor::new(save(store, &[name]).await.unwrap()))
        .await
        .unwrap();
    assert_eq!(loaded[0].id, store.inspect(name).unwrap().id);
    (copy, directory)
}

/// Returns the sorted names of a directory's entries.
fn names(directory: &Path) -> Vec<String> {
    let mut names: Vec<_> = std::fs::read_dir(directory)
        .unwrap()
        .map(|error| error.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

/// Asserts that the store has `images` images and no leftovers.
fn assert_no_leftovers(root: &Path, images: usize) {
    assert_eq!(names(&root.join("image/ingest")), Vec::<String>::new());
    assert_eq!(names(&root.join("image/images")).len(), images);
    if images == 0 {
        assert_eq!(names(&root.join("image/layers")), Vec::<String>::new());
        assert_eq!(names(&root.join("image/content/sha256")), Vec::<String>::new());
    }
}
