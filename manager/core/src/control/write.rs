//! Writes, to a leader's draft: checked first, then made whole or not at all.

use std::collections::BTreeMap;

use shoal_proto::model::{
    Cluster, ClusterSpec, ContainerSpec, ControlError, ControlErrorKind, ControlReply, ControlRequest, Endpoint, Meta,
    Network, NetworkId, NetworkSpec, NodeId, NodeSpec, Role, Rollback, Rotation, Service, ServiceId, ServiceSpec,
    Timestamp, Timetable, UpdateState, UpdateStatus, Version,
};

use super::objects::{check_version, fresh};
use super::{edits, find_network, find_node, find_service, payloads, volumes};
use crate::ObjectKey;
use crate::admit::{
    check_cluster, check_network_removal, check_node_removal, check_node_update, check_only_tasks, check_service,
    check_service_change, place_network,
};
use crate::deciders::allocator::lack_of_ports;
use crate::deciders::membership::MembersView;
use crate::random::Random;
use crate::schedule::SCHEDULE;
use crate::store::{Draft, Tables};
use crate::versions::{check_managers, check_new_manager, in_use, required};

/// Makes what was asked for.
pub(crate) fn write(
    draft: &mut Draft,
    random: &mut Random,
    members: &MembersView,
    request: ControlRequest,
) -> Result<ControlReply, ControlError> {
    check_managers(draft.tables(), in_use(draft.tables()), required::for_request(&request))?;
    match request {
        ControlRequest::UpdateCluster { version, spec, rotation } => update_cluster(draft, version, *spec, rotation),
        ControlRequest::UpdateNode { node, version, spec } => update_node(draft, members, (node, version), spec),
        ControlRequest::RemoveNode { reference, force } => {
            let node = find_node(draft.tables(), &reference)?;
            check_node_removal(node, force)?;
            check_only_tasks(draft.tables(), node, draft.now())?;
            let id = node.id;
            draft.remove(ObjectKey::Node(id));
            Ok(ControlReply::Done)
        }
        ControlRequest::CreateService { spec } => create_service(draft, random, *spec),
        ControlRequest::UpdateService { service, version, spec, rollback } => {
            update_service(draft, (service, version), *spec, rollback)
        }
        ControlRequest::RemoveService { reference } => {
            let id = find_service(draft.tables(), &reference)?.id;
            draft.remove(ObjectKey::Service(id));
            Ok(ControlReply::ServiceRemoved { warnings: Vec::new() })
        }
        ControlRequest::CreateNetwork { spec } => create_network(draft, random, *spec),
        ControlRequest::RemoveNetwork { reference } => {
            let network = find_network(draft.tables(), &reference)?;
            check_network_removal(draft.tables(), network)?;
            let id = network.id;
            draft.remove(ObjectKey::Network(id));
            Ok(ControlReply::Done)
        }
        ControlRequest::CreatePayload { kind, spec } => payloads::create(draft, random, kind, *spec),
        ControlRequest::UpdatePayload { kind, reference, version, spec } => {
            payloads::update(draft, random, (kind, &reference), version, *spec)
        }
        ControlRequest::RemovePayload { kind, reference } => payloads::remove(draft, kind, &reference),
        ControlRequest::CreateVolume { spec } => volumes::create(draft, random, *spec),
        ControlRequest::UpdateVolume { reference, version, availability } => {
            volumes::update(draft, &reference, version, availability)
        }
        ControlRequest::RemoveVolume { reference, force } => volumes::remove(draft, &reference, force),
        ControlRequest::ReportVolume { volume, outcome } => {
            volumes::report(draft, volume, *outcome);
            Ok(ControlReply::Done)
        }
        read => {
            debug_assert!(!super::is_read(&read), "reads go elsewhere");
            Ok(ControlReply::Done)
        }
    }
}

fn not_found(kind: &str, id: impl std::fmt::Display) -> ControlError {
    ControlError::new(ControlErrorKind::NotFound, format!("{kind} {id} not found"))
}

fn update_cluster(
    draft: &mut Draft,
    version: Version,
    spec: ClusterSpec,
    rotation: Rotation,
) -> Result<ControlReply, ControlError> {
    let cluster = draft.tables().cluster().ok_or_else(|| not_found("cluster", "default"))?;
    let mut cluster = Cluster::clone(cluster);
    check_version(draft, ObjectKey::Cluster, version)?;
    check_cluster(&spec)?;
    cluster.spec = spec;
    if let Some(token) = rotation.worker {
        cluster.join_tokens.worker = token;
    }
    if let Some(token) = rotation.manager {
        cluster.join_tokens.manager = token;
    }
    if let Some(change) = rotation.root {
        if change.from != cluster.root_ca.certificate_pem {
            let text = "update out of sequence: the root certificate was replaced meanwhile; read the swarm again";
            return Err(ControlError::new(ControlErrorKind::OutOfSequence, text));
        }
        cluster.root_ca.successor = change.to;
    }
    cluster.unlock_key = match (cluster.spec.autolock_managers, rotation.unlock_key) {
        (false, _) => None,
        (true, Some(fresh)) => Some(fresh),
        (true, None) if cluster.unlock_key.is_none() => {
            let text = "managers were unlocked for good meanwhile: read the swarm again and repeat the update";
            return Err(ControlError::new(ControlErrorKind::OutOfSequence, text));
        }
        (true, None) => cluster.unlock_key,
    };
    draft.put_cluster(cluster);
    Ok(ControlReply::Done)
}

fn update_node(
    draft: &mut Draft,
    members: &MembersView,
    (id, version): (NodeId, Version),
    spec: NodeSpec,
) -> Result<ControlReply, ControlError> {
    let node = draft.tables().node(id).ok_or_else(|| not_found("node", id))?;
    if node.spec == spec {
        return Ok(ControlReply::Done);
    }
    check_version(draft, ObjectKey::Node(id), version)
        .map_err(|refusal| with_fields(refusal, &edits::of_node(&node.spec, &spec)))?;
    check_node_update(node, &spec, members)?;
    if (node.spec.role, spec.role) == (Role::Worker, Role::Manager) {
        check_new_manager(draft.tables(), node, node.description.format_version)?;
    }
    draft.change_node(id, |node| node.spec = spec);
    Ok(ControlReply::Done)
}

fn create_network(draft: &mut Draft, random: &mut Random, spec: NetworkSpec) -> Result<ControlReply, ControlError> {
    let (subnets, vni) = place_network(draft.tables(), &spec, draft.index())?;
    let mut subnets = subnets.into_iter();
    let id = fresh(random, |id: &NetworkId| draft.tables().network(*id).is_none());
    let meta = Meta { created_at: draft.now(), ..Meta::default() };
    let (subnet, further_subnets) = (subnets.next(), subnets.collect());
    if spec.ingress {
        // Addresses on the one before it are none here. Passes take them back, and may not have come to all.
        let left: Vec<NodeId> = draft.tables().addressed_nodes().collect();
        left.into_iter().for_each(|node| draft.change_node(node, |node| node.ingress_address = None));
    }
    draft.put_network(Network { id, meta, spec, subnet, further_subnets, vni });
    Ok(ControlReply::NetworkCreated { network: id })
}

/// Names of networks become their identifiers, which stay right when a name becomes another network's.
fn name_networks(tables: &Tables, spec: &mut ServiceSpec) {
    for wish in &mut spec.task.networks {
        let network = tables.network_wished(&wish.target);
        if let Some(network) = network.filter(|network| network.is_users()) {
            wish.target = network.id.to_string();
        }
    }
}

fn create_service(draft: &mut Draft, random: &mut Random, mut spec: ServiceSpec) -> Result<ControlReply, ControlError> {
    check_service(draft.tables(), None, &spec)?;
    name_networks(draft.tables(), &mut spec);
    let id = fresh(random, |id: &ServiceId| draft.tables().service(*id).is_none());
    let version = draft.version();
    draft.put_service(Service {
        id,
        meta: Meta { created_at: draft.now(), ..Meta::default() },
        job_iteration: spec.mode.is_job().then_some(version),
        timetable: spec.labels.contains_key(SCHEDULE).then(Timetable::default),
        spec,
        spec_version: version,
        previous_spec: None,
        previous_spec_version: None,
        endpoint: Endpoint::default(),
        update_status: None,
    });
    Ok(ControlReply::ServiceCreated { service: id, warnings: Vec::new() })
}

fn update_service(
    draft: &mut Draft,
    (id, version): (ServiceId, Version),
    spec: ServiceSpec,
    rollback: Rollback,
) -> Result<ControlReply, ControlError> {
    let mut service = Service::clone(draft.tables().service(id).ok_or_else(|| not_found("service", id))?);
    let mut named = spec.clone();
    name_networks(draft.tables(), &mut named);
    keep_orders(&mut named.task.container, &service.spec.task.container);
    let seen = check_version(draft, ObjectKey::Service(id), version);
    if service.spec == named && matches!(rollback, Rollback::No) {
        // Nothing changes, whoever said it before; but what waits for a word of the user's has it now, and who asks for what
        // a rollback went back to is no longer told of that.
        if seen.is_ok() && awaits_word(&service) {
            draft.change_service(id, |service| service.update_status = None);
        }
        return Ok(ControlReply::Done);
    }
    seen.map_err(|refusal| with_fields(refusal, &edits::of_service(&service, &named, version)))?;
    check_service_change(&service, &spec)?;
    check_service(draft.tables(), Some(&service), &spec)?;
    let fresh = draft.version();
    let before = service.spec.clone();
    match rollback {
        // The update goes on, and what it would go back to stays.
        Rollback::No if scales_an_update(&service, &named) => {
            service
                .previous_spec
                .iter_mut()
                .filter(|previous| !previous.is_at_most_one())
                .for_each(|previous| previous.mode = named.mode.clone());
            service.spec = named;
        }
        Rollback::No => {
            service.previous_spec = Some(Box::new(std::mem::replace(&mut service.spec, named)));
            service.previous_spec_version = Some(std::mem::replace(&mut service.spec_version, fresh));
            service.update_status = None;
        }
        Rollback::Previous => roll_back(&mut service, draft)?,
    }
    // Tasks that run stay as they are, so that no status would tell of it.
    let is_published_anew = matches!(rollback, Rollback::No) && before.endpoint != service.spec.endpoint;
    if is_published_anew && let Some(lack) = lack_of_ports(draft.tables(), &service) {
        return Err(ControlError::new(ControlErrorKind::Invalid, lack));
    }
    if service.spec.mode.is_job() {
        execute_anew(&mut service, &before, fresh);
    }
    draft.put_service(service);
    Ok(ControlReply::Done)
}

/// Docker's client sorts or shuffles these lists as it updates a service, which is no reason to replace its tasks.
fn keep_orders(wished: &mut ContainerSpec, present: &ContainerSpec) {
    fn keep<T: PartialEq + Clone>(wished: &mut Vec<T>, present: &[T], key: fn(&T) -> &str) {
        // Of two with one key the last counts.
        let [one, other] =
            [wished, present].map(|list| list.iter().map(|it| (key(it), it)).collect::<BTreeMap<_, _>>());
        if wished.len() == present.len() && one == other {
            present.clone_into(wished);
        }
    }
    keep(&mut wished.env, &present.env, |entry| entry.split_once('=').map_or(entry, |(name, _)| name));
    keep(&mut wished.mounts, &present.mounts, |mount| &mount.target);
    keep(&mut wished.ulimits, &present.ulimits, |ulimit| &ulimit.name);
}

/// Whether an update is under way, and the spec asks for the same tasks in another number.
fn scales_an_update(service: &Service, spec: &ServiceSpec) -> bool {
    let present = &service.spec;
    service.update_status.as_ref().is_some_and(|status| status.state == UpdateState::Updating)
        && spec.mode != present.mode
        && *present == ServiceSpec { mode: present.mode.clone(), labels: present.labels.clone(), ..spec.clone() }
}

/// A changed job is executed again. One with a schedule waits for its time, unless the update is forced.
fn execute_anew(service: &mut Service, before: &ServiceSpec, version: Version) {
    if !service.spec.labels.contains_key(SCHEDULE) {
        service.job_iteration = Some(version);
        service.timetable = None;
        return;
    }
    let timetable = service.timetable.get_or_insert_default();
    let about = |spec: &ServiceSpec| {
        let said = spec.labels.iter().filter(|(key, _)| key.starts_with(SCHEDULE));
        said.map(|(key, value)| (key.clone(), value.clone())).collect::<Vec<_>>()
    };
    if about(before) != about(&service.spec) {
        // From now on, not from the last run on.
        timetable.settled = Timestamp::default();
    }
    timetable.asked |= before.task.force_update != service.spec.task.force_update;
}

fn awaits_word(service: &Service) -> bool {
    let state = service.update_status.as_ref().map(|status| status.state);
    matches!(state, Some(UpdateState::Paused | UpdateState::RollbackPaused | UpdateState::RollbackCompleted))
}

fn with_fields(refusal: ControlError, fields: &str) -> ControlError {
    ControlError { message: format!("{}{fields}", refusal.message), ..refusal }
}

fn roll_back(service: &mut Service, draft: &Draft) -> Result<(), ControlError> {
    let (Some(spec), Some(version)) = (service.previous_spec.take(), service.previous_spec_version) else {
        let text = format!(
            "service {} does not have a previous spec: it was not updated, or was rolled back since",
            service.spec.name
        );
        return Err(ControlError::new(ControlErrorKind::FailedPrecondition, text));
    };
    // The ports of the previous spec may be another service's by now.
    check_service(draft.tables(), Some(service), &spec)?;
    let abandoned_image = service.spec.task.container.image.clone();
    service.previous_spec = Some(Box::new(std::mem::replace(&mut service.spec, *spec)));
    service.previous_spec_version = Some(std::mem::replace(&mut service.spec_version, version));
    // A job is executed anew, which is no update of tasks that run.
    service.update_status = (!service.spec.mode.is_job()).then(|| UpdateStatus {
        abandoned_image,
        ..UpdateStatus::new(UpdateState::RollbackStarted, "manually requested rollback", draft.now())
    });
    Ok(())
}
