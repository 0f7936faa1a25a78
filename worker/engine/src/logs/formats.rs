//! Opens the released fixtures of container logs and of the shipper's cursor. See `tests/formats/README.md`.

use shoal_format_tests::{Host, Json};

use super::OutputStream;
use super::line::Entry;
use super::shipper::Cursor;

#[test]
fn log_files_and_cursor() {
    let host = Host::unpack("v1/manager.tar.gz");
    let text = host.files("data/container/*/*.log").concat();
    let lines: Vec<_> = text
        .split_inclusive(|byte| *byte == b'\n')
        .map(|line| Entry::parse(line).unwrap().record)
        .collect();
    let labelled = lines
        .iter()
        .find(|line| line.stream == OutputStream::Stderr && !line.details.is_empty())
        .unwrap();
    assert_eq!(
        (&labelled.line[..], labelled.details["TIER"].as_str()),
        (&b"warning\n"[..], "front")
    );

    let cursor = host.file("data/container/*/shipped");
    Json.round_trip::<Cursor>(&cursor);
    assert!(lines.iter().any(|line| Json.tree(&cursor)[0] == line.time.0));
}
