//! Reads Docker's client configuration directory: `config.json` and the context store.
//!
//! `docker context` writes these files; `shoal` only reads them. A file that exists but cannot be read or parsed is an
//! error, because ignoring it could send a command to the wrong daemon.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde::de::DeserializeOwned;
use sha2::{Digest, Sha256};

use crate::error::Error;
use crate::input;
use crate::limits::CLIENT_FILE_BYTES_MAX;

/// The configuration directory, such as `~/.docker`. It need not exist.
#[derive(Clone, Debug)]
pub(crate) struct ConfigDir(pub(super) PathBuf);

/// The Docker endpoint of a context.
#[derive(Debug, Deserialize)]
pub(super) struct Context {
    #[serde(rename = "Host")]
    pub(super) host: String,
    #[serde(rename = "SkipTLSVerify", default)]
    pub(super) skip_tls_verify: bool,
    /// Holds `ca.pem`, `cert.pem` and `key.pem`, if the context has them.
    #[serde(skip)]
    pub(super) tls_dir: PathBuf,
}

impl ConfigDir {
    /// Parses the part of `config.json` that `T` describes.
    pub(super) fn settings<T: DeserializeOwned + Default>(&self) -> Result<T, Error> {
        Ok(read_json(&self.0.join("config.json"))?.unwrap_or_default())
    }

    /// Returns the context that `docker context use` selected.
    pub(super) fn current_context(&self) -> Result<Option<String>, Error> {
        #[derive(Default, Deserialize)]
        struct Settings {
            #[serde(rename = "currentContext")]
            current_context: Option<String>,
        }
        Ok(self.settings::<Settings>()?.current_context.filter(|name| !name.is_empty()))
    }

    /// Loads a context. Returns `None` if it does not exist or has no Docker endpoint.
    pub(super) fn context(&self, name: &str) -> Result<Option<Context>, Error> {
        #[derive(Deserialize)]
        struct Metadata {
            #[serde(rename = "Endpoints")]
            endpoints: BTreeMap<String, serde_json::Value>,
        }
        let id: String = Sha256::digest(name).iter().map(|byte| format!("{byte:02x}")).collect();
        let path = self.0.join("contexts/meta").join(&id).join("meta.json");
        let endpoint = read_json::<Metadata>(&path)?.and_then(|mut metadata| metadata.endpoints.remove("docker"));
        let Some(endpoint) = endpoint else { return Ok(None) };
        let context: Context = serde_json::from_value(endpoint).map_err(|source| Error::ConfigFile { path, source })?;
        Ok(Some(Context { tls_dir: self.0.join("contexts/tls").join(id).join("docker"), ..context }))
    }
}

/// Returns `None` for a missing or empty file.
fn read_json<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, Error> {
    if is_missing(path) {
        return Ok(None);
    }
    let text = input::read_text(path, CLIENT_FILE_BYTES_MAX)?;
    if text.trim_ascii().is_empty() {
        return Ok(None);
    }
    serde_json::from_str(&text).map(Some).map_err(|source| Error::ConfigFile { path: path.to_owned(), source })
}

/// Whether the file certainly does not exist. A file in an unreadable directory does not count as missing.
pub(super) fn is_missing(path: &Path) -> bool {
    path.metadata().is_err_and(|error| matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory))
}
