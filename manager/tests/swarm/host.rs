//! The hosts of a test swarm. Each has a directory, a certificate and possibly a running manager.

use std::sync::Arc;
use std::time::Duration;

use rustls::ClientConfig;
use shoal_manager::ca::{JoinToken, KeyAndRequest, TokenSecret};
use shoal_manager::keys::DataKey;
use shoal_manager::tls::{ManagerConnector, NodeTls};
use shoal_manager::{InitParameters, Leadership, Manager, ManagerConfig, ManagerHandle};
use shoal_proto::grpc::certificate_authority_client::CertificateAuthorityClient;
use shoal_proto::grpc::{IssueReply, IssueRequest};
use shoal_proto::model::{
    Availability, ClusterSpec, ControlError, ControlReply, ControlRequest, Id, JoinTokens, NodeDescription, NodeId,
    Role, Sensitive, ServiceId, ServiceSpec,
};
use tempfile::TempDir;
use tokio::time::timeout;
use tonic::Status;

use crate::credentials::{Authority, node_tls};

/// Far longer than any step takes, even on a busy machine.
pub(crate) const DEADLINE: Duration = Duration::from_secs(60);

pub(crate) async fn with_deadline<T>(what: &str, work: impl Future<Output = T>) -> T {
    timeout(DEADLINE, work)
        .await
        .unwrap_or_else(|_| panic!("timed out waiting for {what}"))
}

/// A test swarm's CA, join tokens and settings.
#[derive(Debug)]
pub(crate) struct Swarm {
    pub(crate) authority: Authority,
    pub(crate) tokens: JoinTokens,
    pub(crate) spec: ClusterSpec,
}

/// A host that is, or was, a manager.
#[derive(Debug)]
pub(crate) struct TestHost {
    pub(crate) node: NodeId,
    pub(crate) tls: NodeTls,
    pub(crate) directory: TempDir,
    pub(crate) address: String,
    pub(crate) manager: Option<Manager>,
}

impl Swarm {
    pub(crate) fn new() -> Arc<Self> {
        Self::with(ClusterSpec::default())
    }

    pub(crate) fn with(spec: ClusterSpec) -> Arc<Self> {
        // Logs are filtered by RUST_LOG and shown for failing tests. Only the first test's initialization succeeds.
        let _ = tracing_subscriber::fmt()
            .with_env_filter(tracing_subscriber::EnvFilter::from_default_env())
            .with_test_writer()
            .try_init();
        let authority = Authority::new();
        let token = || JoinToken::new(authority.root.certificate_pem(), TokenSecret(rand::random())).to_text();
        let tokens = JoinTokens {
            worker: token(),
            manager: token(),
        };
        Arc::new(Self {
            authority,
            tokens,
            spec,
        })
    }

    /// Starts the first manager.
    pub(crate) async fn bootstrap(&self) -> TestHost {
        let node = NodeId::from_random(rand::random());
        let tls = self.authority.tls(node, Role::Manager);
        let mut host = TestHost::new(node, tls);
        let manager = Manager::bootstrap(self.config(&host), self.init()).await.unwrap();
        host.address = manager.listen_address().to_string();
        host.manager = Some(manager);
        host
    }

    /// Adds a manager using the join token.
    pub(crate) async fn join(&self, through: &str) -> TestHost {
        let (node, tls) = self.admit(through, &self.tokens.manager).await.unwrap();
        let mut host = TestHost::new(node, tls);
        host.join(self, through).await;
        host
    }

    /// Starts three managers and waits until they are connected voters with a leader.
    pub(crate) async fn three_managers(&self) -> [TestHost; 3] {
        let first = self.bootstrap().await;
        let second = self.join(&first.address).await;
        let third = self.join(&second.address).await;
        let hosts = [first, second, third];
        for host in &hosts {
            let all_reach = |status: &shoal_manager::LocalStatus| {
                status.members.len() == 3
                    && status.members.iter().all(|member| member.is_voter)
                    && status
                        .members
                        .iter()
                        .all(|m| m.reachability == shoal_proto::model::Reachability::Reachable)
                    && status.members.iter().any(|m| m.is_leader)
            };
            with_deadline("three managers", host.handle().wait_for_status(all_reach))
                .await
                .unwrap();
        }
        hosts
    }

    /// Obtains a node certificate with a join token.
    pub(crate) async fn admit(&self, through: &str, token: &Sensitive) -> Result<(NodeId, NodeTls), Status> {
        admit(&self.authority.anonymous(), through, &token.0).await
    }

    pub(crate) async fn issue(&self, through: &str, request_pem: &str, token: &str) -> Result<IssueReply, Status> {
        issue(&self.authority.anonymous(), through, request_pem, token).await
    }

    pub(crate) fn init(&self) -> InitParameters {
        InitParameters {
            spec: self.spec.clone(),
            root_ca: self.authority.root.to_stored(),
            join_tokens: self.tokens.clone(),
            unlock_key: None,
            default_address_pool: vec!["10.0.0.0/8".parse().unwrap()],
            subnet_size: 24,
            data_path_port: 4789,
            description: NodeDescription {
                hostname: "first".to_owned(),
                ..NodeDescription::default()
            },
            availability: Availability::Active,
            data_path_address: "127.0.0.1".to_owned(),
        }
    }

    pub(crate) fn config(&self, host: &TestHost) -> ManagerConfig {
        ManagerConfig {
            on_idle: || (),
            other_protocol: None,
            node: host.node,
            cluster: self.authority.cluster,
            listen: host.address.parse().unwrap(),
            advertise: host.address.clone(),
            data_dir: host.directory.path().join("swarm"),
            data_keys: DataKey([9; 32]).into(),
            tls: host.tls.clone(),
            plugins: shoal_plugin::Plugins::default(),
        }
    }
}

impl TestHost {
    pub(crate) fn new(node: NodeId, tls: NodeTls) -> Self {
        let directory = TempDir::new().unwrap();
        Self {
            node,
            tls,
            directory,
            address: "127.0.0.1:0".to_owned(),
            manager: None,
        }
    }

    /// Joins the Raft group with this host's credentials.
    pub(crate) async fn join(&mut self, swarm: &Swarm, through: &str) {
        let remotes = [through.to_owned()];
        let joined = Manager::join(swarm.config(self), &remotes);
        let manager = with_deadline("a manager to join", joined).await.unwrap();
        self.address = manager.listen_address().to_string();
        self.manager = Some(manager);
    }

    /// Starts from disk.
    pub(crate) async fn start(&mut self, swarm: &Swarm) {
        self.manager = Some(Manager::start(swarm.config(self)).await.unwrap());
    }

    /// Stops the manager as a crash would.
    pub(crate) async fn kill(&mut self) {
        with_deadline("a manager to exit", self.manager.take().unwrap().abort()).await;
    }

    pub(crate) fn handle(&self) -> ManagerHandle {
        self.manager.as_ref().unwrap().handle()
    }

    pub(crate) async fn wait_until_leader(&self) {
        let mut leadership = self.handle().leadership();
        let leads = leadership.wait_for(|leadership| matches!(leadership, Leadership::Leader));
        with_deadline("leadership", leads).await.unwrap();
    }
}

/// Obtains a node certificate with a join token, from any manager that `client` trusts.
pub(crate) async fn admit(client: &Arc<ClientConfig>, through: &str, token: &str) -> Result<(NodeId, NodeTls), Status> {
    let key_and_request = KeyAndRequest::generate().unwrap();
    let reply = issue(client, through, &key_and_request.request_pem, token).await?;
    let tls = node_tls(&reply.root_pem, &reply.certificate_pem, &key_and_request.key_pem.0);
    Ok((reply.node_id.parse().unwrap(), tls))
}

async fn issue(
    client: &Arc<ClientConfig>,
    through: &str,
    request_pem: &str,
    token: &str,
) -> Result<IssueReply, Status> {
    let channel = ManagerConnector::new(client).connect(through).await.unwrap();
    let request = IssueRequest {
        request_pem: request_pem.to_owned(),
        token: token.to_owned(),
        availability: String::new(),
        node_id: String::new(),
    };
    let issued = with_deadline("a certificate", CertificateAuthorityClient::new(channel).issue(request)).await?;
    Ok(issued.into_inner())
}

/// Returns the indexes of the leader and of the other hosts.
pub(crate) fn leader_of(hosts: &[TestHost]) -> (usize, Vec<usize>) {
    let is_leader = |host: &&TestHost| host.manager.is_some() && host.handle().local_status().is_leader;
    let leader = hosts.iter().position(|host| is_leader(&host)).unwrap();
    (leader, (0..hosts.len()).filter(|index| *index != leader).collect())
}

pub(crate) fn service(name: &str) -> ServiceSpec {
    let mut spec = ServiceSpec {
        name: name.to_owned(),
        ..ServiceSpec::default()
    };
    spec.task.container.image = "registry.example/web:1".to_owned();
    spec
}

pub(crate) async fn create(handle: &ManagerHandle, name: &str) -> Result<ServiceId, ControlError> {
    let request = ControlRequest::CreateService {
        spec: Box::new(service(name)),
    };
    match with_deadline("a reply", handle.call(request)).await? {
        (ControlReply::ServiceCreated { service, .. }, _) => Ok(service),
        other => panic!("unexpected reply: {other:?}"),
    }
}

pub(crate) async fn service_names(handle: &ManagerHandle) -> Vec<String> {
    match with_deadline("a reply", handle.call(ControlRequest::ListServices))
        .await
        .unwrap()
    {
        (ControlReply::Services(services), _) => {
            let mut names: Vec<String> = services.into_iter().map(|view| view.service.spec.name).collect();
            names.sort();
            names
        }
        other => panic!("unexpected reply: {other:?}"),
    }
}
