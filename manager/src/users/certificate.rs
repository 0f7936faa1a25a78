//! Creates the swarm's CA for users, and issues and reads its certificates. A certificate holds only an identity; the
//! user's rights are in the store.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{RootCertStore, ServerConfig};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use shoal_proto::model::{ClusterId, Issued, Sensitive, Timestamp, UserKey};
use time::OffsetDateTime;

use crate::ca::generate_key;
use crate::limits::{CERTIFICATE_BACKDATE, USER_CA_LIFETIME};

/// The longest common name that X.509 allows.
const NAME_CHARS_MAX: usize = 64;

type Failure = Box<dyn Error + Send + Sync>;

/// Creates the CA that signs the certificates of users and of the port that serves them.
///
/// # Errors
/// Fails if no key can be generated.
pub fn create_ca(cluster: ClusterId) -> Result<Issued, Failure> {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    sign(params, &format!("Shoal users {cluster}"), USER_CA_LIFETIME, None)
}

/// Creates a user's certificate and its private key. `key` is not a cryptographic key: it is the user's ID and current
/// serial number, by which the store recognizes the certificate.
///
/// # Errors
/// Fails if the CA is damaged.
pub fn issue(ca: &Issued, name: &str, key: UserKey, lifetime: Duration) -> Result<Issued, Failure> {
    let mut params = CertificateParams::default();
    params
        .distinguished_name
        .push(DnType::OrganizationalUnitName, format!("{}.{}", key.id, key.serial));
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    sign(params, name, lifetime, Some(ca))
}

/// Returns the TLS configuration of the port for users. It admits clients without a certificate, so that they can sign in.
///
/// # Errors
/// Fails if the CA is damaged or a name is invalid.
pub fn server_config(ca: &Issued, names: Vec<String>) -> Result<ServerConfig, Failure> {
    let mut params = CertificateParams::new(names)?;
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let server_certificate = sign(params, "Shoal manager", USER_CA_LIFETIME, Some(ca))?;
    let provider = Arc::new(shoal_tls::provider());
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(ca.public.as_bytes())?)?;
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone())
        .allow_unauthenticated()
        .build()?;
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(verifier)
        .with_single_cert(
            vec![CertificateDer::from_pem_slice(server_certificate.public.as_bytes())?],
            PrivateKeyDer::from_pem_slice(server_certificate.private.0.as_bytes())?,
        )?;
    // Disable resumption, because a resumed session would outlive the client's certificate.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    Ok(config)
}

/// Generates a key and a certificate for it, which is self-signed if there is no `ca`.
fn sign(mut params: CertificateParams, name: &str, lifetime: Duration, ca: Option<&Issued>) -> Result<Issued, Failure> {
    let now = OffsetDateTime::now_utc();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = now - CERTIFICATE_BACKDATE;
    params.not_after = now + lifetime;
    params.use_authority_key_identifier_extension = ca.is_some();
    let key = generate_key()?;
    let certificate = match ca {
        Some(ca) => {
            let issuer = Issuer::from_ca_cert_pem(&ca.public, KeyPair::from_pem(&ca.private.0)?)?;
            params.signed_by(&key, &issuer)?
        }
        None => params.self_signed(&key)?,
    };
    Ok(Issued {
        public: certificate.pem(),
        private: Sensitive(key.serialize_pem()),
        not_after: timestamp(params.not_after),
    })
}

/// Parses the `ID.SERIAL` that [`issue`] writes as the organizational unit.
fn parse_user_key(unit: &str) -> Option<UserKey> {
    let (id, serial) = unit.split_once('.')?;
    Some(UserKey {
        id: id.parse().ok()?,
        serial: serial.parse().ok()?,
    })
}

fn timestamp(time: OffsetDateTime) -> Timestamp {
    Timestamp(time.unix_timestamp().saturating_mul(1_000_000_000))
}

/// The user and the expiry time in a verified certificate.
#[derive(Debug, Clone)]
pub struct Holder {
    pub name: String,
    /// The user's ID and serial number, if the certificate has them. Trust them only if the CA for users has signed it.
    pub key: Option<UserKey>,
    pub expires: Timestamp,
}

impl Holder {
    /// Reads a DER certificate. Returns `None` if it is malformed or has no common name.
    #[must_use]
    pub fn of(der: &[u8]) -> Option<Self> {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        let subject = certificate.subject();
        let unit = subject.iter_organizational_unit().next();
        let key = unit.and_then(|unit| parse_user_key(unit.as_str().ok()?));
        let common_name = subject.iter_common_name().next()?.as_str().ok()?;
        let name = common_name.escape_debug().take(NAME_CHARS_MAX).collect();
        Some(Self {
            name,
            key,
            expires: timestamp(certificate.validity().not_after.to_datetime()),
        })
    }
}
