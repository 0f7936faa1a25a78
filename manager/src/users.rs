//! How users prove who they are: certificates from the swarm's CA for users, and OIDC tokens.

mod certificate;
mod issuers;
mod token;

pub use certificate::{Holder, create_ca, issue, server_config};
pub use issuers::Issuers;
pub use token::TokenError;
