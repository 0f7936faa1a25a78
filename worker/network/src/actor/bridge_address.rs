//! Chooses the address of the default or gateway bridge, and subnets from the address pools.
//!
//! `--bip` takes precedence over the address that an earlier run stored, and the pools are used if there is neither.
//! The stored value is the bridge's own address with its prefix length. State files of format version 1 hold the subnet
//! instead, which [`gateway`] converts to its first host address.

use shoal_proto::model::Cidr;

use crate::error::kernel;
use crate::executor::Executor;
use crate::plan::{NetworkPlan, Step};
use crate::subnet::{free_subnet, gateway};
use crate::{BridgeSettings, NetworkConfig, NetworkError, NetworkScope};

/// Returns the address that a scope's bridge should have. If `--bip` changes it, deletes the existing bridge.
pub(super) fn bridge_address(
    config: &NetworkConfig,
    scope: NetworkScope,
    executor: &mut Executor,
    reserved: &[Cidr],
    stored: Option<Cidr>,
) -> Result<Cidr, NetworkError> {
    let name = &config.tag(scope).local_bridge();
    let stored = stored.and_then(gateway);
    let requested = match scope {
        NetworkScope::Local => config.bridges.bridge_address,
        NetworkScope::Swarm => None,
    };
    match (requested, stored) {
        (None, Some(stored)) => Ok(stored),
        (Some(requested), Some(stored)) if requested == stored => Ok(stored),
        (Some(requested), _) => {
            check_requested(reserved, executor, name, requested)?;
            if let Some(current) = stored {
                let links = executor.routes.snapshot().map_err(kernel("list links"))?;
                if links.has_ports(name) {
                    return Err(NetworkError::BridgeInUse { requested, current });
                }
                executor.perform(&NetworkPlan::on_host([Step::LinkRemoved { name: name.to_owned() }]))?;
            }
            Ok(requested)
        }
        (None, None) => {
            let ipv4 = true;
            let subnet = subnet_from_pools(&config.bridges, executor, ipv4, reserved.to_vec())?;
            gateway(subnet).ok_or_else(|| NetworkError::Invalid {
                field: "bridge subnet",
                value: subnet.to_string(),
                remedy: "set a --default-address-pool size of at most 30",
            })
        }
    }
}

/// Checks `--bip` for the bridge `name`. As in dockerd, it may overlap the host's own routes, but not another container
/// network.
fn check_requested(
    reserved: &[Cidr],
    executor: &mut Executor,
    name: &str,
    requested: Cidr,
) -> Result<(), NetworkError> {
    // `gateway` returns a usable host address unchanged.
    let is_host_address = gateway(requested) == Some(requested);
    if !is_host_address {
        return Err(NetworkError::Invalid {
            field: "--bip",
            value: requested.to_string(),
            remedy: "specify the bridge's own IPv4 address with a prefix length of at most 30, such as 10.200.0.1/24",
        });
    }
    let bridges = executor.routes.bridge_subnets(name).map_err(kernel("list routes"))?;
    match reserved.iter().chain(&bridges).find(|taken| taken.overlaps(&requested)) {
        Some(taken) => Err(NetworkError::BridgeOverlap {
            requested,
            taken: *taken,
        }),
        None => Ok(()),
    }
}

/// Returns the first subnet in the pools of one IP family that overlaps neither a host route nor `taken`.
pub(super) fn subnet_from_pools(
    settings: &BridgeSettings,
    executor: &mut Executor,
    ipv4: bool,
    mut taken: Vec<Cidr>,
) -> Result<Cidr, NetworkError> {
    taken.extend(
        executor
            .routes
            .route_destinations(ipv4)
            .map_err(kernel("list routes"))?,
    );
    let pools = settings.pools(ipv4);
    free_subnet(&pools, &taken).ok_or_else(|| {
        let bases: Vec<String> = pools.iter().map(|pool| pool.base.to_string()).collect();
        NetworkError::PoolsExhausted(bases.join(", "))
    })
}
