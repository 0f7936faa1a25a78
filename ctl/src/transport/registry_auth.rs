//! Registry credentials, from `config.json` in Docker's configuration directory.
//!
//! This module finds an image's registry and encodes its credentials for the `X-Registry-Auth` header. External
//! credential helpers are not supported.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use shoal_api::types::AuthConfig;
use shoal_syntax::reference::Parts;

use super::client::Client;
use crate::error::Error;

/// Returns the header value for an image. The credentials are empty if there are none for its registry.
pub(crate) fn for_image(client: &Client, image: &str) -> Result<String, Error> {
    let registry = registry_of(image);
    let entry = client.endpoint().config.settings::<Config>()?.auths.remove(registry);
    Ok(encoded(entry.unwrap_or_default(), registry))
}

/// Returns the registry in an image reference, or Docker Hub if there is none.
fn registry_of(image: &str) -> &str {
    Parts::split(image).registry.unwrap_or(DOCKER_HUB)
}

fn encoded(entry: AuthConfig, registry: &str) -> String {
    let pair = STANDARD.decode(&entry.auth).ok().and_then(|bytes| String::from_utf8(bytes).ok());
    let (username, password) = match pair.as_deref().and_then(|pair| pair.split_once(':')) {
        Some((username, password)) => (username.to_owned(), password.trim_end_matches('\0').to_owned()),
        None => (entry.username, entry.password),
    };
    let mut header = AuthConfig { username, password, auth: String::new(), ..entry };
    if header != AuthConfig::default() {
        header.server_address = registry.to_owned();
    }
    header.to_header()
}

#[derive(Default, Deserialize)]
struct Config {
    #[serde(default)]
    auths: BTreeMap<String, AuthConfig>,
}

/// The header that carries credentials.
pub(crate) const HEADER: &str = "x-registry-auth";

/// Docker Hub's key in `config.json`.
const DOCKER_HUB: &str = "https://index.docker.io/v1/";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_registry_is_the_first_part_when_it_looks_like_a_host() {
        assert_eq!(registry_of("alpine:latest"), DOCKER_HUB);
        assert_eq!(registry_of("library/alpine"), DOCKER_HUB);
        assert_eq!(registry_of("10.0.0.6:5000/web:1"), "10.0.0.6:5000");
        assert_eq!(registry_of("Host/web"), "Host");
        assert_eq!(registry_of("localhost/web"), "localhost");
    }

    #[test]
    fn credentials_are_decoded_and_forwarded() {
        let entry = AuthConfig { auth: STANDARD.encode("me:se:cret"), ..AuthConfig::default() };
        let sent = AuthConfig::from_header(&encoded(entry, "r:5000"));
        assert_eq!((sent.username.as_str(), sent.password.as_str()), ("me", "se:cret"));
        assert_eq!(sent.server_address, "r:5000");
        assert_eq!(encoded(AuthConfig::default(), "r:5000"), "e30=");
    }
}
