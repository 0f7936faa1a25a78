//! Parses and prints the SSH destinations that users name on the command line, and that nodes keep in a label.

use std::fmt;
use std::net::Ipv6Addr;
use std::str::FromStr;

use shoal_api::types::Node;
use shoal_console::error::HostError;
use shoal_syntax::label::SSH;

use crate::host::{DEFAULT_SOCKET, DaemonAddress, SshHost};

/// `[USER@]HOST` or `ssh://[USER@]HOST[:PORT]`, which cannot become an option of `ssh` or shell syntax.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Destination {
    /// Never has a socket path.
    pub host: SshHost,
}

impl Destination {
    /// Returns the destinations to try for a node's host, the likeliest first. `caller` is the SSH login with which the
    /// user has reached the swarm, if any.
    ///
    /// The node's label `shoal.ssh` may have another person's user name or SSH alias. So besides the label as it is,
    /// the result has the label's host and the node's IP address, both with the caller's user name.
    #[must_use]
    pub fn candidates(node: &Node, caller: Option<&SshHost>) -> Vec<Self> {
        let caller_user = caller.and_then(|host| host.user.as_ref());
        let from_label: Option<Self> = node.spec.labels.get(SSH).and_then(|label| label.parse().ok());
        let mut from_address: Option<Self> = node.status.addr.parse().ok();
        if let Some(destination) = &mut from_address {
            destination.host.port = match &from_label {
                Some(label) => label.host.port,
                None => caller.and_then(|host| host.port),
            };
        }
        let mut candidates: Vec<Self> = from_label.iter().cloned().chain(from_address).collect();
        for destination in &mut candidates {
            destination.host.user = caller_user.cloned();
        }
        if let Some(label) = from_label
            && !candidates.contains(&label)
        {
            if caller_user.is_some() {
                candidates.push(label);
            } else {
                // The caller has named no user, so the label's user is the best guess.
                candidates.insert(0, label);
            }
        }
        candidates.dedup();
        candidates
    }

    /// Returns the address of the host's daemon. It names the socket, so that `docker` does not reach a dockerd there.
    #[must_use]
    pub fn daemon(&self) -> DaemonAddress {
        DaemonAddress::Ssh(SshHost {
            socket: Some(DEFAULT_SOCKET.to_owned()),
            ..self.host.clone()
        })
    }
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
    fn a_colleague_tries_their_own_user_and_the_node_s_address() {
        let mut node = Node::default();
        node.status.addr = "192.0.2.1".to_owned();
        node.spec.labels.insert(SSH.to_owned(), "alice@web1".to_owned());
        let candidates = |caller: &str| -> Vec<String> {
            let caller: Destination = caller.parse().unwrap();
            Destination::candidates(&node, Some(&caller.host))
                .iter()
                .map(Destination::to_string)
                .collect()
        };
        assert_eq!(candidates("bob@host2"), ["bob@web1", "bob@192.0.2.1", "alice@web1"]);
        assert_eq!(candidates("alice@web2"), ["alice@web1", "alice@192.0.2.1"]);
        assert_eq!(candidates("host2"), ["alice@web1", "web1", "192.0.2.1"]);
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
