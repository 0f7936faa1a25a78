//! API backend for the swarm, its nodes and this node's membership.

use bytes::Bytes;
use rand::RngExt;
use shoal_api::types::{
    BackupRequest, BackupSummary, Filters, InitRequest, JoinRequest, MaintenanceRequest, MaintenanceRun, Node,
    NodeSpec, RestoreQuery, Swarm, SwarmSpec,
};
use shoal_api::{ApiError, SwarmBackend, SwarmUpdateQuery};
use shoal_boxed_async::boxed_async;
use shoal_manager::MemberStatus;
use shoal_manager::ca::{JoinToken, TokenSecret};
use shoal_manager::keys::UnlockKey;
use shoal_manager::signing::Signer;
use shoal_proto::model::{ClusterSpec, ControlRequest, NodeView, Reachability, Role, Rotation, Version};
use shoal_worker::WorkerHandle;

use super::control::bad_request;
use super::plugins::check_log_plugin;
use super::repository_restore::restore_from_repository;
use super::swarm_backup::{create_backup, restore_backup};
use crate::convert;
use crate::swarm::address::{self, AddressFlags};
use crate::swarm::{InitParameters, JoinParameters, Membership, SwarmError, SwarmHandle, now};

/// Manages the swarm's settings, its nodes and this node's membership.
pub(super) struct SwarmAdmin {
    pub(super) swarm: SwarmHandle,
    pub(super) worker: WorkerHandle,
}

#[boxed_async]
impl SwarmBackend for SwarmAdmin {
    async fn inspect_swarm(&self) -> Result<Swarm, ApiError> {
        let control = self.swarm.control()?;
        let (cluster, roots) = control.cluster_and_roots().await?;
        Ok(Swarm {
            cluster: convert::cluster_info(&cluster, roots.desired()),
            join_tokens: convert::join_tokens(&cluster),
        })
    }

    async fn init_swarm(&self, mut request: InitRequest) -> Result<String, ApiError> {
        let is_recovery = request.force_new_cluster && self.swarm.view().membership != Membership::Inactive;
        refuse_custom_root(&request.spec)?;
        request.spec.encryption_config.auto_lock_managers |= request.auto_lock_managers;
        let parameters = InitParameters {
            addresses: AddressFlags {
                listen: request.listen_addr,
                advertise: request.advertise_addr,
                data_path: request.data_path_addr,
            },
            data_path_port: request.data_path_port,
            spec: convert::cluster_spec(request.spec.clone(), &ClusterSpec::default()).map_err(bad_request)?,
            availability: convert::availability(request.availability),
            default_address_pool: request.default_addr_pool,
            subnet_size: request.subnet_size,
        };
        let result = if is_recovery {
            self.swarm.recover(parameters).await
        } else {
            self.swarm.init(parameters).await
        };
        let node = result.map_err(membership_error)?;
        if is_recovery && let Err(mut error) = self.apply_recovery_settings(request.spec).await {
            error.message.insert_str(
                0,
                "the swarm was recovered, but its settings were not changed (see 'docker swarm update'): ",
            );
            return Err(error);
        }
        Ok(node.to_string())
    }

    async fn join_swarm(&self, request: JoinRequest) -> Result<(), ApiError> {
        let parameters = JoinParameters {
            addresses: AddressFlags {
                listen: request.listen_addr,
                advertise: request.advertise_addr,
                data_path: request.data_path_addr,
            },
            remotes: request
                .remote_addrs
                .iter()
                .map(|remote| address::remote(remote))
                .collect(),
            token: request.join_token,
            availability: convert::availability(request.availability),
        };
        self.swarm.join(parameters).await.map_err(membership_error)
    }

    async fn leave_swarm(&self, force: bool) -> Result<(), ApiError> {
        if !force {
            self.check_can_leave_safely()?;
        }
        self.swarm.leave().await.map_err(membership_error)
    }

    async fn update_swarm(&self, query: SwarmUpdateQuery, spec: SwarmSpec) -> Result<(), ApiError> {
        self.change_settings(query, spec, &ClusterSpec::default()).await
    }

    async fn unlock_key(&self) -> Result<String, ApiError> {
        let key = self.swarm.control()?.cluster().await?.unlock_key;
        Ok(key.map(|key| key.0).unwrap_or_default())
    }

    async fn unlock_swarm(&self, key: String) -> Result<(), ApiError> {
        self.swarm.unlock(key).await.map_err(membership_error)
    }

    async fn backup_swarm(&self, request: BackupRequest) -> Result<Bytes, ApiError> {
        create_backup(&self.swarm, request).await
    }

    async fn restore_swarm(&self, query: RestoreQuery, file: Bytes) -> Result<BackupSummary, ApiError> {
        if !query.from_repository {
            return restore_backup(&self.swarm, query, file).await;
        }
        // Refuse before the backup's images take over any of this node's tags.
        if !query.dry_run && self.swarm.view().membership != Membership::Inactive {
            return Err(membership_error(SwarmError::Member));
        }
        restore_from_repository(&self.swarm, &self.worker, query, file).await
    }

    async fn list_nodes(&self, filters: Filters) -> Result<Vec<Node>, ApiError> {
        let control = self.swarm.control()?;
        let (_, roots) = control.cluster_and_roots().await?;
        let matching = control
            .nodes()
            .await?
            .into_iter()
            .filter(|view| matches(view, &filters));
        Ok(matching.map(|view| convert::node(view, &roots)).collect())
    }

    async fn inspect_node(&self, id: &str) -> Result<Node, ApiError> {
        let control = self.swarm.control()?;
        let own_id = self.swarm.view().node.map(|node| node.to_string());
        let reference = if id == "self" {
            own_id.unwrap_or_else(|| id.to_owned())
        } else {
            id.to_owned()
        };
        let (_, roots) = control.cluster_and_roots().await?;
        Ok(convert::node(control.node(&reference).await?, &roots))
    }

    async fn update_node(&self, id: &str, version: u64, spec: NodeSpec) -> Result<(), ApiError> {
        let control = self.swarm.control()?;
        let node = control.node(id).await?.node.id;
        let request = ControlRequest::UpdateNode {
            node,
            version: Version(version),
            spec: convert::node_spec(spec),
        };
        control.execute(request).await
    }

    async fn maintenance(&self) -> Result<Option<MaintenanceRun>, ApiError> {
        let view = self
            .swarm
            .control()?
            .maintenance(ControlRequest::GetMaintenance)
            .await?;
        Ok(view.map(convert::api_maintenance))
    }

    async fn maintain(&self, request: MaintenanceRequest) -> Result<Option<MaintenanceRun>, ApiError> {
        let request = Box::new(convert::maintenance_request(request)?);
        let view = self
            .swarm
            .control()?
            .maintenance(ControlRequest::Maintain { request })
            .await?;
        Ok(view.map(convert::api_maintenance))
    }

    async fn renew_maintenance(&self, token: String) -> Result<Option<MaintenanceRun>, ApiError> {
        let request = Box::new(shoal_proto::model::MaintenanceRequest::Renew { token });
        let view = self
            .swarm
            .control()?
            .maintenance(ControlRequest::Maintain { request })
            .await?;
        Ok(view.map(convert::api_maintenance))
    }

    async fn remove_node(&self, id: &str, force: bool) -> Result<(), ApiError> {
        self.swarm
            .control()?
            .execute(ControlRequest::RemoveNode {
                reference: id.to_owned(),
                force,
            })
            .await
    }
}

impl SwarmAdmin {
    /// Updates the swarm settings. Fields that `spec` leaves unset come from `base`.
    async fn change_settings(
        &self,
        query: SwarmUpdateQuery,
        mut spec: SwarmSpec,
        base: &ClusterSpec,
    ) -> Result<(), ApiError> {
        let control = self.swarm.control()?;
        let current = control.cluster().await?;
        let root = &current.root_ca.certificate_pem;
        let new_token = || JoinToken::new(root, TokenSecret(rand::rng().random())).to_text();
        let requested_root =
            convert::rotation_target(&spec.ca_config, current.spec.ca.force_rotate).map_err(bad_request)?;
        // An external CA without a certificate is taken to sign for the current root.
        for external in &mut spec.ca_config.external_cas {
            if external.ca_cert.trim().is_empty() {
                external.ca_cert.clone_from(root);
            }
        }
        let spec = convert::cluster_spec(spec, base).map_err(bad_request)?;
        check_log_plugin(
            &self.swarm.control()?,
            &self.worker,
            spec.log_driver.as_ref(),
            current.spec.log_driver.as_ref(),
        )
        .await?;
        let signer = Signer::new(&current.root_ca, &spec, Some(control.manager().client_cert_resolver()));
        let root_change = signer.plan_change(&current.spec, requested_root, now()).await;
        let has_autolock = spec.autolock_managers;
        let wants_new_key = query.rotate.unlock_key || current.unlock_key.is_none();
        let unlock_key = (has_autolock && wants_new_key).then(UnlockKey::generate);
        let rotation = Rotation {
            worker: query.rotate.worker_token.then(new_token),
            manager: query.rotate.manager_token.then(new_token),
            unlock_key: unlock_key.as_ref().map(UnlockKey::to_text),
            root: root_change.map_err(|error| ApiError::invalid_parameter(ApiError::from_source(&error).message))?,
        };
        let request = ControlRequest::UpdateCluster {
            version: Version(query.version),
            spec: Box::new(spec),
            rotation,
        };
        control.execute(request).await?;
        // Respond only once this manager has taken up the new unlock key, or the lack of one.
        if unlock_key.is_some() || !has_autolock {
            self.swarm.wait_for_unlock_key(unlock_key.as_ref()).await;
        }
        Ok(())
    }

    /// Applies the settings given with `--force-new-cluster` to the recovered swarm.
    async fn apply_recovery_settings(&self, mut spec: SwarmSpec) -> Result<(), ApiError> {
        let current = self.swarm.control()?.cluster().await?;
        // Zero means that the request leaves the counter unset. A changed counter would rotate the root CA.
        if spec.ca_config.force_rotate == 0 {
            spec.ca_config.force_rotate = current.spec.ca.force_rotate;
        }
        if convert::cluster_spec(spec.clone(), &current.spec).map_err(bad_request)? == current.spec {
            return Ok(());
        }
        let query = SwarmUpdateQuery {
            version: current.meta.version.0,
            rotate: Default::default(),
        };
        self.change_settings(query, spec, &current.spec).await
    }

    /// Fails if this node is or may be a manager, which needs `--force` to leave.
    fn check_can_leave_safely(&self) -> Result<(), ApiError> {
        if self.swarm.view().membership == Membership::Locked {
            return Err(ApiError::unavailable(LEAVE_WHILE_LOCKED));
        }
        self.check_swarm_state_is_loaded()?;
        if let Ok(control) = self.swarm.control() {
            let members = control.manager().local_status().members;
            return Err(ApiError::unavailable(leave_warning(&members)));
        }
        Ok(())
    }

    /// Fails if this node may have a Raft log that it could not load. Leaving the swarm would delete the log.
    fn check_swarm_state_is_loaded(&self) -> Result<(), ApiError> {
        let view = self.swarm.view();
        let may_be_manager = view.node.is_none() || view.role == Role::Manager;
        if view.membership == Membership::Error && view.manager.is_none() && may_be_manager {
            let cause = &view.error;
            return Err(ApiError::unavailable(format!(
                "leaving deletes this node's swarm state, which is not loaded ({cause}); use `--force` to leave anyway"
            )));
        }
        Ok(())
    }
}

/// Fails if the settings of `swarm init` supply a root CA.
fn refuse_custom_root(spec: &SwarmSpec) -> Result<(), ApiError> {
    // A changed `ForceRotate` counter would also request a new root. Compare the counter with itself, so that any value
    // is accepted here.
    let unchanged_counter = spec.ca_config.force_rotate;
    let requested_root = convert::rotation_target(&spec.ca_config, unchanged_counter).map_err(bad_request)?;
    if requested_root.is_some() {
        return Err(ApiError::invalid_parameter(
            "a new swarm generates its own root certificate: replace it afterwards with 'docker swarm ca --rotate'",
        ));
    }
    Ok(())
}

fn matches(view: &NodeView, filters: &Filters) -> bool {
    let node = &view.node;
    let role = match node.role {
        Role::Worker => "worker",
        Role::Manager => "manager",
    };
    let engine_labels = node.description.engine_labels.clone().into_iter().collect();
    let labels = node.spec.labels.clone().into_iter().collect();
    filters.matches_prefix("id", &node.id.to_string())
        && filters.matches_prefix("name", &node.description.hostname)
        && filters.matches_exact("role", role)
        && filters.matches_exact("membership", "accepted")
        && filters.matches_labels("label", &engine_labels)
        && filters.matches_labels("node.label", &labels)
}

/// Returns Docker's error message for a manager that tries to leave without `--force`.
fn leave_warning(members: &[MemberStatus]) -> String {
    let managers = members.len();
    let mut text = "You are attempting to leave the swarm on a node that is participating as a manager. ".to_owned();
    if managers <= 1 {
        text.push_str(
            "Removing the last manager erases all current state of the swarm. Use `--force` to ignore this message. ",
        );
        return text;
    }
    let reachable = members
        .iter()
        .filter(|member| member.reachability == Reachability::Reachable);
    // This manager is among the reachable ones.
    let left = reachable.count().saturating_sub(1);
    let quorum = managers / 2 + 1;
    if left < quorum {
        text.push_str(&format!(
            "Removing this node leaves {left} managers out of {managers}. Without a Raft quorum your swarm will be \
             inaccessible. "
        ));
    }
    text.push_str(
        "The only way to restore a swarm that has lost consensus is to reinitialize it with `--force-new-cluster`. \
         Use `--force` to suppress this message.",
    );
    text
}

/// Converts a membership error to an API error with the status that Docker uses.
pub(super) fn membership_error(error: SwarmError) -> ApiError {
    match error {
        SwarmError::UnlockKey(_) => return ApiError::unauthorized(error.to_string()),
        SwarmError::NotLocked => return ApiError::conflict(error.to_string()),
        _ => {}
    }
    let chain = ApiError::from_source(&error).message;
    if error.is_invalid_request() {
        ApiError::invalid_parameter(chain)
    } else {
        ApiError::unavailable(chain)
    }
}

/// Docker's error message for leaving a locked swarm without `--force`.
const LEAVE_WHILE_LOCKED: &str =
    "Swarm is encrypted and locked. Please unlock it first or use `--force` to ignore this message.";
