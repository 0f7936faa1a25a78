//! Builds and finds attributes without the netlink crates' types: big-endian numbers, strings and nested attributes.

use netlink_packet_core::{DefaultNla, Emitable, NLA_F_NESTED, NLA_HEADER_SIZE, NlasIterator};

/// Encodes a number in network byte order, which nftables uses for all numbers.
pub(super) fn number(kind: u16, value: u32) -> DefaultNla {
    DefaultNla::new(kind, value.to_be_bytes().to_vec())
}

/// Encodes raw bytes.
pub(super) fn bytes(kind: u16, value: &[u8]) -> DefaultNla {
    DefaultNla::new(kind, value.to_vec())
}

/// Encodes a NUL-terminated string.
pub(super) fn text(kind: u16, value: &str) -> DefaultNla {
    let mut bytes = value.as_bytes().to_vec();
    bytes.push(0);
    DefaultNla::new(kind, bytes)
}

/// Encodes nested attributes.
pub(super) fn nest(kind: u16, members: &[DefaultNla]) -> DefaultNla {
    let mut buffer = vec![0; members.buffer_len()];
    members.emit(&mut buffer);
    DefaultNla::new(kind | NLA_F_NESTED, buffer)
}

/// Returns the values of the attributes of one kind in `encoded`.
pub(super) fn values(encoded: &[u8], kind: u16) -> impl Iterator<Item = &[u8]> {
    let found = NlasIterator::new(encoded)
        .flatten()
        .filter(move |attribute| attribute.kind() == kind);
    found.filter_map(|attribute| {
        let length = usize::from(attribute.length());
        attribute.into_inner().get(NLA_HEADER_SIZE..length)
    })
}
