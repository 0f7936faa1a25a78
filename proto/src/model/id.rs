//! Object IDs: 128-bit values, displayed as 25 lower-case base-36 characters.
//!
//! Each kind of object has its own ID type, so that a task ID cannot be passed as a node ID. Callers supply the random
//! bits; this module never generates them.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

const DIGITS: usize = 25;
/// Number of base-36 digits that fit in 64 bits. IDs are formatted and parsed in chunks of this size, because 128-bit
/// division is ten times slower.
const PART_DIGITS: usize = 12;
/// The value of one unit in the next higher chunk: 36 to the power of [`PART_DIGITS`].
const PART: u128 = 36u128.pow(12);

/// The text is not a valid ID.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("'{0}' is not a valid ID: expected 25 characters from 0-9 and a-z")]
pub struct IdError(
    /// The rejected text.
    pub String,
);

/// Common interface of the ID types, for code that is generic over the kind of object.
pub trait Id: Copy + Ord + fmt::Display + FromStr<Err = IdError> {
    /// Creates an ID from 128 random bits.
    fn from_random(bits: u128) -> Self;
}

fn to_base36(value: u128) -> [u8; DIGITS] {
    let mut digits = [b'0'; DIGITS];
    let upper = value / PART;
    let low = value % PART;
    // The chunks have 12, 12 and 1 digits, starting with the least significant.
    let parts = [low, upper % PART, upper / PART];
    for (part, digits) in parts.into_iter().zip(digits.rchunks_mut(PART_DIGITS)) {
        let mut part = part as u64;
        for digit in digits.iter_mut().rev() {
            *digit = b"0123456789abcdefghijklmnopqrstuvwxyz"[(part % 36) as usize];
            part /= 36;
        }
    }
    digits
}

fn parse_base36(text: &str) -> Result<u128, IdError> {
    let invalid = || IdError(text.to_owned());
    if text.len() != DIGITS {
        return Err(invalid());
    }
    let mut value = 0u128;
    let mut rest = text.as_bytes();
    while !rest.is_empty() {
        // The 25 digits are read in chunks of 1, 12 and 12.
        let (part, others) = rest.split_at((rest.len() - 1) % PART_DIGITS + 1);
        let mut number = 0u64;
        for byte in part {
            let digit = match byte {
                b'0'..=b'9' => byte - b'0',
                b'a'..=b'z' => byte - b'a' + 10,
                _ => return Err(invalid()),
            };
            number = number * 36 + u64::from(digit);
        }
        let shifted = value.checked_mul(PART).ok_or_else(invalid)?;
        value = shifted.checked_add(u128::from(number)).ok_or_else(invalid)?;
        rest = others;
    }
    Ok(value)
}

/// Deserializes an ID from a string in human-readable formats, or from 16 bytes in binary formats.
struct IdVisitor;

impl de::Visitor<'_> for IdVisitor {
    type Value = u128;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("an identifier")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<u128, E> {
        parse_base36(text).map_err(E::custom)
    }

    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<u128, E> {
        let bytes = bytes
            .try_into()
            .map_err(|_| E::invalid_length(bytes.len(), &"16 bytes"))?;
        Ok(u128::from_be_bytes(bytes))
    }
}

macro_rules! identifiers {
    ($($(#[$text:meta])* $name:ident),+ $(,)?) => {$(
        $(#[$text])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(u128);

        impl Id for $name {
            fn from_random(bits: u128) -> Self {
                Self(bits)
            }
        }

        impl $name {
            /// Returns the raw bits, for deriving other values from the ID.
            #[must_use]
            pub fn bits(self) -> u128 {
                self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                out.pad(std::str::from_utf8(&to_base36(self.0)).unwrap_or_default())
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, out)
            }
        }

        impl FromStr for $name {
            type Err = IdError;
            fn from_str(text: &str) -> Result<Self, IdError> {
                parse_base36(text).map(Self)
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                if serializer.is_human_readable() {
                    serializer.collect_str(self)
                } else {
                    serializer.serialize_bytes(&self.0.to_be_bytes())
                }
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                deserializer.deserialize_any(IdVisitor).map(Self)
            }
        }
    )+};
}

identifiers! {
    /// Identifies a swarm.
    ClusterId,
    /// Identifies a node. Also the common name (CN) of its certificate.
    NodeId,
    /// Identifies a service.
    ServiceId,
    /// Identifies a task. Never reused.
    TaskId,
    /// Identifies a swarm-scoped network.
    NetworkId,
    /// Identifies a secret or a config.
    SecretOrConfigId,
    /// Identifies a cluster volume.
    VolumeId,
    /// Identifies a record of a local volume.
    VolumeRecordId,
    /// Identifies the record of a service's home node.
    HomeId,
    /// Identifies the record of a floating address. Its bits are those of the address.
    FloatingAddressId,
    /// Identifies the record of a slot's backups and standby copy.
    BackupRecordId,
    /// Identifies a data job, or a copy that data jobs create. Never reused.
    DataJobId,
    /// Identifies a user. Certificates name it, so a new user with the same name does not revive them.
    UserId,
    /// Identifies the allowances of a stack.
    StackPolicyId,
    /// Identifies the record of a stack's project directories.
    ProjectRecordId,
    /// Identifies a run of maintenance. Never reused.
    MaintenanceRunId,
    /// Identifies one occurrence of a problem.
    ProblemId,
    /// Identifies a destination of notifications.
    AlertChannelId,
    /// Identifies a silence of notifications.
    SilenceId,
    /// Identifies the certificate of a route.
    CertificateId,
    /// Identifies a revision of a stack.
    RevisionId,
    /// Identifies the change of one service in a revision.
    RevisionEntryId,
    /// Identifies a move of a container or of a task's volumes.
    MoveId,
    /// Identifies a standalone container's attachment to an overlay network. Generated by its worker and never reused.
    AttachmentId,
    /// The value from which a container's ID is derived. The container engine gives it no other meaning.
    ContainerKey,
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn prints_and_parses(bits: u128) {
            let id = TaskId::from_random(bits);
            prop_assert_eq!(id.to_string().len(), 25);
            prop_assert_eq!(id.to_string().parse::<TaskId>(), Ok(id));
        }

        #[test]
        fn encodes_as_bytes_in_messagepack_and_as_text_in_json(bits: u128) {
            let ids = std::collections::BTreeMap::from([(TaskId::from_random(bits), NodeId::from_random(!bits))]);
            let bytes = crate::codec::encode(&ids).unwrap();
            prop_assert_eq!(bytes.len(), 1 + 2 * 18);
            prop_assert_eq!(&crate::codec::decode::<std::collections::BTreeMap<TaskId, NodeId>>(&bytes).unwrap(), &ids);
            let text = serde_json::to_string(&ids).unwrap();
            prop_assert_eq!(&text, &format!(r#"{{"{}":"{}"}}"#, TaskId::from_random(bits), NodeId::from_random(!bits)));
            prop_assert_eq!(serde_json::from_str::<std::collections::BTreeMap<TaskId, NodeId>>(&text).unwrap(), ids);
        }

        #[test]
        fn never_panics(text in ".*") {
            let _refused_or_not = text.parse::<NodeId>();
        }
    }

    #[test]
    fn rejects_values_above_128_bits() {
        assert!("z".repeat(25).parse::<NodeId>().is_err());
    }
}
