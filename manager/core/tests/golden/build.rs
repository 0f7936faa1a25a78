//! Builds a store from the lines of a script, and runs reconcilers on it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use shoal_manager_core::limits::PLAN_STEPS;
use shoal_manager_core::plan::{Plan, Step};
use shoal_manager_core::reconcile::allocator::{self, AllocatorCursor};
use shoal_manager_core::reconcile::clock_skew::ClockOffsets;
use shoal_manager_core::reconcile::leader_cache::LeaderCache;
use shoal_manager_core::reconcile::liveness::Contact;
use shoal_manager_core::reconcile::network_faults::FaultReports;
use shoal_manager_core::reconcile::{
    constraint_enforcer, cron, global, job, liveness, node_status, reaper, replicated, restart, scheduler, update,
};
use shoal_manager_core::store::{PendingState, Slot, Tables};
use shoal_manager_core::{dry_run, explain};
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    AttachmentAllocation, AttachmentId, AttachmentSpec, Availability, Cluster, ClusterId, ClusterSpec, CronState,
    Endpoint, Id as _, IpamConfig, JoinTokens, ManagerStatus, Meta, Network, NetworkAttachment, NetworkId, NetworkSpec,
    Node, NodeDescription, NodeId, NodePressure, NodeSpec, NodeState, NodeStatus, Platform, Plugin, PortConfig,
    PortStatus, PublishMode, ResourceReservations, Role, RootCa, Sensitive, Service, ServiceId, ServiceMode,
    StandaloneAttachment, Task, TaskId, TaskState, TaskStatus, Timestamp, UpdateState, UpdateStatus, Version, WhatIf,
};

use super::spec::{generic, service_spec};
use super::words::Words;
use super::{dry_run_output, explain_output};

/// The store that a script builds, and the names that it gives to objects.
pub(crate) struct Fixture {
    pending_state: PendingState,
    leader: LeaderView,
    now: Timestamp,
    /// The script's name for each ID.
    names: BTreeMap<String, String>,
    count: u128,
}

/// The leader-local state that the script sets up.
#[derive(Default)]
struct LeaderView {
    cache: LeaderCache,
    lagging: Vec<NodeId>,
}

const START: i64 = 100;
/// The log index of the scripts' writes. It is above the versions that they give to specs.
const FIRST_INDEX: u64 = 1000;

fn at(seconds: f64) -> Timestamp {
    Timestamp(0) + Duration::from_secs_f64(seconds)
}

impl Fixture {
    pub(crate) fn new() -> Self {
        let now = Timestamp(START * 1_000_000_000);
        let mut pending_state = PendingState::new(Tables::default(), FIRST_INDEX, now);
        pending_state.put(Cluster {
            id: ClusterId::from_random(1),
            meta: Meta::default(),
            spec: ClusterSpec::default(),
            root_ca: RootCa::default(),
            join_tokens: JoinTokens {
                worker: Sensitive::default(),
                manager: Sensitive::default(),
            },
            unlock_key: None,
            default_address_pool: Vec::new(),
            subnet_size: 24,
            data_path_port: 4789,
            format_version: Default::default(),
            has_volume_records: false,
            user_ca: None,
            restored_at: None,
            recovery: None,
            routes: Default::default(),
        });
        Self {
            pending_state,
            leader: LeaderView::default(),
            now,
            names: BTreeMap::new(),
            count: 0,
        }
    }

    /// Executes one line and returns its output.
    pub(crate) fn execute(&mut self, line: &str) -> Result<String, String> {
        let words = Words::new(line);
        match words.verb {
            "now" => {
                self.now = at(words.name.parse().map_err(|_| "a time is missing")?);
                self.pending_state.set_now(self.now);
                Ok(String::new())
            }
            "history" => {
                let mut cluster = self
                    .pending_state
                    .tables()
                    .cluster()
                    .map(|it| (**it).clone())
                    .ok_or("no cluster")?;
                cluster.spec.task_history_retention_limit = words.name.parse().map_err(|_| "no number")?;
                self.pending_state.put(cluster);
                Ok(String::new())
            }
            "node" => self.put_node(&words).map(|()| String::new()),
            "ingress" => self.put_ingress(&words).map(|()| String::new()),
            "network" => self.put_network(&words).map(|()| String::new()),
            "attachment" => self.put_attachment(&words).map(|()| String::new()),
            "service" => self.put_service(&words).map(|()| String::new()),
            "task" => self.put_task(&words).map(|()| String::new()),
            "update-status" => self.put_status(&words).map(|()| String::new()),
            "lagging" => {
                self.leader.lagging = words
                    .all("node")
                    .iter()
                    .map(|node| self.id_of(node))
                    .collect::<Result<_, _>>()?;
                Ok(String::new())
            }
            "allocate-endpoint" => self.allocate_ports(&words).map(|()| String::new()),
            "plan" => self.plan(&words).map(|text| self.replace_ids(&text)),
            "survive" => self.survive(words.name).map(|text| self.replace_ids(&text)),
            "explain" => self.explain(words.name).map(|text| self.replace_ids(&text)),
            "apply-cron" => self.run_cron(words.name).map(|text| self.replace_ids(&text)),
            "decide" => self.decide(&words).map(|plan| self.replace_ids(&plan.to_string())),
            other => Err(format!("unknown verb {other}")),
        }
    }

    /// Explains a task, or all tasks of a service.
    fn explain(&self, name: &str) -> Result<String, String> {
        let tables = self.pending_state.tables();
        if let Some(task) = self.id_of(name).ok().and_then(|id| tables.task(id)) {
            return Ok(explain_output::task(&explain::task(tables, task, self.now)));
        }
        let service = tables.service(self.id_of(name)?).ok_or("no task and no service")?;
        Ok(explain_output::service(&explain::service(tables, service, self.now)))
    }

    /// `plan SERVICE WORDS drain=NODE lose=NODE`, or `plan -` without a service.
    fn plan(&mut self, words: &Words<'_>) -> Result<String, String> {
        let spec = if words.name == "-" {
            None
        } else {
            Some(Box::new(service_spec(words)?))
        };
        let nodes = |key: &str| words.all(key).iter().map(|node| (*node).to_owned()).collect();
        let what_if = WhatIf {
            spec,
            drain: nodes("drain"),
            lose: nodes("lose"),
            ..WhatIf::default()
        };
        self.pending_state.prepare();
        let tables = self.pending_state.tables();
        let result = dry_run::plan(tables, &dry_run_output::members(tables), self.now, &what_if);
        Ok(result.map_or_else(
            |error| format!("rejected: {error}"),
            |result| dry_run_output::forecast(&result),
        ))
    }

    /// `survive LABEL`, or `survive -` for one domain per node.
    fn survive(&self, by: &str) -> Result<String, String> {
        let tables = self.pending_state.tables();
        let result = dry_run::survive(tables, &dry_run_output::members(tables), self.now, by.trim_matches('-'));
        Ok(result.map_or_else(
            |error| format!("rejected: {error}"),
            |result| dry_run_output::survival(&result),
        ))
    }

    fn register_name(&mut self, name: &str, id: impl FnOnce(u128) -> String) -> u128 {
        self.count += 1;
        self.names.insert(id(self.count), name.to_owned());
        self.count
    }

    fn replace_ids(&self, text: &str) -> String {
        self.names
            .iter()
            .fold(text.to_owned(), |text, (id, name)| text.replace(id, name))
    }

    fn id_of<T: shoal_proto::model::Id>(&self, name: &str) -> Result<T, String> {
        let found = self.names.iter().find(|(_, nickname)| *nickname == name);
        found
            .and_then(|(id, _)| id.parse().ok())
            .ok_or_else(|| format!("unknown name {name}"))
    }

    fn put_node(&mut self, words: &Words<'_>) -> Result<(), String> {
        let id = match self.id_of(words.name) {
            Ok(id) => id,
            Err(_) => NodeId::from_random(self.register_name(words.name, |n| NodeId::from_random(n).to_string())),
        };
        let pairs = |key: &str| words.all(key).iter().filter_map(|text| text.split_once(':'));
        let owned = |(key, value): (&str, &str)| (key.to_owned(), value.to_owned());
        let flag =
            |states: &[(&str, NodeState)]| states.iter().find(|(word, _)| words.has(word)).map(|(_, state)| *state);
        let state = flag(&[("down", NodeState::Down), ("unknown", NodeState::Unknown)]).unwrap_or(NodeState::Ready);
        let availability = match (words.has("drain"), words.has("pause")) {
            (true, _) => Availability::Drain,
            (_, true) => Availability::Pause,
            _ => Availability::Active,
        };
        let role = if words.has("manager") {
            Role::Manager
        } else {
            Role::Worker
        };
        let resources = ResourceReservations {
            nano_cpus: i64::try_from(words.number("cpus")?.unwrap_or(4)).unwrap_or(0) * 1_000_000_000,
            memory_bytes: i64::try_from(words.number("mib")?.unwrap_or(4096)).unwrap_or(0) << 20,
        };
        let architecture = words.get("arch").unwrap_or("x86_64").to_owned();
        self.pending_state.put(Node {
            id,
            meta: Meta::default(),
            spec: NodeSpec {
                labels: pairs("label").map(owned).collect(),
                role,
                availability,
                name: String::new(),
            },
            role,
            description: NodeDescription {
                hostname: words.get("hostname").unwrap_or(words.name).to_owned(),
                platform: Platform {
                    architecture,
                    os: "linux".to_owned(),
                },
                resources,
                generic: generic(words),
                engine_labels: pairs("engine-label").map(owned).collect(),
                plugins: pairs("plugin")
                    .map(owned)
                    .map(|(kind, name)| Plugin { kind, name })
                    .collect(),
                format_version: if words.has("upgraded") {
                    FormatVersion::CURRENT
                } else {
                    FormatVersion::default()
                },
                ..NodeDescription::default()
            },
            status: NodeStatus {
                was_shut_down: false,
                state,
                message: String::new(),
                address: words.get("address").unwrap_or_default().to_owned(),
                leased_until: words
                    .seconds("leased")?
                    .map_or(Timestamp(0), |time| Timestamp(0) + time),
                departure: words
                    .has("shutting-down")
                    .then_some(shoal_proto::model::Departure::Shutdown),
                since: words.seconds("since")?.map_or(self.now, |time| Timestamp(0) + time),
                pressure: NodePressure {
                    memory: words.has("pressure"),
                    ..NodePressure::default()
                },
            },
            manager: words.has("manager").then(|| ManagerStatus {
                raft_id: u64::try_from(self.count).unwrap_or(0),
                address: String::new(),
            }),
            data_path_address: String::new(),
            ingress_address: words.get("ingress").and_then(|text| text.parse().ok()),
            attachments: BTreeMap::new(),
            has_recorded_volumes: false,
        });
        Ok(())
    }

    fn put_ingress(&mut self, words: &Words<'_>) -> Result<(), String> {
        let subnet = words
            .name
            .parse()
            .map_err(|_| format!("{} is not a subnet", words.name))?;
        self.pending_state.put(Network {
            id: NetworkId::from_random(1),
            meta: Meta::default(),
            spec: NetworkSpec {
                name: "ingress".to_owned(),
                ingress: true,
                ..NetworkSpec::default()
            },
            subnet: Some(subnet),
            extra_subnets: Vec::new(),
            vni: Some(4096),
        });
        Ok(())
    }

    /// `network NAME subnet=SUBNET... gateway=ADDRESS range=SUBNET`. The last two apply to the first subnet.
    fn put_network(&mut self, words: &Words<'_>) -> Result<(), String> {
        let id = NetworkId::from_random(self.register_name(words.name, |n| NetworkId::from_random(n).to_string()));
        let mut subnets = words.all("subnet").iter().filter_map(|text| text.parse().ok());
        let subnet = subnets.next().ok_or("subnet= is missing")?;
        let ipam = IpamConfig {
            subnet,
            range: words.get("range").and_then(|text| text.parse().ok()),
            gateway: words.get("gateway").and_then(|text| text.parse().ok()),
        };
        let attachable = words.has("attachable");
        let spec = NetworkSpec {
            name: words.name.to_owned(),
            attachable,
            ipam: vec![ipam],
            ..NetworkSpec::default()
        };
        self.pending_state.put(Network {
            id,
            meta: Meta::default(),
            spec,
            subnet: Some(subnet),
            extra_subnets: subnets.collect(),
            vni: Some(5000),
        });
        Ok(())
    }

    /// `attachment NAME at=NODE on=NETWORK address=ADDRESS has=ADDRESS/PREFIX`
    fn put_attachment(&mut self, words: &Words<'_>) -> Result<(), String> {
        let id =
            AttachmentId::from_random(self.register_name(words.name, |n| AttachmentId::from_random(n).to_string()));
        let node = words.get("at").ok_or("at= is missing")?;
        let network = words.get("on").ok_or("on= is missing")?;
        let request = AttachmentSpec {
            network: self.id_of(network)?,
            container: words.name.to_owned(),
            names: vec![words.name.to_owned()],
            address: words.get("address").and_then(|text| text.parse().ok()),
        };
        let allocated = words.get("has").and_then(|text| text.parse().ok());
        let allocation = allocated.map_or(AttachmentAllocation::Pending, AttachmentAllocation::Allocated);
        let node: NodeId = self.id_of(node)?;
        self.pending_state.change(node, |node| {
            drop(node.attachments.insert(
                id,
                StandaloneAttachment {
                    spec: request,
                    allocation,
                },
            ))
        });
        Ok(())
    }

    fn put_service(&mut self, words: &Words<'_>) -> Result<(), String> {
        let before = self
            .id_of(words.name)
            .ok()
            .and_then(|id| self.pending_state.tables().service(id).cloned());
        let mut spec = service_spec(words)?;
        for (slot, node) in words.all("slot-on").iter().filter_map(|text| text.split_once(':')) {
            let entry = format!("{slot}={},", self.id_of::<NodeId>(node)?);
            spec.labels
                .entry(shoal_syntax::label::SLOTS_ON.to_owned())
                .or_default()
                .push_str(&entry);
        }
        let (version, old_version) = match &before {
            Some(before) => (Version(before.spec_version.0 + 1), Some(before.spec_version)),
            None => (Version(1), None),
        };
        let id = match &before {
            Some(before) => before.id,
            None => ServiceId::from_random(self.register_name(words.name, |n| ServiceId::from_random(n).to_string())),
        };
        self.pending_state.put(Service {
            id,
            meta: Meta::default(),
            job_iteration: spec.mode.is_job().then_some(version),
            spec,
            spec_version: version,
            previous_spec: before.as_ref().map(|before| Box::new(before.spec.clone())),
            is_spec_repeated: false,
            is_held: false,
            canary: None,
            scale: None,
            previous_spec_version: old_version,
            endpoint: before
                .as_ref()
                .map_or_else(Endpoint::default, |before| before.endpoint.clone()),
            update_status: None,
            cron_state: before.as_ref().map_or_else(
                || {
                    words
                        .all("label")
                        .iter()
                        .any(|text| text.starts_with("shoal.schedule:"))
                        .then(CronState::default)
                },
                |before| before.cron_state.clone(),
            ),
        });
        Ok(())
    }

    /// `task NAME of=SERVICE slot=N on=NODE STATE desired=STATE created=SECONDS since=SECONDS ran=SECONDS version=N
    /// failures=N container unhealthy`
    fn put_task(&mut self, words: &Words<'_>) -> Result<(), String> {
        let known: Result<TaskId, String> = self.id_of(words.name);
        let before = known
            .clone()
            .ok()
            .and_then(|id| self.pending_state.tables().task(id).cloned());
        let service: ServiceId = match (&before, words.get("of")) {
            (_, Some(name)) => self.id_of(name)?,
            (Some(before), None) => before.service,
            (None, None) => return Err("of= is missing".to_owned()),
        };
        let node = words.get("on").map(|name| self.id_of::<NodeId>(name)).transpose()?;
        let id = match known {
            Ok(id) => id,
            Err(_) => TaskId::from_random(self.register_name(words.name, |n| TaskId::from_random(n).to_string())),
        };
        let stored = self.pending_state.tables().service(service).cloned();
        let version = words
            .number("version")?
            .map(Version)
            .or(stored.as_ref().map(|it| it.spec_version));
        let version = version.unwrap_or_default();
        let spec = self
            .pending_state
            .tables()
            .shared_spec(service, version)
            .unwrap_or_default();
        let states: Vec<TaskState> = STATES
            .iter()
            .filter(|(word, _)| words.has(word))
            .map(|(_, state)| *state)
            .collect();
        let kept = before.as_ref().map_or(TaskState::Running, |it| it.desired);
        let desired = words.get("desired").and_then(state_named).unwrap_or(kept);
        let created_at = words.seconds("created")?.map(|time| Timestamp(0) + time);
        let attachment = |text: &&str| {
            text.parse().ok().map(|address| NetworkAttachment {
                network: NetworkId::from_random(1),
                address,
                aliases: Vec::new(),
            })
        };
        let state = states.first().copied().unwrap_or(TaskState::Running);
        let ran_from = before
            .as_ref()
            .filter(|_| state.is_terminal())
            .and_then(|it| it.status.running_since());
        let task = Task {
            id,
            meta: Meta {
                created_at: created_at
                    .or(before.as_ref().map(|it| it.meta.created_at))
                    .unwrap_or(self.now),
                ..Meta::default()
            },
            spec,
            spec_version: version,
            service,
            service_name: stored.as_ref().map_or_else(String::new, |it| it.spec.name.clone()),
            service_labels: stored.as_ref().map(|it| it.spec.labels.clone()).unwrap_or_default(),
            slot: words.number("slot")?.or(before.as_ref().map(|it| it.slot)).unwrap_or(0),
            node: node.or(before.as_ref().and_then(|it| it.node)),
            status: TaskStatus {
                timestamp: words.seconds("since")?.map_or(self.now, |time| Timestamp(0) + time),
                state,
                message: String::new(),
                error: words.get("error").unwrap_or_default().replace('_', " "),
                stored_reason: words
                    .has("unhealthy")
                    .then_some(shoal_proto::model::TaskReason::Unhealthy),
                container_id: words.has("container").then(String::new),
                pid: None,
                exit: None,
                ports: PortStatus::default(),
                draining: false,
                ran_from: words.seconds("ran")?.map(|time| Timestamp(0) + time).or(ran_from),
                was_healthy: false,
            },
            desired,
            host_ports: host_ports(stored.as_ref()),
            attachments: words.all("address").iter().filter_map(attachment).collect(),
            job_iteration: before.as_ref().map_or_else(
                || stored.as_ref().and_then(|it| it.job_iteration),
                |before| before.job_iteration,
            ),
            failures: u32::try_from(words.number("failures")?.unwrap_or(0)).unwrap_or(u32::MAX),
            generic: generic(words),
        };
        self.leader.cache.observe(before.as_deref(), Some(&task), self.now);
        self.pending_state.put(task);
        Ok(())
    }

    fn put_status(&mut self, words: &Words<'_>) -> Result<(), String> {
        let id: ServiceId = self.id_of(words.name)?;
        let states = [
            ("updating", UpdateState::Updating),
            ("paused", UpdateState::Paused),
            ("completed", UpdateState::Completed),
            ("rollback-started", UpdateState::RollbackStarted),
        ];
        let state = states
            .iter()
            .find(|(word, _)| words.has(word))
            .map(|(_, state)| *state)
            .ok_or("no state")?;
        let started_at = words.seconds("since")?.map_or(self.now, |time| Timestamp(0) + time);
        let lagging_since = words.seconds("lagging")?.map(|time| Timestamp(0) + time);
        self.pending_state.change(id, |service| {
            service.update_status = Some(UpdateStatus {
                lagging_since,
                ..UpdateStatus::new(state, state_text(state), started_at)
            });
        });
        Ok(())
    }

    /// Runs the cron reconciler for a job and applies its plan.
    fn run_cron(&mut self, name: &str) -> Result<String, String> {
        let service = self
            .pending_state
            .tables()
            .service(self.id_of(name)?)
            .cloned()
            .ok_or("no such service")?;
        let plan = cron::decide(self.pending_state.tables(), &service, self.now);
        let result = plan.to_string();
        self.pending_state.prepare();
        let version = self.pending_state.version();
        for step in plan.steps {
            let Step::Schedule {
                service,
                mut cron_state,
            } = step
            else {
                return Err("unexpected step in a cron plan".into());
            };
            self.pending_state.change(service, |service| {
                if let Some(run) = cron_state
                    .runs
                    .last_mut()
                    .filter(|run| run.iteration == Version::default())
                {
                    run.iteration = version;
                    service.job_iteration = Some(version);
                }
                service.cron_state = Some(*cron_state);
            });
        }
        Ok(result)
    }

    /// Allocates a service's ports.
    fn allocate_ports(&mut self, words: &Words<'_>) -> Result<(), String> {
        let service = self
            .pending_state
            .tables()
            .service(self.id_of(words.name)?)
            .cloned()
            .ok_or("no such service")?;
        let plan = allocator::decide_service(self.pending_state.tables(), &service, &mut AllocatorCursor::default());
        for step in plan.steps {
            if let Step::Publish { service, endpoint } = step {
                self.pending_state
                    .change(service, |service| service.endpoint = *endpoint);
            }
        }
        Ok(())
    }

    fn decide(&self, words: &Words<'_>) -> Result<Plan, String> {
        let tables = self.pending_state.tables();
        let subject = words.plain_subject();
        let service = || -> Result<Arc<Service>, String> {
            let id = self.id_of(subject)?;
            tables
                .service(id)
                .cloned()
                .ok_or_else(|| format!("{subject} is not a service"))
        };
        Ok(match words.name {
            "replicated" => {
                let service = service()?;
                let ServiceMode::Replicated { replicas } = service.spec.mode else {
                    return Err("no replicas".into());
                };
                replicated::decide(tables, &service, replicas, PLAN_STEPS)
            }
            "global" => global::decide(tables, &*service()?),
            "job" => {
                let service = service()?;
                match service.spec.mode {
                    ServiceMode::ReplicatedJob {
                        max_concurrent,
                        total_completions,
                    } => job::decide_replicated(tables, &service, max_concurrent, total_completions),
                    _ => job::decide_global(tables, &service),
                }
            }
            "cron" => cron::decide(tables, &*service()?, self.now),
            "restart" => restart::decide(tables, &*service()?, self.now),
            "update" => update::decide(tables, &*service()?, &|| self.leader.lagging.clone(), self.now),
            "reap" => {
                let slot = Slot::Number(words.number("slot")?.unwrap_or(1));
                reaper::decide(tables, (self.id_of(subject)?, slot))
            }
            "enforce" => {
                let node = tables.node(self.id_of(subject)?).ok_or("no such node")?;
                constraint_enforcer::decide(tables, node)
            }
            "liveness" => {
                let deadline = words.seconds("deadline")?.map_or(self.now, |time| Timestamp(0) + time);
                liveness::decide(
                    tables,
                    |_| {
                        if self.now >= deadline {
                            Contact::Silent
                        } else {
                            Contact::Alive
                        }
                    },
                    self.now,
                )
            }
            "ports" => allocator::decide_service(tables, &*service()?, &mut AllocatorCursor::default()),
            "node-addresses" => allocator::decide_nodes(tables, &mut AllocatorCursor::default()),
            "attachment-addresses" => allocator::decide_attachments(tables, &mut AllocatorCursor::default()),
            "task-addresses" => allocator::decide_tasks(tables, &mut AllocatorCursor::default()),
            "placement" => scheduler::decide(tables, &self.leader.cache, self.now),
            "rebalance" => scheduler::rebalance(tables, &self.leader.cache, self.now),
            "node-status" => node_status::decide(
                tables,
                &FaultReports::default(),
                &ClockOffsets::default(),
                &[].into(),
                self.now,
            ),
            other => return Err(format!("unknown reconciler {other}")),
        })
    }
}

const STATES: [(&str, TaskState); 13] = [
    ("new", TaskState::New),
    ("pending", TaskState::Pending),
    ("assigned", TaskState::Assigned),
    ("preparing", TaskState::Preparing),
    ("ready", TaskState::Ready),
    ("starting", TaskState::Starting),
    ("running", TaskState::Running),
    ("complete", TaskState::Complete),
    ("shutdown", TaskState::Shutdown),
    ("failed", TaskState::Failed),
    ("rejected", TaskState::Rejected),
    ("remove", TaskState::Remove),
    ("orphaned", TaskState::Orphaned),
];

/// Returns the status message that the updater uses for a state.
fn state_text(state: UpdateState) -> String {
    match state {
        UpdateState::Paused => "update paused".to_owned(),
        _ => "update in progress".to_owned(),
    }
}

fn state_named(word: &str) -> Option<TaskState> {
    STATES.iter().find(|(name, _)| *name == word).map(|(_, state)| *state)
}

fn host_ports(service: Option<&Arc<Service>>) -> Vec<PortConfig> {
    let ports = service.into_iter().flat_map(|service| &service.spec.endpoint.ports);
    ports.filter(|port| port.mode == PublishMode::Host).cloned().collect()
}
