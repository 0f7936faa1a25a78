//! Converts root CA information for the swarm and for each node, so that clients can follow a rotation's progress.

use shoal_api::types::{CaConfig, ExternalCa, TlsInfo};
use shoal_manager::ca::{CaError, Issuer, RotationTarget, fingerprint};
use shoal_proto::model::{self, NodeCertificate, RootCa, Sensitive};

use super::validation::ValidationError;

/// The root CAs that the swarm's nodes may have.
#[derive(Debug, Clone)]
pub struct RootCas {
    /// The current root, followed by the new one during a rotation.
    known: Vec<Root>,
}

#[derive(Debug, Clone)]
struct Root {
    fingerprint: String,
    pem: String,
    issuer: Issuer,
}

impl Root {
    fn parse(pem: &str) -> Result<Self, CaError> {
        Ok(Self {
            fingerprint: fingerprint(pem)?,
            pem: pem.to_owned(),
            issuer: Issuer::from_pem(pem)?,
        })
    }
}

impl RootCas {
    /// Parses a swarm's root certificates.
    ///
    /// # Errors
    /// Fails if one is not a valid certificate.
    pub fn parse(authority: &RootCa) -> Result<Self, CaError> {
        let mut known = vec![Root::parse(&authority.certificate_pem)?];
        if let Some(next) = &authority.next_root {
            known.push(Root::parse(&next.certificate_pem)?);
        }
        Ok(Self { known })
    }

    /// Returns the TLS information that every node should converge to. Clients compare each node's with it.
    #[must_use]
    pub fn desired(&self) -> TlsInfo {
        // During a rotation, nodes still trust the current root while they get certificates from the new one.
        let trusted = self.known.first();
        let issuer = self.known.last();
        tls_info(trusted, issuer)
    }

    /// Returns a node's current TLS information.
    #[must_use]
    pub fn for_node(&self, certificate: &NodeCertificate) -> TlsInfo {
        let root_with = |fingerprint: &str| self.known.iter().find(|root| root.fingerprint == fingerprint);
        tls_info(root_with(&certificate.trusted), root_with(&certificate.issuer))
    }
}

fn tls_info(trusted: Option<&Root>, issuer: Option<&Root>) -> TlsInfo {
    TlsInfo {
        trust_root: trusted.map(|root| root.pem.clone()).unwrap_or_default(),
        cert_issuer_subject: issuer
            .map(|root| root.issuer.subject.clone())
            .unwrap_or_default()
            .into(),
        cert_issuer_public_key: issuer
            .map(|root| root.issuer.public_key.clone())
            .unwrap_or_default()
            .into(),
    }
}

/// Returns the root CA rotation that an update requests, if any. `forced` is the previous value of `ForceRotate`.
///
/// # Errors
/// Fails if a key is given without a certificate, or a certificate without a key or an external CA.
pub fn rotation_target(config: &CaConfig, forced: u64) -> Result<Option<RotationTarget>, ValidationError> {
    let certificate = config.signing_ca_cert.trim();
    let key = config.signing_ca_key.trim();
    if certificate.is_empty() {
        if !key.is_empty() {
            return Err(ValidationError::new(
                "Spec.CAConfig.SigningCACert",
                "",
                "if a signing CA key is provided, the signing CA cert must also be provided",
            ));
        }
        let is_forced = config.force_rotate != forced;
        return Ok(is_forced.then_some(RotationTarget::New));
    }
    let is_external = config
        .external_cas
        .iter()
        .any(|external| external.ca_cert.trim() == certificate);
    let key_pem = if !key.is_empty() {
        Sensitive(format!("{key}\n"))
    } else if is_external {
        Sensitive::default()
    } else {
        return Err(ValidationError::new(
            "Spec.CAConfig.SigningCAKey",
            "",
            "provide the key of the CA certificate (--ca-key), or an external CA that signs with it \
             (--external-ca protocol=cfssl,url=URL)",
        ));
    };
    Ok(Some(RotationTarget::Given {
        certificate_pem: format!("{certificate}\n"),
        key_pem,
    }))
}

/// Converts an external CA. If it has no CA certificate, the caller fills in the swarm's root.
///
/// # Errors
/// Fails if the protocol or the URL is invalid.
pub(super) fn external_ca(external: ExternalCa) -> Result<model::ExternalCa, ValidationError> {
    let invalid = |field, value: &str, remedy: &str| {
        Err(ValidationError::new(
            &format!("Spec.CAConfig.ExternalCAs.{field}"),
            value,
            remedy,
        ))
    };
    let ExternalCa {
        protocol,
        url,
        options,
        ca_cert,
    } = external;
    if !protocol.eq_ignore_ascii_case(CFSSL) {
        return invalid("Protocol", &protocol, "only cfssl is supported (protocol=cfssl)");
    }
    if !url.starts_with("https://") {
        return invalid(
            "URL",
            &url,
            "expected a URL such as https://ca.example:8888/api/v1/cfssl/sign",
        );
    }

    Ok(model::ExternalCa {
        url,
        root_pem: ca_cert,
        options: options.into_iter().collect(),
    })
}

/// Converts an external CA to its API form.
pub(super) fn api_external_ca(external: &model::ExternalCa) -> ExternalCa {
    ExternalCa {
        protocol: CFSSL.to_owned(),
        url: external.url.clone(),
        options: external.options.clone().into_iter().collect(),
        ca_cert: external.root_pem.clone(),
    }
}

const CFSSL: &str = "cfssl";

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_manager::ca::{self, rotate};
    use shoal_proto::model::Timestamp;

    #[test]
    fn node_tls_info_shows_rotation_progress() {
        let now = Timestamp(1_800_000_000_000_000_000);
        let mut authority = ca::RootSigner::generate(now).unwrap().to_stored();
        authority.next_root = rotate(&authority, RotationTarget::New, now).unwrap().to;
        let old = fingerprint(&authority.certificate_pem).unwrap();
        let new = authority.next_root.clone().unwrap().fingerprint;
        let roots = RootCas::parse(&authority).unwrap();
        let node = |issuer: &str| NodeCertificate {
            issuer: issuer.to_owned(),
            trusted: old.clone(),
            ..NodeCertificate::default()
        };
        assert_eq!(roots.for_node(&node(&new)), roots.desired());
        assert_eq!(roots.desired().trust_root, authority.certificate_pem);
        assert_ne!(roots.for_node(&node(&old)), roots.desired());
        assert_eq!(roots.for_node(&NodeCertificate::default()), TlsInfo::default());
    }

    #[test]
    fn rotation_is_requested_by_force_rotate_or_a_certificate() {
        let config = |force_rotate, cert: &str, key: &str| CaConfig {
            force_rotate,
            signing_ca_cert: cert.to_owned(),
            signing_ca_key: key.to_owned(),
            ..CaConfig::default()
        };
        assert_eq!(rotation_target(&config(3, "", ""), 3), Ok(None));
        assert_eq!(rotation_target(&config(4, "", ""), 3), Ok(Some(RotationTarget::New)));
        assert!(matches!(
            rotation_target(&config(3, "c", "k"), 3),
            Ok(Some(RotationTarget::Given { .. }))
        ));
        assert!(
            rotation_target(&config(3, "", "k"), 3)
                .unwrap_err()
                .to_string()
                .contains("SigningCACert")
        );
        assert!(
            rotation_target(&config(3, "c", ""), 3)
                .unwrap_err()
                .to_string()
                .contains("--ca-key")
        );
    }
}
