//! Restarts hosts one at a time, for `swarm upgrade` and `node reboot`: plan, check, act, and wait for health.
//!
//! `spare` makes the decisions. Nothing is stored here: a second run finds out from the hosts and their labels what is left.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use shoal_api::types::{
    LocalNodeState, Node, NodeAvailability, NodeState, Service, Survival, SystemInfo, UnlockRequest,
};
use shoal_client::Client;
use shoal_client::limits::{CONNECT_TIMEOUT, STABLE_FOR};
use shoal_client::nodes::{list_nodes, resolve};
use shoal_client::swarm::fetch_unlock_key;
use shoal_console::error::{Error, Operation};
use shoal_console::streams::{note, print_line};
use shoal_fs::chain;
use shoal_syntax::human::counted;
use shoal_syntax::label::MAINTENANCE;
use shoal_values::duration::Nanoseconds;
use tokio::time::timeout;

use crate::limits::HOST_POLL_INTERVAL;
use crate::locate::Locator;
use crate::nodes::list_tasks;
use crate::runner;
use crate::spare::{self, Restart, Snapshot, Verdict};
use crate::ssh::{Connection, Ssh};

/// The flags that both commands have.
#[derive(Clone, Debug)]
pub struct RolloutOptions {
    pub locator: Locator,
    /// How long to wait for a host to return, or for tasks to move or start.
    pub timeout: Duration,
}

/// What a rollout will do, for the user to confirm.
#[derive(Debug)]
pub struct RolloutPlan {
    pub lines: Vec<String>,
    /// The services that already lack tasks, and that no turn waits for.
    pub warnings: Vec<String>,
}

/// A node whose host the command has logged in to.
#[derive(Debug)]
pub(crate) struct RolloutHost {
    /// As it was when the command began.
    pub(crate) node: Node,
    pub(crate) connection: Connection,
    pub(crate) daemon: Client,
    /// The plan's description of the work on this host. `None` skips the host.
    pub(crate) work: Option<String>,
}

impl RolloutHost {
    pub(crate) fn name(&self) -> &str {
        &self.node.description.hostname
    }
}

/// The hosts of one command.
#[derive(Debug)]
pub(crate) struct Rollout {
    /// In the order of their turns.
    pub(crate) hosts: Vec<RolloutHost>,
    /// The plan is refused unless this is empty.
    pub(crate) problems: Vec<Error>,
    /// Empty without autolock.
    pub(crate) unlock_key: String,
    pub(crate) ssh: Ssh,
    client: Client,
    restart: Restart,
    pub(crate) timeout: Duration,
}

impl Rollout {
    /// Logs in to the hosts of the named nodes. No names stand for all nodes.
    pub(crate) async fn open(
        options: RolloutOptions,
        client: &Client,
        names: &[String],
        restart: Restart,
    ) -> Result<Self, Error> {
        let all = list_nodes(client).await?;
        options.locator.check(&all)?;
        let mut nodes = if names.is_empty() { all.clone() } else { Vec::new() };
        for name in names {
            let path = format!("/nodes/{}", resolve(client, name).await?);
            let node: Node = client.get(path, "inspect the node").fetch().await?;
            if nodes.iter().all(|named| named.id != node.id) {
                nodes.push(node);
            }
        }
        spare::sort(&mut nodes);
        let mut problems = Vec::new();
        let is_named = |node: &Node| nodes.iter().any(|named| named.id == node.id);
        for other in all
            .iter()
            .filter(|node| spare::is_in_maintenance(node) && !is_named(node))
        {
            let name = &other.description.hostname;
            let hint = format!("finish it with `shoal node reboot {name}`, or remove the node's label {MAINTENANCE}");
            problems.push(Error::usage(format!("node {name} is still in maintenance"), hint));
        }
        nodes.retain(|node| {
            let Some(absence) = spare::absence(node) else {
                return true;
            };
            let is_turned_off =
                node.spec.availability == NodeAvailability::Drain && node.status.state == NodeState::Down;
            if names.is_empty() && is_turned_off && node.manager_status.is_none() {
                note(&format!(
                    "WARNING: {} is drained and down, so it is left out",
                    node.description.hostname
                ));
            } else {
                problems.push(Error::usage(
                    absence,
                    "first bring it back, unlock it if it is locked, or retire it",
                ));
            }
            false
        });
        let ssh = Ssh::new(&client.endpoint().config)?;
        let logins = join_all(nodes.iter().map(|node| options.locator.connect(&ssh, client, node))).await;
        let mut hosts = Vec::new();
        for (node, login) in nodes.into_iter().zip(logins) {
            match login {
                Ok((connection, daemon)) => hosts.push(RolloutHost {
                    node,
                    connection,
                    daemon,
                    work: None,
                }),
                Err(error) => problems.push(error),
            }
        }
        let unlock_key = fetch_unlock_key(client).await?;
        Ok(Self {
            hosts,
            problems,
            unlock_key,
            ssh,
            client: client.clone(),
            restart,
            timeout: options.timeout,
        })
    }

    /// Checks every host that has work. Fails with all problems.
    pub(crate) async fn plan(&mut self, preamble: Option<&str>) -> Result<RolloutPlan, Error> {
        let snapshot = snapshot(&self.client).await?;
        let survival = survival(&self.client).await?;
        let count = self.hosts.iter().filter(|host| host.work.is_some()).count();
        let mut lines = vec![format!("Plan for {}, one at a time:", counted(count, "host"))];
        lines.extend(preamble.map(|text| format!("  {text}")));
        for host in &self.hosts {
            let role = host
                .node
                .manager_status
                .as_ref()
                .map_or("worker", |it| if it.leader { "leader" } else { "manager" });
            let work = host.work.as_deref().unwrap_or("already done");
            lines.push(format!(
                "  {} ({role}, {}): {work}",
                host.name(),
                host.connection.destination
            ));
            if host.work.is_some() {
                let verdict = self.assess(&self.client, &snapshot, &survival, host).await?;
                lines.extend(verdict.notes.iter().map(|text| format!("    {text}")));
                self.problems.extend(verdict.problems);
            }
        }
        Error::all(std::mem::take(&mut self.problems))?;
        Ok(RolloutPlan {
            lines,
            warnings: snapshot.degraded().collect(),
        })
    }

    /// Gives each host that has work its turn. `act` ends with [`Self::await_node`].
    pub(crate) async fn run(
        &mut self,
        mut act: impl AsyncFnMut(&mut Self, usize, &Snapshot) -> Result<(), Error>,
    ) -> Result<(), Error> {
        for index in 0..self.hosts.len() {
            let Some(work) = &self.hosts[index].work else { continue };
            let name = self.hosts[index].name().to_owned();
            let started = Instant::now();
            print_line(&format!("{name}: {work}"))?;
            let turn = async {
                let before = self.check(index).await?;
                act(self, index, &before).await?;
                let obstacle = async || Ok(before.short_service(&list_services(self.manager(index)).await?));
                self.wait("the services are as healthy as before", Duration::ZERO, obstacle)
                    .await
            };
            if let Err(error) = runner::apply(Operation::Hosts, turn).await {
                note(&format!(
                    "Stopped at {name}. To continue there, run the same command again."
                ));
                return Err(error);
            }
            print_line(&format!("{name}: healthy after {} s", started.elapsed().as_secs()))?;
        }
        Ok(())
    }

    /// Returns a manager for a host's turn: another one if possible. The user's context may lead to the host itself.
    pub(crate) fn manager(&self, index: usize) -> &Client {
        let own = &self.hosts[index];
        let others = self.hosts.iter().filter(|host| host.node.id != own.node.id);
        let manager = others.chain([own]).find(|host| host.node.manager_status.is_some());
        manager.map_or(&self.client, |host| &host.daemon)
    }

    /// Fails unless the swarm can spare the host now.
    pub(crate) async fn check(&self, index: usize) -> Result<Snapshot, Error> {
        let manager = self.manager(index);
        let snapshot = snapshot(manager).await?;
        let verdict = self
            .assess(manager, &snapshot, &survival(manager).await?, &self.hosts[index])
            .await?;
        Error::all(verdict.problems).map(|()| snapshot)
    }

    async fn assess(
        &self,
        manager: &Client,
        snapshot: &Snapshot,
        survival: &Survival,
        host: &RolloutHost,
    ) -> Result<Verdict, Error> {
        let tasks = list_tasks(manager, &host.node).await?;
        Ok(snapshot.assess(survival, &host.node, &tasks, self.restart))
    }

    /// Unlocks the host's daemon if need be, and waits until it and every node that was healthy are so again. That must
    /// last, because the managers notice a missing daemon only after its heartbeats have timed out.
    pub(crate) async fn await_node(&self, index: usize, before: &Snapshot) -> Result<(), Error> {
        let host = &self.hosts[index];
        let obstacle = async || {
            let info: SystemInfo = host.daemon.get("/info", "reach the daemon").fetch().await?;
            if info.swarm.local_node_state == LocalNodeState::Locked {
                let key = UnlockRequest {
                    unlock_key: self.unlock_key.clone(),
                };
                host.daemon
                    .post("/swarm/unlock", "unlock the manager")
                    .json(&key)
                    .done()
                    .await?;
            }
            if info.swarm.local_node_state != LocalNodeState::Active || !info.swarm.error.is_empty() {
                return Ok(Some(format!(
                    "its daemon has not rejoined the swarm: {}",
                    info.swarm.error
                )));
            }
            Ok(before.missing_node(&list_nodes(self.manager(index)).await?))
        };
        self.wait(&format!("{} is back in the swarm", host.name()), STABLE_FOR, obstacle)
            .await
    }

    /// Polls until there has been no obstacle for the time `hold`. An error is an obstacle too.
    pub(crate) async fn wait(
        &self,
        goal: &str,
        hold: Duration,
        mut obstacle: impl AsyncFnMut() -> Result<Option<String>, Error>,
    ) -> Result<(), Error> {
        let mut follow = runner::follow()?;
        let started = Instant::now();
        let mut clear_since = None;
        let mut shown = String::new();
        loop {
            let found = match timeout(CONNECT_TIMEOUT, obstacle()).await {
                Ok(outcome) => outcome.unwrap_or_else(|error| Some(chain(&error))),
                Err(_) => Some("there is no response".to_owned()),
            };
            if let Some(found) = found {
                clear_since = None;
                if started.elapsed() >= self.timeout {
                    let limit = Nanoseconds(self.timeout.as_nanos().try_into().unwrap_or(i64::MAX));
                    let message = format!("gave up after {limit} waiting until {goal}: {found}");
                    let hint = "`shoal status`, and `journalctl -u shoald` on the host, show more".to_owned();
                    return Err(Error::Task { message, hint });
                }
                if started.elapsed() >= STABLE_FOR && found != shown {
                    note(&format!("  waiting until {goal}: {found}"));
                    shown = found;
                }
            } else if clear_since.get_or_insert_with(Instant::now).elapsed() >= hold {
                return Ok(());
            }
            follow.pause_for(HOST_POLL_INTERVAL).await?;
        }
    }
}

async fn snapshot(manager: &Client) -> Result<Snapshot, Error> {
    Ok(Snapshot {
        nodes: list_nodes(manager).await?,
        services: list_services(manager).await?,
    })
}

async fn list_services(manager: &Client) -> Result<Vec<Service>, Error> {
    manager
        .get("/services", "list the services")
        .query("status", "true")
        .fetch()
        .await
}

async fn survival(manager: &Client) -> Result<Survival, Error> {
    manager
        .get("/shoal/survive", "check which hosts the swarm can spare")
        .fetch()
        .await
        .map_err(Error::or_unsupported)
}
