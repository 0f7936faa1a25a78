//! Orders certificates by ACME with the HTTP-01 or the DNS-01 challenge (RFC 8555).
//!
//! An order and its key are committed before the CA is asked to validate. Every later step first reads the order's state
//! from the CA, so any leader can repeat it.

use std::time::Duration;

use instant_acme::{
    Account, AuthorizationStatus, CertificateIdentifier, ChallengeStatus, ChallengeType, Error, ExternalAccountKey,
    Identifier, NewAccount, NewOrder, Order, OrderStatus, Problem, RetryPolicy,
};
use rcgen::KeyPair;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use shoal_manager_core::routes::certificates::{Failure, record_order, record_test};
use shoal_manager_core::routes::{AcmeSettings, Leaf, external_account, has_provider};
use shoal_proto::model::{AcmeOrder, Certificate, ControlRequest, Issued, Sensitive, Timestamp};

use super::http::Http;
use super::job::{Job, JobError};
use super::x509::{for_host, timestamp};
use super::{dns_challenge, self_test};
use crate::ca::generate_key;
use crate::limits::ACME_PAUSE;
use crate::log_broker::now;

const DNS_ADVICE: &str = "every A and AAAA record of the name must lead to port 80 of a node";

fn settings<'a>(job: &'a Job<'_>) -> Result<AcmeSettings<'a>, JobError> {
    AcmeSettings::of(&job.tables).ok_or_else(|| JobError::refusal("ACME is turned off"))
}

/// Registers an ACME account. The result holds the key's thumbprint as its public part and the credentials as its
/// private part, and never expires.
pub(super) async fn create_account(job: &Job<'_>) -> Result<Issued, JobError> {
    let settings = settings(job)?;
    let http = Http::new(settings.roots).await?;
    let address = format!("mailto:{}", settings.email);
    let contact = if settings.email.is_empty() {
        Vec::new()
    } else {
        vec![address.as_str()]
    };
    let new = NewAccount {
        contact: &contact,
        terms_of_service_agreed: true,
        only_return_existing: false,
    };
    let external = external_account(&job.tables).map_err(JobError::refusal)?;
    let external = external.map(|account| ExternalAccountKey::new(account.id, account.key.reveal()));
    let builder = Account::builder_with_http(Box::new(http.clone()));
    let created = builder
        .create(&new, settings.directory.to_owned(), external.as_ref())
        .await;
    let (account, credentials) = created.map_err(|error| match error {
        Error::Json(_) => http.classify(Error::Str(
            "the response is not an ACME directory: check --acme-directory",
        )),
        Error::Api(problem) if needs_external_account(&problem) => {
            JobError::refusal("the CA requires an external account: run `shoal swarm update --acme-eab SECRET`")
        }
        error => http.classify(error),
    })?;
    Ok(Issued {
        public: account.key_thumbprint().to_owned(),
        private: Sensitive(serde_json::to_string(&credentials)?),
        not_after: Timestamp(i64::MAX),
    })
}

fn needs_external_account(problem: &Problem) -> bool {
    problem
        .r#type
        .as_ref()
        .is_some_and(|kind| kind.ends_with("externalAccountRequired"))
}

/// Opens the stored ACME account. Also returns its HTTP client, which classifies the account's errors.
async fn sign_in(job: &Job<'_>) -> Result<(Account, Http), JobError> {
    let settings = settings(job)?;
    let http = Http::new(settings.roots).await?;
    let stored = settings
        .account(&job.tables)
        .ok_or_else(|| JobError::refusal("there is no ACME account"))?;
    let account = Account::builder_with_http(Box::new(http.clone()))
        .from_credentials(serde_json::from_str(&stored.private.0)?)
        .await;
    Ok((account.map_err(|error| http.classify(error))?, http))
}

/// Obtains a certificate for `host`, with the job's open order if it has one.
pub(super) async fn order(job: &mut Job<'_>, host: &str) -> Result<Issued, JobError> {
    let mut kind = ChallengeType::Http01;
    if has_provider(&job.tables, host) {
        kind = ChallengeType::Dns01;
        job.certificate.self_test = None;
    }
    let (account, http) = sign_in(job).await?;
    let opened = open_order(&account, &mut job.certificate, host).await;
    // If the CA has lost or deactivated the account, remove its record, so that the next plan creates a new account.
    if let Err(Error::Api(problem)) = &opened
        && is_account_gone(problem)
        && let Some(stored) = job.tables.certificate_of(&settings(job)?.subject())
    {
        job.manager
            .call(ControlRequest::RemoveCertificate { id: stored.id })
            .await?;
    }
    let mut order = opened.map_err(|error| http.classify(error))?;
    // A resumed order keeps its stored key. A new order is stored with a new key before the CA validates anything.
    let new_key = Sensitive(generate_key()?.serialize_pem());
    let stored_order = job.certificate.order.get_or_insert_with(|| AcmeOrder {
        url: order.url().to_owned(),
        key: new_key,
    });
    let key = stored_order.key.clone();
    job.save().await?;
    // Prepare the challenge. `advice` is what the user is told to check if the validation fails.
    let mut advice = DNS_ADVICE.to_owned();
    if kind == ChallengeType::Dns01 {
        advice = match dns_value(&mut order).await.map_err(|error| http.classify(error))? {
            Some(value) => dns_challenge::present(job, host, &value).await?,
            None => "check the domain's DNS provider and name servers".to_owned(),
        };
    } else if order.state().status == OrderStatus::Pending {
        test_http_challenge(job, host).await?;
    }
    let parameters = for_host(host)?;
    let key_pair = KeyPair::from_pem(&key.0)?;
    let request = parameters.serialize_request(&key_pair)?;
    let chain = match finish(&mut order, kind, request.der()).await {
        Ok(chain) => chain,
        Err(error) if is_invalid(order.state().status, &error) => {
            let challenge_detail = challenge_error(&account, order.url()).await;
            let message = invalid_order_message(&error, challenge_detail, &advice);
            return Err(JobError::refusal(message));
        }
        Err(error) => return Err(http.classify(error)),
    };
    let not_after = Leaf::parse(format!("{chain}\n{}", key.0).as_bytes())
        .and_then(|leaf| leaf.expiry_for(host))
        .map_err(JobError::refusal)?;
    if not_after <= now() {
        return Err(JobError::refusal(
            "the new certificate has already expired: check the leader's clock",
        ));
    }
    Ok(Issued {
        public: chain,
        private: key,
        not_after,
    })
}

/// Tests the challenge from the leader first, because failed validations count toward the CA's rate limits. Fails only
/// if the attempt should be postponed.
async fn test_http_challenge(job: &mut Job<'_>, host: &str) -> Result<(), JobError> {
    let (result, reason) = self_test::run(&job.tables, host).await;
    let must_postpone = record_test(&job.tables, &mut job.certificate, result);
    if must_postpone {
        return Err(JobError {
            failure: Failure::SelfTest,
            message: format!("the leader's own test of the challenge failed: {reason}; {DNS_ADVICE}"),
        });
    }
    Ok(())
}

/// Picks a random time of renewal from `start` to `end`, unless the current one is in that window already.
fn move_renewal_into_window(certificate: &mut Certificate, start: Timestamp, end: Timestamp) {
    let mut chosen = start + end.since(start).mul_f64(rand::random());
    let is_in_window = (start..=end).contains(&certificate.renew_at);
    let is_before_expiry = certificate
        .issued
        .as_ref()
        .is_some_and(|issued| chosen < issued.not_after);
    if is_in_window || !is_before_expiry {
        return;
    }
    // A window that is always in the past must not cause one order after another. Such a renewal therefore waits for a
    // pause after the last order, unless it was due sooner anyway.
    if chosen < now()
        && let Some(last_order) = certificate.ordered_at.last()
    {
        let earliest = (*last_order + ACME_PAUSE).min(certificate.renew_at);
        chosen = chosen.max(earliest);
    }
    certificate.renew_at = chosen;
}

/// Returns whether the CA has lost or deactivated the account. `unauthorized` alone is not enough, because it also has
/// causes that a new account must not work around, such as a revocation by the CA.
fn is_account_gone(problem: &Problem) -> bool {
    let kind = problem.r#type.as_deref().unwrap_or_default();
    let is_deactivated = problem
        .detail
        .as_ref()
        .is_some_and(|detail| detail.contains("deactivated"));
    kind.ends_with("accountDoesNotExist") || (kind.ends_with("unauthorized") && is_deactivated)
}

/// Resumes the certificate's stored order, or places a new one.
async fn open_order(account: &Account, certificate: &mut Certificate, host: &str) -> Result<Order, Error> {
    if let Some(open) = &certificate.order {
        return account.order(open.url.clone()).await;
    }
    let names = [Identifier::Dns(host.to_owned())];
    let mut new = NewOrder::new(&names);
    // A renewal that names the certificate that it replaces is exempt from rate limits (RFC 9773). The CA accepts only
    // one such order for a certificate, so an attempt after a failure does not name it.
    let supports_renewal_info = certificate.check_at.is_some();
    let is_first_attempt = certificate.error.is_empty();
    if supports_renewal_info
        && is_first_attempt
        && let Some(id) = identifier(certificate)
    {
        new = new.replaces(id);
    }
    let order = account.new_order(&new).await?;
    record_order(certificate, now());
    Ok(order)
}

/// Returns the content of the challenge's TXT record, or `None` if no DNS-01 challenge is pending. An order has one
/// name, so only its first authorization is read.
async fn dns_value(order: &mut Order) -> Result<Option<String>, Error> {
    let mut authorizations = order.authorizations();
    let Some(mut authorization) = authorizations.next().await.transpose()? else {
        return Ok(None);
    };
    if authorization.status != AuthorizationStatus::Pending {
        return Ok(None);
    }
    Ok(authorization
        .challenge(ChallengeType::Dns01)
        .map(|challenge| challenge.key_authorization().dns_value()))
}

/// Asks the CA to validate the order's challenges and to sign the CSR `request`, skipping the steps that are already
/// done. Returns the chain in PEM.
async fn finish(order: &mut Order, kind: ChallengeType, request: &[u8]) -> Result<String, Error> {
    if order.state().status == OrderStatus::Pending {
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            if authorization.status != AuthorizationStatus::Pending {
                continue;
            }
            let mut challenge = authorization
                .challenge(kind.clone())
                .ok_or_else(|| Error::Other(format!("the CA does not offer the challenge {kind:?}").into()))?;
            if challenge.status == ChallengeStatus::Pending {
                challenge.set_ready().await?;
            }
        }
        order.poll_ready(&RetryPolicy::default()).await?;
    }
    if order.state().status == OrderStatus::Ready {
        order.finalize_csr(request).await?;
    }
    order.poll_certificate(&RetryPolicy::default()).await
}

/// Returns whether the CA has rejected the order. A CA that validates at once reports the failure in its answer to the
/// challenge, when the order's last known status is still pending.
fn is_invalid(last_status: OrderStatus, error: &Error) -> bool {
    match (last_status, error) {
        (OrderStatus::Invalid, _) => true,
        (OrderStatus::Pending, Error::Api(problem)) => is_validation_problem(problem),
        _ => false,
    }
}

/// Returns what the CA says about a failed challenge.
async fn challenge_error(account: &Account, url: &str) -> Option<String> {
    let mut order = account.order(url.to_owned()).await.ok()?;
    let mut authorizations = order.authorizations();
    let authorization = authorizations.next().await?.ok()?;
    authorization
        .challenges
        .iter()
        .find_map(|challenge| challenge.error.as_ref()?.detail.clone())
}

/// Explains why an order is invalid. If the CA could not be asked about the challenge, the order's own error may still
/// show that the validation failed.
fn invalid_order_message(error: &Error, challenge_detail: Option<String>, advice: &str) -> String {
    let order_detail = match error {
        Error::Api(problem) if is_validation_problem(problem) => problem.detail.clone(),
        _ => None,
    };
    match challenge_detail.or(order_detail) {
        Some(detail) => format!("validation failed: {detail}; {advice}"),
        None => error.to_string(),
    }
}

/// Returns whether the problem has a type that a failed challenge causes (RFC 8555, section 6.7).
fn is_validation_problem(problem: &Problem) -> bool {
    let kind = problem.r#type.as_deref().unwrap_or_default();
    matches!(
        kind.strip_prefix("urn:ietf:params:acme:error:"),
        Some("connection" | "dns" | "incorrectResponse" | "tls" | "unauthorized")
    )
}

/// Returns the identifier by which the CA knows the issued certificate (RFC 9773).
fn identifier(certificate: &Certificate) -> Option<CertificateIdentifier<'static>> {
    let issued = certificate.issued.as_ref()?;
    let leaf = CertificateDer::from_pem_slice(issued.public.as_bytes()).ok()?;
    CertificateIdentifier::try_from(&leaf)
        .ok()
        .map(CertificateIdentifier::into_owned)
}

/// Moves the time of renewal into the window that the CA suggests (RFC 9773), and schedules the next check. If the CA
/// cannot be asked, the time of renewal stays.
pub(super) async fn check_renewal(job: &mut Job<'_>) {
    job.certificate.check_at = Some(now() + ACME_PAUSE);
    let (Ok((account, http)), Some(id)) = (sign_in(job).await, identifier(&job.certificate)) else {
        return;
    };
    let certificate = &mut job.certificate;
    match account.renewal_info(&id).await {
        Ok((info, pause)) => {
            let start = timestamp(info.suggested_window.start);
            let end = timestamp(info.suggested_window.end);
            move_renewal_into_window(certificate, start, end);
            // Check again when the CA asks for it, but after no less than a minute and no more than a day.
            certificate.check_at = Some(now() + pause.clamp(Duration::from_secs(60), 24 * ACME_PAUSE));
        }
        Err(Error::Unsupported(_)) => certificate.check_at = None,
        Err(error) => {
            if let Failure::Throttled(pause) = http.classify(error).failure {
                certificate.check_at = Some(now() + pause.max(ACME_PAUSE));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(kind: &str) -> Error {
        let problem = serde_json::json!({"type": format!("urn:ietf:params:acme:error:{kind}"), "detail": "refused"});
        Error::Api(serde_json::from_value(problem).unwrap())
    }

    #[test]
    fn a_challenge_can_fail_before_the_order_is_read_again() {
        assert!(is_invalid(OrderStatus::Pending, &error("connection")));
        assert!(!is_invalid(OrderStatus::Pending, &error("serverInternal")));
    }

    #[test]
    fn a_failed_validation_is_explained_without_its_challenge() {
        assert_eq!(
            invalid_order_message(&error("connection"), None, "open port 80"),
            "validation failed: refused; open port 80"
        );
        assert!(!invalid_order_message(&error("serverInternal"), None, "open port 80").contains("port 80"));
    }

    #[test]
    fn only_a_lost_or_deactivated_account_is_replaced() {
        for (kind, detail, expected) in [
            ("accountDoesNotExist", "", true),
            (
                "unauthorized",
                r#"Account is not valid, has status "deactivated""#,
                true,
            ),
            ("unauthorized", r#"Account is not valid, has status "revoked""#, false),
            ("rateLimited", "", false),
        ] {
            let problem = serde_json::json!({"type": format!("urn:ietf:params:acme:error:{kind}"), "detail": detail});
            assert_eq!(
                is_account_gone(&serde_json::from_value(problem).unwrap()),
                expected,
                "{kind}: {detail}"
            );
        }
    }
}
