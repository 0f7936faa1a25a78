//! Flags that name a file with a certificate or a key.

use crate::error::reason;

#[derive(Debug, thiserror::Error)]
pub(crate) enum PemError {
    #[error("open {0}: {reason}", reason = reason(.1))]
    File(String, std::io::Error),
    #[error("file contents must be in PEM format")]
    Form,
}

/// Reads a PEM file. Validating its contents is left to the daemon.
pub(crate) fn pem_file(path: &str) -> Result<String, PemError> {
    let bytes = std::fs::read(path).map_err(|error| PemError::File(path.to_owned(), error))?;
    String::from_utf8(bytes).ok().filter(|text| text.contains("-----BEGIN ")).ok_or(PemError::Form)
}
