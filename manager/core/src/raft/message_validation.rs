//! Rejects Raft messages that the protobuf decoder cannot handle safely.
//!
//! rust-protobuf 2 skips unknown groups recursively (RUSTSEC-2024-0437), so deeply nested groups, at two bytes each,
//! overflow the stack. No Raft message contains groups. A scan of the fields that does not recurse into unknown ones
//! can therefore reject them before decoding.

/// Lists the fields of a message that are themselves messages, with their shapes.
struct Shape {
    submessages: &'static [(u32, &'static Shape)],
}

// The wire types of protobuf fields. Types 3 and 4 begin and end a group.
const WIRE_VARINT: u64 = 0;
const WIRE_FIXED_64: u64 = 1;
const WIRE_LENGTH_DELIMITED: u64 = 2;
const WIRE_FIXED_32: u64 = 5;

// The field numbers are those of `eraftpb.proto`: `SnapshotMetadata.conf_state` is 1, `Snapshot.metadata` is 2,
// `Message.entries` is 7, and `Message.snapshot` is 9.
static FLAT: Shape = Shape { submessages: &[] };
static SNAPSHOT_METADATA: Shape = Shape {
    submessages: &[(1, &FLAT)],
};
static SNAPSHOT: Shape = Shape {
    submessages: &[(2, &SNAPSHOT_METADATA)],
};
static MESSAGE: Shape = Shape {
    submessages: &[(7, &FLAT), (9, &SNAPSHOT)],
};

/// Returns whether an encoded `eraftpb.Message` has no groups at any level that the decoder would parse.
pub(super) fn is_decodable(message: &[u8]) -> bool {
    check(message, &MESSAGE).is_some()
}

/// Returns whether an encoded message without submessages (an entry, a hard state or a membership change) has no
/// groups.
pub(super) fn is_flat(bytes: &[u8]) -> bool {
    check(bytes, &FLAT).is_some()
}

/// Scans the fields of a message and of its known submessages. Returns `None` if it finds a group or malformed data.
fn check(mut bytes: &[u8], shape: &Shape) -> Option<()> {
    while !bytes.is_empty() {
        let tag = varint(&mut bytes)?;
        let field = u32::try_from(tag >> 3).ok()?;
        match tag & 7 {
            WIRE_VARINT => {
                varint(&mut bytes)?;
            }
            WIRE_FIXED_64 => {
                take(&mut bytes, 8)?;
            }
            WIRE_LENGTH_DELIMITED => {
                let length = usize::try_from(varint(&mut bytes)?).ok()?;
                let content = take(&mut bytes, length)?;
                if let Some((_, part)) = shape.submessages.iter().find(|(number, _)| *number == field) {
                    check(content, part)?;
                }
            }
            WIRE_FIXED_32 => {
                take(&mut bytes, 4)?;
            }
            _ => return None,
        }
    }
    Some(())
}

fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0u64;
    for shift in (0..64).step_by(7) {
        let (first, rest) = bytes.split_first()?;
        *bytes = rest;
        value |= u64::from(first & 0x7f) << shift;
        if first & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

fn take<'a>(bytes: &mut &'a [u8], length: usize) -> Option<&'a [u8]> {
    if length > bytes.len() {
        return None;
    }
    let (taken, rest) = bytes.split_at(length);
    *bytes = rest;
    Some(taken)
}

#[cfg(test)]
mod tests {
    use protobuf::Message as _;
    use raft::eraftpb::{ConfState, Entry, Message, Snapshot};

    use super::*;

    #[test]
    fn accepts_valid_raft_messages() {
        let mut message = Message::new();
        message.set_entries(
            vec![Entry {
                data: vec![0x0b; 9].into(),
                index: 7,
                ..Entry::default()
            }]
            .into(),
        );
        let mut snapshot = Snapshot::new();
        snapshot
            .mut_metadata()
            .set_conf_state(ConfState::from((vec![1, 2], vec![3])));
        message.set_snapshot(snapshot);
        assert!(is_decodable(&message.write_to_bytes().unwrap()));
    }

    #[test]
    fn rejects_groups_at_every_level() {
        // Field 15, start of a group: tag 0x7b.
        let nested = vec![0x7b; 100_000];
        assert!(!is_decodable(&nested));
        let within = |field: u8, content: &[u8]| {
            let mut bytes = vec![field << 3 | 2, u8::try_from(content.len()).unwrap()];
            bytes.extend_from_slice(content);
            bytes
        };
        assert!(!is_decodable(&within(7, &[0x7b])));
        assert!(!is_decodable(&within(9, &within(2, &within(1, &[0x7b])))));
        assert!(!is_decodable(&[0x3a, 9, 0]), "a length beyond the end");
    }
}
