//! What is known of a host before it joins a swarm: the results of `scripts/survey.sh`, and those of a trial run of the
//! uploaded package. Does no I/O.

use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net};
use shoal_api::types::{DoctorCheck, LocalNodeState, SwarmInfo};

use crate::firewall::{Firewall, Port};
use crate::probe::ProbeTarget;
use crate::subnets;

/// The state of a host before the command changes it.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// The SSH destination, as the plan shows it.
    pub(crate) destination: String,
    /// The host name, which becomes the name of its node.
    pub(crate) name: String,
    /// The addresses that other hosts might reach. The first is the one at which the SSH login arrived, if that is
    /// usable.
    pub(crate) addresses: Vec<IpAddr>,
    /// Each interface's name with an address of it, including container bridges. Temporary addresses are left out.
    pub(crate) interfaces: Vec<(String, IpAddr)>,
    pub routes: Vec<Ipv4Net>,
    /// Seconds by which the host's clock differs from this machine's.
    pub(crate) clock_skew: u64,
    pub(crate) firewall: Option<Firewall>,
    /// The user who logs in, if that user is neither root nor in the group `docker`, and so cannot use the API's
    /// socket.
    pub(crate) user_without_access: Option<String>,
    /// The command installs restic on a new host that lacks it.
    pub(crate) needs_restic: bool,
    /// Empty if Shoal is not installed.
    pub(crate) installed_version: String,
    /// `None` unless the daemon runs.
    pub swarm: Option<SwarmInfo>,
    /// Shoal's data root has the state of a swarm, whether or not the daemon runs.
    pub(crate) has_swarm_data: bool,
    pub(crate) is_in_docker_swarm: bool,
    /// `None` for a host that is in a swarm, or that the new programs could not check.
    pub(crate) trial: Option<Trial>,
}

/// The results of running the uploaded programs on a host, before they are installed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Trial {
    /// The package's file name.
    pub(crate) package: String,
    pub(crate) version: String,
    /// The daemon runs, and the installed programs are the package's.
    pub(crate) is_current: bool,
    /// The results of `shoald doctor`.
    pub(crate) checks: Vec<DoctorCheck>,
    pub(crate) ports_in_use: Vec<Port>,
    /// The probes from this host that have failed.
    pub(crate) unreachable: Vec<ProbeTarget>,
}

impl Facts {
    /// Returns whether the host is in a swarm of Shoal's or of Docker's.
    pub(crate) fn is_in_a_swarm(&self) -> bool {
        let is_in_shoal_swarm = match &self.swarm {
            Some(swarm) => swarm.local_node_state != LocalNodeState::Inactive,
            None => self.has_swarm_data,
        };
        is_in_shoal_swarm || self.is_in_docker_swarm
    }

    /// Keeps only the addresses that match one of the `choices`: an address, a subnet, or the name of an interface.
    pub(crate) fn keep_addresses(&mut self, choices: &[String]) {
        if choices.is_empty() {
            return;
        }
        let is_chosen = |interface: &str, address: IpAddr| {
            choices.iter().any(|choice| {
                let is_in_subnet = choice.parse::<IpNet>().is_ok_and(|subnet| subnet.contains(&address));
                choice == interface || choice.parse() == Ok(address) || is_in_subnet
            })
        };
        // An address behind NAT is on no interface, so the candidates are first matched by their addresses alone.
        let no_interface = "";
        self.addresses.retain(|address| is_chosen(no_interface, *address));
        for (interface, address) in &self.interfaces {
            if is_chosen(interface, *address) && !self.addresses.contains(address) {
                self.addresses.push(*address);
            }
        }
    }

    /// Parses the output of the survey's script, which ran between the Unix times `start` and `end` of this machine.
    pub(crate) fn parse(output: &str, user: &str, start: u64, end: u64) -> Self {
        let mut facts = Self::default();
        for line in output.lines() {
            let words: Vec<&str> = line.split_whitespace().collect();
            match words.as_slice() {
                ["time", time] => facts.clock_skew = time.parse().map_or(0, |time| clock_skew(time, start, end)),
                ["name", name @ ..] => facts.name = name.join(" "),
                ["groups", groups @ ..] if user != "root" && !groups.contains(&"docker") => {
                    facts.user_without_access = Some(user.to_owned());
                }
                ["version", _program, version, ..] => facts.installed_version = (*version).to_owned(),
                ["address", _index, interface, _family, address, flags @ ..] => {
                    let Some(address) = lasting_address(address, flags) else {
                        continue;
                    };
                    facts.interfaces.push(((*interface).to_owned(), address));
                    if !is_container_interface(interface) {
                        facts.addresses.push(address);
                    }
                }
                ["route", subnet, ..] => {
                    let Some(route) = subnets::parse(subnet) else { continue };
                    facts.routes.push(route);
                }
                ["firewall", name] => facts.firewall = Firewall::named(name),
                // The script only sees that the daemon runs. The caller replaces this placeholder with the daemon's own
                // report.
                ["running"] => facts.swarm = Some(SwarmInfo::default()),
                ["no-restic"] => facts.needs_restic = true,
                ["shoal-swarm"] => facts.has_swarm_data = true,
                ["docker-swarm"] => facts.is_in_docker_swarm = true,
                _ => {}
            }
        }
        facts
    }
}

/// Returns the seconds by which a host's time lies outside of the interval in which it was read.
fn clock_skew(host_time: u64, start: u64, end: u64) -> u64 {
    // This machine's clock may have been set back meanwhile.
    let end = end.max(start);
    host_time.abs_diff(host_time.clamp(start, end))
}

/// Parses `ADDRESS[/LENGTH]` from `ip address`. Returns `None` for a temporary or deprecated address.
fn lasting_address(address: &str, flags: &[&str]) -> Option<IpAddr> {
    let is_transient = flags.contains(&"temporary") || flags.contains(&"deprecated");
    if is_transient {
        return None;
    }
    address.split('/').next()?.parse().ok()
}

/// Recognizes the bridges of Docker, libvirt and Shoal, which do not connect to other hosts.
fn is_container_interface(name: &str) -> bool {
    // Shoal's names start with "s", one more letter and six hexadecimal digits.
    let has_tag = name
        .get(2..8)
        .is_some_and(|tag| tag.bytes().all(|digit| digit.is_ascii_hexdigit()));
    let is_shoals = name.starts_with('s') && has_tag;
    // Docker's names end in twelve digits of the network's ID. Other bridges, such as br-lan, may well be the LAN.
    let is_dockers = name
        .strip_prefix("br-")
        .is_some_and(|id| id.len() == 12 && id.bytes().all(|digit| digit.is_ascii_hexdigit()));
    is_shoals || is_dockers || ["docker", "virbr"].iter().any(|prefix| name.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_addresses_outside_of_container_bridges_are_candidates() {
        let output = r"time 1000
name host1
groups admin sudo
version shoald 0.2.0
address 2: eth0    inet 192.0.2.1/24 brd 192.0.2.255 scope global eth0\       valid_lft forever
address 2: eth0    inet6 2001:db8::9/64 scope global temporary dynamic \       valid_lft 60sec
address 2: eth0    inet6 2001:db8::1/64 scope global \       valid_lft forever
address 3: docker0    inet 172.17.0.1/16 scope global docker0\       valid_lft forever
address 4: sb671866    inet 172.18.0.1/16 scope global sb671866\       valid_lft forever
address 6: br-0123456789ab    inet 172.19.0.1/16 scope global
address 7: br-lan    inet 192.168.1.2/24 scope global
address 5: tun0    inet 10.8.0.6 peer 10.8.0.5/32 scope global tun0\       valid_lft forever
route default via 192.0.2.254 dev eth0
route 10.8.0.5 dev tun0 proto kernel
route 192.0.2.0/24 dev eth0 proto kernel
shoal-swarm
firewall ufw
";
        let facts = Facts::parse(output, "admin", 1030, 1031);
        let addresses: Vec<String> = facts.addresses.iter().map(IpAddr::to_string).collect();
        assert_eq!(addresses, ["192.0.2.1", "2001:db8::1", "192.168.1.2", "10.8.0.6"]);
        assert_eq!(
            facts.routes.iter().map(Ipv4Net::to_string).collect::<Vec<_>>(),
            ["10.8.0.5/32", "192.0.2.0/24"]
        );
        assert_eq!((facts.clock_skew, facts.firewall), (30, Some(Firewall::Ufw)));
        assert_eq!(
            (facts.user_without_access.as_deref(), facts.installed_version.as_str()),
            (Some("admin"), "0.2.0")
        );
        assert!(facts.is_in_a_swarm(), "a stopped daemon's data counts");
        for (choice, expected) in [
            ("virbr0", &[][..]),
            ("docker0", &["172.17.0.1"]),
            ("10.0.0.0/8", &["10.8.0.6"]),
        ] {
            let mut facts = facts.clone();
            facts.keep_addresses(&[choice.to_owned()]);
            assert_eq!(
                facts.addresses.iter().map(IpAddr::to_string).collect::<Vec<_>>(),
                expected
            );
        }
    }
}
