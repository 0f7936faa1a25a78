//! The choice of a task, retries and draining.

use shoal_proxy::control::ProxyRequest;

use crate::fixture::{Proxy, assert_has, get};

const SHOP: &str = "http://shop.test";
const POST: &str = "POST / HTTP/1.1\nHost: shop.test\nContent-Length: 4\n\nab\n";
const KEEP_ALIVE: &str = "HTTP/1.1 204 No Content\n\n";

#[tokio::test]
async fn a_busy_task_is_passed_over() {
    let mut proxy = Proxy::start(SHOP).await;
    let _client = proxy.send(&get("/slow", "")).await;
    let _busy = proxy.accept().await;
    proxy.set_service(1, SHOP, &[1, 2]).await;
    for _ in 0..4 {
        let mut client = proxy.send(&get("/", "")).await;
        let (number, task) = proxy.accept().await;
        assert_eq!(number, 2);
        task.answer().await;
        client.response(204).await;
    }
}

#[tokio::test]
async fn a_session_stays_with_its_task_while_that_exists() {
    let spec = "http://shop.test sticky=true";
    let mut proxy = Proxy::start(spec).await;
    let mut cookie = String::new();
    for (tasks, expected, is_set) in [
        (&[1][..], 1, true),
        (&[1, 2], 1, false),
        (&[1, 2], 1, false),
        (&[2], 2, true),
        (&[1, 2], 2, false),
    ] {
        proxy.set_service(1, spec, tasks).await;
        let mut client = proxy.send(&get("/", &format!("Cookie: a=b; {cookie}\n"))).await;
        let (number, task) = proxy.accept().await;
        task.answer().await;
        let head = client.response(204).await;
        let set = head
            .lines()
            .find_map(|line| line.strip_prefix("Set-Cookie: ")?.split(';').next());
        assert_eq!((number, set.is_some()), (expected, is_set));
        cookie = set.map_or(cookie, str::to_owned);
    }
}

#[tokio::test]
async fn a_request_that_was_not_sent_goes_to_another_task() {
    let mut proxy = Proxy::start(SHOP).await;
    proxy.set_service(1, SHOP, &[1, 3]).await;
    for _ in 0..3 {
        let mut client = proxy.send(POST).await;
        let (_, mut task) = proxy.accept().await;
        task.read_until("\n\nab\n").await;
        task.write("HTTP/1.0 204 No Content\n\n").await;
        client.response(204).await;
    }
}

#[tokio::test]
async fn a_request_that_was_sent_is_not_repeated_while_its_task_runs() {
    let mut proxy = Proxy::start(SHOP).await;
    proxy.set_service(1, SHOP, &[1, 2]).await;
    for request in [
        POST,
        "POST / HTTP/1.1\nHost: shop.test\n\n",
        &POST.replace("POST", "PUT"),
        &get("/", ""),
    ] {
        let mut client = proxy.send(request).await;
        proxy.accept().await.1.head().await;
        client.response(502).await;
    }
}

#[tokio::test]
async fn a_request_that_may_have_crashed_its_task_reaches_no_other_replica() {
    let mut proxy = Proxy::start(SHOP).await;
    let mut client = proxy.send(&get("/", "")).await;
    let (_, mut idle) = proxy.accept().await;
    idle.head().await;
    idle.write(KEEP_ALIVE).await;
    client.response(204).await;

    // The task may only have closed an idle connection, so it gets a second chance.
    client.write(&get("/fatal", "")).await;
    idle.head().await;
    proxy.set_service(1, SHOP, &[1, 2]).await;
    drop(idle);
    let (number, mut task) = proxy.accept().await;
    assert_eq!(number, 1);
    task.head().await;
    drop(task);
    client.response(502).await;
    let entry = proxy
        .channel
        .call(&ProxyRequest::Log(0))
        .await
        .unwrap()
        .log
        .pop()
        .unwrap();
    assert_eq!(
        (entry.failed_tasks.concat(), entry.task),
        ("web.1".to_owned(), "web.1".to_owned())
    );
}

#[tokio::test]
async fn a_request_that_a_stopped_task_leaves_unanswered_goes_to_another() {
    let mut proxy = Proxy::start(SHOP).await;
    let mut client = proxy.send(&get("/", "")).await;
    let (_, mut old) = proxy.accept().await;
    let head = old.head().await;
    proxy.set_service(1, SHOP, &[2]).await;
    drop(old);
    // The proxy may have probed the old task.
    loop {
        if let (2, new) = proxy.accept().await {
            break assert_eq!(new.answer().await, head);
        }
    }
    client.response(204).await;
    let entry = proxy
        .channel
        .call(&ProxyRequest::Log(0))
        .await
        .unwrap()
        .log
        .pop()
        .unwrap();
    assert_eq!(
        (entry.failed_tasks.concat(), entry.task),
        ("web.1".to_owned(), "web.2".to_owned())
    );
}

#[tokio::test]
async fn a_removed_task_finishes_its_requests_while_new_ones_wait_for_its_successor() {
    let mut proxy = Proxy::start(SHOP).await;
    let mut client = proxy.send(&get("/", "")).await;
    let (_, mut old) = proxy.accept().await;
    old.head().await;
    old.write(KEEP_ALIVE).await;
    client.response(204).await;
    client.write(&get("/again", "")).await;
    assert_has(&old.head().await, "/again");
    let reply = proxy.set_service(1, SHOP, &[]).await;
    assert!(reply.is_draining && reply.busy_tasks.len() == 1);
    let mut waiting = proxy.send(&get("/", "")).await;
    old.write(KEEP_ALIVE).await;
    client.response(204).await;
    assert_eq!(old.rest().await, "");
    let reply = proxy.channel.call(&ProxyRequest::Stats).await.unwrap();
    assert!(!reply.is_draining && reply.busy_tasks.is_empty());
    proxy.set_service(1, SHOP, &[2]).await;
    // The proxy may have probed the old task.
    loop {
        if let (2, new) = proxy.accept().await {
            break drop(new.answer().await);
        }
    }
    waiting.response(204).await;
}

#[tokio::test]
async fn a_service_that_never_had_a_task_is_unavailable_at_once() {
    let mut proxy = Proxy::start("http://other.test").await;
    proxy.set_service(2, SHOP, &[]).await;
    proxy.answered(&get("/", ""), 503).await;
}

#[tokio::test]
async fn a_stopping_proxy_answers_its_open_requests() {
    let mut proxy = Proxy::start(SHOP).await;
    let mut client = proxy.send(&get("/", "")).await;
    let (_, task) = proxy.accept().await;
    proxy.stop = None;
    while proxy.channel.call(&ProxyRequest::Stats).await.is_ok() {}
    task.answer().await;
    client.response(204).await;
    assert_eq!(client.rest().await, "");
}
