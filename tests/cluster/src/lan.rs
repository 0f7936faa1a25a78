//! An isolated test network: one namespace per host, connected by a bridge (the switch) in its own namespace.

use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use crate::run::run_ok;

static LANS: AtomicU32 = AtomicU32::new(0);

/// The bridge and its namespaces.
#[derive(Debug)]
pub struct Lan {
    tag: String,
    hosts: usize,
    /// Whether the hosts have no IPv4 addresses.
    ipv6_only: bool,
}

impl Lan {
    /// Creates a bridge with `hosts` namespaces, numbered from 1. Host n has 10.99.0.n/24 and fd99::n/64 on eth0.
    ///
    /// # Panics
    /// Panics if not run as root or if iproute2 is missing.
    #[must_use]
    pub fn new(hosts: usize) -> Self {
        Self::with_hosts(hosts, false)
    }

    /// Like [`Lan::new`], with IPv6-only hosts.
    #[must_use]
    pub fn new_ipv6_only(hosts: usize) -> Self {
        Self::with_hosts(hosts, true)
    }

    fn with_hosts(hosts: usize, ipv6_only: bool) -> Self {
        remove_stale_namespaces();
        let tag = format!("shoalt{}x{}", std::process::id(), LANS.fetch_add(1, Ordering::Relaxed));
        let lan = Self { tag, hosts, ipv6_only };
        let switch = lan.switch();
        run_ok("ip", &["netns", "add", &switch]);
        run_ok("ip", &["-n", &switch, "link", "add", "br0", "type", "bridge"]);
        run_ok("ip", &["-n", &switch, "link", "set", "br0", "up"]);
        // A real switch does not apply IP firewall rules. These sysctls do not exist without br_netfilter, hence `-e`.
        let sysctls = ["iptables", "ip6tables", "arptables"].map(|kind| format!("net.bridge.bridge-nf-call-{kind}=0"));
        run_ok(
            "ip",
            &[
                &["netns", "exec", &switch, "sysctl", "-eqw"][..],
                &sysctls.each_ref().map(String::as_str),
            ]
            .concat(),
        );
        for number in 1..=hosts {
            lan.add_host(number);
        }
        lan
    }

    fn add_host(&self, number: usize) {
        let (switch, name, port) = (self.switch(), self.name(number), format!("port{number}"));
        run_ok("ip", &["netns", "add", &name]);
        run_ok(
            "ip",
            &[
                "-n", &switch, "link", "add", &port, "type", "veth", "peer", "name", "eth0", "netns", &name,
            ],
        );
        run_ok("ip", &["-n", &switch, "link", "set", &port, "master", "br0", "up"]);
        run_ok("ip", &["-n", &name, "link", "set", "lo", "up"]);
        if !self.ipv6_only {
            run_ok(
                "ip",
                &[
                    "-n",
                    &name,
                    "addr",
                    "add",
                    &format!("10.99.0.{number}/24"),
                    "dev",
                    "eth0",
                ],
            );
        }
        // The address is unique, so skip duplicate address detection to make it usable immediately.
        let ipv6 = format!("{}/64", self.ipv6_address(number));
        run_ok("ip", &["-n", &name, "addr", "add", &ipv6, "dev", "eth0", "nodad"]);
        run_ok("ip", &["-n", &name, "link", "set", "eth0", "up"]);
    }

    /// Returns the number of hosts.
    #[must_use]
    pub fn hosts(&self) -> usize {
        self.hosts
    }

    /// Returns the path of the switch's network namespace.
    #[must_use]
    pub fn switch_namespace(&self) -> PathBuf {
        PathBuf::from(format!("/run/netns/{}", self.switch()))
    }

    fn switch(&self) -> String {
        format!("{}-switch", self.tag)
    }

    fn name(&self, number: usize) -> String {
        format!("{}-{number}", self.tag)
    }

    /// Returns the address of host `number`, in brackets if it is IPv6, so that a port can be appended.
    #[must_use]
    pub fn address(&self, number: usize) -> String {
        if self.ipv6_only {
            format!("[{}]", self.ipv6_address(number))
        } else {
            format!("10.99.0.{number}")
        }
    }

    /// Returns the IPv6 address of host `number`.
    #[must_use]
    pub fn ipv6_address(&self, number: usize) -> String {
        format!("fd99::{number:x}")
    }

    /// Returns the path of the network namespace of host `number`.
    #[must_use]
    pub fn namespace(&self, number: usize) -> PathBuf {
        PathBuf::from(format!("/run/netns/{}", self.name(number)))
    }

    /// Returns a command that runs in the namespace of host `number`.
    #[must_use]
    pub fn command(&self, number: usize, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net={}", self.namespace(number).display()))
            .arg("--")
            .arg(program);
        // This machine's proxy cannot be reached from the LAN.
        for variable in ["HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY", "NO_PROXY"] {
            command.env_remove(variable).env_remove(variable.to_lowercase());
        }
        command
    }

    /// Disconnects host `number` from the switch.
    pub fn partition(&self, number: usize) {
        run_ok(
            "ip",
            &[
                "-n",
                &self.switch(),
                "link",
                "set",
                &format!("port{number}"),
                "nomaster",
                "down",
            ],
        );
    }

    /// Sets the MTU of all links, on both the hosts and the switch.
    #[must_use]
    pub fn with_mtu(self, bytes: u32) -> Self {
        for number in 1..=self.hosts {
            run_ok(
                "ip",
                &[
                    "-n",
                    &self.name(number),
                    "link",
                    "set",
                    "eth0",
                    "mtu",
                    &bytes.to_string(),
                ],
            );
            self.limit_path_mtu(number, bytes);
        }
        self
    }

    /// Limits the MTU of the switch port of host `number`. The hosts' own MTU is unchanged, so larger packets are
    /// silently dropped.
    pub fn limit_path_mtu(&self, number: usize, bytes: u32) {
        for host in 1..=self.hosts {
            // Disable GSO, because a Linux bridge forwards unsegmented GSO packets regardless of the MTU.
            run_ok(
                "ip",
                &["-n", &self.name(host), "link", "set", "eth0", "gso_max_segs", "1"],
            );
        }
        run_ok(
            "ip",
            &[
                "-n",
                &self.switch(),
                "link",
                "set",
                &format!("port{number}"),
                "mtu",
                &bytes.to_string(),
            ],
        );
    }

    /// Limits every host's egress rate to `gigabits` Gbit/s, like a physical NIC, until [`Lan::remove_link_limits`] is
    /// called.
    pub fn limit_links(&self, gigabits: u32) {
        for number in 1..=self.hosts {
            let rate = format!("{gigabits}gbit");
            // The burst must fit GSO packets of up to 64 KiB. A NIC's queue holds a few milliseconds of traffic.
            let limits = ["rate", &rate, "burst", "256k", "limit", "2mb"];
            run_ok(
                "tc",
                &[
                    &["-n", &self.name(number), "qdisc", "add", "dev", "eth0", "root", "tbf"],
                    &limits[..],
                ]
                .concat(),
            );
        }
    }

    /// Removes the rate limits set by [`Lan::limit_links`].
    pub fn remove_link_limits(&self) {
        for number in 1..=self.hosts {
            run_ok("tc", &["-n", &self.name(number), "qdisc", "del", "dev", "eth0", "root"]);
        }
    }

    /// Re-adds the IPv6 address of host `number` as at boot: it stays tentative for a few seconds during duplicate
    /// address detection.
    pub fn make_address_tentative(&self, number: usize) {
        let (name, address) = (self.name(number), format!("{}/64", self.ipv6_address(number)));
        run_ok(
            "ip",
            &[
                "netns",
                "exec",
                &name,
                "sysctl",
                "-qw",
                "net.ipv6.conf.eth0.dad_transmits=4",
            ],
        );
        run_ok("ip", &["-n", &name, "addr", "del", &address, "dev", "eth0"]);
        run_ok("ip", &["-n", &name, "addr", "add", &address, "dev", "eth0"]);
    }

    /// Replaces the IPv4 address of host `number` without notifying its daemon or its peers.
    pub fn renumber(&self, number: usize, address: &str) {
        let name = self.name(number);
        run_ok("ip", &["-n", &name, "-4", "addr", "flush", "dev", "eth0"]);
        run_ok(
            "ip",
            &["-n", &name, "addr", "add", &format!("{address}/24"), "dev", "eth0"],
        );
    }

    /// Randomly drops one in `one_in` packets to or from a TCP port between hosts. Zero disables the loss.
    ///
    /// # Panics
    /// Panics if nft is missing.
    pub fn set_packet_loss(&self, port: u16, one_in: u32) {
        let mut rules = "add table bridge loss; delete table bridge loss; ".to_owned();
        if one_in > 0 {
            rules.push_str("add table bridge loss; ");
            rules.push_str("add chain bridge loss forward { type filter hook forward priority 0; }; ");
            for side in ["dport", "sport"] {
                let drop = format!("ether type ip tcp {side} {port} numgen random mod {one_in} < 1 drop; ");
                rules.push_str(&format!("add rule bridge loss forward {drop}"));
            }
        }
        self.switch_rules(&rules);
    }

    /// Runs `nft` on the switch.
    pub fn switch_rules(&self, rules: &str) {
        let namespace = format!("--net={}", self.switch_namespace().display());
        run_ok("nsenter", &[&namespace, "--", "nft", rules]);
    }

    /// Reconnects host `number` after [`Lan::partition`].
    pub fn heal(&self, number: usize) {
        run_ok(
            "ip",
            &[
                "-n",
                &self.switch(),
                "link",
                "set",
                &format!("port{number}"),
                "master",
                "br0",
                "up",
            ],
        );
    }
}

impl Drop for Lan {
    fn drop(&mut self) {
        for number in 1..=self.hosts {
            remove(&self.name(number));
        }
        remove(&self.switch());
    }
}

/// Removes the namespaces left behind by killed runs.
fn remove_stale_namespaces() {
    let Ok(entries) = std::fs::read_dir("/run/netns") else {
        return;
    };
    for entry in entries.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let Some(rest) = name.strip_prefix("shoalt") else {
            continue;
        };
        let pid = rest.split('x').next().unwrap_or_default();
        if pid.parse::<u32>().is_ok() && !std::path::Path::new(&format!("/proc/{pid}")).exists() {
            remove(&name);
        }
    }
}

fn remove(name: &str) {
    let removed = Command::new("ip").args(["netns", "del", name]).output();
    if !removed.as_ref().is_ok_and(|removed| removed.status.success()) {
        eprintln!("failed to remove namespace {name}: {removed:?}");
    }
}
