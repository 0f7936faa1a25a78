//! Builds the TLS client configuration from PEM files.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, InconsistentKeys, RootCertStore};
use shoal_console::error::Error;
use shoal_console::input;
use shoal_tls::Verifier;

use crate::config::is_missing;
use crate::limits::CLIENT_FILE_BYTES_MAX;

#[derive(Debug)]
pub(crate) struct TlsSettings {
    /// Whether to verify the daemon's certificate.
    pub(crate) verify: bool,
    /// `None` trusts the system's CAs.
    pub(crate) ca: Option<PathBuf>,
    /// The client certificate and its key.
    pub(crate) identity: Option<(PathBuf, PathBuf)>,
}

/// Returns the paths of `cert.pem` and `key.pem` in `dir`, or `None` if neither exists.
pub(crate) fn identity_in(dir: &Path) -> Option<(PathBuf, PathBuf)> {
    let cert = dir.join("cert.pem");
    let key = dir.join("key.pem");
    if is_missing(&cert) && is_missing(&key) {
        return None;
    }
    Some((cert, key))
}

impl TlsSettings {
    pub(crate) fn load(&self) -> Result<Arc<ClientConfig>, Error> {
        let builder = ClientConfig::builder_with_provider(Arc::new(shoal_tls::provider()))
            .with_safe_default_protocol_versions()
            .map_err(Error::Tls)?;
        let builder = if self.verify {
            builder.with_root_certificates(roots(self.ca.as_deref())?)
        } else {
            builder
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(Verifier::insecure()))
        };
        Ok(Arc::new(match &self.identity {
            Some((cert, key)) => {
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key_pair(cert, key)?)))
            }
            None => builder.with_no_client_auth(),
        }))
    }
}

fn roots(ca: Option<&Path>) -> Result<RootCertStore, Error> {
    let mut roots = RootCertStore::empty();
    let Some(path) = ca else {
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        return Ok(roots);
    };
    for certificate in certificates(path)? {
        roots.add(certificate).map_err(|error| invalid(path, error))?;
    }
    Ok(roots)
}

fn key_pair(cert: &Path, key: &Path) -> Result<CertifiedKey, Error> {
    let chain = certificates(cert)?;
    let der = PrivateKeyDer::from_pem_slice(&read_pem(key)?)
        .map_err(|_| invalid(key, "expected an unencrypted private key in PEM format"))?;
    let signer = shoal_tls::provider()
        .key_provider
        .load_private_key(der)
        .map_err(|error| invalid(key, error))?;
    let pair = CertifiedKey::new(chain, signer);
    // rustls cannot parse the X.509 v1 certificates that OpenSSL before 3.2 can issue, so only a proven mismatch fails.
    if let Err(rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) = pair.keys_match() {
        return Err(invalid(
            key,
            format!("the key does not match the certificate {}", cert.display()),
        ));
    }
    Ok(pair)
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let pem = read_pem(path)?;
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem).collect();
    match parsed {
        Ok(certificates) if !certificates.is_empty() => Ok(certificates),
        Ok(_) | Err(_) => Err(invalid(path, "expected a certificate in PEM format")),
    }
}

fn read_pem(path: &Path) -> Result<Vec<u8>, Error> {
    Ok(shoal_syntax::text::pem(&input::read(path, CLIENT_FILE_BYTES_MAX)?).into_bytes())
}

fn invalid(path: &Path, reason: impl ToString) -> Error {
    Error::TlsFile {
        path: path.to_owned(),
        reason: reason.to_string(),
    }
}
