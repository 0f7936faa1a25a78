//! Performs steps of plans on a draft.

use std::time::Duration;

use shoal_proto::model::{
    Cluster, GenericResources, Meta, NodeId, PublishMode, RootCa, ServiceId, Successor, Task, TaskId, TaskState,
    TaskStatus, Timestamp, Timetable, UpdateStatus, Version,
};

use super::plan::Step;
use super::{backoff, scheduler};
use crate::ObjectKey;
use crate::random::Random;
use crate::store::{Draft, Slot, Tables};

/// Performs a step. Tasks that come to be get their identifiers here.
pub(crate) fn execute(draft: &mut Draft, random: &mut Random, step: Step) {
    let now = draft.now();
    match step {
        Step::Create { service, slot, run, desired } => {
            if let Some(task) = new_task((draft.tables(), now), fresh_id(draft, random), (service, slot, run), desired)
            {
                draft.put_task(task);
            }
        }
        Step::Desire { task, state } => draft.change_task(task, |task| task.desired = task.desired.max(state)),
        Step::Observe { task, state, message } => draft.change_task(task, |task| {
            let (message, ran_from) = (message.to_owned(), task.status.running_since());
            // Clients show why a task was refused, and not what was said of it last.
            let error = if state == TaskState::Rejected { message.clone() } else { task.status.error.clone() };
            task.status = TaskStatus { state, message, error, timestamp: now, ran_from, ..task.status.clone() };
        }),
        Step::Explain { task, error } => draft.change_task(task, |task| task.status.error = error),
        Step::Admit { task, attachments } => draft.change_task(task, |task| {
            task.attachments = attachments;
            task.status = status(TaskState::Pending, "pending task scheduling", now);
        }),
        Step::Place { task, node, message } => {
            let generic = share(draft, task, node);
            for (volume, using) in scheduler::chosen_volumes(draft.tables(), task, node) {
                draft.change_volume(volume, |volume| drop(volume.users.insert(task, using)));
            }
            draft.change_task(task, |task| {
                task.node = Some(node);
                task.generic = generic;
                task.status = status(TaskState::Assigned, message, now);
            });
        }
        Step::Release { volume, task } => draft.change_volume(volume, |volume| drop(volume.users.remove(&task))),
        Step::Attach { volume, node, publication } => {
            draft.change_volume(volume, |volume| drop(volume.publications.insert(node, *publication)));
        }
        Step::Forget { task } => draft.remove(ObjectKey::Task(task)),
        Step::Publish { service, endpoint } => draft.change_service(service, |service| service.endpoint = *endpoint),
        Step::Progress { service, status } => {
            draft.change_service(service, |service| service.update_status = Some(status));
        }
        Step::RollBack { service, status } => draft.change_service(service, |service| {
            if let (Some(spec), Some(version)) = (service.previous_spec.take(), service.previous_spec_version.take()) {
                let abandoned_image = std::mem::replace(&mut service.spec, *spec).task.container.image;
                service.spec_version = version;
                service.update_status = Some(UpdateStatus { abandoned_image, ..status });
            }
        }),
        Step::Schedule { service, timetable } => keep(draft, service, *timetable),
        Step::Address { node, address } => draft.change_node(node, |node| node.ingress_address = address),
        Step::Seat { node, guest, place } => draft.change_node(node, |node| {
            if let Some(guest) = node.guests.get_mut(&guest) {
                guest.place = place;
            }
        }),
        Step::Dismiss { node } => draft.change_node(node, |node| node.guests.clear()),
        Step::Remark { node, message } => draft.change_node(node, |node| node.status.message = message),
        Step::Succeed { root } => draft.change_cluster(|cluster| succeed(cluster, &root)),
        Step::Believe { node, state, message } => draft.change_node(node, |node| {
            node.status.state = state;
            message.clone_into(&mut node.status.message);
            node.status.since = now;
        }),
    }
}

/// What a task gets of a node's generic resources: there is enough, or it would not be placed there.
fn share(draft: &Draft, task: TaskId, node: NodeId) -> GenericResources {
    let tables = draft.tables();
    let wanted = tables.task(task).map(|task| &task.spec.resources.generic).filter(|wanted| !wanted.is_empty());
    let share = wanted.and_then(|wanted| tables.load(node).share(tables.node(node)?, wanted));
    share.unwrap_or_default()
}

/// A run that begins gets its number with all that is written with it.
fn keep(draft: &mut Draft, service: ServiceId, mut timetable: Timetable) {
    let version = draft.version();
    draft.change_service(service, |service| {
        if let Some(run) = timetable.runs.iter_mut().find(|run| run.iteration == Version::default()) {
            run.iteration = version;
            service.job_iteration = Some(version);
        }
        service.timetable = Some(timetable);
    });
}

/// What named the former root names the new one from now on.
fn succeed(cluster: &mut Cluster, fingerprint: &str) {
    if let Some(next) = cluster.root_ca.successor.take_if(|next| next.fingerprint == fingerprint) {
        let Successor { certificate_pem, key_pem, cross_signed_pem, join_tokens, .. } = *next;
        cluster.root_ca = RootCa { certificate_pem, key_pem, cross_signed_pem, successor: None };
        cluster.join_tokens = join_tokens;
    }
}

/// A task as its service would have it now.
pub(crate) fn new_task(
    (tables, now): (&Tables, Timestamp),
    id: TaskId,
    (service, slot, run): (ServiceId, Slot, Option<Version>),
    desired: TaskState,
) -> Option<Task> {
    let service = tables.service(service)?;
    // The order in which the tasks of a slot came is told by these times, also where one turn makes two.
    let last = tables.slot_tasks((service.id, slot)).last().map(|last| last.meta.created_at + Duration::from_nanos(1));
    let created_at = last.map_or(now, |next| next.max(now));
    let host_ports = service.spec.endpoint.ports.iter().filter(|port| port.mode == PublishMode::Host);
    Some(Task {
        id,
        meta: Meta { created_at, ..Meta::default() },
        spec: tables.shared_spec(service.id, service.spec_version)?,
        spec_version: service.spec_version,
        service: service.id,
        service_name: service.spec.name.clone(),
        service_labels: service.spec.labels.clone(),
        slot: slot.number(),
        node: match slot {
            Slot::Node(node) => Some(node),
            Slot::Number(_) => None,
        },
        status: status(TaskState::New, "created", now),
        desired,
        host_ports: host_ports.cloned().collect(),
        attachments: Vec::new(),
        job_iteration: run,
        failures: backoff::failures(tables, service, slot, run),
        generic: GenericResources::default(),
    })
}

fn fresh_id(draft: &Draft, random: &mut Random) -> TaskId {
    loop {
        let id = random.id();
        if draft.tables().task(id).is_none() {
            return id;
        }
    }
}

fn status(state: TaskState, message: &str, timestamp: Timestamp) -> TaskStatus {
    TaskStatus::new(state, message, timestamp)
}
