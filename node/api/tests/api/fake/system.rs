//! Fake daemon information and events.

use futures_util::StreamExt as _;
use shoal_api::types::{
    AuthConfig, AuthStatus, Commit, DoctorCheck, DoctorReport, DoctorStatus, LocalNodeState, Peer, PluginsInfo,
    RuntimeInfo, SwarmInfo, SystemInfo, SystemVersion, Timestamp, VersionComponent,
};
use shoal_api::{ApiError, EventFeed, SwarmMembership, SystemBackend};
use shoal_boxed_async::boxed_async;
use tokio::sync::broadcast::error::RecvError;

use super::{Fake, NODE_ID};

#[boxed_async]
impl SystemBackend for Fake {
    fn server_version(&self) -> String {
        "0.1.0".into()
    }

    fn swarm_membership(&self) -> SwarmMembership {
        SwarmMembership {
            state: LocalNodeState::Active,
            manager: true,
        }
    }

    async fn version(&self) -> Result<SystemVersion, ApiError> {
        self.record("version()".into());
        Ok(SystemVersion {
            version: "0.1.0".into(),
            os: "linux".into(),
            arch: "amd64".into(),
            kernel_version: "6.18.0".into(),
            components: vec![VersionComponent {
                name: "Engine".into(),
                version: "0.1.0".into(),
                details: [("Os".into(), "linux".into()), ("Arch".into(), "amd64".into())].into(),
            }],
            ..SystemVersion::default()
        })
    }

    async fn info(&self) -> Result<SystemInfo, ApiError> {
        self.record("info()".into());
        Ok(SystemInfo {
            id: "engine".into(),
            containers: 1,
            containers_running: 1,
            images: 1,
            driver: "overlay2".into(),
            plugins: PluginsInfo {
                network: vec!["host".into()],
                ..PluginsInfo::default()
            },
            cgroup_driver: "cgroupfs".into(),
            cgroup_version: "1".into(),
            kernel_version: "6.18.0".into(),
            operating_system: "Debian".into(),
            os_type: "linux".into(),
            architecture: "x86_64".into(),
            n_cpu: 2,
            mem_total: 1 << 30,
            name: "host-1".into(),
            server_version: "0.1.0".into(),
            default_runtime: "shoal".into(),
            runtimes: [("shoal".into(), RuntimeInfo::default())].into(),
            runc_commit: Commit { id: "none".into() },
            swarm: SwarmInfo {
                node_id: NODE_ID.into(),
                node_addr: "10.0.0.1".into(),
                local_node_state: LocalNodeState::Active,
                control_available: true,
                nodes: 1,
                managers: 1,
                remote_managers: Some(vec![Peer {
                    node_id: NODE_ID.into(),
                    addr: "10.0.0.1:2377".into(),
                }]),
                ..SwarmInfo::default()
            },
            ..SystemInfo::default()
        })
    }

    async fn doctor(&self) -> Result<DoctorReport, ApiError> {
        self.record("doctor()".into());
        let name = "clock".into();
        let message = "not synchronized".into();
        let fix = "enable NTP".into();
        Ok(DoctorReport {
            checks: vec![DoctorCheck {
                name,
                kind: None,
                status: DoctorStatus::Warning,
                message,
                fix,
            }],
        })
    }

    async fn shut_down_host(&self) -> Result<(), ApiError> {
        self.record("shut_down_host()".into());
        Ok(())
    }

    async fn authenticate(&self, auth: AuthConfig) -> Result<AuthStatus, ApiError> {
        self.record(format!("authenticate({auth:?})"));
        if auth.password != "right" {
            return Err(ApiError::unauthorized("incorrect username or password"));
        }
        Ok(AuthStatus {
            status: "Login Succeeded".into(),
            ..AuthStatus::default()
        })
    }

    async fn events(&self, _since: Option<Timestamp>) -> Result<EventFeed, ApiError> {
        let state = self.record_and_lock("events()".into());
        let live = futures_util::stream::unfold(self.events.subscribe(), |mut receiver| async move {
            match receiver.recv().await {
                Ok(event) => Some((Ok(event), receiver)),
                Err(RecvError::Closed) => None,
                Err(lagged) => Some((Err(ApiError::system(lagged.to_string())), receiver)),
            }
        });
        Ok(EventFeed {
            past: state.past_events.clone(),
            live: live.boxed(),
        })
    }
}
