//! What opens a manager's disk: the data keys, and the unlock key that seals them while managers are locked.
//!
//! The log, the snapshots and, while managers are locked, the node's private key lie under a data key of this host. It is in
//! `data.key`, in the clear or sealed under the swarm's unlock key, which is on no disk. Nothing else is sealed under the
//! unlock key, and the file is replaced by one rename: whenever a manager is cut off, it starts with the old unlock key or
//! with the new one. While a data key takes over from another, the file holds both.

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

use crate::magic::has_newer_magic;
pub use crate::seal::DataKey;
use crate::seal::{FileKey, SALT_BYTES, TAG_BYTES, new_salt};

/// The data key in use, and those before it under which something may still lie.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataKeys {
    current: DataKey,
    former: Vec<DataKey>,
}

/// What people keep, and type after a manager has restarted.
#[derive(Clone, PartialEq, Eq)]
pub struct UnlockKey([u8; 32]);

/// `data.key`.
#[derive(Debug, Clone)]
pub struct KeyFile {
    path: PathBuf,
}

/// Keys can't be read, written or used.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// The disk refused.
    #[error("failed to {action} {path}")]
    Io {
        /// What was being done.
        action: &'static str,
        /// With what.
        path: PathBuf,
        /// Why not.
        #[source]
        source: io::Error,
    },
    /// The keys are sealed, and no unlock key was given.
    #[error("the keys of this manager are sealed: unlock it")]
    Locked,
    /// Another unlock key sealed them.
    #[error("the keys of this manager are sealed under another unlock key")]
    WrongKey,
    /// The file holds no keys.
    #[error("failed to read {path}: it is damaged; restore it, or leave the swarm with --force and join it again")]
    Damaged {
        /// Which.
        path: PathBuf,
    },
    /// The file has a format that this version cannot read.
    #[error("failed to read {path}: a newer version of Shoal wrote it; upgrade Shoal on this node")]
    Newer {
        /// The file, which is left unchanged.
        path: PathBuf,
    },
    /// Text is sealed under a data key that this manager does not have, or was changed.
    #[error(
        "failed to open this node's private key: it was not sealed by this manager; restore the files that belong together"
    )]
    Foreign,
    /// The text is no unlock key.
    #[error("an unlock key is expected: SWMKEY-1- and 43 more characters, as 'swarm unlock-key' prints it")]
    NoUnlockKey,
}

impl DataKeys {
    /// A new one.
    #[must_use]
    pub fn generate() -> Self {
        DataKey(rand::random()).into()
    }

    /// A new one in use; what lies under those of before can still be opened.
    #[must_use]
    pub fn renewed(&self) -> Self {
        self.succeeded_by(DataKey(rand::random()))
    }

    /// Only the one in use: nothing lies under the others any longer.
    #[must_use]
    pub fn settled(&self) -> Self {
        self.current.clone().into()
    }

    /// Whether nothing can lie under another than the one in use.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.former.is_empty()
    }

    /// The one in use.
    #[must_use]
    pub fn current(&self) -> &DataKey {
        &self.current
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &DataKey> {
        iter::once(&self.current).chain(&self.former)
    }

    pub(crate) fn succeeded_by(&self, key: DataKey) -> Self {
        Self { current: key, former: self.all().cloned().collect() }
    }

    /// A private key's PEM, sealed: PEM of another label.
    ///
    /// # Errors
    /// [`KeyError::Foreign`] when the cipher fails, which it does for none of a key's length.
    pub fn seal_pem(&self, pem: &Sensitive) -> Result<String, KeyError> {
        let sealed = seal(&self.current, PEM_KIND, pem.0.as_bytes()).map_err(|_| KeyError::Foreign)?;
        let text = STANDARD.encode(sealed);
        let lines: Vec<&str> = text.as_bytes().chunks(PEM_LINE).filter_map(|line| str::from_utf8(line).ok()).collect();
        Ok(format!("{PEM_BEGIN}\n{}\n{PEM_END}\n", lines.join("\n")))
    }

    /// What [`DataKeys::seal_pem`] sealed.
    ///
    /// # Errors
    /// [`KeyError::Foreign`].
    pub fn open_pem(&self, text: &str) -> Result<Sensitive, KeyError> {
        let body = text.trim().strip_prefix(PEM_BEGIN).and_then(|rest| rest.strip_suffix(PEM_END));
        let body: String = body.ok_or(KeyError::Foreign)?.split_whitespace().collect();
        let sealed = STANDARD.decode(body).map_err(|_| KeyError::Foreign)?;
        let plain = self.all().find_map(|key| open(key, PEM_KIND, &sealed)).ok_or(KeyError::Foreign)?;
        String::from_utf8(plain).map(Sensitive).map_err(|_| KeyError::Foreign)
    }
}

/// Whether a private key's PEM is one that [`DataKeys::seal_pem`] made.
#[must_use]
pub fn is_sealed_pem(text: &str) -> bool {
    text.trim_start().starts_with(PEM_BEGIN)
}

impl From<DataKey> for DataKeys {
    fn from(current: DataKey) -> Self {
        Self { current, former: Vec::new() }
    }
}

impl UnlockKey {
    /// A new one.
    #[must_use]
    pub fn generate() -> Self {
        Self(rand::random())
    }

    /// As people keep it.
    #[must_use]
    pub fn to_text(&self) -> Sensitive {
        Sensitive(format!("{UNLOCK_PREFIX}{}", STANDARD_NO_PAD.encode(self.0)))
    }
}

impl FromStr for UnlockKey {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        let digits = text.trim().strip_prefix(UNLOCK_PREFIX).ok_or(KeyError::NoUnlockKey)?;
        let bytes = STANDARD_NO_PAD.decode(digits).map_err(|_| KeyError::NoUnlockKey)?;
        bytes.try_into().map(Self).map_err(|_| KeyError::NoUnlockKey)
    }
}

impl KeyFile {
    /// Below the daemon's swarm directory.
    #[must_use]
    pub fn new(swarm_directory: &Path) -> Self {
        Self { path: swarm_directory.join("data.key") }
    }

    /// What it holds; `None` when it is not there.
    ///
    /// # Errors
    /// [`KeyError::Locked`] when it is sealed and there is no unlock key, [`KeyError::WrongKey`] when that is another.
    pub fn load(&self, unlock: Option<&UnlockKey>) -> Result<Option<DataKeys>, KeyError> {
        let bytes = match fs::read(&self.path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(self.failed("read", source)),
        };
        if has_newer_magic(&bytes, FILE_MAGIC) {
            return Err(KeyError::Newer { path: self.path.clone() });
        }
        let plain = match (bytes.strip_prefix(FILE_MAGIC), unlock) {
            (None, _) => bytes,
            (Some(_), None) => return Err(KeyError::Locked),
            (Some(sealed), Some(unlock)) => open(&DataKey(unlock.0), FILE_KIND, sealed).ok_or(KeyError::WrongKey)?,
        };
        let damaged = || KeyError::Damaged { path: self.path.clone() };
        let (keys, []) = plain.as_chunks::<32>() else { return Err(damaged()) };
        let (current, former) = keys.split_first().ok_or_else(damaged)?;
        Ok(Some(DataKeys { current: DataKey(*current), former: former.iter().copied().map(DataKey).collect() }))
    }

    /// Replaces what it holds, in the clear without an unlock key.
    ///
    /// # Errors
    /// [`KeyError::Io`]; what was there before still is.
    pub fn store(&self, keys: &DataKeys, unlock: Option<&UnlockKey>) -> Result<(), KeyError> {
        let plain: Vec<u8> = keys.all().flat_map(|key| key.0).collect();
        let bytes = match unlock {
            None => plain,
            Some(unlock) => {
                let sealed =
                    seal(&DataKey(unlock.0), FILE_KIND, &plain).map_err(|source| self.failed("seal", source))?;
                [FILE_MAGIC, &sealed[..]].concat()
            }
        };
        let fresh = self.path.with_extension("new");
        let attempt = || {
            let directory = self.path.parent().unwrap_or(Path::new("."));
            DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
            write_atomic(&fresh, &self.path, &bytes, 0o600, Durability::Synced)
        };
        attempt().map_err(|source| self.failed("write", source))
    }

    /// Removes it: this node is no manager any longer.
    ///
    /// # Errors
    /// [`KeyError::Io`].
    pub fn remove(&self) -> Result<(), KeyError> {
        match fs::remove_file(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(self.failed("remove", error)),
            _ => Ok(()),
        }
    }

    fn failed(&self, action: &'static str, source: io::Error) -> KeyError {
        KeyError::Io { action, path: self.path.clone(), source }
    }
}

/// A salt, and what is sealed under the key that goes with it.
fn seal(key: &DataKey, kind: &'static [u8], plain: &[u8]) -> io::Result<Vec<u8>> {
    let salt = new_salt()?;
    let mut sealed = [&salt[..], plain].concat();
    let key = FileKey::new(key, &salt, kind).and_then(|key| key.seal(0, &mut sealed, SALT_BYTES));
    key.map_err(|_| io::Error::other("the cipher failed"))?;
    Ok(sealed)
}

fn open(key: &DataKey, kind: &'static [u8], sealed: &[u8]) -> Option<Vec<u8>> {
    let (salt, sealed) = sealed.split_first_chunk::<SALT_BYTES>()?;
    let key = FileKey::new(key, salt, kind).ok()?;
    if sealed.len() < TAG_BYTES { None } else { key.open(0, sealed).ok() }
}

impl fmt::Debug for UnlockKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("UnlockKey(<hidden>)")
    }
}

const UNLOCK_PREFIX: &str = "SWMKEY-1-";
/// Keys in the clear are random bytes: none begins so in the life of this world.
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
    fn the_file_opens_with_the_key_that_sealed_it_last() {
        let folder = tempfile::tempdir().unwrap();
        let file = KeyFile::new(folder.path());
        assert_eq!(file.load(None).unwrap(), None);
        let first = DataKeys::generate();
        file.store(&first, None).unwrap();
        assert_eq!(fs::read(folder.path().join("data.key")).unwrap(), first.current().0, "as releases before wrote it");
        assert_eq!(file.load(None).unwrap(), Some(first.clone()));
        let (old, new) = (UnlockKey::generate(), UnlockKey::generate());
        let both = first.renewed();
        file.store(&both, Some(&old)).unwrap();
        assert!(matches!(file.load(None), Err(KeyError::Locked)));
        assert!(matches!(file.load(Some(&new)), Err(KeyError::WrongKey)));
        assert_eq!(file.load(Some(&old)).unwrap(), Some(both.clone()));
        file.store(&both.settled(), Some(&new)).unwrap();
        assert!(matches!(file.load(Some(&old)), Err(KeyError::WrongKey)));
        assert_eq!(file.load(Some(&new)).unwrap(), Some(both.settled()));
        file.remove().unwrap();
        file.remove().unwrap();
        assert_eq!(file.load(None).unwrap(), None);
    }

    #[test]
    fn a_damaged_file_is_told_apart() {
        let folder = tempfile::tempdir().unwrap();
        let file = KeyFile::new(folder.path());
        for broken in [&[1u8; 31][..], &[]] {
            fs::write(folder.path().join("data.key"), broken).unwrap();
            assert!(matches!(file.load(None), Err(KeyError::Damaged { .. })));
        }
        fs::write(folder.path().join("data.key"), FILE_MAGIC).unwrap();
        assert!(matches!(file.load(Some(&UnlockKey::generate())), Err(KeyError::WrongKey)));
    }

    #[test]
    fn a_newer_file_is_not_mistaken_for_unencrypted_keys() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("data.key");
        fs::write(&path, [b"SHOALKY2".as_slice(), &[0; 24]].concat()).unwrap();
        let message = KeyFile::new(directory.path()).load(None).unwrap_err().to_string();
        assert!(message.contains(path.to_str().unwrap()) && message.contains("upgrade"), "{message}");
    }

    #[test]
    fn private_keys_are_sealed_as_pem() {
        let keys = DataKeys::generate();
        let pem = Sensitive("-----BEGIN PRIVATE KEY-----\nabc\n-----END PRIVATE KEY-----\n".to_owned());
        let sealed = keys.seal_pem(&pem).unwrap();
        assert!(is_sealed_pem(&sealed) && !is_sealed_pem(&pem.0));
        assert!(sealed.lines().all(|line| line.len() <= PEM_LINE) && !sealed.contains("abc"));
        assert_eq!(keys.renewed().open_pem(&sealed).unwrap(), pem);
        assert!(matches!(DataKeys::generate().open_pem(&sealed), Err(KeyError::Foreign)));
        assert!(matches!(keys.open_pem(&sealed[..sealed.len() / 2]), Err(KeyError::Foreign)));
    }

    #[test]
    fn unlock_keys_are_written_as_docker_writes_them() {
        let key = UnlockKey([0xfb; 32]);
        assert_eq!(key.to_text().0, "SWMKEY-1-+/v7+/v7+/v7+/v7+/v7+/v7+/v7+/v7+/v7+/v7+/s");
        assert_eq!(format!(" {}\n", key.to_text().0).parse::<UnlockKey>().unwrap(), key);
        for bad in ["", "SWMKEY-1-", "SWMKEY-1-AAAA", &key.to_text().0[9..], "SWMKEY-1-????"] {
            assert!(matches!(bad.parse::<UnlockKey>(), Err(KeyError::NoUnlockKey)), "{bad}");
        }
        assert!(!format!("{key:?} {:?}", DataKeys::generate()).contains("251"));
    }
}
