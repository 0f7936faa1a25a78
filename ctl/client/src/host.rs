//! Parses the address of a daemon: `unix://`, `tcp://` or `ssh://`.

use std::fmt;
use std::net::Ipv6Addr;
use std::path::PathBuf;

use percent_encoding::percent_decode_str;
use shoal_console::error::HostError;

/// The address of a daemon's API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DaemonAddress {
    Unix(PathBuf),
    /// Host name or address, and port.
    Tcp(String, u16),
    Ssh(SshHost),
}

/// `ssh://[user@]name[:port][/socket]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SshHost {
    pub user: Option<String>,
    pub name: String,
    pub port: Option<u16>,
    pub socket: Option<String>,
}

impl DaemonAddress {
    /// Parses an address. As in `docker` and `dockerd`, the default TCP port is the same with and without TLS.
    pub fn parse(text: &str) -> Result<Self, HostError> {
        let (scheme, rest) = match text.split_once("://") {
            Some(pair) => pair,
            None if text.starts_with('/') => ("unix", text),
            None => ("tcp", text),
        };
        match scheme {
            "unix" if rest.is_empty() => Ok(Self::Unix(DEFAULT_SOCKET.into())),
            "unix" if rest.starts_with('/') => Ok(Self::Unix(PathBuf::from(rest))),
            "unix" => Err(HostError::RelativePath),
            "tcp" | "http" => {
                let (address, port) = split_port(rest.trim_end_matches('/'))?;
                Ok(Self::Tcp(address.to_owned(), port.unwrap_or(TCP_PORT)))
            }
            "ssh" => SshHost::parse(rest).map(Self::Ssh),
            other => Err(HostError::Scheme(other.to_owned())),
        }
    }

    /// Returns the `Host` header for requests. A socket has no host name, so any value works.
    pub fn header(&self) -> String {
        match self {
            Self::Unix(_) | Self::Ssh(_) => "shoal".into(),
            Self::Tcp(address, port) => authority(address, Some(*port)),
        }
    }
}

impl SshHost {
    /// Parses the part of an address after `ssh://`.
    pub fn parse(text: &str) -> Result<Self, HostError> {
        let (login, path) = text.split_at(text.find('/').unwrap_or(text.len()));
        let (user, address) = match login.rsplit_once('@') {
            Some((user, address)) => (Some(user), address),
            None => (None, login),
        };
        if user.is_some_and(|user| user.contains(':')) {
            return Err(HostError::SshPassword);
        }
        if text.contains(['?', '#']) {
            return Err(HostError::SshPart("query or fragment"));
        }
        let (name, port) = split_port(address)?;
        let is_printable = |path: &String| !path.contains(char::is_control);
        let socket = percent_decode(path)
            .filter(is_printable)
            .ok_or(HostError::SshPart("socket path"))?;
        let is_default_socket = socket.is_empty() || socket == "/";
        Ok(Self {
            user: user.map(|user| ssh_word(user, "user name")).transpose()?,
            name: ssh_word(name, "host name")?,
            port,
            socket: if is_default_socket { None } else { Some(socket) },
        })
    }
}

/// Decodes a user or host name. `ssh` can substitute these into a `ProxyCommand`, so shell syntax is rejected.
fn ssh_word(text: &str, part: &'static str) -> Result<String, HostError> {
    let is_safe = |character: char| character.is_alphanumeric() || "-_.+:@%".contains(character);
    let is_word = |word: &String| !word.is_empty() && !word.starts_with('-') && word.chars().all(is_safe);
    percent_decode(text).filter(is_word).ok_or(HostError::SshPart(part))
}

/// Returns `None` if a `%` is not followed by two hexadecimal digits, or if the result is not UTF-8.
fn percent_decode(text: &str) -> Option<String> {
    // The decoder itself would pass a malformed escape through.
    for after_percent in text.split('%').skip(1) {
        let digits = after_percent.get(..2)?;
        if !digits.chars().all(|digit| digit.is_ascii_hexdigit()) {
            return None;
        }
    }
    let decoded = percent_decode_str(text).decode_utf8().ok()?;
    Some(decoded.into_owned())
}

/// Escapes only the characters that [`SshHost::parse`] would not read back.
fn percent_encode(text: &str) -> String {
    text.replace('%', "%25").replace('?', "%3F").replace('#', "%23")
}

/// Splits `address[:port]`, and removes the brackets of an IPv6 address.
fn split_port(text: &str) -> Result<(&str, Option<u16>), HostError> {
    let (address, port) = match text.rsplit_once(':') {
        // Splitting `fe80::1` would give the host `fe80:` and port 1.
        Some((address, _)) if address.ends_with(':') && text.parse::<Ipv6Addr>().is_ok() => {
            return Err(HostError::NoBrackets);
        }
        // A colon inside a bracketed IPv6 address is not a port separator.
        Some((address, digits)) if !digits.ends_with(']') => {
            let port: u16 = digits.parse().map_err(|_| HostError::Port(digits.to_owned()))?;
            (address, Some(port))
        }
        _ => (text, None),
    };
    let address = address.trim_start_matches('[').trim_end_matches(']');
    if address.is_empty() {
        Err(HostError::NoAddress)
    } else {
        Ok((address, port))
    }
}

impl fmt::Display for DaemonAddress {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unix(path) => write!(out, "unix://{}", path.display()),
            Self::Tcp(address, port) => write!(out, "tcp://{}", authority(address, Some(*port))),
            Self::Ssh(SshHost {
                user,
                name,
                port,
                socket,
            }) => {
                let user = user
                    .as_ref()
                    .map(|user| format!("{}@", percent_encode(user)))
                    .unwrap_or_default();
                write!(
                    out,
                    "ssh://{user}{}{}",
                    authority(&percent_encode(name), *port),
                    percent_encode(socket.as_deref().unwrap_or_default())
                )
            }
        }
    }
}

/// Formats `address[:port]`, with brackets around an IPv6 address.
fn authority(address: &str, port: Option<u16>) -> String {
    let port = port.map(|port| format!(":{port}")).unwrap_or_default();
    if address.contains(':') {
        format!("[{address}]{port}")
    } else {
        format!("{address}{port}")
    }
}

/// Where `shoald` listens by default.
pub const DEFAULT_SOCKET: &str = "/var/run/shoal.sock";
/// Docker's port for its API without TLS.
const TCP_PORT: u16 = 2375;

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<DaemonAddress, HostError> {
        DaemonAddress::parse(text)
    }

    #[test]
    fn parses_addresses_and_reports_errors() {
        assert_eq!(
            parse("tcp://[fe80::1]:77").unwrap(),
            DaemonAddress::Tcp("fe80::1".into(), 77)
        );
        assert_eq!(parse("tcp://[fe80::1]").unwrap().to_string(), "tcp://[fe80::1]:2375");
        assert_eq!(parse("10.0.0.1:99").unwrap(), DaemonAddress::Tcp("10.0.0.1".into(), 99));
        assert_eq!(parse("/tmp/x.sock").unwrap(), DaemonAddress::Unix("/tmp/x.sock".into()));
        assert!(matches!(parse("ftp://there"), Err(HostError::Scheme(scheme)) if scheme == "ftp"));
        assert!(matches!(parse("tcp://a:b"), Err(HostError::Port(_))));
        assert!(matches!(parse("unix://x"), Err(HostError::RelativePath)));
        assert!(matches!(parse("tcp://fe80::1"), Err(HostError::NoBrackets)));
        assert_eq!(parse("tcp://::1:77").unwrap(), DaemonAddress::Tcp("::1".into(), 77));
        assert!(matches!(parse("tcp://:1"), Err(HostError::NoAddress)));
    }

    #[test]
    fn ssh_addresses_are_decoded_and_validated() {
        assert_eq!(
            parse("ssh://a%40b@[::1]:22/x%20y.sock").unwrap().to_string(),
            "ssh://a@b@[::1]:22/x y.sock"
        );
        assert_eq!(parse("ssh://host/").unwrap().to_string(), "ssh://host");
        let escaped = "ssh://a%25b@[fe80::1%25eth0]/c%25d%3F%23";
        assert_eq!(parse(escaped).unwrap().to_string(), escaped);
        for invalid in [
            "", "-v", "%2Dv", "-v@h", "@h", "a b", "$x", "a;b@h", "me:pw@h", "h?x", "h:x", "h/%0a", "h/%",
        ] {
            assert!(parse(&format!("ssh://{invalid}")).is_err(), "{invalid}");
        }
    }
}
