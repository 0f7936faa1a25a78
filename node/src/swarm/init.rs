//! Prepares a new swarm for `swarm init`: validates the parameters and creates the root CA and the first credentials.

use std::ops::RangeInclusive;

use rand::RngExt;
use shoal_manager::ca::{IssueParams, JoinToken, KeyAndRequest, RootSigner, TokenSecret, import_root};
use shoal_manager::keys::UnlockKey;
use shoal_manager::signing::{Signer, SigningError};
use shoal_proto::model::{
    Cidr, ClusterId, Id, JoinTokens, NodeDescription, NodeId, Role, RootCa, Sensitive, Timestamp,
};

use super::address::DEFAULT_PORT;
use super::state::SwarmState;
use super::{InitParameters, SwarmError, now};
use crate::identity::{Credentials, Enrolled};

/// Docker's defaults for `--default-addr-pool`, `--default-addr-pool-mask-length` and `--data-path-port`.
const DEFAULT_ADDRESS_POOL: &str = "10.0.0.0/8";
const DEFAULT_SUBNET_SIZE: u32 = 24;
const DEFAULT_DATA_PATH_PORT: u32 = 4789;

/// The longest prefix that an overlay network's subnet may have.
const SUBNET_SIZE_MAX: u8 = 29;

/// IANA's registered ports.
const DATA_PATH_PORTS: RangeInclusive<u16> = 1024..=49151;

/// Creates a new swarm's first credentials and its manager's initial parameters.
pub(super) async fn bootstrap(
    mut parameters: InitParameters,
    state: &SwarmState,
    description: NodeDescription,
) -> Result<(Enrolled, shoal_manager::InitParameters), SwarmError> {
    let now = now();
    let pool = default_address_pool(&parameters.default_address_pool)?;
    let subnet_size = subnet_size(parameters.subnet_size, &pool)?;
    let data_path_port = data_path_port(parameters.data_path_port, state.listen.port())?;
    shoal_network::check_vxlan_port(data_path_port).map_err(SwarmError::DataPath)?;
    let root_ca = first_root(&parameters, now)?;
    let node = NodeId::from_random(random());
    let cluster = ClusterId::from_random(random());
    let key_and_csr = KeyAndRequest::generate()?;
    let expiry = parameters.spec.ca.node_certificate_expiry;
    let issuance = IssueParams {
        node,
        role: Role::Manager,
        cluster,
        expiry,
    };
    let certificate = Signer::new(&root_ca, &parameters.spec, None)
        .sign(&key_and_csr.request_pem, &issuance, now)
        .await?;
    let root_pem = root_ca.certificate_pem.clone();
    // An external CA that names no root signs with the swarm's root.
    for external in &mut parameters.spec.ca.external {
        if external.root_pem.trim().is_empty() {
            external.root_pem.clone_from(&root_pem);
        }
    }
    let token = || JoinToken::new(&root_pem, TokenSecret(random())).to_text();
    let unlock_key = parameters.spec.autolock_managers.then(UnlockKey::generate);
    let init = shoal_manager::InitParameters {
        spec: parameters.spec,
        root_ca,
        join_tokens: JoinTokens {
            worker: token(),
            manager: token(),
        },
        unlock_key: unlock_key.as_ref().map(UnlockKey::to_text),
        default_address_pool: pool,
        subnet_size,
        data_path_port,
        description,
        availability: parameters.availability,
        data_path_address: state.data_path.to_string(),
    };
    let credentials = Credentials::new(certificate, key_and_csr.key_pem, root_pem)?;
    let enrolled = Enrolled {
        credentials,
        unlock_key,
        time: now,
    };
    Ok((enrolled, init))
}

/// Generates a root CA or, if an external CA names its root, uses that.
fn first_root(parameters: &InitParameters, now: Timestamp) -> Result<RootCa, SwarmError> {
    let external_cas = &parameters.spec.ca.external;
    match external_cas
        .iter()
        .find(|external| !external.root_pem.trim().is_empty())
    {
        None => Ok(RootSigner::generate(now)?.to_stored()),
        Some(external) => Ok(import_root(&external.root_pem, Sensitive::default(), now).map_err(SigningError::from)?),
    }
}

/// Parses the values of `--default-addr-pool`, which must not overlap. Without any, returns Docker's default.
fn default_address_pool(pools: &[String]) -> Result<Vec<Cidr>, SwarmError> {
    let invalid = |value: &str, remedy| SwarmError::Parameter {
        field: "--default-addr-pool",
        value: value.to_owned(),
        remedy,
    };
    let requested: Vec<String> = if pools.is_empty() {
        vec![DEFAULT_ADDRESS_POOL.to_owned()]
    } else {
        pools.to_vec()
    };
    let mut accepted: Vec<Cidr> = Vec::new();
    for pool in &requested {
        let cidr: Cidr = pool
            .parse()
            .map_err(|_| invalid(pool, "expected a subnet such as 10.10.0.0/16"))?;
        if accepted.iter().any(|other| other.overlaps(&cidr)) {
            return Err(invalid(
                pool,
                "it overlaps another pool; specify pools that do not overlap",
            ));
        }
        accepted.push(cidr.network());
    }
    Ok(accepted)
}

/// Returns the prefix length of new subnets, which must fit into every pool. A `size` of zero selects the default.
fn subnet_size(size: u32, pools: &[Cidr]) -> Result<u8, SwarmError> {
    let size = if size == 0 { DEFAULT_SUBNET_SIZE } else { size };
    let prefix = u8::try_from(size)
        .ok()
        .filter(|prefix| *prefix <= SUBNET_SIZE_MAX)
        .ok_or(SwarmError::SubnetSize(size))?;
    match pools.iter().find(|pool| pool.prefix > prefix) {
        Some(pool) => Err(SwarmError::SubnetLargerThanPool { pool: *pool, size }),
        None => Ok(prefix),
    }
}

/// Validates the UDP port for overlay traffic. A `port` of zero selects the default.
fn data_path_port(port: u32, manager_port: u16) -> Result<u16, SwarmError> {
    let port = if port == 0 { DEFAULT_DATA_PATH_PORT } else { port };
    let invalid = |remedy| SwarmError::Parameter {
        field: "--data-path-port",
        value: port.to_string(),
        remedy,
    };
    let port = u16::try_from(port)
        .ok()
        .filter(|port| DATA_PATH_PORTS.contains(port))
        .ok_or(SwarmError::DataPathPort(port))?;
    // Encrypted networks use the next port. Neither may be a manager's port, on which LAN discovery uses UDP too.
    let needed = [port, port + 1];
    if needed.contains(&manager_port) || needed.contains(&DEFAULT_PORT) {
        return Err(invalid(
            "this port, or the next one (used by encrypted networks), is needed for manager discovery; choose another",
        ));
    }
    Ok(port)
}

/// Returns the random bits for a new ID or token secret.
pub(super) fn random() -> u128 {
    rand::rng().random()
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::super::address::AddressFlags;
    use super::*;

    fn bootstrap_with(change: impl FnOnce(&mut InitParameters)) -> Result<shoal_manager::InitParameters, SwarmError> {
        let mut parameters = InitParameters::default();
        change(&mut parameters);
        let flags = AddressFlags {
            advertise: "10.1.0.1".to_owned(),
            ..AddressFlags::default()
        };
        let state = SwarmState::on_host(&flags, None, &[]).unwrap();
        let future = bootstrap(parameters, &state, NodeDescription::default());
        // The future completes immediately when no external CA is involved.
        future.now_or_never().unwrap().map(|(enrolled, init)| {
            assert_eq!(enrolled.credentials.holder.role, Role::Manager);
            assert_eq!(enrolled.unlock_key.is_some(), init.spec.autolock_managers);
            init
        })
    }

    #[test]
    fn new_swarm_uses_the_defaults() {
        let init = bootstrap_with(|_| {}).unwrap();
        assert_eq!((init.subnet_size, init.data_path_port), (24, 4789));
        assert_eq!(init.default_address_pool, ["10.0.0.0/8".parse().unwrap()]);
        assert_ne!(init.join_tokens.worker, init.join_tokens.manager);
    }

    #[test]
    fn errors_name_the_flag() {
        let invalid = |change: fn(&mut InitParameters)| bootstrap_with(change).unwrap_err().to_string();
        assert!(invalid(|p| p.data_path_port = 80).starts_with("Datapath port number is not in valid range"));
        assert!(invalid(|p| p.data_path_port = 2376).contains("encrypted networks"));
        assert!(invalid(|p| p.subnet_size = 30).starts_with("subnet size is out of range: 30"));
        assert!(invalid(|p| p.subnet_size = 7).starts_with(r#"invalid CIDR: "10.0.0.0/8". Subnet size is too small"#));
        assert!(invalid(|p| p.default_address_pool = vec!["10.0.0/8".into()]).contains("--default-addr-pool"));
        let overlapping =
            |p: &mut InitParameters| p.default_address_pool = vec!["10.0.0.0/8".into(), "10.1.0.0/16".into()];
        assert!(invalid(overlapping).contains("overlaps"));
    }
}
