//! In-memory images, networks and containers. Like real containers, these survive a restart of the driver.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use shoal_boxed_async::boxed_async;
use shoal_network::PortReadiness;
use shoal_proto::model::{
    FloatingRole, GenericResources, Id, ImageGrant, ImagePeer, LocalNetwork, Meta, NetworkAssignment, NetworkId,
    NodeId, Peers, PullCredentials, ServiceId, ServiceSet, Task, TaskAssignment, TaskExit, TaskId, TaskSpec, TaskState,
    TaskStatus, TaskTraffic, Timestamp, Version,
};
use shoal_worker_core::{
    AdoptedState, ContainerExit, EndpointInfo, EndpointPlan, Failure, FailureKind, Input, ProbedHost,
};
use tokio::sync::{mpsc, watch};

use crate::executor::traits::{Containers, CreateRequest, Endpoints, ExistingContainer, Images, Started, TaskEndpoint};
use crate::peer_images::FetchError;
use crate::testing::task_id;

pub(super) fn node() -> NodeId {
    NodeId::from_random(1)
}

/// A task of the image `web:1`. Odd numbers use the host's network, and even numbers the bridge.
pub(super) fn task(n: u128, desired: TaskState) -> TaskAssignment {
    let mut spec = TaskSpec::default();
    spec.container.image = "web:1".to_owned();
    let status = TaskStatus::new(TaskState::Assigned, "", Timestamp::default());
    TaskAssignment {
        local_network: if n % 2 == 1 {
            LocalNetwork::Host
        } else {
            LocalNetwork::Bridge
        },
        per_host: Vec::new(),
        rollback_image: None,
        rollback_mount_images: Vec::new(),
        has_standby: false,
        reports_cpu: false,
        reports_activity: false,
        route_check: None,
        has_open_requests: false,
        inherits_files: false,
        blocks_egress: false,
        task: Task {
            id: task_id(n),
            meta: Meta::default(),
            spec: Arc::new(spec),
            spec_version: Version(1),
            service: ServiceId::from_random(1),
            service_name: "web".to_owned(),
            service_labels: BTreeMap::new(),
            slot: 1,
            node: Some(node()),
            status,
            desired,
            host_ports: Vec::new(),
            attachments: Vec::new(),
            job_iteration: None,
            failures: 0,
            generic: GenericResources::default(),
        },
    }
}

#[derive(Debug, Default)]
pub(in crate::executor) struct FakeImages {
    pulls: Mutex<u32>,
    pull_error: Mutex<Option<String>>,
}

impl FakeImages {
    pub(super) fn pulls(&self) -> u32 {
        *self.pulls.lock().unwrap()
    }

    pub(super) fn fail_pulls(&self, message: &str) {
        *self.pull_error.lock().unwrap() = Some(message.to_owned());
    }
}

#[boxed_async]
impl Images for FakeImages {
    async fn ensure(
        &self,
        _image: &str,
        _credentials: Option<&PullCredentials>,
        report: &(dyn Fn(String) + Send + Sync),
    ) -> Result<String, Failure> {
        report("half of it".to_owned());
        *self.pulls.lock().unwrap() += 1;
        match &*self.pull_error.lock().unwrap() {
            Some(message) => Err(Failure {
                message: message.clone(),
                kind: FailureKind::Fatal,
            }),
            None => Ok("sha256:1".to_owned()),
        }
    }

    async fn fetch(
        &self,
        image: &str,
        _peer: &ImagePeer,
        report: &(dyn Fn(String) + Send + Sync),
    ) -> Result<String, FetchError> {
        self.ensure(image, None, report).await.map_err(FetchError::Failed)
    }

    fn set_grants(&self, _grants: BTreeSet<ImageGrant>) {}

    fn held(&self) -> Vec<Input> {
        Vec::new()
    }

    fn changes(&self) -> watch::Receiver<()> {
        watch::channel(()).1
    }
}

#[derive(Debug, Default)]
pub(in crate::executor) struct FakeEndpoints {
    torn_down: Mutex<bool>,
    probed: watch::Sender<Vec<NodeId>>,
}

impl FakeEndpoints {
    pub(super) fn is_torn_down(&self) -> bool {
        *self.torn_down.lock().unwrap()
    }

    /// The latest probe targets.
    pub(super) fn probed(&self) -> Vec<NodeId> {
        self.probed.borrow().clone()
    }
}

#[boxed_async]
impl Endpoints for FakeEndpoints {
    async fn existing_networks(&self) -> Result<Vec<NetworkId>, Failure> {
        Ok(Vec::new())
    }
    async fn ensure_network(&self, _: NetworkId, _: &NetworkAssignment) -> Result<(), Failure> {
        Ok(())
    }
    async fn remove_network(&self, _: NetworkId) -> Result<(), Failure> {
        Ok(())
    }
    fn watch(&self, _: mpsc::Sender<Input>) {}

    fn probe(&self, _: Option<NetworkId>, hosts: BTreeMap<NodeId, ProbedHost>) {
        self.probed.send_replace(hosts.into_keys().collect());
    }

    fn existing_floating(&self) -> Result<BTreeSet<IpAddr>, Failure> {
        Ok(BTreeSet::new())
    }

    fn set_floating(&self, _: BTreeMap<IpAddr, FloatingRole>, _: BTreeSet<IpAddr>, _: mpsc::Sender<Input>) {}

    async fn set_peers(&self, _: NetworkId, _: &Peers) -> Result<(), Failure> {
        Ok(())
    }
    async fn set_services(&self, _: &ServiceSet) -> Result<(), Failure> {
        Ok(())
    }
    async fn create(&self, container: &str, _: &EndpointPlan) -> Result<TaskEndpoint, Failure> {
        let namespace = PathBuf::from("/run/netns").join(container);
        Ok(TaskEndpoint {
            info: EndpointInfo::default(),
            namespace,
            interfaces: Vec::new(),
            host: None,
        })
    }
    async fn remove(&self, _: &str) -> Result<(), Failure> {
        Ok(())
    }
    async fn await_ports(&self, _: &Path, _: &BTreeSet<u16>, _: Duration) -> Result<PortReadiness, Failure> {
        Ok(PortReadiness::default())
    }
    async fn adopt(&self, _: Vec<String>) -> Result<Vec<(String, TaskEndpoint)>, Failure> {
        Ok(Vec::new())
    }
    fn note_health_check(&self, _: &str) {}
    async fn verify(&self) -> Result<Vec<String>, Failure> {
        Ok(Vec::new())
    }
    async fn traffic(&self, _: BTreeMap<TaskId, PathBuf>) -> BTreeMap<TaskId, TaskTraffic> {
        BTreeMap::new()
    }
    async fn teardown(&self) -> Result<(), Failure> {
        *self.torn_down.lock().unwrap() = true;
        Ok(())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FakeState {
    Created,
    Running,
    Exited(i32),
    Lost,
}

#[derive(Debug)]
pub(in crate::executor) struct FakeContainers {
    states: watch::Sender<BTreeMap<TaskId, FakeState>>,
    starts: Mutex<BTreeMap<TaskId, u32>>,
    inputs: Mutex<Option<mpsc::Sender<Input>>>,
}

impl Default for FakeContainers {
    fn default() -> Self {
        Self {
            states: watch::channel(BTreeMap::new()).0,
            starts: Mutex::default(),
            inputs: Mutex::default(),
        }
    }
}

impl FakeContainers {
    pub(super) fn state(&self, task: TaskId) -> Option<FakeState> {
        self.states.borrow().get(&task).copied()
    }

    pub(super) fn starts(&self, task: TaskId) -> u32 {
        self.starts.lock().unwrap().get(&task).copied().unwrap_or_default()
    }

    pub(super) async fn until(&self, task: TaskId, state: FakeState) {
        self.states
            .subscribe()
            .wait_for(|states| states.get(&task) == Some(&state))
            .await
            .unwrap();
    }

    pub(super) async fn until_gone(&self, task: TaskId) {
        self.states
            .subscribe()
            .wait_for(|states| !states.contains_key(&task))
            .await
            .unwrap();
    }

    /// Makes a container exit.
    pub(super) async fn exit_container(&self, task: TaskId, code: i32) {
        self.states.send_modify(|states| {
            assert_eq!(states.insert(task, FakeState::Exited(code)), Some(FakeState::Running));
        });
        let inputs = self.inputs.lock().unwrap().clone();
        if let Some(inputs) = inputs {
            let _closed = inputs.send(Input::ContainerExited { task, exit: exit(code) }).await;
        }
    }

    /// Queues an input for the driver without giving it a chance to run.
    pub(super) fn queue(&self, input: Input) {
        self.inputs.lock().unwrap().as_ref().unwrap().try_send(input).unwrap();
    }

    /// Simulates a reboot.
    pub(super) fn lose_all(&self) {
        self.states
            .send_modify(|states| states.values_mut().for_each(|state| *state = FakeState::Lost));
    }

    fn task_of(&self, container: &str) -> TaskId {
        container.parse().unwrap()
    }
}

#[boxed_async]
impl Containers for FakeContainers {
    fn id_of(&self, task: TaskId) -> String {
        task.to_string()
    }

    fn watch(&self, inputs: mpsc::Sender<Input>) {
        *self.inputs.lock().unwrap() = Some(inputs);
    }

    async fn existing(&self) -> Result<Vec<ExistingContainer>, Failure> {
        let found = |(task, state): (&TaskId, &FakeState)| ExistingContainer {
            container: task.to_string(),
            task: *task,
            state: match state {
                FakeState::Created => AdoptedState::Created,
                FakeState::Running => AdoptedState::Running {
                    pid: 5,
                    started_at: Timestamp(1),
                    healthy: true,
                },
                FakeState::Exited(code) => AdoptedState::Exited(exit(*code)),
                FakeState::Lost => AdoptedState::Lost,
            },
            joined: Default::default(),
        };
        Ok(self.states.borrow().iter().map(found).collect())
    }

    async fn hold_lease(&self, _: Duration) -> Result<(), Failure> {
        Ok(())
    }

    async fn create(&self, request: CreateRequest) -> Result<(), Failure> {
        assert_eq!(request.image, "sha256:1");
        self.states.send_modify(|states| {
            assert!(!states.contains_key(&request.task.id), "a second container for a task");
            states.insert(request.task.id, FakeState::Created);
        });
        Ok(())
    }

    fn has_health_check(&self, _: &str) -> bool {
        false
    }

    async fn start(&self, container: &str) -> Result<Started, Failure> {
        let task = self.task_of(container);
        *self.starts.lock().unwrap().entry(task).or_default() += 1;
        self.states.send_modify(|states| {
            assert_eq!(states.insert(task, FakeState::Running), Some(FakeState::Created));
        });
        Ok(Started {
            pid: 5,
            awaits_health: false,
        })
    }

    async fn run_hooks(&self, _: &str, _: shoal_worker_core::HookRun) -> Result<(), String> {
        Ok(())
    }

    async fn stop(&self, container: &str, _: Option<String>, _: Duration) -> Result<(), Failure> {
        self.exit_container(self.task_of(container), 143).await;
        Ok(())
    }

    async fn remove(&self, container: &str, _: bool) -> Result<(), Failure> {
        let task = self.task_of(container);
        self.states.send_modify(|states| {
            assert_ne!(
                states.remove(&task),
                Some(FakeState::Running),
                "a running container is removed"
            );
        });
        Ok(())
    }
}

fn exit(code: i32) -> ContainerExit {
    ContainerExit {
        exit: TaskExit {
            code,
            oom_killed: false,
            logged_error: None,
        },
        signal: None,
        started_at: Timestamp(1),
        finished_at: Timestamp(2),
    }
}
