//! Opens the released fixtures of the datagrams that discover managers. See `tests/formats/README.md`.

use shoal_format_tests::messages;

use super::Word;

#[test]
fn discovery_datagrams() {
    let decode = |(_, bytes): (String, Vec<u8>)| {
        let message = Word::read(&bytes).unwrap();
        assert_eq!(message.to_text().as_bytes(), bytes);
        message
    };
    let found: Vec<Word> = messages("v1/discovery.hex.gz").into_iter().map(decode).collect();
    let [Word::Seeks(query), Word::Manages { cluster, port }] = found[..] else { panic!("{found:?}") };
    assert_eq!((cluster, port), (query.cluster, 2377));
}
