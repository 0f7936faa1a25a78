//! Opens the released fixtures of data path probes. See `tests/formats/README.md`.

use shoal_format_tests::messages;

use super::frame::{Frame, FrameKind};

#[test]
fn probes() {
    let mut kinds = Vec::new();
    for (_, bytes) in messages("v1/probes.hex.gz") {
        let frame = Frame::decode(&bytes).unwrap();
        assert_eq!(frame.encode(), bytes);
        assert_eq!(
            [frame.token.to_be_bytes(), frame.sequence.to_be_bytes()].concat(),
            bytes[8..]
        );
        kinds.push(frame.kind);
    }
    // The recording has one probe of each kind, ordered by the kind's number.
    use FrameKind::{MtuProbe, MtuReply, Ping, Pong, PortProbe, PortReply};
    assert_eq!(kinds, [Ping, Pong, MtuProbe, MtuReply, PortProbe, PortReply]);
}
