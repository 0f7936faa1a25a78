//! Tests how the homes of groups are chosen, kept, refused and given up. A *group* is a set of services that share
//! volumes, host paths or namespaces. They must all run on one node, which the managers record as their *home*.
//!
//! `member(NAME, SOURCES)` is the service `s_NAME`, which mounts those volumes and host paths. `on(N, SPEC)` constrains
//! a service to the host `hN`. Hosts 0 to 2 are managers, and 3 and 4 are workers.
//!
//! `SHOAL_DATA_SEEDS=FIRST..END` runs other seeds of the generated test.

use std::time::Duration;

use shoal_proto::model::{
    ANONYMOUS, Availability, BindOptions, ControlErrorKind, ControlReply, ControlRequest, DEPENDS_ON, HOME,
    HOME_PATHS_ON, HOME_PREFER, MountKind, MovePhase, NAMESPACES, OneOff, ReleaseTarget, Rollback, ServiceMode,
    ServiceSpec, StackSpecs, TaskReason, UpdateOrder, WAIT_FOR_VOLUMES,
};

use super::group_moves::{make_movable, move_or_fail_over};
use super::project::{Project, data, labelled, member, on, specs};
use super::swarm::{Fault, HOSTS, MANAGERS, seeds};
use crate::network::HostId;
use crate::rng::SimRng;

const SEEDS: &str = "0..8";
const STEPS: usize = 25;
const SETTLE: Duration = Duration::from_secs(3);

/// Returns the spec without its home label, as a Shoal version from before homes would deploy it.
fn without_home(mut spec: ServiceSpec) -> ServiceSpec {
    spec.labels.remove(HOME);
    spec
}

fn changed(mut spec: ServiceSpec) -> ServiceSpec {
    spec.task.container.args.push("changed".to_owned());
    spec
}

impl Project {
    fn node_id(&self, host: usize) -> String {
        self.swarm.world.hosts[host].node.to_string()
    }

    /// Returns the message with which both the release and its dry run are refused.
    fn refusal(&mut self, stack: StackSpecs) -> String {
        let release = self.release(ReleaseTarget::Specs(stack.clone()));
        let checked = self
            .swarm
            .request(ControlRequest::CheckRelease { release })
            .unwrap_err();
        assert_eq!(self.send(ReleaseTarget::Specs(stack)).unwrap_err(), checked);
        assert_eq!(checked.kind, ControlErrorKind::FailedPrecondition, "{checked}");
        checked.message
    }

    /// Runs the commands that follow `start` in a message.
    fn follow_advice(&mut self, message: &str, start: &str) {
        let (_, rest) = message
            .split_once(start)
            .unwrap_or_else(|| panic!("no {start:?} in: {message}"));
        for command in rest.split(';').next().unwrap().split(", then ") {
            let request = match command.split(' ').collect::<Vec<_>>()[..] {
                ["shoal", "volume", "forget", "--home", service, "--node", node] => ControlRequest::ForgetHome {
                    service: service.to_owned(),
                    node: node.to_owned(),
                },
                ["shoal", "volume", "forget", name, "--node", node] => ControlRequest::ForgetVolume {
                    name: name.to_owned(),
                    node: node.to_owned(),
                },
                ["shoal", "service", "scale", change] => {
                    let service = self
                        .swarm
                        .tables()
                        .unwrap()
                        .service_named(change.trim_end_matches("=0"))
                        .unwrap();
                    let mode = ServiceMode::Replicated { replicas: 0 };
                    let spec = Box::new(ServiceSpec {
                        mode,
                        ..service.spec.clone()
                    });
                    let version = service.meta.version;
                    ControlRequest::UpdateService {
                        service: service.id,
                        version,
                        spec,
                        rollback: Rollback::No,
                    }
                }
                _ => panic!("unexpected command {command:?}"),
            };
            self.swarm.request(request).unwrap();
            self.swarm.run_for(Duration::from_secs(1));
        }
    }

    fn explain(&mut self, service: &str) -> String {
        let request = ControlRequest::ExplainService {
            reference: service.to_owned(),
        };
        let Ok(ControlReply::ServiceExplained(found)) = self.swarm.request(request) else {
            panic!("no explanation")
        };
        found
            .tasks
            .iter()
            .map(|task| format!("{}; {}", task.reason, task.remedy))
            .collect()
    }

    fn pending_reasons(&self) -> Vec<TaskReason> {
        self.swarm
            .tables()
            .unwrap()
            .unassigned_tasks()
            .filter_map(|task| task.status.reason())
            .collect()
    }
}

#[test]
fn the_home_suits_a_member_that_is_released_last_and_takes_every_kind_of_task() {
    let mut project = Project::new(1);
    let web = ServiceSpec {
        mode: ServiceMode::Replicated { replicas: 3 },
        ..member("web", &["uploads", "/srv/a"])
    };
    let job = ServiceMode::ReplicatedJob {
        max_concurrent: 1,
        total_completions: 1,
    };
    let key = ServiceSpec {
        mode: job,
        ..member("key", &["uploads"])
    };
    let last = on(4, labelled(member("last", &["/srv/a/b:ro"]), DEPENDS_ON, "web:healthy"));
    let mut stack = specs(&[labelled(web, DEPENDS_ON, "key:completed"), key, last]);
    stack.services[0].1.push(OneOff {
        args: vec!["hook".to_owned()],
        ..OneOff::default()
    });
    let view = project.send(ReleaseTarget::Specs(stack)).unwrap();
    assert_eq!(
        Vec::from_iter(view.homes.iter().map(|view| view.home.hostname.as_str())),
        ["h4"; 3]
    );
    project.finish();
    assert_eq!((project.hosts(), project.swarm.copies()), (vec![4], vec![HostId(4)]));
}

#[test]
fn a_namespace_joins_services_and_their_constraints_must_agree() {
    let mut project = Project::new(2);
    let mut app = on(3, member("app", &[]));
    app.task
        .container
        .labels
        .insert(NAMESPACES.to_owned(), "pid=service:s_vpn".to_owned());
    let message = project.refusal(specs(&[app.clone(), on(4, member("vpn", &[]))]));
    assert!(
        message.starts_with("no node can be the home of s_app, s_vpn"),
        "{message}"
    );
    let release = project.release(ReleaseTarget::Specs(specs(&[app, member("vpn", &[])])));
    let Ok(ControlReply::Revisions(views)) = project.swarm.request(ControlRequest::CheckRelease { release }) else {
        panic!()
    };
    assert_eq!(
        Vec::from_iter(views[0].homes.iter().map(|view| view.home.hostname.as_str())),
        ["h3"; 2]
    );
    assert_eq!(project.swarm.tables().unwrap().homes().count(), 0);
}

#[test]
fn a_group_goes_to_a_volume_that_only_a_report_shows() {
    let mut project = Project::new(3);
    let external = StackSpecs {
        external_volumes: vec!["old".to_owned()],
        ..specs(&[member("db", &["old"])])
    };
    assert!(
        project
            .refusal(external.clone())
            .starts_with("external volume \"old\" not found")
    );
    project.fill(3, "old");
    project.fill(3, "twice");
    project.fill(4, "twice");
    let message = project.refusal(specs(&[member("db", &["twice"])]));
    assert!(message.contains("choose one with a constraint"), "{message}");
    let message = project.refusal(specs(&[on(4, member("db", &["old"]))]));
    assert!(
        message.starts_with("volume old is on h3, but s_db cannot run on h3"),
        "{message}"
    );
    project.up(&[on(4, member("db", &["twice"]))]);
    assert_eq!(project.hosts(), [4]);
    project.down();

    // The leader forgets a node's volume report when its session ends. A new leader has no report either.
    project.swarm.begin_fault(HostId(3), Fault::Kill);
    project.swarm.run_for(Duration::from_millis(200));
    assert_eq!(
        project.send(ReleaseTarget::Specs(external.clone())).unwrap_err().kind,
        ControlErrorKind::Unavailable
    );
    project.swarm.repair(HostId(3));
    project.swarm.run_for(SETTLE);
    project.send(ReleaseTarget::Specs(external)).unwrap();
    project.finish();
    assert_eq!(project.hosts(), [3]);
}

#[test]
fn a_project_from_before_homes_keeps_its_node_also_after_a_rollback_and_a_rename() {
    let mut project = Project::new(4);
    let db = member("db", &["/srv/db"]);
    project.up(&[on(3, without_home(db.clone()))]);
    project.up(&[without_home(db.clone())]);
    let elsewhere = project.node_id(4);
    project.up(&[labelled(changed(db), HOME_PATHS_ON, &elsewhere)]);
    assert_eq!(project.hosts(), [3]);
    // Only the record keeps the task from following the load.
    let load = ServiceSpec {
        mode: ServiceMode::Replicated { replicas: 3 },
        ..on(3, without_home(member("load", &[])))
    };
    project
        .swarm
        .request(ControlRequest::CreateService { spec: Box::new(load) })
        .unwrap();
    project.send(ReleaseTarget::Revision(Some(2))).unwrap();
    project.finish();
    assert_eq!(project.hosts(), [3]);
    project
        .send(ReleaseTarget::Specs(specs(&[member("renamed", &["/srv/db"])])))
        .unwrap();
    assert!(
        project.swarm.tables().unwrap().service_named("s_db").is_none(),
        "two databases would share the directory"
    );
    project.finish();
    project.down();
    project.up(&[labelled(member("third", &["/srv/db"]), HOME_PREFER, &elsewhere)]);
    assert_eq!(project.hosts(), [3]);
}

#[test]
fn a_rollback_to_another_directory_warns_and_does_not_create_it() {
    let db_in = |directory: &str| {
        let mut db = member("db", &["/srv/db"]);
        let options = BindOptions {
            create_source: true,
            ..BindOptions::default()
        };
        db.task.container.mounts[0].kind = MountKind::Bind {
            source: directory.to_owned(),
            options,
        };
        db
    };
    let creates_source = |project: &Project| {
        let db = project.swarm.tables().unwrap().service_named("s_db").unwrap();
        matches!(&db.spec.task.container.mounts[0].kind, MountKind::Bind { options, .. } if options.create_source)
    };
    let mut project = Project::new(4);
    project.up(&[db_in("/srv/old/data")]);
    project.up(&[changed(db_in("/srv/old/data"))]);
    assert_eq!(
        project.send(ReleaseTarget::Revision(None)).unwrap().warnings,
        [] as [&str; 0]
    );
    project.finish();
    assert!(creates_source(&project));

    project.up(&[db_in("/srv/new/data")]);
    for (earlier, left) in [("/srv/old/data", "/srv/new/data"), ("/srv/new/data", "/srv/old/data")] {
        let warnings = project.send(ReleaseTarget::Revision(None)).unwrap().warnings.concat();
        assert!(
            warnings.contains(&format!("{earlier} again, which lacks what it has written to {left}")),
            "{warnings}"
        );
        project.finish();
        assert!(!creates_source(&project));
    }
}

#[test]
fn a_new_anonymous_volume_goes_to_the_node_of_the_previous_task() {
    let mut project = Project::new(5);
    let load = ServiceSpec {
        mode: ServiceMode::Replicated { replicas: 3 },
        ..on(4, without_home(member("load", &[])))
    };
    project.up(&[on(4, without_home(member("db", &[]))), load.clone()]);
    let mut db = without_home(member("db", &["db-{{.Task.Slot}}"]));
    let MountKind::Volume { options, .. } = &mut db.task.container.mounts[0].kind else {
        panic!()
    };
    options.labels.insert(ANONYMOUS.to_owned(), "true".to_owned());
    project.up(&[db, load]);
    assert_eq!(project.hosts(), [4]);
}

#[test]
fn separate_copies_are_refused_with_commands_that_resolve_it() {
    for source in ["uploads", "/srv/uploads"] {
        let mut project = Project::new(6);
        project.allow_copies();
        let services = [member("web", &[source]), member("worker", &[source])];
        project.up(&[
            on(3, without_home(services[0].clone())),
            on(4, without_home(services[1].clone())),
        ]);
        let message = project.refusal(specs(&services));
        project.follow_advice(&message, "to give up the data on h3: ");
        project.up(&services);
        assert_eq!(project.hosts(), [4], "{source}");
    }
}

#[test]
fn a_host_path_is_found_again_after_its_service_has_had_another_home() {
    let mut project = Project::new(7);
    project.up(&[on(3, member("db", &["/srv/db"]))]);
    project.up(&[on(4, member("db", &["data"]))]);
    let both = [member("db", &["data", "/srv/db"])];
    let message = project.refusal(specs(&both));
    project.up(&[member("db", &["/srv/db"])]);
    assert_eq!(project.hosts(), [3]);
    project.up(&[member("db", &["data"])]);
    project.allow_copies();
    project.follow_advice(
        message.replace("shoal service scale s_db=0, then ", "").as_str(),
        "to give up the data on h3: ",
    );
    project.up(&both);
    assert_eq!(project.hosts(), [4]);
}

#[test]
fn a_service_that_is_about_to_be_removed_leaves_the_records_of_its_group_alone() {
    let mut project = Project::new(12);
    let kept = member("kept", &["/srv/db"]);
    project.up(&[kept.clone(), member("removed", &["/srv/db"])]);
    let nonexistent_host = HOSTS;
    let never_ready = on(nonexistent_host, without_home(member("other", &[])));
    project.send(ReleaseTarget::Specs(specs(&[kept, never_ready]))).unwrap();
    project.swarm.fail_containers(HostId(project.hosts()[0]));
    project.expect_steady_homes();
    assert!(
        project
            .swarm
            .tables()
            .unwrap()
            .homes()
            .all(|home| home.paths == ["/srv/db"])
    );
}

#[test]
fn a_group_waits_for_its_home_until_that_is_forgotten() {
    for (sources, reason) in [(["data"], TaskReason::LocalVolume), (["/srv/db"], TaskReason::Home)] {
        let mut project = Project::new(8);
        let home = project.node_id(3);
        let services = [
            labelled(member("a", &sources), HOME_PREFER, &home),
            member("b", &sources),
        ];
        project.up(&services);
        project.swarm.set_availability(HostId(3), Availability::Drain);
        project.swarm.run_for(SETTLE);
        assert_eq!((project.hosts(), project.pending_reasons()), (vec![3], vec![reason; 2]));
        assert!(
            project
                .explain("s_a")
                .contains("h3, which is drained; it shares that node with s_b")
        );
        let Ok(ControlReply::FailuresAnalyzed(found)) =
            project.swarm.request(ControlRequest::Survive { by: String::new() })
        else {
            panic!("no analysis")
        };
        assert_eq!(found.domains[3].volumes.len(), 2, "{:?}", found.domains[3]);
        project.swarm.lose_and_remove(HostId(3));
        project.swarm.run_for(SETTLE);
        assert!(project.hosts().is_empty());
        let message = project.refusal(specs(&services.clone().map(changed)));
        project.allow_copies();
        project.follow_advice(&message, "without any data on this one: ");
        project.swarm.run_for(SETTLE);
        assert_eq!((project.hosts().len(), project.pending_reasons()), (1, vec![]));
    }
}

#[test]
fn a_group_without_data_can_leave_a_drained_or_removed_node() {
    let mut project = Project::new(9);
    let home = project.node_id(3);
    let mut proxy = labelled(member("proxy", &["/var/run/docker.sock"]), HOME_PREFER, &home);
    proxy.task.placement.constraints = vec!["node.role==worker".to_owned()];
    project.up(&[proxy]);
    let forget = ControlRequest::ForgetHome {
        service: "s_proxy".to_owned(),
        node: "h3".to_owned(),
    };
    assert_eq!(
        project.swarm.request(forget).unwrap_err().kind,
        ControlErrorKind::FailedPrecondition
    );
    project.swarm.set_availability(HostId(3), Availability::Drain);
    project.swarm.run_for(SETTLE);
    let message = project.explain("s_proxy");
    project.follow_advice(&message, "without any data on this one: ");
    project.swarm.run_for(SETTLE);
    assert_eq!(project.hosts(), [4]);
    project.swarm.set_availability(HostId(3), Availability::Active);
    project.swarm.lose_and_remove(HostId(4));
    project.swarm.run_for(SETTLE);
    assert_eq!(project.hosts(), [3]);
    project.down();
    assert_eq!(project.swarm.tables().unwrap().homes().count(), 0);
}

#[test]
fn a_group_leaves_together_and_only_if_every_member_allows_it() {
    let mut project = Project::new(10);
    let home = project.node_id(3);
    let leaving = |name| {
        labelled(
            labelled(member(name, &["cache"]), WAIT_FOR_VOLUMES, "false"),
            HOME_PREFER,
            &home,
        )
    };
    project.up(&[leaving("a"), member("b", &["cache"])]);
    project.swarm.set_availability(HostId(3), Availability::Drain);
    project.swarm.run_for(SETTLE);
    assert_eq!(project.hosts(), [3]);
    project.allow_copies();
    project
        .send(ReleaseTarget::Specs(specs(&[leaving("a"), leaving("b")])))
        .unwrap();
    project.swarm.wait_until("both have left", |swarm| {
        let writers = swarm.writers();
        assert!(
            writers.windows(2).all(|pair| pair[0] == pair[1]),
            "the group runs on {writers:?}"
        );
        writers.len() >= 2 && writers[0] != HostId(3)
    });
    assert_eq!(
        project
            .swarm
            .records()
            .iter()
            .filter(|record| record.ends_with(" left"))
            .count(),
        2
    );
}

#[test]
fn removing_the_volumes_leaves_no_home_and_start_first_gets_a_warning() {
    let mut project = Project::new(11);
    let mut db = on(3, member("db", &["data"]));
    db.update.order = UpdateOrder::StartFirst;
    assert!(
        project
            .up(&[db])
            .warnings
            .iter()
            .any(|text| text.contains("two of its tasks write to data at once"))
    );
    project.down();
    assert_eq!(project.swarm.tables().unwrap().homes().count(), 1);
    project.allow_copies();
    project.swarm.prune();
    project
        .swarm
        .run_until("the home is dropped", |tables| tables.homes().count() == 0);
    project.up(&[on(4, member("db", &["data"]))]);
}

const SOURCES: [&str; 6] = ["a", "b", "c", "/srv/x", "/srv/x/y", "/srv/z"];

/// Returns a service that may depend on those before it. The name `job` makes a job.
fn generate_service(
    name: &str,
    earlier: &[(ServiceSpec, Vec<OneOff>)],
    rng: &mut SimRng,
) -> (ServiceSpec, Vec<OneOff>) {
    let mut spec = member(name, &[]);
    for source in SOURCES {
        if rng.chance(250) {
            let suffix = if rng.chance(250) { ":ro" } else { "" };
            spec.task.container.mounts.push(data(&format!("{source}{suffix}")));
        }
    }
    spec.mode = match name {
        "job" => ServiceMode::ReplicatedJob {
            max_concurrent: 1,
            total_completions: 1,
        },
        _ => ServiceMode::Replicated {
            replicas: rng.number(0..5).div_ceil(2),
        },
    };
    if rng.chance(300) {
        let operator = if rng.chance(400) { "==" } else { "!=" };
        spec.task.placement.constraints = vec![format!("node.hostname{operator}h{}", rng.index(HOSTS))];
    }
    if !earlier.is_empty() && rng.chance(500) {
        let (dependency, _hooks) = rng.one_of(earlier).unwrap();
        spec.labels.insert(DEPENDS_ON.to_owned(), dependency.name.clone());
    }
    if rng.chance(200) {
        spec.update.order = UpdateOrder::StartFirst;
    }
    let hooks = if rng.chance(200) {
        vec![OneOff::default()]
    } else {
        Vec::new()
    };
    (spec, hooks)
}

/// Adds, removes and changes services, so that groups merge and split.
fn generate_stack(before: &StackSpecs, rng: &mut SimRng) -> StackSpecs {
    let mut stack = specs(&[]);
    for name in ["one", "job", "two", "three", "four"] {
        let is_in_stack = |name: &String| stack.services.iter().any(|(spec, _)| spec.name == *name);
        let previous = before
            .services
            .iter()
            .find(|(spec, _)| spec.name == format!("s_{name}"));
        // A service can be kept only if its dependency is still there.
        let previous = previous.filter(|(spec, _)| spec.labels.get(DEPENDS_ON).is_none_or(is_in_stack));
        if rng.chance(200) && name != "one" {
            continue;
        }
        let service = match previous {
            Some((spec, hooks)) if rng.chance(700) => (changed(spec.clone()), hooks.clone()),
            Some(_) | None => generate_service(name, &stack.services, rng),
        };
        stack.services.push(service);
    }
    stack
}

/// Performs one random operation. Admission refuses some of them, which changes nothing.
fn step(project: &mut Project, stack: &mut StackSpecs, moves: Moves, rng: &mut SimRng) -> String {
    project.swarm.wait_for_leader();
    let up = project
        .swarm
        .world
        .hosts
        .iter()
        .filter(|host| host.up)
        .map(|host| host.id);
    // The writers and the leader are listed again, so that they are chosen more often.
    let hosts: Vec<HostId> = up
        .chain(project.swarm.writers())
        .chain(project.swarm.world.leader())
        .collect();
    let host = hosts[rng.index(hosts.len())];
    if moves == Moves::Included && rng.chance(400) {
        return move_or_fail_over(project, host, rng);
    }
    match rng.index(16) {
        0 | 1 => {
            project.swarm.fail_containers(host);
            format!("fail containers on {host:?}")
        }
        2..=4 => {
            let fault = [Fault::Kill, Fault::Reboot, Fault::Partition][rng.index(3)];
            let fault_ms = [300, 6000][rng.index(2)];
            project.swarm.inject(host, fault, Duration::from_millis(fault_ms));
            format!("{fault:?} {host:?}")
        }
        5 | 6 => {
            let availability = [Availability::Active, Availability::Pause, Availability::Drain][rng.index(3)];
            project.swarm.set_availability(host, availability);
            format!("{availability:?} {host:?}")
        }
        7 => {
            project.down();
            "down".to_owned()
        }
        8 => format!("roll back: {:?}", project.send(ReleaseTarget::Revision(None)).err()),
        _ => {
            let mut next = generate_stack(stack, rng);
            if moves == Moves::Included {
                make_movable(&mut next, rng);
            }
            let refusal = project.send(ReleaseTarget::Specs(next.clone())).err();
            let services: Vec<String> = next.services.iter().map(|(spec, _)| describe_service(spec)).collect();
            let text = format!("up {services:#?}: {refusal:?}");
            if refusal.is_none() {
                *stack = next;
            }
            text
        }
    }
}

fn describe_service(spec: &ServiceSpec) -> String {
    let mounts = &spec.task.container.mounts;
    let targets: Vec<_> = mounts.iter().map(|mount| (&mount.target, mount.read_only)).collect();
    format!("{} {targets:?} {:?}", spec.name, spec.task.placement.constraints)
}

/// Whether a generated run includes moves, drains with volumes and failovers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Moves {
    Included,
    Excluded,
}

/// Shows that a run has tested something.
struct Counts {
    started_containers: usize,
    successful_moves: usize,
}

fn run(seed: u64, moves: Moves) -> Counts {
    let mut project = Project::new(seed);
    let mut rng = SimRng::new(!seed);
    let mut stack = StackSpecs::default();
    let node_removal_step = rng.chance(300).then(|| rng.index(STEPS));
    for number in 0..STEPS {
        if node_removal_step == Some(number) {
            project.swarm.lose_and_remove(HostId(MANAGERS));
        }
        let began = project.swarm.world.now();
        let operation = step(&mut project, &mut stack, moves, &mut rng);
        // The test harness shows this if the test fails.
        println!("seed {seed} at {began:?}: {operation}");
        let longest_pause_ms = [50, 500, 3000][rng.index(3)];
        project.swarm.run_for(rng.millis(0..longest_pause_ms));
    }
    let started_containers = project.swarm.world.scenario.starts.len();
    project.swarm.run_until("the moves have ended", |tables| {
        tables.moves().all(|object| object.phase >= MovePhase::Committed)
    });
    let successful_moves = project
        .swarm
        .tables()
        .unwrap()
        .moves()
        .filter(|object| object.phase == MovePhase::Started)
        .count();
    if node_removal_step.is_none() {
        // Once every node is back, new services find each piece of data on exactly one node.
        project.swarm.run_for(Duration::from_secs(5));
        for host in (0..HOSTS).map(HostId) {
            assert!(project.swarm.set_availability(host, Availability::Active));
        }
        project.down();
        let reader = |(index, source): (usize, &&str)| member(&format!("last{index}"), &[source]);
        project.up(&Vec::from_iter(SOURCES.iter().enumerate().map(reader)));
    }
    Counts {
        started_containers,
        successful_moves,
    }
}

#[test]
fn no_move_or_failover_separates_a_group() {
    let moves: Vec<usize> = seeds(SEEDS)
        .map(|seed| run(seed, Moves::Included).successful_moves)
        .collect();
    assert!(
        2 * moves.iter().sum::<usize>() >= moves.len(),
        "too few moves succeeded to show anything: {moves:?}"
    );
}

#[test]
fn no_service_of_a_group_runs_on_a_copy_that_another_does_not_see() {
    let starts: Vec<usize> = seeds(SEEDS)
        .map(|seed| run(seed, Moves::Excluded).started_containers)
        .collect();
    assert!(
        starts.iter().sum::<usize>() >= 5 * starts.len(),
        "too few tasks ran to show anything: {starts:?}"
    );
}

#[test]
fn a_service_that_is_being_removed_creates_no_volume_that_another_reads_elsewhere() {
    run(24, Moves::Excluded);
}

#[test]
fn a_drain_puts_no_volume_into_two_moves() {
    run(60, Moves::Included);
}
