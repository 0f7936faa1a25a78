//! Names the swarm's ports, and writes the rules that open them in ufw or firewalld.
//!
//! A swarm has a node port for its control traffic, and a data path port for VXLAN. Its other ports lie around the data
//! path port, from three below it to one above.

use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use shoal_console::error::Error;

use crate::connection::Connection;
use crate::script;

/// The default node port.
pub(crate) const NODE_PORT: u16 = 2377;
/// The default data path port.
pub(crate) const DATA_PORT: u16 = 4789;
/// The subnet of the nodes' addresses inside the WireGuard tunnels. Encrypted VXLAN packets come from it.
const TUNNEL_SUBNET: &str = "fd53:9b1c:74e2::/48";
/// The source of a rule that admits everyone, as ufw writes it.
const ANYWHERE: &str = "any";
const ROUTE_PORTS: [u16; 2] = [80, 443];

const FIREWALLD_FUNCTIONS: &str = include_str!("../scripts/firewalld.sh");
pub(crate) const DETECT_FIREWALL: &str = include_str!("../scripts/detect-firewall.sh");

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Port {
    Tcp(u16),
    Udp(u16),
}

impl fmt::Display for Port {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(port) => write!(out, "TCP {port}"),
            Self::Udp(port) => write!(out, "UDP {port}"),
        }
    }
}

/// The two ports that a swarm is configured with, from which its others follow.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SwarmPorts {
    pub(crate) node: u16,
    pub(crate) data: u16,
}

impl Default for SwarmPorts {
    fn default() -> Self {
        Self {
            node: NODE_PORT,
            data: DATA_PORT,
        }
    }
}

impl SwarmPorts {
    fn wireguard(self) -> u16 {
        self.data + 1
    }

    fn vxlan_in_wireguard(self) -> u16 {
        self.data - 1
    }

    /// Nodes test their overlay paths for faulty offloading in network devices. Those probes use this port, inside the
    /// overlay.
    fn offload_probe(self) -> u16 {
        self.data - 2
    }

    /// VXLAN switches to this port if the network between the hosts drops packets for the data path port.
    fn fallback_vxlan(self) -> u16 {
        self.data - 3
    }

    /// Returns the ports on which the nodes of an encrypted swarm must reach each other. The ports of plain VXLAN are
    /// left out: such a swarm does not need them, and they have no authentication.
    fn when_encrypted(self) -> Vec<Port> {
        vec![Port::Tcp(self.node), Port::Udp(self.wireguard())]
    }

    /// Returns the ports on which the nodes of a swarm without encryption must reach each other.
    pub(crate) fn all(self) -> Vec<Port> {
        let mut ports = self.when_encrypted();
        ports.extend([Port::Udp(self.data), Port::Udp(self.fallback_vxlan())]);
        ports
    }
}

/// The settings of a swarm that decide what its hosts' firewalls must admit.
#[derive(Clone, Debug, Default)]
pub(crate) struct NetworkSettings {
    pub(crate) ports: SwarmPorts,
    pub(crate) is_encrypted: bool,
    /// The address pool for overlay networks. It contains the ingress network, from which the offload probes come.
    pub(crate) pool: String,
    /// Anyone may reach ports 80 and 443, on which the swarm's proxy serves HTTP routes by default.
    pub(crate) admits_visitors: bool,
}

/// Admits traffic from one address or subnet.
struct Rule {
    source: String,
    protocol: &'static str,
    ports: Vec<u16>,
    /// The swarm works even if ufw refuses the rule.
    is_optional: bool,
}

impl NetworkSettings {
    /// Returns the ports on which the nodes must reach each other.
    pub(crate) fn needed_ports(&self) -> Vec<Port> {
        if self.is_encrypted {
            self.ports.when_encrypted()
        } else {
            self.ports.all()
        }
    }

    /// Returns the rules for the nodes at `sources`, and for the traffic inside the tunnels.
    fn rules(&self, sources: &[IpAddr]) -> Vec<Rule> {
        let ports = self.ports;
        // Managers that have all changed their addresses find each other over UDP, on the node port.
        let mut udp_ports = vec![ports.node, ports.wireguard()];
        if !self.is_encrypted {
            udp_ports.extend([ports.data, ports.fallback_vxlan()]);
        }
        let mut rules = Vec::new();
        for source in sources {
            rules.push(Rule::new(source, "tcp", &[ports.node]));
            rules.push(Rule::new(source, "udp", &udp_ports));
        }
        rules.push(Rule::new(&self.pool, "tcp", &[ports.offload_probe()]));
        rules.push(Rule::new(&self.pool, "udp", &[ports.offload_probe()]));
        rules.push(Rule {
            // With IPV6=no, ufw refuses this rule, which only encrypted networks need.
            is_optional: !self.is_encrypted,
            ..Rule::new(TUNNEL_SUBNET, "udp", &[ports.vxlan_in_wireguard()])
        });
        if self.admits_visitors {
            rules.push(Rule::new(ANYWHERE, "tcp", &ROUTE_PORTS));
        }
        rules
    }
}

impl Rule {
    fn new(source: impl ToString, protocol: &'static str, ports: &[u16]) -> Self {
        Self {
            source: source.to_string(),
            protocol,
            ports: ports.to_vec(),
            is_optional: false,
        }
    }

    fn ufw_command(&self) -> String {
        let Self { source, protocol, .. } = self;
        let ports: Vec<String> = self.ports.iter().map(u16::to_string).collect();
        let list = ports.join(",");
        let optional = if self.is_optional { " || true" } else { "" };
        format!("ufw allow from {source} to any port {list} proto {protocol}{optional}")
    }

    /// Returns a call of one of the [`FIREWALLD_FUNCTIONS`].
    fn firewalld_command(&self) -> String {
        let Self { source, protocol, .. } = self;
        let family = if source.contains(':') { "ipv6" } else { "ipv4" };
        let mut flags = String::new();
        for port in &self.ports {
            if source == ANYWHERE {
                flags += &format!(" --add-port={port}/{protocol}");
                continue;
            }
            let rule =
                format!("rule family={family} source address={source} port port={port} protocol={protocol} accept");
            flags += &format!(" --add-rich-rule='{rule}'");
        }
        let function = if source == ANYWHERE {
            "admit_visitors"
        } else {
            "admit_nodes"
        };
        format!("{function}{flags}")
    }
}

/// A firewall for which rules can be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Firewall {
    Ufw,
    Firewalld,
}

impl Firewall {
    /// Parses the name that [`DETECT_FIREWALL`] prints.
    pub(crate) fn named(name: &str) -> Option<Self> {
        match name {
            "ufw" => Some(Self::Ufw),
            "firewalld" => Some(Self::Firewalld),
            _ => None,
        }
    }

    /// Returns the commands that admit the nodes at `sources`. Repeating them changes nothing.
    pub(crate) fn commands(self, network: &NetworkSettings, sources: &[IpAddr]) -> String {
        let mut lines = Vec::new();
        for rule in network.rules(sources) {
            match self {
                Self::Ufw => lines.push(rule.ufw_command()),
                Self::Firewalld => lines.push(rule.firewalld_command()),
            }
        }
        let commands = lines.join("\n");
        match self {
            Self::Ufw => commands,
            Self::Firewalld => script::render(FIREWALLD_FUNCTIONS, &[]) + &commands,
        }
    }
}

/// Admits `sources` in the host's firewall, if it has a known one.
pub(crate) async fn open(connection: &Connection, network: &NetworkSettings, sources: &[IpAddr]) -> Result<(), Error> {
    let detect = script::render(DETECT_FIREWALL, &[]);
    let found = connection.run("find the firewall", &detect).await?;
    if let Some(firewall) = found.trim().strip_prefix("firewall ").and_then(Firewall::named) {
        let commands = firewall.commands(network, sources);
        connection.run("open the firewall", &commands).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A host on which only eth0 has a zone of its own. It prints the changes to its firewall.
    const FAKE_HOST: &str = r#"
        ip() { echo "default via 192.0.2.1 dev $UPLINK proto dhcp"; }
        firewall_cmd() {
            case $1 in
            --get-default-zone) echo public ;;
            --get-active-zones) printf '%s\n  interfaces: x\n' drop internal external ;;
            --get-zone-of-interface=eth0) echo external ;;
            --get-zone-of-interface=*) return 2 ;;
            *) echo "$*" ;;
            esac
        }
    "#;

    #[test]
    fn firewalld_admits_nodes_in_all_zones_and_visitors_only_in_the_default_one_and_the_uplinks() {
        let network = NetworkSettings {
            admits_visitors: true,
            ..NetworkSettings::default()
        };
        let commands = Firewall::Firewalld.commands(&network, &[IpAddr::from([192, 0, 2, 7])]);
        // The name of a shell function cannot have a hyphen.
        let commands = commands.replace("firewall-cmd", "firewall_cmd");
        for (uplink, zones) in [("eth0", vec!["public", "external"]), ("eth1", vec!["public"])] {
            let script = format!("UPLINK={uplink}{FAKE_HOST}{commands}");
            let output = std::process::Command::new("sh")
                .args(["-ec", &script])
                .output()
                .unwrap();
            let changes = String::from_utf8(output.stdout).unwrap();
            assert!(changes.contains("--zone=internal --add-rich-rule=rule family=ipv4 source address=192.0.2.7"));
            let for_visitors: Vec<&str> = changes.lines().filter(|line| line.contains("--add-port")).collect();
            let mut expected = Vec::new();
            for zone in zones {
                let flags = format!("--zone={zone} --add-port=80/tcp --add-port=443/tcp");
                expected.extend([flags.clone(), format!("--permanent {flags}")]);
            }
            assert_eq!(for_visitors, expected);
        }
    }
}
