//! Checks that a certificate signed by an external CA matches the request.

use shoal_proto::model::Timestamp;
use x509_parser::certificate::X509Certificate;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer;

use super::certificate::{Issuer, first_certificate};
use super::{CaError, Identity, IssueParams, Validity};

/// What an external CA was asked to sign.
#[derive(Clone, Copy)]
pub(crate) struct ExpectedCertificate<'a> {
    /// The root that must have signed the certificate.
    pub(crate) root_pem: &'a str,
    /// The CSR, which has the public key.
    pub(crate) request_pem: &'a str,
    /// The DNS names that the certificate must have.
    pub(crate) names: &'a [String],
    pub(crate) issuance: &'a IssueParams,
}

/// Returns whether a node certificate is signed by the expected root, has the CSR's public key and the requested
/// identity and names, and has not expired.
pub(crate) fn matches_request(
    signed_pem: &str,
    expected: &ExpectedCertificate<'_>,
    now: Timestamp,
) -> Result<bool, CaError> {
    let ExpectedCertificate {
        root_pem,
        request_pem,
        names,
        issuance,
    } = *expected;
    let der = first_certificate(signed_pem)?;
    let (_, signed) = x509_parser::parse_x509_certificate(&der).map_err(|_| CaError::Certificate)?;
    let (_, request_block) =
        x509_parser::pem::parse_x509_pem(request_pem.as_bytes()).map_err(|_| CaError::Certificate)?;
    let (_, request) = X509CertificationRequest::from_der(&request_block.contents).map_err(|_| CaError::Certificate)?;
    let IssueParams {
        node, role, cluster, ..
    } = *issuance;
    Ok(is_signed_by(&signed, root_pem)?
        && signed.public_key().raw == request.certification_request_info.subject_pki.raw
        && Identity::from_pem(signed_pem).is_ok_and(|holder| holder == Identity { node, role, cluster })
        && Validity::from_pem(signed_pem)?.not_after > now
        && names.iter().all(|name| has_dns_name(&signed, name)))
}

/// Returns whether `cross_signed_pem` is the root CA `other_pem` cross-signed by `root_pem`.
pub(crate) fn is_cross_signed(root_pem: &str, cross_signed_pem: &str, other_pem: &str) -> Result<bool, CaError> {
    let der = first_certificate(cross_signed_pem)?;
    let (_, cross_signed) = x509_parser::parse_x509_certificate(&der).map_err(|_| CaError::Certificate)?;
    // The subject must be identical in DER, because TLS libraries compare names byte for byte when they build a chain.
    let has_same_name_and_key = Issuer::from_pem(cross_signed_pem)? == Issuer::from_pem(other_pem)?;
    Ok(has_same_name_and_key && cross_signed.is_ca() && is_signed_by(&cross_signed, root_pem)?)
}

fn is_signed_by(signed: &X509Certificate<'_>, root_pem: &str) -> Result<bool, CaError> {
    let der = first_certificate(root_pem)?;
    let (_, root) = x509_parser::parse_x509_certificate(&der).map_err(|_| CaError::Certificate)?;
    let names_root = signed.issuer().as_raw() == root.subject().as_raw();
    Ok(names_root && signed.verify_signature(Some(root.public_key())).is_ok())
}

fn has_dns_name(certificate: &X509Certificate<'_>, name: &str) -> bool {
    let Ok(Some(names)) = certificate.subject_alternative_name() else {
        return false;
    };
    names
        .value
        .general_names
        .iter()
        .any(|entry| matches!(entry, GeneralName::DNSName(dns_name) if *dns_name == name))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use shoal_proto::model::{ClusterId, Id, NodeId, Role};

    use super::super::{KeyAndRequest, RootSigner, SWARM_CA_NAME};
    use super::*;

    const NOW: Timestamp = Timestamp(1_800_000_000_000_000_000);

    #[test]
    fn rejects_certificates_that_differ_from_the_request() {
        let root = RootSigner::generate(NOW).unwrap();
        let other = RootSigner::generate(NOW).unwrap();
        let requested = IssueParams {
            node: NodeId::from_random(1),
            role: Role::Manager,
            cluster: ClusterId::from_random(2),
            expiry: Duration::from_secs(3600),
        };
        let request = KeyAndRequest::generate().unwrap();
        let others = KeyAndRequest::generate().unwrap();
        let names = [
            requested.node.to_string(),
            "swarm-manager".to_owned(),
            SWARM_CA_NAME.to_owned(),
        ];
        let fits = |signer: &RootSigner, key: &KeyAndRequest, issuance: &IssueParams, now| {
            let signed = signer.sign(&key.request_pem, issuance, NOW).unwrap();
            let expected = ExpectedCertificate {
                root_pem: root.certificate_pem(),
                request_pem: &request.request_pem,
                names: &names,
                issuance: &requested,
            };
            matches_request(&signed, &expected, now).unwrap()
        };
        assert!(fits(&root, &request, &requested, NOW));
        assert!(!fits(&other, &request, &requested, NOW));
        assert!(!fits(&root, &others, &requested, NOW));
        assert!(!fits(
            &root,
            &request,
            &IssueParams {
                node: NodeId::from_random(3),
                ..requested
            },
            NOW
        ));
        assert!(!fits(
            &root,
            &request,
            &IssueParams {
                role: Role::Worker,
                ..requested
            },
            NOW
        ));
        assert!(!fits(&root, &request, &requested, NOW + Duration::from_secs(7200)));
    }

    #[test]
    fn cross_signed_certificate_must_match_signer_and_subject() {
        let root = RootSigner::generate(NOW).unwrap();
        let other = RootSigner::generate(NOW).unwrap();
        let third = RootSigner::generate(NOW).unwrap();
        let cross_signed = root.cross_sign(other.certificate_pem(), NOW).unwrap();
        let is_accepted = |root: &RootSigner, other: &RootSigner| {
            is_cross_signed(root.certificate_pem(), &cross_signed, other.certificate_pem()).unwrap()
        };
        assert!(is_accepted(&root, &other));
        assert!(!is_accepted(&third, &other) && !is_accepted(&root, &third));
    }
}
