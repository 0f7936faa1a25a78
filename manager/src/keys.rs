//! Keys for encryption at rest: the data keys, and the unlock key that encrypts them when autolock is on.
//!
//! The write-ahead log, the snapshots and, with autolock, the node's private key are encrypted with a per-node data
//! key. That key is stored in `data.key`, either in plaintext or encrypted with the swarm's unlock key, which is never
//! written to disk in plaintext. The unlock key encrypts nothing else, and the file is replaced with one atomic rename,
//! so after a crash either the old or the new unlock key works. During a data key rotation, the file holds both data
//! keys.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::{fmt, iter};

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use shoal_fs::{Durability, write_atomic};
use shoal_proto::model::Sensitive;

pub use crate::encryption::DataKey;
use crate::encryption::{FileKey, SALT_BYTES, TAG_BYTES, new_salt};
use crate::magic::has_newer_magic;

/// The current data key, plus previous keys that may still encrypt some files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataKeys {
    current: DataKey,
    previous: Vec<DataKey>,
}

/// The autolock key, which the user enters after a manager restarts.
#[derive(Clone, PartialEq, Eq)]
pub struct UnlockKey([u8; 32]);

/// The `data.key` file.
#[derive(Debug, Clone)]
pub struct KeyFile {
    path: PathBuf,
}

/// An error reading, writing or using keys.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error("failed to {action} {path}")]
    Io {
        action: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// The keys are encrypted and no unlock key was given.
    #[error("this manager's keys are encrypted: unlock it")]
    Locked,
    #[error("this manager's keys are encrypted with a different unlock key")]
    WrongKey,
    /// The file does not contain valid keys.
    #[error("failed to read {path}: it is damaged; restore it, or leave the swarm with --force and join it again")]
    Damaged { path: PathBuf },
    /// The file has a format that this version cannot read.
    #[error("failed to read {path}: a newer version of Shoal wrote it; upgrade Shoal on this node")]
    Newer {
        /// The file, which is left unchanged.
        path: PathBuf,
    },
    /// The private key is encrypted with a data key that this manager does not have, or was modified.
    #[error(
        "failed to decrypt this node's private key: it was not encrypted with this manager's data key; restore both files from the same copy"
    )]
    Undecryptable,
    /// The text is not a well-formed unlock key.
    #[error("expected an unlock key: SWMKEY-1- followed by 43 characters, as printed by 'swarm unlock-key'")]
    MalformedUnlockKey,
}

impl DataKeys {
    /// Generates a random data key.
    #[must_use]
    pub fn generate() -> Self {
        DataKey(rand::random()).into()
    }

    /// Returns a set with a new current key. The previous keys are kept for decryption.
    #[must_use]
    pub fn rotated(&self) -> Self {
        self.with_current(DataKey(rand::random()))
    }

    /// Returns only the current key, for use once all data has been re-encrypted.
    #[must_use]
    pub fn current_only(&self) -> Self {
        self.current.clone().into()
    }

    /// Returns whether there are no previous keys, so that all data uses the current one.
    #[must_use]
    pub fn is_rotation_complete(&self) -> bool {
        self.previous.is_empty()
    }

    #[must_use]
    pub fn current(&self) -> &DataKey {
        &self.current
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &DataKey> {
        iter::once(&self.current).chain(&self.previous)
    }

    pub(crate) fn with_current(&self, key: DataKey) -> Self {
        Self {
            current: key,
            previous: self.all().cloned().collect(),
        }
    }

    /// Encrypts a PEM private key and wraps the result in a PEM block with Shoal's own label.
    ///
    /// # Errors
    /// Fails if the cipher fails, which does not happen for input of this size.
    pub fn encrypt_pem(&self, pem: &Sensitive) -> Result<String, KeyError> {
        let encrypted = encrypt(&self.current, PEM_KIND, pem.0.as_bytes()).map_err(|_| KeyError::Undecryptable)?;
        let text = STANDARD.encode(encrypted);
        let lines: Vec<&str> = text
            .as_bytes()
            .chunks(PEM_LINE)
            .filter_map(|line| str::from_utf8(line).ok())
            .collect();
        Ok(format!("{PEM_BEGIN}\n{}\n{PEM_END}\n", lines.join("\n")))
    }

    /// Decrypts the output of [`DataKeys::encrypt_pem`], trying every key.
    pub fn decrypt_pem(&self, text: &str) -> Result<Sensitive, KeyError> {
        let body = text
            .trim()
            .strip_prefix(PEM_BEGIN)
            .and_then(|rest| rest.strip_suffix(PEM_END));
        let body: String = body.ok_or(KeyError::Undecryptable)?.split_whitespace().collect();
        let encrypted = STANDARD.decode(body).map_err(|_| KeyError::Undecryptable)?;
        let plain = self
            .all()
            .find_map(|key| decrypt(key, PEM_KIND, &encrypted))
            .ok_or(KeyError::Undecryptable)?;
        String::from_utf8(plain)
            .map(Sensitive)
            .map_err(|_| KeyError::Undecryptable)
    }
}

/// Returns whether the text was produced by [`DataKeys::encrypt_pem`].
#[must_use]
pub fn is_encrypted_pem(text: &str) -> bool {
    text.trim_start().starts_with(PEM_BEGIN)
}

impl From<DataKey> for DataKeys {
    fn from(current: DataKey) -> Self {
        Self {
            current,
            previous: Vec::new(),
        }
    }
}

impl UnlockKey {
    /// Generates a random unlock key.
    #[must_use]
    pub fn generate() -> Self {
        Self(rand::random())
    }

    /// Formats the key as it is shown to users.
    #[must_use]
    pub fn to_text(&self) -> Sensitive {
        Sensitive(format!("{UNLOCK_PREFIX}{}", STANDARD_NO_PAD.encode(self.0)))
    }
}

impl FromStr for UnlockKey {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        let digits = text
            .trim()
            .strip_prefix(UNLOCK_PREFIX)
            .ok_or(KeyError::MalformedUnlockKey)?;
        let bytes = STANDARD_NO_PAD
            .decode(digits)
            .map_err(|_| KeyError::MalformedUnlockKey)?;
        bytes.try_into().map(Self).map_err(|_| KeyError::MalformedUnlockKey)
    }
}

impl KeyFile {
    /// Refers to the key file in the daemon's swarm directory.
    #[must_use]
    pub fn new(swarm_directory: &Path) -> Self {
        Self {
            path: swarm_directory.join("data.key"),
        }
    }

    /// Loads the keys. Returns `None` if the file does not exist.
    ///
    /// # Errors
    /// Fails with [`KeyError::Locked`] if the file is encrypted and no unlock key is given, or [`KeyError::WrongKey`]
    /// if the unlock key is wrong.
    pub fn load(&self, unlock: Option<&UnlockKey>) -> Result<Option<DataKeys>, KeyError> {
        let bytes = match fs::read(&self.path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(self.io_error("read", source)),
        };
        if has_newer_magic(&bytes, FILE_MAGIC) {
            return Err(KeyError::Newer {
                path: self.path.clone(),
            });
        }
        let plain = match (bytes.strip_prefix(FILE_MAGIC), unlock) {
            (None, _) => bytes,
            (Some(_), None) => return Err(KeyError::Locked),
            (Some(encrypted), Some(unlock)) => {
                decrypt(&DataKey(unlock.0), FILE_KIND, encrypted).ok_or(KeyError::WrongKey)?
            }
        };
        let damaged = || KeyError::Damaged {
            path: self.path.clone(),
        };
        // The file is a sequence of whole keys, with the current one first.
        let (keys, []) = plain.as_chunks::<32>() else {
            return Err(damaged());
        };
        let (current, previous) = keys.split_first().ok_or_else(damaged)?;
        Ok(Some(DataKeys {
            current: DataKey(*current),
            previous: previous.iter().copied().map(DataKey).collect(),
        }))
    }

    /// Atomically replaces the file. The keys are stored in plaintext if there is no unlock key. On failure, the
    /// previous contents remain.
    pub fn store(&self, keys: &DataKeys, unlock: Option<&UnlockKey>) -> Result<(), KeyError> {
        let plain: Vec<u8> = keys.all().flat_map(|key| key.0).collect();
        let bytes = match unlock {
            None => plain,
            Some(unlock) => {
                let encrypted = encrypt(&DataKey(unlock.0), FILE_KIND, &plain)
                    .map_err(|source| self.io_error("encrypt", source))?;
                [FILE_MAGIC, &encrypted[..]].concat()
            }
        };
        let temporary = self.path.with_extension("new");
        let attempt = || {
            let directory = self.path.parent().unwrap_or(Path::new("."));
            DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
            write_atomic(&temporary, &self.path, &bytes, 0o600, Durability::Synced)
        };
        attempt().map_err(|source| self.io_error("write", source))
    }

    /// Removes the file, when this node is no longer a manager.
    pub fn remove(&self) -> Result<(), KeyError> {
        match fs::remove_file(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(self.io_error("remove", error)),
            _ => Ok(()),
        }
    }

    fn io_error(&self, action: &'static str, source: io::Error) -> KeyError {
        KeyError::Io {
            action,
            path: self.path.clone(),
            source,
        }
    }
}

/// Returns a random salt followed by the ciphertext, encrypted with the key derived from that salt. That key encrypts
/// only this one record, whose number is 0.
fn encrypt(key: &DataKey, kind: &'static [u8], plain: &[u8]) -> io::Result<Vec<u8>> {
    let salt = new_salt()?;
    let mut encrypted = [&salt[..], plain].concat();
    let outcome = FileKey::new(key, &salt, kind).and_then(|key| key.encrypt(0, &mut encrypted, SALT_BYTES));
    outcome.map_err(|_| io::Error::other("failed to encrypt the key"))?;
    Ok(encrypted)
}

/// Reverses [`encrypt`]. Returns `None` if the key is wrong or the data is damaged.
fn decrypt(key: &DataKey, kind: &'static [u8], encrypted: &[u8]) -> Option<Vec<u8>> {
    let (salt, encrypted) = encrypted.split_first_chunk::<SALT_BYTES>()?;
    let key = FileKey::new(key, salt, kind).ok()?;
    if encrypted.len() < TAG_BYTES {
        None
    } else {
        key.decrypt(0, encrypted).ok()
    }
}

impl fmt::Debug for UnlockKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("UnlockKey(<hidden>)")
    }
}

const UNLOCK_PREFIX: &str = "SWMKEY-1-";
/// Marks an encrypted file. Plaintext keys are random bytes, so the chance that they start with this is negligible.
const FILE_MAGIC: &[u8] = b"SHOALKY1";
const FILE_KIND: &[u8] = b"shoal data keys";
const PEM_KIND: &[u8] = b"shoal node key";
const PEM_BEGIN: &str = "-----BEGIN SHOAL ENCRYPTED PRIVATE KEY-----";
const PEM_END: &str = "-----END SHOAL ENCRYPTED PRIVATE KEY-----";
const PEM_LINE: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_decrypts_only_with_the_latest_unlock_key() {
        let directory = tempfile::tempdir().unwrap();
        let file = KeyFile::new(directory.path());
        assert_eq!(file.load(None).unwrap(), None);
        let first = DataKeys::generate();
        file.store(&first, None).unwrap();
        assert_eq!(
            fs::read(directory.path().join("data.key")).unwrap(),
            first.current().0,
            "the format that earlier releases wrote"
        );
        assert_eq!(file.load(None).unwrap(), Some(first.clone()));
        let old = UnlockKey::generate();
        let new = UnlockKey::generate();
        let both = first.rotated();
        file.store(&both, Some(&old)).unwrap();
        assert!(matches!(file.load(None), Err(KeyError::Locked)));
        assert!(matches!(file.load(Some(&new)), Err(KeyError::WrongKey)));
        assert_eq!(file.load(Some(&old)).unwrap(), Some(both.clone()));
        file.store(&both.current_only(), Some(&new)).unwrap();
        assert!(matches!(file.load(Some(&old)), Err(KeyError::WrongKey)));
        assert_eq!(file.load(Some(&new)).unwrap(), Some(both.current_only()));
        file.remove().unwrap();
        file.remove().unwrap();
        assert_eq!(file.load(None).unwrap(), None);
    }

    #[test]
    fn detects_a_damaged_file() {
        let directory = tempfile::tempdir().unwrap();
        let file = KeyFile::new(directory.path());
        for broken in [&[1u8; 31][..], &[]] {
            fs::write(directory.path().join("data.key"), broken).unwrap();
            assert!(matches!(file.load(None), Err(KeyError::Damaged { .. })));
        }
        fs::write(directory.path().join("data.key"), FILE_MAGIC).unwrap();
        assert!(matches!(
            file.load(Some(&UnlockKey::generate())),
            Err(KeyError::WrongKey)
        ));
    }

    #[test]
    fn a_newer_file_is_not_mistaken_for_unencrypted_keys() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("data.key");
        fs::write(&path, [b"SHOALKY2".as_slice(), &[0; 24]].concat()).unwrap();
        let message = KeyFile::new(directory.path()).load(None).unwrap_err().to_string();
        assert!(
            message.contains(path.to_str().unwrap()) && message.contains("upgrade"),
            "{message}"
        );
    }

    #[test]
    fn private_keys_are_encrypted_as_pem() {
        let keys = DataKeys::generate();
        let pem = Sensitive("-----BEGIN PRIVATE KEY-----\nabc\n-----END PRIVATE KEY-----\n".to_owned());
        let encrypted = keys.encrypt_pem(&pem).unwrap();
        assert!(is_encrypted_pem(&encrypted) && !is_encrypted_pem(&pem.0));
        assert!(encrypted.lines().all(|line| line.len() <= PEM_LINE) && !encrypted.contains("abc"));
        assert_eq!(keys.rotated().decrypt_pem(&encrypted).unwrap(), pem);
        assert!(matches!(
            DataKeys::generate().decrypt_pem(&encrypted),
            Err(KeyError::Undecryptable)
        ));
        assert!(matches!(
            keys.decrypt_pem(&encrypted[..encrypted.len() / 2]),
            Err(KeyError::Undecryptable)
        ));
    }

    #[test]
    fn unlock_keys_use_dockers_format() {
        let key = UnlockKey([0xfb; 32]);
        assert_eq!(key.to_text().0, "SWMKEY-1-+/v7+/v7+/v7+/v7+/v7+/v7+/v7+/v7+/v7+/v7+/s");
        assert_eq!(format!(" {}\n", key.to_text().0).parse::<UnlockKey>().unwrap(), key);
        for bad in ["", "SWMKEY-1-", "SWMKEY-1-AAAA", &key.to_text().0[9..], "SWMKEY-1-????"] {
            assert!(
                matches!(bad.parse::<UnlockKey>(), Err(KeyError::MalformedUnlockKey)),
                "{bad}"
            );
        }
        assert!(!format!("{key:?} {:?}", DataKeys::generate()).contains("251"));
    }
}
