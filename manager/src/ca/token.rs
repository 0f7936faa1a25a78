//! Join tokens: `SWMTKN-1-<root digest>-<secret>`.
//!
//! The digest lets a joining node verify the root CA that a manager sends before trusting it. The secret lets the
//! managers authenticate the node. Secrets are compared in constant time.

use std::fmt;
use std::str::FromStr;

use ring::{digest, hmac, rand::SystemRandom};
use shoal_proto::model::Sensitive;

const PREFIX: &str = "SWMTKN-1-";
/// A SHA-256 in base 36.
const DIGEST_DIGITS: usize = 50;
/// 16 bytes in base 36.
const SECRET_DIGITS: usize = 25;

/// A parsed join token.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    digest: String,
    secret: String,
}

/// The secret half of a new token, from 16 random bytes.
#[derive(Clone, Copy)]
pub struct TokenSecret(pub u128);

/// A token is missing, is malformed or belongs to a different swarm.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    #[error(
        "A valid join token is necessary to join this cluster: pass the one that 'swarm join-token' prints on a manager \
         with --token"
    )]
    Missing,
    #[error(
        "invalid join token: expected SWMTKN-1-<50 characters>-<25 characters>, using 0-9 and a-z; \
         copy the whole token that 'swarm join-token' prints"
    )]
    Malformed,
    /// The manager's root CA does not match the token's digest.
    #[error(
        "remote CA does not match fingerprint: the manager's root CA has digest {found}, but the join token expects \
         {expected}; check the address and the token"
    )]
    RootMismatch {
        /// The digest in the token.
        expected: String,
        /// The digest of the manager's root CA.
        found: String,
    },
}

impl JoinToken {
    /// Creates a token from the digest of `root_pem` and `secret`.
    #[must_use]
    pub fn new(root_pem: &str, secret: TokenSecret) -> Self {
        Self {
            digest: root_digest(root_pem),
            secret: base36(&secret.0.to_be_bytes(), SECRET_DIGITS),
        }
    }

    /// Checks the root CA sent by a manager against the token's digest. The caller must then trust exactly that text.
    pub fn verify_root(&self, root_pem: &str) -> Result<(), TokenError> {
        let found = root_digest(root_pem);
        if found == self.digest {
            Ok(())
        } else {
            Err(TokenError::RootMismatch {
                expected: self.digest.clone(),
                found,
            })
        }
    }

    /// Formats the token as it is stored and shown to users.
    #[must_use]
    pub fn to_text(&self) -> Sensitive {
        Sensitive(format!("{PREFIX}{}-{}", self.digest, self.secret))
    }

    /// Compares two tokens in constant time.
    #[must_use]
    pub fn matches(presented: &str, stored: &Sensitive) -> bool {
        // A MAC under a one-time key hides the compared values, and ring compares MACs in constant time.
        let Ok(key) = hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new()) else {
            return false;
        };
        let tag = hmac::sign(&key, stored.0.as_bytes());
        hmac::verify(&key, presented.as_bytes(), tag.as_ref()).is_ok()
    }
}

impl FromStr for JoinToken {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        if text.trim().is_empty() {
            return Err(TokenError::Missing);
        }
        let rest = text.trim().strip_prefix(PREFIX).ok_or(TokenError::Malformed)?;
        let (digest, secret) = rest.split_once('-').ok_or(TokenError::Malformed)?;
        if is_base36(digest, DIGEST_DIGITS) && is_base36(secret, SECRET_DIGITS) {
            Ok(Self {
                digest: digest.to_owned(),
                secret: secret.to_owned(),
            })
        } else {
            Err(TokenError::Malformed)
        }
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "JoinToken({}-<hidden>)", self.digest)
    }
}

impl fmt::Debug for TokenSecret {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("TokenSecret(<hidden>)")
    }
}

/// Hashes the PEM text as transmitted, without surrounding whitespace.
fn root_digest(root_pem: &str) -> String {
    let hash = digest::digest(&digest::SHA256, root_pem.trim().as_bytes());
    base36(hash.as_ref(), DIGEST_DIGITS)
}

fn is_base36(text: &str, digits: usize) -> bool {
    let is_digit = |byte: u8| byte.is_ascii_digit() || byte.is_ascii_lowercase();
    text.len() == digits && text.bytes().all(is_digit)
}

/// Formats a big-endian number in base 36, left-padded with zeros.
fn base36(number: &[u8], digits: usize) -> String {
    let mut number = number.to_vec();
    let mut text = vec![b'0'; digits];
    for digit in text.iter_mut().rev() {
        // Divide the number by 36 in place, by long division. The remainder is the next digit.
        let mut remainder = 0u32;
        for byte in &mut number {
            let value = (remainder << 8) | u32::from(*byte);
            *byte = (value / 36) as u8;
            remainder = value % 36;
        }
        *digit = b"0123456789abcdefghijklmnopqrstuvwxyz"[remainder as usize];
    }
    text.into_iter().map(char::from).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn verifies_the_root_digest() {
        let token = JoinToken::new("root\n", TokenSecret(5));
        let parsed: JoinToken = token.to_text().0.parse().unwrap();
        assert_eq!(parsed, token);
        assert_eq!(parsed.verify_root("root"), Ok(()));
        assert!(matches!(
            parsed.verify_root("root and another"),
            Err(TokenError::RootMismatch { .. })
        ));
    }

    #[test]
    fn rejects_malformed_tokens() {
        let good = JoinToken::new("root", TokenSecret(5)).to_text().0;
        assert_eq!(" ".parse::<JoinToken>(), Err(TokenError::Missing));
        for bad in [
            "SWMTKN-1-",
            "SWMTKN-2-x-y",
            &good[1..],
            &good[..good.len() - 1],
            &good.to_uppercase(),
        ] {
            assert_eq!(bad.parse::<JoinToken>(), Err(TokenError::Malformed), "{bad}");
        }
    }

    #[test]
    fn compares_whole_tokens() {
        let stored = JoinToken::new("root", TokenSecret(5)).to_text();
        assert!(JoinToken::matches(&stored.0, &stored));
        assert!(!JoinToken::matches(&stored.0[1..], &stored));
        assert!(!JoinToken::matches(
            &JoinToken::new("root", TokenSecret(6)).to_text().0,
            &stored
        ));
        assert!(!JoinToken::matches("", &stored));
    }

    #[test]
    fn formats_extreme_values_in_base_36() {
        assert_eq!(base36(&[0xff; 16], 25), "f5lxx1zz5pnorynqglhzmsp33");
        assert_eq!(base36(&[0; 16], 25), "0".repeat(25));
    }

    proptest! {
        #[test]
        fn reads_what_it_writes(secret: u128, root: String) {
            let token = JoinToken::new(&root, TokenSecret(secret));
            prop_assert_eq!(token.to_text().0.parse::<JoinToken>(), Ok(token));
        }
    }
}
