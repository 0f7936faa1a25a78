//! The root CA: a self-signed P-256 certificate and its key, used to sign nodes' CSRs.

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName, DnType, DnValue,
    ExtendedKeyUsagePurpose, IsCa, Issuer as RcgenIssuer, KeyPair, KeyUsagePurpose, SanType, SerialNumber,
    SubjectPublicKeyInfo,
};
use shoal_proto::model::{ClusterId, NodeId, Role, RootCa, Sensitive, Timestamp};
use time::OffsetDateTime;
use x509_parser::der_parser::asn1_rs::Tag;
use x509_parser::x509::X509Name;

use super::CaError;
use super::certificate::{Issuer, first_certificate, role_name};
use super::private_key::{generate_key, read_private_key};
use crate::limits::{CERTIFICATE_BACKDATE, ROOT_LIFETIME};

/// The common name of a swarm's root CA.
pub const SWARM_CA_NAME: &str = "swarm-ca";

/// A root CA with its private key loaded for signing.
pub struct RootSigner {
    certificate_pem: String,
    key_pem: Sensitive,
    /// This root's certificate as signed by the previous root, or empty. It is appended to every certificate that this
    /// root signs, so that nodes that still trust the previous root accept them.
    cross_signed_pem: String,
    issuer: RcgenIssuer<'static, KeyPair>,
}

/// The subject and lifetime of a certificate to issue.
#[derive(Debug, Clone, Copy)]
pub struct IssueParams {
    /// Becomes the common name.
    pub node: NodeId,
    /// Becomes the organisational unit and the name that clients verify.
    pub role: Role,
    /// Becomes the organisation.
    pub cluster: ClusterId,
    /// The lifetime from now, as configured in `ClusterSpec::ca`.
    pub expiry: Duration,
}

impl RootSigner {
    /// Generates a root CA that is valid for twenty years from `now`.
    ///
    /// # Errors
    /// Fails if the system random number generator fails or `now` is out of range.
    pub fn generate(now: Timestamp) -> Result<Self, CaError> {
        let create_error = |source| CaError::Create {
            what: "the root certificate",
            source,
        };
        let key = generate_key().map_err(create_error)?;
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        // Use PrintableString, as external CAs do when they cross-sign this root.
        let name = SWARM_CA_NAME.try_into().map_err(create_error)?;
        params
            .distinguished_name
            .push(DnType::CommonName, DnValue::PrintableString(name));
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.serial_number = Some(random_serial());
        (params.not_before, params.not_after) = lifetime(now, ROOT_LIFETIME)?;
        let certificate_pem = params.self_signed(&key).map_err(create_error)?.pem();
        let key_pem = Sensitive(key.serialize_pem());
        Ok(Self {
            certificate_pem,
            key_pem,
            cross_signed_pem: String::new(),
            issuer: RcgenIssuer::new(params, key),
        })
    }

    /// Loads the root CA that currently signs certificates. During a rotation, that is the new root.
    pub fn from_stored(stored: &RootCa) -> Result<Self, CaError> {
        let (certificate_pem, key_pem, cross_signed_pem) = stored.signing();
        Ok(Self {
            cross_signed_pem: cross_signed_pem.to_owned(),
            ..Self::read(certificate_pem, key_pem)?
        })
    }

    /// Loads a certificate and its private key.
    ///
    /// # Errors
    /// Fails if the certificate is not valid PEM or the key is unsupported.
    pub fn read(certificate_pem: &str, key_pem: &Sensitive) -> Result<Self, CaError> {
        let key = read_private_key(&key_pem.0)?;
        let key_pem = Sensitive(key.serialize_pem());
        let issuer = RcgenIssuer::from_ca_cert_pem(certificate_pem, key).map_err(|source| CaError::Read {
            what: "root certificate",
            source,
        })?;
        let certificate_pem = certificate_pem.to_owned();
        Ok(Self {
            certificate_pem,
            key_pem,
            cross_signed_pem: String::new(),
            issuer,
        })
    }

    /// Converts the root CA to its form in the state store.
    #[must_use]
    pub fn to_stored(&self) -> RootCa {
        RootCa {
            certificate_pem: self.certificate_pem.clone(),
            key_pem: self.key_pem.clone(),
            ..RootCa::default()
        }
    }

    /// Cross-signs another root CA and returns the PEM certificate. With it in the chain, a peer that trusts this root
    /// also trusts certificates signed by the other.
    ///
    /// # Errors
    /// Fails if the other root's subject cannot be re-encoded byte for byte.
    pub fn cross_sign(&self, other_pem: &str, now: Timestamp) -> Result<String, CaError> {
        let create_error = |source| CaError::Create {
            what: "the cross-signed certificate for the new root CA",
            source,
        };
        let der = first_certificate(other_pem)?;
        let (_, certificate) = x509_parser::parse_x509_certificate(&der).map_err(|_| CaError::Certificate)?;
        let mut params = CertificateParams::default();
        params.distinguished_name = copy_name(certificate.subject())?;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.use_authority_key_identifier_extension = true;
        params.serial_number = Some(random_serial());
        (params.not_before, params.not_after) = lifetime(now, ROOT_LIFETIME)?;
        let key = SubjectPublicKeyInfo::from_der(certificate.public_key().raw).map_err(create_error)?;
        let cross_signed = params.signed_by(&key, &self.issuer).map_err(create_error)?.pem();
        // TLS libraries compare names byte for byte when they build a chain, so the copied subject must be identical.
        let original = Issuer::from_pem(other_pem)?;
        let copy = Issuer::from_pem(&cross_signed)?;
        if original == copy {
            Ok(cross_signed)
        } else {
            Err(CaError::Name)
        }
    }

    /// Creates a CSR (PKCS#10, PEM) that asks an external CA to cross-sign this root.
    ///
    /// # Errors
    /// Fails if this root's subject cannot be re-encoded.
    pub(crate) fn cross_sign_request(&self) -> Result<String, CaError> {
        let der = first_certificate(&self.certificate_pem)?;
        let (_, certificate) = x509_parser::parse_x509_certificate(&der).map_err(|_| CaError::Certificate)?;
        let mut params = CertificateParams::default();
        params.distinguished_name = copy_name(certificate.subject())?;
        let request = params.serialize_request(self.key()).and_then(|request| request.pem());
        request.map_err(|source| CaError::Create {
            what: "the cross-signing request for the new root CA",
            source,
        })
    }

    /// Returns the PEM certificate that every node trusts.
    #[must_use]
    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    pub(super) fn key(&self) -> &KeyPair {
        self.issuer.key()
    }

    /// Signs a node's CSR (PKCS#10, PEM) and returns the PEM certificate chain. Only the CSR's public key is used.
    ///
    /// # Errors
    /// Fails if the CSR is malformed, its own signature is invalid, or signing fails.
    pub fn sign(&self, request_pem: &str, issuance: &IssueParams, now: Timestamp) -> Result<String, CaError> {
        let request = CertificateSigningRequestParams::from_pem(request_pem).map_err(|source| CaError::Read {
            what: "certificate request",
            source,
        })?;
        let create_error = |source| CaError::Create {
            what: "a node certificate",
            source,
        };
        let node = issuance.node.to_string();
        let role = role_name(issuance.role);
        let mut names = vec![node.clone(), role.to_owned()];
        if issuance.role == Role::Manager {
            names.push(SWARM_CA_NAME.to_owned());
        }
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params
            .distinguished_name
            .push(DnType::OrganizationName, issuance.cluster.to_string());
        params.distinguished_name.push(DnType::OrganizationalUnitName, role);
        params.distinguished_name.push(DnType::CommonName, node);
        params.subject_alt_names = names
            .into_iter()
            .map(|name| name.try_into().map(SanType::DnsName))
            .collect::<Result<_, _>>()
            .map_err(create_error)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        params.serial_number = Some(random_serial());
        (params.not_before, params.not_after) = lifetime(now, issuance.expiry)?;
        let certificate = params
            .signed_by(&request.public_key, &self.issuer)
            .map_err(create_error)?;
        Ok(certificate.pem() + &self.cross_signed_pem)
    }
}

/// Copies a name, keeping each attribute's ASN.1 string type.
fn copy_name(name: &X509Name<'_>) -> Result<DistinguishedName, CaError> {
    let mut copy = DistinguishedName::new();
    for attribute in name.iter_attributes() {
        let text = attribute.as_str().map_err(|_| CaError::Name)?;
        let kind: Vec<u64> = attribute.attr_type().iter().ok_or(CaError::Name)?.collect();
        let value = match attribute.attr_value().tag() {
            Tag::PrintableString => DnValue::PrintableString(text.try_into().map_err(|_| CaError::Name)?),
            Tag::Ia5String => DnValue::Ia5String(text.try_into().map_err(|_| CaError::Name)?),
            _ => DnValue::Utf8String(text.to_owned()),
        };
        copy.push(DnType::from_oid(&kind), value);
    }
    Ok(copy)
}

impl std::fmt::Debug for RootSigner {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Root")
            .field("certificate_pem", &self.certificate_pem)
            .finish_non_exhaustive()
    }
}

/// Returns a validity period that starts before `now`, so that a node with a slow clock accepts the certificate
/// immediately.
fn lifetime(now: Timestamp, life: Duration) -> Result<(OffsetDateTime, OffsetDateTime), CaError> {
    let at = |nanos: i128| OffsetDateTime::from_unix_timestamp_nanos(nanos).map_err(|_| CaError::Time { nanos });
    let now = i128::from(now.0);
    // A duration always fits. The fallback only has to keep the sum below from overflowing.
    let life = i128::try_from(life.as_nanos()).unwrap_or(i128::MAX / 2);
    let not_before = at(now - CERTIFICATE_BACKDATE.as_nanos() as i128)?;
    let not_after = at(now + life)?;
    Ok((not_before, not_after))
}

/// Returns a random 127-bit serial number, which is always positive in DER and practically unique.
fn random_serial() -> SerialNumber {
    let bits: u128 = rand::random::<u128>() >> 1;
    SerialNumber::from(bits.to_be_bytes().to_vec())
}

#[cfg(test)]
mod tests {
    use super::super::{Identity, KeyAndRequest, Validity};
    use super::*;
    use shoal_proto::model::Id;

    const NOW: Timestamp = Timestamp(1_800_000_000_000_000_000);

    fn issuance(role: Role) -> IssueParams {
        IssueParams {
            node: NodeId::from_random(7),
            role,
            cluster: ClusterId::from_random(9),
            expiry: Duration::from_secs(90 * 24 * 3600),
        }
    }

    #[test]
    fn signs_with_the_given_identity_and_lifetime() {
        let root = RootSigner::from_stored(&RootSigner::generate(NOW).unwrap().to_stored()).unwrap();
        let request = KeyAndRequest::generate().unwrap();
        let pem = root.sign(&request.request_pem, &issuance(Role::Manager), NOW).unwrap();
        let identity = Identity::from_pem(&pem).unwrap();
        assert_eq!(
            identity,
            Identity {
                node: NodeId::from_random(7),
                role: Role::Manager,
                cluster: ClusterId::from_random(9)
            }
        );
        let validity = Validity::from_pem(&pem).unwrap();
        assert_eq!(validity.not_before, Timestamp(NOW.0 - 3_600_000_000_000));
        assert_eq!(validity.not_after, NOW + Duration::from_secs(90 * 24 * 3600));
        let der = pem_contents(&pem);
        let (_, parsed) = x509_parser::parse_x509_certificate(&der).unwrap();
        let root_der = pem_contents(root.certificate_pem());
        let (_, root_parsed) = x509_parser::parse_x509_certificate(&root_der).unwrap();
        parsed.verify_signature(Some(root_parsed.public_key())).unwrap();
        assert_eq!(root_parsed.subject().to_string(), "CN=swarm-ca");
        let names = format!(
            "{:?}",
            parsed.subject_alternative_name().unwrap().unwrap().value.general_names
        );
        for name in [&identity.node.to_string(), "swarm-manager", "swarm-ca"] {
            assert!(names.contains(name), "{name} is missing from {names}");
        }
    }

    #[test]
    fn ignores_names_in_the_csr() {
        let root = RootSigner::generate(NOW).unwrap();
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec!["swarm-manager".to_owned()]).unwrap();
        params
            .distinguished_name
            .push(DnType::OrganizationalUnitName, "swarm-manager");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let request = params.serialize_request(&key).unwrap().pem().unwrap();
        let pem = root.sign(&request, &issuance(Role::Worker), NOW).unwrap();
        assert_eq!(Identity::from_pem(&pem).unwrap().role, Role::Worker);
        let der = pem_contents(&pem);
        let (_, parsed) = x509_parser::parse_x509_certificate(&der).unwrap();
        assert!(!parsed.is_ca());
        let names = format!(
            "{:?}",
            parsed.subject_alternative_name().unwrap().unwrap().value.general_names
        );
        assert!(!names.contains("swarm-manager"), "{names}");
    }

    #[test]
    fn rejects_a_malformed_csr() {
        let root = RootSigner::generate(NOW).unwrap();
        assert!(matches!(
            root.sign("nonsense", &issuance(Role::Worker), NOW),
            Err(CaError::Read { .. })
        ));
        let request = KeyAndRequest::generate().unwrap().request_pem;
        let truncated: String = request
            .lines()
            .filter(|line| !line.starts_with('M'))
            .collect::<Vec<_>>()
            .join("\n");
        assert!(matches!(
            root.sign(&truncated, &issuance(Role::Worker), NOW),
            Err(CaError::Read { .. })
        ));
    }

    fn pem_contents(pem: &str) -> Vec<u8> {
        x509_parser::pem::parse_x509_pem(pem.as_bytes()).unwrap().1.contents
    }
}
