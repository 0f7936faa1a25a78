//! Obtains node certificates: the first with a join token, and each later one with the previous certificate.

use std::sync::Arc;

use rustls::pki_types::UnixTime;
use rustls::server::danger::ClientCertVerifier;
use rustls::{CertificateError, ClientConfig, RootCertStore};
use shoal_manager::ca::{CaError, JoinToken, KeyAndRequest, TokenError};
use shoal_manager::keys::KeyError;
use shoal_manager::tls::{
    AddressError, ExpiredPolicy, ManagerConnector, NodeTls, SwarmClock, SwarmVerifier, wall_clock,
};
use shoal_proto::grpc::certificate_authority_client::CertificateAuthorityClient;
use shoal_proto::grpc::{IssueReply, IssueRequest, RootRequest};
use shoal_proto::model::{Availability, Sensitive, Timestamp};
use shoal_tls::Verifier;

use super::tls::{TlsError, certified_key, roots};
use super::{Credentials, Enrolled};
use crate::limits::ENROLL_TIMEOUT;

/// Enrollment or renewal failed.
#[derive(Debug, thiserror::Error)]
pub enum EnrollError {
    /// The token is malformed, or its digest is that of another swarm's root.
    #[error(transparent)]
    Token(#[from] TokenError),
    /// The manager's address is invalid.
    #[error(transparent)]
    Address(#[from] AddressError),
    /// Key generation failed, or the response is not a swarm node certificate.
    #[error(transparent)]
    Certificate(#[from] CaError),
    /// The unlock key in the response is malformed.
    #[error(transparent)]
    UnlockKey(#[from] KeyError),
    /// The root certificate in the response is unusable.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The manager rejected the request.
    #[error("{0}")]
    Rejected(String),
    /// The manager could not be reached, or the connection failed.
    #[error(
        "could not reach the manager at {address}: check that the address is right, that shoald runs there and that this TCP port is open"
    )]
    Unreachable {
        address: String,
        #[source]
        source: TransportError,
    },
    /// The manager's certificate has expired, or this host's clock is ahead.
    #[error(
        "the certificate of the manager at {0} has expired according to this host's clock: check the clock (use NTP if possible); if it is correct, check why shoald on the manager did not renew its certificate"
    )]
    Expired(String),
    /// The responder is not this swarm's CA.
    #[error(
        "the manager at {0} returned a certificate that was not issued by this swarm's root CA; trying another manager"
    )]
    UntrustedIssuer(String),
    #[error(
        "timed out: the manager at {0} did not respond; check that the address is right and that this TCP port is open"
    )]
    TimedOut(String),
}

/// A failed gRPC call. Displays only the root cause, because the outer layers' messages do not help a user who is
/// joining.
#[derive(Debug, thiserror::Error)]
#[error("{}", root_cause(.0))]
pub struct TransportError(Box<tonic::Status>);

fn root_cause(status: &tonic::Status) -> String {
    let causes = std::iter::successors(std::error::Error::source(status), |cause| cause.source());
    causes
        .last()
        .map_or_else(|| status.message().to_owned(), ToString::to_string)
}

/// Enrolls with a join token. Fetches the root CA, checks it against the token's digest, and requests a certificate
/// over a connection that trusts only that root.
///
/// # Errors
/// Nothing is stored on failure.
pub async fn enroll(remote: &str, token: &str, availability: Availability) -> Result<Enrolled, EnrollError> {
    let parsed: JoinToken = token.parse()?;
    let attempt = async {
        let mut unverified =
            CertificateAuthorityClient::new(ManagerConnector::new(&insecure_config()).channel(remote)?);
        let root = unverified
            .root(RootRequest {})
            .await
            .map_err(|status| enroll_error(remote, status))?
            .into_inner()
            .root_pem;
        parsed.verify_root(&root)?;
        let trust = trust(roots(&root)?, ExpiredPolicy::Reject);
        let config = shoal_tls::client_builder()
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(trust));
        let config = config.with_no_client_auth();
        let mut verified = CertificateAuthorityClient::new(ManagerConnector::new(&Arc::new(config)).channel(remote)?);
        let key_and_csr = KeyAndRequest::generate()?;
        let request = IssueRequest {
            request_pem: key_and_csr.request_pem,
            token: token.trim().to_owned(),
            availability: availability_name(availability).to_owned(),
            node_id: String::new(),
        };
        let reply = verified
            .issue(request)
            .await
            .map_err(|status| enroll_error(remote, status))?
            .into_inner();
        enrolled(reply, key_and_csr.key_pem)
    };
    tokio::time::timeout(ENROLL_TIMEOUT, attempt)
        .await
        .map_err(|_| EnrollError::TimedOut(remote.to_owned()))?
}

/// Requests a new certificate for a new key, authenticating with the current certificate. Both that and the manager's
/// certificate may have expired, so the response is accepted only if it chains to the swarm's root.
///
/// # Errors
/// On failure, the current certificate stays in use.
pub async fn renew(remote: &str, tls: &NodeTls, current: &Credentials) -> Result<Enrolled, EnrollError> {
    let attempt = async {
        let mut client =
            CertificateAuthorityClient::new(ManagerConnector::new(&tls.client_allow_expired).channel(remote)?);
        let key_and_csr = KeyAndRequest::generate()?;
        let request = IssueRequest {
            request_pem: key_and_csr.request_pem,
            token: String::new(),
            availability: String::new(),
            node_id: current.holder.node.to_string(),
        };
        let reply = client
            .issue(request)
            .await
            .map_err(|status| enroll_error(remote, status))?
            .into_inner();
        let enrolled = enrolled(reply, key_and_csr.key_pem)?;
        if is_trusted_renewal(&enrolled.credentials, current)? {
            Ok(enrolled)
        } else {
            Err(EnrollError::UntrustedIssuer(remote.to_owned()))
        }
    };
    tokio::time::timeout(ENROLL_TIMEOUT, attempt)
        .await
        .map_err(|_| EnrollError::TimedOut(remote.to_owned()))?
}

/// Returns whether the new certificate is for this node's new key and chains to the root that the node already trusts.
/// Only the real CA can produce such a certificate, so the rest of the response can be trusted too.
fn is_trusted_renewal(next: &Credentials, current: &Credentials) -> Result<bool, EnrollError> {
    // This fails unless the certificate matches the new key.
    let key = certified_key(next)?;
    let Some((certificate, intermediates)) = key.cert.split_first() else {
        return Ok(false);
    };
    let trust = trust(roots(&current.root_pem)?, ExpiredPolicy::Allow);
    let chains_to_root = trust
        .verify_client_cert(certificate, intermediates, UnixTime::now())
        .is_ok();
    let is_same_holder = next.holder.node == current.holder.node && next.holder.cluster == current.holder.cluster;
    Ok(chains_to_root && is_same_holder)
}

fn trust(roots: RootCertStore, expired: ExpiredPolicy) -> SwarmVerifier {
    SwarmVerifier::new(move || Ok(roots.clone()), &SwarmClock::default(), expired)
}

fn enrolled(reply: IssueReply, key: Sensitive) -> Result<Enrolled, EnrollError> {
    let unlock_key = if reply.unlock_key.is_empty() {
        None
    } else {
        Some(reply.unlock_key.parse()?)
    };
    let credentials = Credentials::new(reply.certificate_pem, key, reply.root_pem)?;
    // Older releases do not send their time.
    let time = if reply.time_ns == 0 {
        wall_clock()
    } else {
        Timestamp(reply.time_ns)
    };
    Ok(Enrolled {
        credentials,
        unlock_key,
        time,
    })
}

fn enroll_error(remote: &str, status: tonic::Status) -> EnrollError {
    if is_expired_certificate(&status) {
        return EnrollError::Expired(remote.to_owned());
    }
    let has_transport_code = matches!(
        status.code(),
        tonic::Code::Unavailable | tonic::Code::Unknown | tonic::Code::Cancelled
    );
    // A status that the manager sent has a message and no source error. Any other comes from the transport.
    let is_from_manager = !status.message().is_empty() && std::error::Error::source(&status).is_none();
    if has_transport_code && !is_from_manager {
        return EnrollError::Unreachable {
            address: remote.to_owned(),
            source: TransportError(Box::new(status)),
        };
    }
    EnrollError::Rejected(status.message().to_owned())
}

/// Returns whether the handshake failed because the manager's certificate has expired.
fn is_expired_certificate(status: &tonic::Status) -> bool {
    let mut causes = std::iter::successors(std::error::Error::source(status), |cause| cause.source());
    causes.any(|cause| {
        let wrapped = cause.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref);
        let tls = wrapped.and_then(|error| error.downcast_ref::<rustls::Error>());
        matches!(
            tls,
            Some(rustls::Error::InvalidCertificate(
                CertificateError::ExpiredContext { .. }
            ))
        )
    })
}

fn availability_name(availability: Availability) -> &'static str {
    match availability {
        Availability::Active => "active",
        Availability::Pause => "pause",
        Availability::Drain => "drain",
    }
}

/// Returns a configuration that accepts any server. Used only to fetch the root, which is then checked against the
/// token's digest.
fn insecure_config() -> Arc<ClientConfig> {
    let config = shoal_tls::client_builder()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier::insecure()))
        .with_no_client_auth();
    Arc::new(config)
}
