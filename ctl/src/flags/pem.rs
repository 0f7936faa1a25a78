//! Flags that name a file with a certificate or a key.

use std::fs::File;

use shoal_client::limits::CLIENT_FILE_BYTES_MAX;
use shoal_console::error::reason;
use shoal_console::input::read_bounded;

#[derive(Debug, thiserror::Error)]
pub(crate) enum PemError {
    #[error("open {0}: {reason}", reason = reason(.1))]
    File(String, std::io::Error),
    #[error("file contents must be in PEM format")]
    Form,
}

/// Reads a PEM file. Validating its contents is left to the daemon.
pub(crate) fn pem_file(path: &str) -> Result<String, PemError> {
    let bytes = File::open(path).and_then(|file| read_bounded(file, CLIENT_FILE_BYTES_MAX));
    let bytes = bytes.map_err(|error| PemError::File(path.to_owned(), error))?;
    let text = shoal_syntax::text::pem(&bytes);
    if text.contains("-----BEGIN ") {
        Ok(text)
    } else {
        Err(PemError::Form)
    }
}
