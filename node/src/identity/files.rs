//! The node's credentials on disk, laid as Docker lays them: `swarm-node.crt`, `swarm-node.key`, `swarm-root-ca.crt`
//! under `<data-root>/swarm/certificates/`.
//!
//! A renewal writes key and certificate. A crash between the two must not leave a pair that does not match, so the new
//! key lies in the certificate's own temporary directory until all three are there, and the directory is swapped whole.
//! The key of a manager that is locked is sealed; its certificate and the root can be read by anybody.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use shoal_manager::ca::Identity;
use shoal_manager::keys::{DataKeys, KeyError, is_sealed_pem};
use shoal_proto::model::Sensitive;

use super::Credentials;
use super::tls::{certified_key, roots};

const CERTIFICATE: &str = "swarm-node.crt";
const KEY: &str = "swarm-node.key";
const ROOT: &str = "swarm-root-ca.crt";

/// Where the credentials lie.
#[derive(Debug, Clone)]
pub struct CertificateFiles {
    directory: PathBuf,
}

/// The credentials can't be read or written.
#[derive(Debug, thiserror::Error)]
pub enum FilesError {
    /// The file system refused.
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
    /// A certificate or key cannot be parsed, or the files do not belong together.
    #[error("failed to load {path}")]
    Invalid {
        /// The file, or the directory if any of its files may be at fault.
        path: PathBuf,
        /// The parser's error.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The private key is sealed, or the keys that open it can't be had.
    #[error(transparent)]
    Key(#[from] KeyError),
}

impl CertificateFiles {
    /// Below the daemon's swarm directory.
    #[must_use]
    pub fn new(swarm_directory: &Path) -> Self {
        Self { directory: swarm_directory.join("certificates") }
    }

    /// Whose certificate is on disk; `None` when there is none. Needs no key.
    ///
    /// # Errors
    /// [`FilesError`] when a file is there and can't be read, or is none of a swarm's.
    pub fn holder(&self) -> Result<Option<Identity>, FilesError> {
        self.finish_swap()?;
        if !self.directory.exists() {
            return Ok(None);
        }
        let path = self.directory.join(CERTIFICATE);
        Identity::from_pem(&read(&path)?).map(Some).map_err(invalid(&path))
    }

    /// What is on disk; `None` when this node has none. `keys` open a private key that is sealed.
    ///
    /// # Errors
    /// [`FilesError`] when a file is there and can't be read, or is none of a swarm's.
    pub fn load(&self, keys: Option<&DataKeys>) -> Result<Option<Credentials>, FilesError> {
        if self.holder()?.is_none() {
            return Ok(None);
        }
        let [certificate_path, key_path, root_path] = [CERTIFICATE, KEY, ROOT].map(|name| self.directory.join(name));
        let (key, root) = (read(&key_path)?, read(&root_path)?);
        let key = match keys {
            _ if !is_sealed_pem(&key) => Sensitive(key),
            Some(keys) => keys.open_pem(&key).map_err(invalid(&key_path))?,
            None => return Err(KeyError::Locked.into()),
        };
        roots(&root).map_err(invalid(&root_path))?;
        let credentials = Credentials::new(read(&certificate_path)?, key, root).map_err(invalid(&self.directory))?;
        certified_key(&credentials).map_err(invalid(&key_path))?;
        Ok(Some(credentials))
    }

    /// Replaces what is on disk, as one. With `seal`, the private key is sealed.
    ///
    /// # Errors
    /// [`FilesError::Io`]; what was there before still is.
    pub fn store(&self, credentials: &Credentials, seal: Option<&DataKeys>) -> Result<(), FilesError> {
        let key = match seal {
            Some(keys) => keys.seal_pem(&credentials.key_pem)?,
            None => credentials.key_pem.0.clone(),
        };
        let fresh = self.beside("new");
        if fresh.exists() {
            fs::remove_dir_all(&fresh).map_err(|source| failed("remove", &fresh, source))?;
        }
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&fresh)
            .map_err(|source| failed("create", &fresh, source))?;
        write(&fresh.join(KEY), &key, 0o600)?;
        write(&fresh.join(ROOT), &credentials.root_pem, 0o644)?;
        write(&fresh.join(CERTIFICATE), &credentials.certificate_pem, 0o644)?;
        sync_directory(&fresh)?;
        let old = self.beside("old");
        if self.directory.exists() {
            fs::rename(&self.directory, &old).map_err(|source| failed("rename", &self.directory, source))?;
        }
        fs::rename(&fresh, &self.directory).map_err(|source| failed("rename", &fresh, source))?;
        if let Some(parent) = self.directory.parent() {
            sync_directory(parent)?;
        }
        if old.exists() {
            fs::remove_dir_all(&old).map_err(|source| failed("remove", &old, source))?;
        }
        Ok(())
    }

    /// A crash between the two renames of `store` left `.old` in place of the directory; the complete `.new` goes on.
    fn finish_swap(&self) -> Result<(), FilesError> {
        let (fresh, old) = (self.beside("new"), self.beside("old"));
        if !self.directory.exists() && old.exists() {
            let from = if fresh.join(CERTIFICATE).exists() { &fresh } else { &old };
            fs::rename(from, &self.directory).map_err(|source| failed("rename", from, source))?;
        }
        for left in [fresh, old] {
            if left.exists() {
                fs::remove_dir_all(&left).map_err(|source| failed("remove", &left, source))?;
            }
        }
        Ok(())
    }

    fn beside(&self, suffix: &str) -> PathBuf {
        self.directory.with_extension(suffix)
    }
}

fn read(path: &Path) -> Result<String, FilesError> {
    fs::read_to_string(path).map_err(|source| failed("read", path, source))
}

fn invalid<E: std::error::Error + Send + Sync + 'static>(path: &Path) -> impl FnOnce(E) -> FilesError {
    move |source| FilesError::Invalid { path: path.to_owned(), source: Box::new(source) }
}

fn write(path: &Path, text: &str, mode: u32) -> Result<(), FilesError> {
    let attempt = || {
        let mut file = fs::OpenOptions::new().write(true).create_new(true).mode(mode).open(path)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()
    };
    attempt().map_err(|source| failed("write", path, source))
}

fn sync_directory(path: &Path) -> Result<(), FilesError> {
    shoal_fs::sync_directory(path).map_err(|source| failed("sync", path, source))
}

fn failed(action: &'static str, path: &Path, source: io::Error) -> FilesError {
    FilesError::Io { action, path: path.to_owned(), source }
}
