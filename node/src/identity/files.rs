//! The node's credentials on disk, in Docker's layout: `swarm-node.crt`, `swarm-node.key` and `swarm-root-ca.crt` under
//! `<data-root>/swarm/certificates/`.
//!
//! A renewal replaces both the key and the certificate, and a crash must not leave a mismatched pair. All three files
//! are therefore written to a temporary directory, which is then swapped in. A locked manager's key is encrypted. The
//! certificate and the root are not secret.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use shoal_manager::ca::{Identity, Validity};
use shoal_manager::keys::{DataKeys, KeyError, is_encrypted_pem};
use shoal_proto::model::{Sensitive, Timestamp};

use super::Credentials;
use super::tls::{certified_key, roots};

const CERTIFICATE: &str = "swarm-node.crt";
const KEY: &str = "swarm-node.key";
const ROOT: &str = "swarm-root-ca.crt";

/// The directory that holds the credentials.
#[derive(Debug, Clone)]
pub struct CertificateFiles {
    directory: PathBuf,
}

/// The credentials cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum FilesError {
    /// A file system operation failed.
    #[error("failed to {action} {path}")]
    Io {
        /// The operation, as a verb.
        action: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// A certificate or key cannot be parsed, or the files do not belong together.
    #[error("failed to load {path}")]
    Invalid {
        /// The file, or the directory if any of its files may be at fault.
        path: PathBuf,
        /// The parser's error.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The private key is encrypted, or the keys that decrypt it are unavailable.
    #[error(transparent)]
    Key(#[from] KeyError),
}

impl CertificateFiles {
    /// Uses `certificates/` under the daemon's swarm directory.
    #[must_use]
    pub fn new(swarm_directory: &Path) -> Self {
        Self {
            directory: swarm_directory.join("certificates"),
        }
    }

    /// Returns the identity in the stored certificate, or `None` if there is none. Does not need the private key.
    ///
    /// # Errors
    /// Fails if the certificate exists but is unreadable or is not a swarm node certificate.
    pub fn holder(&self) -> Result<Option<Identity>, FilesError> {
        self.finish_swap()?;
        if !self.directory.exists() {
            return Ok(None);
        }
        let path = self.directory.join(CERTIFICATE);
        Identity::from_pem(&read(&path)?).map(Some).map_err(invalid(&path))
    }

    /// Returns when the certificate and the root CA expire. Does not need the private key, and changes no file.
    ///
    /// # Errors
    /// Fails if either is missing or invalid.
    pub fn expiry(&self) -> Result<[Timestamp; 2], FilesError> {
        let expiry_of = |name: &str| {
            let path = self.directory.join(name);
            Validity::from_pem(&read(&path)?)
                .map(|validity| validity.not_after)
                .map_err(invalid(&path))
        };
        Ok([expiry_of(CERTIFICATE)?, expiry_of(ROOT)?])
    }

    /// Loads the credentials, or returns `None` if the node has none. `keys` decrypts an encrypted private key.
    ///
    /// # Errors
    /// Fails if a file is unreadable or invalid, or if the key is encrypted and `keys` is `None`.
    pub fn load(&self, keys: Option<&DataKeys>) -> Result<Option<Credentials>, FilesError> {
        if self.holder()?.is_none() {
            return Ok(None);
        }
        let [certificate_path, key_path, root_path] = [CERTIFICATE, KEY, ROOT].map(|name| self.directory.join(name));
        let key = read(&key_path)?;
        let root = read(&root_path)?;
        let key = if is_encrypted_pem(&key) {
            let data_keys = keys.ok_or(KeyError::Locked)?;
            data_keys.decrypt_pem(&key).map_err(invalid(&key_path))?
        } else {
            Sensitive(key)
        };
        // The root and the key are parsed here only to report an unusable file by its path.
        roots(&root).map_err(invalid(&root_path))?;
        let credentials = Credentials::new(read(&certificate_path)?, key, root).map_err(invalid(&self.directory))?;
        certified_key(&credentials).map_err(invalid(&key_path))?;
        Ok(Some(credentials))
    }

    /// Atomically replaces the stored credentials. If `encryption` is set, the private key is encrypted with it.
    ///
    /// # Errors
    /// On failure, either the previous or the new credentials are on disk, and never a mix of both.
    pub fn store(&self, credentials: &Credentials, encryption: Option<&DataKeys>) -> Result<(), FilesError> {
        let key = match encryption {
            Some(keys) => keys.encrypt_pem(&credentials.key_pem)?,
            None => credentials.key_pem.0.clone(),
        };
        // An earlier call may have failed and left `.old` behind, which would block the first rename.
        self.finish_swap()?;
        let fresh = self.sibling("new");
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&fresh)
            .map_err(|source| failed("create", &fresh, source))?;
        write(&fresh.join(KEY), &key, 0o600)?;
        write(&fresh.join(ROOT), &credentials.root_pem, 0o644)?;
        write(&fresh.join(CERTIFICATE), &credentials.certificate_pem, 0o644)?;
        sync_directory(&fresh)?;
        let old = self.sibling("old");
        if self.directory.exists() {
            fs::rename(&self.directory, &old).map_err(|source| failed("rename", &self.directory, source))?;
        }
        fs::rename(&fresh, &self.directory).map_err(|source| failed("rename", &fresh, source))?;
        if let Some(parent) = self.directory.parent() {
            sync_directory(parent)?;
        }
        remove_tree(&old)
    }

    /// Recovers from a crash between the two renames in `store`, which leaves `.old` but no live directory. Prefers
    /// `.new` if it is complete.
    fn finish_swap(&self) -> Result<(), FilesError> {
        let fresh = self.sibling("new");
        let old = self.sibling("old");
        if !self.directory.exists() && old.exists() {
            let from = if fresh.join(CERTIFICATE).exists() { &fresh } else { &old };
            fs::rename(from, &self.directory).map_err(|source| failed("rename", from, source))?;
        }
        remove_tree(&fresh)?;
        remove_tree(&old)
    }

    fn sibling(&self, suffix: &str) -> PathBuf {
        self.directory.with_extension(suffix)
    }
}

fn read(path: &Path) -> Result<String, FilesError> {
    fs::read_to_string(path).map_err(|source| failed("read", path, source))
}

fn invalid<E: std::error::Error + Send + Sync + 'static>(path: &Path) -> impl FnOnce(E) -> FilesError {
    move |source| FilesError::Invalid {
        path: path.to_owned(),
        source: Box::new(source),
    }
}

fn write(path: &Path, text: &str, mode: u32) -> Result<(), FilesError> {
    let attempt = || {
        let mut file = fs::OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(path)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()
    };
    attempt().map_err(|source| failed("write", path, source))
}

fn remove_tree(path: &Path) -> Result<(), FilesError> {
    shoal_fs::remove_tree(path).map_err(|source| failed("remove", path, source))
}

fn sync_directory(path: &Path) -> Result<(), FilesError> {
    shoal_fs::sync_directory(path).map_err(|source| failed("sync", path, source))
}

fn failed(action: &'static str, path: &Path, source: io::Error) -> FilesError {
    FilesError::Io {
        action,
        path: path.to_owned(),
        source,
    }
}
