//! Configuration of the image store and registry client: data root, registry settings and credentials.
//!
//! The registry options are parsed and validated once, here; the rest of the crate sees only [`RegistryPolicy`]. No
//! I/O.

use std::{fmt, net::IpAddr, path::PathBuf};

use base64::{
    Engine as _,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use hyper::Uri;
use ipnet::IpNet;
use serde::Deserialize;

use super::{error::ImageError, platform::Platform, proxy::Proxies};

/// The directories that hold a subdirectory of certificates for each registry.
pub const DEFAULT_CERTIFICATE_DIRECTORIES: [&str; 2] = ["/etc/shoal/certs.d", "/etc/docker/certs.d"];
/// Disk usage, in percent, at which unused images are collected. The kubelet has the same default.
pub const DEFAULT_COLLECTION_THRESHOLD: u8 = 85;

/// Options for opening the store.
#[derive(Debug, Clone, Default)]
pub struct StoreConfig {
    /// The daemon's data root. The store uses its `image` subdirectory and creates root filesystems in `container`.
    pub root: PathBuf,
    pub registries: RegistrySettings,
}

/// How to reach registries.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RegistrySettings {
    /// Registries that may use an invalid certificate or plain HTTP: `host`, `host:port` or a CIDR. As in Docker,
    /// loopback addresses are always included.
    pub insecure_registries: Vec<String>,
    /// Mirrors of docker.io, such as `https://mirror.example`. They are tried first, in order.
    pub mirrors: Vec<String>,
    pub proxies: Proxies,
    /// Directories with a `HOST[:PORT]` subdirectory of certificates for each registry. They are read at each pull.
    pub certificate_directories: Vec<PathBuf>,
    /// The attempts for each download. `None` keeps trying for about a minute.
    pub download_attempts: Option<u32>,
}

impl RegistrySettings {
    /// Checks the settings without any I/O.
    ///
    /// # Errors
    /// Fails if an insecure registry, a mirror or a proxy is malformed.
    pub fn validate(&self) -> Result<(), ImageError> {
        RegistryPolicy::parse(self).map(drop)
    }
}

/// Who requested an image.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum PullOrigin {
    /// The image stays until a user removes it.
    #[default]
    User,
    /// The image may be collected when it is unused, unless a user also pulls, loads or tags it.
    Task,
}

/// Options for one pull.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct PullOptions {
    /// Credentials for the registry.
    pub auth: Option<RegistryAuth>,
    /// `None` means the host's platform.
    pub platform: Option<Platform>,
    pub origin: PullOrigin,
    /// Stores the image without a name, and neither uses nor changes the image that the reference names locally. A
    /// build sets this when it pulls a base image for another platform.
    pub is_unnamed: bool,
}

/// Credentials for a registry, as in Docker's `X-Registry-Auth`.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct RegistryAuth {
    pub username: String,
    pub password: String,
    /// A refresh token issued by the registry's token service.
    pub identity_token: String,
    /// A bearer token that is sent unchanged.
    pub registry_token: String,
}

/// The JSON within `X-Registry-Auth`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct AuthDocument {
    username: String,
    password: String,
    /// Base64 of `username:password`, as stored in Docker's configuration file.
    auth: String,
    #[serde(rename = "identitytoken")]
    identity_token: String,
    #[serde(rename = "registrytoken")]
    registry_token: String,
}

impl RegistryAuth {
    /// Creates credentials from a username and password.
    #[must_use]
    pub fn basic(username: impl Into<String>, password: impl Into<String>) -> Self {
        Self {
            username: username.into(),
            password: password.into(),
            ..Self::default()
        }
    }

    /// Decodes an `X-Registry-Auth` value (base64-encoded JSON), which service specs also carry. As in Docker, an empty
    /// or malformed value means no credentials.
    #[must_use]
    pub fn decode(header: &str) -> Option<Self> {
        // Clients differ in alphabet and padding.
        let url_safe = header.trim().replace('+', "-").replace('/', "_");
        let json = BASE64.decode(url_safe).ok()?;
        let document: AuthDocument = serde_json::from_slice(&json).ok()?;
        let AuthDocument {
            mut username,
            mut password,
            auth: packed,
            identity_token,
            registry_token,
        } = document;
        if username.is_empty() && !packed.is_empty() {
            let decoded = base64::engine::general_purpose::STANDARD.decode(&packed).ok()?;
            let pair = String::from_utf8(decoded).ok()?;
            let (name, secret) = pair.split_once(':')?;
            username = name.to_owned();
            password = secret.to_owned();
        }
        let auth = Self {
            username,
            password,
            identity_token,
            registry_token,
        };
        (!auth.is_empty()).then_some(auth)
    }

    /// Returns whether all fields are empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        [
            &self.username,
            &self.password,
            &self.identity_token,
            &self.registry_token,
        ]
        .iter()
        .all(|part| part.is_empty())
    }
}

const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::URL_SAFE,
    GeneralPurposeConfig::new()
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true),
);

impl fmt::Debug for RegistryAuth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RegistryAuth")
            .field("username", &self.username)
            .finish_non_exhaustive()
    }
}

/// Validated [`RegistrySettings`].
#[derive(Debug, Clone, Default)]
pub(super) struct RegistryPolicy {
    insecure_hosts: Vec<String>,
    insecure_networks: Vec<IpNet>,
    pub(super) mirrors: Vec<Mirror>,
    pub(super) proxies: Proxies,
    pub(super) certificate_directories: Vec<PathBuf>,
    pub(super) download_attempts: Option<u32>,
}

/// A mirror of docker.io.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Mirror {
    pub(super) https: bool,
    /// `host` or `host:port`.
    pub(super) authority: String,
    /// Path before `/v2/`, without a trailing slash.
    pub(super) prefix: String,
}

impl RegistryPolicy {
    pub(super) fn parse(settings: &RegistrySettings) -> Result<Self, ImageError> {
        settings.proxies.validate()?;
        let mut policy = Self {
            proxies: settings.proxies.clone(),
            download_attempts: settings.download_attempts,
            certificate_directories: settings.certificate_directories.clone(),
            ..Self::default()
        };
        for value in &settings.insecure_registries {
            let text = value
                .trim_start_matches("http://")
                .trim_start_matches("https://")
                .trim_end_matches('/');
            if let Some(network) = parse_subnet(text) {
                policy.insecure_networks.push(network);
            } else if is_authority(text) {
                policy.insecure_hosts.push(text.to_ascii_lowercase());
            } else {
                let remedy = "use host, host:port or a CIDR such as 10.0.0.0/8";
                return Err(ImageError::Configuration {
                    field: "insecure registry",
                    value: value.clone(),
                    remedy,
                });
            }
        }
        for value in &settings.mirrors {
            let remedy = "use a URL such as https://mirror.example, without user, query or fragment";
            let invalid = || ImageError::Configuration {
                field: "registry mirror",
                value: value.clone(),
                remedy,
            };
            policy.mirrors.push(Mirror::parse(value).ok_or_else(invalid)?);
        }
        Ok(policy)
    }

    /// Returns whether a registry may be used without a valid certificate. `addresses` are its resolved IP addresses.
    pub(super) fn is_insecure(&self, registry: &str, addresses: &[IpAddr]) -> bool {
        let host = host_of(registry);
        let literal = host.parse::<IpAddr>().ok();
        let is_listed = self
            .insecure_hosts
            .iter()
            .any(|known| known.eq_ignore_ascii_case(registry));
        let is_insecure_address = |address: &IpAddr| {
            address.is_loopback()
                || self
                    .insecure_networks
                    .iter()
                    .any(|network| network.contains(&address.to_canonical()))
        };
        is_listed || host == "localhost" || literal.iter().chain(addresses).any(is_insecure_address)
    }

    /// Returns whether [`Self::is_insecure`] needs the registry's resolved addresses.
    pub(super) fn needs_addresses(&self) -> bool {
        !self.insecure_networks.is_empty()
    }
}

impl Mirror {
    fn parse(value: &str) -> Option<Self> {
        let uri: Uri = value.parse().ok()?;
        let https = match uri.scheme_str()? {
            "https" => true,
            "http" => false,
            _ => return None,
        };
        let authority = uri.authority()?.as_str();
        if !is_authority(authority) || uri.query().is_some() || value.contains('#') {
            return None;
        }
        Some(Self {
            https,
            authority: authority.to_ascii_lowercase(),
            prefix: uri.path().trim_end_matches('/').into(),
        })
    }
}

/// Parses `ADDRESS/PREFIX`. The standard library parses the address, because it rejects ambiguous leading zeros.
fn parse_subnet(text: &str) -> Option<IpNet> {
    let (address, prefix) = text.split_once('/')?;
    IpNet::new(address.parse().ok()?, prefix.parse().ok()?).ok()
}

/// The host of `host:port` or `[address]:port`.
pub(super) fn host_of(authority: &str) -> &str {
    match authority.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((address, _)) => address,
        None => authority.split(':').next().unwrap_or_default(),
    }
}

fn is_authority(text: &str) -> bool {
    let parsed = text.parse::<hyper::http::uri::Authority>();
    parsed.is_ok_and(|authority| !authority.host().is_empty() && !text.contains('@') && !text.ends_with(':'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy(insecure: &[&str], mirrors: &[&str]) -> Result<RegistryPolicy, ImageError> {
        let own = |list: &[&str]| list.iter().map(|&text| text.to_owned()).collect::<Vec<_>>();
        RegistryPolicy::parse(&RegistrySettings {
            insecure_registries: own(insecure),
            mirrors: own(mirrors),
            ..RegistrySettings::default()
        })
    }

    #[test]
    fn loopback_and_configured_registries_are_insecure() {
        let policy = policy(
            &["reg.example:5000", "10.1.0.0/16", "fd00::/8", "http://other.example"],
            &[],
        )
        .unwrap();
        for registry in [
            "localhost",
            "localhost:5000",
            "127.0.0.1:5000",
            "127.9.9.9",
            "[::1]:5000",
            "reg.example:5000",
            "10.1.2.3:5",
            "[fd00::5]:1",
            "other.example",
        ] {
            assert!(policy.is_insecure(registry, &[]), "{registry}");
        }
        for registry in ["reg.example", "reg.example:5001", "10.2.0.1", "docker.io", "128.0.0.1"] {
            assert!(!policy.is_insecure(registry, &[]), "{registry}");
        }
        assert!(policy.is_insecure("named.example:5000", &["10.1.9.9".parse().unwrap()]));
    }

    #[test]
    fn malformed_options_are_rejected() {
        for bad in ["", "a b", "user@host", "10.0.0.0/33", "host:", "a/b"] {
            let error = policy(&[bad], &[]).unwrap_err().to_string();
            assert!(error.starts_with("invalid insecure registry"), "{bad}: {error}");
        }
        for bad in [
            "",
            "mirror.example",
            "ftp://m",
            "https://u@m",
            "https://m/?q",
            "https://m/#f",
        ] {
            assert!(policy(&[], &[bad]).is_err(), "{bad}");
        }
        let mirrors = policy(&[], &["https://M.example:1/proxy/"]).unwrap().mirrors;
        assert_eq!(
            mirrors,
            [Mirror {
                https: true,
                authority: "m.example:1".into(),
                prefix: "/proxy".into()
            }]
        );
    }

    #[test]
    fn credentials_are_read_from_the_header_and_never_printed() {
        let encode = |text: &str| base64::engine::general_purpose::URL_SAFE.encode(text);
        let auth = RegistryAuth::decode(&encode(r#"{"username":"u","password":"se>cret?"}"#)).unwrap();
        assert_eq!((auth.username.as_str(), auth.password.as_str()), ("u", "se>cret?"));
        assert!(!format!("{auth:?}").contains("cret"));
        let packed = RegistryAuth::decode(&encode(r#"{"auth":"dTpw"}"#)).unwrap();
        assert_eq!(packed, RegistryAuth::basic("u", "p"));
        for nothing in ["", "e30=", "!!", &encode("null"), &encode("{\"username\":1}")] {
            assert_eq!(RegistryAuth::decode(nothing), None, "{nothing}");
        }
    }
}
