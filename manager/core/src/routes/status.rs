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
    /// The same problem in two parts, if a command repairs it.
    pub(crate) repair: Option<Repair>,
    /// See [`Leaf::defect`].
    pub(crate) defect: Option<&'static str>,
}

/// Two clauses: what is wrong, and what to run.
#[derive(Debug)]
pub(crate) struct Repair {
    pub(crate) cause: String,
    pub(crate) remedy: String,
}

impl Repair {
    fn new(cause: &str, remedy: &str) -> Self {
        Self {
            cause: cause.to_owned(),
            remedy: remedy.to_owned(),
        }
    }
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
    let mut repair = None;
    let mut defect = None;
    // What is known about the source overrides the state of the stored certificate.
    match source {
        CertificateSource::SwarmCa => {}
        CertificateSource::Acme(None) => {
            repair = Some(Repair::new(
                "ACME is off",
                "turn it on with `shoal swarm update --acme-email ADDRESS`",
            ));
            next_attempt = None;
        }
        CertificateSource::Acme(Some(_)) if host.starts_with('*') && !has_provider(tables, host) => {
            problem = no_provider(host);
            repair = problem
                .split_once(": ")
                .map(|(cause, remedy)| Repair::new(cause, remedy));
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
            let leaf = parse(secret);
            defect = leaf.as_ref().ok().and_then(Leaf::defect);
            repair = repair_of_supplied(&secret.spec.name, &leaf, host, now);
            problem.clear();
            not_after = leaf.and_then(|leaf| leaf.expiry_for(host)).ok();
            next_attempt = None;
        }
    }
    if let Some(Repair { cause, remedy }) = &repair {
        problem = format!("{cause}: {remedy}");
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
        repair,
        defect,
    })
}

/// Returns what is wrong with the certificate in the secret `name`, if anything is.
fn repair_of_supplied(name: &str, leaf: &Result<Leaf, String>, host: &str, now: Timestamp) -> Option<Repair> {
    let remedy = format!("run `shoal secret update {name} FILE`, where FILE has the new PEM chain and its key");
    let invalid = |error: &str| Some(Repair::new(&format!("secret {name}: {error}"), &remedy));
    let leaf = match leaf {
        Ok(leaf) => leaf,
        Err(error) => return invalid(error),
    };
    let expires_soon = match leaf.expiry_for(host) {
        Ok(at) => at < now + CERTIFICATE_EXPIRY_NOTICE,
        Err(error) => return invalid(&error),
    };
    if !leaf.is_for_servers {
        invalid("its extended key usage lacks serverAuth, so clients reject it")
    } else if expires_soon && leaf.outlives_issuer() {
        let cause = "that is the expiry of its issuer's certificate in the chain, which Shoal does not renew";
        Some(Repair::new(cause, &remedy))
    } else if expires_soon {
        Some(Repair::new("Shoal does not renew it", &remedy))
    } else if leaf.lacks_intermediate {
        let cause = format!("secret {name} lacks the certificate of its issuer, so many clients reject it");
        let remedy = format!(
            "run `shoal secret update {name} FILE`, where FILE has the full chain, such as fullchain.pem, and its key"
        );
        Some(Repair::new(&cause, &remedy))
    } else {
        None
    }
}
