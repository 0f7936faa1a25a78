//! Applies write requests to the leader's pending state. A request is validated first and then applied atomically.

use shoal_proto::model::{
    Certificate, Cluster, ClusterSpec, ControlError, ControlErrorKind, ControlReply, ControlRequest, Node, NodeId,
    NodeSpec, Role, Rotation, Version,
};

use super::{homes, projects, route_pauses, volume_records, volumes};
use crate::access::users;
use crate::admission::{
    admit_route_defaults, check_at_most_one_tasks, check_cluster_update, check_network_removal, check_node_removal,
    check_node_update,
};
use crate::lookup::{find_network, find_node_strictly, find_service};
use crate::objects::networks::create_network;
use crate::objects::{check_version, conflict_diff, not_found, secrets, unused_id, with_fields};
use crate::random::Random;
use crate::reconcile::membership::MembersView;
use crate::releases::probed_sites::ProbeReports;
use crate::releases::{admit, direct, history, one_off, services};
use crate::store::{PendingState, required};
use crate::versions::{check_managers, check_new_manager, in_use};
use crate::volumes::reports::ReportedVolumes;
use crate::{ObjectKey, alerts, backups, held_restore, maintenance, moves};

/// Validates and applies a write request.
pub(crate) fn write(
    pending_state: &mut PendingState,
    random: &mut Random,
    members: &MembersView,
    reports: &ReportedVolumes,
    probes: ProbeReports<'_>,
    request: ControlRequest,
) -> Result<ControlReply, ControlError> {
    let format_in_use = in_use(pending_state.tables());
    let required_format = required::for_request(pending_state.tables(), &request);
    check_managers(pending_state.tables(), format_in_use, required_format)?;
    let reply = apply(pending_state, random, members, reports, probes, request)?;
    // Record the newer format in the cluster object. `check_new_manager` then refuses to make a manager of any node
    // that does not support that format, even if the node could decode what this request wrote.
    if required_format > format_in_use {
        pending_state.change_cluster(|cluster| cluster.format_version = required_format);
    }
    Ok(reply)
}

fn apply(
    pending_state: &mut PendingState,
    random: &mut Random,
    members: &MembersView,
    reports: &ReportedVolumes,
    probes: ProbeReports<'_>,
    request: ControlRequest,
) -> Result<ControlReply, ControlError> {
    match request {
        ControlRequest::UpdateCluster {
            version,
            spec,
            rotation,
        } => update_cluster(pending_state, version, *spec, rotation),
        ControlRequest::UpdateNode { node, version, spec } => update_node(pending_state, members, node, version, spec),
        ControlRequest::RemoveNode { reference, force } => remove_node(pending_state, &reference, force),
        ControlRequest::CreateService { spec } => direct::create(pending_state, random, *spec),
        ControlRequest::UpdateService {
            service,
            version,
            spec,
            rollback,
        } => direct::update(pending_state, random, service, version, *spec, rollback),
        ControlRequest::RemoveService { reference } => direct::remove(pending_state, random, &reference),
        ControlRequest::PromoteService { reference, version } => {
            services::promote_service(pending_state, random, &reference, version)
        }
        ControlRequest::CreateNetwork { spec } => create_network(pending_state, random, *spec),
        ControlRequest::RemoveNetwork { reference } => remove_network(pending_state, &reference),
        ControlRequest::CreateSecretOrConfig { kind, spec } => secrets::create(pending_state, random, kind, *spec),
        ControlRequest::UpdateSecretOrConfig {
            kind,
            reference,
            version,
            spec,
        } => secrets::update(pending_state, random, kind, &reference, version, *spec),
        ControlRequest::RemoveSecretOrConfig { kind, reference } => secrets::remove(pending_state, kind, &reference),
        ControlRequest::CreateVolume { spec } => volumes::create(pending_state, random, *spec),
        ControlRequest::UpdateVolume {
            reference,
            version,
            availability,
        } => volumes::update(pending_state, &reference, version, availability),
        ControlRequest::RemoveVolume { reference, force } => volumes::remove(pending_state, &reference, force),
        ControlRequest::ReportVolume { volume, outcome } => {
            volumes::report(pending_state, volume, *outcome);
            Ok(ControlReply::Done)
        }
        ControlRequest::CreateMove { subject, target } => {
            moves::requests::create(pending_state, random, subject, &target)
        }
        ControlRequest::DrainWithVolumes { reference } => moves::requests::drain(pending_state, random, &reference),
        ControlRequest::CancelMove { reference, force } => {
            moves::requests::cancel(pending_state, random, &reference, force)
        }
        ControlRequest::ForgetVolume { name, node } => volume_records::forget(pending_state, random, &name, &node),
        ControlRequest::ForgetHome { service, node } => homes::forget(pending_state, random, &service, &node),
        ControlRequest::SetProjectDirectories { stack, directories } => {
            projects::set(pending_state, random, stack, directories)
        }
        ControlRequest::Maintain { request } => maintenance::requests::apply(pending_state, random, members, *request),
        ControlRequest::RequestBackupAction { reference, request } => {
            backups::requests::apply(pending_state, random, &reference, &request)
        }
        ControlRequest::Recover { action } => held_restore::requests::apply(pending_state, random, &action),
        ControlRequest::Access { request } => users::apply(pending_state, random, *request),
        ControlRequest::Alert { request } => alerts::requests::apply(pending_state, random, *request),
        ControlRequest::Release { release } => admit::release(pending_state, random, reports, probes, &release),
        ControlRequest::RunTask {
            reference,
            suffix,
            one_off,
        } => {
            let parent = find_service(pending_state.tables(), &reference)?.clone();
            let (spec, _version) = parent.stable_spec();
            one_off::create_waiting(pending_state, random, spec, &suffix, &one_off)
        }
        ControlRequest::RemoveRevisions { stack } => {
            history::trim(pending_state, &stack);
            Ok(ControlReply::Done)
        }
        ControlRequest::PutCertificate { certificate } => put_certificate(pending_state, random, *certificate),
        ControlRequest::RemoveCertificate { id } => {
            pending_state.remove(ObjectKey::Certificate(id));
            Ok(ControlReply::Done)
        }
        ControlRequest::StartTask { reference } => start_task(pending_state, &reference),
        ControlRequest::PauseHost { host, pause } => route_pauses::set(pending_state, host, pause),
        // The leader answers all other requests before it calls `write`: reads, dry runs and queries such as
        // `VerifyNetworks`. None of them changes the store. A read that arrives here is a bug in that routing.
        unhandled => {
            assert!(!super::is_read(&unhandled), "write received a read request");
            Ok(ControlReply::Done)
        }
    }
}

/// Releases a one-off job that was created waiting. Any other service stays as it is.
fn start_task(pending_state: &mut PendingState, reference: &str) -> Result<ControlReply, ControlError> {
    let job = find_service(pending_state.tables(), reference)?.id;
    pending_state.change(job, |job| {
        if job.spec.is_one_off() {
            job.is_held = false;
        }
    });
    Ok(ControlReply::Done)
}

fn remove_network(pending_state: &mut PendingState, reference: &str) -> Result<ControlReply, ControlError> {
    let network = find_network(pending_state.tables(), reference)?;
    check_network_removal(pending_state.tables(), network)?;
    pending_state.remove(ObjectKey::Network(network.id));
    Ok(ControlReply::Done)
}

fn remove_node(pending_state: &mut PendingState, reference: &str, force: bool) -> Result<ControlReply, ControlError> {
    let node = find_node_strictly(pending_state.tables(), reference)?;
    check_node_removal(node, force)?;
    check_at_most_one_tasks(pending_state.tables(), node, pending_state.now())?;
    let id = node.id;
    pending_state.remove(ObjectKey::Node(id));
    Ok(ControlReply::Done)
}

fn update_cluster(
    pending_state: &mut PendingState,
    version: Version,
    spec: ClusterSpec,
    rotation: Rotation,
) -> Result<ControlReply, ControlError> {
    let cluster = pending_state
        .tables()
        .cluster()
        .ok_or_else(|| not_found("cluster", "default"))?;
    let mut cluster = Cluster::clone(cluster);
    check_version(pending_state, ObjectKey::Cluster, version)?;
    check_cluster_update(pending_state.tables(), &cluster.spec, &spec)?;
    cluster.routes.defaults = admit_route_defaults(pending_state.tables(), &spec.labels)?;
    cluster.spec = spec;
    if let Some(token) = rotation.worker {
        cluster.join_tokens.worker = token;
    }
    if let Some(token) = rotation.manager {
        cluster.join_tokens.manager = token;
    }
    if let Some(change) = rotation.root {
        if change.from != cluster.root_ca.certificate_pem {
            let text = "update out of sequence: the root certificate has been replaced; read the swarm again";
            return Err(ControlError::new(ControlErrorKind::OutOfSequence, text));
        }
        cluster.root_ca.next_root = change.to;
    }
    cluster.unlock_key = match (cluster.spec.autolock_managers, rotation.unlock_key) {
        (false, _) => None,
        (true, Some(fresh)) => Some(fresh),
        // The sender supplies no key if it has read a swarm that already has a key. Another update has disabled
        // autolock since that read, which deleted the key, so this update would enable autolock without any key.
        (true, None) if cluster.unlock_key.is_none() => {
            let text = "autolock has since been disabled: read the swarm again and repeat the update";
            return Err(ControlError::new(ControlErrorKind::OutOfSequence, text));
        }
        (true, None) => cluster.unlock_key,
    };
    pending_state.rewrite(cluster);
    Ok(ControlReply::Done)
}

fn update_node(
    pending_state: &mut PendingState,
    members: &MembersView,
    id: NodeId,
    version: Version,
    spec: NodeSpec,
) -> Result<ControlReply, ControlError> {
    let node = pending_state.tables().node(id).ok_or_else(|| not_found("node", id))?;
    let version_check = check_version(pending_state, ObjectKey::Node(id), version);
    if node.spec == spec {
        // As for a service, an update that changes nothing succeeds with any version. If the version is current, the
        // node is still written, so that its version increases.
        if version_check.is_ok() {
            let node = Node::clone(node);
            pending_state.rewrite(node);
        }
        return Ok(ControlReply::Done);
    }
    version_check.map_err(|error| with_fields(error, &conflict_diff::node_conflict(&node.spec, &spec)))?;
    let tables = pending_state.tables();
    let now = pending_state.now();
    check_node_update(
        node,
        &spec,
        &maintenance::members_during_maintenance(tables, members, now),
    )?;
    maintenance::labels::check_update(tables, members, node, &spec, now)?;
    if (node.spec.role, spec.role) == (Role::Worker, Role::Manager) {
        check_new_manager(pending_state.tables(), node, node.description.format_version)?;
    }
    pending_state.change(id, |node| node.spec = spec);
    Ok(ControlReply::Done)
}

/// Stores a certificate. The version check keeps a former leader from overwriting its successor's ACME order.
fn put_certificate(
    pending_state: &mut PendingState,
    random: &mut Random,
    mut certificate: Certificate,
) -> Result<ControlReply, ControlError> {
    let tables = pending_state.tables();
    let stored = tables.certificate_of(&certificate.subject);
    if stored.map(|stored| stored.meta.version).unwrap_or_default() != certificate.meta.version {
        return Err(ControlError::new(
            ControlErrorKind::OutOfSequence,
            "the certificate has changed: read it again",
        ));
    }
    certificate.id = match stored {
        Some(stored) => stored.id,
        None => unused_id(random, |id| tables.certificate(*id).is_none()),
    };
    pending_state.rewrite(certificate);
    Ok(ControlReply::Done)
}
