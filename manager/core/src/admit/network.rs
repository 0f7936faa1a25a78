//! What a network may be, and when it may go.

use shoal_proto::model::{
    AddressFamilies, Cidr, ControlError, ControlErrorKind, Network, NetworkDriver, NetworkSpec, NodeState, PerHost,
    ServiceSpec, TaskState,
};

use super::Problems;
use super::subnets::{OPTION_MTU, check_subnets, choose_subnets, has_family};
use crate::deciders::condition::needs_ingress;
use crate::deciders::constraint::name_of;
use crate::deciders::subnet::{free_vni, is_vni_taken};
use crate::limits::{IPV6_MTU, NETWORK_NAME_LENGTH, VNIS};
use crate::store::Tables;

const OPTION_VNI: &str = "com.docker.network.driver.overlay.vxlanid_list";
const OPTION_ENCRYPTED: &str = "encrypted";

/// Bridge options that restrict access, which an overlay network cannot honour, with their values that restrict nothing.
const BRIDGE_RESTRICTIONS: [(&str, &[&str]); 2] = [
    ("com.docker.network.bridge.enable_icc", &["1", "t", "T", "true", "TRUE", "True"]),
    ("com.docker.network.bridge.host_binding_ipv4", &["0.0.0.0"]),
];

/// Docker's label of the networks that a swarm is born with.
const PREDEFINED: &str = "com.docker.swarm.predefined";

/// Subnets and VXLAN identifier of a new network, when it may be; none where each host has its own. `turn` rises from
/// network to network.
pub(crate) fn place_network(
    tables: &Tables,
    spec: &NetworkSpec,
    turn: u64,
) -> Result<(Vec<Cidr>, Option<u32>), ControlError> {
    if let Some(other) = tables.network_named(&spec.name) {
        let text =
            format!("network with name {} already exists: choose another name, or remove it first", other.spec.name);
        return Err(ControlError::new(ControlErrorKind::Conflict, text));
    }
    check_ingress_free(tables, spec)?;
    if spec.labels.contains_key(PREDEFINED) {
        let text = format!(
            "label {PREDEFINED} is for internally created predefined networks and cannot be applied by users: leave it out"
        );
        return Err(ControlError::new(ControlErrorKind::Forbidden, text));
    }
    let mut problems = Problems::default();
    check_name(&spec.name, &mut problems);
    problems.check_size("network", spec, "shorten its labels and options");
    if let Some(own) = &spec.per_host {
        check_per_host(spec, own, &mut problems);
        return problems.into_result().map(|()| (Vec::new(), None));
    }
    check_kind(spec, &mut problems);
    check_subnets(tables, spec, &mut problems);
    let vni = check_options(tables, spec, &mut problems);
    problems.into_result()?;
    let subnets = choose_subnets(tables, spec)?;
    let vni = vni.or_else(|| free_vni(tables, turn)).ok_or_else(|| {
        let text = "every VXLAN identifier is in use: remove networks";
        ControlError::new(ControlErrorKind::FailedPrecondition, text)
    })?;
    Ok((subnets, Some(vni)))
}

/// A swarm has one routing mesh.
fn check_ingress_free(tables: &Tables, spec: &NetworkSpec) -> Result<(), ControlError> {
    let Some(other) = tables.ingress().filter(|_| spec.ingress) else { return Ok(()) };
    let name = &other.spec.name;
    let text = format!("ingress network ({name}) is already present: remove it first with `network rm {name}`");
    Err(ControlError::new(ControlErrorKind::Conflict, text))
}

/// Whether nobody needs the network any more.
pub(crate) fn check_network_removal(tables: &Tables, network: &Network) -> Result<(), ControlError> {
    let refuse = |text| Err(ControlError::new(ControlErrorKind::FailedPrecondition, text));
    let name = &network.spec.name;
    if network.spec.ingress {
        return check_ingress_removal(tables);
    }
    if !network.is_users() {
        return refuse(format!("{name} is a pre-defined network and cannot be removed"));
    }
    let wishes = |spec: &ServiceSpec| {
        let wished = spec.task.networks.iter().filter_map(|wish| tables.network_wished(&wish.target));
        wished.into_iter().any(|wished| wished.id == network.id)
    };
    let users: Vec<&str> =
        tables.services().filter(|service| wishes(&service.spec)).map(|service| service.spec.name.as_str()).collect();
    if !users.is_empty() {
        return refuse(format!(
            "network {name} is in use by service {}: remove them, or take them off it with `service update --network-rm \
             {name}`",
            users.join(", ")
        ));
    }
    let guests: Vec<String> = guests_on(tables, network).collect();
    if !guests.is_empty() {
        return refuse(format!(
            "network {name} is in use by container {}: remove them, or take them off it with `network disconnect {name} \
             CONTAINER` on their hosts",
            guests.join(", ")
        ));
    }
    let mut wanted = tables.network_tasks(network.id).filter(|task| task.desired <= TaskState::Complete);
    match wanted.find(|task| !task.status.state.is_terminal()) {
        Some(task) => refuse(format!(
            "network {name} is in use by task {}, which its service's update has not reached: let the update end, or \
             update the service again",
            task.name()
        )),
        None => Ok(()),
    }
}

/// Whether no service publishes a port on all hosts. Tasks that an update has not reached keep theirs no longer.
fn check_ingress_removal(tables: &Tables) -> Result<(), ControlError> {
    let publishers = tables.services().filter(|service| needs_ingress(service));
    let names: Vec<&str> = publishers.map(|service| service.spec.name.as_str()).collect();
    if names.is_empty() {
        return Ok(());
    }
    let text = format!(
        "ingress network cannot be removed because service {} depends on it: remove its published ports with `service \
         update --publish-rm`, publish them with mode=host, or remove it",
        names.join(", ")
    );
    Err(ControlError::new(ControlErrorKind::FailedPrecondition, text))
}

/// Containers of persons on a network, and where; those of a node that is down don't keep it.
fn guests_on(tables: &Tables, network: &Network) -> impl Iterator<Item = String> {
    let nodes = tables.nodes().filter(|node| node.status.state != NodeState::Down);
    nodes.flat_map(|node| {
        let on_it = node.guests.values().filter(|guest| guest.wish.network == network.id && guest.address().is_some());
        on_it.map(|guest| format!("{} on {}", guest.wish.names.first().unwrap_or(&guest.wish.container), name_of(node)))
    })
}

/// Whether the network's packets go between hosts encrypted.
pub(crate) fn is_encrypted(spec: &NetworkSpec) -> bool {
    spec.driver_options.get(OPTION_ENCRYPTED).and_then(|text| encryption(text)).unwrap_or(false)
}

/// What the option's value means, in Docker's words; none: yes.
fn encryption(text: &str) -> Option<bool> {
    match text {
        "" | "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

fn check_name(name: &str, problems: &mut Problems) {
    let is_inner = |char: char| char.is_ascii_alphanumeric() || matches!(char, '-' | '_' | '.');
    let begins = name.chars().next().is_some_and(|char| char.is_ascii_alphanumeric());
    problems.add_if(!begins || !name.chars().all(is_inner) || name.len() > NETWORK_NAME_LENGTH, || {
        format!(
            "network name '{name}' is invalid: give 1 to {NETWORK_NAME_LENGTH} letters, digits, '-', '_' and '.', \
             beginning with a letter or digit"
        )
    });
    problems.add_if(matches!(name, "host" | "bridge" | "none" | "default"), || {
        format!("network name '{name}' is reserved: choose another one")
    });
}

/// Addresses and options of such a network are each host's affair.
fn check_per_host(spec: &NetworkSpec, own: &PerHost, problems: &mut Problems) {
    let driver = own.driver.name();
    problems.add_if(own.configuration.is_empty(), || {
        format!(
            "a network of the swarm with driver {driver} has addresses of each host's own: create one with `network create \
             --config-only` on every node, and name that with --config-from"
        )
    });
    let says_more = !spec.ipam.is_empty() || !spec.driver_options.is_empty() || spec.families != AddressFamilies::Ipv4;
    problems.add_if(says_more, || {
        "user specified configurations are not supported if the network depends on a configuration network: give subnets \
         and options there"
            .to_owned()
    });
    problems.add_if(spec.attachable || spec.ingress, || {
        format!(
            "a network of driver {driver} is for services alone here: leave --attachable and --ingress out, and create a \
             network of the host from the same configuration for containers outside of services"
        )
    });
}

fn check_kind(spec: &NetworkSpec, problems: &mut Problems) {
    problems.add_if(spec.driver != NetworkDriver::Overlay, || {
        "a network of the swarm needs the driver overlay: create it with --driver overlay".to_owned()
    });
    problems.add_if(spec.ingress && spec.attachable, || {
        "ingress network cannot be attachable: leave --attachable out".to_owned()
    });
    problems.add_if(spec.ingress && spec.internal, || {
        "ingress network cannot be internal, since clients come in by it: leave --internal out".to_owned()
    });
}

/// The VXLAN identifier that the user named, if any.
fn check_options(tables: &Tables, spec: &NetworkSpec, problems: &mut Problems) -> Option<u32> {
    let encrypted = spec.driver_options.get(OPTION_ENCRYPTED).map_or("", String::as_str);
    problems.add_if(encryption(encrypted).is_none(), || {
        format!("option {OPTION_ENCRYPTED} '{encrypted}' is invalid: give it without a value, or true or false")
    });
    // Other options that mean nothing are kept, as Docker does; this mistake would leave packets in the clear.
    for key in spec.driver_options.keys().filter(|key| *key != OPTION_ENCRYPTED) {
        problems.add_if(key.to_lowercase().contains("crypt"), || {
            format!("option '{key}' encrypts nothing: write {OPTION_ENCRYPTED}")
        });
    }
    for (key, defaults) in BRIDGE_RESTRICTIONS {
        let value = spec.driver_options.get(key).filter(|value| !defaults.contains(&value.as_str()));
        problems.add_if(value.is_some(), || format!("option {key} applies only to bridge networks: leave it out"));
    }
    for address in spec.reserved.values() {
        problems.add_if(!spec.ipam.iter().any(|config| config.subnet.contains(*address)), || {
            format!("no matching subnet for aux-address {address}: name one with --subnet")
        });
    }
    if let Some(text) = spec.driver_options.get(OPTION_MTU) {
        let fits = text.parse::<u32>().is_ok_and(|mtu| (576..=65_485).contains(&mtu));
        problems.add_if(!fits, || format!("option {OPTION_MTU} '{text}' is invalid: give 576 to 65485 bytes"));
        let is_short = has_family(spec, false) && text.parse::<u32>().is_ok_and(|mtu| mtu < IPV6_MTU);
        problems.add_if(is_short, || {
            format!("option {OPTION_MTU} '{text}' is too small for IPv6: give {IPV6_MTU} or more")
        });
    }
    let text = spec.driver_options.get(OPTION_VNI)?;
    let vni = text.parse::<u32>().ok().filter(|vni| VNIS.contains(vni));
    problems.add_if(vni.is_none(), || {
        format!("option {OPTION_VNI} '{text}' is invalid: give one number from {} to {}", VNIS.start(), VNIS.end())
    });
    problems.add_if(vni.is_some_and(|vni| is_vni_taken(tables, vni)), || {
        format!("option {OPTION_VNI} '{text}' is another network's identifier: choose another one")
    });
    vni
}
