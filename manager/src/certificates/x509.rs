//! Creates the swarm's own CA for routes, and issues certificates from it for private names that no public CA can sign.

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CidrSubnet, DistinguishedName, DnType, ExtendedKeyUsagePurpose,
    GeneralSubtree, IsCa, Issuer, KeyPair, KeyUsagePurpose, NameConstraints,
};
use shoal_manager_core::store::Tables;
use shoal_proto::model::{CertificateSubject, ClusterId, Issued, PRIVATE_DOMAINS, Sensitive, Timestamp};
use time::OffsetDateTime;

use super::job::JobError;
use crate::ca::generate_key;
use crate::limits::{CERTIFICATE_BACKDATE, ROUTE_CA_LIFETIME, ROUTE_CERTIFICATE_LIFETIME};

/// Creates the CA. Its name constraints make it useless for public sites, so that it is safer to trust.
pub(super) fn create_ca(cluster: ClusterId) -> Result<Issued, JobError> {
    let mut params = valid_for(CertificateParams::default(), ROUTE_CA_LIFETIME);
    params
        .distinguished_name
        .push(DnType::CommonName, format!("Shoal routes {cluster}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.name_constraints = Some(NameConstraints {
        permitted_subtrees: PRIVATE_DOMAINS
            .map(|domain| GeneralSubtree::DnsName(domain.to_owned()))
            .into(),
        // 0.0.0.0/0 and ::/0 exclude every IP address.
        excluded_subtrees: [CidrSubnet::V4([0; 4], [0; 4]), CidrSubnet::V6([0; 16], [0; 16])]
            .map(GeneralSubtree::IpAddress)
            .into(),
    });
    let key = generate_key()?;
    Ok(Issued {
        public: params.self_signed(&key)?.pem(),
        private: Sensitive(key.serialize_pem()),
        not_after: timestamp(params.not_after),
    })
}

/// Issues a certificate for `host` from the swarm's CA.
pub(super) fn sign(tables: &Tables, host: &str) -> Result<Issued, JobError> {
    let ca = tables
        .certificate_of(&CertificateSubject::SwarmCa)
        .and_then(|ca| ca.issued.as_ref())
        .ok_or_else(|| JobError::refusal("the swarm has no CA for routes"))?;
    let issuer = Issuer::from_ca_cert_pem(&ca.public, KeyPair::from_pem(&ca.private.0)?)?;
    let mut params = valid_for(for_host(host)?, ROUTE_CERTIFICATE_LIFETIME);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.use_authority_key_identifier_extension = true;
    let key = generate_key()?;
    Ok(Issued {
        public: params.signed_by(&key, &issuer)?.pem(),
        private: Sensitive(key.serialize_pem()),
        not_after: timestamp(params.not_after),
    })
}

pub(super) fn for_host(host: &str) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new([host.to_owned()])?;
    params.distinguished_name = DistinguishedName::new();
    // X.509 limits a common name to 64 characters. A longer host is only a subject alternative name.
    if host.len() <= 64 {
        params.distinguished_name.push(DnType::CommonName, host);
    }
    Ok(params)
}

/// Sets the validity period, which is backdated for clients whose clocks are behind.
fn valid_for(mut params: CertificateParams, lifetime: Duration) -> CertificateParams {
    params.not_before = OffsetDateTime::now_utc() - CERTIFICATE_BACKDATE;
    params.not_after = params.not_before + lifetime;
    params
}

pub(super) fn timestamp(time: OffsetDateTime) -> Timestamp {
    Timestamp(time.unix_timestamp().saturating_mul(1_000_000_000))
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::Id;

    use super::*;

    #[test]
    fn keys_are_on_the_curve_p256() {
        let ca = create_ca(ClusterId::from_random(1)).unwrap();
        let key = KeyPair::from_pem(&ca.private.0).unwrap();
        assert_eq!(key.algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256);
    }
}
