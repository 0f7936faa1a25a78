//! Opens the released fixtures of the datagrams that discover managers. See `tests/formats/README.md`.

use shoal_format_tests::messages;

use super::DiscoveryMessage;

#[test]
fn discovery_datagrams() {
    let decode = |(_, bytes): (String, Vec<u8>)| {
        let message = DiscoveryMessage::parse(&bytes).unwrap();
        assert_eq!(message.to_text().as_bytes(), bytes);
        message
    };
    let found: Vec<DiscoveryMessage> = messages("v1/discovery.hex.gz").into_iter().map(decode).collect();
    let [
        DiscoveryMessage::Query(query),
        DiscoveryMessage::Reply { cluster, port },
    ] = found[..]
    else {
        panic!("{found:?}")
    };
    assert_eq!((cluster, port), (query.cluster, 2377));
}
