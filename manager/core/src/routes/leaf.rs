//! Checks a certificate that came from a user or a CA: its key, its names, its lifetime and its chain.

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use shoal_proto::model::{Route, Timestamp};
use shoal_syntax::text;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::parse_x509_certificate;
use x509_parser::time::ASN1Time;

/// Every publicly trusted certificate has one of the CA/Browser Forum's policies, whose identifiers begin with this.
const PUBLIC_POLICY_PREFIX: &str = "2.23.140.1.";

/// Let's Encrypt marks the names of its staging CAs with this. Their certificates have the public policies too.
const STAGING_MARK: &str = "(STAGING)";

/// The first certificate of a chain.
#[derive(Debug, Clone)]
pub struct Leaf {
    der: CertificateDer<'static>,
    names: Vec<String>,
    pub(crate) not_before: Timestamp,
    pub(crate) not_after: Timestamp,
    /// When the certificate of its issuer expires, if the chain has that. Certificates further up may be cross-signatures
    /// that clients do not need.
    pub(crate) issuer_not_after: Option<Timestamp>,
    /// The chain lacks the issuer's certificate, although it has others or a public CA issued it. Public CAs never sign
    /// with a root. A private CA may do so, and its certificate alone is therefore not judged.
    pub(crate) lacks_intermediate: bool,
    /// The issuer's name in DER.
    issuer: Vec<u8>,
    /// The name of the CA at which the chain ends, in DER.
    root: Vec<u8>,
    /// The chain has the issuer's certificate, and that is no root.
    has_intermediate: bool,
    pub(crate) is_for_servers: bool,
    pub(crate) origin: Origin,
}

/// Who has issued a certificate, as far as it says so itself. Clients trust the later ones more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Origin {
    SelfSigned,
    /// A public CA's service for tests, which no client trusts.
    StagingCa,
    PrivateCa,
    PublicCa,
}

impl Leaf {
    /// Parses a chain, and checks that the key in the same PEM belongs to its first certificate.
    ///
    /// # Errors
    /// Fails with a message for the user unless the PEM has a chain and its key.
    pub fn parse(pem: &[u8]) -> Result<Self, String> {
        let leaf = Self::without_key(pem)?;
        let key = PrivateKeyDer::from_pem_slice(text::pem(pem).as_bytes()).map_err(|_| "it has no valid key in PEM")?;
        #[expect(
            deprecated,
            reason = "ring lacks post-quantum key exchange, but this only reads a key"
        )]
        let provider = rustls::crypto::ring::default_provider();
        match CertifiedKey::from_der(vec![leaf.der.clone()], key, &provider) {
            Ok(_) => Ok(leaf),
            Err(error) => Err(format!(
                "the key does not suit the first certificate ({error}): put the host's certificate first, and add its key"
            )),
        }
    }

    /// Like [`Self::parse`], but skips the check of the key, which is slow.
    pub(crate) fn without_key(pem: &[u8]) -> Result<Self, String> {
        // Drop the parser's error, because it can quote the file, which holds a private key.
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text::pem(pem).as_bytes()).collect();
        let chain = chain.unwrap_or_default();
        let der = chain.first().ok_or("it has no valid chain in PEM")?;
        let (_, parsed) = parse_x509_certificate(der).map_err(|error| format!("invalid certificate: {error}"))?;
        let timestamp = |time: ASN1Time| Timestamp(time.timestamp().saturating_mul(1_000_000_000));
        let mut issuer_not_after = None;
        let mut has_intermediate = false;
        for other in &chain {
            if let Ok((_, other)) = parse_x509_certificate(other)
                && is_issued_by(&parsed, &other)
            {
                issuer_not_after = issuer_not_after.max(Some(timestamp(other.validity().not_after)));
                has_intermediate |= other.issuer().as_raw() != other.subject().as_raw();
            }
        }
        let last = chain.last().and_then(|last| parse_x509_certificate(last).ok());
        let root = last
            .map(|(_, last)| last.issuer().as_raw().to_vec())
            .unwrap_or_default();
        let needs_issuer = is_public(&parsed) || chain.iter().any(|other| other != der);
        let lacks_intermediate = needs_issuer && issuer_not_after.is_none();
        let mut names = Vec::new();
        let alternative_names: &[GeneralName<'_>] = match parsed.subject_alternative_name() {
            Ok(Some(extension)) => extension.value.general_names.as_slice(),
            Ok(None) | Err(_) => &[],
        };
        for name in alternative_names {
            if let GeneralName::DNSName(name) = name {
                names.push(name.escape_debug().to_string());
            }
        }
        let not_before = timestamp(parsed.validity().not_before);
        let not_after = timestamp(parsed.validity().not_after);
        Ok(Self {
            der: der.clone(),
            names,
            not_before,
            not_after,
            issuer_not_after,
            lacks_intermediate,
            issuer: parsed.issuer().as_raw().to_vec(),
            root,
            has_intermediate,
            is_for_servers: is_for_servers(&parsed),
            origin: origin(&parsed),
        })
    }

    /// Returns why clients reject the certificate, as the end of a sentence that begins with "The certificate".
    pub(crate) fn defect(&self) -> Option<&'static str> {
        if !self.is_for_servers {
            Some("is not for servers")
        } else if self.lacks_intermediate {
            Some("has an incomplete chain")
        } else {
            None
        }
    }

    /// Returns whether a client would accept the certificate for the host, which may be a wildcard. Any certificate
    /// will do for the catch-all.
    pub(crate) fn covers(&self, host: &str) -> bool {
        if host == Route::CATCH_ALL {
            return true;
        }
        // A wildcard is not a valid server name, so test an arbitrary name that it matches.
        let Ok(name) = ServerName::try_from(host.replace('*', "any")) else {
            return false;
        };
        ParsedCertificate::try_from(&self.der)
            .is_ok_and(|leaf| rustls::client::verify_server_name(&leaf, &name).is_ok())
    }

    /// Returns whether the chain lacks an intermediate certificate that the earlier one had for the same issuer. That
    /// shows the need for it even if the CA is private.
    pub(crate) fn drops_intermediate_of(&self, earlier: &Self) -> bool {
        earlier.has_intermediate && self.issuer == earlier.issuer && self.issuer_not_after.is_none()
    }

    /// Returns whether both are from private CAs, and from different ones. Clients trust only those that they were given.
    pub(crate) fn has_other_private_ca_than(&self, earlier: &Self) -> bool {
        let are_private = self.origin == Origin::PrivateCa && earlier.origin == Origin::PrivateCa;
        are_private && self.issuer != earlier.issuer && self.root != earlier.root
    }

    /// Returns whether the certificate of its issuer expires first.
    pub(crate) fn outlives_issuer(&self) -> bool {
        self.issuer_not_after.is_some_and(|at| at < self.not_after)
    }

    /// Returns when the certificate expires, or that of its issuer if that is earlier.
    ///
    /// # Errors
    /// Fails with a message for the user if the certificate is for other hosts.
    pub fn expiry_for(&self, host: &str) -> Result<Timestamp, String> {
        if self.covers(host) {
            Ok(self
                .issuer_not_after
                .map_or(self.not_after, |at| at.min(self.not_after)))
        } else if self.names.is_empty() {
            Err(format!(
                "the certificate has no subject alternative name for {host}, and clients ignore its common name"
            ))
        } else {
            Err(format!(
                "the certificate is for {}, and not for {host}",
                self.names.join(", ")
            ))
        }
    }
}

/// A CA may keep its name when it gets a new key, so the keys' identifiers must match too, if both are stated.
fn is_issued_by(certificate: &X509Certificate<'_>, issuer: &X509Certificate<'_>) -> bool {
    if issuer.subject().as_raw() != certificate.issuer().as_raw() {
        return false;
    }
    let wanted = certificate
        .extensions()
        .iter()
        .find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::AuthorityKeyIdentifier(authority) => authority.key_identifier.as_ref(),
            _ => None,
        });
    let offered = issuer
        .extensions()
        .iter()
        .find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(identifier) => Some(identifier),
            _ => None,
        });
    wanted.zip(offered).is_none_or(|(wanted, offered)| wanted == offered)
}

/// A certificate without an extended key usage is for any purpose.
fn is_for_servers(certificate: &X509Certificate<'_>) -> bool {
    match certificate.extended_key_usage() {
        Ok(Some(usage)) => usage.value.server_auth || usage.value.any,
        Ok(None) | Err(_) => true,
    }
}

fn origin(certificate: &X509Certificate<'_>) -> Origin {
    if is_issued_by(certificate, certificate) {
        Origin::SelfSigned
    } else if certificate.issuer().to_string().contains(STAGING_MARK) {
        Origin::StagingCa
    } else if is_public(certificate) {
        Origin::PublicCa
    } else {
        Origin::PrivateCa
    }
}

fn is_public(certificate: &X509Certificate<'_>) -> bool {
    certificate.extensions().iter().any(|extension| {
        let ParsedExtension::CertificatePolicies(policies) = extension.parsed_extension() else {
            return false;
        };
        let mut identifiers = policies.iter().map(|policy| policy.policy_id.to_id_string());
        identifiers.any(|identifier| identifier.starts_with(PUBLIC_POLICY_PREFIX))
    })
}

#[cfg(test)]
mod tests {
    use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
    use rcgen::{CertificateParams, KeyPair};

    use super::Leaf;

    #[test]
    fn a_certificate_only_for_clients_has_a_defect() {
        for (usages, defect) in [
            (vec![], None),
            (vec![ClientAuth, ServerAuth], None),
            (vec![ClientAuth], Some("is not for servers")),
        ] {
            let key = KeyPair::generate().unwrap();
            let mut params = CertificateParams::new(["shop.example".to_owned()]).unwrap();
            params.extended_key_usages = usages;
            let pem = params.self_signed(&key).unwrap().pem() + &key.serialize_pem();
            assert_eq!(Leaf::parse(pem.as_bytes()).unwrap().defect(), defect);
        }
    }
}
