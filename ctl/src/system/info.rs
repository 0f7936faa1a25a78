//! `shoal info`: prints the daemon's state and settings in Docker's layout.

use std::fmt::{self, Write};

use serde_json::Value;
use shoal_api::types::{ClusterInfo, LocalNodeState, SwarmInfo, SystemInfo};
use shoal_client::Client;
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::human;
use shoal_console::streams::{note, print, print_formatted};

use super::format::FormatArgs;
use crate::failure::CommandError;
use crate::flags::duration::Nanoseconds;
use crate::output::{Inspection, decode_for_display};

pub(crate) async fn info(args: FormatArgs, client: &Client) -> Result<u8, Error> {
    let inspection = Inspection::new(args.format.as_deref()).map_err(CommandError::Format)?;
    let mut response: Value = client.get("/info", ACTION).fetch().await?;
    if let Some(Value::String(version)) = response.get_mut("ServerVersion") {
        *version = SystemInfo::decode_version(version);
    }
    if let Inspection::Pretty = inspection {
        let info: SystemInfo = decode_for_display(response, ACTION)?;
        print(&pretty(&info))?;
        for warning in info.warnings.iter().flatten() {
            note(warning);
        }
    } else {
        print_formatted(&inspection.render(&[response])?)?;
    }
    Ok(EXIT_SUCCESS)
}

fn pretty(info: &SystemInfo) -> String {
    let mut text = String::new();
    // Writing into a string cannot fail.
    let _infallible = write_info(&mut text, info);
    text
}

fn write_info(out: &mut String, info: &SystemInfo) -> fmt::Result {
    writeln!(
        out,
        "Client: Shoal\n Version:    {}\n\nServer:",
        env!("CARGO_PKG_VERSION")
    )?;
    writeln!(out, " Containers: {}", info.containers)?;
    writeln!(
        out,
        "  Running: {}\n  Paused: {}\n  Stopped: {}",
        info.containers_running, info.containers_paused, info.containers_stopped
    )?;
    writeln!(out, " Images: {}", info.images)?;
    writeln!(out, " Server Version: {}", info.server_version)?;
    // A daemon that reports no format version, such as dockerd, gets no line for it.
    if info.format_version != 0 {
        writeln!(out, " Format Version: {}", info.format_version)?;
    }
    writeln!(out, " Storage Driver: {}", info.driver)?;
    for [name, value] in &info.driver_status {
        writeln!(out, "  {name}: {value}")?;
    }
    writeln!(out, " Logging Driver: {}", info.logging_driver)?;
    writeln!(
        out,
        " Cgroup Driver: {}\n Cgroup Version: {}",
        info.cgroup_driver, info.cgroup_version
    )?;
    write_swarm(out, &info.swarm)?;
    writeln!(out, " Default Runtime: {}", info.default_runtime)?;
    writeln!(out, " Kernel Version: {}", info.kernel_version)?;
    writeln!(out, " Operating System: {}", info.operating_system)?;
    writeln!(out, " OSType: {}\n Architecture: {}", info.os_type, info.architecture)?;
    writeln!(
        out,
        " CPUs: {}\n Total Memory: {}",
        info.n_cpu,
        human::size_binary(info.mem_total)
    )?;
    writeln!(out, " Name: {}\n ID: {}", info.name, info.id)?;
    writeln!(
        out,
        " Data Root Dir: {}\n Debug Mode: {}",
        info.docker_root_dir, info.debug
    )?;
    if !info.labels.is_empty() {
        writeln!(out, " Labels:")?;
    }
    for label in &info.labels {
        writeln!(out, "  {label}")?;
    }
    let mut insecure: Vec<&String> = info
        .registry_config
        .index_configs
        .iter()
        .filter(|(_, index)| !index.secure)
        .map(|(name, _)| name)
        .collect();
    insecure.extend(&info.registry_config.insecure_registry_cidrs);
    if !insecure.is_empty() {
        writeln!(out, " Insecure Registries:")?;
    }
    for registry in insecure {
        writeln!(out, "  {registry}")?;
    }
    Ok(())
}

fn write_swarm(out: &mut String, swarm: &SwarmInfo) -> fmt::Result {
    writeln!(out, " Swarm: {}", swarm.local_node_state.as_str())?;
    if matches!(
        swarm.local_node_state,
        LocalNodeState::Inactive | LocalNodeState::Locked
    ) {
        return Ok(());
    }
    writeln!(out, "  NodeID: {}", swarm.node_id)?;
    if !swarm.error.is_empty() {
        writeln!(out, "  Error: {}", swarm.error)?;
    }
    writeln!(out, "  Is Manager: {}", swarm.control_available)?;
    if swarm.control_available
        && let Some(cluster) = &swarm.cluster
    {
        writeln!(
            out,
            "  ClusterID: {}\n  Managers: {}\n  Nodes: {}",
            cluster.id, swarm.managers, swarm.nodes
        )?;
        write_cluster(out, cluster)?;
    }
    writeln!(out, "  Node Address: {}", swarm.node_addr)?;
    let mut managers: Vec<&str> = swarm
        .remote_managers
        .iter()
        .flatten()
        .map(|peer| peer.addr.as_str())
        .collect();
    managers.sort();
    if !managers.is_empty() {
        writeln!(out, "  Manager Addresses:")?;
    }
    for manager in managers {
        writeln!(out, "   {manager}")?;
    }
    Ok(())
}

fn write_cluster(out: &mut String, cluster: &ClusterInfo) -> fmt::Result {
    let spec = &cluster.spec;
    if !cluster.default_addr_pool.is_empty() {
        writeln!(out, "  Default Address Pool: {}", cluster.default_addr_pool.join("  "))?;
    }
    writeln!(
        out,
        "  SubnetSize: {}\n  Data Path Port: {}",
        cluster.subnet_size, cluster.data_path_port
    )?;
    if let Some(limit) = spec.orchestration.task_history_retention_limit {
        writeln!(out, "  Orchestration:\n   Task History Retention Limit: {limit}")?;
    }
    writeln!(out, "  Raft:\n   Snapshot Interval: {}", spec.raft.snapshot_interval)?;
    if let Some(count) = spec.raft.keep_old_snapshots {
        writeln!(out, "   Number of Old Snapshots to Retain: {count}")?;
    }
    writeln!(
        out,
        "   Heartbeat Tick: {}\n   Election Tick: {}",
        spec.raft.heartbeat_tick, spec.raft.election_tick
    )?;
    writeln!(
        out,
        "  Dispatcher:\n   Heartbeat Period: {}",
        Nanoseconds(spec.dispatcher.heartbeat_period)
    )?;
    let ca = &spec.ca_config;
    writeln!(
        out,
        "  CA Configuration:\n   Expiry Duration: {}",
        Nanoseconds(ca.node_cert_expiry)
    )?;
    writeln!(out, "   Force Rotate: {}", ca.force_rotate)?;
    if !ca.external_cas.is_empty() {
        writeln!(out, "   External CAs:")?;
    }
    for external in &ca.external_cas {
        writeln!(out, "     {}: {}", external.protocol, external.url)?;
    }
    writeln!(
        out,
        "  Autolock Managers: {}",
        spec.encryption_config.auto_lock_managers
    )?;
    writeln!(
        out,
        "  Root Rotation In Progress: {}",
        cluster.root_rotation_in_progress
    )
}

const ACTION: &str = "read the state of the daemon";

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_manager_shows_the_settings_of_its_swarm() {
        let swarm = json!({
            "NodeID": "n1", "NodeAddr": "10.0.0.1", "LocalNodeState": "active", "ControlAvailable": true,
            "RemoteManagers": [{"NodeID": "n1", "Addr": "10.0.0.1:2377"}], "Nodes": 2, "Managers": 1,
            "Cluster": {
                "ID": "s1", "DefaultAddrPool": ["10.0.0.0/8", "11.0.0.0/8"], "SubnetSize": 24, "DataPathPort": 4789,
                "RootRotationInProgress": true,
                "Spec": {
                    "Orchestration": {"TaskHistoryRetentionLimit": 5}, "Dispatcher": {"HeartbeatPeriod": 5_000_000_000_i64},
                    "Raft": {"SnapshotInterval": 10000, "KeepOldSnapshots": 3, "ElectionTick": 10, "HeartbeatTick": 1},
                    "CAConfig": {"NodeCertExpiry": 3_600_000_000_000_i64, "ForceRotate": 2,
                        "ExternalCAs": [{"Protocol": "cfssl", "URL": "https://ca"}]}
                }
            }
        });
        let mut text = String::new();
        write_swarm(&mut text, &serde_json::from_value(swarm).unwrap()).unwrap();
        insta::assert_snapshot!(text);
    }
}
