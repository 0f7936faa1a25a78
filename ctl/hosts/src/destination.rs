//! Parses and prints the SSH destinations that users name on the command line, and that nodes keep in a label.

use std::fmt;
use std::net::Ipv6Addr;
use std::str::FromStr;

use shoal_client::host::{DaemonAddress, SshHost};
use shoal_console::error::HostError;

/// `[USER@]HOST` or `ssh://[USER@]HOST[:PORT]`, which cannot become an option of `ssh` or shell syntax.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Destination {
    /// Never has a socket path.
    pub(crate) host: SshHost,
}

impl FromStr for Destination {
    type Err = HostError;

    fn from_str(text: &str) -> Result<Self, HostError> {
        let text = text.strip_prefix("ssh://").unwrap_or(text);
        let name_start = text.rfind('@').map_or(0, |at| at + 1);
        let (user_prefix, name) = text.split_at(name_start);
        // `ssh` takes an IPv6 address without brackets, but the URL's parser needs them.
        let host = if name.parse::<Ipv6Addr>().is_ok() {
            SshHost::parse(&format!("{user_prefix}[{name}]"))?
        } else {
            SshHost::parse(text)?
        };
        if host.socket.is_some() {
            return Err(HostError::SshPart("host name"));
        }
        Ok(Self { host })
    }
}

/// Prints the form that `ssh` takes, which is a URL only if there is a port.
impl fmt::Display for Destination {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.port.is_some() {
            return DaemonAddress::Ssh(self.host.clone()).fmt(out);
        }
        match &self.host.user {
            Some(user) => write!(out, "{user}@{}", self.host.name),
            None => out.write_str(&self.host.name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_destination_is_stored_as_ssh_takes_it() {
        for text in [
            "host1",
            "admin@host1",
            "admin@fd00::1",
            "ssh://admin@host1:2222",
            "ssh://[fd00::1]:22",
        ] {
            assert_eq!(text.parse::<Destination>().unwrap().to_string(), text);
        }
        assert_eq!(
            "admin@host1:2222".parse::<Destination>().unwrap().to_string(),
            "ssh://admin@host1:2222"
        );
    }

    #[test]
    fn options_and_shell_syntax_are_no_destinations() {
        for text in [
            "",
            "-v",
            "ssh://-v",
            "-l@host",
            "admin@-v",
            "a b",
            "a;b",
            "$(a)",
            "host/path",
            "a\nb",
        ] {
            assert!(text.parse::<Destination>().is_err(), "{text}");
        }
    }
}
