//! Validation of network creation and removal.

use shoal_proto::model::{
    AddressFamilies, Cidr, ControlError, ControlErrorKind, LocalDriver, Network, NetworkDriver, NetworkSpec, NodeState,
    PerHost, ServiceSpec, TaskState,
};
use shoal_syntax::boolean;

use super::Problems;
use super::subnets::{Family, check_subnets, choose_subnets, has_family};
use crate::labels::network_options::{OPTION_ENCRYPTED, OPTION_MTU, parse_encrypted_option};
use crate::limits::{IPV6_MTU, NETWORK_NAME_LENGTH, REQUESTED_VNIS};
use crate::names::display_name;
use crate::predicates::needs_ingress;
use crate::reconcile::subnet::{free_vni, is_vni_taken};
use crate::store::Tables;

const OPTION_VNI: &str = "com.docker.network.driver.overlay.vxlanid_list";

/// Bridge options that restrict access, which an overlay network cannot enforce. Each is listed with its
/// non-restricting values.
const BRIDGE_RESTRICTIONS: [(&str, &[&str]); 2] = [
    ("com.docker.network.bridge.enable_icc", &boolean::TRUE),
    ("com.docker.network.bridge.host_binding_ipv4", &["0.0.0.0"]),
];

/// Docker's label for the networks that are created with the swarm.
const PREDEFINED: &str = "com.docker.swarm.predefined";

/// Validates a new network, and returns the subnets and the VXLAN ID that it gets. A node-local network gets neither.
/// `sequence` guides the choice of the VXLAN ID, and must increase with each network.
pub(crate) fn admit_network(
    tables: &Tables,
    spec: &NetworkSpec,
    sequence: u64,
) -> Result<(Vec<Cidr>, Option<u32>), ControlError> {
    if let Some(other) = tables.network_named(&spec.name) {
        let text = format!(
            "network with name {} already exists: choose another name, or remove it first",
            other.spec.name
        );
        return Err(ControlError::new(ControlErrorKind::Conflict, text));
    }
    check_ingress_free(tables, spec)?;
    if spec.labels.contains_key(PREDEFINED) {
        let text = format!(
            "label {PREDEFINED} is for internally created predefined networks and cannot be applied by users: remove the label"
        );
        return Err(ControlError::new(ControlErrorKind::Forbidden, text));
    }
    let mut problems = Problems::default();
    check_name(&spec.name, &mut problems);
    problems.check_size("network", spec, "shorten its labels and options");
    if let Some(per_host) = &spec.per_host {
        check_per_host(spec, per_host, &mut problems);
        return problems.into_result().map(|()| (Vec::new(), None));
    }
    check_kind(spec, &mut problems);
    check_subnets(tables, spec, &mut problems);
    check_options(spec, &mut problems);
    check_mtu(spec, &mut problems);
    let requested_vni = check_requested_vni(tables, spec, &mut problems);
    problems.into_result()?;
    let subnets = choose_subnets(tables, spec)?;
    let vni = requested_vni.or_else(|| free_vni(tables, sequence)).ok_or_else(|| {
        let text = "all VXLAN IDs are in use: remove unused networks";
        ControlError::new(ControlErrorKind::FailedPrecondition, text)
    })?;
    Ok((subnets, Some(vni)))
}

/// Rejects a second ingress network, because a swarm has only one routing mesh.
fn check_ingress_free(tables: &Tables, spec: &NetworkSpec) -> Result<(), ControlError> {
    if !spec.ingress {
        return Ok(());
    }
    let Some(other) = tables.ingress() else { return Ok(()) };
    let name = &other.spec.name;
    let text = format!("ingress network ({name}) is already present: remove it first with `network rm {name}`");
    Err(ControlError::new(ControlErrorKind::Conflict, text))
}

/// Checks that the network is removable and no longer in use.
pub(crate) fn check_network_removal(tables: &Tables, network: &Network) -> Result<(), ControlError> {
    let reject = |text| Err(ControlError::new(ControlErrorKind::FailedPrecondition, text));
    let name = &network.spec.name;
    if network.spec.ingress {
        return check_ingress_removal(tables);
    }
    if !network.is_user_defined() {
        return reject(format!("{name} is a pre-defined network and cannot be removed"));
    }
    let references_network = |spec: &ServiceSpec| {
        let attachments = spec.task.networks.iter();
        let mut networks = attachments.filter_map(|attachment| tables.resolve_network(&attachment.target));
        networks.any(|referenced| referenced.id == network.id)
    };
    let users: Vec<&str> = tables
        .services()
        .filter(|service| references_network(&service.spec))
        .map(|service| service.spec.name.as_str())
        .collect();
    if !users.is_empty() {
        return reject(format!(
            "network {name} is in use by service {}: remove the services, or detach them with `service update --network-rm {name}`",
            users.join(", ")
        ));
    }
    if let Some(stack) = tables.release_that_needs(references_network) {
        return reject(format!(
            "network {name} is in use by a release of stack {stack}: wait for it to end"
        ));
    }
    let containers = attached_containers(tables, network);
    if !containers.is_empty() {
        return reject(format!(
            "network {name} is in use by container {}: remove the containers, or run `network disconnect {name} CONTAINER` on their hosts",
            containers.join(", ")
        ));
    }
    let mut desired_tasks = tables
        .network_tasks(network.id)
        .filter(|task| task.desired <= TaskState::Complete);
    match desired_tasks.find(|task| !task.status.state.is_terminal()) {
        Some(task) => reject(format!(
            "network {name} is in use by task {}, which has not been updated yet: wait for the service update to finish, or update the service again",
            task.name()
        )),
        None => Ok(()),
    }
}

/// Checks that no service has a route or an ingress port. Tasks that have not been updated yet do not block the
/// removal; they lose their ports.
fn check_ingress_removal(tables: &Tables) -> Result<(), ControlError> {
    let publishers = tables.services().filter(|service| needs_ingress(service));
    let names: Vec<&str> = publishers.map(|service| service.spec.name.as_str()).collect();
    if names.is_empty() {
        return Ok(());
    }
    let text = format!(
        "ingress network cannot be removed because service {} depends on it: remove its published ports with `service update --publish-rm`, publish them with mode=host, remove its routes, or remove the service",
        names.join(", ")
    );
    Err(ControlError::new(ControlErrorKind::FailedPrecondition, text))
}

/// Lists the standalone containers attached to a network, each with its node. Containers on down nodes do not block
/// removal and are skipped.
fn attached_containers(tables: &Tables, network: &Network) -> Vec<String> {
    let mut containers = Vec::new();
    for node in tables.nodes().filter(|node| node.status.state != NodeState::Down) {
        for attachment in node.attachments.values() {
            if attachment.spec.network == network.id && attachment.address().is_some() {
                let name = attachment.spec.names.first().unwrap_or(&attachment.spec.container);
                containers.push(format!("{name} on {}", display_name(node)));
            }
        }
    }
    containers
}

fn check_name(name: &str, problems: &mut Problems) {
    let is_inner = |char: char| char.is_ascii_alphanumeric() || matches!(char, '-' | '_' | '.');
    let has_valid_start = name.chars().next().is_some_and(|char| char.is_ascii_alphanumeric());
    let is_valid = has_valid_start && name.chars().all(is_inner) && name.len() <= NETWORK_NAME_LENGTH;
    problems.add_if(!is_valid, || {
        format!(
            "network name '{name}' is invalid: use 1 to {NETWORK_NAME_LENGTH} letters, digits, '-', '_' and '.', beginning with a letter or digit"
        )
    });
    problems.add_if(matches!(name, "host" | "bridge" | "none" | "default"), || {
        format!("network name '{name}' is reserved: choose another one")
    });
}

/// Validates a network of which each host has its own instance. Only a bridge can do without a config-only network,
/// because its addresses are private to its host.
fn check_per_host(spec: &NetworkSpec, per_host: &PerHost, problems: &mut Problems) {
    let driver = per_host.driver.name();
    let has_config_network = !spec.configures_each_host();
    problems.add_if(!has_config_network && per_host.driver != LocalDriver::Bridge, || {
        format!(
            "a swarm network with driver {driver} needs per-host addresses: run `network create --config-only` on every node, and pass that network to --config-from"
        )
    });
    let has_own_config =
        !spec.ipam.is_empty() || !spec.driver_options.is_empty() || spec.families != AddressFamilies::Ipv4;
    problems.add_if(has_own_config && has_config_network, || {
        "user specified configurations are not supported if the network depends on a configuration network: set subnets and options on the configuration network"
            .to_owned()
    });
    problems.add_if(spec.attachable || spec.ingress, || {
        format!(
            "a swarm network with driver {driver} supports only services: remove --attachable and --ingress; for standalone containers, create a local network"
        )
    });
}

fn check_kind(spec: &NetworkSpec, problems: &mut Problems) {
    problems.add_if(spec.driver != NetworkDriver::Overlay, || {
        "a swarm network requires the overlay driver: create it with --driver overlay".to_owned()
    });
    problems.add_if(spec.ingress && spec.attachable, || {
        "ingress network cannot be attachable: remove --attachable".to_owned()
    });
    problems.add_if(spec.ingress && spec.internal, || {
        "ingress network cannot be internal, because external clients connect through it: remove --internal".to_owned()
    });
}

/// Validates the options for encryption and for bridges, and the auxiliary addresses.
fn check_options(spec: &NetworkSpec, problems: &mut Problems) {
    // A missing option is checked like one without a value, which is valid.
    let encrypted = spec.driver_options.get(OPTION_ENCRYPTED).map_or("", String::as_str);
    problems.add_if(parse_encrypted_option(encrypted).is_none(), || {
        format!("option {OPTION_ENCRYPTED} '{encrypted}' is invalid: use true, false or no value")
    });
    // Other unknown options are kept, as in Docker, but this misspelling would leave traffic unencrypted.
    for key in spec.driver_options.keys().filter(|key| *key != OPTION_ENCRYPTED) {
        problems.add_if(key.to_lowercase().contains("crypt"), || {
            format!("option '{key}' does not enable encryption: use {OPTION_ENCRYPTED}")
        });
    }
    for (key, harmless_values) in BRIDGE_RESTRICTIONS {
        let value = spec.driver_options.get(key);
        let restricts_access = value.is_some_and(|value| !harmless_values.contains(&value.as_str()));
        problems.add_if(restricts_access, || {
            format!("option {key} applies only to bridge networks: remove it")
        });
    }
    for address in spec.reserved.values() {
        problems.add_if(!spec.ipam.iter().any(|config| config.subnet.contains(*address)), || {
            format!("no matching subnet for aux-address {address}: specify one with --subnet")
        });
    }
}

fn check_mtu(spec: &NetworkSpec, problems: &mut Problems) {
    let Some(text) = spec.driver_options.get(OPTION_MTU) else {
        return;
    };
    let fits = text.parse::<u32>().is_ok_and(|mtu| (576..=65_485).contains(&mtu));
    problems.add_if(!fits, || {
        format!("option {OPTION_MTU} '{text}' is invalid: use 576 to 65485 bytes")
    });
    let is_too_small_for_ipv6 = has_family(spec, Family::Ipv6) && text.parse::<u32>().is_ok_and(|mtu| mtu < IPV6_MTU);
    problems.add_if(is_too_small_for_ipv6, || {
        format!("option {OPTION_MTU} '{text}' is too small for IPv6: use {IPV6_MTU} or more")
    });
}

/// Validates and returns the VXLAN ID that the user requested, if any. Docker takes one ID for each subnet. Here all
/// subnets share the first.
fn check_requested_vni(tables: &Tables, spec: &NetworkSpec, problems: &mut Problems) -> Option<u32> {
    let text = spec.driver_options.get(OPTION_VNI)?;
    let parse = |number: &str| number.parse::<u32>().ok().filter(|vni| REQUESTED_VNIS.contains(vni));
    let list: Option<Vec<u32>> = text.split(',').map(parse).collect();
    let vni = list.and_then(|list| list.first().copied());
    problems.add_if(vni.is_none(), || {
        format!(
            "option {OPTION_VNI} '{text}' is invalid: use a number from {} to {}",
            REQUESTED_VNIS.start(),
            REQUESTED_VNIS.end()
        )
    });
    problems.add_if(vni.is_some_and(|vni| is_vni_taken(tables, vni)), || {
        format!("option {OPTION_VNI} '{text}' is already used by another network: choose a different ID")
    });
    vni
}
