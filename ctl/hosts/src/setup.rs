//! Installs Shoal on hosts and makes them nodes, for `swarm create`, `node add` and `migrate start`.
//!
//! Every host joins as a worker, in parallel, and the managers are then promoted. The token travels only in API requests.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use futures_util::future::join_all;
use shoal_api::types::{InitRequest, JoinRequest, Node, NodeRole, NodeSpec, NodeState, Reachability, SystemInfo};
use shoal_client::Client;
use shoal_client::host::DaemonAddress;
use shoal_client::nodes::list_nodes;
use shoal_client::ssh::quote;
use shoal_client::swarm::{fetch_swarm, limited_logs};
use shoal_console::error::Error;
use shoal_console::streams::note;
use shoal_syntax::human::counted;
use shoal_syntax::label::{CREATED_WITH, ENCRYPT_NETWORKS, SSH, WAIT_FOR_VOLUMES};

use crate::context;
use crate::facts::Facts;
use crate::firewall::{self, NODE_PORT, Port};
use crate::limits::HOSTS_AT_ONCE_MAX;
use crate::locate::Locator;
use crate::nodes::set_node;
use crate::package::Packages;
use crate::plan::{self, Existing, Firewalls, Plan, SetupRequest, Step, Takeover};
use crate::probe::Target;
use crate::runner::{self, wait_until};
use crate::ssh::{Destination, Ssh};
use crate::survey::SurveyedHost;

/// The flags that all three commands have.
#[derive(Clone, Debug, Default)]
pub struct SetupOptions {
    /// Allow the swarm's ports between the nodes in ufw or firewalld.
    pub opens_firewalls: bool,
    /// Release files, or directories of them. Empty selects the default places.
    pub packages: Vec<PathBuf>,
}

/// The hosts of one command, with the plan for them.
#[derive(Debug)]
pub struct Setup<'a> {
    ssh: &'a Ssh,
    packages: Vec<PathBuf>,
    pub(crate) request: SetupRequest,
    /// The hosts that could be surveyed.
    pub hosts: Vec<SurveyedHost>,
    /// Both are set once the swarm exists.
    manager: Option<Client>,
    pub(crate) existing: Option<Existing>,
    /// What has gone wrong while the facts were gathered. [`Self::check`] fails with these.
    pub problems: Vec<Error>,
    plan: Plan,
}

fn facts(hosts: &[SurveyedHost]) -> Vec<&Facts> {
    hosts.iter().map(|host| &host.facts).collect()
}

impl<'a> Setup<'a> {
    /// Logs in to the hosts. One that cannot be surveyed is a problem, and is left out.
    pub(crate) async fn survey(
        ssh: &'a Ssh,
        destinations: &[Destination],
        options: &SetupOptions,
        request: SetupRequest,
    ) -> Result<Self, Error> {
        let count = destinations.len();
        if count > HOSTS_AT_ONCE_MAX {
            let hint = format!("name at most {HOSTS_AT_ONCE_MAX}, and add the others with `shoal node add`");
            return Err(Error::usage(
                format!("{count} hosts are too many for one command"),
                hint,
            ));
        }
        note(&format!("Checking {}.", counted(count, "host")));
        let surveys = join_all(
            destinations
                .iter()
                .map(|destination| SurveyedHost::survey(ssh, destination)),
        )
        .await;
        let mut problems = Vec::new();
        let hosts = runner::keep_failures(surveys, &mut problems);
        Ok(Self {
            problems,
            ..Self::new(ssh, options, request, hosts)
        })
    }

    fn new(ssh: &'a Ssh, options: &SetupOptions, request: SetupRequest, hosts: Vec<SurveyedHost>) -> Self {
        Self {
            ssh,
            packages: options.packages.clone(),
            request: SetupRequest {
                open_firewall: options.opens_firewalls,
                ..request
            },
            hosts,
            manager: None,
            existing: None,
            problems: Vec::new(),
            plan: Plan::default(),
        }
    }

    /// Takes hosts that Docker keeps using. The first one must become a manager.
    pub async fn beside_docker(
        ssh: &'a Ssh,
        options: &SetupOptions,
        takeover: Takeover,
        mut hosts: Vec<SurveyedHost>,
    ) -> Result<Self, Error> {
        let request = SetupRequest {
            takeover: Some(takeover),
            ..SetupRequest::default()
        };
        for SurveyedHost { facts, .. } in &mut hosts {
            facts.is_in_docker_swarm = false;
            facts.user_without_access = None;
            let address = request
                .docker_node(facts)
                .and_then(|node| node.status.addr.parse().ok());
            if let Some(address) = address.filter(|address| facts.addresses.contains(address)) {
                facts.addresses = vec![address];
            }
        }
        let mut setup = Self::new(ssh, options, request, hosts);
        setup.resume().await?;
        Ok(setup)
    }

    /// Reads the swarm that an earlier run has created, if there is one.
    pub(crate) async fn resume(&mut self) -> Result<(), Error> {
        let facts = facts(&self.hosts);
        let resumed = self.hosts.iter().find(|host| plan::is_resumed_on(&host.facts, &facts));
        match resumed.and_then(|host| host.daemon.clone()) {
            Some(manager) => self.read_swarm(manager).await,
            None => Ok(()),
        }
    }

    /// Reads the swarm that the hosts are to join.
    pub(crate) async fn read_swarm(&mut self, manager: Client) -> Result<(), Error> {
        self.existing = Some(Existing {
            cluster: fetch_swarm(&manager).await?.cluster,
            nodes: list_nodes(&manager).await?,
            networks: manager.get("/networks", "list the networks").fetch().await?,
        });
        self.manager = Some(manager);
        Ok(())
    }

    fn nodes(&self) -> &[Node] {
        self.existing.as_ref().map_or(&[], |existing| &existing.nodes)
    }

    fn ports(&self) -> Vec<Port> {
        let ports = plan::ports(&self.request, self.existing.as_ref());
        Port::between_nodes(ports.node, ports.data, false)
    }

    /// Tries the package on the new hosts, tests the paths between all, and makes the plan.
    pub async fn make_plan(&mut self) {
        let ports = self.ports();
        // A host that was named twice would find its ports in use.
        let mut new: Vec<&mut SurveyedHost> = Vec::new();
        for host in &mut self.hosts {
            if !host.facts.is_in_a_swarm() && new.iter().all(|other| other.facts.name != host.facts.name) {
                new.push(host);
            }
        }
        match Packages::find(&self.packages) {
            Ok(packages) => {
                let trials = join_all(new.into_iter().map(|host| host.try_package(&packages, &ports))).await;
                runner::keep_failures(trials, &mut self.problems);
            }
            Err(error) => self.problems.push(error),
        }
        self.probe().await;
        self.plan = plan::plan(&self.request, self.existing.as_ref(), &facts(&self.hosts));
    }

    /// Returns the plan as a table, or `None` if no host could be surveyed.
    #[must_use]
    pub fn describe(&self) -> Option<String> {
        if self.hosts.is_empty() {
            return None;
        }
        Some(self.plan.describe(&self.request, &facts(&self.hosts)))
    }

    async fn probe(&mut self) {
        let ports = self.ports();
        let mut targets: Vec<Target> = self.hosts.iter().flat_map(|host| host.targets(&ports)).collect();
        let ready = || self.nodes().iter().filter(|node| node.status.state == NodeState::Ready);
        let workers = ready()
            .filter(|node| node.manager_status.is_none())
            .take(HOSTS_AT_ONCE_MAX);
        for node in ready().filter(|node| node.manager_status.is_some()).chain(workers) {
            let Ok(address) = node.status.addr.parse() else {
                continue;
            };
            let listener = node
                .manager_status
                .as_ref()
                .and_then(|status| status.addr.parse::<SocketAddr>().ok());
            let port = Port::Tcp(listener.map_or(NODE_PORT, |listener| listener.port()));
            targets.push(Target {
                host: node.description.hostname.clone(),
                address,
                port,
                token: String::new(),
            });
        }
        let outcomes = join_all(self.hosts.iter_mut().map(|host| host.probe(&targets))).await;
        runner::keep_failures(outcomes, &mut self.problems);
    }

    /// Prints the plan's warnings.
    ///
    /// # Errors
    /// Fails with all problems and obstacles.
    pub fn check(&mut self) -> Result<(), Error> {
        let mut problems = std::mem::take(&mut self.problems);
        problems.extend(std::mem::take(&mut self.plan.findings).report());
        Error::all(problems)
    }

    /// Carries out the plan under the [`runner`], and returns a manager's client.
    ///
    /// # Errors
    /// Fails with the errors of the first step that fails on some host.
    pub async fn apply(&mut self, locator: &Locator) -> Result<Client, Error> {
        if self.plan.opens_firewalls(&self.request) {
            self.open_firewalls(locator).await?;
        }
        runner::collect(join_all(self.hosts.iter_mut().map(install)).await)?;
        let manager = match self.manager.clone() {
            Some(manager) => manager,
            None => self.init().await?,
        };
        let ids = self.join_hosts(&manager).await?;
        self.set_roles(&manager, &ids).await?;
        let are_ready = async || {
            Ok(list_nodes(&manager)
                .await?
                .iter()
                .filter(|it| ids.contains(&it.id))
                .all(is_ready))
        };
        wait_until("the nodes are ready", are_ready).await?;
        Ok(manager)
    }

    /// Returns the IDs of the hosts' nodes.
    async fn join_hosts(&self, manager: &Client) -> Result<Vec<String>, Error> {
        let swarm = fetch_swarm(manager).await?;
        let statuses = list_nodes(manager)
            .await?
            .into_iter()
            .filter_map(|node| node.manager_status);
        let reachable = statuses.filter(|status| status.reachability == Reachability::Reachable);
        let request = JoinRequest {
            listen_addr: format!("0.0.0.0:{}", self.plan.openings.node_port),
            remote_addrs: reachable.map(|status| status.addr).collect(),
            join_token: swarm.join_tokens.worker,
            ..JoinRequest::default()
        };
        let joins = self
            .hosts
            .iter()
            .zip(&self.plan.steps)
            .map(|(host, step)| join(host, step, &request));
        runner::collect(join_all(joins).await)
    }

    /// Also sets the label `shoal.ssh`, which marks a node as finished.
    async fn set_roles(&self, manager: &Client, ids: &[String]) -> Result<(), Error> {
        for ((host, step), id) in self.hosts.iter().zip(&self.plan.steps).zip(ids) {
            let finish = |spec: &mut NodeSpec| {
                if let Some(node) = self.request.docker_node(&host.facts)
                    && !spec.labels.contains_key(SSH)
                {
                    spec.clone_from(&node.spec);
                }
                spec.labels
                    .entry(SSH.to_owned())
                    .or_insert_with(|| host.facts.destination.clone());
                spec.role = step.role;
            };
            set_node(manager, id, finish).await?;
        }
        Ok(())
    }

    /// Opens the firewalls, and then tests the ports that they hid.
    async fn open_firewalls(&mut self, locator: &Locator) -> Result<(), Error> {
        note("Opening the firewalls.");
        let plan = &self.plan;
        let on_host = async |(host, step): (&SurveyedHost, &Step)| {
            firewall::open(&host.connection, &plan.openings, &plan.sources(step.address)).await
        };
        runner::collect(join_all(self.hosts.iter().zip(&plan.steps).map(on_host)).await)?;
        let new: Vec<IpAddr> = plan.steps.iter().filter_map(|step| step.address).collect();
        let is_given = |node: &&Node| {
            plan.steps
                .iter()
                .flat_map(|step| &step.node)
                .any(|given| given.id == node.id)
        };
        let others: Vec<&Node> = self.nodes().iter().filter(|node| !is_given(node)).collect();
        let on_node = async |node: &&Node| {
            let Some(manager) = &self.manager else { return };
            let open = async {
                firewall::open(&locator.connect(self.ssh, manager, node).await?.0, &plan.openings, &new).await
            };
            if let Err(error) = open.await {
                note(&format!(
                    "WARNING: the firewall of {} was not opened: {error}",
                    node.description.hostname
                ));
            }
        };
        for batch in others.chunks(HOSTS_AT_ONCE_MAX) {
            join_all(batch.iter().map(&on_node)).await;
        }
        self.hosts.iter_mut().for_each(|host| host.facts.firewall = None);
        self.probe().await;
        let nodes = self.nodes().to_vec();
        self.plan.check_paths(&facts(&self.hosts), &nodes, Firewalls::Stay);
        self.check()
    }

    /// Creates the swarm on the first host, with all its settings in one step.
    async fn init(&mut self) -> Result<Client, Error> {
        let mut spec = self
            .request
            .takeover
            .as_ref()
            .map(|takeover| takeover.spec.clone())
            .unwrap_or_default();
        let names: Vec<&str> = self.hosts.iter().map(|host| host.facts.name.as_str()).collect();
        spec.labels.insert(CREATED_WITH.to_owned(), names.join(","));
        spec.labels.insert(WAIT_FOR_VOLUMES.to_owned(), "true".to_owned());
        if self.plan.openings.is_encrypted {
            spec.labels.insert(ENCRYPT_NETWORKS.to_owned(), "true".to_owned());
        }
        if self.plan.limits_logs {
            spec.task_defaults.log_driver = Some(limited_logs("10m"));
        }
        let request = InitRequest {
            listen_addr: format!("0.0.0.0:{}", self.plan.openings.node_port),
            data_path_port: self.plan.openings.data_port.into(),
            auto_lock_managers: spec.encryption_config.auto_lock_managers,
            advertise_addr: self.plan.steps[0]
                .address
                .map(|address| address.to_string())
                .unwrap_or_default(),
            default_addr_pool: vec![self.plan.openings.pool.clone()],
            spec,
            ..InitRequest::default()
        };
        note(&format!("{}: creating the swarm", names[0]));
        let client = self.hosts[0].connection.client().await?;
        let id = client
            .post("/swarm/init", "initialize the swarm")
            .json(&request)
            .fetch()
            .await?;
        self.plan.steps[0].node = Some(Node { id, ..Node::default() });
        Ok(client)
    }

    /// Adds the hosts that are managers to a context's list, unless it has them.
    pub(crate) fn add_managers(&self, managers: &mut Vec<DaemonAddress>) {
        for (host, step) in self.hosts.iter().zip(&self.plan.steps) {
            let address = context::address(&host.connection.destination);
            if step.role == NodeRole::Manager && !managers.contains(&address) {
                managers.push(address);
            }
        }
    }
}

/// Leaves the host with a daemon that runs, starts at boot, and serves the user.
async fn install(host: &mut SurveyedHost) -> Result<(), Error> {
    let SurveyedHost { facts, connection, .. } = host;
    if let Some(prober) = host.prober.take() {
        prober
            .stop()
            .await
            .map_err(connection.failure("stop testing the ports"))?;
    }
    let mut script = String::new();
    if let Some(upload) = host.upload.take() {
        if facts.trial.as_ref().is_some_and(|trial| !trial.is_current) {
            note(&format!("{}: installing {}", facts.name, upload.package.name));
            upload.install(connection).await?;
        }
        script += "systemctl --quiet enable shoald.socket shoald.service\nsystemctl start shoald.service\n";
    }
    if let Some(user) = &facts.user_without_access {
        script += &format!("usermod -a -G docker -- {}\n", quote(user));
    }
    if !script.is_empty() {
        connection.run("start the daemon for the user", &script).await?;
    }
    if facts.user_without_access.is_some() {
        connection.forget_groups().await;
    }
    host.daemon = Some(connection.client().await?);
    Ok(())
}

/// Joins the swarm, unless the host is in it. Returns the node's ID.
async fn join(host: &SurveyedHost, step: &Step, request: &JoinRequest) -> Result<String, Error> {
    if let Some(node) = &step.node {
        return Ok(node.id.clone());
    }
    let request = JoinRequest {
        advertise_addr: step.address.map(|address| address.to_string()).unwrap_or_default(),
        ..request.clone()
    };
    let join = async {
        let daemon = host.connection.client().await?;
        daemon
            .post("/swarm/join", "join the swarm")
            .json(&request)
            .done()
            .await?;
        note(&format!("{}: joined", host.facts.name));
        Ok(daemon
            .get("/info", "find the node")
            .fetch::<SystemInfo>()
            .await?
            .swarm
            .node_id)
    };
    join.await.map_err(|error: Error| Error::Task {
        message: format!("{}: {error}", host.facts.name),
        hint: "run `shoal doctor` on that host, and then this command again".to_owned(),
    })
}

/// A manager is ready once it votes.
fn is_ready(node: &Node) -> bool {
    let votes = node
        .manager_status
        .as_ref()
        .is_some_and(|it| it.reachability == Reachability::Reachable);
    node.status.state == NodeState::Ready && (node.spec.role == NodeRole::Worker || votes)
}
