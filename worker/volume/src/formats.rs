//! Opens the released fixtures of volume records. See `tests/formats/README.md`.

use shoal_format_tests::{Host, Json};

use super::Volumes;
use super::store::VolumeMetadata;

#[test]
fn volume_records() {
    Json.check_samples::<VolumeMetadata>("volume-record");
    Json.check_samples::<super::PluginVolume>("plugin-volume-record");
    Json.check_samples::<super::host_directories::Directory>("host-directory");
    let host = Host::unpack("v1/manager.tar.gz");
    for file in host.files("data/volumes/*/volume.json") {
        Json.round_trip::<VolumeMetadata>(&file);
    }
    let volume = Volumes::open(&host.path("data")).unwrap().inspect("scratch").unwrap();
    assert_eq!(volume.labels["tier"], "back");
    assert!(!volume.options.is_empty());
}
