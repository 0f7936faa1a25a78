//! Parses the driver options of a network attachment: the interface name in the container and per-interface sysctls.
//!
//! Option names and formats match Docker's. Managers and workers share this parser, and it rejects unknown options by
//! name.

use serde::{Deserialize, Serialize};

use super::Labels;

/// Parsed endpoint driver options.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EndpointOptions {
    /// The interface name. `None` selects eth0, eth1, ...
    pub name: Option<String>,
    /// Sysctls for this interface.
    pub sysctls: Vec<InterfaceSysctl>,
}

/// A per-interface sysctl.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InterfaceSysctl {
    /// The path between /proc/sys/net and the interface name, such as `ipv4/conf`.
    #[serde(rename = "folder")]
    directory: String,
    /// The path component after the interface name.
    key: String,
    pub value: String,
}

/// An endpoint driver option is unknown or has an invalid value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid driver option {key}={value}: {remedy}")]
pub struct EndpointOptionError {
    key: String,
    value: String,
    remedy: &'static str,
}

const IFNAME_OPTION: &str = "com.docker.network.endpoint.ifname";
const SYSCTLS_OPTION: &str = "com.docker.network.endpoint.sysctls";

impl EndpointOptions {
    /// Parses the driver options.
    ///
    /// # Errors
    /// Fails if one of Docker's options is unknown or its value is invalid. The error names the option.
    pub fn parse(options: &Labels) -> Result<Self, EndpointOptionError> {
        let mut parsed = Self::default();
        for (key, value) in options {
            let invalid = |remedy| EndpointOptionError {
                key: key.clone(),
                value: value.clone(),
                remedy,
            };
            match key.as_str() {
                IFNAME_OPTION if is_valid_interface_name(value) => parsed.name = Some(value.clone()),
                IFNAME_OPTION => {
                    return Err(invalid(
                        "use 1 to 15 characters without slashes, colons or spaces, other than lo",
                    ));
                }
                SYSCTLS_OPTION => {
                    let settings = value.split(',').map(InterfaceSysctl::parse).collect::<Option<_>>();
                    parsed.sysctls = settings.ok_or_else(|| {
                        invalid("use a comma-separated list of net.ipv4.conf.IFNAME.KEY=VALUE; ipv4 may also be ipv6 or mpls, and conf may be neigh")
                    })?;
                }
                _ if Self::is_foreign(key) => {}
                _ => {
                    return Err(invalid(
                        "only com.docker.network.endpoint.ifname and .sysctls are supported",
                    ));
                }
            }
        }
        Ok(parsed)
    }

    /// Returns whether an option is meant for some other network driver. As in Docker, it is stored and has no effect.
    #[must_use]
    pub fn is_foreign(key: &str) -> bool {
        !key.starts_with("com.docker.network.")
    }
}

impl InterfaceSysctl {
    /// Parses `net.ipv4.conf.IFNAME.KEY=VALUE`. The `IFNAME` placeholder is case-insensitive, because clients differ.
    fn parse(text: &str) -> Option<Self> {
        let (path, value) = text.trim().split_once('=')?;
        let ["net", family, kind, placeholder, key] = path.split('.').collect::<Vec<_>>()[..] else {
            return None;
        };
        let is_known_directory = matches!(family, "ipv4" | "ipv6" | "mpls") && matches!(kind, "conf" | "neigh");
        let is_valid_key = !key.is_empty()
            && key
                .bytes()
                .all(|byte| byte.is_ascii_lowercase() || b"_0123456789".contains(&byte));
        let is_valid =
            is_known_directory && placeholder.eq_ignore_ascii_case("IFNAME") && is_valid_key && !value.is_empty();
        if !is_valid {
            return None;
        }
        Some(Self {
            directory: format!("{family}/{kind}"),
            key: key.to_owned(),
            value: value.to_owned(),
        })
    }

    /// Returns the sysctl's path for `interface`, relative to /proc/sys/net.
    #[must_use]
    pub fn path(&self, interface: &str) -> String {
        format!("{}/{interface}/{}", self.directory, self.key)
    }
}

/// Returns whether the kernel accepts `name` as a new interface name.
fn is_valid_interface_name(name: &str) -> bool {
    let is_allowed = |char: char| !char.is_whitespace() && !matches!(char, '/' | ':');
    (1..=15).contains(&name.len())
        && name.chars().all(is_allowed)
        && !matches!(name, "lo" | "." | ".." | "all" | "default")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(key: &str, value: &str) -> Result<EndpointOptions, String> {
        EndpointOptions::parse(&[(key.to_owned(), value.to_owned())].into()).map_err(|error| error.to_string())
    }

    #[test]
    fn parses_interface_name_and_sysctls() {
        assert_eq!(parse(IFNAME_OPTION, "lan0").unwrap().name.as_deref(), Some("lan0"));
        assert_eq!(parse("com.example.odd", "1"), Ok(EndpointOptions::default()));
        let two = parse(
            SYSCTLS_OPTION,
            "net.ipv4.conf.IFNAME.log_martians=1,net.ipv6.neigh.ifname.gc_stale_time=9",
        )
        .unwrap();
        let rendered: Vec<String> = two
            .sysctls
            .iter()
            .map(|one| format!("{}={}", one.path("eth0"), one.value))
            .collect();
        assert_eq!(
            rendered,
            ["ipv4/conf/eth0/log_martians=1", "ipv6/neigh/eth0/gc_stale_time=9"]
        );
    }

    #[test]
    fn invalid_options_are_rejected_by_name() {
        for (key, value) in [
            (IFNAME_OPTION, "lo"),
            (IFNAME_OPTION, "a/b"),
            (IFNAME_OPTION, "sixteen-letters-"),
            (SYSCTLS_OPTION, "net.ipv4.ip_forward=1"),
            (SYSCTLS_OPTION, "net.ipv4.conf.all.forwarding=1"),
            (SYSCTLS_OPTION, "net.ipv4.conf.IFNAME.../../x=1"),
            (SYSCTLS_OPTION, "kernel.conf.x.IFNAME.y=1"),
            (SYSCTLS_OPTION, ""),
            ("com.docker.network.endpoint.odd", "1"),
        ] {
            let message = parse(key, value).unwrap_err();
            assert!(message.contains(&format!("{key}={value}")), "{message}");
        }
    }
}
