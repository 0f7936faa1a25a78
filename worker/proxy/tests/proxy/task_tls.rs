//! HTTPS to tasks.

use std::convert::Infallible;
use std::sync::Arc;

use http_body_util::Empty;
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper::{Request, Response, Version};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rcgen::{BasicConstraints, Certificate, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::pki_types::PrivateKeyDer;
use shoal_proto::model::{ConnectFault, ServiceRecord};
use shoal_proxy::control::ProxyRequest;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::fixture::{Proxy, get};

/// Like `openssl req -x509`, it marks the certificate as a CA.
fn self_signed(name: &str) -> CertifiedIssuer<'static, KeyPair> {
    let mut params = CertificateParams::new([name.to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

async fn accept(proxy: &mut Proxy, certificate: &Certificate, key: &KeyPair) -> Option<TlsStream<TcpStream>> {
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let config = shoal_tls::server_builder()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], key);
    let mut config = config.unwrap();
    config.alpn_protocols = vec!["h2".into(), "http/1.1".into()];
    TlsAcceptor::from(Arc::new(config))
        .accept(proxy.accept().await.1.0.into_inner())
        .await
        .ok()
}

#[tokio::test]
async fn a_task_gets_requests_only_if_its_certificate_has_the_name_and_the_root() {
    let mut proxy = Proxy::start("http://shop.test").await;
    let ca = self_signed("ca.test");
    let key = KeyPair::generate().unwrap();
    let issued = CertificateParams::new(["app.test".to_owned()])
        .unwrap()
        .signed_by(&key, &ca)
        .unwrap();
    let own = self_signed("app.test");
    // The earlier connections stay open, and must not serve a route that trusts something else.
    let mut open = Vec::new();
    for (options, certificate, key, status) in [
        ("unverified", &issued, &key, 204),
        ("app.test task-ca=missing", &issued, &key, 502),
        ("app.test task-ca=ca", &issued, &key, 204),
        ("other.test task-ca=ca", &issued, &key, 502),
        ("app.test task-ca=own", &issued, &key, 502),
        ("app.test task-ca=own", own.as_ref(), own.key(), 204),
        ("app.test task-ca=ca", own.as_ref(), own.key(), 502),
    ] {
        let configs = [("ca".to_owned(), ca.pem()), ("own".to_owned(), own.pem())].into();
        let record = proxy.record(1, &format!("http://shop.test task-tls={options}"), &[1]);
        proxy.put(1, ServiceRecord { configs, ..record }).await;
        let mut client = proxy.send(&get("/", "")).await;
        if let Some(mut task) = accept(&mut proxy, certificate, key).await {
            assert_eq!(task.read_u8().await.unwrap(), b'G');
            task.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
            open.push(task);
        }
        client.response(status).await;
    }
}

#[tokio::test]
async fn a_route_reports_why_it_refuses_a_task_s_certificate() {
    let mut proxy = Proxy::start("http://shop.test").await;
    let ca = self_signed("ca.test");
    let key = KeyPair::generate().unwrap();
    let configs = [("ca".to_owned(), ca.pem())].into();
    let record = proxy.record(1, "http://shop.test task-tls=app.test task-ca=ca", &[1]);
    proxy.put(1, ServiceRecord { configs, ..record }).await;
    for (name, last_year, fault) in [
        ("app.test", 2001, ConnectFault::ExpiredCertificate),
        ("other.test", 2999, ConnectFault::UntrustedCertificate),
    ] {
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        params.not_after = rcgen::date_time_ymd(last_year, 1, 1);
        let certificate = params.signed_by(&key, &ca).unwrap();
        let mut client = proxy.send(&get("/", "")).await;
        assert!(accept(&mut proxy, &certificate, &key).await.is_none());
        client.response(502).await;
        let stats = proxy.channel.call(&ProxyRequest::Stats).await.unwrap();
        assert_eq!(stats.routes[0].connect_fault, Some(fault));
    }
}

#[tokio::test]
async fn http2_is_negotiated_for_grpc() {
    let mut proxy = Proxy::start("http://shop.test task-tls=unverified h2c=true").await;
    let own = self_signed("app.test");
    let mut client = proxy.send(&get("/", "")).await;
    let task = accept(&mut proxy, own.as_ref(), own.key()).await.unwrap();
    assert_eq!(task.get_ref().1.alpn_protocol().unwrap(), b"h2");
    let service = service_fn(async |request: Request<Incoming>| {
        assert_eq!(
            (request.version(), request.uri().to_string().as_str()),
            (Version::HTTP_2, "https://shop.test/")
        );
        Ok::<_, Infallible>(Response::new(Empty::<Bytes>::new()))
    });
    let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
    tokio::spawn(server.serve_connection(TokioIo::new(task), service));
    client.response(200).await;
}
