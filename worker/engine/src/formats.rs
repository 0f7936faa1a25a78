//! Opens the released fixtures of container records and stored specs. See `tests/formats/README.md`.

use std::collections::BTreeMap;

use shoal_format_tests::{Host, Json};

use crate::move_manifest::MoveRecord;
use crate::stored::StoredSpec;
use crate::{ContainerRecord, ExitInfo, Owner, RestartPolicy};

#[test]
fn container_records() {
    Json.check_samples::<ContainerRecord>("container-record");
    Json.check_samples::<ExitInfo>("container-exit");
    let mut found = BTreeMap::new();
    for file in Host::unpack("v1/manager.tar.gz").files("data/container/*/record.json") {
        let mut lines = file.split_inclusive(|byte| *byte == b'\n');
        let record: ContainerRecord = Json.round_trip(lines.next().unwrap());
        let exit_code = lines.next().map(|line| Json.round_trip::<ExitInfo>(line).code);
        let name = record.name.split('.').next().unwrap().to_owned();
        found.insert(name, (matches!(record.owner, Owner::Client), exit_code));
    }
    assert_eq!([found["web"], found["once"]], [(true, None), (true, Some(0))]);
    assert_eq!(
        [found["standalone"], found["exited"]],
        [(false, None), (false, Some(3))]
    );
}

#[test]
fn move_records() {
    Json.check_samples::<MoveRecord>("move-record");
}

#[test]
fn standalone_containers() {
    Json.check_samples_from("standalone-container", |(key, image_id, spec)| {
        StoredSpec::new(key, image_id, spec)
    });
    let files = Host::unpack("v1/manager.tar.gz").files("data/container/*/person.json");
    let records: Vec<StoredSpec> = files.iter().map(|file| Json.round_trip(file)).collect();
    let spec = &records
        .iter()
        .find(|record| record.spec.name == "standalone")
        .unwrap()
        .spec;
    assert!(matches!(spec.restart_policy, RestartPolicy::Always));
    assert_eq!((spec.ports[0].first, spec.ports[0].target), (8081, 80));
    assert_eq!(
        (spec.env[0].as_str(), spec.log_driver.as_ref().unwrap().name.as_str()),
        ("TIER=front", "syslog")
    );
}
