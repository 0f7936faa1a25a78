//! Root CA rotation, to a generated or user-supplied root. The current root cross-signs the new one.

use rcgen::PublicKeyData;
use shoal_proto::model::{JoinTokens, NextRootCa, RootCa, RootChange, Sensitive, Timestamp};

use super::certificate::first_certificate;
use super::{CaError, JoinToken, RootSigner, TokenSecret, Validity, fingerprint};
use crate::limits::ROOT_LIFE_LEFT_MIN;

/// The root CA to rotate to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RotationTarget {
    /// Generate a new root.
    New,
    /// Use a root supplied by the user.
    Given {
        certificate_pem: String,
        /// PKCS#8, PEM. Empty if an external CA holds the key.
        key_pem: Sensitive,
    },
}

/// The reason why a root CA cannot be used. The messages are meant for the user who supplied it.
#[derive(Debug, thiserror::Error)]
pub enum RotationError {
    /// The certificate or key is invalid.
    #[error(transparent)]
    Ca(#[from] CaError),
    #[error(
        "the desired CA certificate cannot contain multiple certificates: provide a file with only the root certificate"
    )]
    MultipleCertificates,
    /// The certificate is not self-signed or is not a CA certificate.
    #[error("the desired CA certificate must be a self-signed CA certificate")]
    NotARoot,
    #[error("CA certificate expires too soon: it must last for at least another year")]
    ExpiresTooSoon,
    /// The private key does not match the certificate.
    #[error("certificate key mismatch: provide the private key that belongs to the CA certificate")]
    Mismatch,
}

impl RotationTarget {
    /// Generates or validates the target root, without cross-signing it. Returns `None` if it is already the current
    /// root.
    pub fn resolve(self, current: &RootCa, now: Timestamp) -> Result<Option<RootCa>, RotationError> {
        match self {
            Self::New => Ok(Some(RootSigner::generate(now)?.to_stored())),
            Self::Given { certificate_pem, .. } if certificate_pem.trim() == current.certificate_pem.trim() => Ok(None),
            Self::Given {
                certificate_pem,
                key_pem,
            } => import_root(&certificate_pem, key_pem, now).map(Some),
        }
    }
}

/// Prepares a rotation when the managers hold the current root's key, and cross-signs the new root with it.
pub fn rotate(current: &RootCa, target: RotationTarget, now: Timestamp) -> Result<RootChange, RotationError> {
    let Some(next) = target.resolve(current, now)? else {
        return Ok(keep_root(current));
    };
    let signer = RootSigner::read(&current.certificate_pem, &current.key_pem)?;
    let cross_signed_pem = signer.cross_sign(&next.certificate_pem, now)?;
    let next = RootCa {
        cross_signed_pem,
        ..next
    };
    replace_root(current, next)
}

/// Returns a change that keeps the current root.
pub(crate) fn keep_root(current: &RootCa) -> RootChange {
    RootChange {
        from: current.certificate_pem.clone(),
        to: None,
    }
}

/// Returns a change to `next`, which `current` has already cross-signed, with new join tokens.
pub(crate) fn replace_root(current: &RootCa, next: RootCa) -> Result<RootChange, RotationError> {
    let RootCa {
        certificate_pem,
        key_pem,
        cross_signed_pem,
        ..
    } = next;
    let token = || JoinToken::new(&certificate_pem, TokenSecret(rand::random())).to_text();
    let join_tokens = JoinTokens {
        worker: token(),
        manager: token(),
    };
    let fingerprint = fingerprint(&certificate_pem)?;
    let to = NextRootCa {
        certificate_pem,
        key_pem,
        cross_signed_pem,
        join_tokens,
        fingerprint,
    };
    Ok(RootChange {
        from: current.certificate_pem.clone(),
        to: Some(Box::new(to)),
    })
}

/// Validates a user-supplied root CA. The key may be empty if an external CA holds it.
pub fn import_root(certificate_pem: &str, key_pem: Sensitive, now: Timestamp) -> Result<RootCa, RotationError> {
    let der = first_certificate(certificate_pem)?;
    if certificate_pem.matches("-----BEGIN ").count() != 1 {
        return Err(RotationError::MultipleCertificates);
    }
    let (_, certificate) = x509_parser::parse_x509_certificate(&der).map_err(|_| CaError::Certificate)?;
    let is_self_issued = certificate.subject().as_raw() == certificate.issuer().as_raw();
    if !is_self_issued || !certificate.is_ca() || certificate.verify_signature(None).is_err() {
        return Err(RotationError::NotARoot);
    }
    if Validity::from_pem(certificate_pem)?.not_after.since(now) < ROOT_LIFE_LEFT_MIN {
        return Err(RotationError::ExpiresTooSoon);
    }
    let certificate_pem = format!("{}\n", certificate_pem.trim());
    let is_external = key_pem.0.is_empty();
    if !is_external {
        let signer = RootSigner::read(&certificate_pem, &key_pem)?;
        if signer.key().subject_public_key_info() != certificate.public_key().raw {
            return Err(RotationError::Mismatch);
        }
    }
    Ok(RootCa {
        certificate_pem,
        key_pem,
        ..RootCa::default()
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use rustls::server::WebPkiClientVerifier;
    use rustls_pki_types::pem::PemObject;
    use rustls_pki_types::{CertificateDer, UnixTime};
    use shoal_proto::model::{ClusterId, Id, NodeId, Role};

    use super::super::{IssueParams, KeyAndRequest, issuer_fingerprint};
    use super::*;

    const NOW: Timestamp = Timestamp(1_800_000_000_000_000_000);

    fn certificate(root: &RootCa) -> String {
        let issuance = IssueParams {
            node: NodeId::from_random(1),
            role: Role::Manager,
            cluster: ClusterId::from_random(2),
            expiry: Duration::from_secs(7200),
        };
        let request = KeyAndRequest::generate().unwrap().request_pem;
        RootSigner::from_stored(root)
            .unwrap()
            .sign(&request, &issuance, NOW)
            .unwrap()
    }

    fn is_trusted(chain_pem: &str, trusted_pem: &str) -> bool {
        let mut roots = rustls::RootCertStore::empty();
        roots
            .add(CertificateDer::from_pem_slice(trusted_pem.as_bytes()).unwrap())
            .unwrap();
        let provider = Arc::new(shoal_tls::provider());
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider)
            .build()
            .unwrap();
        let chain: Vec<_> = CertificateDer::pem_slice_iter(chain_pem.as_bytes())
            .map(Result::unwrap)
            .collect();
        let now = UnixTime::since_unix_epoch(Duration::from_secs(1_800_000_000));
        verifier.verify_client_cert(&chain[0], &chain[1..], now).is_ok()
    }

    fn new_root(change: &RootChange) -> RootCa {
        let next = change.to.clone().unwrap();
        RootCa {
            certificate_pem: next.certificate_pem,
            key_pem: next.key_pem,
            cross_signed_pem: next.cross_signed_pem,
            next_root: None,
        }
    }

    #[test]
    fn new_certificates_are_trusted_under_either_root() {
        let old = RootSigner::generate(NOW).unwrap().to_stored();
        let before = certificate(&old);
        let change = rotate(&old, RotationTarget::New, NOW).unwrap();
        let rotating = RootCa {
            next_root: change.to.clone(),
            ..old.clone()
        };
        let new = new_root(&change);
        for chain in [certificate(&rotating), certificate(&new)] {
            assert!(is_trusted(&chain, &old.certificate_pem) && is_trusted(&chain, &new.certificate_pem));
            let issuer = issuer_fingerprint(&chain, &old.certificate_pem).unwrap();
            assert_eq!(issuer, change.to.as_ref().unwrap().fingerprint);
        }
        assert!(is_trusted(&before, &old.certificate_pem) && !is_trusted(&before, &new.certificate_pem));
        assert_eq!(
            issuer_fingerprint(&before, &old.certificate_pem).unwrap(),
            fingerprint(&old.certificate_pem).unwrap()
        );
        let token: JoinToken = change.to.unwrap().join_tokens.worker.0.parse().unwrap();
        token.verify_root(&new.certificate_pem).unwrap();
    }

    #[test]
    fn validates_a_user_supplied_root() {
        let old = RootSigner::generate(NOW).unwrap().to_stored();
        let other = RootSigner::generate(NOW).unwrap().to_stored();
        let target = |certificate_pem: &str, key_pem: &Sensitive| RotationTarget::Given {
            certificate_pem: certificate_pem.to_owned(),
            key_pem: key_pem.clone(),
        };
        let accepted = rotate(&old, target(&other.certificate_pem, &other.key_pem), NOW).unwrap();
        assert_eq!(new_root(&accepted).certificate_pem, other.certificate_pem);
        let same = rotate(&old, target(&old.certificate_pem, &old.key_pem), NOW).unwrap();
        assert_eq!(same.to, None);
        let rejected = |target, now| rotate(&old, target, now).unwrap_err();
        assert!(matches!(
            rejected(target(&other.certificate_pem, &old.key_pem), NOW),
            RotationError::Mismatch
        ));
        let both = format!("{}{}", other.certificate_pem, old.certificate_pem);
        assert!(matches!(
            rejected(target(&both, &other.key_pem), NOW),
            RotationError::MultipleCertificates
        ));
        let late = NOW + Duration::from_secs(19 * 365 * 24 * 3600 + 24 * 3600);
        assert!(matches!(
            rejected(target(&other.certificate_pem, &other.key_pem), late),
            RotationError::ExpiresTooSoon
        ));
        assert!(matches!(
            rejected(target(&certificate(&other), &other.key_pem), NOW),
            RotationError::NotARoot
        ));
        assert!(matches!(
            rejected(target("nonsense", &other.key_pem), NOW),
            RotationError::Ca(_)
        ));
    }
}
