//! Tests `certs.d`. Loopback registries are always insecure, so these reach `registry.test` through the mock proxy.

use std::{fs, path::PathBuf, sync::Arc};

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::{RootCertStore, ServerConfig, pki_types::PrivateKeyDer, server::WebPkiClientVerifier};
use tokio_rustls::TlsAcceptor;

use super::{
    super::{ImageStore, Proxies, RegistrySettings},
    image, open_with, pull,
    server::{Reply, Server},
};

pub(super) type Identity = (rcgen::Certificate, KeyPair);

/// Returns the parameters of `openssl req -x509`, which marks the certificate as a CA.
pub(super) fn ca_parameters(name: &str) -> CertificateParams {
    let mut parameters = CertificateParams::new(vec![name.to_owned()]).unwrap();
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    parameters
}

pub(super) fn self_signed(parameters: &CertificateParams) -> Identity {
    let key = KeyPair::generate().unwrap();
    (parameters.self_signed(&key).unwrap(), key)
}

fn authority() -> CertifiedIssuer<'static, KeyPair> {
    CertifiedIssuer::self_signed(ca_parameters("ca.test"), KeyPair::generate().unwrap()).unwrap()
}

fn issue(authority: &CertifiedIssuer<'_, KeyPair>) -> Identity {
    let key = KeyPair::generate().unwrap();
    let parameters = CertificateParams::new(vec!["registry.test".to_owned(), "other.test".to_owned()]).unwrap();
    (parameters.signed_by(&key, authority).unwrap(), key)
}

/// `clients` is the CA of the client certificates that the server requires.
pub(super) fn acceptor((certificate, key): &Identity, clients: Option<&CertifiedIssuer<'_, KeyPair>>) -> TlsAcceptor {
    let provider = Arc::new(shoal_tls::provider());
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .unwrap();
    let builder = match clients {
        Some(authority) => {
            let mut roots = RootCertStore::empty();
            roots.add(authority.der().clone()).unwrap();
            let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider)
                .build()
                .unwrap();
            builder.with_client_cert_verifier(verifier)
        }
        None => builder.with_no_client_auth(),
    };
    let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
    TlsAcceptor::from(Arc::new(
        builder.with_single_cert(vec![certificate.der().clone()], key).unwrap(),
    ))
}

struct TestHost {
    store: ImageStore,
    scratch: tempfile::TempDir,
}

impl TestHost {
    async fn new(server: &Server, tls: TlsAcceptor, insecure: &[&str]) -> Self {
        server.put("web", "1", &image("web"));
        let scratch = tempfile::tempdir().unwrap();
        let settings = RegistrySettings {
            download_attempts: None,
            proxies: Proxies {
                https: server.proxy("", Some(tls)).await,
                ..Proxies::default()
            },
            certificate_directories: ["shoal", "docker"].map(|name| scratch.path().join(name)).into(),
            insecure_registries: insecure.iter().map(|&name| name.to_owned()).collect(),
            mirrors: Vec::new(),
        };
        Self {
            store: open_with(&scratch.path().join("data"), settings),
            scratch,
        }
    }

    fn write(&self, path: &str, content: impl AsRef<[u8]>) -> PathBuf {
        let path = self.scratch.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, content).unwrap();
        path
    }

    /// Returns the error with all its causes.
    async fn pull(&self) -> Result<(), String> {
        let outcome = pull(&self.store, "registry.test:5000/web:1").await;
        outcome
            .map(drop)
            .map_err(|error| format!("{} {error:?}", shoal_fs::chain(&error)))
    }
}

/// Starts a registry whose token service is at `realm`.
async fn token_registry(realm: &'static str) -> Server {
    Server::with(move |request, _| {
        if request.path.starts_with("/token") {
            return Some(Reply::new(200, r#"{"token":"good"}"#));
        }
        let denied = Reply::new(401, "").header("WWW-Authenticate", format!(r#"Bearer realm="{realm}""#));
        (request.header("authorization") != "Bearer good").then_some(denied)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn ca_certificates_are_read_at_each_pull_and_cover_the_token_service() {
    let authority = authority();
    let server = token_registry("https://other.test/token").await;
    let host = TestHost::new(&server, acceptor(&issue(&authority), None), &[]).await;
    host.write("shoal/registry.test/ca.crt", authority.pem());
    for directory in ["shoal", "docker"] {
        let error = host.pull().await.unwrap_err();
        assert!(error.contains("UnknownIssuer") && error.contains("certs.d"), "{error}");
        assert!(error.contains("--insecure-registry"), "{error}");
        let as_saved_on_windows = format!("\u{feff}{}", authority.pem().replace('\n', "\r\n"));
        let path = host.write(&format!("{directory}/registry.test:5000/ca.crt"), as_saved_on_windows);
        host.pull().await.unwrap();
        fs::remove_file(path).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trusted_self_signed_certificate_needs_the_right_name_and_dates() {
    let mut expired = ca_parameters("registry.test");
    let mut early = ca_parameters("registry.test");
    expired.not_after = rcgen::date_time_ymd(2001, 1, 1);
    early.not_before = rcgen::date_time_ymd(4000, 1, 1);
    for (parameters, expected) in [
        (ca_parameters("registry.test"), None),
        (ca_parameters("other.test"), Some("NotValidForName")),
        (expired, Some("Expired")),
        (early, Some("NotValidYet")),
    ] {
        let identity = self_signed(&parameters);
        let host = TestHost::new(&Server::start().await, acceptor(&identity, None), &[]).await;
        host.write("shoal/registry.test:5000/ca.crt", self_signed(&parameters).0.pem());
        host.pull()
            .await
            .expect_err("another certificate with the same name is trusted");
        host.write("shoal/registry.test:5000/ca.crt", identity.0.pem());
        match (host.pull().await, expected) {
            (Err(error), Some(expected)) => assert!(error.contains(expected), "{error}"),
            (outcome, expected) => assert_eq!((outcome, expected), (Ok(()), None)),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_certificate_is_presented_only_to_the_registrys_host() {
    let authority = authority();
    let (certificate, key) = issue(&authority);
    for (realm, is_presented) in [
        ("https://registry.test:5001/token", true),
        ("https://other.test/token", false),
    ] {
        let server = token_registry(realm).await;
        let host = TestHost::new(&server, acceptor(&issue(&authority), Some(&authority)), &[]).await;
        host.write("docker/registry.test:5000/ca.crt", authority.pem());
        host.write("docker/registry.test:5000/client.cert", certificate.pem());
        host.write("docker/registry.test:5000/client.key", key.serialize_pem());
        let outcome = host.pull().await;
        assert_eq!(outcome.is_ok(), is_presented, "{outcome:?}");
        assert!(
            server
                .requests()
                .iter()
                .any(|request| request.path == "/v2/web/manifests/1")
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_certificate_files_are_named() {
    let identity = self_signed(&ca_parameters("registry.test"));
    let certificate = identity.0.pem();
    let other_key = KeyPair::generate().unwrap().serialize_pem();
    for (files, expected) in [
        (vec![("ca.crt", "text")], "ca.crt: it contains no certificate"),
        (
            vec![("ca.cert", certificate.as_str())],
            "ca.cert: a client certificate needs",
        ),
        (
            vec![("a.cert", certificate.as_str()), ("a.key", "text")],
            "a.key: it contains no unencrypted private key",
        ),
        (
            vec![("a.cert", certificate.as_str()), ("a.key", other_key.as_str())],
            "a.key: it is not the key of",
        ),
    ] {
        let host = TestHost::new(&Server::start().await, acceptor(&identity, None), &[]).await;
        for (name, content) in files {
            host.write(&format!("shoal/registry.test:5000/{name}"), content);
        }
        let error = host.pull().await.unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_insecure_registry_covers_other_ports_but_not_other_hosts() {
    let identity = issue(&authority());
    for (realm, is_covered) in [
        ("https://registry.test:5001/token", true),
        ("https://other.test/token", false),
    ] {
        let host = TestHost::new(
            &token_registry(realm).await,
            acceptor(&identity, None),
            &["registry.test:5000"],
        )
        .await;
        let outcome = host.pull().await;
        assert_eq!(outcome.is_ok(), is_covered, "{outcome:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_untrusted_certificate_is_accepted_only_for_insecure_registries() {
    let identity = issue(&authority());
    let host = TestHost::new(
        &Server::start().await,
        acceptor(&identity, None),
        &["registry.test:5000"],
    )
    .await;
    host.pull().await.unwrap();
    let error = pull(&host.store, "registry.test/web:1").await.unwrap_err();
    assert!(
        error.is_unreachable() && format!("{error:?}").contains("UnknownIssuer"),
        "{error:?}"
    );
}

/// Re-executes itself with `SSL_CERT_FILE` set, so that it controls the system's certificates.
#[tokio::test(flavor = "multi_thread")]
async fn system_certificates_are_trusted() {
    if let Ok(path) = std::env::var("SHOAL_TEST_SYSTEM_CERTIFICATES") {
        let authority = authority();
        let own = self_signed(&ca_parameters("registry.test"));
        fs::write(path, authority.pem() + &own.0.pem()).unwrap();
        for identity in [issue(&authority), own] {
            TestHost::new(&Server::start().await, acceptor(&identity, None), &[])
                .await
                .pull()
                .await
                .unwrap();
        }
        return;
    }
    let scratch = tempfile::tempdir().unwrap();
    let path = scratch.path().join("ca.pem");
    let child = std::process::Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "tests::certificates::system_certificates_are_trusted"])
        .envs([("SSL_CERT_FILE", &path), ("SHOAL_TEST_SYSTEM_CERTIFICATES", &path)])
        .output()
        .unwrap();
    let output = String::from_utf8_lossy(&child.stdout).into_owned() + &String::from_utf8_lossy(&child.stderr);
    assert!(child.status.success() && output.contains("1 passed"), "{output}");
}
