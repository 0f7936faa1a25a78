//! TLS settings for a registry: the system's certificates, `certs.d` directories and server verification.
//!
//! As in Docker, `*.crt` files hold trusted certificates, and `NAME.cert` with `NAME.key` is a client certificate.
//! Nothing is cached, so changed files apply to the next pull and an idle daemon holds no certificates.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig, InconsistentKeys, RootCertStore};
use shoal_syntax::human::byte_size;
use shoal_tls::{Trusted, Verifier};

use crate::error::ImageError;
use crate::limits;

/// Where the certificates for one server come from. The default trusts nothing.
#[derive(Debug, Default)]
pub(super) struct TlsSources {
    /// Accept any server certificate.
    pub(super) insecure: bool,
    pub(super) system: Arc<Vec<CertificateDer<'static>>>,
    /// Directories with trusted certificates.
    pub(super) trust: Vec<PathBuf>,
    /// Directories with client certificates. The first certificate found is used.
    pub(super) identity: Vec<PathBuf>,
}

impl TlsSources {
    /// Reads the directories and returns the client configuration. Blocks if there are any.
    pub(super) fn load(&self) -> Result<ClientConfig, ImageError> {
        // Select the provider explicitly, because another crate in the build may enable a second one.
        let provider = Arc::new(shoal_tls::provider());
        let verifier = if self.insecure {
            Verifier::insecure()
        } else {
            Verifier::trusting(self.trusted()?)
        };
        let identity = self.client_certificate(&provider)?;
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let builder = builder.map_err(|error| ImageError::malformed("TLS configuration", error.to_string()))?;
        let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
        Ok(match identity {
            Some(identity) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))),
            None => builder.with_no_client_auth(),
        })
    }

    fn trusted(&self) -> Result<Trusted, ImageError> {
        let mut trusted = Trusted {
            roots: RootCertStore::empty(),
            listed: self.system.to_vec(),
            check_listed: check_validity,
        };
        trusted.roots.add_parsable_certificates(self.system.iter().cloned());
        for path in list(&self.trust, &["crt"])? {
            for certificate in read_certificates(&path)? {
                trusted
                    .roots
                    .add(certificate.clone())
                    .map_err(|error| invalid(&path, error))?;
                trusted.listed.push(certificate);
            }
        }
        Ok(trusted)
    }

    fn client_certificate(&self, provider: &CryptoProvider) -> Result<Option<CertifiedKey>, ImageError> {
        let Some(found) = list(&self.identity, &["cert", "key"])?.into_iter().next() else {
            return Ok(None);
        };
        let certificate_path = found.with_extension("cert");
        let key_path = found.with_extension("key");
        if !certificate_path.exists() || !key_path.exists() {
            return Err(invalid(
                &found,
                "a client certificate needs NAME.cert and NAME.key; name a CA certificate NAME.crt",
            ));
        }
        // The parser's error is discarded, because it may quote the private key.
        let key = PrivateKeyDer::from_pem_slice(&read_pem(&key_path)?);
        let key = key.map_err(|_| invalid(&key_path, "it contains no unencrypted private key in PEM format"))?;
        let key = provider
            .key_provider
            .load_private_key(key)
            .map_err(|error| invalid(&key_path, error))?;
        let identity = CertifiedKey::new(read_certificates(&certificate_path)?, key);
        // Only a definite mismatch is an error here. The check also fails for the version 1 certificates of `openssl
        // x509 -req`, which rustls cannot parse but a server may accept.
        if identity.keys_match() == Err(rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) {
            return Err(invalid(
                &key_path,
                format!("it is not the key of {}", certificate_path.display()),
            ));
        }
        Ok(Some(identity))
    }
}

/// Reads the system's trusted certificates. Blocks.
pub(super) fn system_certificates() -> Arc<Vec<CertificateDer<'static>>> {
    let found = rustls_native_certs::load_native_certs();
    for error in &found.errors {
        tracing::warn!(%error, "failed to read some system certificates");
    }
    Arc::new(found.certs)
}

/// Returns the files that have one of the extensions, by directory and then by name. Missing directories are skipped.
fn list(directories: &[PathBuf], extensions: &[&str]) -> Result<Vec<PathBuf>, ImageError> {
    let mut found = Vec::new();
    for directory in directories {
        let entries = match fs::read_dir(directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            entries => entries.map_err(|error| invalid(directory, error))?,
        };
        let paths: io::Result<Vec<PathBuf>> = entries.map(|entry| entry.map(|entry| entry.path())).collect();
        let mut paths = paths.map_err(|error| invalid(directory, error))?;
        paths.retain(|path| {
            path.extension()
                .is_some_and(|extension| extensions.iter().any(|wanted| extension == *wanted))
        });
        paths.sort();
        found.extend(paths);
    }
    Ok(found)
}

fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, ImageError> {
    let bytes = read_pem(path)?;
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&bytes).collect();
    let certificates = certificates.ok().filter(|certificates| !certificates.is_empty());
    certificates.ok_or_else(|| invalid(path, "it contains no certificate in PEM format"))
}

fn read_pem(path: &Path) -> Result<Vec<u8>, ImageError> {
    let mut bytes = Vec::new();
    let outcome =
        File::open(path).and_then(|file| file.take(limits::CERTIFICATE_BYTES_MAX + 1).read_to_end(&mut bytes));
    let length = outcome.map_err(|error| invalid(path, error))?;
    if length as u64 > limits::CERTIFICATE_BYTES_MAX {
        return Err(invalid(
            path,
            format!("it is larger than {}", byte_size(limits::CERTIFICATE_BYTES_MAX)),
        ));
    }
    Ok(shoal_syntax::text::pem(&bytes).into_bytes())
}

fn invalid(path: &Path, reason: impl ToString) -> ImageError {
    ImageError::Certificate {
        path: path.into(),
        reason: reason.to_string(),
    }
}

/// Checks the dates of a server certificate that is itself listed as trusted. No chain is verified for it, so nothing
/// else checks them.
fn check_validity(certificate: &CertificateDer<'_>, now: UnixTime) -> Result<(), CertificateError> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).map_err(|_| CertificateError::BadEncoding)?;
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if now < parsed.validity().not_before.timestamp() {
        return Err(CertificateError::NotValidYet);
    }
    if now > parsed.validity().not_after.timestamp() {
        return Err(CertificateError::Expired);
    }
    Ok(())
}
