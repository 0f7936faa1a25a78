//! Settings for the API listeners: addresses, TLS, and the group of the Unix socket.
//!
//! The flags mean what they mean for dockerd. TLS applies to TCP listeners only.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use nix::unistd::Group;
use shoal_api::{ListenAddress, TlsFiles};

use super::error::SettingsError;
use super::value::Values;

pub(crate) const DEFAULT_SOCKET: &str = "/var/run/shoal.sock";
const DEFAULT_GROUP: &str = "docker";
const DEFAULT_TLS_PORT: u16 = 2376;
const FILE_FLAGS: [&str; 3] = ["tlscacert", "tlscert", "tlskey"];

/// Where and how the API is served.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiSettings {
    pub hosts: Vec<ListenAddress>,
    /// `None` serves plain HTTP.
    pub tls: Option<TlsFiles>,
    /// The group ID of the Unix sockets. `None` leaves them to root.
    pub socket_group: Option<u32>,
    /// Whether `--group` is set, in which case it also applies to sockets from systemd.
    pub has_explicit_group: bool,
}

impl ApiSettings {
    pub(super) fn parse(values: &Values) -> Result<Self, SettingsError> {
        let tls = tls_files(values)?;
        let parse_host = |host: &String| {
            let remedy = "expected unix:///path/to.sock, tcp://ADDRESS:PORT or fd://";
            host.parse().map_err(|_| SettingsError::invalid("host", host, remedy))
        };
        let mut hosts = values
            .all("host")
            .iter()
            .map(parse_host)
            .collect::<Result<Vec<_>, _>>()?;
        if hosts.is_empty() {
            hosts.push(ListenAddress::Unix(DEFAULT_SOCKET.into()));
            if tls.is_some() {
                let local = SocketAddr::from((Ipv4Addr::LOCALHOST, DEFAULT_TLS_PORT));
                hosts.push(ListenAddress::Tcp(local));
            }
        }
        // `fd://` counts as TCP, because a socket from systemd may be a TCP socket.
        let serves_tcp = hosts.iter().any(|host| !matches!(host, ListenAddress::Unix(_)));
        let is_plain_by_default = tls.is_none() && !values.is_set("tls");
        if serves_tcp && is_plain_by_default {
            reject_unused_tls_files(values)?;
        }
        Ok(Self {
            hosts,
            tls,
            socket_group: socket_group(values)?,
            has_explicit_group: values.is_set("group"),
        })
    }

    /// Returns one warning for each listener that other hosts can use without authentication.
    #[must_use]
    pub fn exposure_warnings(&self) -> Vec<String> {
        let (scheme, missing) = match &self.tls {
            Some(TlsFiles { client_ca: Some(_), .. }) => return Vec::new(),
            Some(_) => ("https", "TLS client verification"),
            None => ("http", "encryption or authentication"),
        };
        let warning = |host: &ListenAddress| match host {
            ListenAddress::Tcp(address) if !address.ip().is_loopback() => Some(format!(
                "API is accessible on {scheme}://{address} without {missing}: anyone who can connect has root access to \
                 this host; use --tlsverify"
            )),
            _ => None,
        };
        self.hosts.iter().filter_map(warning).collect()
    }
}

/// Fails if a flag names a TLS file. Someone who names one expects TLS, and must not get plain HTTP without asking.
fn reject_unused_tls_files(values: &Values) -> Result<(), SettingsError> {
    for flag in FILE_FLAGS {
        if let Some(path) = values.text(flag) {
            let remedy = "TLS is off, so the file would not be used; add --tlsverify, or --tls=false for plain HTTP";
            return Err(SettingsError::invalid(flag, path, remedy));
        }
    }
    Ok(())
}

/// Returns the TLS files, or `None` if TLS is off. As in dockerd, `--tls` alone also verifies clients; only an explicit
/// `--tlsverify=false` turns that off.
fn tls_files(values: &Values) -> Result<Option<TlsFiles>, SettingsError> {
    let tls = values.flag("tls")?;
    let verify = values.flag_or("tlsverify", tls)?;
    // `--tlsverify=false` with a certificate turns TLS on, without the verification of clients.
    let encrypt_only = values.is_set("tlsverify") && values.text("tlscert").is_some();
    if !(tls || verify || encrypt_only) {
        return Ok(None);
    }
    let file = |flag, name| {
        values
            .text(flag)
            .map_or_else(|| certificate_directory().join(name), PathBuf::from)
    };
    Ok(Some(TlsFiles {
        certificate: file("tlscert", "cert.pem"),
        key: file("tlskey", "key.pem"),
        client_ca: verify.then(|| file("tlscacert", "ca.pem")),
    }))
}

/// Returns the directory in which dockerd looks for TLS files that no flag specifies.
fn certificate_directory() -> PathBuf {
    let variable = |name| {
        std::env::var_os(name)
            .filter(|value| !value.is_empty())
            .map(PathBuf::from)
    };
    let home = || variable("HOME").unwrap_or_else(|| "/root".into()).join(".docker");
    variable("DOCKER_CERT_PATH")
        .or_else(|| variable("DOCKER_CONFIG"))
        .unwrap_or_else(home)
}

/// Resolves `--group` to a group ID. Only the default group may be missing.
fn socket_group(values: &Values) -> Result<Option<u32>, SettingsError> {
    let name = values.last("group").unwrap_or(DEFAULT_GROUP);
    if let Ok(Some(group)) = Group::from_name(name) {
        return Ok(Some(group.gid.as_raw()));
    }
    if let Ok(id) = name.parse() {
        return Ok(Some(id));
    }
    if name.is_empty() || name == DEFAULT_GROUP {
        return Ok(None);
    }
    Err(SettingsError::invalid(
        "group",
        name,
        "no such group; create it, or give a group ID",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(arguments: &str) -> Result<ApiSettings, SettingsError> {
        ApiSettings::parse(&Values::from_arguments(arguments))
    }

    #[test]
    fn clients_are_verified_unless_that_is_turned_off_explicitly() {
        // The TLS mode: `None` is plain HTTP, otherwise whether clients are verified.
        let cases = [
            ("", None),
            ("--tls=false --tlscert c", None),
            ("--tlsverify=false", None),
            ("--tls", Some(true)),
            ("--tlsverify", Some(true)),
            ("--tlsverify --tls=false", Some(true)),
            ("--tls --tlsverify=false", Some(false)),
            ("--tlsverify=false --tlscert c", Some(false)),
        ];
        for (flags, mode) in cases {
            let settings = parse(&format!("-H tcp://192.0.2.1:2376 {flags}")).unwrap();
            assert_eq!(
                settings.tls.as_ref().map(|files| files.client_ca.is_some()),
                mode,
                "{flags}"
            );
            assert_eq!(
                settings.exposure_warnings().len(),
                usize::from(mode != Some(true)),
                "{flags}"
            );
        }
    }

    #[test]
    fn local_listeners_cause_no_warning() {
        let settings = parse("-H tcp://127.0.0.1 -H tcp://[::1]:1 -H unix:///run/a.sock").unwrap();
        assert_eq!(settings.hosts.len(), 3);
        assert!(settings.exposure_warnings().is_empty());
    }

    #[test]
    fn certificates_without_tls_are_refused() {
        for host in ["tcp://192.0.2.1", "fd://"] {
            let error = parse(&format!("-H {host} --tlscacert ca.pem")).unwrap_err().to_string();
            assert!(
                error.contains("--tlscacert") && error.contains("add --tlsverify"),
                "{error}"
            );
        }
    }

    #[test]
    fn tls_adds_a_loopback_listener_when_no_host_is_named() {
        let hosts: Vec<String> = parse("--tlsverify")
            .unwrap()
            .hosts
            .iter()
            .map(ToString::to_string)
            .collect();
        assert_eq!(hosts, ["unix:///var/run/shoal.sock", "tcp://127.0.0.1:2376"]);
    }

    #[test]
    fn the_socket_group_is_a_name_or_an_id() {
        assert_eq!(parse("--group root").unwrap().socket_group, Some(0));
        assert_eq!(parse("-G 4242").unwrap().socket_group, Some(4242));
        assert_eq!(parse("--group=").unwrap().socket_group, None);
        assert!(
            parse("--group no-such-group")
                .unwrap_err()
                .to_string()
                .contains("'no-such-group' for --group")
        );
    }
}
