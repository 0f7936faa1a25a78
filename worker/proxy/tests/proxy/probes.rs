//! Probes of routes. The tests send the ticks, so they wait for no interval.

use std::sync::Arc;
use std::time::{Duration, Instant};

use shoal_proto::model::{
    HostPause, HostRecord, Id, NodeId, ProbeFault, ProbeFinding, RevisionId, RouteKey, RouteRecord, ServiceRecord,
};
use shoal_proxy::control::ProxyRequest;

use crate::fixture::{Proxy, Wire, assert_has, get};

const TIMEOUT: Duration = Duration::from_secs(30);

fn probed(proxy: &Proxy, spec: &str, tasks: &[u8]) -> ServiceRecord {
    ServiceRecord {
        prober: Some(NodeId::from_random(1)),
        is_measured: true,
        can_sleep: true,
        ..proxy.record(1, spec, tasks)
    }
}

async fn start(spec: &str, tasks: &[u8]) -> Proxy {
    let mut proxy = Proxy::start("http://shop.test").await;
    proxy.put(1, probed(&proxy, spec, tasks)).await;
    proxy
}

async fn tick(proxy: &mut Proxy) -> Vec<ProbeFinding> {
    let request = ProxyRequest::Probe(NodeId::from_random(1));
    proxy.channel.call(&request).await.unwrap().probes.findings
}

async fn next_probe(proxy: &mut Proxy) -> (u8, Wire) {
    let start = Instant::now();
    while !proxy.has_connection() {
        assert!(start.elapsed() < TIMEOUT, "no probe arrived");
        tick(proxy).await;
    }
    proxy.accept().await
}

async fn next_fault(proxy: &mut Proxy) -> ProbeFault {
    let start = Instant::now();
    loop {
        assert!(start.elapsed() < TIMEOUT, "nothing was reported");
        if let Some(finding) = tick(proxy).await.pop() {
            return finding.fault;
        }
    }
}

#[tokio::test]
async fn a_probe_passes_the_guards_uncounted_and_a_visitor_does_not() {
    let spec = "http://*.test/app probe=/up?a strip-prefix=true basic-auth=users request-header.X-Env=live";
    let mut proxy = start(spec, &[1]).await;
    let (_, mut task) = next_probe(&mut proxy).await;
    let head = task.head().await;
    for line in ["GET /up?a HTTP/1.1\n", "\nHost: shoal-probe.test\n", "X-Env: live\n"] {
        assert_has(&head, line);
    }
    let sample = proxy.channel.call(&ProxyRequest::Sample).await.unwrap();
    assert!(sample.load.requests.unwrap().is_empty());
    drop(task);
    let _open = next_probe(&mut proxy).await;
    let stats = proxy.channel.call(&ProxyRequest::Stats).await.unwrap();
    assert!(stats.routes.is_empty() && stats.tasks.is_empty());

    let same_headers = "User-Agent: shoal-probe\nX-Forwarded-For: 192.0.0.8\n";
    proxy.answered(&get("/app/up?a", same_headers), 401).await;
    assert_eq!(proxy.channel.call(&ProxyRequest::Log(0)).await.unwrap().log.len(), 1);
}

#[tokio::test]
async fn tasks_take_turns_until_one_fails() {
    let mut proxy = start("shop.test probe=/ probe-slow=30s", &[1, 2]).await;
    let failing = Some(ProbeFault::Status(500));
    // Each row has the task that is asked, what is reported meanwhile, and the task's answer.
    for (expected, reported, status) in [
        (1, None, 302),
        (2, None, 404),
        (2, None, 500),
        (2, failing, 401),
        (1, None, 200),
    ] {
        let (number, mut task) = next_probe(&mut proxy).await;
        assert_eq!(number, expected);
        assert_eq!(tick(&mut proxy).await.pop().map(|finding| finding.fault), reported);
        assert_has(&task.head().await, "X-Forwarded-Proto: https\n");
        task.write(&format!("HTTP/1.0 {status} OK\n\n")).await;
    }
}

#[tokio::test]
async fn a_release_gets_its_verdict_after_three_probes() {
    let mut proxy = Proxy::start("http://shop.test").await;
    for release in [1, 2].map(RevisionId::from_random) {
        let record = ServiceRecord {
            probed_release: Some(release),
            ..probed(&proxy, "shop.test probe=/", &[1])
        };
        proxy.put(1, record).await;
        let mut answers = 0;
        let start = Instant::now();
        let verdict = loop {
            assert!(start.elapsed() < TIMEOUT, "no verdict arrived");
            let request = ProxyRequest::Probe(NodeId::from_random(1));
            if let Some(verdict) = proxy.channel.call(&request).await.unwrap().probes.verdicts.pop() {
                break verdict;
            }
            if proxy.has_connection() {
                let (_, mut task) = proxy.accept().await;
                task.head().await;
                task.write("HTTP/1.0 200 OK\n\n").await;
                answers += 1;
            }
        };
        assert_eq!((verdict.release, verdict.failure, answers), (release, None, 3));
    }
}

#[tokio::test]
async fn a_route_without_tasks_fails_a_release() {
    let mut proxy = Proxy::start("http://shop.test").await;
    let record = ServiceRecord {
        probed_release: Some(RevisionId::from_random(1)),
        ..probed(&proxy, "shop.test probe=/", &[])
    };
    proxy.put(1, record).await;
    let request = ProxyRequest::Probe(NodeId::from_random(1));
    // The first tick starts the 30 seconds.
    for _ in 0..15 {
        assert!(proxy.channel.call(&request).await.unwrap().probes.verdicts.is_empty());
    }
    let mut results = proxy.channel.call(&request).await.unwrap().probes;
    let failure = results.verdicts.pop().unwrap().failure.unwrap();
    assert_eq!((failure.fault, failure.task.as_str()), (ProbeFault::Connection, ""));
    assert!(results.findings.is_empty());
}

#[tokio::test]
async fn a_route_is_not_probed_while_it_sleeps_or_is_paused() {
    let spec = "shop.test probe=/";
    let mut proxy = start(spec, &[3]).await;
    assert_eq!(next_fault(&mut proxy).await, ProbeFault::Connection);
    proxy.put(1, probed(&proxy, spec, &[])).await;
    assert!(tick(&mut proxy).await.is_empty());

    proxy
        .put(1, probed(&proxy, "shop.test probe=/ forward-auth=gone:80", &[1]))
        .await;
    assert_eq!(next_fault(&mut proxy).await, ProbeFault::NoSignInService);
    let paused = HostRecord {
        pause: Some(HostPause::default()),
        ..HostRecord::default()
    };
    proxy
        .set(
            RouteKey::Host("shop.test".to_owned()),
            RouteRecord::Host(Arc::new(paused)),
        )
        .await;
    assert!(tick(&mut proxy).await.is_empty());
}

#[tokio::test]
async fn a_sign_in_service_may_refuse_a_probe_but_must_know_its_path() {
    let mut proxy = Proxy::start("http://shop.test").await;
    proxy.put(2, proxy.record(2, "http://auth.test", &[2])).await;
    let port = proxy.record(2, "http://auth.test", &[2]).spec.routes[0].port;
    let mut site = probed(
        &proxy,
        &format!("http://shop.test probe=/ forward-auth=auth:{port}/check"),
        &[1],
    );
    site.auth_services = [("auth".to_owned(), Id::from_random(2))].into();
    proxy.put(1, site).await;
    for (expected, status) in [(2, 403), (1, 200), (2, 404), (2, 404)] {
        let (number, mut task) = next_probe(&mut proxy).await;
        assert_eq!(number, expected);
        task.head().await;
        task.write(&format!("HTTP/1.0 {status} OK\n\n")).await;
    }
    assert_eq!(next_fault(&mut proxy).await, ProbeFault::NoSignInService);
}

/// Answers the next request of a probe with a redirect, and returns the request's head.
async fn redirect_probe(proxy: &mut Proxy, location: &str) -> String {
    let (_, mut task) = next_probe(proxy).await;
    let head = task.head().await;
    task.write(&format!("HTTP/1.0 302 Found\nLocation: {location}\n\n"))
        .await;
    head
}

#[tokio::test]
async fn a_loop_fails_even_if_the_proxy_sends_one_of_its_redirects() {
    for (spec, location) in [
        ("shop.test", "/"),
        ("shop.test", "http://shop.test/"),
        ("shop.test,www.shop.test redirect=www.shop.test", "https://shop.test"),
    ] {
        let mut proxy = start(&format!("{spec} probe=/ probe-slow=30s"), &[1]).await;
        for _ in 0..2 {
            assert_has(&redirect_probe(&mut proxy, location).await, "GET / HTTP/1.1\n");
        }
        let fault = next_fault(&mut proxy).await;
        assert!(matches!(fault, ProbeFault::Status(302 | 308)), "{spec}: {fault:?}");
    }
}

#[tokio::test]
async fn redirects_that_never_repeat_a_url_are_a_loop_too() {
    let mut proxy = start("shop.test probe=/ probe-slow=30s", &[1]).await;
    // Each of the two probes sends its first request, and follows 20 redirects.
    for number in 0..42 {
        redirect_probe(&mut proxy, &format!("/login?next={number}")).await;
    }
    assert_eq!(next_fault(&mut proxy).await, ProbeFault::Status(302));
}

#[tokio::test]
async fn a_probe_follows_redirects_only_to_its_own_service() {
    let mut proxy = start("shop.test probe=/ probe-slow=30s", &[1]).await;
    proxy.set_service(2, "other.test", &[2]).await;
    for location in ["https://other.test/away", "https://unknown.test/away"] {
        assert_has(&redirect_probe(&mut proxy, location).await, "GET / HTTP/1.1\n");
    }
    for _ in 0..2 {
        assert_has(&redirect_probe(&mut proxy, "/login").await, "GET / HTTP/1.1\n");
        let (_, mut task) = next_probe(&mut proxy).await;
        assert_has(&task.head().await, "GET /login HTTP/1.1\n");
        task.write("HTTP/1.0 500 Error\n\n").await;
    }
    assert_eq!(next_fault(&mut proxy).await, ProbeFault::Status(500));
}
