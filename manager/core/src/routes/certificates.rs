//! Decides which certificates to obtain, renew or drop, and how long to wait after a failure.
//!
//! All of it follows from the store, so a new leader continues each order and each back-off. A certificate stays until
//! it expires even without a route, so that removing and deploying a stack orders nothing.
//!
//! A host whose domain has a DNS provider uses DNS-01, and any other HTTP-01.
//!
//! The leader tests each challenge itself. A failed test delays an attempt but never prevents it, because a leader
//! behind NAT or split DNS cannot reach an address that the CA can. The test is repeated during the delay, which ends
//! as soon as the result improves.
//!
//! The *issuer* of a certificate is the URL of an ACME directory, or empty for the swarm's own CA.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_proto::model::{Certificate, CertificateId, CertificateSubject, Id, Issued, SelfTest, Timestamp, Version};

use super::dns::{Credential, certified_name, has_provider, swarm_secret};
use super::{AcmeSettings, CertificateSource, certificate_source};
use crate::limits::{
    CLEANUP_DELAY, HOST_ORDER_WINDOW, HOST_ORDERS_MAX, ORDER_WINDOW, ORDERS_MAX, OUTAGE_DELAYS, REFUSAL_DELAYS,
    SELF_TEST_WAIT,
};
use crate::names::truncate_middle;
use crate::store::Tables;

/// What the manager's I/O layer must do for one certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Order the certificate, or continue its order.
    Obtain,
    /// Ask the CA when it suggests the renewal.
    CheckRenewal,
    /// Remove the record of a DNS challenge that has ended.
    CleanUp,
    Remove,
}

/// The work that is due. It changes nothing in the store: the caller talks to the CA and stores the results.
#[derive(Debug, Default)]
pub struct Agenda {
    /// The actions, each with the certificate to start from.
    pub due: Vec<(Action, Certificate)>,
    /// The certificates that wait after a failed test of their challenge.
    pub to_test: Vec<Certificate>,
    /// When more is due even if the store does not change.
    pub wake: Option<Timestamp>,
}

impl Agenda {
    /// Returns whether the time has come. If it has not, the agenda wakes then.
    fn due_or_wake(&mut self, at: Timestamp, now: Timestamp) -> bool {
        if at > now {
            self.wake = Some(self.wake.map_or(at, |wake| wake.min(at)));
        }
        at <= now
    }

    fn cleanup_due_or_wake(&mut self, certificate: &Certificate, now: Timestamp) -> bool {
        certificate
            .challenge_record
            .as_ref()
            .is_some_and(|record| self.due_or_wake(record.remove_at, now))
    }
}

/// Returns the certificates to obtain, check, test or remove now, within the CA's limit on orders.
#[must_use]
pub fn decide(tables: &Tables, now: Timestamp) -> Agenda {
    let mut agenda = Agenda::default();
    let wanted = wanted(tables);
    // The orders that count against the CA's limit. The agenda wakes when one of them stops counting.
    let mut orders = 0;
    for &ordered_at in tables.certificates().flat_map(|certificate| &certificate.ordered_at) {
        if !agenda.due_or_wake(ordered_at + ORDER_WINDOW, now) {
            orders += 1;
        }
    }
    let settings_changed_at = settings_version(tables);
    for (subject, issuer) in &wanted {
        let certificate = starting_point(tables, subject, issuer);
        if certificate.order.is_none() && agenda.cleanup_due_or_wake(&certificate, now) {
            agenda.due.push((Action::CleanUp, certificate));
            continue;
        }
        // A change of the settings ends the back-off if it may have fixed the last failure.
        let settings_may_fix_it =
            settings_changed_at > certificate.meta.version && depends_on_settings(tables, &certificate);
        if !settings_may_fix_it && !agenda.due_or_wake(certificate.retry_at, now) {
            if has_failed_test(&certificate) {
                agenda.to_test.push(certificate);
            }
            continue;
        }
        if certificate.order.is_some() || agenda.due_or_wake(certificate.renew_at, now) {
            let places_acme_order =
                certificate.order.is_none() && !issuer.is_empty() && matches!(subject, CertificateSubject::Host(_));
            if places_acme_order {
                orders += 1;
            }
            if !places_acme_order || orders <= ORDERS_MAX {
                agenda.due.push((Action::Obtain, certificate));
            }
        } else if certificate.check_at.is_some_and(|at| agenda.due_or_wake(at, now)) {
            agenda.due.push((Action::CheckRenewal, certificate));
        }
    }
    for certificate in tables.certificates() {
        if !wanted.contains_key(&certificate.subject) {
            retire(tables, certificate, now, &mut agenda);
        }
    }
    agenda
}

/// Plans the cleanup and the removal of a certificate that no route wants.
fn retire(tables: &Tables, certificate: &Certificate, now: Timestamp, agenda: &mut Agenda) {
    let is_needed = match &certificate.subject {
        CertificateSubject::Host(_) => {
            // Even without a valid certificate, its orders still count against the CA's limit.
            let expiry = certificate
                .issued
                .as_ref()
                .map(|issued| issued.not_after)
                .unwrap_or_default();
            let kept_until = expiry.max(certificate.meta.updated_at + ORDER_WINDOW);
            !agenda.due_or_wake(kept_until, now)
        }
        CertificateSubject::SwarmCa => true,
        account @ CertificateSubject::Account(_) => {
            AcmeSettings::of(tables).is_none_or(|acme| acme.subject() == *account)
        }
    };
    if agenda.cleanup_due_or_wake(certificate, now) {
        agenda.due.push((Action::CleanUp, certificate.clone()));
    } else if !is_needed {
        agenda.due.push((Action::Remove, certificate.clone()));
    }
}

/// Returns the last change of the swarm's settings, or of a secret that they name.
fn settings_version(tables: &Tables) -> Version {
    let Some(cluster) = tables.cluster() else {
        return Version::default();
    };
    let secrets = Credential::all(&cluster.spec.labels).filter_map(|(name, _)| swarm_secret(tables, name).ok());
    secrets
        .map(|secret| secret.meta.version)
        .fold(cluster.meta.version, Ord::max)
}

/// Returns whether new settings may be the fix for the last failure: for a server that could not be used, for a refused
/// account, or for a host that the CA cannot reach.
fn depends_on_settings(tables: &Tables, certificate: &Certificate) -> bool {
    if certificate.outages > 0 {
        return true;
    }
    match &certificate.subject {
        CertificateSubject::Account(_) => certificate.refusals > 0,
        CertificateSubject::Host(host) => has_failed_test(certificate) && has_provider(tables, host),
        CertificateSubject::SwarmCa => false,
    }
}

/// Returns each subject that needs a certificate, with its issuer. A host is included only once its prerequisite
/// exists: the swarm's own CA, or the ACME account.
fn wanted(tables: &Tables) -> BTreeMap<CertificateSubject, &str> {
    let mut wanted = BTreeMap::new();
    for host in tables.routed_hosts() {
        let (prerequisite, issuer) = match certificate_source(tables, host) {
            Some(CertificateSource::SwarmCa) => (CertificateSubject::SwarmCa, ""),
            Some(CertificateSource::Acme(Some(acme))) => (acme.subject(), acme.directory),
            Some(CertificateSource::Secret(_) | CertificateSource::Acme(None)) | None => continue,
        };
        let is_swarm_ca = issuer.is_empty();
        let name = if is_swarm_ca {
            host.clone()
        } else {
            certified_name(tables, host)
        };
        // A public CA issues a wildcard only after a DNS challenge.
        let can_be_issued = is_swarm_ca || !name.starts_with('*') || has_provider(tables, &name);
        if can_be_issued
            && let Some(stored) = tables.certificate_of(&prerequisite)
            && stored.issuer == issuer
            && stored.issued.is_some()
        {
            wanted.insert(CertificateSubject::Host(name), issuer);
        }
        wanted.insert(prerequisite, issuer);
    }
    wanted
}

/// Returns the certificate that an attempt starts from. After a change of the CA, a host keeps its certificate until it
/// has the new one.
#[must_use]
pub fn starting_point(tables: &Tables, subject: &CertificateSubject, issuer: &str) -> Certificate {
    let fresh = Certificate::new(CertificateId::from_random(0), subject.clone(), issuer.to_owned());
    match (tables.certificate_of(subject), subject) {
        (Some(stored), _) if stored.issuer == issuer => Certificate::clone(stored),
        (Some(stored), CertificateSubject::Host(_)) => {
            let challenge_record = stored.challenge_record.clone();
            Certificate {
                meta: stored.meta,
                issued: stored.issued.clone(),
                challenge_record,
                ..fresh
            }
        }
        (Some(stored), _) => Certificate {
            meta: stored.meta,
            ..fresh
        },
        (None, _) => fresh,
    }
}

/// Records that an order was placed, which counts against the CA's rate limits.
pub fn record_order(certificate: &mut Certificate, now: Timestamp) {
    certificate.ordered_at.retain(|at| now.since(*at) < ORDER_WINDOW);
    certificate.ordered_at.push(now);
}

/// Records the result of [`Action::CleanUp`]. A failure is repeated later, unless the domain has no provider any more.
pub fn record_cleanup(tables: &Tables, certificate: &mut Certificate, is_removed: bool, now: Timestamp) {
    let can_retry = matches!(&certificate.subject, CertificateSubject::Host(host) if has_provider(tables, host));
    match &mut certificate.challenge_record {
        Some(record) if !is_removed && can_retry => record.remove_at = now + CLEANUP_DELAY,
        Some(_) | None => certificate.challenge_record = None,
    }
}

fn has_failed_test(certificate: &Certificate) -> bool {
    certificate.self_test.is_some_and(|result| result != SelfTest::Passed)
}

/// Records the result of the leader's test before an attempt, and returns whether to put the attempt off.
///
/// An attempt is put off only after the first failed test, and only if the test of some certificate has passed. Without
/// that evidence, the leader may be unable to reach any challenge.
pub fn record_test(tables: &Tables, certificate: &mut Certificate, result: SelfTest) -> bool {
    let has_failed_before = has_failed_test(certificate);
    certificate.self_test = Some(result);
    let can_pass = tables
        .certificates()
        .any(|other| other.self_test == Some(SelfTest::Passed));
    result != SelfTest::Passed && can_pass && !has_failed_before
}

/// Records a repeated test if it got further than the last one, and then ends the wait. Returns whether it did.
pub fn record_later_test(certificate: &mut Certificate, result: SelfTest, now: Timestamp) -> bool {
    // Results are ordered by how far the test got.
    if certificate.self_test >= Some(result) {
        return false;
    }
    certificate.self_test = Some(result);
    end_wait(certificate, now);
    true
}

/// Returns the certificates for which these hosts are waiting, with their back-off ended. The caller stores them.
#[must_use]
pub fn retry(tables: &Tables, hosts: &BTreeSet<&str>, now: Timestamp) -> Vec<Certificate> {
    let uses_acme = |host: &&str| matches!(certificate_source(tables, host), Some(CertificateSource::Acme(Some(_))));
    let names: BTreeSet<String> = hosts.iter().map(|host| certified_name(tables, host)).collect();
    let mut waiting = Vec::new();
    for (subject, issuer) in wanted(tables) {
        let is_selected = match &subject {
            CertificateSubject::Host(host) => names.contains(host),
            CertificateSubject::Account(_) => hosts.iter().any(uses_acme),
            CertificateSubject::SwarmCa => false,
        };
        let mut certificate = starting_point(tables, &subject, issuer);
        if is_selected && certificate.retry_at > now {
            end_wait(&mut certificate, now);
            waiting.push(certificate);
        }
    }
    waiting
}

fn end_wait(certificate: &mut Certificate, now: Timestamp) {
    certificate.refusals = 0;
    certificate.retry_at = within_rate_limit(certificate, now);
}

/// Returns the first time from `at` when the certificate's next attempt is within the CA's limit for a name.
fn within_rate_limit(certificate: &Certificate, at: Timestamp) -> Timestamp {
    // A new order waits until the oldest of the last `HOST_ORDERS_MAX` has left the window. An open order may continue.
    match certificate.ordered_at.iter().nth_back(HOST_ORDERS_MAX - 1) {
        Some(oldest) if certificate.order.is_none() => at.max(*oldest + HOST_ORDER_WINDOW),
        _ => at,
    }
}

/// Records an issued certificate. It is renewed after two thirds of the time that is left, unless the CA suggests
/// another.
pub fn record_success(certificate: &mut Certificate, issued: Issued, now: Timestamp) {
    let is_host = matches!(certificate.subject, CertificateSubject::Host(_));
    certificate.renew_at = if is_host {
        now + issued.not_after.since(now) * 2 / 3
    } else {
        issued.not_after
    };
    let is_from_acme = is_host && !certificate.issuer.is_empty();
    certificate.check_at = is_from_acme.then_some(now);
    certificate.issued = Some(issued);
    certificate.order = None;
    certificate.refusals = 0;
    certificate.outages = 0;
    certificate.retry_at = now;
    certificate.error.clear();
}

/// Why an attempt to obtain a certificate failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// The CA gave no decision, so the order is still open.
    Outage,
    /// The CA asked for a pause of this length.
    Throttled(Duration),
    Refusal,
    /// The leader's own test failed, so the CA was not asked and the order is still open.
    SelfTest,
}

/// Returns the back-off after this many earlier failures. The last delay in the list repeats.
fn delay(delays_in_seconds: [u64; 6], earlier_failures: u32) -> Duration {
    let index = (earlier_failures as usize).min(delays_in_seconds.len() - 1);
    Duration::from_secs(delays_in_seconds[index])
}

/// Records a failed attempt, and chooses the time of the next.
pub fn record_failure(certificate: &mut Certificate, failure: Failure, error: String, now: Timestamp) {
    // Only consecutive outages count, so any other failure resets their number.
    let outages = std::mem::take(&mut certificate.outages);
    certificate.error = truncate_middle(error);
    if matches!(failure, Failure::Outage | Failure::Throttled(_)) && has_failed_test(certificate) {
        // Forget the failed test. Otherwise a later test that passes would end this wait, which the CA has caused.
        certificate.self_test = None;
    }
    match failure {
        Failure::SelfTest => certificate.retry_at = now + SELF_TEST_WAIT,
        Failure::Outage => {
            certificate.retry_at = now + delay(OUTAGE_DELAYS, outages);
            certificate.outages = outages.saturating_add(1);
        }
        Failure::Throttled(pause) => certificate.retry_at = now + pause.max(delay(OUTAGE_DELAYS, 1)),
        Failure::Refusal => {
            let mut wait = delay(REFUSAL_DELAYS, certificate.refusals);
            if has_failed_test(certificate) {
                wait = wait.max(SELF_TEST_WAIT);
            }
            certificate.refusals += 1;
            certificate.order = None;
            certificate.retry_at = within_rate_limit(certificate, now + wait);
        }
    }
}
