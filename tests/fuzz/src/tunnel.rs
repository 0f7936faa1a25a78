//! The frames of the WireGuard tunnel, before encryption and after decryption. Each part of the input is a frame from
//! the TAP device. Its packets, whose checksums segmentation completes, are then merged as on the receiving host.

use shoal_network::{merge_packets, split_frame};

const VXLAN_PORT: u16 = 4788;
const MTU: usize = 1420;
/// Merging may rewrite the headers, which take at most this many bytes.
const HEADERS_MAX: usize = 256;

/// Checks that splitting the merged frames gives the same data in the same packets.
pub fn run(input: &[u8]) -> bool {
    let sent: Vec<_> = crate::parts(input).flat_map(|frame| split_frame(frame, MTU)).collect();
    let frames = merge_packets(&sent, VXLAN_PORT);
    let received: Vec<_> = frames
        .iter()
        .flat_map(|frame| split_frame(frame, usize::from(u16::MAX)))
        .collect();
    assert_eq!(sent.len(), received.len(), "the number of packets changed");
    for (sent, received) in sent.iter().zip(&received) {
        assert_eq!(
            (sent.len(), sent.get(HEADERS_MAX..)),
            (received.len(), received.get(HEADERS_MAX..))
        );
    }
    sent.len() > 1
}
