//! Validation of the labels for canaries and autoscaling. A *canary* runs a service's new spec beside the *stable*
//! version, and gets a share of the requests until it is promoted or rolled back.

use std::collections::BTreeSet;

use shoal_proto::model::{
    CANARY, CanaryDeadlines, ControlError, MountKind, ROUTE, RouteSpec, ServiceRoutes, ServiceSpec, Share, TaskTls,
};

use super::Problems;
use crate::labels::backups::is_requested;
use crate::labels::routes::effective_routes;
use crate::reconcile::scale::autoscale_problem;
use crate::store::mounts::local_mounts;

pub(super) fn check_traffic(spec: &ServiceSpec, problems: &mut Problems) {
    for check in [canary_problem, deadline_problem, autoscale_problem] {
        if let Some(problem) = check(spec) {
            problems.add(problem);
        }
    }
}

/// Returns why the service's canary label cannot have effect.
pub(crate) fn canary_problem(spec: &ServiceSpec) -> Option<String> {
    match Share::from_labels(&spec.labels) {
        Ok(None) => return None,
        Ok(Some(_)) => {}
        Err(problem) => return Some(problem.into()),
    }
    if spec.mode.replicas().is_none() {
        return Some(format!("label {CANARY} applies only to replicated services: remove it"));
    }
    if let Some(reason) = why_no_second_version(spec) {
        return Some(format!("label {CANARY}: the service {reason}: remove the label"));
    }
    if !spec.labels.contains_key(ROUTE) {
        return Some(format!(
            "label {CANARY}: the service has no route, so its requests cannot be divided or judged: add the label {ROUTE}"
        ));
    }
    None
}

fn deadline_problem(spec: &ServiceSpec) -> Option<String> {
    let label = CanaryDeadlines::label(&spec.labels)?;
    let deadlines = match CanaryDeadlines::from_labels(&spec.labels) {
        Ok(deadlines) => deadlines,
        Err(problem) => return Some(problem.into()),
    };
    if Share::from_labels(&spec.labels) == Ok(Some(Share::NONE)) {
        return Some(format!(
            "label {label}: with {CANARY}=0%, the decision is by hand: remove the label, or use a share above 0%"
        ));
    }
    let promote = deadlines.promote_after?;
    let rollback = deadlines.rollback_after?;
    if promote >= rollback {
        return Some(format!(
            "label {label}: the canary is rolled back first, after {rollback:?}: use a shorter time"
        ));
    }
    None
}

/// Returns why no second version can run beside this one.
fn why_no_second_version(spec: &ServiceSpec) -> Option<&'static str> {
    // `shoal up` turns the anonymous volumes of an image into named ones without being asked. Those mounts are ignored,
    // so that they do not keep a service from getting its first canary.
    let mut task = spec.task.clone();
    task.container.mounts.retain(|mount| !mount.replaces_anonymous());
    if spec.is_at_most_one() {
        Some("is at-most-one, and a canary would be a second task")
    } else if local_mounts(&task).any(|mount| mount.is_writable) || is_requested(&spec.labels) {
        Some("has a writable local volume or other data on its node, which a canary would share or lack")
    } else if task.container.mounts.iter().any(|mount| is_per_slot(&mount.kind)) {
        Some("has a volume per slot, and a canary runs in a new slot")
    } else {
        None
    }
}

/// Returns whether each slot gets its own source for the mount, through a template.
fn is_per_slot(kind: &MountKind) -> bool {
    match kind {
        MountKind::Volume { source, .. } | MountKind::Bind { source, .. } => source.contains(".Task.Slot"),
        MountKind::Cluster { .. } | MountKind::Image { .. } | MountKind::Tmpfs { .. } => false,
    }
}

/// The options of a route that change how requests reach a task, so that the task must be set up for them.
#[derive(PartialEq)]
struct TaskSettings<'a> {
    h2c: bool,
    strip_prefix: bool,
    replace_prefix: Option<&'a String>,
    tls: Option<&'a TaskTls>,
}

fn task_settings(options: &RouteSpec) -> TaskSettings<'_> {
    let middleware = options.middleware.as_deref();
    TaskSettings {
        h2c: options.h2c,
        strip_prefix: options.strip_prefix,
        replace_prefix: middleware.and_then(|middleware| middleware.replace_prefix.as_ref()),
        tls: middleware.and_then(|middleware| middleware.task_tls.as_ref()),
    }
}

/// Compares each of the canary's routes with the stable route for the same host and path, or else with one to the same
/// port.
fn changes_task_settings(stable: &ServiceRoutes, canary: &ServiceRoutes) -> bool {
    for (route, options) in canary.with_options() {
        let same_address = stable
            .with_options()
            .find(|(known, _)| known.host == route.host && known.path == route.path);
        let same_port = || stable.with_options().find(|(known, _)| known.port == route.port);
        if let Some((_, stable_options)) = same_address.or_else(same_port)
            && task_settings(stable_options) != task_settings(options)
        {
            return true;
        }
    }
    false
}

/// Checks that the stable version still works with the routes, ports and networks of a canary's spec.
pub(crate) fn check_beside_stable(stable: &ServiceSpec, spec: &ServiceSpec) -> Result<(), ControlError> {
    let mut problems = Problems::default();
    let mut refuse = |reason: String| {
        problems.add(format!(
            "label {CANARY}: the running version {reason}: release this change without the label"
        ))
    };
    if let Some(reason) = why_no_second_version(stable) {
        refuse(reason.to_owned());
    }
    let stable_routes = effective_routes(stable);
    let canary_routes = effective_routes(spec);
    let route_to_new_port = canary_routes
        .to_tasks()
        .find(|route| stable_routes.to_tasks().all(|known| known.port != route.port));
    if let Some(route) = route_to_new_port {
        refuse(format!("has no route to port {}", route.port));
    }
    if changes_task_settings(&stable_routes, &canary_routes) {
        refuse(format!(
            "needs its values of {ROUTE}.h2c and {ROUTE}.strip-prefix, and of replace-prefix and task-tls"
        ));
    }
    let ports: BTreeSet<_> = spec.endpoint.ports.iter().collect();
    if let Some(port) = stable.endpoint.ports.iter().find(|port| !ports.contains(port)) {
        refuse(format!(
            "would no longer have its port {} published as before",
            port.target_port
        ));
    }
    let dropped_network = stable
        .task
        .networks
        .iter()
        .find(|old| spec.task.networks.iter().all(|new| new.target != old.target));
    if let Some(network) = dropped_network {
        refuse(format!("would lose its name on the network {}", network.target));
    }
    problems.into_result()
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::{Mount, VolumeOptions};
    use shoal_syntax::label::ANONYMOUS;

    use super::*;

    #[test]
    fn a_volume_that_stands_for_an_anonymous_one_allows_a_canary() {
        for value in ["true", "false"] {
            let labels = [(ANONYMOUS.to_owned(), value.to_owned())].into();
            let options = VolumeOptions {
                labels,
                ..VolumeOptions::default()
            };
            let volume = MountKind::Volume {
                source: "cache-{{.Task.Slot}}".to_owned(),
                options,
            };
            let mut stable = ServiceSpec::default();
            stable.task.container.mounts.push(Mount::new(volume, "/cache"));
            assert_eq!(
                check_beside_stable(&stable, &ServiceSpec::default()).is_ok(),
                value == "true"
            );
        }
    }
}
