//! Compares a stack's networks with those that exist, which cannot be changed.
//!
//! A network also has settings that no file gave it: a subnet from the pools, and the daemon's `--default-network-opt`.
//! The label `shoal.declared` tells them from those that were removed from the file. A network without that label may
//! come from a release that ignored the IPv6 and IPAM keys other than `subnet`, so a difference in those is a warning.

use std::net::IpAddr;

use shoal_api::types::{IpamConfig, NetworkCreateRequest, NetworkResource, ReleaseRequest, StringMap};
use shoal_compose::{Dialect, Stack};
use shoal_console::error::Error;
use shoal_console::streams::note;
use shoal_syntax::label::{DECLARED, VIRTUAL_IPS};

use super::members::StackObjects;

const SUBNET: &str = "subnet";
/// The keys that earlier releases ignored.
const NEWER_KEYS: [&str; 5] = ["enable_ipv4", "enable_ipv6", "gateway", "ip_range", "aux_addresses"];
/// The options that an overlay network can have although its request had none.
const IMPLIED_OPTIONS: [&str; 3] = [
    "encrypted",
    "com.docker.network.driver.mtu",
    "com.docker.network.driver.overlay.vxlanid_list",
];

/// Returns the networks to create. `shoal up` refuses one that differs from the file, and `stack deploy` warns of it.
pub(super) fn missing(stack: &Stack, known: &[NetworkResource]) -> Result<Vec<NetworkCreateRequest>, Error> {
    let is_project = stack.dialect == Dialect::Project;
    let mut missing = Vec::new();
    let mut failures = Vec::new();
    for wanted in &stack.networks {
        let Some(existing) = known.iter().find(|known| known.name == wanted.name) else {
            let mut network = wanted.clone();
            if is_project {
                network.labels.insert(
                    DECLARED.to_owned(),
                    Vec::from_iter(requested(wanted).into_keys()).join(","),
                );
            }
            missing.push(network);
            continue;
        };
        let keys = changed_keys(wanted, existing);
        if keys.is_empty() {
            continue;
        }
        let problem = format!(
            "network {} differs from the file in {}, and cannot be changed",
            wanted.name,
            keys.join(", ")
        );
        let fix = format!(
            "run `shoal stack rm {}`, which keeps the volumes, and then this command again",
            stack.name
        );
        let may_be_unchanged =
            !existing.labels.contains_key(DECLARED) && keys.iter().all(|key| NEWER_KEYS.contains(&key.as_str()));
        if is_project && !may_be_unchanged {
            let hint = format!(
                "{fix}; or, to keep the services running, give the network another `name` and no subnet that it has now"
            );
            failures.push(Error::usage(problem, hint));
        } else {
            note(&format!("WARNING: {problem}: to replace it, {fix}"));
        }
    }
    Error::all(failures).map(|()| missing)
}

/// Removes the static addresses that a project cannot get, with a warning. Earlier releases ignored them, so an old swarm
/// does not know the label, and a network from then may have given the addresses to others.
pub(super) fn drop_static_addresses(request: &mut ReleaseRequest, known: &StackObjects, is_old_swarm: bool) {
    let has_old_network = known
        .networks
        .iter()
        .any(|network| !network.labels.contains_key(DECLARED));
    for spec in request.services.iter_mut().map(|service| &mut service.spec) {
        let is_applied = known
            .service(&spec.name)
            .is_some_and(|known| known.spec.labels.contains_key(VIRTUAL_IPS));
        if (is_old_swarm || has_old_network)
            && !is_applied
            && let Some(addresses) = spec.labels.remove(VIRTUAL_IPS)
        {
            note(&format!(
                "WARNING: service {} does not get the address {addresses}: once all nodes are upgraded, run `shoal down`, \
                 which keeps the volumes, and then this command again",
                spec.name
            ));
        }
    }
}

/// Returns the file's keys whose values the network does not have. It omits the values, because options may be secret.
fn changed_keys(wanted: &NetworkCreateRequest, existing: &NetworkResource) -> Vec<String> {
    let fixed = [
        ("driver", wanted.driver == existing.driver),
        ("internal", wanted.internal == existing.internal),
        ("attachable", wanted.attachable == existing.attachable),
    ];
    let mut keys: Vec<String> = fixed
        .iter()
        .filter(|(_, is_same)| !is_same)
        .map(|(key, _)| (*key).to_owned())
        .collect();
    let requested = requested(wanted);
    let actual = settings(
        Some(existing.enable_ipv4),
        Some(existing.enable_ipv6),
        &existing.ipam.config,
        &existing.options,
    );
    // A network of another driver has its addresses only on the nodes.
    let is_overlay = existing.driver == "overlay";
    for (key, value) in &requested {
        let found = actual.get(key).map_or("", String::as_str);
        let is_same = if key.starts_with("driver_opts.") {
            actual.get(key) == Some(value)
        } else {
            // The network may have a further subnet from the pools, of the other family.
            !is_overlay || value.split(' ').all(|item| found.split(' ').any(|other| other == item))
        };
        if !is_same {
            keys.push(key.clone());
        }
    }
    let declared: Vec<&str> = existing
        .labels
        .get(DECLARED)
        .map(|list| list.split(',').collect())
        .unwrap_or_default();
    for (key, value) in actual.iter().filter(|(key, _)| !requested.contains_key(*key)) {
        let is_removed = match key.strip_prefix("driver_opts.") {
            Some(option) => declared.contains(&key.as_str()) || (is_overlay && !IMPLIED_OPTIONS.contains(&option)),
            None if key == "enable_ipv4" => declared.contains(&key.as_str()) && value == "false",
            None if key == "enable_ipv6" => declared.contains(&key.as_str()) && value == "true",
            // A file without a subnet is content with any.
            None => key != SUBNET && declared.contains(&key.as_str()),
        };
        if is_removed {
            keys.push(key.clone());
        }
    }
    keys
}

fn requested(network: &NetworkCreateRequest) -> StringMap {
    let subnets = network.ipam.as_ref().map_or(&[][..], |ipam| &ipam.config);
    // An IPv6 subnet enables IPv6, whatever the key says.
    let has_ipv6 = subnets.iter().any(|config| config.subnet.contains(':'));
    let ipv6 = if has_ipv6 { Some(true) } else { network.enable_ipv6 };
    settings(network.enable_ipv4, ipv6, subnets, &network.options)
}

/// Names each optional setting by its key in a file. The values of several subnets are separated by spaces.
fn settings(ipv4: Option<bool>, ipv6: Option<bool>, subnets: &[IpamConfig], options: &StringMap) -> StringMap {
    let mut all: StringMap = options
        .iter()
        .map(|(key, value)| (format!("driver_opts.{key}"), value.clone()))
        .collect();
    let mut add = |key: &str, value: &str| {
        if !value.is_empty() {
            let list = all.entry(key.to_owned()).or_default();
            *list = format!("{list} {}", normalized(value)).trim_start().to_owned();
        }
    };
    add("enable_ipv4", &ipv4.map(|it| it.to_string()).unwrap_or_default());
    add("enable_ipv6", &ipv6.map(|it| it.to_string()).unwrap_or_default());
    for config in subnets {
        add(SUBNET, &config.subnet);
        add("gateway", &config.gateway);
        add("ip_range", &config.ip_range);
        config
            .auxiliary_addresses
            .values()
            .for_each(|address| add("aux_addresses", address));
    }
    all
}

/// An IPv6 address has several spellings.
fn normalized(text: &str) -> String {
    let (address, length) = text.split_at(text.find('/').unwrap_or(text.len()));
    address
        .parse::<IpAddr>()
        .map_or_else(|_| text.to_owned(), |address| format!("{address}{length}"))
}
