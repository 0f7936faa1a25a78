//! A network of test hosts: one bridge in a namespace of its own, a namespace a host, no way out.

use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use crate::run::must;

static LANS: AtomicU32 = AtomicU32::new(0);

/// The bridge and its namespaces.
#[derive(Debug)]
pub struct Lan {
    tag: String,
    hosts: usize,
    /// Its hosts have no address of IPv4.
    ipv6_alone: bool,
}

impl Lan {
    /// Makes a bridge with `hosts` namespaces, numbered from 1; host n has the addresses 10.99.0.n/24 and fd99::n/64 on
    /// eth0.
    ///
    /// # Panics
    /// When not run as root, or without iproute2.
    #[must_use]
    pub fn new(hosts: usize) -> Self {
        Self::with_hosts(hosts, false)
    }

    /// The same with hosts that have IPv6 alone.
    ///
    /// # Panics
    /// As [`Lan::new`].
    #[must_use]
    pub fn of_ipv6(hosts: usize) -> Self {
        Self::with_hosts(hosts, true)
    }

    fn with_hosts(hosts: usize, ipv6_alone: bool) -> Self {
        sweep();
        let tag = format!("shoalt{}x{}", std::process::id(), LANS.fetch_add(1, Ordering::Relaxed));
        let lan = Self { tag, hosts, ipv6_alone };
        let switch = lan.switch();
        must("ip", &["netns", "add", &switch]);
        must("ip", &["-n", &switch, "link", "add", "br0", "type", "bridge"]);
        must("ip", &["-n", &switch, "link", "set", "br0", "up"]);
        // A switch has no rules of routed packets. Where the kernel can't have bridges obey such, there is nothing to set.
        let none = ["iptables", "ip6tables", "arptables"].map(|kind| format!("net.bridge.bridge-nf-call-{kind}=0"));
        must("ip", &[&["netns", "exec", &switch, "sysctl", "-eqw"][..], &none.each_ref().map(String::as_str)].concat());
        for number in 1..=hosts {
            lan.add_host(number);
        }
        lan
    }

    fn add_host(&self, number: usize) {
        let (switch, name, port) = (self.switch(), self.name(number), format!("port{number}"));
        must("ip", &["netns", "add", &name]);
        must("ip", &["-n", &switch, "link", "add", &port, "type", "veth", "peer", "name", "eth0", "netns", &name]);
        must("ip", &["-n", &switch, "link", "set", &port, "master", "br0", "up"]);
        must("ip", &["-n", &name, "link", "set", "lo", "up"]);
        if !self.ipv6_alone {
            must("ip", &["-n", &name, "addr", "add", &format!("10.99.0.{number}/24"), "dev", "eth0"]);
        }
        // Nobody else has it, so it is good at once.
        let ipv6 = format!("{}/64", self.ipv6_address(number));
        must("ip", &["-n", &name, "addr", "add", &ipv6, "dev", "eth0", "nodad"]);
        must("ip", &["-n", &name, "link", "set", "eth0", "up"]);
    }

    /// How many hosts it has.
    #[must_use]
    pub fn hosts(&self) -> usize {
        self.hosts
    }

    /// Where the namespace of the switch is.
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

    /// The address of host `number`, as it stands before a port.
    #[must_use]
    pub fn address(&self, number: usize) -> String {
        if self.ipv6_alone { format!("[{}]", self.ipv6_address(number)) } else { format!("10.99.0.{number}") }
    }

    /// Its IPv6 address.
    #[must_use]
    pub fn ipv6_address(&self, number: usize) -> String {
        format!("fd99::{number:x}")
    }

    /// Where the namespace of host `number` is.
    #[must_use]
    pub fn namespace(&self, number: usize) -> PathBuf {
        PathBuf::from(format!("/run/netns/{}", self.name(number)))
    }

    /// A program that will run in the namespace of host `number`.
    #[must_use]
    pub fn command(&self, number: usize, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.namespace(number).display())).arg("--").arg(program);
        command
    }

    /// Pulls the cable of host `number`.
    pub fn cut(&self, number: usize) {
        must("ip", &["-n", &self.switch(), "link", "set", &format!("port{number}"), "nomaster", "down"]);
    }

    /// Has all links take packets of so many bytes, which their hosts know.
    #[must_use]
    pub fn of_mtu(self, bytes: u32) -> Self {
        for number in 1..=self.hosts {
            must("ip", &["-n", &self.name(number), "link", "set", "eth0", "mtu", &bytes.to_string()]);
            self.narrow(number, bytes);
        }
        self
    }

    /// Lets packets of so many bytes through from and to host `number` and no longer ones; the hosts do not know.
    pub fn narrow(&self, number: usize, bytes: u32) {
        for host in 1..=self.hosts {
            // What is cut later than here is taken for short by a switch like this one.
            must("ip", &["-n", &self.name(host), "link", "set", "eth0", "gso_max_segs", "1"]);
        }
        must("ip", &["-n", &self.switch(), "link", "set", &format!("port{number}"), "mtu", &bytes.to_string()]);
    }

    /// Has every host send at most so many Gbit/s, as a network card does, until it is [set free](Lan::free_links).
    pub fn limit_links(&self, gigabits: u32) {
        for number in 1..=self.hosts {
            let rate = format!("{gigabits}gbit");
            // The kernel sends up to 64 KiB as one; a card's queue holds some milliseconds.
            let limits = ["rate", &rate, "burst", "256k", "limit", "2mb"];
            must(
                "tc",
                &[&["-n", &self.name(number), "qdisc", "add", "dev", "eth0", "root", "tbf"], &limits[..]].concat(),
            );
        }
    }

    /// Lets hosts send as fast as memory is.
    pub fn free_links(&self) {
        for number in 1..=self.hosts {
            must("tc", &["-n", &self.name(number), "qdisc", "del", "dev", "eth0", "root"]);
        }
    }

    /// Gives host `number` its IPv6 address as a boot does: for some seconds it is nobody's, while the kernel looks whether
    /// another host has it.
    pub fn doubt_address(&self, number: usize) {
        let (name, address) = (self.name(number), format!("{}/64", self.ipv6_address(number)));
        must("ip", &["netns", "exec", &name, "sysctl", "-qw", "net.ipv6.conf.eth0.dad_transmits=4"]);
        must("ip", &["-n", &name, "addr", "del", &address, "dev", "eth0"]);
        must("ip", &["-n", &name, "addr", "add", &address, "dev", "eth0"]);
    }

    /// Gives host `number` another address of IPv4 in place of its own, without a word to anybody.
    pub fn renumber(&self, number: usize, address: &str) {
        let name = self.name(number);
        must("ip", &["-n", &name, "-4", "addr", "flush", "dev", "eth0"]);
        must("ip", &["-n", &name, "addr", "add", &format!("{address}/24"), "dev", "eth0"]);
    }

    /// Loses one in `one_in` packets that hosts send each other to or from a TCP port, at random; zero: none.
    ///
    /// # Panics
    /// When nft is missing.
    pub fn lose(&self, port: u16, one_in: u32) {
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
        must("nsenter", &[&namespace, "--", "nft", rules]);
    }

    /// Puts it back.
    pub fn heal(&self, number: usize) {
        must("ip", &["-n", &self.switch(), "link", "set", &format!("port{number}"), "master", "br0", "up"]);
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

/// Takes down namespaces of runs that were killed.
fn sweep() {
    let Ok(entries) = std::fs::read_dir("/run/netns") else { return };
    for entry in entries.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let Some(rest) = name.strip_prefix("shoalt") else { continue };
        let pid = rest.split('x').next().unwrap_or_default();
        if !std::path::Path::new(&format!("/proc/{pid}")).exists() {
            remove(&name);
        }
    }
}

fn remove(name: &str) {
    let removed = Command::new("ip").args(["netns", "del", name]).output();
    if !removed.as_ref().is_ok_and(|removed| removed.status.success()) {
        eprintln!("the namespace {name} stays: {removed:?}");
    }
}
