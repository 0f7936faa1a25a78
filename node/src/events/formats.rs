//! Opens the released fixtures of the event history. See `tests/formats/README.md`.

use shoal_format_tests::{Host, Json};

use super::files::Record;

#[test]
fn event_history() {
    Json.check_samples::<Record>("event");
    let text = Host::unpack("v1/manager.tar.gz").files("exec/events/*/*").concat();
    let lines = text.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
    let records: Vec<Record> = lines.map(|line| Json.round_trip(line)).collect();
    for kind in ["node", "service", "task", "network", "secret", "config"] {
        assert!(
            records
                .iter()
                .any(|record| record.event.kind == kind && record.event.action == "create"),
            "{kind}"
        );
    }
}
