//! The test harness: a control plane, an in-memory disk, and one worker.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use shoal_manager_core::store::{PendingState, StoreSnapshot};
use shoal_manager_core::{
    AddressRecords, Answer, ControlPlane, DriverRequest, Input, NewSwarm, Output, PlaneConfig, RequestId, Restored,
    SessionId, SnapshotRecord,
};
use shoal_proto::model::{
    AssignmentSet, Availability, ClusterId, ClusterSpec, ControlError, ControlReply, ControlRequest, Id, ImagePlan,
    JoinTokens, NodeDescription, NodeId, PortConfig, PortProtocol, PublishMode, ResourceReservations, Revision, RootCa,
    RouteTable, SecretOrConfigAssignment, SecretOrConfigId, Sensitive, ServiceMode, ServiceSpec, TaskReport, TaskState,
    TaskStatus, Timestamp,
};

/// A control plane, an in-memory disk, and one worker that follows its assignments.
pub(crate) struct TestHost {
    pub(crate) plane: ControlPlane,
    pub(crate) now: Timestamp,
    pub(crate) disk: Restored,
    pub(crate) replies: Vec<(RequestId, Result<Answer, ControlError>)>,
    pub(crate) assignments: AssignmentSet,
    /// The secrets and configs that the worker has received.
    pub(crate) secrets: BTreeMap<SecretOrConfigId, Arc<SecretOrConfigAssignment>>,
    pub(crate) routes: RouteTable,
    /// The requests made to secret drivers.
    pub(crate) driver_requests: Vec<DriverRequest>,
    pub(crate) domain_lookups: Vec<String>,
    /// The last update of DNS, with its start.
    pub(crate) address_records: Option<(Timestamp, AddressRecords)>,
    /// The last image plan of each node.
    pub(crate) image_plans: BTreeMap<NodeId, ImagePlan>,
    /// The last revision that the worker received.
    pub(crate) last_revision: Revision,
    /// The number of the last verification request.
    pub(crate) last_verification: Option<u64>,
    /// The worker acknowledges revisions only when `acknowledge` is called.
    pub(crate) is_slow: bool,
    /// While set, the disk is stalled and its completions queue up here.
    pub(crate) stalled_disk: Option<Vec<Input>>,
    pub(crate) next_request: u64,
}

pub(crate) const NODE: u128 = 7;
pub(crate) const SESSION: SessionId = SessionId(5);

pub(crate) fn node() -> NodeId {
    NodeId::from_random(NODE)
}

pub(crate) fn description() -> NodeDescription {
    NodeDescription {
        hostname: "one".to_owned(),
        resources: ResourceReservations {
            nano_cpus: 2_000_000_000,
            memory_bytes: 1 << 30,
        },
        ..NodeDescription::default()
    }
}

impl TestHost {
    pub(crate) fn start(disk: Restored, seed: u64) -> Self {
        let config = PlaneConfig::new(9, node(), [seed, 2, 3, 4]);
        let plane = ControlPlane::new(config, disk.clone()).unwrap();
        let now = Timestamp(1_700_000_000_000_000_000);
        Self {
            plane,
            now,
            disk,
            replies: Vec::new(),
            assignments: AssignmentSet::default(),
            secrets: BTreeMap::new(),
            driver_requests: Vec::new(),
            domain_lookups: Vec::new(),
            address_records: None,
            routes: RouteTable::default(),
            image_plans: BTreeMap::new(),
            last_revision: Revision(0),
            last_verification: None,
            is_slow: false,
            stalled_disk: None,
            next_request: 0,
        }
    }

    pub(crate) fn swarm() -> Self {
        Self::swarm_with(ClusterSpec::default(), description())
    }

    pub(crate) fn swarm_with(spec: ClusterSpec, description: NodeDescription) -> Self {
        let mut host = Self::start(Restored::default(), 1);
        let swarm = NewSwarm {
            cluster: ClusterId::from_random(1),
            spec,
            root_ca: RootCa::default(),
            join_tokens: JoinTokens {
                worker: Sensitive::default(),
                manager: Sensitive::default(),
            },
            unlock_key: None,
            default_address_pool: Vec::new(),
            subnet_size: 24,
            data_path_port: 4789,
            description: description.clone(),
            availability: Availability::Active,
            manager_address: "10.0.0.1:2377".to_owned(),
            data_path_address: "10.0.0.1".to_owned(),
        };
        host.input(Input::Bootstrap {
            id: RequestId(0),
            swarm: Box::new(swarm),
        });
        host.open_with(description);
        host
    }

    /// Restarts from a snapshot of the current state with `edit` applied, bypassing admission, and waits for the election.
    pub(crate) fn restart_with(&self, edit: impl FnOnce(&mut PendingState)) -> Self {
        let index = self.plane.tables().index();
        let mut pending_state = PendingState::new(self.plane.tables().clone(), index, self.now);
        edit(&mut pending_state);
        let bytes = StoreSnapshot::new(pending_state.tables(), self.plane.voters(), Vec::new())
            .encode()
            .unwrap()
            .into();
        let snapshot = Some(SnapshotRecord { index, term: 1, bytes });
        let mut host = Self::start(
            Restored {
                snapshot,
                ..Restored::default()
            },
            2,
        );
        host.now = self.now;
        host.advance(Duration::from_secs(1));
        host
    }

    pub(crate) fn open(&mut self) {
        self.open_with(description());
    }

    pub(crate) fn open_with(&mut self, description: NodeDescription) {
        self.assignments = AssignmentSet::default();
        self.secrets.clear();
        self.routes.0.clear();
        let observed_address = IpAddr::from([10, 0, 0, 1]);
        let description = Box::new(description);
        self.input(Input::SessionOpened {
            node: node(),
            session: SESSION,
            description,
            observed_address,
            data_path_address: None,
        });
    }

    pub(crate) fn input(&mut self, input: Input) {
        let mut inputs = vec![input];
        while let Some(input) = inputs.pop() {
            for output in self.plane.handle(self.now, input) {
                match output {
                    Output::Persist(persist) => {
                        let number = persist.number;
                        if let Some(snapshot) = persist.snapshot {
                            self.disk.snapshot = Some(snapshot);
                            self.disk.entries.clear();
                        }
                        if let Some(first) = persist.entries.first() {
                            self.disk.entries.retain(|entry| entry.index < first.index);
                        }
                        self.disk.entries.extend(persist.entries);
                        self.disk.hard_state = persist.hard_state.or(self.disk.hard_state.take());
                        match &mut self.stalled_disk {
                            Some(completions) => completions.push(Input::Persisted { number }),
                            None => inputs.push(Input::Persisted { number }),
                        }
                    }
                    Output::SaveSnapshot(snapshot) => {
                        let record = snapshot.record().unwrap();
                        inputs.push(Input::SnapshotSaved {
                            index: record.index,
                            bytes: record.bytes.len(),
                        });
                        self.disk.snapshot = Some(record);
                    }
                    Output::Compact { through } => self.disk.entries.retain(|entry| entry.index > through),
                    Output::LookUpDomains(domains) => self.domain_lookups.extend(domains),
                    Output::AskDriver(request) => self.driver_requests.push(request),
                    Output::PublishAddresses { started, records } => self.address_records = Some((started, records)),
                    Output::ImagePlan { node, plan, .. } => self.image_plans.extend([(node, plan)]),
                    Output::Reply { id, outcome, .. } => self.replies.push((id, outcome)),
                    Output::Assign {
                        node: to,
                        session,
                        mut diff,
                    } if to == node() => {
                        for (id, assignment) in std::mem::take(&mut diff.secrets_and_configs) {
                            match assignment {
                                Some(assignment) => self.secrets.insert(id, assignment),
                                None => self.secrets.remove(&id),
                            };
                        }
                        self.routes.apply(std::mem::take(&mut diff.routes));
                        let revision = diff.result;
                        self.last_verification = diff.verify.or(self.last_verification);
                        self.assignments.apply(diff);
                        self.last_revision = revision;
                        if !self.is_slow {
                            inputs.push(Input::Applied {
                                node: to,
                                session,
                                revision,
                                open_requests: BTreeSet::new(),
                            });
                        }
                    }
                    _ => {}
                }
            }
        }
    }

    /// Delivers the queued disk completions.
    pub(crate) fn resume_disk(&mut self) {
        self.stalled_disk
            .take()
            .into_iter()
            .flatten()
            .for_each(|completion| self.input(completion));
    }

    /// Acknowledges the last revision as applied.
    pub(crate) fn acknowledge(&mut self) {
        self.input(Input::Applied {
            node: node(),
            session: SESSION,
            revision: self.last_revision,
            open_requests: BTreeSet::new(),
        });
    }

    pub(crate) fn request(&mut self, request: ControlRequest) -> Result<ControlReply, ControlError> {
        self.next_request += 1;
        let id = RequestId(self.next_request);
        self.input(Input::Request { id, request });
        let position = self
            .replies
            .iter()
            .position(|(request_id, _)| *request_id == id)
            .unwrap();
        self.replies.swap_remove(position).1.map(|answer| match answer {
            Answer::Control(reply) => reply,
            other => panic!("unexpected reply {other:?}"),
        })
    }

    pub(crate) fn label(&mut self, key: &str, value: &str) {
        let mut known = (**self.plane.tables().node(node()).unwrap()).clone();
        known.spec.labels.insert(key.to_owned(), value.to_owned());
        self.request(ControlRequest::UpdateNode {
            node: node(),
            version: known.meta.version,
            spec: known.spec,
        })
        .unwrap();
    }

    pub(crate) fn report(&mut self, state: TaskState) {
        self.report_status(&TaskStatus::new(state, "", self.now));
    }

    /// Reports this status for all tasks, except that those told to stop are reported as shut down.
    pub(crate) fn report_status(&mut self, status: &TaskStatus) {
        let status = |task: &shoal_proto::model::Task| TaskStatus {
            state: if task.desired > TaskState::Running {
                TaskState::Shutdown
            } else {
                status.state
            },
            ..status.clone()
        };
        let tasks = self.assignments.tasks.values();
        let reports = tasks
            .map(|it| TaskReport {
                task: it.task.id,
                status: status(&it.task),
            })
            .collect();
        self.input(Input::Reports {
            node: node(),
            session: SESSION,
            reports,
        });
    }

    pub(crate) fn advance(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now = self.now + Duration::from_millis(50);
            self.input(Input::Heartbeat {
                node: node(),
                session: SESSION,
            });
            self.input(Input::Tick);
        }
    }

    pub(crate) fn running(&self) -> usize {
        self.plane
            .tables()
            .tasks()
            .filter(|task| task.status.state == TaskState::Running)
            .count()
    }
}

pub(crate) fn web(replicas: u64) -> ServiceSpec {
    let port = PortConfig {
        name: String::new(),
        protocol: PortProtocol::Tcp,
        target_port: 80,
        published_port: 8080,
        mode: PublishMode::Ingress,
        host_address: None,
    };
    let mut spec = ServiceSpec {
        name: "web".to_owned(),
        ..ServiceSpec::default()
    };
    spec.task.container.image = "reg.example/web:1".to_owned();
    spec.mode = ServiceMode::Replicated { replicas };
    spec.endpoint.ports.push(port);
    spec
}

pub(crate) fn get(host: &mut TestHost) -> shoal_proto::model::ServiceView {
    match host
        .request(ControlRequest::GetService {
            reference: "web".to_owned(),
        })
        .unwrap()
    {
        ControlReply::Service(view) => *view,
        other => panic!("unexpected reply {other:?}"),
    }
}
