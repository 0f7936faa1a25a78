//! Tests whether a host's HTTP-01 challenge can be fetched as the CA would fetch it. The proxies answer for any token,
//! so the test uses a random one and needs no ACME order.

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

const HTTP_PORT: u16 = 80;

/// How a test of one address ended, unless it failed.
enum Fetched {
    /// The address gave this swarm's answer.
    Answered,
    /// The leader cannot test the address, as when it has no IPv6.
    NoRoute,
}

/// Tests the addresses of `host`. Returns the result, and the reason unless it passed.
pub(super) async fn run(tables: &Tables, host: &str) -> (SelfTest, String) {
    let addresses: Vec<SocketAddr> = match timeout(SELF_TEST_TIMEOUT, lookup_host((host, HTTP_PORT))).await {
        Ok(Ok(found)) => found.take(SELF_TEST_ADDRESSES_MAX).collect(),
        Ok(Err(_)) | Err(_) => Vec::new(),
    };
    if addresses.is_empty() {
        return (SelfTest::NoAddress, "DNS has no address for the name".to_owned());
    }
    let account = AcmeSettings::of(tables).and_then(|acme| acme.account(tables));
    let thumbprint = account.map_or("", |account| &account.public);
    match test_all(&addresses, host, thumbprint).await {
        Ok(()) => (SelfTest::Passed, String::new()),
        Err(reason) => (SelfTest::Failed, reason),
    }
}

/// Succeeds if the leader has a route to at least one address, and all such addresses answer correctly.
async fn test_all(addresses: &[SocketAddr], host: &str, thumbprint: &str) -> Result<(), String> {
    let tests = addresses
        .iter()
        .map(|address| timeout(SELF_TEST_TIMEOUT, fetch(*address, host, thumbprint)));
    let mut has_answered = false;
    for (address, outcome) in addresses.iter().zip(join_all(tests).await) {
        match outcome.unwrap_or_else(|_| Err("timed out".to_owned())) {
            Ok(Fetched::Answered) => has_answered = true,
            Ok(Fetched::NoRoute) => {}
            Err(reason) => return Err(format!("{address}: {reason}")),
        }
    }
    if has_answered {
        Ok(())
    } else {
        Err("the leader has no route to the name's addresses".to_owned())
    }
}

/// Requests a random token from one address. An error never quotes the response.
async fn fetch(address: SocketAddr, host: &str, thumbprint: &str) -> Result<Fetched, String> {
    let stream = match TcpStream::connect(address).await {
        Ok(stream) => stream,
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::NetworkUnreachable | ErrorKind::AddrNotAvailable
            ) =>
        {
            return Ok(Fetched::NoRoute);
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
        Ok(Fetched::Answered)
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
