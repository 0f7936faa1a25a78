//! An HTTP/1 connection loses no input or output when hyper gives it up between requests.

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::fixture::{Proxy, assert_has, get};

#[tokio::test]
async fn a_connection_serves_requests_however_they_are_split() {
    let mut proxy = Proxy::start("http://shop.test").await;
    let post = "POST /post HTTP/1.1\nHost: shop.test\nContent-Length: 4\n\n";
    // The first input ends the first request's head, and the second ends those of the others.
    for (first, second, paths) in [
        (format!("{post}abcd"), get("/next", ""), &["/next"][..]),
        (
            format!("{post}ab"),
            format!("cd{}", get("/after-body", "")),
            &["/after-body"],
        ),
        (
            get("/", "") + "GET /spl",
            format!("it{}{}", &get("", "")[4..], get("/last", "")),
            &["/split", "/last"],
        ),
    ] {
        let mut client = proxy.send(&first).await;
        proxy.accept().await.1.answer().await;
        client.response(204).await;
        client.write(&second).await;
        for path in paths {
            assert_has(&proxy.accept().await.1.answer().await, path);
            client.response(204).await;
        }
    }
}

#[tokio::test]
async fn a_slow_reader_gets_the_end_of_a_response_and_can_go_on() {
    const SIZE: usize = 16 << 20;
    let mut proxy = Proxy::start("http://shop.test").await;
    let mut client = proxy.send(&get("/", "")).await;
    let (_, mut task) = proxy.accept().await;
    task.head().await;
    task.write(&format!(
        "HTTP/1.1 200 OK\nConnection: close\nContent-Length: {SIZE}\n\n"
    ))
    .await;
    tokio::spawn(async move { task.0.write_all(&vec![b'x'; SIZE]).await.unwrap() });
    client.response(200).await;
    for _ in 0..SIZE / 4096 {
        client.0.read_exact(&mut [0; 4096]).await.unwrap();
        tokio::task::yield_now().await;
    }
    client.write(&get("/next", "Connection: close\n")).await;
    proxy.accept().await.1.answer().await;
    client.response(204).await;
    assert_eq!(client.rest().await, "");
}
