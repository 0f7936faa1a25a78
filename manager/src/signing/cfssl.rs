//! A client for CFSSL's `sign` endpoint: one JSON request and response over HTTPS.

use std::fmt;
use std::sync::Arc;

use hyper::Uri;
use hyper::body::Bytes;
use rustls::client::ResolvesClientCert;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName};
use serde::{Deserialize, Serialize};
use shoal_proto::model::ExternalCa;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::http::Post;
use crate::limits::{EXTERNAL_CA_RESPONSE_BYTES, EXTERNAL_CA_TIMEOUT};

/// An external CA request failed.
#[derive(Debug, thiserror::Error)]
pub enum CfsslError {
    #[error("invalid external CA URL '{0}': expected one like https://ca.example:8888/api/v1/cfssl/sign")]
    Url(String),
    #[error("invalid CACert of the external CA at {0}: expected its root certificate in PEM format (cacert=FILE)")]
    Root(String),
    /// The connection failed, or the server's certificate is not from the configured root.
    #[error(
        "failed to reach the external CA at {url}: check that it is running and that cacert is the root of its certificate"
    )]
    Unreachable {
        url: String,
        #[source]
        source: std::io::Error,
    },
    /// The response has neither a certificate nor a CFSSL error message.
    #[error(
        "the external CA at {url} responded with status {status} and no certificate: the URL must end in CFSSL's sign path"
    )]
    InvalidResponse {
        url: String,
        /// The HTTP status code.
        status: u16,
    },
    #[error("the HTTP request to the external CA at {url} failed")]
    Http {
        url: String,
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    #[error("the external CA at {url} refused to sign: {reason}")]
    Refused {
        url: String,
        /// The CA's error messages.
        reason: String,
    },
    #[error("the external CA at {0} did not respond within {EXTERNAL_CA_TIMEOUT:?}")]
    TimedOut(String),
}

/// The body of a CFSSL `sign` request.
#[derive(Debug, Serialize)]
pub(super) struct SignRequest {
    /// PKCS#10, PEM.
    pub(super) certificate_request: String,
    /// The subject alternative names.
    pub(super) hosts: Vec<String>,
    /// If absent, the CSR's subject is used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) subject: Option<Subject>,
    /// The CA's signing profile; empty for the default.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub(super) profile: &'static str,
}

#[derive(Debug, Serialize)]
pub(super) struct Subject {
    #[serde(rename = "CN")]
    pub(super) common_name: String,
    pub(super) names: Vec<Name>,
}

#[derive(Debug, Serialize)]
pub(super) struct Name {
    #[serde(rename = "O")]
    pub(super) organisation: String,
    #[serde(rename = "OU")]
    pub(super) unit: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct SignResponse {
    success: bool,
    result: Option<SignResult>,
    errors: Vec<ResponseError>,
}

#[derive(Debug, Deserialize)]
struct SignResult {
    certificate: String,
}

#[derive(Debug, Deserialize)]
struct ResponseError {
    message: String,
}

/// A client for one external CA.
pub(super) struct Cfssl {
    url: String,
    uri: Uri,
    tls: Arc<ClientConfig>,
}

impl fmt::Debug for Cfssl {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Cfssl")
            .field("url", &self.url)
            .finish_non_exhaustive()
    }
}

impl Cfssl {
    /// Creates a client that presents `client_cert` if the CA requests one.
    pub(super) fn new(
        external_ca: &ExternalCa,
        client_cert: Option<Arc<dyn ResolvesClientCert>>,
    ) -> Result<Self, CfsslError> {
        let url = external_ca.url.clone();
        let uri: Uri = url.parse().map_err(|_| CfsslError::Url(url.clone()))?;
        if uri.scheme_str() != Some("https") || uri.host().is_none() {
            return Err(CfsslError::Url(url));
        }
        let no_root = || CfsslError::Root(url.clone());
        let mut roots = RootCertStore::empty();
        let root = CertificateDer::from_pem_slice(external_ca.root_pem.as_bytes()).map_err(|_| no_root())?;
        roots.add(root).map_err(|_| no_root())?;
        let builder = shoal_tls::client_builder().with_root_certificates(roots);
        let tls = match client_cert {
            Some(client_cert) => builder.with_client_cert_resolver(client_cert),
            None => builder.with_no_client_auth(),
        };
        Ok(Self {
            url,
            uri,
            tls: Arc::new(tls),
        })
    }

    /// Checks that the CA is reachable and presents a certificate from its root.
    pub(super) async fn check_reachable(&self) -> Result<(), CfsslError> {
        self.with_timeout(self.connect()).await.map(|_| ())
    }

    /// Sends a signing request and returns the PEM certificate.
    pub(super) async fn sign(&self, request: &SignRequest) -> Result<String, CfsslError> {
        let (status, body) = self.with_timeout(self.post(request)).await?;
        parse_response(self.url.clone(), status, &body)
    }

    async fn with_timeout<T>(&self, work: impl Future<Output = Result<T, CfsslError>>) -> Result<T, CfsslError> {
        timeout(EXTERNAL_CA_TIMEOUT, work)
            .await
            .map_err(|_| CfsslError::TimedOut(self.url.clone()))?
    }

    async fn connect(&self) -> Result<TlsStream<TcpStream>, CfsslError> {
        let unreachable = |source| CfsslError::Unreachable {
            url: self.url.clone(),
            source,
        };
        let host = self
            .uri
            .host()
            .unwrap_or_default()
            .trim_start_matches('[')
            .trim_end_matches(']')
            .to_owned();
        let stream = TcpStream::connect((&*host, self.uri.port_u16().unwrap_or(443)))
            .await
            .map_err(unreachable)?;
        let name = ServerName::try_from(host).map_err(|_| CfsslError::Url(self.url.clone()))?;
        TlsConnector::from(Arc::clone(&self.tls))
            .connect(name, stream)
            .await
            .map_err(unreachable)
    }

    async fn post(&self, request: &SignRequest) -> Result<(u16, Bytes), CfsslError> {
        let broken = |source| CfsslError::Http {
            url: self.url.clone(),
            source,
        };
        let body = serde_json::to_vec(request).map_err(|error| broken(error.into()))?;
        let stream = self.connect().await?;
        let post = Post {
            authority: self.uri.authority().map_or("", |authority| authority.as_str()),
            path: self.uri.path_and_query().map_or("/", |path| path.as_str()),
            accept: "application/json",
            body,
            response_max: EXTERNAL_CA_RESPONSE_BYTES,
        };
        post.send(stream).await.map_err(broken)
    }
}

/// Returns the PEM certificate in the response to a signing request.
fn parse_response(url: String, status: u16, body: &[u8]) -> Result<String, CfsslError> {
    let Ok(response) = serde_json::from_slice::<SignResponse>(body) else {
        return Err(CfsslError::InvalidResponse { url, status });
    };
    if response.success
        && let Some(signed) = response.result
    {
        return Ok(signed.certificate);
    }
    let reasons: Vec<String> = response.errors.into_iter().map(|error| error.message).collect();
    // Every field has a default, so unrelated JSON, such as a proxy's error, parses too.
    if reasons.iter().all(String::is_empty) {
        return Err(CfsslError::InvalidResponse { url, status });
    }
    Err(CfsslError::Refused {
        url,
        reason: reasons.join("; "),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(status: u16, body: &str) -> Result<String, CfsslError> {
        parse_response("https://ca.example".to_owned(), status, body.as_bytes())
    }

    #[test]
    fn a_response_without_a_certificate_or_a_reason_is_reported_with_its_status() {
        for body in [
            "not found",
            r#"{"message":"not found"}"#,
            r#"{"success":true}"#,
            r#"{"errors":[{"message":""}]}"#,
        ] {
            let error = parse(404, body).unwrap_err();
            assert!(
                matches!(error, CfsslError::InvalidResponse { status: 404, .. }),
                "{body}: {error}"
            );
        }
    }

    #[test]
    fn a_cfssl_response_gives_its_certificate_or_its_reasons() {
        let signed = parse(200, r#"{"success":true,"result":{"certificate":"PEM"}}"#);
        assert_eq!(signed.unwrap(), "PEM");
        let error = parse(400, r#"{"errors":[{"message":"a"},{"message":"b"}]}"#).unwrap_err();
        assert!(error.to_string().ends_with("refused to sign: a; b"), "{error}");
    }
}
