//! The protocol between the daemon and the keeper. The input is a stream of frames, or the body of one frame.

use std::os::fd::OwnedFd;

use shoal_runtime::reencode_frames;

/// Checks that the frames do not depend on how the stream is split, and that each message survives a round trip.
pub fn run(input: &[u8]) -> bool {
    let mut frames = decode(input, usize::MAX);
    assert_eq!(frames, decode(input, 7), "the frames depend on the size of the reads");
    // Most mutations of a body change its length, so also supply the header for each kind of frame.
    let length = (input.len() as u32).to_le_bytes();
    for kind in 1..=4 {
        frames.extend(decode(
            &[&[b'S', b'H', 1, kind, 0, 0, 0, 0][..], &length, &[0; 4], input].concat(),
            usize::MAX,
        ));
    }
    frames.retain(Option::is_some);
    for frame in frames.iter().flatten() {
        assert_eq!(
            decode(frame, usize::MAX),
            [Some(frame.clone())],
            "a message changed in a round trip"
        );
    }
    !frames.is_empty()
}

/// Decodes a stream that comes with two descriptors.
fn decode(stream: &[u8], read_bytes: usize) -> Vec<Option<Vec<u8>>> {
    let (reader, writer) = std::io::pipe().expect("failed to create a pipe");
    reencode_frames(
        stream.chunks(read_bytes),
        vec![OwnedFd::from(reader), OwnedFd::from(writer)],
    )
}
