//! Fetches a host's HTTP-01 challenge as the CA would. The proxies answer any token, so it needs no order of its own.

use std::io::ErrorKind;
use std::net::SocketAddr;

use futures_util::future::join_all;
use http_body_util::Full;
use hyper::Request;
use hyper::header::HOST;
use shoal_manager_core::routes::AcmeSettings;
use shoal_manager_core::store::Tables;
use shoal_proto::model::SelfTest;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

use crate::http::exchange;
use crate::limits::{ACME_RESPONSE_BYTES_MAX, SELF_TEST_ADDRESSES_MAX, SELF_TEST_TIMEOUT};

/// Returns the result, and the reason unless it passed.
pub(super) async fn run(tables: &Tables, host: &str) -> (SelfTest, String) {
    let found = timeout(SELF_TEST_TIMEOUT, lookup_host((host, 80))).await;
    let addresses: Vec<SocketAddr> = found
        .into_iter()
        .flatten()
        .flatten()
        .take(SELF_TEST_ADDRESSES_MAX)
        .collect();
    if addresses.is_empty() {
        return (SelfTest::NoAddress, "DNS has no address for the name".to_owned());
    }
    let account = AcmeSettings::of(tables).and_then(|acme| acme.account(tables));
    match test_all(&addresses, host, account.map_or("", |account| &account.public)).await {
        Ok(()) => (SelfTest::Passed, String::new()),
        Err(reason) => (SelfTest::Failed, reason),
    }
}

async fn test_all(addresses: &[SocketAddr], host: &str, thumbprint: &str) -> Result<(), String> {
    let tests = addresses
        .iter()
        .map(|address| timeout(SELF_TEST_TIMEOUT, fetch(*address, host, thumbprint)));
    let mut has_answered = false;
    for (address, outcome) in addresses.iter().zip(join_all(tests).await) {
        has_answered |= outcome
            .map_err(|_| "timed out".to_owned())
            .flatten()
            .map_err(|it| format!("{address}: {it}"))?;
    }
    if has_answered {
        Ok(())
    } else {
        Err("the leader has no route to the name's addresses".to_owned())
    }
}

/// Returns false if the leader cannot test the address, as when it has no IPv6. An error never quotes the response.
async fn fetch(address: SocketAddr, host: &str, thumbprint: &str) -> Result<bool, String> {
    let stream = match TcpStream::connect(address).await {
        Ok(stream) => stream,
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::NetworkUnreachable | ErrorKind::AddrNotAvailable
            ) =>
        {
            return Ok(false);
        }
        Err(error) => return Err(error.to_string()),
    };
    let token = format!("{:032x}", rand::random::<u128>());
    let request = Request::get(format!("/.well-known/acme-challenge/{token}"))
        .header(HOST, host)
        .body(Full::default());
    let request = request.map_err(|error| error.to_string())?;
    let (status, body) = exchange(stream, request, ACME_RESPONSE_BYTES_MAX)
        .await
        .map_err(|error| error.to_string())?;
    if status == 200 && body == format!("{token}.{thumbprint}") {
        Ok(true)
    } else {
        Err(format!(
            "the response, with status {status}, is not this swarm's answer"
        ))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// Starts a server that answers challenges as a proxy with this account does.
    async fn server(thumbprint: &'static str) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut request = String::new();
                while !request.ends_with("\r\n\r\n") {
                    request.push(stream.read_u8().await.unwrap().into());
                }
                let token = request.split(['/', ' ']).nth(4).unwrap();
                stream
                    .write_all(format!("HTTP/1.1 200 OK\r\n\r\n{token}.{thumbprint}").as_bytes())
                    .await
                    .unwrap();
            }
        });
        address
    }

    #[tokio::test]
    async fn every_address_must_give_this_swarms_answer() {
        let ours = server("ours").await;
        let other = server("other").await;
        assert_eq!(test_all(&[ours], "a.test", "ours").await, Ok(()));
        let reason = test_all(&[ours, other], "a.test", "ours").await.unwrap_err();
        assert_eq!(
            reason,
            format!("{other}: the response, with status 200, is not this swarm's answer")
        );
    }
}
