//! Restarts hosts one at a time, for `swarm upgrade` and `node reboot`.
//!
//! A [`Rollout`] logs in to all hosts, and gives each a [`Turn`] with these steps:
//!
//! 1. Check that the swarm can do without the host. The module `spare` decides that.
//! 2. Get a *grant*, which is the leader's permission to take the node down.
//! 3. Upgrade or reboot the host, and release the grant.
//! 4. Wait until the services are healthy again.
//!
//! Before each turn and after the last, the module `monitor` checks that the finished hosts have stayed healthy.
//!
//! The managers record the command as a *run*. If it is repeated after a failure, it finds out from the hosts and their
//! labels what is left to do.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use shoal_api::types::{
    LocalNodeState, Node, NodeAvailability, NodeState, Survival, SystemInfo, Task, Timestamp, UnlockRequest,
};
use shoal_client::Client;
use shoal_client::limits::STABLE_FOR;
use shoal_client::nodes::{list_nodes, resolve_for_change};
use shoal_client::swarm::fetch_unlock_key;
use shoal_console::error::{Error, Operation};
use shoal_console::streams::{note, print_line};
use shoal_syntax::human::counted;
use shoal_syntax::label::MAINTENANCE;
use time::OffsetDateTime;

use crate::connection::Connection;
use crate::locate::{Locator, NodeLogin};
use crate::maintenance::Maintenance;
use crate::monitor::{FinishedHost, Monitor, Next};
use crate::nodes::{inspect_node, is_reachable_manager, list_services, list_tasks, task_history};
use crate::runner;
use crate::spare::{self, Restart, Snapshot};
use crate::ssh::Ssh;
use crate::waiting::{Progress, wait_until_stable};

/// The flags that both commands have.
#[derive(Clone, Debug)]
pub struct RolloutOptions {
    pub locator: Locator,
    /// How long to wait for a host to return, or for tasks to move or start.
    pub timeout: Duration,
    /// How long the finished hosts must stay healthy, after the first host and after the last.
    pub monitor: Duration,
}

/// What a rollout will do, for the user to confirm.
#[derive(Debug)]
pub struct RolloutPlan {
    pub lines: Vec<String>,
    /// Problems that do not stop the command: services that already lack tasks or keep exiting, and a missing lock.
    pub warnings: Vec<String>,
}

/// The state of the swarm from which a plan is made.
#[derive(Debug)]
pub(crate) struct RolloutFacts {
    snapshot: Snapshot,
    survival: Survival,
    /// The tasks of each host that has work, by its node's ID.
    tasks: BTreeMap<String, Vec<Task>>,
}

/// A node whose host the command has logged in to.
#[derive(Debug)]
pub(crate) struct RolloutHost {
    /// The node as it was when the command began.
    pub(crate) node: Node,
    pub(crate) connection: Connection,
    /// A client of the host's own daemon.
    pub(crate) daemon: Client,
    /// The plan's description of the work on this host. `None` if the host is finished.
    pub(crate) work: Option<String>,
    /// The plan's notes on side effects of that work, other than those on the swarm's services.
    pub(crate) notes: Vec<String>,
}

impl RolloutHost {
    pub(crate) fn name(&self) -> &str {
        &self.node.description.hostname
    }

    fn as_finished(&self) -> FinishedHost<'_> {
        FinishedHost {
            node: &self.node,
            connection: &self.connection,
        }
    }
}

/// The hosts of one command.
#[derive(Debug)]
pub(crate) struct Rollout {
    /// In the order of their turns.
    pub(crate) hosts: Vec<RolloutHost>,
    /// The names of the nodes that get no turn: drained workers that are down, and nodes that have joined meanwhile.
    pub(crate) left_out: Vec<String>,
    /// The swarm's nodes when the command began. `None` if the command is only for named nodes.
    initial_nodes: Option<Vec<Node>>,
    /// The plan is refused unless this is empty.
    pub(crate) problems: Vec<Error>,
    /// The key that unlocks a restarted manager. It is empty without autolock.
    pub(crate) unlock_key: String,
    pub(crate) ssh: Ssh,
    /// Records the run with the managers, and asks them for grants.
    pub(crate) maintenance: Maintenance,
    monitor: Monitor,
    client: Client,
    restart: Restart,
    pub(crate) timeout: Duration,
}

impl Rollout {
    /// Logs in to the hosts of the named nodes, or of all nodes if `names` is empty. A node that is absent or cannot be
    /// logged in to becomes one of the rollout's `problems`.
    pub(crate) async fn open(
        options: RolloutOptions,
        client: &Client,
        names: &[String],
        restart: Restart,
        maintenance: Maintenance,
    ) -> Result<Self, Error> {
        let all = list_nodes(client).await?;
        options.locator.check(&all)?;
        let mut selected = if names.is_empty() {
            all.clone()
        } else {
            named_nodes(client, names).await?
        };
        spare::sort(&mut selected);
        // The node at which a resumed run has stopped comes first. The others keep their order.
        selected.sort_by_key(|node| !maintenance.has_stopped_at(node));
        // An upgrade does not finish an abandoned reboot.
        let mut problems = if restart == Restart::Daemon && maintenance.replaces_other_kind() {
            unfinished_maintenance(&all, &[])
        } else {
            unfinished_maintenance(&all, &selected)
        };
        let mut left_out = Vec::new();
        let mut present = Vec::new();
        for node in selected {
            match spare::absence(&node) {
                None => present.push(node),
                Some(_) if names.is_empty() && is_turned_off_worker(&node) => {
                    let name = &node.description.hostname;
                    note(&format!("WARNING: {name} is drained and down, so it is left out"));
                    left_out.push(name.clone());
                }
                Some(absence) => {
                    let hint = "first bring it back, unlock it if it is locked, or retire it";
                    problems.push(Error::usage(absence, hint));
                }
            }
        }
        let ssh = Ssh::new(&client.endpoint().config)?;
        let logins = join_all(present.iter().map(|node| options.locator.connect(&ssh, client, node))).await;
        let mut hosts = Vec::new();
        for (node, login) in present.into_iter().zip(logins) {
            match login {
                Ok(NodeLogin { connection, daemon }) => hosts.push(RolloutHost {
                    node,
                    connection,
                    daemon,
                    work: None,
                    notes: Vec::new(),
                }),
                Err(error) => problems.push(error),
            }
        }
        let unlock_key = fetch_unlock_key(client).await?;
        let resumed_since = maintenance.resumed().map(|run| run.created_at);
        let began = resumed_since.unwrap_or_else(|| Timestamp(OffsetDateTime::now_utc()));
        let monitor = Monitor::new(client, options.monitor, began).await?;
        Ok(Self {
            hosts,
            left_out,
            initial_nodes: names.is_empty().then_some(all),
            problems,
            unlock_key,
            ssh,
            maintenance,
            monitor,
            client: client.clone(),
            restart,
            timeout: options.timeout,
        })
    }

    /// Fetches what [`Self::plan`] needs. Call it after the hosts have been given their work.
    pub(crate) async fn gather_facts(&self) -> Result<RolloutFacts, Error> {
        let snapshot = snapshot(&self.client).await?;
        let mut survival = survival(&self.client).await?;
        assume_maintenance_ends(&mut survival, &snapshot.nodes);
        let mut tasks = BTreeMap::new();
        for host in self.hosts.iter().filter(|host| host.work.is_some()) {
            tasks.insert(host.node.id.clone(), list_tasks(&self.client, &host.node).await?);
        }
        Ok(RolloutFacts {
            snapshot,
            survival,
            tasks,
        })
    }

    /// Checks every host that has work, and fails with all problems. `preamble` is a first step for the plan's text.
    pub(crate) fn plan(&mut self, facts: &RolloutFacts, preamble: Option<&str>) -> Result<RolloutPlan, Error> {
        let snapshot = &facts.snapshot;
        let count = self.hosts.iter().filter(|host| host.work.is_some()).count();
        let mut lines: Vec<String> = self.maintenance.describe().into_iter().collect();
        lines.push(format!("Plan for {}, one at a time:", counted(count, "host")));
        if let Some(text) = preamble {
            lines.push(format!("  {text}"));
        }
        for host in &self.hosts {
            let role = match &host.node.manager_status {
                Some(status) if status.leader => "leader",
                Some(_) => "manager",
                None => "worker",
            };
            let work = host.work.as_deref().unwrap_or("already done");
            lines.push(format!(
                "  {} ({role}, {}): {work}",
                host.name(),
                host.connection.destination
            ));
            if let Some(tasks) = facts.tasks.get(&host.node.id) {
                let verdict = snapshot.assess(&facts.survival, &host.node, tasks, self.restart);
                for text in verdict.notes.iter().chain(&host.notes) {
                    lines.push(format!("    {text}"));
                }
                self.problems.extend(verdict.problems);
            }
        }
        Error::all(std::mem::take(&mut self.problems))?;
        let mut warnings = snapshot.degraded_services();
        warnings.extend(self.monitor.warnings(&snapshot.services));
        warnings.extend(self.maintenance.lock_warning());
        Ok(RolloutPlan { lines, warnings })
    }

    /// Gives each host that has work its turn, and stops at the first that fails. `act` does the work, and must call
    /// [`Turn::await_node`] after it has restarted the daemon. Call [`Self::check_finished`] before reporting success.
    pub(crate) async fn run(
        &mut self,
        mut act: impl AsyncFnMut(&mut Turn<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        for position in 0..self.hosts.len() {
            if self.hosts[position].work.is_none() {
                self.mark_finished(position).await?;
            }
        }
        for position in 0..self.hosts.len() {
            let host = &self.hosts[position];
            let Some(work) = host.work.clone() else { continue };
            let name = host.name().to_owned();
            self.check_finished(Next::Host).await?;
            let started = Instant::now();
            print_line(&format!("{name}: {work}"))?;
            let steps = async {
                let baseline = self.acquire_grant(position).await?;
                let mut turn = Turn {
                    rollout: self,
                    position,
                    baseline,
                };
                act(&mut turn).await?;
                turn.release().await?;
                turn.await_services().await?;
                self.monitor.note_change();
                self.mark_finished(position).await
            };
            if let Err(error) = runner::apply(Operation::Hosts, steps).await {
                note(&format!(
                    "Stopped at {name}. To continue there, run the same command again."
                ));
                return Err(error);
            }
            print_line(&format!("{name}: healthy after {} s", started.elapsed().as_secs()))?;
        }
        Ok(())
    }

    async fn mark_finished(&mut self, position: usize) -> Result<(), Error> {
        self.hosts[position].work = None;
        let host = &self.hosts[position];
        let manager = self.manager_for(host).clone();
        self.monitor.add(&manager, &host.as_finished(), self.restart).await
    }

    /// Fails unless everything on the finished hosts has stayed healthy.
    pub(crate) async fn check_finished(&mut self, next: Next) -> Result<(), Error> {
        let manager = self.manager_for(&self.hosts[0]).clone();
        let finished = self.hosts.iter().filter(|host| host.work.is_none());
        let finished: Vec<_> = finished.map(RolloutHost::as_finished).collect();
        runner::apply(Operation::Hosts, self.await_earlier_outages(&manager, &finished)).await?;
        runner::apply(Operation::Hosts, self.monitor.check(&manager, &finished, next)).await
    }

    /// Waits for the services that an unfinished run has taken down. This command never saw them running, so its own
    /// snapshots would excuse them.
    async fn await_earlier_outages(&self, manager: &Client, finished: &[FinishedHost<'_>]) -> Result<(), Error> {
        let Some(began) = self.maintenance.unfinished_since() else {
            return Ok(());
        };
        let poll = async || {
            let services = list_services(manager).await?;
            for host in finished {
                let tasks = task_history(manager, host.node).await?;
                if let Some(service) = services
                    .iter()
                    .find(|service| spare::is_down_since(service, &tasks, began))
                {
                    return Ok(Progress::Waiting(format!(
                        "service {} has not recovered on {}; to go on without it, run `shoal swarm maintenance --cancel`",
                        service.spec.name, host.node.description.hostname
                    )));
                }
            }
            Ok(Progress::Reached)
        };
        self.wait("the finished hosts' services run", poll).await
    }

    /// Records the nodes that have joined during a command for all nodes as left out. Call it after the last turn.
    pub(crate) async fn note_joined_nodes(&mut self) -> Result<(), Error> {
        let Some(initial) = &self.initial_nodes else {
            return Ok(());
        };
        let manager = self.manager_for(&self.hosts[0]);
        let current = runner::apply(Operation::Hosts, list_nodes(manager)).await?;
        for name in joined_names(initial, &current) {
            note(&format!(
                "WARNING: {name} joined after this command began, so it is left out"
            ));
            self.left_out.push(name);
        }
        Ok(())
    }

    /// Ends the run with the command's `outcome`. Returns its error, or else the names of the nodes that were left out.
    pub(crate) async fn end(self, outcome: Result<(), Error>) -> Result<Vec<String>, Error> {
        self.maintenance.end(outcome, &self.client).await?;
        Ok(self.left_out)
    }

    /// Directs the run's requests to the manager that [`Self::manager_for`] chooses for the host at `position`. Also
    /// begins the run, if it has not begun and the managers support grants.
    pub(crate) async fn begin(&mut self, position: usize) -> Result<(), Error> {
        let manager = self.manager_for(&self.hosts[position]).clone();
        self.maintenance.work_with(&manager).await
    }

    /// Checks that the swarm can spare a host, and gets its grant. Returns the state of the swarm before the grant.
    async fn acquire_grant(&mut self, position: usize) -> Result<Snapshot, Error> {
        self.begin(position).await?;
        let snapshot = self.check(&self.hosts[position]).await?;
        self.maintenance.ask_for(&self.hosts[position].node).await?;
        Ok(snapshot)
    }

    /// Returns a manager for the requests about a host: another one if possible, since the host is about to restart.
    /// The user's own client is the last resort, because its context may lead to that very host.
    pub(crate) fn manager_for<'a>(&'a self, host: &'a RolloutHost) -> &'a Client {
        let is_manager = |candidate: &RolloutHost| candidate.node.manager_status.is_some();
        let mut others = self.hosts.iter().filter(|other| other.node.id != host.node.id);
        match others.find(|other| is_manager(other)) {
            Some(manager) => &manager.daemon,
            None if is_manager(host) => &host.daemon,
            None => &self.client,
        }
    }

    /// Fails unless the swarm can spare the host now. Returns the state of the swarm.
    pub(crate) async fn check(&self, host: &RolloutHost) -> Result<Snapshot, Error> {
        let manager = self.manager_for(host);
        let snapshot = snapshot(manager).await?;
        let survival = survival(manager).await?;
        let tasks = list_tasks(manager, &host.node).await?;
        let verdict = snapshot.assess(&survival, &host.node, &tasks, self.restart);
        Error::all(verdict.problems)?;
        // Without grants, only the labels show that someone else has begun a reboot since the plan was made.
        if !self.maintenance.has_begun() {
            let already_in_maintenance = self.hosts.iter().filter(|other| spare::is_in_maintenance(&other.node));
            let expected: Vec<Node> = already_in_maintenance
                .chain([host])
                .map(|other| other.node.clone())
                .collect();
            Error::all(unfinished_maintenance(&snapshot.nodes, &expected))?;
        }
        Ok(snapshot)
    }

    /// Polls until the goal is reached. `goal` completes "waiting until". A poll that fails is tried again.
    pub(crate) async fn wait(
        &self,
        goal: &str,
        poll: impl AsyncFnMut() -> Result<Progress, Error>,
    ) -> Result<(), Error> {
        wait_until_stable(goal, self.timeout, Duration::ZERO, poll).await
    }
}

/// The work on one host of a rollout.
pub(crate) struct Turn<'a> {
    pub(crate) rollout: &'a mut Rollout,
    /// The host's index in the rollout.
    position: usize,
    /// The swarm just before the turn. It must become as healthy again.
    baseline: Snapshot,
}

impl Turn<'_> {
    pub(crate) fn host(&self) -> &RolloutHost {
        &self.rollout.hosts[self.position]
    }

    /// Returns the manager for this turn's requests.
    pub(crate) fn manager(&self) -> &Client {
        self.rollout.manager_for(self.host())
    }

    /// Replaces the login that a reboot has ended.
    pub(crate) fn replace_login(&mut self, login: NodeLogin) {
        let host = &mut self.rollout.hosts[self.position];
        host.daemon = login.daemon;
        host.connection = login.connection;
    }

    /// Checks once more that the swarm can spare the host, because much may have happened during its turn.
    pub(crate) async fn confirm(&mut self) -> Result<(), Error> {
        self.rollout.acquire_grant(self.position).await.map(drop)
    }

    /// Releases the host's grant, so that another node may go down.
    pub(crate) async fn release(&mut self) -> Result<(), Error> {
        if self.rollout.maintenance.has_begun() {
            // After a reboot of the only manager, the run needs the new login.
            self.rollout.begin(self.position).await?;
        }
        self.rollout.maintenance.release().await
    }

    /// Unlocks the host's daemon if it is locked, and waits until it has rejoined the swarm and every node that was
    /// healthy before the turn is healthy again. This state must hold for [`STABLE_FOR`], because the managers notice a
    /// missing daemon only after its heartbeats have timed out.
    pub(crate) async fn await_node(&self) -> Result<(), Error> {
        let host = self.host();
        let poll = async || {
            let rejoined = match rejoin(&host.daemon, &self.rollout.unlock_key).await {
                // Someone may have rotated the key since the command began.
                Err(error @ Error::Api { .. }) => match fetch_unlock_key(self.manager()).await {
                    Ok(current_key) => rejoin(&host.daemon, &current_key).await,
                    Err(_) => Err(error),
                },
                outcome => outcome,
            };
            if let Some(obstacle) = rejoined? {
                return Ok(Progress::Waiting(obstacle));
            }
            let nodes = list_nodes(self.manager()).await?;
            Ok(Progress::unless(self.baseline.missing_node(&nodes)))
        };
        let goal = format!("{} is back in the swarm", host.name());
        wait_until_stable(&goal, self.rollout.timeout, STABLE_FOR, poll).await
    }

    /// Waits until every service has as many running tasks as before the turn, or as it now wants.
    async fn await_services(&self) -> Result<(), Error> {
        let poll = async || {
            let services = list_services(self.manager()).await?;
            let tasks = task_history(self.manager(), &self.host().node).await?;
            Ok(Progress::unless(self.baseline.short_service(&tasks, &services)))
        };
        // After a reboot the tasks are new, and may exit soon after they have started.
        let stable_for = match self.rollout.restart {
            Restart::Host => STABLE_FOR,
            Restart::Daemon => Duration::ZERO,
        };
        let goal = "the services are as healthy as before";
        wait_until_stable(goal, self.rollout.timeout, stable_for, poll).await
    }
}

/// Unlocks a daemon if it is locked. Returns why it is not yet active in its swarm, if it is not.
async fn rejoin(daemon: &Client, unlock_key: &str) -> Result<Option<String>, Error> {
    let SystemInfo { swarm, .. } = daemon.get("/info", "reach the daemon").fetch().await?;
    if swarm.local_node_state == LocalNodeState::Locked {
        let request = UnlockRequest {
            unlock_key: unlock_key.to_owned(),
        };
        daemon
            .post("/swarm/unlock", "unlock the manager")
            .json(&request)
            .done()
            .await?;
    }
    if swarm.local_node_state != LocalNodeState::Active || !swarm.error.is_empty() {
        return Ok(Some(format!("its daemon has not rejoined the swarm: {}", swarm.error)));
    }
    Ok(None)
}

/// Fetches the nodes with these names or IDs, each only once.
async fn named_nodes(client: &Client, names: &[String]) -> Result<Vec<Node>, Error> {
    let mut nodes: Vec<Node> = Vec::new();
    for name in names {
        let node = inspect_node(client, &resolve_for_change(client, name).await?).await?;
        if nodes.iter().all(|earlier| earlier.id != node.id) {
            nodes.push(node);
        }
    }
    Ok(nodes)
}

/// Returns an error for each node that an earlier run has left in maintenance, unless this run will finish it.
fn unfinished_maintenance(all: &[Node], selected: &[Node]) -> Vec<Error> {
    let mut problems = Vec::new();
    for node in all {
        let is_selected = selected.iter().any(|chosen| chosen.id == node.id);
        if spare::is_in_maintenance(node) && !is_selected {
            let name = &node.description.hostname;
            let hint = format!(
                "finish it by repeating `shoal node reboot` with the same nodes (or --all) and --run as before, or give \
                 it up with `shoal swarm maintenance --cancel`; if no run is left, remove the node's label {MAINTENANCE}"
            );
            problems.push(Error::usage(format!("node {name} is still in maintenance"), hint));
        }
    }
    problems
}

/// Returns the names of the `current` nodes that are not among the `initial` ones.
fn joined_names(initial: &[Node], current: &[Node]) -> Vec<String> {
    current
        .iter()
        .filter(|node| initial.iter().all(|known| known.id != node.id))
        .map(|node| node.description.hostname.clone())
        .collect()
}

/// Returns whether the node is a worker that someone has drained and shut down.
fn is_turned_off_worker(node: &Node) -> bool {
    node.manager_status.is_none()
        && node.spec.availability == NodeAvailability::Drain
        && node.status.state == NodeState::Down
}

/// Clears the losses of quorum that the analysis predicts only because it counts a manager in maintenance as down. A
/// rollout finishes that manager first or is refused, and each turn checks the quorum again.
fn assume_maintenance_ends(survival: &mut Survival, nodes: &[Node]) {
    let reachable = nodes.iter().filter(|node| is_reachable_manager(node)).count() as u64;
    let majority = survival.managers / 2 + 1;
    if reachable > majority {
        for domain in &mut survival.domains {
            domain.loses_quorum = false;
        }
    }
}

async fn snapshot(manager: &Client) -> Result<Snapshot, Error> {
    Ok(Snapshot {
        nodes: list_nodes(manager).await?,
        services: list_services(manager).await?,
    })
}

/// Asks the managers what the loss of each host would cost.
async fn survival(manager: &Client) -> Result<Survival, Error> {
    manager
        .get("/shoal/survive", "check which hosts the swarm can spare")
        .fetch()
        .await
        .map_err(Error::or_unsupported)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_node_has_joined_if_its_id_is_new_whatever_its_name_is() {
        let node =
            |id: &str, name: &str| from_value::<Node>(json!({"ID": id, "Description": {"Hostname": name}})).unwrap();
        let initial = [node("1", "kept"), node("2", "replaced")];
        let current = [node("1", "kept"), node("3", "replaced"), node("4", "added")];
        assert_eq!(joined_names(&initial, &current), ["replaced", "added"]);
    }

    #[test]
    fn only_an_unreachable_manager_costs_a_plan_the_quorum() {
        let manager = |state: &str| from_value::<Node>(json!({"ManagerStatus": {"Reachability": state}})).unwrap();
        for (third, loses_quorum) in [("reachable", false), ("unreachable", true)] {
            let mut survival: Survival =
                from_value(json!({"Managers": 3, "Domains": [{"LosesQuorum": true}]})).unwrap();
            assume_maintenance_ends(&mut survival, &["reachable", "reachable", third].map(manager));
            assert_eq!(survival.domains[0].loses_quorum, loses_quorum, "{third}");
        }
    }
}
