//! Tests that dry runs predict what the real change does.

use shoal_manager_core::store::PendingState;
use shoal_proto::model::{
    Availability, ControlErrorKind, ControlReply, ControlRequest, Forecast, ServiceMode, ServiceSpec, Stage, Survival,
    TaskChange, TaskState, WhatIf,
};

use super::host::{TestHost, node, web};

fn hungry(replicas: u64) -> ServiceSpec {
    let mut spec = ServiceSpec {
        name: "hungry".to_owned(),
        ..web(1)
    };
    spec.mode = ServiceMode::Replicated { replicas };
    spec.endpoint.ports.clear();
    spec.task.resources.reservations.memory_bytes = 400 << 20;
    spec
}

fn plan(host: &mut TestHost, what_if: WhatIf) -> Forecast {
    match host
        .request(ControlRequest::Plan {
            what_if: Box::new(what_if),
        })
        .unwrap()
    {
        ControlReply::Planned(forecast) => *forecast,
        other => panic!("unexpected reply {other:?}"),
    }
}

fn with_spec(spec: ServiceSpec) -> WhatIf {
    WhatIf {
        spec: Some(Box::new(spec)),
        ..WhatIf::default()
    }
}

#[test]
fn plan_changes_nothing_and_matches_the_real_result() {
    let mut host = TestHost::swarm();
    let before = host.plane.tables().digest();
    let forecast = plan(&mut host, with_spec(hungry(3)));
    assert_eq!(
        forecast,
        plan(&mut host, with_spec(hungry(3))),
        "plans are deterministic"
    );
    assert_eq!(host.plane.tables().digest(), before);
    assert!(forecast.is_complete);
    let [service] = forecast.services.as_slice() else {
        panic!("{forecast:?}")
    };
    assert_eq!(
        (service.before, service.after, service.desired),
        (0, 2, 3),
        "1 GiB holds two of 400 MiB"
    );
    let waiting = &service.waiting[0];
    assert_eq!(
        (waiting.stage, waiting.similar_count, waiting.filter_results.len()),
        (Stage::Placement, 0, 1)
    );

    host.request(ControlRequest::CreateService {
        spec: Box::new(hungry(3)),
    })
    .unwrap();
    let tasks = host.plane.tables().tasks();
    let actual = tasks
        .map(|task| (format!("hungry.{}", task.slot), task.node))
        .collect::<Vec<_>>();
    let mut actual: Vec<_> = actual.into_iter().collect();
    actual.sort();
    let predicted: Vec<_> = service
        .tasks
        .iter()
        .map(|task| (task.name.clone(), task.to.as_ref().map(|to| to.node)))
        .collect();
    assert_eq!(actual, predicted);
    let reference = waiting.name.clone();
    let found = match host.request(ControlRequest::ExplainTask { reference }).unwrap() {
        ControlReply::TaskExplained(found) => *found,
        other => panic!("unexpected reply {other:?}"),
    };
    assert_eq!(
        (&found.reason, &found.remedy, &found.filter_results),
        (&waiting.reason, &waiting.remedy, &waiting.filter_results)
    );
}

#[test]
fn plan_simulates_an_update_to_completion() {
    let mut host = TestHost::swarm();
    host.request(ControlRequest::CreateService {
        spec: Box::new(hungry(2)),
    })
    .unwrap();
    host.report(TaskState::Running);
    let mut spec = hungry(2);
    spec.task.container.image = "web:2".to_owned();
    let forecast = plan(&mut host, with_spec(spec));
    let service = &forecast.services[0];
    assert_eq!(
        (service.min_running, service.after, service.update.as_str()),
        (1, 2, "update completed")
    );
    assert!(
        service.tasks.iter().all(|task| task.change == TaskChange::Replaced),
        "{:?}",
        service.tasks
    );
    assert!(
        forecast.duration >= std::time::Duration::from_secs(5),
        "the update includes the monitor period"
    );
    let drained = plan(
        &mut host,
        WhatIf {
            drain: vec![node().to_string()],
            ..WhatIf::default()
        },
    );
    let service = &drained.services[0];
    assert_eq!(
        (service.after, service.min_running, service.waiting.len()),
        (2, 2, 1),
        "the tasks keep running because no other node can take them"
    );
    assert_eq!(
        host.plane.tables().node(node()).unwrap().spec.availability,
        Availability::Active
    );
}

#[test]
fn plan_starts_pending_tasks_on_an_activated_node() {
    let mut host = TestHost::swarm();
    let mut known = (**host.plane.tables().node(node()).unwrap()).clone();
    known.spec.availability = Availability::Drain;
    host.request(ControlRequest::UpdateNode {
        node: node(),
        version: known.meta.version,
        spec: known.spec,
    })
    .unwrap();
    host.request(ControlRequest::CreateService {
        spec: Box::new(hungry(2)),
    })
    .unwrap();
    let forecast = plan(
        &mut host,
        WhatIf {
            activate: vec![node().to_string()],
            ..WhatIf::default()
        },
    );
    let service = &forecast.services[0];
    assert_eq!((service.before, service.after, service.waiting.len()), (0, 2, 0));
    assert_eq!(
        service.tasks.iter().map(|task| task.change).collect::<Vec<_>>(),
        [TaskChange::Starts; 2]
    );
    assert_eq!(
        host.plane.tables().node(node()).unwrap().spec.availability,
        Availability::Drain
    );
}

#[test]
fn plan_rejects_invalid_changes() {
    let mut host = TestHost::swarm();
    let rejected = |host: &mut TestHost, what_if| {
        host.request(ControlRequest::Plan {
            what_if: Box::new(what_if),
        })
        .unwrap_err()
    };
    assert_eq!(rejected(&mut host, WhatIf::default()).kind, ControlErrorKind::Invalid);
    let unknown = WhatIf {
        lose: vec!["nobody".to_owned()],
        ..WhatIf::default()
    };
    assert_eq!(rejected(&mut host, unknown).kind, ControlErrorKind::NotFound);
    let mixed = WhatIf {
        activate: vec![node().to_string()],
        ..with_spec(hungry(1))
    };
    assert!(rejected(&mut host, mixed).message.contains("plan it separately"));
    let mut spec = hungry(1);
    spec.task.container.image.clear();
    assert_eq!(rejected(&mut host, with_spec(spec)).kind, ControlErrorKind::Invalid);
    let by = host
        .request(ControlRequest::Survive { by: "rack".to_owned() })
        .unwrap_err();
    assert!(by.message.contains("node.labels."), "{by}");
}

#[test]
fn the_loss_of_the_only_manager_is_not_survived() {
    let mut host = TestHost::swarm();
    host.request(ControlRequest::CreateService {
        spec: Box::new(hungry(1)),
    })
    .unwrap();
    host.report(TaskState::Running);
    let found: Survival = match host.request(ControlRequest::Survive { by: String::new() }).unwrap() {
        ControlReply::FailuresAnalyzed(found) => *found,
        other => panic!("unexpected reply {other:?}"),
    };
    let [domain] = found.domains.as_slice() else {
        panic!("{found:?}")
    };
    assert!(domain.loses_quorum && domain.is_complete && !domain.survives());
    assert_eq!((domain.losses[0].before, domain.losses[0].after), (1, 0));
    assert_eq!((found.managers, found.managers_expendable), (1, 0));
}

#[test]
fn reverting_pending_state_restores_the_store() {
    let mut host = TestHost::swarm();
    host.request(ControlRequest::CreateService {
        spec: Box::new(hungry(2)),
    })
    .unwrap();
    let tables = host.plane.tables().clone();
    let mut pending_state = PendingState::new(tables.clone(), tables.index() + 1, host.now);
    for task in tables.tasks() {
        pending_state.change(task.id, |task| task.desired = TaskState::Remove);
        pending_state.remove(shoal_manager_core::ObjectKey::Task(task.id));
    }
    for service in tables.services() {
        pending_state.change(service.id, |service| service.endpoint.virtual_ips.clear());
        pending_state.remove(shoal_manager_core::ObjectKey::Service(service.id));
    }
    pending_state.change(node(), |node| node.status.message = "x".to_owned());
    assert_ne!(pending_state.tables().digest(), tables.digest());
    pending_state.revert();
    assert_eq!(pending_state.tables().digest(), tables.digest());
    assert!(pending_state.is_clean() && pending_state.take_changes().is_empty());
    assert_eq!(pending_state.tables().load(node()), tables.load(node()));
}
