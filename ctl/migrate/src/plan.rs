//! Makes the plan of a migration with every obstacle, and carries it out.

use futures_util::future::try_join_all;
use shoal_api::types::SwarmSpec;
use shoal_console::error::{Error, Operation};
use shoal_console::streams::note;
use shoal_console::table::aligned;
use shoal_hosts::{Findings, Setup, Ssh, Takeover, runner};
use shoal_syntax::human::{byte_size, counted};

use crate::cutover::{self, Originals};
use crate::fleet::Fleet;
use crate::groups::{self, Group};
use crate::inventory::Inventory;
use crate::limits::{HANDOVER_SECONDS, STOP_GRACE_SECONDS};
use crate::options::{Purpose, StartOptions};
use crate::settings::{self, Settings};
use crate::state::{self, Lock, Record};
use crate::step::Phase;
use crate::{admission, objects, obstacles, secrets};

/// The plan for the hosts and for the groups that have yet to move.
#[derive(Debug)]
pub struct Migration<'a> {
    options: &'a StartOptions,
    setup: Setup<'a>,
    /// For each host.
    settings: Vec<Settings>,
    inventory: Inventory,
    groups: Vec<Group>,
    /// Those that this command would move.
    pending: Vec<Group>,
    findings: Findings,
    unread_secrets: usize,
    /// Locks no host if the plan is only shown.
    lock: Lock,
}

impl<'a> Migration<'a> {
    /// Examines the hosts and all that Docker has, and changes nothing.
    ///
    /// # Errors
    /// Fails if Docker cannot be read, or another migration is at work. [`Self::check`] reports the obstacles.
    pub async fn gather(ssh: &'a Ssh, options: &'a StartOptions, purpose: Purpose) -> Result<Self, Error> {
        note("Checking the hosts.");
        let (mut fleet, mut problems) = Fleet::connect_some(ssh, &options.destination, &options.locator).await?;
        fleet.docker()?;
        problems.extend(fleet.hosts.iter().filter_map(|host| host.docker().err()));
        fleet.hosts.retain(|host| host.docker.is_some());
        let lock = match purpose {
            Purpose::Show => Lock::default(),
            Purpose::Start { .. } => state::lock(&fleet).await?,
        };
        let inventory = Inventory::read(&fleet).await?;
        let begun = begun_groups(&fleet).await?;
        let groups = groups::groups(&inventory, &begun);
        let has_begun = |name: &str| begun.iter().any(|group| group.name == name);
        let in_docker: Vec<&Group> = groups.iter().filter(|group| !has_begun(&group.name)).collect();
        let mut pending = in_docker.clone();
        if let Some(name) = &options.group {
            pending.retain(|group| group.name == *name);
            if pending.is_empty() && !has_begun(name) {
                return Err(Error::NotFound {
                    kind: "group",
                    name: name.clone(),
                });
            }
        }

        let mut findings = obstacles::find(&inventory, &pending);
        let known: Vec<&Group> = begun.iter().chain(in_docker).collect();
        obstacles::warn_of_uncopied_volumes(&inventory, &known, &mut findings);
        let unread_secrets = check_secrets(&fleet, &inventory, options, purpose, &mut findings).await?;
        settings::check_access(&fleet.hosts, options.ignores_docker_firewall, &mut findings).await?;

        let mut takeover = takeover(&inventory);
        let hosts = fleet.hosts.iter().zip(&inventory.hosts);
        let settings =
            try_join_all(hosts.map(|(host, docker)| Settings::read(host, docker, &takeover.subnets))).await?;
        takeover.subnets.extend(settings.iter().flat_map(Settings::pools));
        let mut setup = Setup::beside_docker(ssh, &options.setup, takeover, fleet.hosts).await?;
        setup.make_plan().await;

        let stored: Vec<&Group> = begun.iter().chain(pending.iter().copied()).collect();
        problems.extend(
            settings::check(&setup.hosts, &settings, &inventory, &stored, &mut findings)
                .await
                .err(),
        );
        problems.extend(
            admission::check(&setup.hosts[0], &inventory, &pending, &mut findings)
                .await
                .err(),
        );
        setup.problems.extend(problems);
        let pending = pending.into_iter().cloned().collect();
        Ok(Self {
            options,
            setup,
            settings,
            inventory,
            groups,
            pending,
            findings,
            unread_secrets,
            lock,
        })
    }

    /// Returns the tables of the hosts and of the groups.
    #[must_use]
    pub fn describe(&self) -> String {
        let groups = describe(&self.inventory, &Vec::from_iter(&self.pending));
        self.setup.describe().unwrap_or_default() + &groups
    }

    /// Prints the warnings.
    ///
    /// # Errors
    /// Fails with all obstacles.
    pub fn check(&mut self) -> Result<(), Error> {
        self.setup
            .problems
            .extend(std::mem::take(&mut self.findings).sorted().report());
        self.setup.check()
    }

    /// Returns the number of secrets whose values must be read from Docker.
    #[must_use]
    pub fn unread_secrets(&self) -> usize {
        self.unread_secrets
    }

    /// Installs Shoal beside Docker, forms its swarm, copies what the groups need, and moves them one at a time.
    ///
    /// # Errors
    /// Fails at the first step or group that fails. The same command then continues.
    pub async fn apply(self) -> Result<(), Error> {
        let Self {
            options,
            mut setup,
            settings,
            inventory,
            groups,
            lock,
            ..
        } = self;
        let steps = async {
            try_join_all(
                setup
                    .hosts
                    .iter()
                    .zip(&settings)
                    .map(|(host, settings)| settings.write(host)),
            )
            .await?;
            setup.apply(&options.locator).await?;
            let fleet = Fleet { hosts: setup.hosts };
            let translator = objects::copy(&fleet, &inventory, options).await?;
            let originals = Originals {
                inventory: &inventory,
                translator: &translator,
            };
            let moving = cutover::start(&fleet, originals, &groups, options.group.as_deref(), options.timeout);
            lock.hold(Box::pin(moving)).await
        };
        runner::apply(Operation::Migration, steps).await
    }
}

/// Returns the groups that have left Docker or are on their way, and warns of the latter.
async fn begun_groups(fleet: &Fleet) -> Result<Vec<Group>, Error> {
    let mut begun = Vec::new();
    for Record { group, phase, .. } in state::begun(fleet).await? {
        if phase != Phase::Shoal {
            let name = &group.name;
            note(&format!(
                "WARNING: group {name} may be down; if others are in the way, add --group {name}"
            ));
        }
        begun.push(group);
    }
    Ok(begun)
}

/// Returns the number of secrets whose values must be read from Docker.
async fn check_secrets(
    fleet: &Fleet,
    inventory: &Inventory,
    options: &StartOptions,
    purpose: Purpose,
    findings: &mut Findings,
) -> Result<usize, Error> {
    let files = &options.secret_files;
    let missing = secrets::missing(fleet.swarm(), inventory).await?;
    secrets::check(inventory, &missing, files, findings);
    let unread = missing
        .iter()
        .filter(|secret| secrets::needs_reading(secret, files))
        .count();
    if unread > 0
        && matches!(
            purpose,
            Purpose::Start {
                may_read_secrets: false
            }
        )
    {
        let fix = "add --copy-secrets, or name their files with --secret NAME=FILE";
        findings.refuse(
            &counted(unread, "secret"),
            "reading them from Docker needs your consent",
            fix,
        );
    }
    Ok(unread)
}

fn takeover(inventory: &Inventory) -> Takeover {
    let mut takeover = Takeover {
        subnets: settings::docker_subnets(inventory),
        ..Takeover::default()
    };
    let Some(cluster) = &inventory.cluster else {
        return takeover;
    };
    let SwarmSpec {
        labels,
        orchestration,
        task_defaults,
        encryption_config,
        ca_config,
        ..
    } = cluster.spec.clone();
    takeover.spec = SwarmSpec {
        labels,
        orchestration,
        task_defaults,
        encryption_config,
        ..SwarmSpec::default()
    };
    takeover.spec.ca_config.node_cert_expiry = ca_config.node_cert_expiry;
    takeover.nodes.clone_from(&inventory.nodes);
    takeover.data_port = Some(u16::try_from(cluster.data_path_port).unwrap_or(0));
    takeover.is_encrypted = inventory
        .networks
        .iter()
        .any(|it| it.ingress && it.options.contains_key("encrypted"));
    takeover
}

pub(crate) fn describe(inventory: &Inventory, groups: &[&Group]) -> String {
    if groups.is_empty() {
        return String::new();
    }
    let mut rows = vec![["GROUP", "DATA", "PAUSE", "MEMBERS"].map(str::to_owned).to_vec()];
    for group in groups {
        let services = group.services.iter().map(|service| {
            if service.is_completed {
                format!("{} (completed)", service.name)
            } else {
                service.name.clone()
            }
        });
        let mut members: Vec<String> = services
            .chain(group.containers.iter().map(|it| it.name.clone()))
            .collect();
        if members.is_empty() {
            members.extend(
                group
                    .volumes
                    .iter()
                    .map(|volume| format!("volume {} on {}", volume.name, volume.host)),
            );
        }
        let bytes: u64 = group.volumes.iter().map(|volume| volume.bytes).sum();
        let data = format!("{} in {}", byte_size(bytes), counted(group.volumes.len(), "volume"));
        let data = if group.volumes.is_empty() {
            "none".to_owned()
        } else {
            data
        };
        rows.push(vec![
            group.name.clone(),
            data,
            pause(inventory, group),
            members.join(", "),
        ]);
    }
    let remark = "A pause also lasts as long as the programs take to start. Change nothing in Docker during the move.\n\
                  Where dockerd manages iptables, the FORWARD chain gets a rule that accepts Shoal's bridges.";
    format!("\n{}{remark}\n", aligned(&rows))
}

/// Returns the handover's own time, and what it becomes if the members use their grace periods and health intervals.
fn pause(inventory: &Inventory, group: &Group) -> String {
    let seconds = |nanoseconds: i64| nanoseconds / 1_000_000_000;
    let mut delays = Vec::new();
    for docker in group
        .services
        .iter()
        .filter(|it| !it.is_completed)
        .filter_map(|it| inventory.service(&it.id))
    {
        let Some(container) = &docker.service.spec.task_template.container_spec else {
            continue;
        };
        let health = container
            .healthcheck
            .as_ref()
            .map_or(0, |check| seconds(check.interval));
        delays.push(container.stop_grace_period.map_or(STOP_GRACE_SECONDS, seconds) + health);
    }
    for member in group.containers.iter().filter(|member| member.is_running) {
        let Some((_, container)) = inventory.container(&member.host, &member.id) else {
            continue;
        };
        delays.push(container.config.stop_timeout.unwrap_or(STOP_GRACE_SECONDS).max(0));
    }
    let range = |longest: i64| format!("{HANDOVER_SECONDS} to {} s", longest.saturating_add(HANDOVER_SECONDS));
    delays.into_iter().max().map_or_else(|| "none".to_owned(), range)
}
