//! Opens the released fixtures of container records. See `tests/formats/README.md`.

use std::collections::BTreeMap;

use shoal_format_tests::{Host, Json};

use super::{ContainerEnd, ContainerRecord, Owner};

#[test]
fn container_records() {
    Json.check_samples::<ContainerRecord>("container-record");
    Json.check_samples::<ContainerEnd>("container-exit");
    let mut found = BTreeMap::new();
    for file in Host::unpack("v1/manager.tar.gz").files("data/container/*/record.json") {
        let mut lines = file.split_inclusive(|byte| *byte == b'\n');
        let record: ContainerRecord = Json.round_trip(lines.next().unwrap());
        let exit_code = lines.next().map(|line| Json.round_trip::<ContainerEnd>(line).code);
        let name = record.name.split('.').next().unwrap().to_owned();
        found.insert(name, (matches!(record.owner, Owner::Task), exit_code));
    }
    assert_eq!([found["web"], found["once"]], [(true, None), (true, Some(0))]);
    assert_eq!([found["standalone"], found["exited"]], [(false, None), (false, Some(3))]);
}
