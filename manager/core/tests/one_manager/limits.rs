//! Too much of anything: refused in few words, or kept from others.

use std::time::Duration;

use shoal_manager_core::limits::{
    MESSAGE_BYTES, NODE_MEMORY_MAX, REFUSED_TASKS_MAX, REPLICAS_MAX, SLOTS_REMOVED_AT_ONCE, STATUS_TEXT_BYTES,
};
use shoal_manager_core::{Input, Output, RequestId, SessionId};
use shoal_proto::model::{
    Availability, ControlRequest, Id as _, Labels, NetworkSpec, NodeDescription, NodeId, PayloadKind, PayloadSpec,
    PortStatus, ResourceReservations, Role, Rollback, SensitiveBytes, ServiceSpec, TaskReport, TaskState, TaskStatus,
};

use super::host::{Host, SESSION, get, node, web};

/// The longest entry that the plane has written for these inputs, which come at once.
fn longest_entry(host: &mut Host, inputs: Vec<Input>) -> usize {
    let outputs = host.plane.handle_all(host.now, inputs);
    let entries = outputs.iter().filter_map(|output| match output {
        Output::Persist(persist) => Some(&persist.entries),
        _ => None,
    });
    entries.flatten().map(|entry| entry.bytes.len()).max().unwrap()
}

#[test]
fn names_of_64_kib_are_refused_in_few_words() {
    let mut host = Host::swarm();
    let name = "n".repeat(64 << 10);
    let mut service = web(1);
    service.name.clone_from(&name);
    let network = NetworkSpec { name: name.clone(), ..NetworkSpec::default() };
    let data = SensitiveBytes::from(b"x".to_vec());
    let secret = PayloadSpec { name: name.clone(), data, ..PayloadSpec::default() };
    let mut host_named = web(1);
    host_named.task.container.hostname = Some(name.clone());
    let requests = [
        (ControlRequest::CreateService { spec: Box::new(host_named) }, "hostname is too long, 65536 characters"),
        (ControlRequest::CreateService { spec: Box::new(service) }, "name must be 63 characters or fewer: 'nnn"),
        (ControlRequest::CreateNetwork { spec: Box::new(network) }, "give 1 to 63 letters"),
        (ControlRequest::CreatePayload { kind: PayloadKind::Secret, spec: Box::new(secret) }, "invalid name, only 64"),
        (ControlRequest::RemoveService { reference: name }, "not found"),
    ];
    for (request, words) in requests {
        let refused = host.ask(request).unwrap_err().message;
        assert!(refused.contains(words) && refused.len() < 4000, "'{words}' is missing, or it is long: {refused}");
    }
}

#[test]
fn what_no_entry_can_hold_is_refused() {
    let mut host = Host::swarm();
    let labels = Labels::from([("a".to_owned(), "x".repeat(1 << 20))]);
    let network = NetworkSpec { name: "net".to_owned(), labels: labels.clone(), ..NetworkSpec::default() };
    let data = SensitiveBytes::from(b"x".to_vec());
    let config = PayloadSpec { name: "conf".to_owned(), labels: labels.clone(), data, ..PayloadSpec::default() };
    let known = host.plane.tables().node(node()).unwrap().clone();
    let mut labelled = known.spec.clone();
    labelled.labels.clone_from(&labels);
    let mut service = web(1);
    service.labels = labels;
    let requests = [
        (ControlRequest::CreateService { spec: Box::new(service) }, "service's spec is too large"),
        (ControlRequest::CreateNetwork { spec: Box::new(network) }, "network's spec is too large"),
        (
            ControlRequest::CreatePayload { kind: PayloadKind::Config, spec: Box::new(config) },
            "config's spec is too large",
        ),
        (
            ControlRequest::UpdateNode { node: node(), version: known.meta.version, spec: labelled },
            "node's spec is too large",
        ),
    ];
    for (request, words) in requests {
        let refused = host.ask(request).unwrap_err().message;
        assert!(refused.contains(words) && refused.contains("at most 524288; shorten its"), "{refused}");
    }
    let refused = host.ask(ControlRequest::CreateService { spec: Box::new(web(REPLICAS_MAX + 1)) }).unwrap_err();
    assert!(refused.message.contains("Replicas 100001 is too many: use at most 100000"), "{refused}");
}

#[test]
fn much_at_once_makes_several_entries() {
    let mut host = Host::swarm();
    let create = |number: u64| {
        let data = SensitiveBytes::from(vec![b'x'; 1_000_000]);
        let spec = PayloadSpec { name: format!("c{number}"), data, ..PayloadSpec::default() };
        let request = ControlRequest::CreatePayload { kind: PayloadKind::Config, spec: Box::new(spec) };
        Input::Request { id: RequestId(1000 + number), request }
    };
    let longest = longest_entry(&mut host, (0..60).map(create).collect());
    assert!(longest < MESSAGE_BYTES / 10, "an entry of {longest} bytes would hold up the others");
}

#[test]
fn a_large_service_goes_little_by_little() {
    let mut host = Host::swarm();
    host.ask(ControlRequest::CreateService { spec: Box::new(unpublished(40_000)) }).unwrap();
    assert_eq!(host.plane.tables().task_count(), 40_000, "nobody else asked: it did not rest");
    let service = get(&mut host).service;
    let (version, spec) = (service.meta.version, Box::new(unpublished(20_000)));
    let fewer = ControlRequest::UpdateService { service: service.id, version, spec, rollback: Rollback::No };
    let wanted = |host: &Host| host.plane.tables().tasks().filter(|task| task.desired < TaskState::Remove).count();
    let mut inputs = Vec::new();
    for (request, left) in [(fewer, 20_000), (ControlRequest::RemoveService { reference: "web".to_owned() }, 0)] {
        inputs.push(Input::Request { id: RequestId(1), request });
        while wanted(&host) > left {
            let before = wanted(&host);
            inputs = turn(&mut host, inputs);
            assert!(before - wanted(&host) <= SLOTS_REMOVED_AT_ONCE, "nobody hears of the leader meanwhile");
        }
    }
}

#[test]
fn a_large_service_gives_way_and_is_not_starved() {
    let mut host = Host::swarm();
    let request = ControlRequest::CreateService { spec: Box::new(unpublished(100_000)) };
    let mut inputs = vec![Input::Request { id: RequestId(1), request }];
    for number in 2..22 {
        inputs = turn(&mut host, inputs);
        inputs.push(Input::Request { id: RequestId(number), request: ControlRequest::GetCluster });
    }
    assert_eq!(host.plane.tables().task_count(), 2_500, "one large step, a rest, then a small one a turn");
    host.held_up = Some(inputs);
    host.catch_up();
    host.pass(Duration::from_secs(1));
    assert!(host.plane.tables().task_count() > 10_000, "nobody asks any more");
}

#[test]
fn what_fits_nowhere_is_not_made_in_full() {
    let mut host = Host::swarm();
    let mut spec = unpublished(5_000);
    spec.task.placement.constraints.push("node.labels.room==yes".to_owned());
    host.ask(ControlRequest::CreateService { spec: Box::new(spec) }).unwrap();
    host.pass(Duration::from_secs(1));
    assert_eq!(host.plane.tables().task_count(), REFUSED_TASKS_MAX);
    let explained = host.ask(ControlRequest::ExplainService { reference: "web".to_owned() });
    assert!(format!("{explained:?}").contains("no more are made"));
    host.label("room", "yes");
    host.report(TaskState::Running);
    assert_eq!(host.plane.tables().task_count(), 5_000);
}

fn unpublished(replicas: u64) -> ServiceSpec {
    ServiceSpec { endpoint: Default::default(), ..web(replicas) }
}

/// One call, a tick later. Gives what the disk answers.
fn turn(host: &mut Host, mut inputs: Vec<Input>) -> Vec<Input> {
    host.now = host.now + Duration::from_millis(50);
    inputs.extend([Input::Heartbeat { node: node(), session: SESSION }, Input::Tick]);
    let answer = |output| match output {
        Output::Persist(persist) => Some(Input::Persisted { number: persist.number }),
        _ => None,
    };
    host.plane.handle_all(host.now, inputs).into_iter().filter_map(answer).collect()
}

#[test]
fn a_worker_speaks_briefly_and_for_its_own_tasks() {
    let mut host = Host::swarm();
    host.ask(ControlRequest::CreateService { spec: Box::new(web(3)) }).unwrap();
    host.report(TaskState::Running);
    let task = host.plane.tables().tasks().next().unwrap().id;
    let status = TaskStatus {
        error: "\u{e9}".repeat(3 << 20),
        container_id: Some("c".repeat(1 << 20)),
        ports: PortStatus { ports: vec![web(1).endpoint.ports[0].clone(); 10_000], ..PortStatus::default() },
        ..TaskStatus::new(TaskState::Failed, "x".repeat(3 << 20), host.now)
    };
    let reports = vec![TaskReport { task, status }];
    let (stranger, session) = (NodeId::from_random(99), SessionId(77));
    admit(&mut host, stranger, session);
    host.input(Input::Reports { node: stranger, session, reports: reports.clone() });
    assert_eq!(host.running(), 3, "another's word counts nothing");
    let longest = longest_entry(&mut host, vec![Input::Reports { node: node(), session: SESSION, reports }]);
    assert!(longest < 10 * STATUS_TEXT_BYTES, "{longest} bytes were written");
}

/// A worker that says of itself what can't be.
fn admit(host: &mut Host, node: NodeId, session: SessionId) {
    let (role, availability) = (Role::Worker, Availability::Drain);
    host.input(Input::AdmitNode { id: RequestId(5000), node, role, availability });
    let resources = ResourceReservations { nano_cpus: i64::MIN, memory_bytes: i64::MAX };
    let description = Box::new(NodeDescription { resources, ..NodeDescription::default() });
    let observed_address = [10, 0, 0, 2].into();
    host.input(Input::SessionOpened { node, session, description, observed_address, data_path_address: None });
    let believed = host.plane.tables().node(node).unwrap().description.resources;
    assert_eq!((believed.nano_cpus, believed.memory_bytes), (0, NODE_MEMORY_MAX));
}
