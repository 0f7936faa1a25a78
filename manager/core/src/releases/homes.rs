//! The part of a release's admission that concerns data: external volumes, the homes of its groups, and renamed
//! services.
//!
//! A *group* is a set of services that share data, and its *home* is the node on which all of them run.

use std::collections::BTreeSet;

use shoal_proto::model::{
    ControlError, ControlErrorKind, EntryStage, MountKind, PortProtocol, PublishMode, Release, ReleaseTarget,
    RevisionView, Service, ServiceSpec, StackSpecs,
};

use super::apply;
use crate::names::node_name;
use crate::predicates::{is_live, is_stopped, waits_for_other_server};
use crate::random::Random;
use crate::reconcile::execute_all;
use crate::reconcile::scheduler::{NoHome, Occasion, choose_home};
use crate::store::{PendingState, Tables};
use crate::volumes::advice::overlap_warning;
use crate::volumes::groups::{self, Group, write_same_data};
use crate::volumes::reports::ReportedVolumes;

/// Checks the external volumes of a release whose revision is stored, chooses its homes and removes its renamed
/// services. Adds the warnings and the stack's homes to `view`.
pub(super) fn settle(
    pending: &mut PendingState,
    random: &mut Random,
    reports: &ReportedVolumes,
    release: &Release,
    view: &mut RevisionView,
) -> Result<(), ControlError> {
    if let ReleaseTarget::Specs(specs) = &release.target {
        check_external_volumes(pending.tables(), reports, specs)?;
    }
    choose_homes(pending, random, reports, view)?;
    remove_replaced_services(pending, view);
    view.homes = groups::list(pending.tables(), &release.stack);
    Ok(())
}

/// Records the homes of the groups that the revision changes. Deciding now takes every member into account, although
/// they are released one by one.
fn choose_homes(
    pending: &mut PendingState,
    random: &mut Random,
    reports: &ReportedVolumes,
    view: &mut RevisionView,
) -> Result<(), ControlError> {
    let mut settled = BTreeSet::new();
    for spec in view.entries.iter().filter_map(|(entry, _)| entry.after.as_deref()) {
        view.warnings.extend(overlap_warning(spec));
        if !spec.has_home() || settled.contains(&spec.name) {
            continue;
        }
        let group = Group::around(pending.tables(), spec);
        settled.extend(group.members.iter().map(|member| member.name.clone()));
        match choose_home(&group, reports, Occasion::Release) {
            Ok(steps) => execute_all(pending, random, steps),
            Err(NoHome::NoRoom(text)) => view.warnings.push(text),
            Err(NoHome::NoReport(text)) => return Err(unavailable(&text)),
            Err(NoHome::Conflict(text)) => return Err(refusal(text)),
        }
    }
    Ok(())
}

/// Removes each service that another one [`replaces`] now, and not only once the release has succeeded.
fn remove_replaced_services(pending: &mut PendingState, view: &RevisionView) {
    let entries = || view.entries.iter().map(|(entry, _)| entry);
    for old in entries().filter(|old| old.after.is_none() && !old.is_applied()) {
        let tables = pending.tables();
        // Look the service up in the store, because the entry lacks its spec if the release that created the service is
        // still being watched.
        let Some(service) = tables.service_named(&old.name) else {
            continue;
        };
        let mut new_specs = entries().filter_map(|new| new.after.as_deref());
        if !new_specs.any(|new| replaces(tables, new, service)) {
            continue;
        }
        apply::remove(pending, &old.name);
        let stage = EntryStage::Applied(pending.now());
        pending.change(old.id, |entry| entry.stage = stage);
    }
}

/// Returns whether a spec takes over the data or a host port of a service that the release removes, as after a rename.
/// The old one cannot stay until the release has succeeded, because both would use them.
fn replaces(tables: &Tables, new: &ServiceSpec, old: &Service) -> bool {
    let writes_old_data = |spec: &ServiceSpec| {
        // An unfinished update may have left tasks with other mounts.
        let mut running = tables.service_tasks(old.id).filter(|task| !is_stopped(tables, task));
        write_same_data(&spec.task, &old.spec.task) || running.any(|task| write_same_data(&spec.task, &task.spec))
    };
    let already_started = tables.service_named(&new.name).filter(|service| !service.is_held);
    let shares_data = already_started.is_some_and(|service| {
        // An earlier release without `--prune` may have left it waiting for the old database, or the user may have
        // stopped it or scaled it to 0.
        let mut tasks = tables.service_tasks(service.id);
        let is_waiting = tasks.any(|task| is_live(task) && waits_for_other_server(task));
        let is_idle = |spec: &ServiceSpec| spec.is_stopped() || spec.mode.replicas() == Some(0);
        let is_resumed = is_idle(&service.spec) && !is_idle(new);
        writes_old_data(&service.spec) && !is_waiting && !is_resumed
    });
    let takes_data = writes_old_data(new) && !shares_data;
    let old_ports = host_ports(&old.spec);
    let shares_port = host_ports(new).iter().any(|port| old_ports.contains(port));
    let takes_port = already_started.is_none() && new.has_home() && shares_port;
    takes_data || takes_port
}

/// Returns the fixed ports that the spec publishes in host mode.
fn host_ports(spec: &ServiceSpec) -> Vec<(PortProtocol, u16)> {
    let ports = spec.endpoint.ports.iter();
    let fixed = ports.filter(|port| port.mode == PublishMode::Host && port.published_port != 0);
    fixed.map(|port| (port.protocol, port.published_port)).collect()
}

/// Refuses an external volume that no node has. Only the volumes that the release mounts are checked, so a deployer
/// learns nothing about others.
fn check_external_volumes(tables: &Tables, reports: &ReportedVolumes, specs: &StackSpecs) -> Result<(), ControlError> {
    for mount in specs.services.iter().flat_map(|(spec, _)| &spec.task.container.mounts) {
        let MountKind::Volume { source, .. } = &mount.kind else {
            continue;
        };
        if !specs.external_volumes.contains(source) || may_exist(tables, reports, source) {
            continue;
        }
        return Err(match reports.missing(tables) {
            Some(node) => unavailable(&format!(
                "node {} has yet to report its volumes",
                node_name(tables, node)
            )),
            None => refusal(format!(
                "external volume {source:?} not found on any node that is up: correct its name, or create it with \
                 `shoal volume create`"
            )),
        });
    }
    Ok(())
}

/// Returns whether some node may have the volume. Nodes do not report the volumes that exist only in their plugins, so
/// any volume plugin in the swarm makes the answer true.
fn may_exist(tables: &Tables, reports: &ReportedVolumes, name: &str) -> bool {
    let mut plugins = tables.nodes().flat_map(|node| &node.description.plugins);
    tables.named_volume_records(name).next().is_some()
        || reports.may_have(name)
        || plugins.any(|plugin| plugin.kind == "Volume" && plugin.name != "local")
}

fn refusal(text: String) -> ControlError {
    ControlError::new(ControlErrorKind::FailedPrecondition, text)
}

fn unavailable(problem: &str) -> ControlError {
    ControlError::new(
        ControlErrorKind::Unavailable,
        format!("{problem}: try again in a moment"),
    )
}
