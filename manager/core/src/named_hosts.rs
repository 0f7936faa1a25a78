//! Finds the addresses in a service's settings, and the services that answer to them on its networks.
//!
//! A message never quotes such a host, because viewers and channels may not read a service's environment.

use std::collections::BTreeSet;

use shoal_proto::model::{NetworkId, ServiceSpec};

use crate::store::Tables;

/// Other schemes may have a bucket or a token in place of the host.
const SCHEMES: [&str; 8] = [
    "http", "postgres", "mysql", "mariadb", "redis", "amqp", "mongodb", "tcp",
];

/// Returns the hosts without a domain in the environment and the command.
pub(crate) fn hosts(spec: &ServiceSpec) -> Vec<&str> {
    let is_name = |host: &str| host.starts_with(|c: char| c.is_ascii_lowercase()) && !host.contains('.');
    all_hosts(spec).into_iter().filter(|host| is_name(host)).collect()
}

/// Returns whether each of the two specs names a host that the other does not.
pub(crate) fn names_other_host(one: &ServiceSpec, other: &ServiceSpec) -> bool {
    let own = BTreeSet::from_iter(all_hosts(one));
    let others = BTreeSet::from_iter(all_hosts(other));
    !own.is_subset(&others) && !others.is_subset(&own)
}

/// Returns the host names and IPv4 addresses in the environment and the command.
fn all_hosts(spec: &ServiceSpec) -> Vec<&str> {
    let container = &spec.task.container;
    let mut hosts: Vec<&str> = container.env.iter().filter_map(|entry| host_in(entry)).collect();
    for text in container.command.iter().chain(&container.args) {
        hosts.extend(text.split_whitespace().filter_map(host_in));
    }
    hosts
}

pub(crate) fn host_in(text: &str) -> Option<&str> {
    let address = if let Some((start, rest)) = text.split_once("://") {
        let scheme = start.rsplit(['=', ':', '"', '\'']).next()?;
        if !SCHEMES.into_iter().any(|known| scheme.starts_with(known)) {
            return None;
        }
        rest.rsplit('@').next()?
    } else {
        let (key, value) = text.split_once('=')?;
        if !["HOST", "ADDR", "UPSTREAM"].into_iter().any(|end| key.ends_with(end)) {
            return None;
        }
        value
    };
    let host = address.split([':', '/', '?', '"', '\'']).next()?;
    let is_host = !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    (is_host && !["localhost", "true", "false"].contains(&host)).then_some(host)
}

pub(crate) fn networks(tables: &Tables, spec: &ServiceSpec) -> Vec<NetworkId> {
    let attachments = spec.task.networks.iter();
    let resolved = attachments.filter_map(|attachment| tables.resolve_network(&attachment.target));
    resolved.map(|network| network.id).collect()
}

pub(crate) fn has_only_internal_networks(tables: &Tables, spec: &ServiceSpec) -> bool {
    let attached = networks(tables, spec);
    let is_internal = |id: &NetworkId| tables.network(*id).is_some_and(|network| network.spec.internal);
    !attached.is_empty() && attached.iter().all(is_internal)
}

/// Returns whether `host` is the server's name or alias on one of the client's networks.
pub(crate) fn resolves_to(tables: &Tables, client: &ServiceSpec, host: &str, server: &ServiceSpec) -> bool {
    server.task.networks.iter().any(|attachment| {
        let is_named = server.name == host || attachment.aliases.iter().any(|alias| alias == host);
        is_named
            && tables
                .resolve_network(&attachment.target)
                .is_some_and(|network| networks(tables, client).contains(&network.id))
    })
}

/// Returns the services of the client's stack that it depends on, or that its settings name.
pub(crate) fn servers<'a>(tables: &'a Tables, client: &ServiceSpec) -> Vec<&'a ServiceSpec> {
    let hosts = hosts(client);
    let declared = client.dependencies().unwrap_or_default();
    let is_named = |server: &ServiceSpec| {
        declared.iter().any(|(name, _)| *name == server.name)
            || hosts.iter().any(|host| resolves_to(tables, client, host, server))
    };
    let specs = tables.services().map(|service| &service.spec);
    specs
        .filter(|server| server.stack() == client.stack() && is_named(server))
        .collect()
}

/// Returns whether no service answers to `host` on the client's networks.
pub(crate) fn is_unresolved(tables: &Tables, client: &ServiceSpec, host: &str) -> bool {
    let mut services = tables.services();
    !client.task.networks.is_empty() && !services.any(|other| resolves_to(tables, client, host, &other.spec))
}
