//! Signs node certificates, with either the swarm's own root CA or an external CA that is configured for that root.
//!
//! The managers decide a node's identity. An external CA receives that identity in the request, and its certificate is
//! verified before it is returned. The external CA chooses the certificate's lifetime.

mod cfssl;

use std::sync::Arc;

use rustls::client::ResolvesClientCert;
use shoal_proto::model::{ClusterSpec, ExternalCa, Role, RootCa, RootChange, Timestamp};

use crate::ca::{
    self, CaError, ExpectedCertificate, IssueParams, RootSigner, RotationError, RotationTarget, SWARM_CA_NAME,
    is_cross_signed, matches_request, role_name,
};
use cfssl::{Cfssl, Name, SignRequest, Subject};

pub use cfssl::CfsslError;

/// An error signing a certificate or changing the CA settings.
#[derive(Debug, thiserror::Error)]
pub enum SigningError {
    /// The CSR is invalid, or the root CA cannot sign.
    #[error(transparent)]
    Ca(#[from] CaError),
    /// The managers do not have the root key, and no external CA is configured for the current root.
    #[error(
        "the managers do not have this swarm's root CA key and no external CA is configured for it: add one with \
         'docker swarm update --external-ca protocol=cfssl,url=URL,cacert=FILE'"
    )]
    NoSigner,
    /// A newly configured external CA would never be used, because it has a different root.
    #[error(
        "the external CA at {0} uses a different root CA than this swarm: rotate the swarm to that root with \
         'docker swarm ca --rotate --ca-cert FILE --external-ca protocol=cfssl,url=URL'"
    )]
    OtherRoot(String),
    /// The external CA request failed.
    #[error(transparent)]
    External(#[from] CfsslError),
    /// The requested root rotation is invalid.
    #[error(transparent)]
    Rotation(#[from] RotationError),
    /// The managers have the key of neither the old nor the new root.
    #[error(
        "rotating from one external CA to a different external CA is not supported: first rotate to a root CA managed by \
         the swarm ('docker swarm ca --rotate'), then to the other external CA"
    )]
    ExternalToExternal,
    /// The external CA did not cross-sign the new root.
    #[error(
        "the external CA at {0} did not sign the new root certificate as a CA: give it a profile named CA with \
         is_ca in ca_constraint and the usage 'cert sign'"
    )]
    NotCrossSigned(String),
    /// The returned certificate does not match the request.
    #[error(
        "the external CA at {0} returned a certificate that does not match the request: it must copy the subject and \
         hosts from the request, and sign with the key of its configured root (cacert)"
    )]
    Altered(String),
}

/// A swarm's certificate authority, whether its key is local or external.
#[derive(Debug)]
pub struct Signer<'a> {
    authority: &'a RootCa,
    external: &'a [ExternalCa],
    client_cert: Option<Arc<dyn ResolvesClientCert>>,
}

impl<'a> Signer<'a> {
    /// Creates a signer. `client_cert` is presented to external CAs that request a client certificate.
    #[must_use]
    pub fn new(authority: &'a RootCa, spec: &'a ClusterSpec, client_cert: Option<Arc<dyn ResolvesClientCert>>) -> Self {
        Self {
            authority,
            external: &spec.ca.external,
            client_cert,
        }
    }

    /// Signs a node's CSR (PKCS#10, PEM) with the root CA that currently signs. Returns the PEM certificate, followed
    /// by that root's cross-signed certificate if there is one.
    ///
    /// # Errors
    /// If several external CAs fail, returns the last one's error.
    pub async fn sign(
        &self,
        request_pem: &str,
        issuance: &IssueParams,
        now: Timestamp,
    ) -> Result<String, SigningError> {
        let (root_pem, key_pem, cross_signed_pem) = self.authority.signing();
        let mut last_error = None;
        for external_ca in self.external_cas_for(root_pem) {
            let request = node_request(request_pem, issuance);
            let client = Cfssl::new(external_ca, self.client_cert.clone())?;
            let signed = match client.sign(&request).await {
                Ok(signed) => signed,
                Err(error) => {
                    last_error = Some(error.into());
                    continue;
                }
            };
            let expected = ExpectedCertificate {
                root_pem,
                request_pem,
                names: &request.hosts,
                issuance,
            };
            if matches_request(&signed, &expected, now).unwrap_or(false) {
                return Ok(format!("{}\n{cross_signed_pem}", signed.trim_end()));
            }
            last_error = Some(SigningError::Altered(external_ca.url.clone()));
        }
        // The local key is used only if no external CA is configured for this root, and not as a fallback.
        if let Some(error) = last_error {
            return Err(error);
        }
        if key_pem.0.is_empty() {
            return Err(SigningError::NoSigner);
        }
        Ok(RootSigner::from_stored(self.authority)?.sign(request_pem, issuance, now)?)
    }

    /// Validates new CA settings and returns the root change for `target`, if any. External CAs are contacted only if
    /// they or the root differ from the settings in `previous_spec`.
    ///
    /// # Errors
    /// Fails if no CA could sign afterwards. The messages are meant for the user who supplied the settings.
    pub async fn plan_change(
        &self,
        previous_spec: &ClusterSpec,
        target: Option<RotationTarget>,
        now: Timestamp,
    ) -> Result<Option<RootChange>, SigningError> {
        let change = match target {
            Some(target) => Some(self.rotate(target, now).await?),
            None => None,
        };
        // Find the root that signs after the change: the new root, the current root if the change keeps it, or, without
        // a change, whichever root signs now.
        let (root_pem, key_pem) = match &change {
            Some(RootChange { to: Some(next), .. }) => (&*next.certificate_pem, &next.key_pem),
            Some(_) => (&*self.authority.certificate_pem, &self.authority.key_pem),
            None => {
                let (root_pem, key_pem, _cross_signed_pem) = self.authority.signing();
                (root_pem, key_pem)
            }
        };
        // External CAs of a previous root may stay configured; they are not used.
        for external_ca in self.external {
            let is_new = !previous_spec.ca.external.contains(external_ca);
            if is_new && external_ca.root_pem.trim() != root_pem.trim() {
                return Err(SigningError::OtherRoot(external_ca.url.clone()));
            }
        }
        if key_pem.0.is_empty() && self.external_cas_for(root_pem).next().is_none() {
            return Err(SigningError::NoSigner);
        }
        if change.is_some() || previous_spec.ca.external != self.external {
            for external_ca in self.external_cas_for(root_pem) {
                Cfssl::new(external_ca, self.client_cert.clone())?
                    .check_reachable()
                    .await?;
            }
        }
        Ok(change)
    }

    /// Prepares a rotation in which the current root cross-signs the new one, locally or through its external CA.
    async fn rotate(&self, target: RotationTarget, now: Timestamp) -> Result<RootChange, SigningError> {
        let current = self.authority;
        if !current.key_pem.0.is_empty() {
            return Ok(ca::rotate(current, target, now)?);
        }
        let Some(next) = target.resolve(current, now)? else {
            return Ok(ca::keep_root(current));
        };
        if next.key_pem.0.is_empty() {
            return Err(SigningError::ExternalToExternal);
        }
        let cross_signed_pem = self.cross_sign_externally(&next).await?;
        let next = RootCa {
            cross_signed_pem,
            ..next
        };
        Ok(ca::replace_root(current, next)?)
    }

    /// Asks the current root's external CAs in turn to cross-sign `next`. If all fail, returns the last one's error.
    async fn cross_sign_externally(&self, next: &RootCa) -> Result<String, SigningError> {
        let mut last_error = SigningError::NoSigner;
        for external_ca in self.external_cas_for(&self.authority.certificate_pem) {
            match self.cross_sign_with(external_ca, next).await {
                Ok(signed) => return Ok(signed),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    async fn cross_sign_with(&self, external_ca: &ExternalCa, next: &RootCa) -> Result<String, SigningError> {
        let current = &self.authority.certificate_pem;
        let certificate_request = RootSigner::read(&next.certificate_pem, &next.key_pem)?.cross_sign_request()?;
        let request = SignRequest {
            certificate_request,
            hosts: Vec::new(),
            subject: None,
            profile: "CA",
        };
        let signed = Cfssl::new(external_ca, self.client_cert.clone())?
            .sign(&request)
            .await?;
        if is_cross_signed(current, &signed, &next.certificate_pem)? {
            Ok(signed)
        } else {
            Err(SigningError::NotCrossSigned(external_ca.url.clone()))
        }
    }

    fn external_cas_for(&self, root_pem: &str) -> impl Iterator<Item = &'a ExternalCa> {
        self.external
            .iter()
            .filter(move |external| external.root_pem.trim() == root_pem.trim())
    }
}

fn node_request(request_pem: &str, issuance: &IssueParams) -> SignRequest {
    let node = issuance.node.to_string();
    let unit = role_name(issuance.role).to_owned();
    let mut hosts = vec![node.clone(), unit.clone()];
    if issuance.role == Role::Manager {
        hosts.push(SWARM_CA_NAME.to_owned());
    }
    let names = vec![Name {
        organisation: issuance.cluster.to_string(),
        unit,
    }];
    let subject = Some(Subject {
        common_name: node,
        names,
    });
    SignRequest {
        certificate_request: request_pem.to_owned(),
        hosts,
        subject,
        profile: "",
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::Labels;

    use super::*;

    #[tokio::test]
    async fn cross_signing_tries_the_next_external_ca_after_a_failure() {
        let now = Timestamp(1_800_000_000_000_000_000);
        let current = RootSigner::generate(now).unwrap().to_stored();
        let next = RootSigner::generate(now).unwrap().to_stored();
        // Neither is an HTTPS URL, so both fail without a connection.
        let external = ["first", "second"].map(|url| ExternalCa {
            url: url.to_owned(),
            root_pem: current.certificate_pem.clone(),
            options: Labels::new(),
        });
        let signer = Signer {
            authority: &current,
            external: &external,
            client_cert: None,
        };
        let error = signer.cross_sign_externally(&next).await.unwrap_err();
        assert!(error.to_string().contains("'second'"), "{error}");
    }
}
