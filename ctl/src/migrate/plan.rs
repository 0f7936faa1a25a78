//! Shows the plan with every obstacle, and then installs Shoal beside Docker and forms its swarm.

use std::collections::BTreeSet;

use futures_util::future::try_join_all;
use shoal_api::types::SwarmSpec;
use shoal_console::error::Error;
use shoal_console::streams::{note, print_line};
use shoal_console::table::aligned;
use shoal_syntax::human::{byte_size, counted};

use super::fleet::Fleet;
use super::groups::{self, Group};
use super::inventory::Inventory;
use super::settings::{self, Settings};
use super::state::{self, Lock, Record};
use super::step::Phase;
use super::{StartArgs, admission, obstacles, secrets};
use crate::hosts::{Run, Ssh, Takeover, asks, confirm};
use crate::limits::{HANDOVER_SECONDS, STOP_GRACE_SECONDS};

/// A plan without obstacles.
pub(super) struct Plan<'a> {
    run: Run<'a>,
    /// For each host.
    settings: Vec<Settings>,
    inventory: Inventory,
    groups: Vec<Group>,
    /// The number of secrets whose values must be read from Docker.
    unread_secrets: usize,
    /// Locks no host if the plan is only shown.
    lock: Lock,
}

pub(super) async fn show(ssh: &Ssh, args: &StartArgs) -> Result<(), Error> {
    let plan = Plan::check(ssh, args, false).await?;
    let flag = if plan.unread_secrets > 0 { " --copy-secrets" } else { "" };
    print_line(&format!("Nothing is in the way. To move, run `shoal migrate start{flag} {}`.", args.target.destination))
}

impl<'a> Plan<'a> {
    /// Prints the plan, and changes nothing. Fails with all obstacles. `will_start` is false for `migrate plan`.
    pub(super) async fn check(ssh: &'a Ssh, args: &'a StartArgs, will_start: bool) -> Result<Self, Error> {
        note("Checking the hosts.");
        let (mut fleet, mut problems) = Fleet::connect_some(ssh, &args.target.destination, &args.target.locate).await?;
        fleet.docker()?;
        problems.extend(fleet.hosts.iter().filter_map(|host| host.docker().err()));
        fleet.hosts.retain(|host| host.docker.is_some());
        let lock = if will_start { state::lock(&fleet).await? } else { Lock::default() };
        let inventory = Inventory::read(&fleet).await?;
        let mut begun = Vec::new();
        for Record { group, phase, .. } in state::begun(&fleet).await? {
            if phase != Phase::Shoal {
                let name = &group.name;
                note(&format!("WARNING: group {name} may be down; if others are in the way, add --group {name}"));
            }
            begun.push(group);
        }
        let groups = groups::groups(&inventory, &begun);
        let names: BTreeSet<&String> = begun.iter().map(|group| &group.name).collect();
        let mut pending: Vec<&Group> = groups.iter().filter(|group| !names.contains(&group.name)).collect();
        if let Some(name) = &args.group {
            if !names.contains(name) && pending.iter().all(|group| group.name != *name) {
                return Err(Error::NotFound { kind: "group", name: name.clone() });
            }
            pending.retain(|group| group.name == *name);
        }
        let mut findings = obstacles::find(&inventory, &pending);
        let known: Vec<&Group> = begun.iter().chain(groups.iter().filter(|it| !names.contains(&it.name))).collect();
        findings.warn_of_uncopied_volumes(&inventory, &known);
        let missing = secrets::missing(fleet.swarm(), &inventory).await?;
        secrets::check(&inventory, &missing, &args.secret, &mut findings);
        let unread_secrets = missing.iter().filter(|secret| secrets::needs_reading(secret, &args.secret)).count();
        if unread_secrets > 0 && !args.copy_secrets && will_start && !asks(args.yes) {
            let fix = "add --copy-secrets, or name their files with --secret NAME=FILE";
            findings.refuse(&counted(unread_secrets, "secret"), "reading them from Docker needs your consent", fix);
        }
        settings::check_access(&fleet.hosts, args.ignore_docker_firewall, &mut findings).await?;
        let mut takeover = takeover(&inventory);
        let hosts = fleet.hosts.iter().zip(&inventory.hosts);
        let settings =
            try_join_all(hosts.map(|(host, docker)| Settings::read(host, docker, &takeover.subnets))).await?;
        takeover.subnets.extend(settings.iter().flat_map(Settings::pools));
        let mut run = Run::beside_docker(ssh, &args.setup, takeover, fleet.hosts).await?;
        run.show_plan(&describe(&inventory, &pending)).await?;
        let stored: Vec<&Group> = begun.iter().chain(pending.iter().copied()).collect();
        problems.extend(settings::check(&run.hosts, &settings, &inventory, &stored, &mut findings).await.err());
        problems.extend(admission::check(&run.hosts[0], &inventory, &pending, &mut findings).await.err());
        run.problems.extend(problems.into_iter().chain(findings.report()));
        run.report()?;
        Ok(Self { run, settings, inventory, groups, unread_secrets, lock })
    }
}

/// Checks everything, asks the user, and leaves every host with a shoald that is a node of the new swarm.
pub(super) async fn check_and_form(ssh: &Ssh, args: &StartArgs) -> Result<(Fleet, Inventory, Vec<Group>, Lock), Error> {
    let Plan { mut run, settings, inventory, groups, unread_secrets, lock } = Plan::check(ssh, args, true).await?;
    if unread_secrets > 0 && !args.copy_secrets {
        let count = counted(unread_secrets, "secret");
        confirm(false, &format!("Read {count} from Docker, through this machine's memory, into Shoal?"))?;
    }
    confirm(args.yes, "Continue?")?;
    try_join_all(run.hosts.iter().zip(&settings).map(|(host, settings)| settings.write(host))).await?;
    run.apply(&args.target.locate).await?;
    Ok((Fleet { hosts: run.hosts }, inventory, groups, lock))
}

fn takeover(inventory: &Inventory) -> Takeover {
    let mut takeover = Takeover { subnets: settings::docker_subnets(inventory), ..Takeover::default() };
    let Some(cluster) = &inventory.cluster else { return takeover };
    let SwarmSpec { labels, orchestration, task_defaults, encryption_config, ca_config, .. } = cluster.spec.clone();
    takeover.spec = SwarmSpec { labels, orchestration, task_defaults, encryption_config, ..SwarmSpec::default() };
    takeover.spec.ca_config.node_cert_expiry = ca_config.node_cert_expiry;
    takeover.nodes.clone_from(&inventory.nodes);
    takeover.data_port = Some(u16::try_from(cluster.data_path_port).unwrap_or(0));
    takeover.is_encrypted = inventory.networks.iter().any(|it| it.ingress && it.options.contains_key("encrypted"));
    takeover
}

pub(super) fn describe(inventory: &Inventory, groups: &[&Group]) -> String {
    if groups.is_empty() {
        return String::new();
    }
    let mut rows = vec![["GROUP", "DATA", "PAUSE", "MEMBERS"].map(str::to_owned).to_vec()];
    for group in groups {
        let services = group.services.iter().map(|service| {
            if service.is_completed { format!("{} (completed)", service.name) } else { service.name.clone() }
        });
        let mut members: Vec<String> = services.chain(group.containers.iter().map(|it| it.name.clone())).collect();
        if members.is_empty() {
            members.extend(group.volumes.iter().map(|volume| format!("volume {} on {}", volume.name, volume.host)));
        }
        let bytes: u64 = group.volumes.iter().map(|volume| volume.bytes).sum();
        let data = format!("{} in {}", byte_size(bytes), counted(group.volumes.len(), "volume"));
        let data = if group.volumes.is_empty() { "none".to_owned() } else { data };
        rows.push(vec![group.name.clone(), data, pause(inventory, group), members.join(", ")]);
    }
    let remark = "A pause also lasts as long as the programs take to start. Change nothing in Docker during the move.\n\
                  Where dockerd manages iptables, the FORWARD chain gets a rule that accepts Shoal's bridges.";
    format!("\n{}{remark}\n", aligned(&rows))
}

/// Returns the handover's own time, and what it becomes if the members use their grace periods and health intervals.
fn pause(inventory: &Inventory, group: &Group) -> String {
    let seconds = |nanoseconds: i64| nanoseconds / 1_000_000_000;
    let mut delays = Vec::new();
    for docker in group.services.iter().filter(|it| !it.is_completed).filter_map(|it| inventory.service(&it.id)) {
        let Some(container) = &docker.service.spec.task_template.container_spec else { continue };
        let health = container.healthcheck.as_ref().map_or(0, |check| seconds(check.interval));
        delays.push(container.stop_grace_period.map_or(STOP_GRACE_SECONDS, seconds) + health);
    }
    for member in group.containers.iter().filter(|member| member.is_running) {
        let Some((_, container)) = inventory.container(&member.host, &member.id) else { continue };
        delays.push(container.config.stop_timeout.unwrap_or(STOP_GRACE_SECONDS).max(0));
    }
    let range = |longest: i64| format!("{HANDOVER_SECONDS} to {} s", longest.saturating_add(HANDOVER_SECONDS));
    delays.into_iter().max().map_or_else(|| "none".to_owned(), range)
}
