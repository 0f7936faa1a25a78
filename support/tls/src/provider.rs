//! Selects the cryptography of all TLS connections.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::{ClientConfig, ConfigBuilder, ServerConfig, WantsVerifier};

/// Returns rustls's provider for ring, which Shoal also uses outside TLS.
#[must_use]
#[expect(
    deprecated,
    reason = "ring lacks post-quantum key exchange, but is the only provider that deny.toml allows"
)]
pub fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Begins the configuration of a client for TLS 1.2 and 1.3.
#[must_use]
#[expect(clippy::expect_used, reason = "the provider supports both versions")]
pub fn client_builder() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    ClientConfig::builder_with_provider(Arc::new(provider()))
        .with_safe_default_protocol_versions()
        .expect("the TLS provider lacks the default protocol versions")
}

/// Begins the configuration of a server for TLS 1.2 and 1.3.
#[must_use]
#[expect(clippy::expect_used, reason = "the provider supports both versions")]
pub fn server_builder() -> ConfigBuilder<ServerConfig, WantsVerifier> {
    ServerConfig::builder_with_provider(Arc::new(provider()))
        .with_safe_default_protocol_versions()
        .expect("the TLS provider lacks the default protocol versions")
}
