//! Generates private keys, and parses those that users supply: PKCS#8, or the older formats that openssl and cfssl write.

use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};

use super::CaError;

/// Generates an ECDSA P-256 key. rcgen's default is P-384, which makes every handshake much slower.
pub(crate) fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}

/// Parses the first private key in a PEM text. It must be unencrypted PKCS#8 (RFC 5958), SEC 1 (RFC 5915) or PKCS#1
/// (RFC 8017).
///
/// # Errors
/// Fails if there is no key or its type is unsupported.
pub(super) fn read_private_key(pem: &str) -> Result<KeyPair, CaError> {
    let key = PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|_| CaError::Key)?;
    // rcgen is given PKCS#8, so the older formats are wrapped in it.
    let der = match &key {
        PrivateKeyDer::Pkcs8(key) => key.secret_pkcs8_der().to_vec(),
        PrivateKeyDer::Sec1(key) => {
            let key = key.secret_sec1_der();
            // PKCS#8 names the curve outside the key, so find the curve's identifier inside it.
            let curve = CURVES
                .iter()
                .find(|curve| key.windows(curve.len()).any(|part| part == **curve));
            pkcs8(&[EC_PUBLIC_KEY, curve.ok_or(CaError::Key)?].concat(), key)
        }
        PrivateKeyDer::Pkcs1(key) => pkcs8(&[RSA_ENCRYPTION, NULL].concat(), key.secret_pkcs1_der()),
        _ => return Err(CaError::Key),
    };
    KeyPair::try_from(&PrivatePkcs8KeyDer::from(der)).map_err(|_| CaError::Key)
}

/// Encodes a version 0 PrivateKeyInfo.
fn pkcs8(algorithm: &[u8], key: &[u8]) -> Vec<u8> {
    let version = [0x02, 0x01, 0x00];
    let algorithm = der(SEQUENCE, algorithm);
    let key = der(OCTET_STRING, key);
    der(SEQUENCE, &[&version, algorithm.as_slice(), &key].concat())
}

/// Encodes a DER tag, length and value. The content must be shorter than 64 KiB, which holds for keys.
fn der(tag: u8, content: &[u8]) -> Vec<u8> {
    // A length below 128 takes one byte. A greater one follows a byte that holds 0x80 plus the number of length bytes.
    let [.., high, low] = content.len().to_be_bytes();
    let head = match (high, low) {
        (0, low @ 0..0x80) => vec![tag, low],
        (0, low) => vec![tag, 0x81, low],
        (high, low) => vec![tag, 0x82, high, low],
    };
    [head.as_slice(), content].concat()
}

const SEQUENCE: u8 = 0x30;
const OCTET_STRING: u8 = 0x04;
const NULL: &[u8] = &[0x05, 0x00];
/// Object identifiers, with their tags and lengths.
const EC_PUBLIC_KEY: &[u8] = &[0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01];
const RSA_ENCRYPTION: &[u8] = &[0x06, 0x09, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01, 0x01];
/// P-256 and P-384.
const CURVES: [&[u8]; 2] = [
    &[0x06, 0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07],
    &[0x06, 0x05, 0x2b, 0x81, 0x04, 0x00, 0x22],
];

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;

    use super::*;

    /// Encodes the key as `openssl ecparam -genkey` does, with the curve after the private scalar.
    fn sec1(key: &KeyPair) -> String {
        let whole = key.serialize_der();
        let offset = whole
            .windows(5)
            .position(|part| part == [0x02, 0x01, 0x01, 0x04, 0x20])
            .unwrap();
        let (secret, public) = whole[offset..].split_at(5 + 32);
        let inner = [secret, &der(0xa0, CURVES[0]), public].concat();
        let text = STANDARD.encode(der(SEQUENCE, &inner));
        format!("-----BEGIN EC PRIVATE KEY-----\n{text}\n-----END EC PRIVATE KEY-----\n")
    }

    #[test]
    fn pkcs8_and_sec1_give_the_same_key() {
        let key = generate_key().unwrap();
        for pem in [key.serialize_pem(), sec1(&key)] {
            assert_eq!(read_private_key(&pem).unwrap().public_key_raw(), key.public_key_raw());
        }
        for wrong in [
            "nonsense",
            "-----BEGIN EC PRIVATE KEY-----\nMAA=\n-----END EC PRIVATE KEY-----\n",
        ] {
            assert!(matches!(read_private_key(wrong), Err(CaError::Key)), "{wrong}");
        }
    }
}
