//! The homes of groups: how they are chosen, kept, refused and given up.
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

/// Returns the spec as a release without homes has it.
fn without_home(mut spec: ServiceSpec) -> ServiceSpec {
    spec.labels.remove(HOME);
    spec
}

fn changed(mut spec: ServiceSpec) -> ServiceSpec {
    spec.task.container.args.push("changed".to_owned());
    spec
}

impl Project {
    fn node(&self, host: usize) -> String {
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
    fn follow(&mut self, message: &str, start: &str) {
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
    let mut it = Project::new(1);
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
    let view = it.send(ReleaseTarget::Specs(stack)).unwrap();
    assert_eq!(
        Vec::from_iter(view.homes.iter().map(|view| view.home.hostname.as_str())),
        ["h4"; 3]
    );
    it.finish();
    assert_eq!((it.hosts(), it.swarm.copies()), (vec![4], vec![HostId(4)]));
}

#[test]
fn a_namespace_joins_services_and_their_constraints_must_agree() {
    let mut it = Project::new(2);
    let mut app = on(3, member("app", &[]));
    app.task
        .container
        .labels
        .insert(NAMESPACES.to_owned(), "pid=service:s_vpn".to_owned());
    let message = it.refusal(specs(&[app.clone(), on(4, member("vpn", &[]))]));
    assert!(
        message.starts_with("no node can be the home of s_app, s_vpn"),
        "{message}"
    );
    let release = it.release(ReleaseTarget::Specs(specs(&[app, member("vpn", &[])])));
    let Ok(ControlReply::Revisions(views)) = it.swarm.request(ControlRequest::CheckRelease { release }) else {
        panic!()
    };
    assert_eq!(
        Vec::from_iter(views[0].homes.iter().map(|view| view.home.hostname.as_str())),
        ["h3"; 2]
    );
    assert_eq!(it.swarm.tables().unwrap().homes().count(), 0);
}

#[test]
fn a_group_goes_to_a_volume_that_only_a_report_shows() {
    let mut it = Project::new(3);
    let external = StackSpecs {
        external_volumes: vec!["old".to_owned()],
        ..specs(&[member("db", &["old"])])
    };
    assert!(
        it.refusal(external.clone())
            .starts_with("external volume \"old\" not found")
    );
    it.fill(3, "old");
    it.fill(3, "twice");
    it.fill(4, "twice");
    let message = it.refusal(specs(&[member("db", &["twice"])]));
    assert!(message.contains("choose one with a constraint"), "{message}");
    let message = it.refusal(specs(&[on(4, member("db", &["old"]))]));
    assert!(
        message.starts_with("volume old is on h3, but s_db cannot run on h3"),
        "{message}"
    );
    it.up(&[on(4, member("db", &["twice"]))]);
    assert_eq!(it.hosts(), [4]);
    it.down();

    // The leader loses a report with its session, as a new leader has none.
    it.swarm.begin_fault(HostId(3), Fault::Kill);
    it.swarm.run_for(Duration::from_millis(200));
    assert_eq!(
        it.send(ReleaseTarget::Specs(external.clone())).unwrap_err().kind,
        ControlErrorKind::Unavailable
    );
    it.swarm.repair(HostId(3));
    it.swarm.run_for(SETTLE);
    it.send(ReleaseTarget::Specs(external)).unwrap();
    it.finish();
    assert_eq!(it.hosts(), [3]);
}

#[test]
fn a_project_from_before_homes_keeps_its_node_also_after_a_rollback_and_a_rename() {
    let mut it = Project::new(4);
    let db = member("db", &["/srv/db"]);
    it.up(&[on(3, without_home(db.clone()))]);
    it.up(&[without_home(db.clone())]);
    let elsewhere = it.node(4);
    it.up(&[labelled(changed(db), HOME_PATHS_ON, &elsewhere)]);
    assert_eq!(it.hosts(), [3]);
    // Only the record keeps the task from following the load.
    let load = ServiceSpec {
        mode: ServiceMode::Replicated { replicas: 3 },
        ..on(3, without_home(member("load", &[])))
    };
    it.swarm
        .request(ControlRequest::CreateService { spec: Box::new(load) })
        .unwrap();
    it.send(ReleaseTarget::Revision(Some(2))).unwrap();
    it.finish();
    assert_eq!(it.hosts(), [3]);
    it.send(ReleaseTarget::Specs(specs(&[member("renamed", &["/srv/db"])])))
        .unwrap();
    assert!(
        it.swarm.tables().unwrap().service_named("s_db").is_none(),
        "two databases would share the directory"
    );
    it.finish();
    it.down();
    it.up(&[labelled(member("third", &["/srv/db"]), HOME_PREFER, &elsewhere)]);
    assert_eq!(it.hosts(), [3]);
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
    let creates_source = |it: &Project| {
        let db = it.swarm.tables().unwrap().service_named("s_db").unwrap();
        matches!(&db.spec.task.container.mounts[0].kind, MountKind::Bind { options, .. } if options.create_source)
    };
    let mut it = Project::new(4);
    it.up(&[db_in("/srv/old/data")]);
    it.up(&[changed(db_in("/srv/old/data"))]);
    assert_eq!(
        it.send(ReleaseTarget::Revision(None)).unwrap().warnings,
        [] as [&str; 0]
    );
    it.finish();
    assert!(creates_source(&it));

    it.up(&[db_in("/srv/new/data")]);
    for (earlier, left) in [("/srv/old/data", "/srv/new/data"), ("/srv/new/data", "/srv/old/data")] {
        let warnings = it.send(ReleaseTarget::Revision(None)).unwrap().warnings.concat();
        assert!(
            warnings.contains(&format!("{earlier} again, which lacks what it has written to {left}")),
            "{warnings}"
        );
        it.finish();
        assert!(!creates_source(&it));
    }
}

#[test]
fn a_new_anonymous_volume_goes_to_the_node_of_the_previous_task() {
    let mut it = Project::new(5);
    let load = ServiceSpec {
        mode: ServiceMode::Replicated { replicas: 3 },
        ..on(4, without_home(member("load", &[])))
    };
    it.up(&[on(4, without_home(member("db", &[]))), load.clone()]);
    let mut db = without_home(member("db", &["db-{{.Task.Slot}}"]));
    let MountKind::Volume { options, .. } = &mut db.task.container.mounts[0].kind else {
        panic!()
    };
    options.labels.insert(ANONYMOUS.to_owned(), "true".to_owned());
    it.up(&[db, load]);
    assert_eq!(it.hosts(), [4]);
}

#[test]
fn separate_copies_are_refused_with_commands_that_resolve_it() {
    for source in ["uploads", "/srv/uploads"] {
        let mut it = Project::new(6);
        it.allow_copies();
        let services = [member("web", &[source]), member("worker", &[source])];
        it.up(&[
            on(3, without_home(services[0].clone())),
            on(4, without_home(services[1].clone())),
        ]);
        let message = it.refusal(specs(&services));
        it.follow(&message, "to give up the data on h3: ");
        it.up(&services);
        assert_eq!(it.hosts(), [4], "{source}");
    }
}

#[test]
fn a_host_path_is_found_again_after_its_service_has_had_another_home() {
    let mut it = Project::new(7);
    it.up(&[on(3, member("db", &["/srv/db"]))]);
    it.up(&[on(4, member("db", &["data"]))]);
    let both = [member("db", &["data", "/srv/db"])];
    let message = it.refusal(specs(&both));
    it.up(&[member("db", &["/srv/db"])]);
    assert_eq!(it.hosts(), [3]);
    it.up(&[member("db", &["data"])]);
    it.allow_copies();
    it.follow(
        message.replace("shoal service scale s_db=0, then ", "").as_str(),
        "to give up the data on h3: ",
    );
    it.up(&both);
    assert_eq!(it.hosts(), [4]);
}

#[test]
fn a_service_that_is_about_to_be_removed_leaves_the_records_of_its_group_alone() {
    let mut it = Project::new(12);
    let kept = member("kept", &["/srv/db"]);
    it.up(&[kept.clone(), member("removed", &["/srv/db"])]);
    let never_ready = on(HOSTS, without_home(member("other", &[])));
    it.send(ReleaseTarget::Specs(specs(&[kept, never_ready]))).unwrap();
    it.swarm.fail_containers(HostId(it.hosts()[0]));
    it.expect_steady_homes();
    assert!(it.swarm.tables().unwrap().homes().all(|home| home.paths == ["/srv/db"]));
}

#[test]
fn a_group_waits_for_its_home_until_that_is_forgotten() {
    for (sources, reason) in [(["data"], TaskReason::LocalVolume), (["/srv/db"], TaskReason::Home)] {
        let mut it = Project::new(8);
        let home = it.node(3);
        let services = [
            labelled(member("a", &sources), HOME_PREFER, &home),
            member("b", &sources),
        ];
        it.up(&services);
        it.swarm.set_availability(HostId(3), Availability::Drain);
        it.swarm.run_for(SETTLE);
        assert_eq!((it.hosts(), it.pending_reasons()), (vec![3], vec![reason; 2]));
        assert!(
            it.explain("s_a")
                .contains("h3, which is drained; it shares that node with s_b")
        );
        let Ok(ControlReply::FailuresAnalyzed(found)) = it.swarm.request(ControlRequest::Survive { by: String::new() })
        else {
            panic!("no analysis")
        };
        assert_eq!(found.domains[3].volumes.len(), 2, "{:?}", found.domains[3]);
        it.swarm.lose_and_remove(HostId(3));
        it.swarm.run_for(SETTLE);
        assert!(it.hosts().is_empty());
        let message = it.refusal(specs(&services.clone().map(changed)));
        it.allow_copies();
        it.follow(&message, "without any data on this one: ");
        it.swarm.run_for(SETTLE);
        assert_eq!((it.hosts().len(), it.pending_reasons()), (1, vec![]));
    }
}

#[test]
fn a_group_without_data_can_leave_a_drained_or_removed_node() {
    let mut it = Project::new(9);
    let home = it.node(3);
    let mut proxy = labelled(member("proxy", &["/var/run/docker.sock"]), HOME_PREFER, &home);
    proxy.task.placement.constraints = vec!["node.role==worker".to_owned()];
    it.up(&[proxy]);
    let forget = ControlRequest::ForgetHome {
        service: "s_proxy".to_owned(),
        node: "h3".to_owned(),
    };
    assert_eq!(
        it.swarm.request(forget).unwrap_err().kind,
        ControlErrorKind::FailedPrecondition
    );
    it.swarm.set_availability(HostId(3), Availability::Drain);
    it.swarm.run_for(SETTLE);
    let message = it.explain("s_proxy");
    it.follow(&message, "without any data on this one: ");
    it.swarm.run_for(SETTLE);
    assert_eq!(it.hosts(), [4]);
    it.swarm.set_availability(HostId(3), Availability::Active);
    it.swarm.lose_and_remove(HostId(4));
    it.swarm.run_for(SETTLE);
    assert_eq!(it.hosts(), [3]);
    it.down();
    assert_eq!(it.swarm.tables().unwrap().homes().count(), 0);
}

#[test]
fn a_group_leaves_together_and_only_if_every_member_allows_it() {
    let mut it = Project::new(10);
    let home = it.node(3);
    let leaving = |name| {
        labelled(
            labelled(member(name, &["cache"]), WAIT_FOR_VOLUMES, "false"),
            HOME_PREFER,
            &home,
        )
    };
    it.up(&[leaving("a"), member("b", &["cache"])]);
    it.swarm.set_availability(HostId(3), Availability::Drain);
    it.swarm.run_for(SETTLE);
    assert_eq!(it.hosts(), [3]);
    it.allow_copies();
    it.send(ReleaseTarget::Specs(specs(&[leaving("a"), leaving("b")])))
        .unwrap();
    it.swarm.run_while("both have left", |swarm| {
        let writers = swarm.writers();
        assert!(
            writers.windows(2).all(|pair| pair[0] == pair[1]),
            "the group runs on {writers:?}"
        );
        writers.len() < 2 || writers[0] == HostId(3)
    });
    assert_eq!(
        it.swarm
            .records()
            .iter()
            .filter(|record| record.ends_with(" left"))
            .count(),
        2
    );
}

#[test]
fn removing_the_volumes_leaves_no_home_and_start_first_gets_a_warning() {
    let mut it = Project::new(11);
    let mut db = on(3, member("db", &["data"]));
    db.update.order = UpdateOrder::StartFirst;
    assert!(
        it.up(&[db])
            .warnings
            .iter()
            .any(|text| text.contains("two of its tasks write to data at once"))
    );
    it.down();
    assert_eq!(it.swarm.tables().unwrap().homes().count(), 1);
    it.allow_copies();
    it.swarm.prune();
    it.swarm
        .run_until("the home is dropped", |tables| tables.homes().count() == 0);
    it.up(&[on(4, member("db", &["data"]))]);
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
            spec.task
                .container
                .mounts
                .push(data(&format!("{source}{}", if rng.chance(250) { ":ro" } else { "" })));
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
        spec.labels
            .insert(DEPENDS_ON.to_owned(), earlier[rng.index(earlier.len())].0.name.clone());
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
        let has = |name: &String| stack.services.iter().any(|(spec, _)| spec.name == *name);
        let known = before
            .services
            .iter()
            .find(|(spec, _)| spec.name == format!("s_{name}"));
        let service = match known.filter(|(spec, _)| spec.labels.get(DEPENDS_ON).is_none_or(has)) {
            _ if rng.chance(200) && name != "one" => continue,
            Some((spec, hooks)) if rng.chance(700) => (changed(spec.clone()), hooks.clone()),
            _ => generate_service(name, &stack.services, rng),
        };
        stack.services.push(service);
    }
    stack
}

/// Performs one random operation. Admission refuses some of them, which changes nothing.
fn step(it: &mut Project, stack: &mut StackSpecs, has_moves: bool, rng: &mut SimRng) -> String {
    it.swarm.run_until("there is a leader", |_| true);
    let up = it.swarm.world.hosts.iter().filter(|host| host.up).map(|host| host.id);
    let hosts: Vec<HostId> = up.chain(it.swarm.writers()).chain(it.swarm.world.leader()).collect();
    let host = hosts[rng.index(hosts.len())];
    if has_moves && rng.chance(400) {
        return move_or_fail_over(it, host, rng);
    }
    match rng.index(16) {
        0 | 1 => {
            it.swarm.fail_containers(host);
            format!("fail containers on {host:?}")
        }
        2..=4 => {
            let fault = [Fault::Kill, Fault::Reboot, Fault::Partition][rng.index(3)];
            it.swarm
                .inject(host, fault, Duration::from_millis([300, 6000][rng.index(2)]));
            format!("{fault:?} {host:?}")
        }
        5 | 6 => {
            let availability = [Availability::Active, Availability::Pause, Availability::Drain][rng.index(3)];
            it.swarm.set_availability(host, availability);
            format!("{availability:?} {host:?}")
        }
        7 => {
            it.down();
            "down".to_owned()
        }
        8 => format!("roll back: {:?}", it.send(ReleaseTarget::Revision(None)).err()),
        _ => {
            let mut next = generate_stack(stack, rng);
            if has_moves {
                make_movable(&mut next, rng);
            }
            let refusal = it.send(ReleaseTarget::Specs(next.clone())).err();
            let describe = |(spec, _): &(ServiceSpec, _)| {
                let mounts = spec
                    .task
                    .container
                    .mounts
                    .iter()
                    .map(|mount| (&mount.target, mount.read_only));
                format!(
                    "{} {:?} {:?}",
                    spec.name,
                    Vec::from_iter(mounts),
                    spec.task.placement.constraints
                )
            };
            let text = format!(
                "up {:#?}: {refusal:?}",
                Vec::from_iter(next.services.iter().map(describe))
            );
            if refusal.is_none() {
                *stack = next;
            }
            text
        }
    }
}

/// Returns the number of containers that have started, and the number of moves that have succeeded.
fn run(seed: u64, has_moves: bool) -> (usize, usize) {
    let mut it = Project::new(seed);
    let mut rng = SimRng::new(!seed);
    let mut stack = StackSpecs::default();
    let removal = rng.chance(300).then(|| rng.index(STEPS));
    for number in 0..STEPS {
        if removal == Some(number) {
            it.swarm.lose_and_remove(HostId(MANAGERS));
        }
        // The test harness shows this if the test fails.
        println!(
            "seed {seed} at {:?}: {}",
            it.swarm.world.now(),
            step(&mut it, &mut stack, has_moves, &mut rng)
        );
        let longest = [50, 500, 3000][rng.index(3)];
        it.swarm.run_for(rng.millis(0..longest));
    }
    let starts = it.swarm.world.scenario.starts.len();
    it.swarm.run_until("the moves have ended", |tables| {
        tables.moves().all(|it| it.phase >= MovePhase::Committed)
    });
    let moves = it
        .swarm
        .tables()
        .unwrap()
        .moves()
        .filter(|it| it.phase == MovePhase::Started)
        .count();
    if removal.is_none() {
        // Once every node is back, new services find each piece of data on exactly one node.
        it.swarm.run_for(Duration::from_secs(5));
        (0..HOSTS).for_each(|host| assert!(it.swarm.set_availability(HostId(host), Availability::Active)));
        it.down();
        let reader = |(index, source): (usize, &&str)| member(&format!("last{index}"), &[source]);
        it.up(&Vec::from_iter(SOURCES.iter().enumerate().map(reader)));
    }
    (starts, moves)
}

#[test]
fn no_move_or_failover_separates_a_group() {
    let moves: Vec<usize> = seeds(SEEDS).map(|seed| run(seed, true).1).collect();
    assert!(
        2 * moves.iter().sum::<usize>() >= moves.len(),
        "too few moves succeeded to show anything: {moves:?}"
    );
}

#[test]
fn no_service_of_a_group_runs_on_a_copy_that_another_does_not_see() {
    let starts: Vec<usize> = seeds(SEEDS).map(|seed| run(seed, false).0).collect();
    assert!(
        starts.iter().sum::<usize>() >= 5 * starts.len(),
        "too few tasks ran to show anything: {starts:?}"
    );
}

#[test]
fn a_service_that_is_being_removed_creates_no_volume_that_another_reads_elsewhere() {
    run(24, false);
}

#[test]
fn a_drain_puts_no_volume_into_two_moves() {
    run(60, true);
}
