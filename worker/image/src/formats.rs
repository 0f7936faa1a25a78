//! Opens the released fixtures of the image store's records. See `tests/formats/README.md`.

use shoal_format_tests::{Host, Json};

use super::cache::{DirectoryRecord, StepsFile};
use super::index::{RepositoriesFile, StoredImage};
use super::layers::LayerFile;

#[test]
fn build_cache_records() {
    Json.check_samples::<StepsFile>("image-build-cache");
    Json.check_samples::<DirectoryRecord>("image-cache-directory");
}

#[test]
fn image_records() {
    Json.check_samples::<StoredImage>("image-record");
    Json.check_samples::<LayerFile>("image-layer");
    Json.check_samples::<RepositoriesFile>("image-repositories");
    let host = Host::unpack("v1/manager.tar.gz");
    let image: StoredImage = Json.round_trip(&host.file("data/image/images/*.json"));
    let layer: LayerFile = Json.round_trip(&host.file("data/image/layers/*/layer.json"));
    assert_eq!(image.layers[0].chain_id, layer.chain_id);
    let repositories = host.file("data/image/repositories.json");
    Json.round_trip::<RepositoriesFile>(&repositories);
    assert_eq!(
        Json.tree(&repositories)["names"]["localhost:5000/app:1"],
        image.id.to_string()
    );
}
