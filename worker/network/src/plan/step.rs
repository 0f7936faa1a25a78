//! Defines the steps that make up a plan, and how they are printed. Each step is one change to the kernel's network
//! configuration. *Link* is the kernel's word for an interface, and `inside` is an interface's name in the container.

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;

use shoal_proto::model::Cidr;

use crate::firewall::Transaction;
use crate::{LinkSharing, MacAddress};

/// An ordered list of steps.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct NetworkPlan {
    pub(crate) steps: Vec<(StepScope, Step)>,
}

/// The namespace in which a step runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StepScope {
    /// The daemon's namespace.
    Host,
    /// The namespace that the plan created or entered.
    Container,
}

/// One change to the kernel's network configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    /// Sets a sysctl under `/proc/sys/net`.
    Setting {
        path: String,
        value: &'static str,
    },
    /// Enables IPv6 forwarding while continuing to accept router advertisements, which the kernel would otherwise stop
    /// doing.
    EnableIpv6Forwarding,
    Bridge {
        name: String,
        mac: MacAddress,
        mtu: u32,
    },
    /// Puts an existing bridge in the link group that new bridges are created in.
    BridgeGroup {
        name: String,
    },
    Vxlan {
        name: String,
        vni: u32,
        local: Option<IpAddr>,
        port: u16,
        mtu: u32,
        /// If set, the only device that may carry the packets. They then have no UDP checksum.
        lower: Option<String>,
    },
    /// Sets the MAC address and MTU of the WireGuard device, which the tunnel engine has created, and brings it up. ARP
    /// is disabled because the link has no other stations.
    TunnelUp {
        name: String,
        mac: MacAddress,
        mtu: u32,
    },
    /// Attaches an interface to a bridge.
    Join {
        name: String,
        bridge: String,
        port: Port,
    },
    /// Creates a veth pair with one end on a host bridge and the other in the container.
    Veth {
        name: String,
        bridge: String,
        port: Port,
        inside: String,
        index: u32,
        mac: MacAddress,
        mtu: u32,
    },
    /// Creates a macvlan or ipvlan interface in the container.
    Subinterface {
        parent: String,
        sharing: LinkSharing,
        inside: String,
        index: u32,
        /// `None` uses the parent's MAC address.
        mac: Option<MacAddress>,
        mtu: u32,
    },
    /// Deletes a macvlan or ipvlan interface if its namespace still exists. This frees its address immediately rather
    /// than when the kernel destroys the namespace.
    SubinterfaceRemoved {
        namespace: PathBuf,
        inside: String,
    },
    /// Creates a VLAN interface.
    Vlan {
        name: String,
        parent: String,
        number: u16,
    },
    /// Adds a local route for ::1 on this interface, so that replies translated back to ::1 are delivered to the host.
    LoopbackRoute {
        link: String,
    },
    /// Sets a sysctl under the container's `/proc/sys/net`.
    SettingInside {
        path: String,
        value: String,
    },
    LinkUp {
        name: String,
    },
    /// Lets the kernel generate the IPv6 link-local address whenever the interface comes up without it.
    LinkLocalGenerated {
        name: String,
    },
    Mtu {
        name: String,
        mtu: u32,
    },
    Mac {
        name: String,
        mac: MacAddress,
    },
    LinkRemoved {
        name: String,
    },
    /// Waits until a bridge port is forwarding, which the kernel does asynchronously.
    AwaitPort {
        name: String,
    },
    /// Disables a bridge port and queues its interface for batch deletion. Deleting takes the kernel tens of
    /// milliseconds, whether for one interface or many.
    PortRetired {
        name: String,
    },
    Address {
        link: String,
        address: Cidr,
    },
    Route(Route),
    RouteRemoved(Route),
    /// Packets from `source` use the routes of `table`.
    SourceRule {
        source: IpAddr,
        table: u8,
    },
    SourceRuleRemoved {
        source: IpAddr,
        table: u8,
    },
    /// Adds a bridge FDB entry that sends frames for `mac` through this port.
    Forward {
        link: String,
        mac: MacAddress,
    },
    ForwardRemoved {
        link: String,
        mac: MacAddress,
    },
    /// Adds a VXLAN FDB entry that sends frames for `mac` to `host`.
    Tunnel {
        link: String,
        mac: MacAddress,
        host: IpAddr,
    },
    TunnelRemoved {
        link: String,
        mac: MacAddress,
        host: IpAddr,
    },
    Neighbour {
        link: String,
        address: IpAddr,
        mac: MacAddress,
    },
    NeighbourRemoved {
        link: String,
        address: IpAddr,
    },
    /// Creates a namespace. Later container steps run in it.
    Namespace,
    /// Mounts that namespace at `path`, once all earlier steps are applied.
    NamespaceMounted {
        path: PathBuf,
    },
    /// Enters the namespace mounted at `path`. Later container steps run in it.
    EnterNamespace {
        path: PathBuf,
    },
    NamespaceRemoved {
        path: PathBuf,
    },
    Firewall(Transaction),
    /// Attaches the eBPF program that readdresses replies to a container's interface.
    ReplyProgram {
        link: String,
    },
}

/// The mode of a bridge port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Port {
    /// A normal port with MAC learning.
    Learning,
    /// A learning port on the default or gateway bridge. Its IPv6 multicast listener (MLD) reports are dropped, because
    /// nothing there listens to them.
    DefaultBridge,
    /// A learning port that cannot exchange frames with other isolated ports, only with the host.
    Isolated,
    /// A learning port that exchanges no frames with any other port, except those that the host has DNATed.
    GatewayOnly,
    /// A port with static FDB entries only: no learning and no unicast flooding.
    Static,
    /// The port of a VXLAN interface: like `Static`, but with hairpin mode off.
    Tunnel,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Route {
    pub(crate) destination: Cidr,
    pub(crate) link: String,
    pub(crate) gateway: Option<IpAddr>,
    /// The preferred source address for the host's own packets.
    pub(crate) source: Option<IpAddr>,
    pub(crate) metric: Option<u32>,
    pub(crate) table: u8,
}

impl Route {
    /// The ID of the kernel's main routing table.
    pub(crate) const MAIN: u8 = 254;

    /// Returns an on-link route.
    pub(crate) fn on_link(destination: Cidr, link: &str) -> Self {
        Self {
            destination,
            link: link.to_owned(),
            gateway: None,
            source: None,
            metric: None,
            table: Self::MAIN,
        }
    }

    /// Returns a default route through `gateway`.
    pub(crate) fn default_via(gateway: IpAddr, link: &str, table: u8) -> Self {
        let address = match gateway {
            IpAddr::V4(_) => IpAddr::from([0; 4]),
            IpAddr::V6(_) => IpAddr::from([0; 16]),
        };
        let destination = Cidr { address, prefix: 0 };
        Self {
            gateway: Some(gateway),
            table,
            ..Self::on_link(destination, link)
        }
    }
}

impl NetworkPlan {
    /// Returns a plan whose steps all run on the host.
    pub(crate) fn on_host(steps: impl IntoIterator<Item = Step>) -> Self {
        Self {
            steps: steps.into_iter().map(|step| (StepScope::Host, step)).collect(),
        }
    }

    pub(crate) fn host(&mut self, step: Step) {
        self.steps.push((StepScope::Host, step));
    }

    pub(crate) fn container(&mut self, step: Step) {
        self.steps.push((StepScope::Container, step));
    }
}

impl fmt::Display for NetworkPlan {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (scope, step) in &self.steps {
            let prefix = match scope {
                StepScope::Host => "",
                StepScope::Container => "inside: ",
            };
            for line in step.to_string().lines() {
                writeln!(out, "{prefix}{line}")?;
            }
        }
        Ok(())
    }
}

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Setting { path, value } => write!(out, "set {path} = {value}"),
            Self::EnableIpv6Forwarding => write!(out, "enable IPv6 forwarding"),
            Self::Bridge { name, mac, mtu } => write!(out, "add bridge {name} mac {mac} mtu {mtu}"),
            Self::BridgeGroup { name } => write!(out, "set group of bridge {name}"),
            Self::Vxlan {
                name,
                vni,
                local,
                port,
                mtu,
                lower,
            } => {
                write!(out, "add vxlan {name} vni {vni} port {port} mtu {mtu}")?;
                if let Some(local) = local {
                    write!(out, " local {local}")?;
                }
                if let Some(lower) = lower {
                    write!(out, " dev {lower}")?;
                }
                Ok(())
            }
            Self::TunnelUp { name, mac, mtu } => write!(out, "bring up tunnel {name} mac {mac} mtu {mtu}"),
            Self::Join { name, bridge, port } => write!(out, "attach {name} to {bridge} {port}"),
            Self::Veth {
                name,
                bridge,
                port,
                inside,
                index,
                mac,
                mtu,
            } => {
                write!(
                    out,
                    "add veth {name} on {bridge} {port} to inside {inside} ({index}) mac {mac} mtu {mtu}"
                )
            }
            Self::Subinterface {
                parent,
                sharing,
                inside,
                index,
                mac,
                mtu,
            } => {
                write!(out, "add {sharing} on {parent} to inside {inside} ({index}) mtu {mtu}")?;
                if let Some(mac) = mac {
                    write!(out, " mac {mac}")?;
                }
                Ok(())
            }
            Self::SubinterfaceRemoved { namespace, inside } => {
                write!(out, "delete link {inside} in {}", namespace.display())
            }
            Self::Vlan { name, parent, number } => write!(out, "add vlan {name} on {parent} id {number}"),
            Self::LoopbackRoute { link } => write!(out, "add route local ::1/128 dev {link}"),
            Self::SettingInside { path, value } => write!(out, "set {path} = {value}"),
            Self::LinkUp { name } => write!(out, "bring up link {name}"),
            Self::LinkLocalGenerated { name } => write!(out, "set link {name} addrgenmode eui64"),
            Self::Mtu { name, mtu } => write!(out, "set mtu of {name} to {mtu}"),
            Self::Mac { name, mac } => write!(out, "set mac of {name} to {mac}"),
            Self::LinkRemoved { name } => write!(out, "delete link {name}"),
            Self::AwaitPort { name } => write!(out, "await port {name}"),
            Self::PortRetired { name } => write!(out, "retire port {name}"),
            Self::Address { link, address } => write!(out, "add address {address} dev {link}"),
            Self::Route(route) => write!(out, "add route {route}"),
            Self::RouteRemoved(route) => write!(out, "delete route {route}"),
            Self::SourceRule { source, table } => write!(out, "add rule from {source} table {table}"),
            Self::SourceRuleRemoved { source, table } => write!(out, "delete rule from {source} table {table}"),
            Self::Forward { link, mac } => write!(out, "add fdb {mac} dev {link}"),
            Self::ForwardRemoved { link, mac } => write!(out, "delete fdb {mac} dev {link}"),
            Self::Tunnel { link, mac, host } => write!(out, "add fdb {mac} dev {link} dst {host}"),
            Self::TunnelRemoved { link, mac, host } => write!(out, "delete fdb {mac} dev {link} dst {host}"),
            Self::Neighbour { link, address, mac } => write!(out, "add neighbour {address} mac {mac} dev {link}"),
            Self::NeighbourRemoved { link, address } => write!(out, "delete neighbour {address} dev {link}"),
            Self::Namespace => write!(out, "add namespace"),
            Self::NamespaceMounted { path } => write!(out, "mount namespace {}", path.display()),
            Self::EnterNamespace { path } => write!(out, "enter namespace {}", path.display()),
            Self::NamespaceRemoved { path } => write!(out, "delete namespace {}", path.display()),
            Self::ReplyProgram { link } => write!(out, "attach the reply program to {link}"),
            Self::Firewall(transaction) => write!(out, "{transaction}"),
        }
    }
}

impl fmt::Display for Port {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Learning => "learning",
            Self::DefaultBridge => "learning without MLD",
            Self::Isolated => "isolated",
            Self::GatewayOnly => "gateway-only",
            Self::Static => "static",
            Self::Tunnel => "tunnel",
        })
    }
}

impl fmt::Display for Route {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} dev {}", self.destination, self.link)?;
        if let Some(gateway) = self.gateway {
            write!(out, " via {gateway}")?;
        }
        if let Some(source) = self.source {
            write!(out, " src {source}")?;
        }
        if let Some(metric) = self.metric {
            write!(out, " metric {metric}")?;
        }
        if self.table != Self::MAIN {
            write!(out, " table {}", self.table)?;
        }
        Ok(())
    }
}
