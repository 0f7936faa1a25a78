//! Tests redirects from a local TLS server.

use std::sync::Arc;

use hyper::{HeaderMap, Uri};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
};
use tokio_rustls::TlsAcceptor;

use super::{
    super::config::RegistryPolicy,
    transport::{Endpoint, RegistryRequest, Transport},
    url::authority_of,
};

/// Starts a server for `localhost` and returns its URL. `status` is the status line of every response, and may be
/// followed by headers.
async fn serve_status(status: String) -> Uri {
    let key = rcgen::KeyPair::generate().unwrap();
    let certificate = rcgen::CertificateParams::new(vec!["localhost".into()])
        .unwrap()
        .self_signed(&key)
        .unwrap();
    let provider = Arc::new(shoal_tls::provider());
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap();
    let key = rustls::pki_types::PrivateKeyDer::try_from(key.serialize_der()).unwrap();
    let config = config
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], key)
        .unwrap();
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://localhost:{}/v2/", listener.local_addr().unwrap().port())
        .parse()
        .unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            // A client that rejects the certificate aborts the handshake.
            let Ok(mut stream) = acceptor.accept(stream).await else {
                continue;
            };
            let mut seen = [0; 4096];
            let count = stream.read(&mut seen).await.unwrap();
            assert!(seen[..count].starts_with(b"GET /v2/ "));
            stream
                .write_all(format!("HTTP/1.1 {status}\r\nConnection: close\r\n\r\n").as_bytes())
                .await
                .unwrap();
            stream.shutdown().await.unwrap();
        }
    });
    url
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redirect_never_moves_credentials_to_plain_http() {
    let policy = Arc::new(RegistryPolicy::default());
    for scheme in ["http", "https"] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = listener.local_addr().unwrap().to_string();
        let received = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = [0; 4096];
            let count = stream.read(&mut request).await.unwrap();
            stream
                .write_all(b"HTTP/1.1 401 X\r\nWWW-Authenticate: Basic\r\nContent-Length: 0\r\n\r\n")
                .await
                .unwrap();
            String::from_utf8_lossy(&request[..count]).into_owned()
        });
        let redirect = format!("307 X\r\nLocation: {scheme}://{target}/v2/");
        let url = serve_status(redirect).await;
        let endpoint = Endpoint::for_registry(authority_of(&url), &policy, &[]);
        let headers = HeaderMap::from_iter([(hyper::header::AUTHORIZATION, "Bearer secret".parse().unwrap())]);
        let request = RegistryRequest {
            headers,
            ..RegistryRequest::default()
        };
        let error = match Transport::new(Arc::default(), Arc::clone(&policy))
            .send(&endpoint, "/v2/", &request)
            .await
        {
            Ok(last) => last.redirected_to.unwrap().to_string(),
            Err(failure) => failure.error.to_string(),
        };
        // A second attempt at the registry over plain HTTP would end with an error about the registry instead.
        assert!(error.contains(&target), "{scheme}: {error}");
        assert!(!received.await.unwrap().contains("secret"));
    }
}
