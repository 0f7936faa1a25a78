//! Converts the swarm's settings.

use shoal_api::types;
use shoal_proto::model::{CaConfig, Cluster, ClusterSpec, RaftConfig};

use super::ca::{api_external_ca, external_ca};
use super::task_spec::{api_log_driver, log_driver};
use super::validation::{ValidationError, duration, meta, nanoseconds};

/// Converts a client's swarm spec. Unset fields come from `base`: the defaults, or a recovered swarm's settings.
///
/// # Errors
/// Fails if a field is invalid.
pub fn cluster_spec(spec: types::SwarmSpec, base: &ClusterSpec) -> Result<ClusterSpec, ValidationError> {
    if !matches!(spec.name.as_str(), "" | "default") {
        return Err(ValidationError::text(format!(
            "swarm spec must be named \"default\": Spec.Name is {:?}",
            spec.name
        )));
    }
    let heartbeat = match spec.dispatcher.heartbeat_period {
        0 => base.heartbeat_period,
        period => duration("Spec.Dispatcher.HeartbeatPeriod", period)?,
    };
    let expiry = match spec.ca_config.node_cert_expiry {
        0 => base.ca.node_certificate_expiry,
        expiry => duration("Spec.CAConfig.NodeCertExpiry", expiry)?,
    };
    let external: Vec<_> = spec
        .ca_config
        .external_cas
        .into_iter()
        .map(external_ca)
        .collect::<Result<_, _>>()?;
    Ok(ClusterSpec {
        labels: base.labels.clone().into_iter().chain(spec.labels).collect(),
        task_history_retention_limit: spec
            .orchestration
            .task_history_retention_limit
            .unwrap_or(base.task_history_retention_limit),
        raft: raft_config(&spec.raft, &base.raft)?,
        heartbeat_period: heartbeat,
        ca: CaConfig {
            node_certificate_expiry: expiry,
            force_rotate: nonzero_or(spec.ca_config.force_rotate, base.ca.force_rotate),
            external: if external.is_empty() {
                base.ca.external.clone()
            } else {
                external
            },
        },
        autolock_managers: spec.encryption_config.auto_lock_managers || base.autolock_managers,
        log_driver: spec
            .task_defaults
            .log_driver
            .map(log_driver)
            .or_else(|| base.log_driver.clone()),
    })
}

fn raft_config(given: &types::RaftConfig, base: &RaftConfig) -> Result<RaftConfig, ValidationError> {
    let ticks_or_default = |field: &str, value: i64, default: u64| match u64::try_from(value) {
        Ok(value) => Ok(nonzero_or(value, default)),
        Err(_) => Err(ValidationError::new(field, value, "expected a non-negative number")),
    };
    Ok(RaftConfig {
        snapshot_interval: nonzero_or(given.snapshot_interval, base.snapshot_interval),
        keep_old_snapshots: given.keep_old_snapshots.unwrap_or(base.keep_old_snapshots),
        log_entries_for_slow_followers: nonzero_or(
            given.log_entries_for_slow_followers,
            base.log_entries_for_slow_followers,
        ),
        election_tick: ticks_or_default("Spec.Raft.ElectionTick", given.election_tick, base.election_tick)?,
        heartbeat_tick: ticks_or_default("Spec.Raft.HeartbeatTick", given.heartbeat_tick, base.heartbeat_tick)?,
    })
}

/// Returns `value`, or `default` if it is zero, which in Docker's API means that a number is not set.
fn nonzero_or(value: u64, default: u64) -> u64 {
    if value == 0 { default } else { value }
}

/// Converts the cluster object to its API form.
#[must_use]
pub fn cluster_info(cluster: &Cluster, tls: types::TlsInfo) -> types::ClusterInfo {
    let api_meta = meta(cluster.meta);
    types::ClusterInfo {
        id: cluster.id.to_string(),
        version: api_meta.version,
        created_at: api_meta.created_at,
        updated_at: api_meta.updated_at,
        spec: api_spec(&cluster.spec),
        tls_info: tls,
        root_rotation_in_progress: cluster.root_ca.next_root.is_some(),
        default_addr_pool: cluster.default_address_pool.iter().map(ToString::to_string).collect(),
        subnet_size: u32::from(cluster.subnet_size),
        data_path_port: u32::from(cluster.data_path_port),
    }
}

fn api_spec(spec: &ClusterSpec) -> types::SwarmSpec {
    let tick = |ticks: u64| i64::try_from(ticks).unwrap_or(i64::MAX);
    types::SwarmSpec {
        name: "default".to_owned(),
        labels: spec.labels.clone().into_iter().collect(),
        orchestration: types::OrchestrationConfig {
            task_history_retention_limit: Some(spec.task_history_retention_limit),
        },
        raft: types::RaftConfig {
            snapshot_interval: spec.raft.snapshot_interval,
            keep_old_snapshots: Some(spec.raft.keep_old_snapshots),
            log_entries_for_slow_followers: spec.raft.log_entries_for_slow_followers,
            election_tick: tick(spec.raft.election_tick),
            heartbeat_tick: tick(spec.raft.heartbeat_tick),
        },
        dispatcher: types::DispatcherConfig {
            heartbeat_period: nanoseconds(spec.heartbeat_period),
        },
        ca_config: types::CaConfig {
            node_cert_expiry: nanoseconds(spec.ca.node_certificate_expiry),
            force_rotate: spec.ca.force_rotate,
            external_cas: spec.ca.external.iter().map(api_external_ca).collect(),
            ..types::CaConfig::default()
        },
        task_defaults: types::TaskDefaults {
            log_driver: spec.log_driver.clone().map(api_log_driver),
        },
        encryption_config: types::EncryptionConfig {
            auto_lock_managers: spec.autolock_managers,
        },
    }
}

#[must_use]
pub fn join_tokens(cluster: &Cluster) -> types::JoinTokens {
    types::JoinTokens {
        worker: cluster.join_tokens.worker.0.clone(),
        manager: cluster.join_tokens.manager.0.clone(),
    }
}
