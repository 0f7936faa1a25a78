//! Opens the released fixtures of the keeper's container records. See `tests/formats/README.md`.

use shoal_format_tests::{Host, Json};

use super::Line;
use crate::spec::ContainerSpec;
use crate::state::Termination;

#[test]
fn container_records() {
    Json.check_samples::<Line<ContainerSpec>>("keeper-record");
    let text = Host::unpack("v1/manager.tar.gz").files("exec/keeper/*.state").concat();
    let lines: Vec<Line<ContainerSpec>> = text
        .split_inclusive(|byte| *byte == b'\n')
        .map(|line| Json.round_trip(line))
        .collect();
    assert!(
        lines
            .iter()
            .any(|line| matches!(line, Line::Begun { spec, .. } if spec.process.args == ["/app"]))
    );
    assert!(
        lines
            .iter()
            .any(|line| matches!(line, Line::Ended { status } if status.termination == Termination::Code(0)))
    );
}
