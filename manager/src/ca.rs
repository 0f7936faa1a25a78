//! The swarm's certificate authority, and the credentials that a node needs to join.
//!
//! This module owns the root CA ([`RootSigner`], created at init, which signs nodes' requests), root rotation
//! ([`rotate`]), a node's key and CSR ([`KeyAndRequest`]), certificate parsing ([`Identity`], [`Validity`]) and join
//! tokens ([`JoinToken`]). It never blocks, reads a clock or touches a file: times are arguments, and callers store the
//! returned keys and tokens. Key randomness comes from the operating system.
//!
//! Invariants: only the public key of a CSR is trusted; the managers choose names, roles and lifetimes. A token's
//! digest covers the entire PEM text of the root CA, so nothing can be appended to it in transit.

mod certificate;
mod external_response;
mod private_key;
mod root;
mod rotation;
mod token;

pub(crate) use certificate::role_name;
pub use certificate::{Identity, Issuer, KeyAndRequest, Validity, fingerprint, issuer_fingerprint};
pub(crate) use external_response::{ExpectedCertificate, is_cross_signed, matches_request};
pub(crate) use private_key::generate_key;
pub use root::{IssueParams, RootSigner, SWARM_CA_NAME};
pub use rotation::{RotationError, RotationTarget, import_root, rotate};
pub(crate) use rotation::{keep_root, replace_root};
pub use token::{JoinToken, TokenError, TokenSecret};

/// An error creating or parsing a certificate, key or CSR.
#[derive(Debug, thiserror::Error)]
pub enum CaError {
    /// The cryptography library failed to create a key or certificate.
    #[error("failed to create {what}")]
    Create {
        what: &'static str,
        #[source]
        source: rcgen::Error,
    },
    /// The text is not a valid key, certificate or CSR.
    #[error("failed to read {what}: expected one PEM-encoded {what}")]
    Read {
        what: &'static str,
        #[source]
        source: rcgen::Error,
    },
    /// The private key is unreadable or of an unsupported type.
    #[error(
        "failed to read the root CA private key: expected an unencrypted P-256, P-384 or RSA key in PEM format; \
         convert other formats with `openssl pkcs8 -topk8 -nocrypt`"
    )]
    Key,
    /// A certificate is not X.509 in DER or PEM.
    #[error("failed to read a certificate: expected X.509")]
    Certificate,
    /// The certificate is valid X.509 but is not a swarm node certificate.
    #[error("expected {field} in the certificate, found '{value}'; use a certificate issued by this swarm")]
    Foreign {
        /// The expected subject attribute.
        field: &'static str,
        value: String,
    },
    /// The root CA's subject cannot be re-encoded byte for byte.
    #[error(
        "unsupported root certificate subject: no attribute may appear twice (as in DC=a,DC=b), and each must be a UTF-8 or printable string; create a root CA with such a subject"
    )]
    Name,
    /// A time is outside the range that a certificate can represent.
    #[error("the time {nanos} ns is out of range for a certificate")]
    Time {
        /// Nanoseconds since the Unix epoch.
        nanos: i128,
    },
}
