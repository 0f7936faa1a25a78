//! Generates a node's key and CSR, and parses the identity, validity and issuer of certificates.

use std::time::Duration;

use rcgen::{CertificateParams, DistinguishedName, DnType};
use sha2::{Digest, Sha256};
use shoal_proto::model::{ClusterId, NodeId, Role, Sensitive, Timestamp};
use x509_parser::certificate::X509Certificate;
use x509_parser::x509::AttributeTypeAndValue;

use super::CaError;
use super::private_key::generate_key;
use crate::limits::CERTIFICATE_BACKDATE;

/// A new private key, which never leaves the node, and its certificate signing request (CSR).
#[derive(Debug, Clone)]
pub struct KeyAndRequest {
    /// PKCS#8, PEM.
    pub key_pem: Sensitive,
    /// PKCS#10, PEM.
    pub request_pem: String,
}

impl KeyAndRequest {
    /// Generates a P-256 key and its CSR.
    ///
    /// # Errors
    /// Fails if the system random number generator fails.
    pub fn generate() -> Result<Self, CaError> {
        let create_error = |source| CaError::Create {
            what: "the node key and certificate request",
            source,
        };
        let key = generate_key().map_err(create_error)?;
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, "shoal node");
        let request_pem = params
            .serialize_request(&key)
            .and_then(|request| request.pem())
            .map_err(create_error)?;
        Ok(Self {
            key_pem: Sensitive(key.serialize_pem()),
            request_pem,
        })
    }
}

/// The identity in a node certificate's subject.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Identity {
    /// The common name.
    pub node: NodeId,
    /// The organisational unit.
    pub role: Role,
    /// The organisation.
    pub cluster: ClusterId,
}

impl Identity {
    /// Parses a DER certificate. It does not verify the certificate; the TLS handshake does that.
    ///
    /// # Errors
    /// Fails if the bytes are not a certificate, or not a swarm node certificate.
    pub fn from_der(der: &[u8]) -> Result<Self, CaError> {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).map_err(|_| CaError::Certificate)?;
        Self::from_certificate(&certificate)
    }

    /// Like [`Identity::from_der`], for the first certificate in a PEM text.
    pub fn from_pem(pem: &str) -> Result<Self, CaError> {
        Self::from_der(&first_certificate(pem)?)
    }

    fn from_certificate(certificate: &X509Certificate<'_>) -> Result<Self, CaError> {
        let subject = certificate.subject();
        let node = single_value(subject.iter_common_name());
        let unit = single_value(subject.iter_organizational_unit());
        let cluster = single_value(subject.iter_organization());
        let foreign = |field, value: &str| CaError::Foreign {
            field,
            value: value.to_owned(),
        };
        Ok(Self {
            node: node
                .parse()
                .map_err(|_| foreign("a node ID as the common name", node))?,
            role: role_from_name(unit).ok_or_else(|| foreign("a role as the organizational unit", unit))?,
            cluster: cluster
                .parse()
                .map_err(|_| foreign("a swarm ID as the organization", cluster))?,
        })
    }
}

/// A certificate's validity period. Both ends are inclusive, with a resolution of one second.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    pub not_before: Timestamp,
    pub not_after: Timestamp,
}

impl Validity {
    /// Parses the validity period of the first certificate in a PEM text.
    pub fn from_pem(pem: &str) -> Result<Self, CaError> {
        Self::from_der(&first_certificate(pem)?)
    }

    /// Parses the validity period of a DER certificate.
    pub fn from_der(der: &[u8]) -> Result<Self, CaError> {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).map_err(|_| CaError::Certificate)?;
        let timestamp = |seconds: i64| Timestamp(seconds.saturating_mul(1_000_000_000));
        let validity = certificate.validity();
        Ok(Self {
            not_before: timestamp(validity.not_before.timestamp()),
            not_after: timestamp(validity.not_after.timestamp()),
        })
    }

    /// Returns when to renew the certificate: between 50% and 55% of its lifetime, jittered by `random` so that nodes
    /// do not all renew at once.
    #[must_use]
    pub fn renew_at(self, random: u64) -> Timestamp {
        // The lifetime counts from the time of issue, which is later than the backdated `not_before`. An external CA
        // may backdate by less than Shoal does, so assume at most half of the validity period.
        let issued = self.not_before + CERTIFICATE_BACKDATE.min(self.not_after.since(self.not_before) / 2);
        let life = self.not_after.since(issued);
        let share = 0.5 + 0.05 * (random as f64 / u64::MAX as f64);
        issued + Duration::from_secs_f64(life.as_secs_f64() * share)
    }
}

/// Returns the role's name in certificates, which is also the name that TLS clients verify.
pub(crate) fn role_name(role: Role) -> &'static str {
    match role {
        Role::Manager => "swarm-manager",
        Role::Worker => "swarm-worker",
    }
}

fn role_from_name(name: &str) -> Option<Role> {
    [Role::Manager, Role::Worker]
        .into_iter()
        .find(|role| role_name(*role) == name)
}

/// A CA's subject and public key, both in DER. Nodes report these for the root CA that they trust.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Issuer {
    pub subject: Vec<u8>,
    /// The SubjectPublicKeyInfo, which includes the algorithm.
    pub public_key: Vec<u8>,
}

impl Issuer {
    /// Parses the subject and public key of the first certificate in a PEM text.
    pub fn from_pem(pem: &str) -> Result<Self, CaError> {
        let der = first_certificate(pem)?;
        let (_, certificate) = x509_parser::parse_x509_certificate(&der).map_err(|_| CaError::Certificate)?;
        Ok(Self {
            subject: certificate.subject().as_raw().to_vec(),
            public_key: certificate.public_key().raw.to_vec(),
        })
    }
}

/// Returns the hex SHA-256 of the first certificate's public key, which identifies a root CA regardless of who signed
/// it.
pub fn fingerprint(pem: &str) -> Result<String, CaError> {
    let digest = Sha256::digest(Issuer::from_pem(pem)?.public_key);
    Ok(shoal_syntax::hex::encode(digest))
}

/// Returns the fingerprint of the root CA that issued a node certificate. If the chain has a second certificate, that
/// is the issuing root, cross-signed in a rotation. Otherwise the issuer is the node's trusted root.
pub fn issuer_fingerprint(chain_pem: &str, trusted_pem: &str) -> Result<String, CaError> {
    let intermediate = chain_pem
        .match_indices(PEM_BEGIN)
        .nth(1)
        .map(|(at, _)| &chain_pem[at..]);
    fingerprint(intermediate.unwrap_or(trusted_pem))
}

/// Returns the only value of a subject attribute, or an empty string if it is missing, repeated or not text.
fn single_value<'a>(mut values: impl Iterator<Item = &'a AttributeTypeAndValue<'a>>) -> &'a str {
    match (values.next(), values.next()) {
        (Some(value), None) => value.as_str().unwrap_or_default(),
        _ => "",
    }
}

pub(super) fn first_certificate(pem: &str) -> Result<Vec<u8>, CaError> {
    let (_, block) = x509_parser::pem::parse_x509_pem(pem.as_bytes()).map_err(|_| CaError::Certificate)?;
    if block.label == "CERTIFICATE" {
        Ok(block.contents)
    } else {
        Err(CaError::Certificate)
    }
}

const PEM_BEGIN: &str = "-----BEGIN CERTIFICATE-----";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renews_at_half_of_the_lifetime() {
        let validity = Validity {
            not_before: Timestamp(0),
            not_after: Timestamp(7_200_000_000_000),
        };
        assert_eq!(validity.renew_at(0), Timestamp(5_400_000_000_000));
        assert_eq!(validity.renew_at(u64::MAX), Timestamp(5_580_000_000_000));
    }

    #[test]
    fn issuer_has_subject_and_public_key() {
        let key = generate_key().unwrap();
        let pem = CertificateParams::new(vec!["example".to_owned()])
            .unwrap()
            .self_signed(&key)
            .unwrap()
            .pem();
        let issuer = Issuer::from_pem(&pem).unwrap();
        assert_eq!(issuer.public_key, rcgen::PublicKeyData::subject_public_key_info(&key));
        // A name is an ASN.1 SEQUENCE.
        assert_eq!(issuer.subject[0], 0x30);
        assert!(matches!(Issuer::from_pem("nonsense"), Err(CaError::Certificate)));
    }

    #[test]
    fn rejects_non_swarm_certificates() {
        let key = generate_key().unwrap();
        let foreign = CertificateParams::new(vec!["example".to_owned()])
            .unwrap()
            .self_signed(&key)
            .unwrap()
            .pem();
        assert!(matches!(Identity::from_pem(&foreign), Err(CaError::Foreign { .. })));
        assert!(matches!(Identity::from_pem("nonsense"), Err(CaError::Certificate)));
        assert!(matches!(
            Identity::from_pem(&key.serialize_pem()),
            Err(CaError::Certificate)
        ));
    }
}
