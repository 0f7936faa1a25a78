//! A fake swarm with one manager.

use bytes::Bytes;
use shoal_api::types::{
    BackupRequest, BackupSummary, EngineDescription, Filters, HostVerification, InitRequest, JoinRequest, JoinTokens,
    MaintenanceRequest, MaintenanceRun, ManagerStatus, NetworkCreateRequest, NetworkCreateResponse,
    NetworkPruneResponse, NetworkResource, Node, NodeDescription, NodeRole, NodeSpec, NodeState, NodeStatus, Platform,
    Reachability, RestoreQuery, Swarm, SwarmSpec, Version, Volume, VolumeCreateRequest, VolumeListResponse,
};
use shoal_api::{
    ApiError, NetworkBackend, NetworkInspectQuery, OtherOptions, PruneQuery, SwarmBackend, SwarmUpdateQuery,
    VolumeBackend,
};
use shoal_boxed_async::boxed_async;

use super::{Fake, NODE_ID, no_such, time};

pub(crate) fn node() -> Node {
    Node {
        id: NODE_ID.into(),
        version: Version { index: 9 },
        created_at: time(1),
        updated_at: time(2),
        spec: NodeSpec {
            role: NodeRole::Manager,
            ..NodeSpec::default()
        },
        description: NodeDescription {
            hostname: "host-1".into(),
            platform: Platform {
                architecture: "x86_64".into(),
                os: "linux".into(),
            },
            engine: EngineDescription {
                engine_version: "0.1.0".into(),
                ..EngineDescription::default()
            },
            ..NodeDescription::default()
        },
        status: NodeStatus {
            state: NodeState::Ready,
            addr: "10.0.0.1".into(),
            ..NodeStatus::default()
        },
        manager_status: Some(ManagerStatus {
            leader: true,
            reachability: Reachability::Reachable,
            addr: "10.0.0.1:2377".into(),
        }),
    }
}

fn only_node(id: &str) -> Result<(), ApiError> {
    if [NODE_ID, "host-1"].contains(&id) {
        Ok(())
    } else {
        Err(no_such("node", id))
    }
}

#[boxed_async]
impl SwarmBackend for Fake {
    async fn inspect_swarm(&self) -> Result<Swarm, ApiError> {
        self.record("inspect_swarm()".into());
        let join_tokens = JoinTokens {
            worker: "SWMTKN-1-w".into(),
            manager: "SWMTKN-1-m".into(),
        };
        Ok(Swarm {
            join_tokens,
            ..Swarm::default()
        })
    }

    async fn init_swarm(&self, request: InitRequest) -> Result<String, ApiError> {
        self.record(format!(
            "init_swarm({:?}, {:?})",
            request.listen_addr, request.default_addr_pool
        ));
        Ok(NODE_ID.into())
    }

    async fn join_swarm(&self, request: JoinRequest) -> Result<(), ApiError> {
        self.record(format!("join_swarm({request:?})"));
        Err(ApiError::unavailable(
            "This node is already part of a swarm. Use \"docker swarm leave\" to leave this swarm",
        ))
    }

    async fn leave_swarm(&self, force: bool) -> Result<(), ApiError> {
        self.record(format!("leave_swarm({force})"));
        if !force {
            self.leaving.acquire().await.unwrap().forget();
            self.record("left the swarm".into());
        }
        Ok(())
    }

    async fn update_swarm(&self, query: SwarmUpdateQuery, spec: SwarmSpec) -> Result<(), ApiError> {
        self.record(format!("update_swarm({query:?}, {:?})", spec.name));
        Ok(())
    }

    async fn unlock_key(&self) -> Result<String, ApiError> {
        self.record("unlock_key()".into());
        Ok(String::new())
    }

    async fn unlock_swarm(&self, key: String) -> Result<(), ApiError> {
        self.record(format!("unlock_swarm({key:?})"));
        Err(ApiError::conflict("swarm is not locked"))
    }

    async fn backup_swarm(&self, request: BackupRequest) -> Result<Bytes, ApiError> {
        self.record(format!("backup_swarm({request:?})"));
        Ok(vec![7; 600_000].into())
    }

    async fn restore_swarm(&self, query: RestoreQuery, file: Bytes) -> Result<BackupSummary, ApiError> {
        self.record(format!(
            "restore_swarm({query:?}, {} bytes, {:?})",
            file.len(),
            query.passphrase
        ));
        Ok(BackupSummary {
            services: 3,
            ..BackupSummary::default()
        })
    }

    async fn list_nodes(&self, filters: Filters) -> Result<Vec<Node>, ApiError> {
        self.record(format!("list_nodes({})", filters.to_json()));
        Ok(vec![node()])
    }

    async fn inspect_node(&self, id: &str) -> Result<Node, ApiError> {
        self.record(format!("inspect_node({id})"));
        only_node(id).map(|()| node())
    }

    async fn update_node(&self, id: &str, version: u64, spec: NodeSpec) -> Result<(), ApiError> {
        self.record(format!("update_node({id}, {version}, {spec:?})"));
        only_node(id)
    }

    async fn maintenance(&self) -> Result<Option<MaintenanceRun>, ApiError> {
        Ok(None)
    }

    async fn maintain(&self, request: MaintenanceRequest) -> Result<Option<MaintenanceRun>, ApiError> {
        self.record(format!("maintain({request:?})"));
        Ok(None)
    }

    async fn renew_maintenance(&self, token: String) -> Result<Option<MaintenanceRun>, ApiError> {
        self.record(format!("renew_maintenance({token})"));
        Ok(None)
    }

    async fn remove_node(&self, id: &str, force: bool) -> Result<(), ApiError> {
        self.record(format!("remove_node({id}, {force})"));
        only_node(id)
    }
}

#[boxed_async]
impl NetworkBackend for Fake {
    async fn list_networks(&self, filters: Filters) -> Result<Vec<NetworkResource>, ApiError> {
        self.record(format!("list_networks({})", filters.to_json()));
        Ok(vec![host_network()])
    }

    async fn inspect_network(&self, id: &str, query: NetworkInspectQuery) -> Result<NetworkResource, ApiError> {
        self.record(format!("inspect_network({id}, {query:?})"));
        if id == "host" {
            Ok(host_network())
        } else {
            Err(no_such("network", id))
        }
    }

    async fn create_network(&self, request: NetworkCreateRequest) -> Result<NetworkCreateResponse, ApiError> {
        self.record(format!("create_network({})", request.name));
        Ok(NetworkCreateResponse {
            id: "net1".into(),
            warning: String::new(),
        })
    }

    async fn remove_network(&self, id: &str) -> Result<(), ApiError> {
        self.record(format!("remove_network({id})"));
        Ok(())
    }

    async fn verify_networks(&self) -> Result<Vec<HostVerification>, ApiError> {
        let differences = vec!["host of 10.0.0.3: found nothing, expected 192.168.0.2".to_owned()];
        let host = HostVerification {
            node_id: NODE_ID.into(),
            hostname: "host-1".into(),
            state: "differs".into(),
            differences,
        };
        Ok(vec![host])
    }

    async fn prune_networks(&self, query: PruneQuery) -> Result<NetworkPruneResponse, ApiError> {
        self.record(format!(
            "prune_networks({:?}, {})",
            query.until.map(|until| until.unix_nanos()),
            query.filters.to_json()
        ));
        Ok(NetworkPruneResponse {
            networks_deleted: Some(vec!["old".into()]),
        })
    }
}

#[boxed_async]
impl VolumeBackend for Fake {
    async fn create_volume(&self, request: VolumeCreateRequest, _: OtherOptions) -> Result<Volume, ApiError> {
        self.record(format!("create_volume({}, {:?})", request.name, request.labels));
        Ok(Volume {
            name: request.name,
            driver: "local".into(),
            scope: "local".into(),
            ..Volume::default()
        })
    }

    async fn update_volume(&self, name: &str, _: u64, _: shoal_api::types::NodeAvailability) -> Result<(), ApiError> {
        Err(ApiError::not_found(format!("get {name}: no such volume")))
    }

    async fn remove_volume(&self, name: &str, force: bool) -> Result<(), ApiError> {
        self.record(format!("remove_volume({name}, {force})"));
        Ok(())
    }

    async fn inspect_plugin_volume(&self, _name: &str) -> Result<Option<Volume>, ApiError> {
        Ok(None)
    }

    async fn list_volumes(&self, filters: Filters) -> Result<VolumeListResponse, ApiError> {
        self.record(format!("list_volumes({})", filters.to_json()));
        let volume = Volume {
            name: "data".into(),
            driver: "local".into(),
            scope: "local".into(),
            ..Volume::default()
        };
        Ok(VolumeListResponse {
            volumes: vec![volume],
            warnings: None,
        })
    }
}

fn host_network() -> NetworkResource {
    NetworkResource {
        name: "host".into(),
        id: "hostnet".into(),
        scope: "local".into(),
        driver: "host".into(),
        created: time(1),
        ..NetworkResource::default()
    }
}
