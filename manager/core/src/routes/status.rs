//! Describes the state of a host's certificate, for the list of routes and for problems.

use shoal_proto::model::{CertificateSubject, SecretOrConfig, Timestamp};

use super::dns::{certified_name, has_provider, no_provider, served_certificate};
use super::{CertificateSource, Leaf, certificate_source};
use crate::limits::CERTIFICATE_EXPIRY_NOTICE;
use crate::store::Tables;

/// The state of a host's certificate, as users see it.
#[derive(Debug)]
pub struct CertificateStatus {
    /// `swarm`, `acme` or `secret`, as the API shows it.
    pub source: &'static str,
    /// `pending`, `failed`, `expired`, `expiring` or `valid`, as the API shows it.
    pub state: &'static str,
    pub not_after: Option<Timestamp>,
    pub next_attempt: Option<Timestamp>,
    /// Empty if the certificate needs no attention.
    pub problem: String,
}

/// Describes the host's certificate. Returns `None` if the host has no TLS, or if its secret is missing. The caller
/// supplies `parse`, because reading a secret is slow.
pub fn certificate_status(
    tables: &Tables,
    host: &str,
    now: Timestamp,
    parse: &mut dyn FnMut(&SecretOrConfig) -> Result<Leaf, String>,
) -> Option<CertificateStatus> {
    let source = certificate_source(tables, host)?;
    let uses_acme = matches!(source, CertificateSource::Acme(_));
    let certified = if uses_acme {
        certified_name(tables, host)
    } else {
        host.to_owned()
    };
    let stored = tables.certificate_of(&CertificateSubject::Host(certified.clone()));
    let mut not_after = served_certificate(tables, host).map(|issued| issued.not_after);
    let mut next_attempt = stored.map(|stored| stored.renew_at.max(stored.retry_at).max(now));
    let mut problem = stored.map(|stored| stored.error.clone()).unwrap_or_default();
    if certified != host && !problem.is_empty() {
        problem = format!("it uses the certificate of {certified}: {problem}");
    }
    let source_name = match &source {
        CertificateSource::SwarmCa => "swarm",
        CertificateSource::Acme(_) => "acme",
        CertificateSource::Secret(_) => "secret",
    };
    // What is known about the source overrides the state of the stored certificate.
    match source {
        CertificateSource::SwarmCa => {}
        CertificateSource::Acme(None) => {
            problem = "ACME is off: turn it on with `shoal swarm update --acme-email ADDRESS`".to_owned();
            next_attempt = None;
        }
        CertificateSource::Acme(Some(_)) if host.starts_with('*') && !has_provider(tables, host) => {
            problem = no_provider(host);
            next_attempt = None;
        }
        CertificateSource::Acme(Some(acme)) => {
            if let Some(account) = tables
                .certificate_of(&acme.subject())
                .filter(|account| !account.error.is_empty())
            {
                problem = format!("failed to create an account at {}: {}", account.issuer, account.error);
                next_attempt = Some(account.retry_at);
            }
        }
        CertificateSource::Secret(secret) => {
            let secret = secret?;
            let expiry = parse(secret).and_then(|leaf| leaf.expiry_for(host));
            let name = &secret.spec.name;
            problem = match &expiry {
                Err(error) => format!("secret {name}: {error}"),
                Ok(at) if *at < now + CERTIFICATE_EXPIRY_NOTICE => {
                    format!("Shoal does not renew it: run `shoal secret update {name} FILE`")
                }
                Ok(_) => String::new(),
            };
            not_after = expiry.ok();
            next_attempt = None;
        }
    }
    let state = match not_after {
        None if problem.is_empty() => "pending",
        None => "failed",
        Some(at) if at <= now => "expired",
        Some(at) if at < now + CERTIFICATE_EXPIRY_NOTICE && !problem.is_empty() => "expiring",
        Some(_) => "valid",
    };
    Some(CertificateStatus {
        source: source_name,
        state,
        not_after,
        next_attempt,
        problem,
    })
}
