//! Validation of the container label `shoal.namespaces`, with which a service runs in the network, PID or IPC namespace
//! of another. A *deployer* is a user who may change a stack but is not an administrator.

use std::collections::BTreeSet;

use shoal_proto::model::{CONFINED, ControlError, DnsConfig, ROUTE, ServiceMode, ServiceSpec};
use shoal_syntax::label::{AUTOSCALE, HOME, NAMESPACES};
use shoal_syntax::namespaces::Namespaces;

use super::Problems;
use crate::allowances::allow_list::AllowList;
use crate::store::mounts::namespace_owners;
use crate::store::{Tables, fold_case};

/// Checks `spec` both as a joiner, which runs in another service's namespaces, and as an owner, whose namespaces others
/// join. A new service can already have joiners, if they have outlived an earlier service of its name.
pub(crate) fn check_namespaces(tables: &Tables, spec: &ServiceSpec) -> Result<(), ControlError> {
    let mut problems = Problems::default();
    match Namespaces::from_labels(&spec.task.container.labels) {
        Ok(namespaces) if namespaces.network.is_some() => check_no_own_network(spec, &mut problems),
        Ok(_) => {}
        Err(error) => problems.add(error.to_string()),
    }
    for name in namespace_owners(&spec.task).collect::<BTreeSet<_>>() {
        match tables.service_named(name) {
            Some(owner) => check_pair(spec, &owner.spec, &mut problems),
            None => problems.add(format!(
                "container label {NAMESPACES}: service {name} not found: create it first"
            )),
        }
    }
    problems.add_if(joins_itself(tables, spec), || {
        format!(
            "container label {NAMESPACES}: {} would join its own namespaces in a cycle: remove an entry",
            spec.name
        )
    });
    for joiner in tables.namespace_joiners(&spec.name) {
        check_pair(&joiner.spec, spec, &mut problems);
    }
    // A joiner also enters the namespaces that its owner has joined. So the services that reach `spec` through a chain
    // of joins must be allowed its settings too.
    let mut unvisited = tables.namespace_joiners(&spec.name);
    let mut seen = BTreeSet::new();
    while let Some(joiner) = unvisited.pop() {
        if seen.insert(joiner.id) {
            check_confined_joiner(tables, &joiner.spec, spec, &mut problems);
            unvisited.extend(tables.namespace_joiners(&joiner.spec.name));
        }
    }
    problems.into_result()
}

/// Refuses the network settings of a service that joins another's network namespace. The network `none` is accepted,
/// because a stack file's service always has a network.
fn check_no_own_network(spec: &ServiceSpec, problems: &mut Problems) {
    let container = &spec.task.container;
    let has_networks = spec.task.networks.iter().any(|network| network.target != "none");
    let settings = [
        ("networks", has_networks),
        ("published ports", !spec.endpoint.ports.is_empty()),
        ("a route", spec.labels.contains_key(ROUTE)),
        ("DNS settings", container.dns != DnsConfig::default()),
        ("extra hosts", !container.hosts.is_empty()),
    ];
    for (setting, is_used) in settings {
        problems.add_if(is_used, || {
            format!("a service that joins another's network namespace cannot have {setting}: give the other service {setting} instead")
        });
    }
}

/// Checks that the owner has exactly one task to join, and that both services stay on one node.
fn check_pair(joiner: &ServiceSpec, owner: &ServiceSpec, problems: &mut Problems) {
    let has_one_task =
        matches!(owner.mode, ServiceMode::Replicated { replicas: 0 | 1 }) && !owner.labels.contains_key(AUTOSCALE);
    let fix = if joiner.stack() != owner.stack() {
        "put both in the same stack".to_owned()
    } else if !has_one_task {
        format!("make {} a replicated service with one replica", owner.name)
    } else if matches!(joiner.mode, ServiceMode::Global | ServiceMode::GlobalJob) {
        format!("{} runs on one node, so {} cannot be global", owner.name, joiner.name)
    } else if !joiner.has_home() || !owner.has_home() {
        format!("give both the label {HOME}=true, which keeps them on one node")
    } else {
        return;
    };
    problems.add(format!(
        "service {} cannot join the namespaces of {}: {fix}",
        joiner.name, owner.name
    ));
}

/// If a deployer's service joins the owner, checks that the stack's deployers may use all of the owner's settings.
/// Otherwise their tasks would gain whatever an administrator gives the owner, such as the host's processes.
fn check_confined_joiner(tables: &Tables, joiner: &ServiceSpec, owner: &ServiceSpec, problems: &mut Problems) {
    if joiner.labels.contains_key(CONFINED)
        && let Some(stack) = joiner.stack()
        && let Err(refused) = AllowList::check(tables, stack, |list| list.task(&owner.name, &owner.task))
    {
        problems.add(format!(
            "a deployer's service {} joins the namespaces of {}: remove its label {CONFINED}, or do without {refused}",
            joiner.name, owner.name
        ));
    }
}

/// Returns whether the chain of owners leads back to the service.
fn joins_itself(tables: &Tables, spec: &ServiceSpec) -> bool {
    let mut unvisited: Vec<&str> = namespace_owners(&spec.task).collect();
    let mut seen = BTreeSet::new();
    while let Some(name) = unvisited.pop() {
        if name.eq_ignore_ascii_case(&spec.name) {
            return true;
        }
        if seen.insert(fold_case(name))
            && let Some(owner) = tables.service_named(name)
        {
            unvisited.extend(namespace_owners(&owner.spec.task));
        }
    }
    false
}
