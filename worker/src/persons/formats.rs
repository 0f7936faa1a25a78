//! Opens the released fixtures of standalone containers. See `tests/formats/README.md`.

use shoal_format_tests::{Host, Json};

use super::RestartWish;
use super::spec::Kept;

#[test]
fn standalone_containers() {
    Json.check_samples::<Kept>("standalone-container");
    let files = Host::unpack("v1/manager.tar.gz").files("data/container/*/person.json");
    let records: Vec<Kept> = files.iter().map(|file| Json.round_trip(file)).collect();
    let spec = &records.iter().find(|record| record.spec.name == "standalone").unwrap().spec;
    assert!(matches!(spec.restart, RestartWish::Always));
    assert_eq!((spec.ports[0].first, spec.ports[0].target), (8081, 80));
}
