//! Tests of when certificates are ordered, with a CA that always signs or always refuses.

use std::time::Duration;

use shoal_manager_core::routes::certificates::{
    Action, Failure, decide, record_failure, record_later_test, record_order, record_success, record_test, retry,
};
use shoal_proto::model::{Certificate, CertificateSubject, ControlErrorKind, ControlRequest, Issued, SelfTest};

use super::host::TestHost;
use super::routes::{configure, create, swarm};

const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);

fn with_acme(routes: &str) -> TestHost {
    let mut host = swarm();
    configure(&mut host, "shoal.acme.email=ops@a.com").unwrap();
    create(&mut host, "web", routes).unwrap();
    host
}

/// Does all that is due within `time` from the host's clock, which stays as it is. Returns when orders were placed.
fn orders(host: &mut TestHost, time: Duration, failure: Option<Failure>) -> Vec<Duration> {
    let mut now = host.now;
    let mut orders = Vec::new();
    while now < host.now + time {
        let plan = decide(host.plane.tables(), now);
        if plan.due.is_empty() {
            now = plan.wake.unwrap_or(now + time);
        }
        for (step, mut certificate) in plan.due {
            let is_host = matches!(certificate.subject, CertificateSubject::Host(_));
            if step == Action::Obtain && is_host && !certificate.issuer.is_empty() {
                record_order(&mut certificate, now);
                orders.push(now.since(host.now));
            }
            match (step, failure) {
                (Action::Remove, _) => {
                    host.request(ControlRequest::RemoveCertificate { id: certificate.id })
                        .unwrap();
                    continue;
                }
                (Action::CleanUp, _) => panic!("HTTP-01 leaves no record"),
                (Action::CheckRenewal, _) => certificate.check_at = None,
                (Action::Obtain, Some(failure)) if is_host => {
                    record_failure(&mut certificate, failure, "refused".to_owned(), now)
                }
                (Action::Obtain, _) => record_success(
                    &mut certificate,
                    Issued {
                        not_after: now + 90 * DAY,
                        ..Issued::default()
                    },
                    now,
                ),
            }
            host.request(ControlRequest::PutCertificate {
                certificate: Box::new(certificate),
            })
            .unwrap();
        }
    }
    orders
}

#[test]
fn only_public_names_with_tls_are_ordered_and_renewed_after_two_thirds() {
    let mut host = with_acme("a.com:80,a.com/b:81,http://b.com:80,c.internal:80");
    assert_eq!(orders(&mut host, 130 * DAY, None), [0, 60, 120].map(|days| days * DAY));
    assert!(
        host.plane
            .tables()
            .certificate_of(&CertificateSubject::Host("c.internal".to_owned()))
            .unwrap()
            .issued
            .is_some()
    );
}

#[test]
fn no_ca_is_contacted_until_acme_is_turned_on() {
    let mut host = swarm();
    create(&mut host, "web", "a.com:80").unwrap();
    assert!(decide(host.plane.tables(), host.now).due.is_empty());
}

#[test]
fn failures_stay_below_the_rate_limit_also_across_a_restart() {
    let mut host = with_acme("a.com:80");
    let times = orders(&mut host, DAY, Some(Failure::Refusal));
    assert!(
        times.len() > 5 && times.windows(5).all(|five| five[4] > five[0] + HOUR),
        "{times:?}"
    );
    assert_eq!(orders(&mut host.restart_with(|_| {}), DAY, None).len(), 0);
    assert_eq!(
        orders(&mut with_acme("a.com:80"), 3 * DAY, Some(Failure::Throttled(2 * DAY))),
        [Duration::ZERO, 2 * DAY]
    );
}

#[test]
fn orders_beyond_the_accounts_limit_wait() {
    let routes: String = (0..310).map(|number| format!("{number}.com:80,")).collect();
    let times = orders(&mut with_acme(&routes), DAY, None);
    assert_eq!(times.len(), 310);
    assert_eq!(times[300], 3 * HOUR);
}

#[test]
fn a_certificate_outlasts_its_route_until_it_expires() {
    let mut host = with_acme("a.com:80");
    for (absence, expected) in [(DAY, 1), (91 * DAY, 0), (DAY, 1)] {
        assert_eq!(orders(&mut host, DAY, None).len(), expected);
        host.request(ControlRequest::RemoveService {
            reference: "web".to_owned(),
        })
        .unwrap();
        assert_eq!(orders(&mut host, absence, None).len(), 0);
        create(&mut host, "web", "a.com:80").unwrap();
    }
}

#[test]
fn a_former_leader_cannot_overwrite_a_certificate() {
    let mut host = with_acme("a.com:80");
    let (_, stale) = decide(host.plane.tables(), host.now).due.remove(0);
    orders(&mut host, DAY, None);
    assert_eq!(
        host.request(ControlRequest::PutCertificate {
            certificate: Box::new(stale)
        })
        .unwrap_err()
        .kind,
        ControlErrorKind::OutOfSequence
    );
}

fn store(host: &mut TestHost, certificate: Certificate) {
    host.request(ControlRequest::PutCertificate {
        certificate: Box::new(certificate),
    })
    .unwrap();
}

/// Returns a swarm with an account, in which the first attempt for a.com is due.
fn with_account() -> TestHost {
    let mut host = with_acme("a.com:80");
    let (_, mut account) = decide(host.plane.tables(), host.now).due.remove(0);
    record_success(
        &mut account,
        Issued {
            not_after: host.now + DAY,
            ..Issued::default()
        },
        host.now,
    );
    store(&mut host, account);
    host
}

/// Makes the attempt that is due, which the CA ends with `failure`. Returns whether the CA was asked.
fn attempt(host: &mut TestHost, test: SelfTest, failure: Failure) -> bool {
    let (_, mut certificate) = decide(host.plane.tables(), host.now).due.remove(0);
    record_order(&mut certificate, host.now);
    let is_put_off = record_test(host.plane.tables(), &mut certificate, test);
    record_failure(
        &mut certificate,
        if is_put_off { Failure::SelfTest } else { failure },
        "no".to_owned(),
        host.now,
    );
    store(host, certificate);
    !is_put_off
}

#[test]
fn wrong_dns_costs_one_attempt_and_its_repair_ends_the_wait() {
    let mut host = with_account();
    assert!(
        attempt(&mut host, SelfTest::Failed, Failure::Refusal),
        "the leader may be behind NAT"
    );
    let mut plan = decide(host.plane.tables(), host.now + Duration::from_secs(180));
    assert!(plan.due.is_empty());
    let mut waiting = plan.to_test.remove(0);
    assert!(!record_later_test(&mut waiting, SelfTest::Failed, host.now));
    assert!(record_later_test(&mut waiting, SelfTest::Passed, host.now));
    store(&mut host, waiting);
    assert_eq!(orders(&mut host, HOUR, None), [Duration::ZERO]);
}

#[test]
fn where_tests_can_pass_a_failed_one_delays_the_attempt_but_does_not_prevent_it() {
    let mut host = with_account();
    assert!(attempt(&mut host, SelfTest::Passed, Failure::Throttled(DAY)));
    create(&mut host, "other", "b.com:80").unwrap();
    assert!(!attempt(&mut host, SelfTest::NoAddress, Failure::Refusal));
    let (_, mut later) = decide(host.plane.tables(), host.now + HOUR / 12).due.remove(0);
    assert!(!record_test(host.plane.tables(), &mut later, SelfTest::NoAddress));
}

#[test]
fn a_repaired_challenge_does_not_end_a_pause_that_the_ca_asked_for() {
    let mut host = with_account();
    attempt(&mut host, SelfTest::Failed, Failure::Throttled(DAY));
    assert!(decide(host.plane.tables(), host.now).to_test.is_empty());
}

#[test]
fn retries_by_hand_stay_below_the_rate_limit() {
    let mut host = with_account();
    for _ in 0..4 {
        attempt(&mut host, SelfTest::Failed, Failure::Refusal);
        assert!(retry(host.plane.tables(), &["b.com"].into(), host.now).is_empty());
        let certificate = retry(host.plane.tables(), &["a.com"].into(), host.now).remove(0);
        store(&mut host, certificate);
    }
    assert_eq!(orders(&mut host, DAY, None), [HOUR]);
}
