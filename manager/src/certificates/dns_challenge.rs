//! Adds and removes the TXT record of a DNS-01 challenge.
//!
//! The record is committed before the provider is asked, so that any leader can remove it.

use shoal_manager_core::routes::certificates::record_cleanup;
use shoal_manager_core::routes::provider;
use shoal_proto::model::{CertificateSubject, ChallengeRecord};
use tokio::time::{sleep, timeout};

use super::job::{Job, JobError};
use crate::dns::lookup::{check_text, follow_cnames};
use crate::dns::{Change, apply};
use crate::limits::{PROPAGATION_INTERVAL, PROPAGATION_TIMEOUT};
use crate::log_broker::now;

/// Adds the record and waits for the authoritative servers. Returns the advice in case the CA's validation fails.
///
/// A timeout of that wait is not an error, because the leader may reach other name servers than the CA does, or none.
pub(super) async fn present(job: &mut Job<'_>, host: &str, value: &str) -> Result<String, JobError> {
    let provider = provider(&job.tables, host).map_err(JobError::outage)?;
    let challenge_name = format!("_acme-challenge.{}", host.trim_start_matches("*."));
    let name = follow_cnames(&provider, &challenge_name).await;
    let name = name.map_err(|error| JobError::outage(format!("failed to look up {challenge_name}: {error}")))?;
    // Only one TXT record is tracked. Try once more to remove that of an earlier attempt, and then forget it whatever
    // the result, so that a provider that cannot remove records can still renew certificates.
    let earlier = job.certificate.challenge_record.as_ref();
    if earlier.is_some_and(|earlier| earlier.name != name || earlier.value != value) {
        clean_up(job).await;
    }
    let record = ChallengeRecord {
        name: name.clone(),
        value: value.to_owned(),
        remove_at: now(),
    };
    job.certificate.challenge_record = Some(record);
    job.save().await?;
    apply(&provider, &name, Change::AddText(value))
        .await
        .map_err(JobError::outage)?;
    let mut reason = "the servers did not respond".to_owned();
    let waiting = async {
        while let Err(error) = check_text(&provider, &name, value).await {
            reason = error.to_string();
            sleep(PROPAGATION_INTERVAL).await;
        }
    };
    Ok(match timeout(PROPAGATION_TIMEOUT, waiting).await {
        Ok(()) => format!("the leader saw the TXT record of {name}, so check that the CA uses the same name servers"),
        Err(_) => format!("the leader did not see the TXT record of {name} either: {reason}"),
    })
}

/// Removes the certificate's challenge record, if it has one, and notes the result in the certificate.
pub(super) async fn clean_up(job: &mut Job<'_>) {
    let certificate = &mut job.certificate;
    let (CertificateSubject::Host(host), Some(record)) = (&certificate.subject, &certificate.challenge_record) else {
        return;
    };
    let removed = match provider(&job.tables, host) {
        Ok(provider) => apply(&provider, &record.name, Change::RemoveText(&record.value)).await,
        Err(error) => Err(error),
    };
    if let Err(error) = &removed {
        tracing::warn!(
            name = record.name,
            value = record.value,
            error,
            "failed to remove a challenge's TXT record"
        );
    }
    record_cleanup(&job.tables, certificate, removed.is_ok(), now());
}
