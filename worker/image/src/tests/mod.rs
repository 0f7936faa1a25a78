//! Tests the store against a real registry (Debian's docker-registry), a deliberately misbehaving server, archives and
//! crashes.

mod archives;
mod certificates;
mod collection;
mod crash;
mod misbehaving;
mod proxies;
mod rate_limits;
mod redirects;
mod registry;
mod server;
mod store;

use std::path::Path;

use super::{
    ImageError, ImageStore, PullOptions, PulledImage, Reference, RegistryAuth, RegistrySettings, StoreConfig,
    fixture::{LayerBuilder, TestImage},
};

fn open(root: &Path) -> ImageStore {
    open_with(root, RegistrySettings::default())
}

fn open_with(root: &Path, registries: RegistrySettings) -> ImageStore {
    ImageStore::open(&StoreConfig { root: root.into(), registries }).unwrap()
}

fn with_auth(auth: RegistryAuth) -> PullOptions {
    PullOptions { auth: Some(auth), ..PullOptions::default() }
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
    let top =
        LayerBuilder::default().file("server", format!("program of {name}")).file(".wh.gone", "").file("tmp/f", "");
    TestImage::new(vec![base.build(), top.build()])
}

async fn pull(store: &ImageStore, name: &str) -> Result<PulledImage, ImageError> {
    store.pull(&reference(name), PullOptions::default(), None).await
}

/// Returns the sorted names of a directory's entries.
fn names(directory: &Path) -> Vec<String> {
    let mut names: Vec<_> =
        std::fs::read_dir(directory).unwrap().map(|e| e.unwrap().file_name().into_string().unwrap()).collect();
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
