//! `shoal swarm create` and `shoal node add`: check all hosts, show the plan, and carry it out.
//!
//! Every host joins as a worker, in parallel, and the managers are then promoted. The token travels only in API requests.

use std::net::{IpAddr, SocketAddr};

use clap::Args;
use futures_util::future::join_all;
use shoal_api::types::{InitRequest, JoinRequest, Node, NodeRole, NodeSpec, NodeState, Reachability, SystemInfo};
use shoal_client::nodes::list_nodes;
use shoal_client::select::Selection;
use shoal_client::ssh::quote;
use shoal_client::swarm::{fetch_swarm, limited_logs};
use shoal_client::{Client, SwarmContext};
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::streams::{note, print, print_line};
use shoal_syntax::human::counted;
use shoal_syntax::label::{CREATED_WITH, ENCRYPT_NETWORKS, FLOATING_ADDRESSES, SSH, WAIT_FOR_VOLUMES};

use super::firewall::{self, NODE_PORT, Port};
use super::locate::LocateFlags;
use super::package::PackageFlags;
use super::plan::{self, Existing, Finding, Plan, Request, Step, Takeover};
use super::probe::Target;
use super::ssh::{Destination, Ssh};
use super::survey::{Facts, Host};
use super::{ConfirmFlags, context, set_node, wait_until};
use crate::flags::enum_value::parse_enum;
use crate::limits::HOSTS_AT_ONCE_MAX;

#[derive(Args, Debug)]
pub(crate) struct SetupFlags {
    /// Allow the swarm's ports between the nodes in ufw or firewalld
    #[arg(long)]
    open_firewall: bool,
    #[command(flatten)]
    packages: PackageFlags,
}

#[derive(Args, Debug)]
struct JoinFlags {
    #[command(flatten)]
    confirm: ConfirmFlags,
    #[command(flatten)]
    setup: SetupFlags,
    /// [USER@]HOST or ssh://[USER@]HOST[:PORT], where the user is root or may use sudo
    #[arg(required = true, value_name = "DESTINATION")]
    destinations: Vec<Destination>,
}

#[derive(Args, Debug)]
pub(crate) struct CreateArgs {
    /// Name of the context to create and select
    #[arg(long, value_name = "string", default_value = "shoal", value_parser = context::parse_name)]
    context: String,
    /// An unused IP address that follows the serving nodes
    #[arg(long, value_name = "ip")]
    floating_address: Vec<IpAddr>,
    /// How many of the first hosts become managers (default: 3, or 1 with fewer hosts)
    #[arg(long, value_name = "uint")]
    managers: Option<usize>,
    #[command(flatten)]
    join: JoinFlags,
}

#[derive(Args, Debug)]
pub(crate) struct AddArgs {
    /// Role of the new nodes ("worker", "manager") (default: worker, unless they complete three managers)
    #[arg(long, value_name = "string", value_parser = parse_enum::<NodeRole>)]
    role: Option<NodeRole>,
    #[command(flatten)]
    join: JoinFlags,
    #[command(flatten)]
    locate: LocateFlags,
}

pub(crate) async fn create(args: CreateArgs, selection: &Selection) -> Result<u8, Error> {
    let CreateArgs { context: name, floating_address: floating, managers, join: flags } = args;
    if let Some(count) = managers.filter(|count| !(1..=flags.destinations.len()).contains(count)) {
        let hint = format!("choose from 1 to {}, the number of hosts", flags.destinations.len());
        return Err(Error::usage(format!("invalid value {count} for --managers"), hint));
    }
    let config = selection.config_dir();
    let ssh = Ssh::new(&config)?;
    let request = Request { managers, open_firewall: flags.setup.open_firewall, floating, ..Request::default() };
    let mut run = Run::survey(&ssh, &flags, request).await?;
    run.resume().await?;
    let swarm = run.existing.as_ref().map_or("", |existing| &existing.cluster.id);
    run.problems.extend(context::check_free(&config, &name, swarm, &flags.destinations).err());
    run.check(&format!("The context {name:?} becomes the current one, for `docker` too.\n")).await?;
    if !flags.confirm.proceed()? {
        return Ok(EXIT_SUCCESS);
    }
    let manager = run.apply(&LocateFlags::default()).await?;
    let swarm = fetch_swarm(&manager).await?.cluster.id;
    let known = config.swarm_context(&name)?.filter(|context| context.swarm == swarm);
    let mut managers = known.map(|context| context.managers).unwrap_or_default();
    run.add_managers(&mut managers);
    config.save_swarm_context(&SwarmContext { name: name.clone(), swarm, managers })?;
    config.select_context(&name)?;
    // An address never moves back, so its first holder is chosen only when all nodes are there.
    let add_addresses = async || add_floating_addresses(&manager, &run.request.floating).await.map(|()| true);
    wait_until("the swarm has its floating addresses", add_addresses).await?;
    let endpoint = selection.endpoint()?;
    if endpoint.swarm_context().is_some_and(|selected| selected.name == name) {
        // This is a new login, as the user's next command will be.
        Client::connect(endpoint).await?;
    } else {
        note(&format!("WARNING: a flag or a variable selects {} instead; use --context {name}", endpoint.address()));
    }
    print_line("The swarm is ready. Deploy a Compose project with `shoal up`.").map(|()| EXIT_SUCCESS)
}

pub(crate) async fn add(args: AddArgs, client: &Client) -> Result<u8, Error> {
    let AddArgs { role, join: flags, locate } = args;
    locate.check(&list_nodes(client).await?)?;
    let ssh = Ssh::new(&client.endpoint().config)?;
    let request = Request { role, open_firewall: flags.setup.open_firewall, ..Request::default() };
    let mut run = Run::survey(&ssh, &flags, request).await?;
    run.read_swarm(client.clone()).await?;
    run.check("").await?;
    if !flags.confirm.proceed()? {
        return Ok(EXIT_SUCCESS);
    }
    run.apply(&locate).await?;
    context::change_managers(client, |managers| run.add_managers(managers))?;
    print_line("The nodes are ready.").map(|()| EXIT_SUCCESS)
}

/// One run of either command, or of `migrate start`.
pub(crate) struct Run<'a> {
    ssh: &'a Ssh,
    flags: &'a SetupFlags,
    request: Request,
    /// The hosts that could be surveyed.
    pub(crate) hosts: Vec<Host>,
    /// Both are set once the swarm exists.
    manager: Option<Client>,
    existing: Option<Existing>,
    pub(crate) problems: Vec<Error>,
    plan: Plan,
}

fn facts(hosts: &[Host]) -> Vec<&Facts> {
    hosts.iter().map(|host| &host.facts).collect()
}

fn errors(outcomes: Vec<Result<(), Error>>) -> Vec<Error> {
    outcomes.into_iter().filter_map(Result::err).collect()
}

impl<'a> Run<'a> {
    async fn survey(ssh: &'a Ssh, flags: &'a JoinFlags, request: Request) -> Result<Self, Error> {
        let count = flags.destinations.len();
        if count > HOSTS_AT_ONCE_MAX {
            let hint = format!("name at most {HOSTS_AT_ONCE_MAX}, and add the others with `shoal node add`");
            return Err(Error::usage(format!("{count} hosts are too many for one command"), hint));
        }
        note(&format!("Checking {}.", counted(count, "host")));
        let mut hosts = Vec::new();
        let mut problems = Vec::new();
        for outcome in join_all(flags.destinations.iter().map(|destination| Host::survey(ssh, destination))).await {
            match outcome {
                Ok(host) => hosts.push(host),
                Err(error) => problems.push(error),
            }
        }
        Ok(Self { problems, ..Self::new(ssh, &flags.setup, request, hosts) })
    }

    fn new(ssh: &'a Ssh, flags: &'a SetupFlags, request: Request, hosts: Vec<Host>) -> Self {
        Self { ssh, flags, request, hosts, manager: None, existing: None, problems: Vec::new(), plan: Plan::default() }
    }

    /// Starts a run on hosts that Docker keeps using. The first one must become a manager.
    pub(crate) async fn beside_docker(
        ssh: &'a Ssh,
        flags: &'a SetupFlags,
        takeover: Takeover,
        mut hosts: Vec<Host>,
    ) -> Result<Self, Error> {
        let request = Request { open_firewall: flags.open_firewall, takeover: Some(takeover), ..Request::default() };
        for Host { facts, .. } in &mut hosts {
            facts.is_in_docker_swarm = false;
            facts.user_without_access = None;
            let address = request.docker_node(facts).and_then(|node| node.status.addr.parse().ok());
            if let Some(address) = address.filter(|address| facts.addresses.contains(address)) {
                facts.addresses = vec![address];
            }
        }
        let mut run = Self::new(ssh, flags, request, hosts);
        run.resume().await?;
        Ok(run)
    }

    /// Reads the swarm that an earlier run has created, if there is one.
    async fn resume(&mut self) -> Result<(), Error> {
        let facts = facts(&self.hosts);
        let resumed = self.hosts.iter().find(|host| plan::is_resumed_on(&host.facts, &facts));
        match resumed.and_then(|host| host.daemon.clone()) {
            Some(manager) => self.read_swarm(manager).await,
            None => Ok(()),
        }
    }

    async fn read_swarm(&mut self, manager: Client) -> Result<(), Error> {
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
        let (node_port, data_port) = plan::ports(&self.request, self.existing.as_ref());
        Port::between_nodes(node_port, data_port, false)
    }

    /// Shows the plan, followed by `more`. Fails with all problems.
    async fn check(&mut self, more: &str) -> Result<(), Error> {
        self.show_plan(more).await?;
        self.report()
    }

    /// Tries the package on the new hosts and shows the plan, followed by `more`.
    pub(crate) async fn show_plan(&mut self, more: &str) -> Result<(), Error> {
        let ports = self.ports();
        // A host that was named twice would find its ports in use.
        let mut new: Vec<&mut Host> = Vec::new();
        for host in &mut self.hosts {
            if !host.facts.is_in_a_swarm() && new.iter().all(|other| other.facts.name != host.facts.name) {
                new.push(host);
            }
        }
        match self.flags.packages.find() {
            Ok(packages) => {
                let trials = join_all(new.into_iter().map(|host| host.try_package(&packages, &ports))).await;
                self.problems.extend(errors(trials));
            }
            Err(error) => self.problems.push(error),
        }
        self.probe().await;
        self.plan = plan::plan(&self.request, self.existing.as_ref(), &facts(&self.hosts));
        if !self.hosts.is_empty() {
            print(&(self.plan.describe(&self.request, &facts(&self.hosts)) + more))?;
        }
        Ok(())
    }

    async fn probe(&mut self) {
        let ports = self.ports();
        let mut targets: Vec<Target> = self.hosts.iter().flat_map(|host| host.targets(&ports)).collect();
        let ready = || self.nodes().iter().filter(|node| node.status.state == NodeState::Ready);
        let workers = ready().filter(|node| node.manager_status.is_none()).take(HOSTS_AT_ONCE_MAX);
        for node in ready().filter(|node| node.manager_status.is_some()).chain(workers) {
            let Ok(address) = node.status.addr.parse() else { continue };
            let listener = node.manager_status.as_ref().and_then(|status| status.addr.parse::<SocketAddr>().ok());
            let port = Port::Tcp(listener.map_or(NODE_PORT, |listener| listener.port()));
            targets.push(Target { host: node.description.hostname.clone(), address, port, token: String::new() });
        }
        let outcomes = join_all(self.hosts.iter_mut().map(|host| host.probe(&targets))).await;
        self.problems.extend(errors(outcomes));
    }

    /// Prints the warnings, and fails with the problems.
    pub(crate) fn report(&mut self) -> Result<(), Error> {
        for Finding { is_error, hosts, message, fix } in self.plan.findings.drain(..) {
            let message = format!("{}: {message}", hosts.join(", "));
            if is_error {
                self.problems.push(Error::Task { message, hint: fix });
            } else {
                note(&format!("WARNING: {message}\nfix: {fix}"));
            }
        }
        Error::all(std::mem::take(&mut self.problems))
    }

    /// Carries out the plan, and returns a manager's client.
    pub(crate) async fn apply(&mut self, locate: &LocateFlags) -> Result<Client, Error> {
        if self.plan.opens_firewalls(&self.request) {
            self.open_firewalls(locate).await?;
        }
        Error::all(errors(join_all(self.hosts.iter_mut().map(install)).await))?;
        let manager = match self.manager.clone() {
            Some(manager) => manager,
            None => self.init().await?,
        };
        let swarm = fetch_swarm(&manager).await?;
        let statuses = list_nodes(&manager).await?.into_iter().filter_map(|node| node.manager_status);
        let reachable = statuses.filter(|status| status.reachability == Reachability::Reachable);
        let remote_addrs = reachable.map(|status| status.addr).collect();
        let listen_addr = format!("0.0.0.0:{}", self.plan.openings.node_port);
        let join_token = swarm.join_tokens.worker;
        let request = JoinRequest { listen_addr, remote_addrs, join_token, ..JoinRequest::default() };
        let joins =
            join_all(self.hosts.iter().zip(&self.plan.steps).map(|(host, step)| join(host, step, &request))).await;
        let ids: Vec<String> = joins.iter().flatten().cloned().collect();
        Error::all(joins.into_iter().filter_map(Result::err).collect())?;
        for ((host, step), id) in self.hosts.iter().zip(&self.plan.steps).zip(&ids) {
            let finish = |spec: &mut NodeSpec| {
                if let Some(node) = self.request.docker_node(&host.facts)
                    && !spec.labels.contains_key(SSH)
                {
                    spec.clone_from(&node.spec);
                }
                spec.labels.entry(SSH.to_owned()).or_insert_with(|| host.facts.destination.clone());
                spec.role = step.role;
            };
            set_node(&manager, id, finish).await?;
        }
        let is_ready = |node: &Node| {
            let votes = node.manager_status.as_ref().is_some_and(|it| it.reachability == Reachability::Reachable);
            node.status.state == NodeState::Ready && (node.spec.role == NodeRole::Worker || votes)
        };
        let all_ready = async || Ok(list_nodes(&manager).await?.iter().filter(|it| ids.contains(&it.id)).all(is_ready));
        wait_until("the nodes are ready", all_ready).await?;
        Ok(manager)
    }

    /// Opens the firewalls, and then tests the ports that they hid.
    async fn open_firewalls(&mut self, locate: &LocateFlags) -> Result<(), Error> {
        note("Opening the firewalls.");
        let plan = &self.plan;
        let on_host = async |(host, step): (&Host, &Step)| {
            firewall::open(&host.connection, &plan.openings, &plan.sources(step.address)).await
        };
        Error::all(errors(join_all(self.hosts.iter().zip(&plan.steps).map(on_host)).await))?;
        let new: Vec<IpAddr> = plan.steps.iter().filter_map(|step| step.address).collect();
        let is_given = |node: &&Node| plan.steps.iter().flat_map(|step| &step.node).any(|given| given.id == node.id);
        let others: Vec<&Node> = self.nodes().iter().filter(|node| !is_given(node)).collect();
        let on_node = async |node: &&Node| {
            let Some(manager) = &self.manager else { return };
            let open =
                async { firewall::open(&locate.connect(self.ssh, manager, node).await?.0, &plan.openings, &new).await };
            if let Err(error) = open.await {
                note(&format!("WARNING: the firewall of {} was not opened: {error}", node.description.hostname));
            }
        };
        for batch in others.chunks(HOSTS_AT_ONCE_MAX) {
            join_all(batch.iter().map(&on_node)).await;
        }
        self.hosts.iter_mut().for_each(|host| host.facts.firewall = None);
        self.probe().await;
        let nodes = self.nodes().to_vec();
        self.plan.check_paths(&facts(&self.hosts), &nodes, false);
        self.report()
    }

    /// Creates the swarm on the first host, with all its settings in one step.
    async fn init(&mut self) -> Result<Client, Error> {
        let mut spec = self.request.takeover.as_ref().map(|takeover| takeover.spec.clone()).unwrap_or_default();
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
            advertise_addr: self.plan.steps[0].address.map(|address| address.to_string()).unwrap_or_default(),
            default_addr_pool: vec![self.plan.openings.pool.clone()],
            spec,
            ..InitRequest::default()
        };
        note(&format!("{}: creating the swarm", names[0]));
        let client = self.hosts[0].connection.client().await?;
        let id = client.post("/swarm/init", "initialize the swarm").json(&request).fetch().await?;
        self.plan.steps[0].node = Some(Node { id, ..Node::default() });
        Ok(client)
    }

    /// Adds the hosts that are managers to a context's list, unless it has them.
    fn add_managers(&self, managers: &mut Vec<shoal_client::host::Host>) {
        for (host, step) in self.hosts.iter().zip(&self.plan.steps) {
            let address = context::address(&host.connection.destination);
            if step.role == NodeRole::Manager && !managers.contains(&address) {
                managers.push(address);
            }
        }
    }
}

/// Leaves the host with a daemon that runs, starts at boot, and serves the user.
async fn install(host: &mut Host) -> Result<(), Error> {
    let Host { facts, connection, .. } = host;
    if let Some(prober) = host.prober.take() {
        prober.stop().await.map_err(connection.failure("stop testing the ports"))?;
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
async fn join(host: &Host, step: &Step, request: &JoinRequest) -> Result<String, Error> {
    if let Some(node) = &step.node {
        return Ok(node.id.clone());
    }
    let request = JoinRequest {
        advertise_addr: step.address.map(|address| address.to_string()).unwrap_or_default(),
        ..request.clone()
    };
    let join = async {
        let daemon = host.connection.client().await?;
        daemon.post("/swarm/join", "join the swarm").json(&request).done().await?;
        note(&format!("{}: joined", host.facts.name));
        Ok(daemon.get("/info", "find the node").fetch::<SystemInfo>().await?.swarm.node_id)
    };
    join.await.map_err(|error: Error| Error::Task {
        message: format!("{}: {error}", host.facts.name),
        hint: "run `shoal doctor` on that host, and then this command again".to_owned(),
    })
}

/// Adds those of the addresses that the swarm lacks.
async fn add_floating_addresses(manager: &Client, addresses: &[IpAddr]) -> Result<(), Error> {
    let mut cluster = fetch_swarm(manager).await?.cluster;
    let stored = cluster.spec.labels.get(FLOATING_ADDRESSES).map_or("", String::as_str);
    let mut all: Vec<IpAddr> = stored.split(',').filter_map(|address| address.trim().parse().ok()).collect();
    let count = all.len();
    for address in addresses {
        if !all.contains(address) {
            all.push(*address);
        }
    }
    if all.len() > count {
        let list: Vec<String> = all.iter().map(IpAddr::to_string).collect();
        cluster.spec.labels.insert(FLOATING_ADDRESSES.to_owned(), list.join(","));
        let call = manager.post("/swarm/update", "add the floating addresses");
        call.query("version", cluster.version.index.to_string()).json(&cluster.spec).done().await?;
    }
    Ok(())
}
