//! Obtains and renews the certificates of routes while this manager leads. The core decides what is due.
//!
//! A `Certificate` record holds a host's certificate, the swarm's own CA for routes, or an ACME account. Its `issuer`
//! is the URL of an ACME directory, or empty for the swarm's own CA. A job performs one action on one record. In a
//! self-test, the leader fetches a host's HTTP-01 challenge as the CA would, to learn whether a validation can succeed.

mod acme;
mod dns_challenge;
mod http;
mod job;
mod self_test;
mod x509;

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt, stream};
use shoal_manager_core::routes::certificates::{
    Action, decide, record_failure, record_later_test, record_success, starting_point,
};
use shoal_manager_core::{Change, ChangeSet};
use shoal_proto::model::{Certificate, CertificateSubject, ControlRequest, Timestamp};
use tokio::sync::broadcast;
use tokio::time::{sleep, timeout};

use crate::ManagerHandle;
use crate::limits::{CERTIFICATE_JOBS_MAX, CERTIFICATE_PASS_INTERVAL, CERTIFICATE_SLEEP_MAX, SELF_TEST_INTERVAL};
use crate::log_broker::now;
use job::{Job, JobError};

/// Maintains the certificates whenever this manager is the leader. Returns when the manager exits.
pub async fn maintain(manager: &ManagerHandle) {
    while manager.wait_for_status(|status| status.is_leader).await.is_some() {
        tokio::select! {
            () = run(manager) => sleep(CERTIFICATE_PASS_INTERVAL).await,
            _ = manager.wait_for_status(|status| !status.is_leader) => {}
        }
    }
}

/// Plans again after each relevant change, and runs the due jobs a few at a time. Returns if the manager cannot read.
async fn run(manager: &ManagerHandle) {
    let mut changes = manager.subscribe_changes();
    // A new leader's store may lack its predecessor's last entries until it has served a read.
    if manager.call(ControlRequest::GetCluster).await.is_err() {
        return;
    }
    let mut jobs = FuturesUnordered::new();
    let mut busy_subjects = BTreeSet::new();
    // At most one round of self-tests runs at a time.
    let mut tests = FuturesUnordered::new();
    while let Some(tables) = manager.tables().await {
        let plan = decide(&tables, now());
        if tests.is_empty() && !plan.to_test.is_empty() {
            tests.push(run_self_test_round(manager, plan.to_test));
        }
        let mut due = plan.due;
        due.retain(|(_, certificate)| !busy_subjects.contains(&certificate.subject));
        // Jobs are taken from the end. Those of the swarm's own CA are sorted there, because they need no other server.
        due.sort_by_key(|(_, certificate)| certificate.issuer.is_empty());
        // Release the copy of the store before the long wait below, unless a job needs it.
        let tables = (!due.is_empty()).then_some(tables);
        let pause = plan
            .wake
            .map_or(CERTIFICATE_SLEEP_MAX, |at| at.since(now()).min(CERTIFICATE_SLEEP_MAX));
        let mut has_job_finished = false;
        let mut plan_outdated = std::pin::pin!(timeout(pause, relevant_change(&mut changes)));
        // Work through this plan. Jobs that are still running when the loop ends continue under the next plan.
        loop {
            while jobs.len() < CERTIFICATE_JOBS_MAX
                && let (Some((action, certificate)), Some(tables)) = (due.pop(), &tables)
            {
                busy_subjects.insert(certificate.subject.clone());
                let job = Job {
                    manager,
                    tables: tables.clone(),
                    certificate,
                };
                jobs.push(perform(action, job));
            }
            // A finished job outdates the plan, but the plan's remaining jobs are started first.
            if has_job_finished && due.is_empty() {
                break;
            }
            tokio::select! {
                _ = &mut plan_outdated => break,
                Some(()) = tests.next() => break,
                Some(subject) = jobs.next() => has_job_finished = busy_subjects.remove(&subject),
            }
        }
    }
}

/// Waits for a change that calls for a new plan. The first sleep limits the rate of plans.
async fn relevant_change(changes: &mut broadcast::Receiver<Arc<ChangeSet>>) {
    sleep(CERTIFICATE_PASS_INTERVAL).await;
    while let Ok(set) = changes.recv().await {
        if set.resynced || set.changes.iter().any(affects_certificates) {
            break;
        }
    }
    // Skip the queued changes, because the next plan covers them.
    *changes = changes.resubscribe();
}

fn affects_certificates(change: &Change) -> bool {
    matches!(
        change,
        Change::Service(_) | Change::Cluster(_) | Change::Certificate(_) | Change::SecretOrConfig(_)
    )
}

/// Repeats the self-test of the certificates that are waiting after a failed one. If a test gets further than the
/// previous one, for example because the name now resolves, the certificate's wait ends.
async fn run_self_test_round(manager: &ManagerHandle, waiting: Vec<Certificate>) {
    sleep(SELF_TEST_INTERVAL).await;
    let Some(tables) = manager.tables().await else { return };
    let tables = &tables;
    stream::iter(waiting)
        .for_each_concurrent(CERTIFICATE_JOBS_MAX, |certificate| {
            repeat_self_test(manager, tables, certificate)
        })
        .await;
}

/// Repeats one certificate's self-test, and stores the result if it ends the wait.
async fn repeat_self_test(manager: &ManagerHandle, tables: &crate::Tables, mut certificate: Certificate) {
    let CertificateSubject::Host(host) = certificate.subject.clone() else {
        return;
    };
    let (result, _) = self_test::run(tables, &host).await;
    // If the wait has ended meanwhile, a job may be running. A write here would change the record's version, and
    // the job could then not store its result.
    if certificate.retry_at <= now() {
        return;
    }
    let must_store = record_later_test(&mut certificate, result, now());
    if !must_store {
        return;
    }
    let request = ControlRequest::PutCertificate {
        certificate: Box::new(certificate),
    };
    if let Err(error) = manager.call(request).await {
        tracing::debug!(host, %error, "failed to store the result of a challenge's test");
    }
}

/// Ends the wait of the hosts' certificates, as far as the CA's rate limit allows. Returns a name and the time of the
/// next attempt for each record that was waiting. The name is the host, or the ACME directory for an account. A time of
/// `None` means now.
///
/// # Errors
/// Fails with a message for the user.
pub async fn retry(
    manager: &ManagerHandle,
    tables: &crate::Tables,
    hosts: &BTreeSet<&str>,
) -> Result<Vec<(String, Option<Timestamp>)>, String> {
    let mut attempts = Vec::new();
    for certificate in shoal_manager_core::routes::certificates::retry(tables, hosts, now()) {
        let name = if let CertificateSubject::Host(host) = &certificate.subject {
            host
        } else {
            &certificate.issuer
        };
        let must_still_wait = certificate.retry_at > now();
        let next_attempt = if must_still_wait {
            Some(certificate.retry_at)
        } else {
            None
        };
        attempts.push((name.clone(), next_attempt));
        let stored = manager
            .call(ControlRequest::PutCertificate {
                certificate: Box::new(certificate),
            })
            .await;
        stored.map_err(|error| shoal_fs::chain(&error))?;
    }
    Ok(attempts)
}

/// Performs an action and stores its result. Returns the subject, so that the caller knows which job has finished.
async fn perform(action: Action, mut job: Job<'_>) -> CertificateSubject {
    let stored = match action {
        Action::Obtain => {
            obtain(&mut job).await;
            job.save().await
        }
        Action::CheckRenewal => {
            acme::check_renewal(&mut job).await;
            job.save().await
        }
        Action::CleanUp => {
            dns_challenge::clean_up(&mut job).await;
            job.save().await
        }
        Action::Remove => job
            .manager
            .call(ControlRequest::RemoveCertificate { id: job.certificate.id })
            .await
            .map(drop)
            .map_err(JobError::from),
    };
    if let Err(error) = stored {
        tracing::warn!(subject = ?job.certificate.subject, error = error.message, "failed to store a certificate");
        // The record's backoff was not stored either, so the next plan would repeat the job at once. Pause here
        // instead.
        sleep(CERTIFICATE_PASS_INTERVAL * 50).await;
    }
    job.certificate.subject
}

/// Obtains what the job's subject names, and notes the success or failure in the record without storing it.
async fn obtain(job: &mut Job<'_>) {
    let subject = job.certificate.subject.clone();
    let outcome = match &subject {
        CertificateSubject::SwarmCa => x509::create_ca(job.manager.cluster()),
        CertificateSubject::Account(_) => acme::create_account(job).await,
        CertificateSubject::Host(host) if job.certificate.issuer.is_empty() => x509::sign(&job.tables, host),
        CertificateSubject::Host(host) => acme::order(job, host).await,
    };
    match outcome {
        Ok(issued) => {
            tracing::info!(
                ?subject,
                issuer = job.certificate.issuer,
                "obtained a certificate or account"
            );
            record_success(&mut job.certificate, issued, now());
        }
        Err(JobError { failure, message }) => {
            tracing::warn!(?subject, error = message, "failed to obtain a certificate or account");
            record_failure(&mut job.certificate, failure, message, now());
        }
    }
}

/// Returns the certificate of the swarm's CA for routes in PEM, and creates it if there is none yet.
///
/// # Errors
/// Fails with a message for the user.
pub async fn swarm_ca(manager: &ManagerHandle, tables: crate::Tables) -> Result<String, String> {
    let no_acme_issuer = "";
    let certificate = starting_point(&tables, &CertificateSubject::SwarmCa, no_acme_issuer);
    let mut job = Job {
        manager,
        tables,
        certificate,
    };
    if job.certificate.issued.is_none() {
        obtain(&mut job).await;
        if let Err(error) = job.save().await {
            // The leader may have created the CA at the same time. In that case, use the stored one.
            let stored = manager
                .tables()
                .await
                .and_then(|tables| tables.certificate_of(&CertificateSubject::SwarmCa)?.issued.clone());
            job.certificate.issued = Some(stored.ok_or(error.message)?);
        }
    }
    job.certificate
        .issued
        .map(|issued| issued.public)
        .ok_or(job.certificate.error)
}
