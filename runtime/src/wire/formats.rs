//! Opens the released fixtures of the messages between daemon and keeper. See `tests/formats/README.md`.

use std::fs::File;

use shoal_format_tests::{Json, messages};

use super::{Decoder, KeeperRequest, Kind, Response, StoredFd};
use crate::state::Event;

/// Returns the bodies of the recorded frames with this label, which must all be of this kind.
fn bodies(label: &str, kind: Kind) -> Vec<Vec<u8>> {
    let decode = |(_, bytes): (String, Vec<u8>)| {
        // The fifth byte of the header counts the file descriptors that accompany the frame.
        let descriptors = (0..bytes[4]).map(|_| File::open("/dev/null").unwrap().into()).collect();
        let mut decoder = Decoder::default();
        decoder.push(&bytes, descriptors).unwrap();
        let frame = decoder.next().unwrap().unwrap();
        assert_eq!(frame.kind, kind);
        frame.body
    };
    messages("v1/keeper.hex.gz")
        .into_iter()
        .filter(|(found, _)| found == label)
        .map(decode)
        .collect()
}

#[test]
fn samples() {
    Json.check_samples::<KeeperRequest>("keeper-request");
    Json.check_samples::<Response>("keeper-response");
    Json.check_samples::<Event>("keeper-event");
    Json.check_samples::<StoredFd>("keeper-hold");
}

#[test]
fn recorded_frames() {
    let requests: Vec<KeeperRequest> = bodies("request", Kind::Request)
        .iter()
        .map(|body| Json.round_trip(body))
        .collect();
    assert!(
        requests
            .iter()
            .any(|message| matches!(message, KeeperRequest::Create { spec, .. } if spec.process.args == ["/app", "3"]))
    );
    let responses: Vec<Response> = bodies("response", Kind::Response)
        .iter()
        .map(|body| Json.round_trip(body))
        .collect();
    assert!(
        responses
            .iter()
            .any(|message| matches!(message, Response::Welcome(welcome) if welcome.version == "0.1.0"))
    );
    let events: Vec<Event> = bodies("event", Kind::Event)
        .iter()
        .map(|body| Json.round_trip(body))
        .collect();
    assert!(events.iter().any(|message| matches!(message, Event::Exited { .. })));
    let stored_fds: Vec<StoredFd> = bodies("hold", Kind::StoredFd)
        .iter()
        .map(|body| Json.round_trip(body))
        .collect();
    assert!(!stored_fds.is_empty());
}
