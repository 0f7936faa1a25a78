//! Collects the facts about a host that the plan needs. Only a temporary directory is written.

use std::time::UNIX_EPOCH;

use shoal_api::types::{DoctorReport, SystemInfo};
use shoal_client::Client;
use shoal_client::limits::CONNECT_TIMEOUT;
use shoal_client::ssh::quote;
use shoal_console::error::Error;

use crate::addresses::is_public;
use crate::facts::{Facts, Trial};
use crate::firewall::{self, Port};
use crate::package::{Packages, Upload};
use crate::probe::{Prober, Target};
use crate::ssh::{Connection, Destination, Ssh};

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

/// A host that the command has logged in to.
#[derive(Debug)]
pub struct SurveyedHost {
    pub facts: Facts,
    /// Set if the daemon runs.
    pub(crate) daemon: Option<Client>,
    /// Set only by `migrate`, if dockerd runs.
    pub docker: Option<Client>,
    pub(crate) prober: Option<Prober>,
    pub(crate) upload: Option<Upload>,
    pub connection: Connection,
}

impl SurveyedHost {
    /// Logs in and collects the facts.
    ///
    /// # Errors
    /// Fails if the login fails, the host lacks systemd or `ip`, or its daemon does not answer.
    pub async fn survey(ssh: &Ssh, destination: &Destination) -> Result<Self, Error> {
        let connection = ssh.connect(destination).await?;
        let now = || UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let start = now();
        let script = format!("user={}{SURVEY}{}", quote(&connection.user), firewall::DETECT);
        let output = connection.run("check the system", &script).await?;
        let mut facts = Facts::parse(&output, &connection.user, start, now());
        facts.destination = destination.to_string();
        if let Some(index) = facts
            .addresses
            .iter()
            .position(|address| Some(*address) == connection.address)
        {
            facts.addresses.swap(0, index);
        }
        // A cloud host behind NAT does not have its public address on an interface.
        let public = destination
            .0
            .name
            .parse()
            .ok()
            .filter(|it| is_public(*it) && !facts.addresses.contains(it));
        facts.addresses.extend(public);
        let mut daemon = None;
        if facts.swarm.is_some() {
            let ask = async {
                let client = daemon.insert(connection.client().await?);
                client.get("/info", "ask the host's daemon").fetch::<SystemInfo>().await
            };
            let info = tokio::time::timeout(CONNECT_TIMEOUT, ask).await;
            facts.swarm = Some(
                info.map_err(|late| connection.failure("ask the daemon")(late.into()))??
                    .swarm,
            );
        }
        Ok(Self {
            facts,
            daemon,
            docker: None,
            prober: None,
            upload: None,
            connection,
        })
    }

    /// Returns the host name, which is also the name of its node.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.facts.name
    }

    /// Returns a client of the host's shoald, or an error that says how to start it.
    pub fn shoal(&self) -> Result<&Client, Error> {
        self.daemon.as_ref().ok_or_else(|| Error::Task {
            message: format!("shoald does not run on {}", self.name()),
            hint: "run `systemctl start shoald` there, or `shoal migrate start` if it is not installed".to_owned(),
        })
    }

    /// Returns a client of the host's dockerd, or an error that says how to check it.
    pub fn docker(&self) -> Result<&Client, Error> {
        self.docker.as_ref().ok_or_else(|| Error::Task {
            message: format!("dockerd does not answer on {}", self.name()),
            hint: "check that root can run `docker info` there, with the socket /var/run/docker.sock".to_owned(),
        })
    }

    /// Returns the uploaded `shoald`, or else the one that runs, quoted for a script.
    pub fn shoald(&self) -> Option<String> {
        let uploaded = self.upload.as_ref().map(|upload| upload.program("shoald"));
        uploaded.or_else(|| self.daemon.is_some().then(|| "shoald".to_owned()))
    }

    /// Uploads the package, runs its `doctor`, and starts to listen on `ports`.
    pub(crate) async fn try_package(&mut self, packages: &Packages, ports: &[Port]) -> Result<(), Error> {
        let connection = &self.connection;
        let upload = packages.choose(connection).await?.upload(connection).await?;
        let report = connection
            .run("run shoald doctor", &format!("{} doctor", upload.program("shoald")))
            .await?;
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
    pub(crate) fn targets(&self, ports: &[Port]) -> Vec<Target> {
        let (Some(upload), Some(trial)) = (&self.upload, &self.facts.trial) else {
            return Vec::new();
        };
        let mut targets = Vec::new();
        for &address in &self.facts.addresses {
            for &port in ports.iter().filter(|port| !trial.ports_in_use.contains(port)) {
                targets.push(Target {
                    host: self.facts.name.clone(),
                    address,
                    port,
                    token: upload.directory.clone(),
                });
            }
        }
        targets
    }

    /// Records which targets on other hosts this one does not reach.
    pub(crate) async fn probe(&mut self, targets: &[Target]) -> Result<(), Error> {
        let (Some(prober), Some(trial)) = (&mut self.prober, &mut self.facts.trial) else {
            return Ok(());
        };
        let others: Vec<Target> = targets
            .iter()
            .filter(|target| target.host != self.facts.name)
            .cloned()
            .collect();
        trial.unreachable = prober
            .unreachable(&others)
            .await
            .map_err(self.connection.failure("test the ports"))?;
        Ok(())
    }
}
