//! The certificate authority of a swarm, and what a host needs of it to join.
//!
//! It owns five things: the root ([`Root`]: made at init, signs nodes' requests), its succession by another ([`succeed`]), a node's own key and request
//! ([`KeyAndRequest`]), what a certificate says of its holder ([`Identity`], [`Validity`]) and the tokens that hosts show
//! to join ([`JoinToken`]). Nothing here waits, reads a clock or touches a file: times are arguments, keys and tokens are
//! returned to be stored by others. Randomness for keys comes from the operating system.
//!
//! Invariants: of a request only the public key is believed; names, roles and lifetimes are the managers' own words.
//! A token's digest covers the whole text of the root, so that nothing can be added to it on the way.

mod answer;
mod certificate;
mod private_key;
mod root;
mod succession;
mod token;

pub(crate) use answer::{is_as_asked, is_voucher};
pub(crate) use certificate::role_name;
pub use certificate::{Identity, Issuer, KeyAndRequest, Validity, fingerprint, issuer_fingerprint};
pub use root::{Issuance, Root, SWARM_CA_NAME};
pub use succession::{RootWish, SuccessionError, given, succeed};
pub(crate) use succession::{change, stay};
pub use token::{JoinToken, TokenError, TokenSecret};

/// A certificate, key or request could not be made or read.
#[derive(Debug, thiserror::Error)]
pub enum CaError {
    /// The cryptography library failed to make a key or certificate.
    #[error("make {what}")]
    Make {
        /// Which.
        what: &'static str,
        /// What it said.
        #[source]
        source: rcgen::Error,
    },
    /// Text that should be a key, certificate or request is not.
    #[error("read {what}: PEM of one {what} is expected")]
    Read {
        /// Which.
        what: &'static str,
        /// What the parser said.
        #[source]
        source: rcgen::Error,
    },
    /// A private key can't sign here.
    #[error(
        "read the root's private key: PEM of one that is not encrypted is expected, of P-256, P-384 or RSA; \
         `openssl pkcs8 -topk8 -nocrypt` makes one of others"
    )]
    Key,
    /// A certificate is not X.509 in DER or PEM.
    #[error("read a certificate: X.509 is expected")]
    Certificate,
    /// A certificate is X.509 but not one of a swarm's node.
    #[error("find {field} in the certificate: found '{value}'; a certificate of this swarm is expected")]
    Foreign {
        /// The part of the subject.
        field: &'static str,
        /// What it held.
        value: String,
    },
    /// A root's name is written in a way that can't be repeated.
    #[error(
        "use the root certificate's subject: no attribute may be in it twice (as in DC=a,DC=b), and each must be UTF-8 or printable letters; make a root with such a subject"
    )]
    Name,
    /// A time outside of what a certificate can hold.
    #[error("write the time {nanos} ns into a certificate")]
    Time {
        /// Since the Unix epoch.
        nanos: i128,
    },
}
