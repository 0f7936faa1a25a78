//! Tests certificate verification against a local TLS server.

use std::{path::Path, sync::Arc};

use hyper::{HeaderMap, Uri};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
};
use tokio_rustls::TlsAcceptor;

use super::{
    super::{config::RegistryPolicy, error::ImageError},
    Transport,
    transport::{Endpoint, RegistryRequest, RequestError, authority_of},
};

/// Starts a server for `localhost` and returns its URL. Its CA certificate is written to `authority` as PEM.
async fn serve(authority: &Path) -> Uri {
    serve_status(authority, "204 No Content".to_owned()).await
}

/// Like [`serve`]; `status` is the status line of every response, and may be followed by headers.
async fn serve_status(authority: &Path, status: String) -> Uri {
    let mut parameters = rcgen::CertificateParams::new(Vec::new()).unwrap();
    parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let authority_key = rcgen::KeyPair::generate().unwrap();
    std::fs::write(authority, parameters.self_signed(&authority_key).unwrap().pem()).unwrap();
    let issuer = rcgen::Issuer::new(parameters, authority_key);
    let key = rcgen::KeyPair::generate().unwrap();
    let certificate =
        rcgen::CertificateParams::new(vec!["localhost".into()]).unwrap().signed_by(&key, &issuer).unwrap();
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = rustls::ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let key = rustls::pki_types::PrivateKeyDer::try_from(key.serialize_der()).unwrap();
    let config = config.with_no_client_auth().with_single_cert(vec![certificate.der().clone()], key).unwrap();
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://localhost:{}/v2/", listener.local_addr().unwrap().port()).parse().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            // A client that rejects the certificate aborts the handshake.
            let Ok(mut stream) = acceptor.accept(stream).await else { continue };
            let mut seen = [0; 4096];
            let count = stream.read(&mut seen).await.unwrap();
            assert!(seen[..count].starts_with(b"GET /v2/ "));
            stream.write_all(format!("HTTP/1.1 {status}\r\nConnection: close\r\n\r\n").as_bytes()).await.unwrap();
            stream.shutdown().await.unwrap();
        }
    });
    url
}

async fn get_status(url: &Uri, insecure: bool) -> Result<u16, RequestError> {
    let response = Transport::default().exchange(url, HeaderMap::new(), None, insecure).await;
    response.map(|response| response.status().as_u16())
}

#[tokio::test(flavor = "multi_thread")]
async fn untrusted_certificate_is_accepted_only_for_insecure_registries() {
    let scratch = tempfile::tempdir().unwrap();
    let url = serve(&scratch.path().join("ca.pem")).await;
    assert_eq!(get_status(&url, true).await.unwrap(), 204);
    let error = get_status(&url, false).await.unwrap_err().error;
    assert!(matches!(error, ImageError::Unreachable { .. }), "{error:?}");
    assert!(error.to_string().contains("--insecure-registry"), "{error}");
    let chain = format!("{:?}", std::error::Error::source(&error).unwrap());
    assert!(chain.contains("UnknownIssuer"), "{chain}");
}

/// Re-executes itself with `SSL_CERT_FILE` set so that the test CA is a system root.
#[test]
fn system_root_certificate_is_trusted() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    if let Ok(url) = std::env::var("SHOAL_TEST_TLS_URL") {
        let status = runtime.block_on(get_status(&url.parse().unwrap(), false)).unwrap();
        assert_eq!(status, 204);
        return;
    }
    let scratch = tempfile::tempdir().unwrap();
    let authority = scratch.path().join("ca.pem");
    let url = runtime.block_on(serve(&authority));
    let child = std::process::Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "registry::tests::system_root_certificate_is_trusted"])
        .env("SSL_CERT_FILE", &authority)
        .env("SHOAL_TEST_TLS_URL", url.to_string())
        .output()
        .unwrap();
    let output = String::from_utf8_lossy(&child.stdout).into_owned() + &String::from_utf8_lossy(&child.stderr);
    assert!(child.status.success() && output.contains("1 passed"), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redirect_never_moves_credentials_to_plain_http() {
    let scratch = tempfile::tempdir().unwrap();
    let policy = RegistryPolicy::parse(&[], &[]).unwrap();
    for scheme in ["http", "https"] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = listener.local_addr().unwrap().to_string();
        let received = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = [0; 4096];
            let count = stream.read(&mut request).await.unwrap();
            stream.write_all(b"HTTP/1.1 401 X\r\nWWW-Authenticate: Basic\r\nContent-Length: 0\r\n\r\n").await.unwrap();
            String::from_utf8_lossy(&request[..count]).into_owned()
        });
        let redirect = format!("307 X\r\nLocation: {scheme}://{target}/v2/");
        let url = serve_status(&scratch.path().join("ca.pem"), redirect).await;
        let endpoint = Endpoint::for_registry(authority_of(&url), &policy, &[]);
        let headers = HeaderMap::from_iter([(hyper::header::AUTHORIZATION, "Bearer secret".parse().unwrap())]);
        let registry_request = RegistryRequest { path: "/v2/".to_owned(), headers };
        let error = Transport::default().send(&endpoint, &policy, &registry_request).await.unwrap_err().error;
        // A second attempt at the registry over plain HTTP would end with an error about the registry instead.
        assert!(error.to_string().contains(&target), "{scheme}: {error}");
        assert!(!received.await.unwrap().contains("secret"));
    }
}
