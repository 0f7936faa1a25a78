//! The DNS resolver. The input has two parts: a container's query, and an upstream server's response.

const HEADER_BYTES: usize = 12;
const RESPONSE: u8 = 0x80;

/// Checks that every response matches the query and fits its transport.
pub fn run(input: &[u8]) -> bool {
    let mut parts = crate::parts(input);
    let (query, upstream) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    let mut is_answered = false;
    for is_udp in [true, false] {
        for response in shoal_network::dns_responses(query, upstream, is_udp) {
            assert!(
                response.len() >= HEADER_BYTES && response[2] & RESPONSE != 0,
                "not a response"
            );
            assert_eq!(response[..2], query[..2], "the ID differs");
            assert_eq!(query[2] & RESPONSE, 0, "answering a response could cause a loop");
            // Only an EDNS record, which is an additional record, allows larger datagrams.
            let limit = if is_udp && query[10..HEADER_BYTES] == [0, 0] {
                512
            } else {
                65_535
            };
            assert!(response.len() <= limit, "a response has {} bytes", response.len());
            is_answered |= response[6..8] != [0, 0];
        }
    }
    is_answered
}
