//! Collects the facts about a host that the plan needs. Only a temporary directory is written.

use std::net::IpAddr;
use std::time::UNIX_EPOCH;

use shoal_api::types::{DoctorCheck, DoctorReport, LocalNodeState, SwarmInfo, SystemInfo};
use shoal_client::Client;
use shoal_client::limits::CONNECT_TIMEOUT;
use shoal_client::ssh::quote;
use shoal_console::error::Error;

use super::addresses::{Subnet, is_public};
use super::firewall::{self, Firewall, Port};
use super::package::{Packages, Upload};
use super::probe::{Prober, Target};
use super::ssh::{Connection, Destination, Ssh};

/// Prints one fact on each line. It does not touch the API's socket, which would start a stopped daemon.
const SURVEY: &str = r#"
has_swarm_data() {
    root=$(grep -v '^ *//' "/etc/$1/daemon.json" 2>/dev/null | sed -n 's/.*"data-root" *: *"\([^"]*\)".*/\1/p')
    [ -e "${root:-/var/lib/$1}/swarm/state.json" ]
}
command -v ip >/dev/null || { echo "the program ip is missing; install iproute2" >&2; exit 1; }
[ -d /run/systemd/system ] || { echo "systemd is not running; install Shoal and join by hand" >&2; exit 1; }
echo "time $(date +%s)"
echo "name $(uname -n)"
echo "groups $(id -Gn -- "$user")"
echo "version $(shoald --version 2>/dev/null)"
ip -o address show up scope global | sed 's/^/address /'
ip -o -4 route show | sed 's/^/route /'
if systemctl is-active --quiet shoald.service; then echo running; fi
if has_swarm_data shoal; then echo shoal-swarm; fi
if has_swarm_data docker; then echo docker-swarm; fi
"#;

#[derive(Clone, Debug, Default)]
pub(crate) struct Facts {
    pub(super) destination: String,
    pub(super) name: String,
    /// The addresses that other hosts might reach, starting with the one that `ssh` did.
    pub(super) addresses: Vec<IpAddr>,
    pub(crate) routes: Vec<Subnet>,
    /// Seconds by which the host's clock differs from this machine's.
    pub(super) clock_skew: u64,
    pub(super) firewall: Option<Firewall>,
    /// The user who logs in, if that one cannot use the API's socket yet.
    pub(super) user_without_access: Option<String>,
    /// Empty if Shoal is not installed.
    pub(super) installed_version: String,
    /// `None` unless the daemon runs.
    pub(crate) swarm: Option<SwarmInfo>,
    pub(super) has_swarm_data: bool,
    pub(super) is_in_docker_swarm: bool,
    /// `None` for a host that is in a swarm, or that the new programs could not check.
    pub(super) trial: Option<Trial>,
}

/// The results of running the uploaded programs on a host, before they are installed.
#[derive(Clone, Debug, Default)]
pub(super) struct Trial {
    pub(super) package: String,
    pub(super) version: String,
    /// The daemon runs, and the installed programs are the package's.
    pub(super) is_current: bool,
    pub(super) checks: Vec<DoctorCheck>,
    pub(super) ports_in_use: Vec<Port>,
    /// What this host does not reach.
    pub(super) unreachable: Vec<Target>,
}

impl Facts {
    pub(super) fn is_in_a_swarm(&self) -> bool {
        let in_shoal =
            self.swarm.as_ref().map_or(self.has_swarm_data, |it| it.local_node_state != LocalNodeState::Inactive);
        in_shoal || self.is_in_docker_swarm
    }

    /// Parses the output of `SURVEY`, which ran between two times of this machine's clock.
    fn parse(output: &str, user: &str, (start, end): (u64, u64)) -> Self {
        let mut facts = Self::default();
        for line in output.lines() {
            let words: Vec<&str> = line.split_whitespace().collect();
            match words.as_slice() {
                ["time", time] => {
                    facts.clock_skew =
                        time.parse().map_or(0, |time: u64| time.abs_diff(time.clamp(start, end.max(start))))
                }
                ["name", name @ ..] => facts.name = name.join(" "),
                ["groups", groups @ ..] if user != "root" && !groups.contains(&"docker") => {
                    facts.user_without_access = Some(user.to_owned());
                }
                ["version", _, version, ..] => facts.installed_version = (*version).to_owned(),
                ["address", _, interface, _, address, flags @ ..] => {
                    let is_transient = flags.iter().any(|flag| ["temporary", "deprecated"].contains(flag));
                    if !is_transient && !is_container_interface(interface) {
                        facts.addresses.extend(address.split('/').next().and_then(|it| it.parse::<IpAddr>().ok()));
                    }
                }
                ["route", subnet, ..] => facts.routes.extend(Subnet::parse(subnet)),
                ["firewall", name] => facts.firewall = Firewall::named(name),
                ["running"] => facts.swarm = Some(SwarmInfo::default()),
                ["shoal-swarm"] => facts.has_swarm_data = true,
                ["docker-swarm"] => facts.is_in_docker_swarm = true,
                _ => {}
            }
        }
        facts
    }
}

/// Recognizes the bridges of Docker, libvirt and Shoal, which do not connect to other hosts.
fn is_container_interface(name: &str) -> bool {
    let has_tag = name.get(2..8).is_some_and(|tag| tag.bytes().all(|digit| digit.is_ascii_hexdigit()));
    (name.starts_with('s') && has_tag) || ["docker", "br-", "virbr"].iter().any(|prefix| name.starts_with(prefix))
}

/// A host that the command has logged in to.
pub(crate) struct Host {
    pub(crate) facts: Facts,
    /// Set if the daemon runs.
    pub(super) daemon: Option<Client>,
    /// Set only by `migrate`, if dockerd runs.
    pub(crate) docker: Option<Client>,
    pub(super) prober: Option<Prober>,
    pub(super) upload: Option<Upload>,
    pub(crate) connection: Connection,
}

impl Host {
    pub(crate) async fn survey(ssh: &Ssh, destination: &Destination) -> Result<Self, Error> {
        let connection = ssh.connect(destination).await?;
        let now = || UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let start = now();
        let script = format!("user={}{SURVEY}{}", quote(&connection.user), firewall::DETECT);
        let output = connection.run("check the system", &script).await?;
        let mut facts = Facts::parse(&output, &connection.user, (start, now()));
        facts.destination = destination.to_string();
        if let Some(index) = facts.addresses.iter().position(|address| Some(*address) == connection.address) {
            facts.addresses.swap(0, index);
        }
        // A cloud host behind NAT does not have its public address on an interface.
        let public = destination.0.name.parse().ok().filter(|it| is_public(*it) && !facts.addresses.contains(it));
        facts.addresses.extend(public);
        let mut daemon = None;
        if facts.swarm.is_some() {
            let ask = async {
                let client = daemon.insert(connection.client().await?);
                client.get("/info", "ask the host's daemon").fetch::<SystemInfo>().await
            };
            let info = tokio::time::timeout(CONNECT_TIMEOUT, ask).await;
            facts.swarm = Some(info.map_err(|late| connection.failure("ask the daemon")(late.into()))??.swarm);
        }
        Ok(Self { facts, daemon, docker: None, prober: None, upload: None, connection })
    }

    pub(crate) fn name(&self) -> &str {
        &self.facts.name
    }

    pub(crate) fn shoal(&self) -> Result<&Client, Error> {
        self.daemon.as_ref().ok_or_else(|| Error::Task {
            message: format!("shoald does not run on {}", self.name()),
            hint: "run `systemctl start shoald` there, or `shoal migrate start` if it is not installed".to_owned(),
        })
    }

    pub(crate) fn docker(&self) -> Result<&Client, Error> {
        self.docker.as_ref().ok_or_else(|| Error::Task {
            message: format!("dockerd does not answer on {}", self.name()),
            hint: "check that root can run `docker info` there, with the socket /var/run/docker.sock".to_owned(),
        })
    }

    /// Returns the uploaded `shoald`, or else the one that runs, quoted for a script.
    pub(crate) fn shoald(&self) -> Option<String> {
        let uploaded = self.upload.as_ref().map(|upload| upload.program("shoald"));
        uploaded.or_else(|| self.daemon.is_some().then(|| "shoald".to_owned()))
    }

    /// Uploads the package, runs its `doctor`, and starts to listen on `ports`.
    pub(super) async fn try_package(&mut self, packages: &Packages, ports: &[Port]) -> Result<(), Error> {
        let connection = &self.connection;
        let upload = packages.choose(connection).await?.upload(connection).await?;
        let report = connection.run("run shoald doctor", &format!("{} doctor", upload.program("shoald"))).await?;
        let report: DoctorReport =
            serde_json::from_str(&report).map_err(|error| connection.failure("run shoald doctor")(error.into()))?;
        let started = Prober::start(connection, &upload, ports).await;
        let (prober, ports_in_use) = started.map_err(connection.failure("test the ports with the package's client"))?;
        self.facts.trial = Some(Trial {
            package: upload.package.name.clone(),
            version: upload.package.version.clone(),
            is_current: self.daemon.is_some() && upload.is_installed(connection).await?,
            checks: report.checks,
            ports_in_use,
            unreachable: Vec::new(),
        });
        self.prober = Some(prober);
        self.upload = Some(upload);
        Ok(())
    }

    /// Returns every combination of an address and a port on which the host listens for probes.
    pub(super) fn targets(&self, ports: &[Port]) -> Vec<Target> {
        let (Some(upload), Some(trial)) = (&self.upload, &self.facts.trial) else { return Vec::new() };
        let mut targets = Vec::new();
        for &address in &self.facts.addresses {
            for &port in ports.iter().filter(|port| !trial.ports_in_use.contains(port)) {
                targets.push(Target { host: self.facts.name.clone(), address, port, token: upload.directory.clone() });
            }
        }
        targets
    }

    /// Records which targets on other hosts this one does not reach.
    pub(super) async fn probe(&mut self, targets: &[Target]) -> Result<(), Error> {
        let (Some(prober), Some(trial)) = (&mut self.prober, &mut self.facts.trial) else { return Ok(()) };
        let others: Vec<Target> = targets.iter().filter(|target| target.host != self.facts.name).cloned().collect();
        trial.unreachable = prober.unreachable(&others).await.map_err(self.connection.failure("test the ports"))?;
        Ok(())
    }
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
address 5: tun0    inet 10.8.0.6 peer 10.8.0.5/32 scope global tun0\       valid_lft forever
route default via 192.0.2.254 dev eth0
route 10.8.0.5 dev tun0 proto kernel
route 192.0.2.0/24 dev eth0 proto kernel
shoal-swarm
firewall ufw
";
        let facts = Facts::parse(output, "admin", (1030, 1031));
        let addresses: Vec<String> = facts.addresses.iter().map(IpAddr::to_string).collect();
        assert_eq!(addresses, ["192.0.2.1", "2001:db8::1", "10.8.0.6"]);
        assert_eq!(facts.routes.iter().map(Subnet::to_string).collect::<Vec<_>>(), ["10.8.0.5/32", "192.0.2.0/24"]);
        assert_eq!((facts.clock_skew, facts.firewall), (30, Some(Firewall::Ufw)));
        assert_eq!((facts.user_without_access.as_deref(), facts.installed_version.as_str()), (Some("admin"), "0.2.0"));
        assert!(facts.is_in_a_swarm(), "a stopped daemon's data counts");
    }
}
