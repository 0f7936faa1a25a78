//! Encryption at rest: AES-256-GCM with a derived key per file.
//!
//! A nonce must never be reused with the same key. Each file therefore has its own key: HKDF-SHA256 of the data key,
//! with 32 random bytes from the file's header as salt and the file's kind as context. Records in a file are numbered
//! from zero, and the number is the nonce. A number is never reused, because one [`FileKey`] writes the whole file, a
//! file is never appended to after a restart (opening starts a new file), and a failed write closes the store. The
//! number also binds a record to its position, so a moved, repeated or omitted record fails to decrypt.

use std::fmt;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf;
use ring::rand::{SecureRandom, SystemRandom};

pub(crate) const SALT_BYTES: usize = 32;
/// The size of the authentication tag that encryption appends.
pub(crate) const TAG_BYTES: usize = 16;

/// Encrypts or decrypts the records of one file.
pub(crate) struct FileKey(LessSafeKey);

/// A cipher operation failed. For decryption, the key or record number is wrong, or the data was modified.
#[derive(Debug)]
pub(crate) struct CipherError;

/// Generates a random salt for a new file.
pub(crate) fn new_salt() -> Result<[u8; SALT_BYTES], std::io::Error> {
    let mut salt = [0; SALT_BYTES];
    SystemRandom::new()
        .fill(&mut salt)
        .map_err(|_| std::io::Error::other("the system random number generator failed"))?;
    Ok(salt)
}

impl FileKey {
    /// Derives the key for the file with this salt. `kind` separates the keys of different file types.
    pub(crate) fn new(key: &DataKey, salt: &[u8; SALT_BYTES], kind: &'static [u8]) -> Result<Self, CipherError> {
        let extracted = hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(&key.0);
        let context = [kind];
        let derived = extracted.expand(&context, &AES_256_GCM).map_err(|_| CipherError)?;
        Ok(Self(LessSafeKey::new(UnboundKey::from(derived))))
    }

    /// Encrypts `record[from..]` in place and appends the tag.
    pub(crate) fn encrypt(&self, number: u64, record: &mut Vec<u8>, from: usize) -> Result<(), CipherError> {
        let tag = self
            .0
            .seal_in_place_separate_tag(nonce(number), Aad::empty(), &mut record[from..])
            .map_err(|_| CipherError)?;
        record.extend_from_slice(tag.as_ref());
        Ok(())
    }

    /// Decrypts a record with its tag.
    pub(crate) fn decrypt(&self, number: u64, encrypted: &[u8]) -> Result<Vec<u8>, CipherError> {
        let mut record = encrypted.to_vec();
        let length = self
            .0
            .open_in_place(nonce(number), Aad::empty(), &mut record)
            .map_err(|_| CipherError)?
            .len();
        record.truncate(length);
        Ok(record)
    }
}

fn nonce(number: u64) -> Nonce {
    let mut bytes = [0; NONCE_LEN];
    bytes[NONCE_LEN - 8..].copy_from_slice(&number.to_be_bytes());
    Nonce::assume_unique_for_key(bytes)
}

/// A random 32-byte key that encrypts a manager's log, snapshots and private key.
#[derive(Clone, PartialEq, Eq)]
pub struct DataKey(pub [u8; 32]);

impl fmt::Debug for DataKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("DataKey(<hidden>)")
    }
}
