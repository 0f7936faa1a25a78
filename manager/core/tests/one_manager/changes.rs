//! What a change of a service comes to when nothing or somebody else stands against it, and how long a slot waits that
//! can't be served.

use std::ops::RangeInclusive;
use std::time::Duration;

use shoal_manager_core::{Input, RequestId};
use shoal_proto::model::{
    AT_MOST_ONE, ControlErrorKind, ControlReply, ControlRequest, Mount, MountKind, PortConfig, Rollback, ServiceMode,
    ServiceSpec, Task, TaskFilter, TaskState, TaskStatus, UpdateOrder, UpdateState, VolumeOptions,
};

use super::host::{Host, get, web};

fn serving(spec: ServiceSpec) -> Host {
    let mut host = Host::swarm();
    host.ask(ControlRequest::CreateService { spec: Box::new(spec) }).unwrap();
    host.report(TaskState::Running);
    host
}

fn update(host: &mut Host, spec: ServiceSpec, version: shoal_proto::model::Version) -> ControlRequest {
    let service = get(host).service.id;
    ControlRequest::UpdateService { service, version, spec: Box::new(spec), rollback: Rollback::No }
}

pub(super) fn change(host: &mut Host, edit: impl FnOnce(&mut ServiceSpec)) {
    let mut service = get(host).service;
    edit(&mut service.spec);
    let request = update(host, service.spec, service.meta.version);
    host.ask(request).unwrap();
}

#[test]
fn scaling_leaves_an_update_its_way_back() {
    let mut host = serving(web(2));
    change(&mut host, |spec| spec.task.force_update = 1);
    let before = get(&mut host).service;
    change(&mut host, |spec| spec.mode = web(3).mode);
    let after = get(&mut host).service;
    assert_eq!((after.previous_spec, after.update_status), (Some(Box::new(web(3))), before.update_status));
    assert!(host.plane.tables().tasks().any(|task| task.slot == 3));
    let late = update(&mut host, web(5), before.meta.version);
    assert_eq!(host.ask(late).unwrap_err().kind, ControlErrorKind::OutOfSequence);
}

#[test]
fn a_port_that_is_not_to_be_had_is_refused() {
    let mut host = serving(web(1));
    let port = |published_port| PortConfig { published_port, ..web(0).endpoint.ports.remove(0) };
    let mut all = ServiceSpec { name: "all".to_owned(), ..web(0) };
    all.endpoint.ports = (30_000..=32_767).map(port).collect();
    host.ask(ControlRequest::CreateService { spec: Box::new(all) }).unwrap();
    let mut service = get(&mut host).service;
    service.spec.endpoint.ports.push(port(0));
    let request = update(&mut host, service.spec, service.meta.version);
    assert!(host.ask(request).unwrap_err().to_string().contains("no free port"));
}

#[test]
fn a_slot_remembers_its_volume_until_its_service_goes() {
    let (mut host, mut spec) = (Host::swarm(), web(1));
    let volume = MountKind::Volume { source: "data{{.Task.Slot}}".to_owned(), options: VolumeOptions::default() };
    spec.task.container.mounts.push(Mount::new(volume, "/data"));
    host.ask(ControlRequest::CreateService { spec: Box::new(spec) }).unwrap();
    host.report(TaskState::Running);
    for replicas in [0, 1, 0] {
        change(&mut host, |spec| spec.mode = web(replicas).mode);
        host.report(TaskState::Running);
        host.pass(Duration::from_secs(60));
        assert_eq!((host.plane.tables().task_count(), host.running() as u64), (1, replicas));
    }
    host.ask(ControlRequest::RemoveService { reference: "web".to_owned() }).unwrap();
    assert_eq!(host.plane.tables().task_count(), 0);
}

#[test]
fn the_only_task_waits_for_that_of_a_removed_service_of_its_name() {
    let (mut host, mut spec) = (Host::swarm(), Box::new(web(1)));
    spec.labels.insert(AT_MOST_ONE.to_owned(), "true".to_owned());
    host.ask(ControlRequest::CreateService { spec: spec.clone() }).unwrap();
    host.report(TaskState::Running);
    host.ask(ControlRequest::RemoveService { reference: "web".to_owned() }).unwrap();
    host.ask(ControlRequest::CreateService { spec }).unwrap();
    let begins = |host: &mut Host| {
        host.pass(Duration::from_secs(2));
        host.plane.tables().tasks().any(|task| task.desired == TaskState::Running)
    };
    assert!(!begins(&mut host));
    host.report(TaskState::Ready);
    assert!(begins(&mut host));
}

#[test]
fn an_unchanged_spec_changes_nothing_and_a_late_one_hears_what_others_changed() {
    let mut host = serving(web(2));
    let seen = get(&mut host).service.meta.version;
    let index = host.plane.tables().index();
    let same = update(&mut host, web(2), seen);
    host.ask(same).unwrap();
    assert_eq!(host.plane.tables().index(), index, "nothing is written");
    assert_eq!(get(&mut host).service.previous_spec, None, "there is still nothing to roll back to");

    let mut other = web(2);
    other.task.container.image = "reg.example/web:2".to_owned();
    other.task.force_update = 1;
    let changed = update(&mut host, other.clone(), seen);
    host.ask(changed).unwrap();
    let late = update(&mut host, web(5), seen);
    let refusal = host.ask(late).unwrap_err();
    assert_eq!(refusal.kind, ControlErrorKind::OutOfSequence);
    let fields = "; somebody else has changed ContainerSpec.Image, ForceUpdate";
    assert!(refusal.message.starts_with("update out of sequence") && refusal.message.ends_with(fields), "{refusal:?}");
    let again = update(&mut host, other, seen);
    host.ask(again).unwrap();
}

#[test]
fn a_service_keeps_its_name_and_its_mode() {
    let mut host = Host::swarm();
    host.ask(ControlRequest::CreateService { spec: Box::new(web(1)) }).unwrap();
    let renamed = ServiceSpec { name: "other".to_owned(), ..web(1) };
    let global = ServiceSpec { mode: ServiceMode::Global, ..web(1) };
    for (spec, words) in
        [(renamed, "renaming services is not supported"), (global, "service mode change is not allowed")]
    {
        let seen = get(&mut host).service.meta.version;
        let change = update(&mut host, spec, seen);
        let refusal = host.ask(change).unwrap_err();
        assert_eq!(refusal.kind, ControlErrorKind::Unimplemented);
        assert!(refusal.message.starts_with(words), "{refusal}");
    }
}

/// How long it takes until as many tasks of the service's last spec run as are wanted.
fn time_to_update(host: &mut Host, spec: ServiceSpec, replicas: usize) -> Duration {
    let seen = get(host).service.meta.version;
    let newer = update(host, spec, seen);
    host.ask(newer).unwrap();
    let (began, version) = (host.now, get(host).service.spec_version);
    let is_new = |task: &Task| task.spec_version == version && task.desired == TaskState::Running;
    let runs = |task: &Task| is_new(task) && task.status.state == TaskState::Running;
    while host.plane.tables().tasks().filter(|task| runs(task)).count() < replicas {
        // Some stop before others run, each heard of by itself.
        for reached in [TaskState::Preparing, TaskState::Running] {
            host.pass(Duration::from_millis(50));
            host.report(reached);
        }
        assert!(host.now.since(began) < Duration::from_secs(60), "it never ends");
    }
    host.now.since(began)
}

#[test]
fn the_first_published_port_costs_no_more_than_another_change() {
    let mut host = Host::swarm();
    let ports = web(1).endpoint.ports;
    let mut spec = web(1);
    spec.endpoint.ports.clear();
    host.ask(ControlRequest::CreateService { spec: Box::new(spec.clone()) }).unwrap();
    host.report(TaskState::Running);
    spec.endpoint.ports = ports;
    let took = time_to_update(&mut host, spec, 1);
    assert!(took < Duration::from_secs(1), "the delay before a restart is for tasks that failed: {took:?}");
}

#[test]
fn a_node_that_is_full_is_made_free_at_once() {
    let mut host = Host::swarm();
    let mut spec = web(3);
    spec.task.placement.max_replicas = 3;
    spec.update.parallelism = 1;
    spec.update.order = UpdateOrder::StartFirst;
    host.ask(ControlRequest::CreateService { spec: Box::new(spec.clone()) }).unwrap();
    host.report(TaskState::Running);
    // So that no look at everything comes by chance.
    host.pass(Duration::from_secs(31));
    spec.task.force_update = 1;
    let took = time_to_update(&mut host, spec, 3);
    assert!(took < Duration::from_secs(3), "the tasks before were asked to stop after {took:?}");
}

#[test]
fn a_job_is_rolled_back_without_an_update() {
    let mut host = Host::swarm();
    let mut spec = web(1);
    spec.endpoint.ports.clear();
    spec.mode = ServiceMode::ReplicatedJob { max_concurrent: 1, total_completions: 1 };
    host.ask(ControlRequest::CreateService { spec: Box::new(spec.clone()) }).unwrap();
    spec.task.force_update = 1;
    let seen = get(&mut host).service.meta.version;
    let newer = update(&mut host, spec.clone(), seen);
    host.ask(newer).unwrap();
    let service = get(&mut host).service;
    let (id, version, spec) = (service.id, service.meta.version, Box::new(spec));
    host.ask(ControlRequest::UpdateService { service: id, version, spec, rollback: Rollback::Previous }).unwrap();
    let after = get(&mut host).service;
    assert_eq!((after.update_status, after.spec.task.force_update), (None, 0));
    assert!(after.job_iteration > service.job_iteration, "it is executed anew");
}

#[test]
fn a_slot_whose_tasks_keep_ending_waits_longer_each_time() {
    let mut host = Host::swarm();
    host.ask(ControlRequest::CreateService { spec: Box::new(web(1)) }).unwrap();
    let mut fails = |waits: RangeInclusive<u64>| {
        host.report(TaskState::Failed);
        let failed = host.now;
        let tables = |host: &Host| host.plane.tables().clone();
        let is_up = |task: &Task| task.desired == TaskState::Running && !task.status.state.is_terminal();
        while !tables(&host).tasks().any(|task| is_up(task)) {
            host.pass(Duration::from_millis(50));
            assert!(host.now.since(failed) < Duration::from_secs(400), "it is never tried again");
        }
        let waited = host.now.since(failed).as_millis();
        assert!(waits.contains(&u64::try_from(waited).unwrap()), "{waited} ms instead of {waits:?}");
        // As long as it may take to be well.
        host.report(TaskState::Running);
        host.now
    };
    fails(3_750..=5_100);
    fails(7_500..=10_100);
    fails(15_000..=20_100);
    host.pass(Duration::from_secs(61));
    host.report(TaskState::Failed);
    let failures = host.plane.tables().tasks().max_by_key(|task| task.meta.created_at).unwrap().failures;
    assert_eq!(failures, 0, "it ran for a while");

    host.pass(Duration::from_secs(6));
    host.report_status(&TaskStatus { was_healthy: true, ..TaskStatus::new(TaskState::Running, "", host.now) });
    host.report(TaskState::Failed);
    let failures = host.plane.tables().tasks().max_by_key(|task| task.meta.created_at).unwrap().failures;
    assert_eq!(failures, 0, "it passed its image's health check");
}

#[test]
fn an_update_ends_when_hosts_show_what_it_took_away() {
    let mut host = Host::swarm();
    let mut spec = web(1);
    spec.update.order = UpdateOrder::StartFirst;
    spec.update.monitor = Duration::from_millis(1);
    host.ask(ControlRequest::CreateService { spec: Box::new(spec.clone()) }).unwrap();
    host.report(TaskState::Running);
    spec.task.force_update = 1;
    let seen = get(&mut host).service.meta.version;
    let newer = update(&mut host, spec, seen);
    host.ask(newer).unwrap();
    host.pass(Duration::from_millis(200));
    // Its passes run ahead of a disk that is held up, and of what the host is told.
    (host.is_slow, host.held_up) = (true, Some(Vec::new()));
    host.report(TaskState::Running);
    host.pass(Duration::from_millis(500));
    host.catch_up();
    let state = |host: &mut Host| get(host).service.update_status.map(|status| status.state);
    assert_eq!(state(&mut host), Some(UpdateState::Updating), "the host was told, and has not answered");
    host.is_slow = false;
    host.show();
    host.pass(Duration::from_millis(500));
    assert_eq!(state(&mut host), Some(UpdateState::Completed));
}

#[test]
fn an_update_says_what_it_waits_for() {
    let mut host = serving(web(2));
    change(&mut host, |spec| spec.task.placement.constraints.push("node.labels.room==yes".to_owned()));
    let said = get(&mut host).service.update_status.unwrap().text();
    assert!(said.starts_with("update in progress; a new task waits: no suitable node (scheduling"), "{said}");
    host.label("room", "yes");
    assert_eq!(get(&mut host).service.update_status.unwrap().text(), "update in progress");
}

#[test]
fn another_order_of_variables_is_no_change_unless_it_decides() {
    let mut host = serving(web(1));
    for (env, is_same) in [(["A=1", "B=2"], true), (["A=1", "A=2"], false)] {
        change(&mut host, |spec| spec.task.container.env = env.map(str::to_owned).into());
        let before = get(&mut host).service.spec_version;
        change(&mut host, |spec| spec.task.container.env.reverse());
        assert_eq!(get(&mut host).service.spec_version == before, is_same, "{env:?}");
    }
}

#[test]
fn a_new_constraint_costs_no_more_tasks_than_any_update() {
    for (constraint, running, up_to_date) in [("node.role==manager", 3, 3), ("node.labels.mistyped==yes", 2, 1)] {
        let mut host = serving(web(3));
        change(&mut host, |spec| spec.task.placement.constraints.push(constraint.to_owned()));
        host.pass(Duration::from_secs(40));
        host.report(TaskState::Running);
        let filter = TaskFilter { up_to_date: Some(true), ..TaskFilter::default() };
        let Ok(ControlReply::Tasks(tasks)) = host.ask(ControlRequest::ListTasks { filter }) else { panic!("no list") };
        assert_eq!((host.running(), tasks.len()), (running, up_to_date), "{constraint}");
    }
}

#[test]
fn a_change_of_ports_names_the_host_that_lags() {
    let mut host = serving(web(1));
    let service = get(&mut host).service;
    let (version, mut spec) = (service.meta.version, Box::new(web(1)));
    spec.endpoint.ports[0].published_port = 9090;
    host.is_slow = true;
    let request = ControlRequest::UpdateService { service: service.id, version, spec, rollback: Rollback::No };
    host.input(Input::Request { id: RequestId(77), request });
    host.pass(Duration::from_secs(3));
    let answer = format!("{:?}", host.replies.last());
    assert!(answer.contains("did not say so yet: its ports may still be as before"), "{answer}");
}
