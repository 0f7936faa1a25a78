//! Canaries, sleeping services, and what the proxy reports about them.

use std::collections::BTreeMap;
use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use shoal_proto::model::{CanaryRoute, ConnectFault, FailureKind, LoadReport, ServiceRecord, Share, Version};
use shoal_proxy::control::ProxyRequest;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::fixture::{Proxy, assert_has, get};

const SHOP: &str = "http://shop.test";

/// Task 1 is the stable version.
async fn with_canary(share: Share, tasks: &[u8]) -> Proxy {
    let mut proxy = Proxy::start(SHOP).await;
    let canary = Some(CanaryRoute {
        id: Version(1),
        share,
        backends: proxy.record(1, SHOP, tasks).backends,
    });
    proxy
        .put(
            1,
            ServiceRecord {
                canary,
                ..proxy.record(1, SHOP, &[1])
            },
        )
        .await;
    proxy
}

async fn sample(proxy: &mut Proxy) -> LoadReport {
    proxy.channel.call(&ProxyRequest::Sample).await.unwrap().load
}

async fn task_for(proxy: &mut Proxy, headers: &str) -> u8 {
    let mut client = proxy.send(&get("/", headers)).await;
    let (number, task) = proxy.accept().await;
    task.answer().await;
    client.response(204).await;
    number
}

#[tokio::test]
async fn the_canary_gets_its_share() {
    let mut proxy = with_canary(Share(2500), &[2]).await;
    let mut seen = 0;
    for _ in 0..600 {
        seen += u64::from(task_for(&mut proxy, "").await == 2);
    }
    // This is six standard deviations.
    assert!(seen.abs_diff(150) < 64, "{seen}");
    let counts = sample(&mut proxy).await.canaries[0].2;
    assert_eq!(
        (counts.canary.successes(), counts.stable.successes()),
        (seen, 600 - seen)
    );
}

#[tokio::test]
async fn a_browser_stays_on_its_version_until_the_next_canary() {
    let mut proxy = with_canary(Share(5000), &[2]).await;
    let mut cookies = BTreeMap::new();
    while cookies.len() < 2 {
        let mut client = proxy.send(&get("/", "")).await;
        let (number, task) = proxy.accept().await;
        task.answer().await;
        let head = client.response(204).await;
        let cookie = head
            .lines()
            .find_map(|line| line.strip_prefix("Set-")?.split(';').next())
            .unwrap();
        cookies.insert(number, format!("{cookie}\n"));
    }
    for (number, cookie) in cookies.iter().cycle().take(40) {
        assert_eq!(task_for(&mut proxy, cookie).await, *number);
    }
    let canary = Some(CanaryRoute {
        id: Version(2),
        share: Share::ALL,
        backends: proxy.record(1, SHOP, &[2]).backends,
    });
    proxy
        .put(
            1,
            ServiceRecord {
                canary,
                ..proxy.record(1, SHOP, &[1])
            },
        )
        .await;
    assert_eq!(task_for(&mut proxy, &cookies[&1]).await, 2);
}

#[tokio::test]
async fn the_header_selects_a_version_and_is_not_counted() {
    let mut proxy = with_canary(Share::NONE, &[2]).await;
    assert_eq!(task_for(&mut proxy, "").await, 1);
    assert_eq!(task_for(&mut proxy, "Shoal-Canary: True\n").await, 2);
    proxy.answered(&get("/", "Shoal-Canary: ture\n"), 400).await;
    let mut proxy = with_canary(Share::ALL, &[2]).await;
    assert_eq!(task_for(&mut proxy, "Shoal-Canary: false\n").await, 1);
    assert_eq!(sample(&mut proxy).await.canaries[0].2, Default::default());
    with_canary(Share::NONE, &[])
        .await
        .answered(&get("/", "Shoal-Canary: true\n"), 503)
        .await;
}

#[tokio::test]
async fn errors_and_resets_are_reported_at_once() {
    for response in [
        "HTTP/1.1 500 Failed\nContent-Length: 0\n\n",
        "HTTP/1.1 200 OK\nContent-Length: 9\n\ncut",
        "",
    ] {
        let mut proxy = with_canary(Share::ALL, &[2]).await;
        let _client = proxy.send(&get("/", "")).await;
        let (_, mut task) = proxy.accept().await;
        task.head().await;
        task.write(response).await;
        drop(task);
        proxy.channel.next_tag().await.unwrap();
        assert_eq!(sample(&mut proxy).await.canaries[0].2.canary.errors, 1, "{response}");
    }
}

#[tokio::test]
async fn a_404_is_no_success() {
    let mut proxy = with_canary(Share::ALL, &[2]).await;
    let mut client = proxy.send(&get("/", "")).await;
    let (_, mut task) = proxy.accept().await;
    task.head().await;
    task.write("HTTP/1.1 404 Not Found\nContent-Length: 0\n\n").await;
    client.response(404).await;
    let counts = sample(&mut proxy).await.canaries[0].2.canary;
    assert_eq!(
        (counts.client_errors.count, counts.errors, counts.successes()),
        (1, 0, 0)
    );
}

#[tokio::test]
async fn a_hung_request_counts_while_it_is_open_but_an_event_stream_may_pause() {
    let mut proxy = with_canary(Share::ALL, &[2]).await;
    task_for(&mut proxy, "").await;
    let mut open = Vec::new();
    for response in [
        "HTTP/1.1 200 OK\nContent-Type: text/event-stream\n\n",
        "HTTP/1.1 200 OK\nContent-Length: 9\n\npart",
        "",
    ] {
        let mut client = proxy.send(&get("/", "")).await;
        let (_, mut task) = proxy.accept().await;
        task.head().await;
        task.write(response).await;
        if !response.is_empty() {
            client.response(200).await;
        }
        open.push((client, task));
    }
    let mut total = sample(&mut proxy).await.canaries[0].2.canary;
    let stalled = async {
        while total.stalls.count < 2 {
            // tidy: allow sleep-in-test: the proxy reports a stall only when it is asked for a sample.
            sleep(Duration::from_millis(100)).await;
            total.add(&sample(&mut proxy).await.canaries[0].2.canary);
        }
    };
    timeout(Duration::from_secs(30), stalled).await.unwrap();
    assert_eq!((total.requests, total.errors), (1, 0));
    for (client, task) in open {
        drop(client);
        task.rest().await;
    }
    total.add(&sample(&mut proxy).await.canaries[0].2.canary);
    assert_eq!((total.stalls.count, total.errors, total.successes()), (2, 2, 2));
}

#[tokio::test]
async fn the_stable_version_answers_what_the_canary_refuses() {
    let mut proxy = with_canary(Share::ALL, &[3]).await;
    assert_eq!(task_for(&mut proxy, "").await, 1);
    assert_eq!(sample(&mut proxy).await.canaries[0].2.canary.errors, 1);
}

#[tokio::test]
async fn only_an_admitted_request_wakes_a_service_and_it_waits_for_the_task() {
    let spec = "http://shop.test/wiki max-body=10";
    let mut proxy = Proxy::start(SHOP).await;
    let record = |tasks| ServiceRecord {
        is_measured: true,
        can_sleep: true,
        ..proxy.record(2, spec, tasks)
    };
    let asleep = record(&[]);
    let awake = record(&[2]);
    proxy.put(2, asleep).await;
    proxy
        .answered("POST /wiki HTTP/1.1\nHost: shop.test\nContent-Length: 11\n\n", 413)
        .await;
    assert_eq!(sample(&mut proxy).await.requests.unwrap().len(), 0);

    let mut client = proxy
        .send("POST /wiki HTTP/1.1\nHost: shop.test\nContent-Length: 4\n\nab\n")
        .await;
    proxy.channel.next_tag().await.unwrap();
    for _ in 0..2 {
        assert_eq!(sample(&mut proxy).await.requests.unwrap().len(), 1);
    }
    proxy.put(2, awake).await;
    let (_, mut task) = proxy.accept().await;
    task.read_until("ab\n").await;
    task.write("HTTP/1.1 204 No Content\n\n").await;
    client.response(204).await;
}

#[tokio::test]
async fn a_thousand_requests_wait_for_a_sleeping_service_and_the_next_is_refused() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(
        Resource::Nofile,
        Rlimit {
            current: maximum,
            maximum,
        },
    )
    .unwrap();
    let mut proxy = Proxy::start(SHOP).await;
    let record = |tasks| ServiceRecord {
        is_measured: true,
        can_sleep: true,
        ..proxy.record(1, SHOP, tasks)
    };
    let asleep = record(&[]);
    let awake = record(&[3]);
    proxy.put(1, asleep).await;
    let mut responses = JoinSet::new();
    for _ in 0..1001 {
        let mut client = proxy.send(&get("/", "")).await;
        responses.spawn(async move { client.head().await });
    }
    assert_has(&responses.join_next().await.unwrap().unwrap(), " 503 ");

    // The task refuses connections, so that the result does not depend on its listen backlog.
    proxy.put(1, awake).await;
    for head in responses.join_all().await {
        assert_has(&head, " 502 ");
    }
}

#[tokio::test]
async fn a_session_keeps_its_version_and_does_not_begin_with_an_error() {
    let spec = "http://shop.test sticky=true";
    let mut proxy = Proxy::start(spec).await;
    let mut client = proxy.send(&get("/", "")).await;
    proxy.accept().await.1.answer().await;
    let head = client.response(204).await;
    let cookie = head
        .lines()
        .find_map(|line| line.strip_prefix("Set-")?.split(';').next())
        .unwrap();

    let canary = Some(CanaryRoute {
        id: Version(1),
        share: Share::ALL,
        backends: proxy.record(1, spec, &[2]).backends,
    });
    proxy
        .put(
            1,
            ServiceRecord {
                canary,
                ..proxy.record(1, spec, &[1])
            },
        )
        .await;
    assert_eq!(task_for(&mut proxy, &format!("{cookie}\n")).await, 1);
    let mut client = proxy.send(&get("/", "")).await;
    let (number, mut task) = proxy.accept().await;
    task.head().await;
    task.write("HTTP/1.1 500 Failed\nContent-Length: 0\n\n").await;
    assert_eq!((number, client.response(500).await.contains("Set-Cookie")), (2, false));
}

#[tokio::test]
async fn a_route_reports_which_requests_fail() {
    let mut proxy = Proxy::start("http://shop.test").await;
    proxy.set_service(1, "http://shop.test", &[3]).await;
    for order in 1..=3 {
        let path = format!("/orders/{order}?token=secret");
        proxy.answered(&get(&path, ""), 502).await;
    }
    let stats = proxy.channel.call(&ProxyRequest::Stats).await.unwrap();
    let failures = &stats.routes[0].failures;
    assert_eq!(Vec::from_iter(&failures.requests), ["GET /orders/*"]);
    assert_eq!(Vec::from_iter(&failures.kinds), [&FailureKind::Status(502)]);
}

#[tokio::test]
async fn a_route_reports_refused_connections_until_one_is_accepted() {
    let mut proxy = Proxy::start("http://shop.test").await;
    proxy.set_service(1, "http://shop.test", &[3]).await;
    proxy.answered(&get("/", ""), 502).await;
    let stats = proxy.channel.call(&ProxyRequest::Stats).await.unwrap();
    assert_eq!(stats.routes[0].connect_fault, Some(ConnectFault::Refused));

    proxy.set_service(1, "http://shop.test", &[1]).await;
    proxy.relayed(&get("/", ""), 500, "").await;
    let stats = proxy.channel.call(&ProxyRequest::Stats).await.unwrap();
    assert_eq!(stats.routes[0].connect_fault, None);
}
