//! Authenticates users, by certificates from the swarm's CA for users or by OIDC tokens. The core decides what an
//! authenticated user may do.

mod certificate;
mod issuers;
mod token;

pub use certificate::{Holder, create_ca, issue, server_config};
pub use issuers::Issuers;
pub use token::TokenError;
