//! Names the swarm's ports, and writes the rules that open them in ufw or firewalld.

use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use shoal_console::error::Error;

use crate::ssh::Connection;

pub(crate) const NODE_PORT: u16 = 2377;
pub(crate) const DATA_PORT: u16 = 4789;
/// The source of VXLAN inside WireGuard.
const TUNNEL_SUBNET: &str = "fd53:9b1c:74e2::/48";

/// Prints `firewall NAME` if a known firewall is active.
pub(crate) const DETECT: &str = r#"
if LC_ALL=C ufw status 2>/dev/null | grep -q '^Status: active'; then echo firewall ufw
elif firewall-cmd --state >/dev/null 2>&1; then echo firewall firewalld
fi
"#;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Port {
    Tcp(u16),
    Udp(u16),
}

impl Port {
    /// Returns the ports on which nodes must reach each other. VXLAN has no authentication, so an encrypted swarm
    /// does without it.
    pub(crate) fn between_nodes(node_port: u16, data_port: u16, is_encrypted: bool) -> Vec<Self> {
        let mut ports = vec![Self::Tcp(node_port), Self::Udp(data_port + 1)];
        if !is_encrypted {
            ports.extend([Self::Udp(data_port), Self::Udp(data_port - 3)]);
        }
        ports
    }
}

impl fmt::Display for Port {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(port) => write!(out, "TCP {port}"),
            Self::Udp(port) => write!(out, "UDP {port}"),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Firewall {
    Ufw,
    Firewalld,
}

/// What the rules of all hosts have in common.
#[derive(Debug, Default)]
pub(crate) struct Openings {
    pub(crate) node_port: u16,
    pub(crate) data_port: u16,
    pub(crate) is_encrypted: bool,
    /// Contains the ingress network, from which the probes inside the tunnels come.
    pub(crate) pool: String,
}

impl Openings {
    pub(crate) fn ports(&self) -> Vec<Port> {
        Port::between_nodes(self.node_port, self.data_port, self.is_encrypted)
    }
}

impl Firewall {
    pub(crate) fn named(name: &str) -> Option<Self> {
        match name {
            "ufw" => Some(Self::Ufw),
            "firewalld" => Some(Self::Firewalld),
            _ => None,
        }
    }

    /// Returns the commands that admit the nodes at `sources`, one on each line. Repeating them changes nothing.
    pub(crate) fn rules(self, openings: &Openings, sources: &[IpAddr]) -> String {
        let data_port = openings.data_port;
        let mut udp = vec![openings.node_port, data_port + 1];
        if !openings.is_encrypted {
            udp.extend([data_port, data_port - 3]);
        }
        let mut allowed = Vec::new();
        for source in sources {
            allowed.push((source.to_string(), "tcp", vec![openings.node_port]));
            allowed.push((source.to_string(), "udp", udp.clone()));
        }
        allowed.extend(["tcp", "udp"].map(|protocol| (openings.pool.clone(), protocol, vec![data_port - 2])));
        allowed.push((TUNNEL_SUBNET.to_owned(), "udp", vec![data_port - 1]));
        let mut lines = Vec::new();
        for (source, protocol, ports) in allowed {
            let ports: Vec<String> = ports.iter().map(u16::to_string).collect();
            if self == Self::Ufw {
                // With IPV6=no, ufw refuses this rule, which only encrypted networks need.
                let optional = if source == TUNNEL_SUBNET && !openings.is_encrypted {
                    " || true"
                } else {
                    ""
                };
                let list = ports.join(",");
                lines.push(format!(
                    "ufw allow from {source} to any port {list} proto {protocol}{optional}"
                ));
                continue;
            }
            let family = if source.contains(':') { "ipv6" } else { "ipv4" };
            let start = format!(" --add-rich-rule='rule family={family} source address={source} port");
            let rules: String = ports
                .iter()
                .map(|port| format!("{start} port={port} protocol={protocol} accept'"))
                .collect();
            // A reload would drop the rules that others have added at runtime.
            lines.extend([
                format!("firewall-cmd{rules}"),
                format!("firewall-cmd --permanent{rules}"),
            ]);
        }
        lines.join("\n")
    }
}

/// Admits `sources` in the host's firewall, if it has a known one.
pub(crate) async fn open(connection: &Connection, openings: &Openings, sources: &[IpAddr]) -> Result<(), Error> {
    let found = connection.run("find the firewall", DETECT).await?;
    if let Some(firewall) = found.trim().strip_prefix("firewall ").and_then(Firewall::named) {
        connection
            .run("open the firewall", &firewall.rules(openings, sources))
            .await?;
    }
    Ok(())
}
