//! HTTP/1.1 clients: one JSON request on a given connection, and HTTPS with the system's roots.

use std::error::Error;
use std::io;
use std::sync::Arc;

use http_body_util::{BodyExt, Full, Limited};
use hyper::Request;
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper::header::{ACCEPT, CONTENT_TYPE, HOST};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use tokio::io::{AsyncRead, AsyncWrite};

/// `extra_roots` is PEM.
pub(crate) async fn https_connector(extra_roots: &str) -> io::Result<HttpsConnector<HttpConnector>> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(tokio::task::spawn_blocking(rustls_native_certs::load_native_certs).await?.certs);
    for root in CertificateDer::pem_slice_iter(extra_roots.as_bytes()) {
        roots.add(root.map_err(io::Error::other)?).map_err(io::Error::other)?;
    }
    let tls = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok(HttpsConnectorBuilder::new().with_tls_config(tls).https_only().enable_http1().build())
}

/// A JSON POST request.
#[derive(Debug)]
pub(crate) struct Post<'a> {
    /// The value of the Host header.
    pub(crate) authority: &'a str,
    /// The path, including the query string.
    pub(crate) path: &'a str,
    /// The value of the Accept header.
    pub(crate) accept: &'static str,
    /// JSON.
    pub(crate) body: Vec<u8>,
    /// The maximum size of the response body, in bytes.
    pub(crate) response_max: usize,
}

impl Post<'_> {
    /// Sends the request over a new connection and returns the response status and body.
    pub(crate) async fn send<S>(self, stream: S) -> Result<(u16, Bytes), Box<dyn Error + Send + Sync>>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        let request = Request::post(self.path)
            .header(HOST, self.authority)
            .header(ACCEPT, self.accept)
            .header(CONTENT_TYPE, "application/json")
            .body(Full::new(Bytes::from(self.body)))?;
        let exchange = async {
            let response = sender.send_request(request).await?;
            let status = response.status().as_u16();
            let body = Limited::new(response.into_body(), self.response_max).collect().await?;
            Ok((status, body.to_bytes()))
        };
        tokio::pin!(exchange);
        // Drive the connection here, and drop it once the response has arrived.
        tokio::select! {
            response = &mut exchange => response,
            ended = connection => match ended {
                Ok(()) => exchange.await,
                Err(error) => Err(error.into()),
            },
        }
    }
}
