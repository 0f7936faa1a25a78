//! Public keys for the tunnel that carries encrypted networks. Private keys never leave their node.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use shoal_syntax::hex;

/// A node's Curve25519 public key, as used by WireGuard. Displayed as 64 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TunnelKey(pub [u8; 32]);

/// The text is not a valid tunnel key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("'{0}' is not a key of 64 hexadecimal digits")]
pub struct TunnelKeyError(
    /// The rejected text.
    pub String,
);

impl fmt::Display for TunnelKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for TunnelKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, out)
    }
}

impl FromStr for TunnelKey {
    type Err = TunnelKeyError;
    fn from_str(text: &str) -> Result<Self, TunnelKeyError> {
        hex::parse(text)
            .map(Self)
            .ok_or_else(|| TunnelKeyError(text.to_owned()))
    }
}

impl Serialize for TunnelKey {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for TunnelKey {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = std::borrow::Cow::<'de, str>::deserialize(deserializer)?;
        text.parse().map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn prints_and_parses(bytes: [u8; 32]) {
            let key = TunnelKey(bytes);
            prop_assert_eq!(key.to_string().parse(), Ok(key));
            let encoded = crate::codec::encode(&key).unwrap();
            prop_assert_eq!(crate::codec::decode::<TunnelKey>(&encoded).unwrap(), key);
        }
    }

    #[test]
    fn rejects_invalid_keys() {
        for text in ["", "00", &"g".repeat(64), &"é".repeat(32), &"0".repeat(65)] {
            assert_eq!(text.parse::<TunnelKey>(), Err(TunnelKeyError((*text).to_owned())));
        }
    }
}
