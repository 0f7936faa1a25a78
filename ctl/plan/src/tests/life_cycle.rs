//! When containers and anonymous volumes are kept, and what a one-off task mounts.

use std::path::Path;

use shoal_api::types::{RestartCondition, Task, TaskState, UpdateOrder};
use shoal_compose::{DataSource, Stack};
use shoal_syntax::label::{COMPOSE_CONTAINER, DEPENDS_ON, SENT_PATHS, STOPPED};
use shoal_syntax::reason::TaskReason;

use super::fake::World;
use crate::one_off::{add_template, choose_parent};
use crate::spec::{container, mounts};
use crate::*;

const APP: &str = "app: {volumes: [./conf:/c:ro]}";

fn app() -> Names {
    Names::from_iter(["shop_app".to_owned()])
}

fn identity(world: &World) -> Option<String> {
    container(world.spec("app"))
        .unwrap()
        .labels
        .get(COMPOSE_CONTAINER)
        .cloned()
}

/// Returns a swarm to which `shoal up` has released the services from elsewhere.
fn after_shoal_up(services: &str) -> World {
    let mut world = World::elsewhere();
    world.intent.meaning = Meaning::Swarm;
    world.up(services);
    world
}

fn with_secret_file(world: &World, services: &str, file: &str) -> Stack {
    let mut stack = world.read(services);
    stack.secrets[0].source = DataSource::File(Path::new("/p/shop").join(file));
    stack
}

fn exit(world: &mut World) {
    let mut task = Task {
        service_id: "shop_app".to_owned(),
        slot: 1,
        ..Task::default()
    };
    task.status.state = TaskState::Failed;
    world.swarm.tasks.push(task);
}

#[test]
fn a_container_is_kept_until_compose_would_recreate_it() {
    let mut world = World::on_node();
    world.up(APP);
    let first = identity(&world);
    let spec = world.spec("app");
    assert_eq!(
        spec.task_template.restart_policy.as_ref().unwrap().condition,
        RestartCondition::None
    );
    assert_eq!(spec.update_config.as_ref().unwrap().order, UpdateOrder::StopFirst);
    assert_eq!(container(spec).unwrap().labels["com.docker.compose.service"], "app");

    world.disk.version += 1;
    world.up("app: {volumes: [../shop/conf:/c:ro], scale: 2}");
    assert_eq!(identity(&world), first);
    world.intent.recreate = Recreate::Forced(app());
    world.up(APP);
    let forced = identity(&world);
    assert_ne!(forced, first);
    world.intent.recreate = Recreate::Never;
    world.up("app: {command: other}");
    assert_eq!(identity(&world), forced);
    world.intent.recreate = Recreate::Changed;
    world.up("app: {command: other}");
    assert_ne!(identity(&world), forced);
}

#[test]
fn the_profile_of_a_dependent_changes_neither_the_mode_nor_the_container() {
    let waits = "depends_on: {app: {condition: service_completed_successfully}}";
    let active = format!("app: {{}}\nweb: {{{waits}}}");
    let inactive = format!("app: {{}}\nweb: {{{waits}, profiles: [extra]}}");
    let alone = "app: {}".to_owned();
    for (first, second) in [(&active, &inactive), (&inactive, &active), (&active, &alone)] {
        let mut world = World::on_node();
        world.up(first);
        let before = world.spec("app").clone();
        world.up(second);
        assert_eq!(world.spec("app").mode, before.mode);
        assert_eq!(world.spec("app").task_template, before.task_template);
    }
}

#[test]
fn up_leaves_a_container_of_compose_alone_until_it_changes() {
    let mut world = World::on_node();
    world.up(APP);
    let first = world.request.clone();
    world.intent.meaning = Meaning::Swarm;
    world.up(APP);
    assert_eq!(world.request, first);
    world.up("app: {command: other}");
    assert_eq!(identity(&world), None);
    assert_eq!(
        world
            .spec("app")
            .task_template
            .restart_policy
            .as_ref()
            .unwrap()
            .condition,
        RestartCondition::OnFailure
    );
}

#[test]
fn an_older_node_keeps_the_life_cycle_of_a_swarm() {
    let mut world = World::on_node();
    world.swarm.nodes[1].description.engine.format_version = 16;
    world.up(APP);
    assert_eq!(identity(&world), None);
    assert!(!world.spec("app").labels.contains_key(SENT_PATHS));
}

#[test]
fn an_exited_container_is_started_only_if_it_is_selected() {
    let mut world = World::on_node();
    let services = format!("{APP}\nother: {{}}");
    world.up(&services);
    assert!(world.request.options.recreate.is_empty());
    exit(&mut world);
    world.up(&services);
    assert_eq!(world.request.options.recreate, ["shop_app"]);
    world.disk.version += 1;
    world.intent.selected = Some(Names::from_iter(["shop_other".to_owned()]));
    assert_eq!(world.up(&services), "");
}

#[test]
fn a_service_restarts_with_a_recreated_dependency_if_it_asks_for_that() {
    let dependents = "app: {depends_on: {db: {condition: service_started, restart: true}}}\nother: {depends_on: [db]}";
    let mut world = World::on_node();
    for (command, restarted) in [("first", &[][..]), ("first", &[]), ("second", &["shop_app"])] {
        world.up(&format!("{dependents}\ndb: {{command: {command}}}"));
        assert_eq!(world.request.options.recreate, restarted);
    }
    world.intent.meaning = Meaning::Swarm;
    world.up(&format!("{dependents}\ndb: {{command: third}}"));
    assert!(world.request.options.recreate.is_empty());
    assert!(world.says("Ignoring `restart` in the depends_on of shop_app"));
}

#[test]
fn no_start_leaves_only_new_containers_stopped() {
    let mut world = World::on_node();
    world.up(APP);
    world.intent.leaves_stopped = true;
    world.up(&format!("{APP}\nother: {{}}"));
    assert!(!world.spec("app").labels.contains_key(STOPPED) && world.spec("other").labels.contains_key(STOPPED));
}

#[test]
fn no_start_does_not_repeat_a_finished_service_for_an_edit() {
    for (other_replica, is_stopped) in [(TaskState::Complete, true), (TaskState::Running, false)] {
        let mut world = World::on_node();
        world.up(APP);
        exit(&mut world);
        let mut other = world.swarm.tasks.last().unwrap().clone();
        other.slot = 2;
        other.status.state = other_replica;
        world.swarm.tasks.push(other);
        world.intent.leaves_stopped = true;
        world.up(APP);
        assert!(!world.spec("app").labels.contains_key(STOPPED));
        world.disk.version += 1;
        world.up(APP);
        assert_eq!(world.spec("app").labels.contains_key(STOPPED), is_stopped);
    }
}

#[test]
fn edits_reach_a_service_whose_definition_is_not_released() {
    let mut world = World::on_node();
    world.up(APP);
    let first = identity(&world);
    world.disk.version += 1;
    world.intent.selected = Some(Names::new());
    let changed = "app: {command: other}";
    let stack = world.read(changed);
    let unsent = Deployment::unsent(world.input(&stack));
    assert_eq!(
        unsent,
        [Unsent::Edited {
            service: "shop_app".to_owned(),
            path: "./conf".into()
        }]
    );
    world.up(changed);
    assert!(mounts(world.spec("app")).all(|mount| mount.source.ends_with("@1")) && identity(&world) == first);

    world.directory = "/q/shop";
    assert_eq!(world.up(APP), "");
}

#[test]
fn a_service_of_shoal_up_gets_the_given_files_only_if_the_command_starts_it() {
    let mut world = after_shoal_up(APP);
    world.disk.version += 1;
    world.intent.meaning = Meaning::Compose;
    world.intent.selected = Some(Names::new());
    world.up("app: {volumes: [./data:/c:ro]}");
    assert!(world.request.services.is_empty());

    world.intent.started = app();
    assert_eq!(world.up(APP), "immutable");
}

#[test]
fn a_mount_that_has_become_writable_moves_nothing_until_a_writer_is_released() {
    let mut world = World::elsewhere();
    world.up(APP);
    world.intent.selected = Some(Names::from_iter(["shop_other".to_owned()]));
    for app in [
        "app: {volumes: [./conf:/c]}",
        "app: {volumes: [./conf:/c], profiles: [extra]}",
    ] {
        assert_eq!(world.up(&format!("{app}\nother: {{}}")), "; immutable");
        assert!(!world.says("WARNING"));
    }
    world.up(&format!("{APP}\nother: {{volumes: [./conf:/c]}}"));
    assert!(world.says("shop_app must now run beside a service"));
}

#[test]
fn an_edit_restarts_a_server_with_a_note_but_does_not_repeat_a_job() {
    let services = "app: {volumes: [./conf:/c:ro], depends_on: {job: {condition: service_completed_successfully}}}
        job: {volumes: [./conf:/c:ro]}";
    let mut world = World::elsewhere();
    world.up(services);
    world.disk.version += 1;
    world.intent.selected = Some(Names::new());
    let stack = world.read(services);
    let input = world.input(&stack);
    let restarts = Plan::new(input, &Deployment::new(input)).unwrap().describe_restarts();
    assert_eq!(restarts, ["Restarting service shop_app for the edits of ./conf"]);
}

#[test]
fn the_file_of_a_secret_is_sent_once_after_an_edit_and_only_by_its_checkout() {
    let services = "app: {secrets: [token]}";
    let edited = |world: &World| {
        let stack = world.read(services);
        let input = world.input(&stack);
        Deployment::new(input)
            .edited_secrets(input)
            .into_iter()
            .collect::<Vec<_>>()
    };
    let mut world = World::elsewhere();
    world.put("/q/shop/app.conf", Found::TextFile);
    world.up(services);
    let first = identity(&world);
    world.intent.selected = Some(Names::new());
    assert_eq!(edited(&world), []);

    world.disk.version += 1;
    world.directory = "/q/shop";
    assert_eq!(edited(&world), []);
    world.directory = "/p/shop";
    let token = EditedSecret {
        name: SecretName::Secret("shop_token".to_owned()),
        file: "/p/shop/app.conf".into(),
    };
    assert_eq!(edited(&world), [token]);
    world.up(services);
    assert_eq!(identity(&world), first);
    assert_eq!(edited(&world), []);
}

#[test]
fn only_shoal_up_leaves_the_files_of_secrets_unrecorded() {
    for (meaning, services, is_unrecorded) in [
        (Meaning::Swarm, "app: {secrets: [token]}", true),
        (Meaning::Swarm, "app: {volumes: [./app.conf:/a:ro]}", false),
        (Meaning::Compose, "app: {secrets: [token]}", false),
    ] {
        let mut world = World::elsewhere();
        world.intent.meaning = meaning;
        world.up(services);
        let stack = world.read(services);
        let unsent = Deployment::unsent(world.input(&stack));
        let unrecorded = Unsent::UnrecordedSecrets {
            service: "shop_app".to_owned(),
        };
        assert_eq!(unsent.contains(&unrecorded), is_unrecorded, "{services}");
    }
}

#[test]
fn other_files_cannot_change_the_secret_of_a_service_that_they_leave_running() {
    let mut world = World::elsewhere();
    world.up("app: {secrets: [token]}");
    let is_protected = |world: &World, services: &str, file: &str, prunes: bool| {
        let stack = with_secret_file(world, services, file);
        let input = world.input(&stack);
        !protected_secrets(input, prunes).is_empty()
    };
    assert!(!is_protected(&world, "app: {secrets: [token]}", "test.txt", false));
    assert!(is_protected(&world, "check: {secrets: [token]}", "test.txt", false));
    assert!(!is_protected(&world, "check: {secrets: [token]}", "test.txt", true));
    assert!(!is_protected(&world, "check: {secrets: [token]}", "app.conf", false));

    world.intent.selected = Some(Names::from_iter(["shop_check".to_owned()]));
    let both = "app: {secrets: [token]}\ncheck: {secrets: [token]}";
    assert!(!is_protected(&world, both, "app.conf", false));
    world.directory = "/p/shop/conf";
    assert!(is_protected(&world, both, "conf/app.conf", false));
    world.intent.selected = None;
    assert!(!is_protected(&world, both, "conf/app.conf", false));
    world.intent.recreate = Recreate::Never;
    assert!(is_protected(&world, both, "conf/app.conf", false));
    world.directory = "/p/shop";

    world.intent.one_off = Some("shop_app-run-1".to_owned());
    world.disk.version += 1;
    assert!(is_protected(&world, "app: {secrets: [token]}", "test.txt", false));
    assert!(!is_protected(&world, "app: {secrets: [token]}", "app.conf", false));
}

#[test]
fn a_one_off_task_takes_the_swarms_secret_until_its_file_is_edited() {
    let services = "app: {secrets: [token]}";
    let takes_from_swarm = |world: &World, file: &str| {
        let stack = with_secret_file(world, services, file);
        let input = world.input(&stack);
        !unedited_secrets(input).is_empty()
    };
    let mut world = World::elsewhere();
    world.up(services);
    assert!(!takes_from_swarm(&world, "app.conf"));
    world.intent.one_off = Some("shop_app-run-1".to_owned());
    assert!(takes_from_swarm(&world, "app.conf"));
    assert!(!takes_from_swarm(&world, "test.txt"));
    world.disk.version += 1;
    assert!(!takes_from_swarm(&world, "app.conf"));
}

#[test]
fn a_label_cannot_make_the_client_send_another_path() {
    let mut world = World::on_node();
    world.up(APP);
    let label = world.swarm.services[0].spec.labels.get_mut(SENT_PATHS).unwrap();
    *label = label.replace("./conf", "./data");
    world.intent.selected = Some(Names::new());
    assert_eq!(world.up(APP), "");
}

#[test]
fn an_anonymous_volume_is_new_after_down_and_on_request() {
    let mut world = World::on_node();
    let name = |world: &mut World| {
        world.up("app: {volumes: [/cache]}");
        mounts(world.spec("app")).next().unwrap().source.clone()
    };
    let first = name(&mut world);
    assert_eq!(name(&mut world), first);
    world.down();
    let second = name(&mut world);
    assert!(second != first && world.says("the earlier data stays in shop_app-cache-"));
    world.intent.renewed = app();
    let third = name(&mut world);
    assert!(third != first && third != second);
    world.down();
    world.intent = Intent::default();
    assert_eq!(name(&mut world), third);
}

#[test]
fn a_new_replica_does_not_get_the_anonymous_volume_of_a_removed_one() {
    let mut world = World::on_node();
    let is_refused = |world: &mut World, scale: u32| {
        let outcome = world.up(&format!("app: {{volumes: [/cache], scale: {scale}}}"));
        outcome.ends_with("of a removed one")
    };
    assert!(!is_refused(&mut world, 2));
    let second = mounts(world.spec("app"))
        .next()
        .unwrap()
        .source
        .replace("{{.Task.Slot}}", "2");
    world.add_volume(&second);
    assert!(!is_refused(&mut world, 3));
    assert!(!is_refused(&mut world, 1));
    assert!(is_refused(&mut world, 2));
    world.swarm.volumes.retain(|record| record.name != second);
    assert!(!is_refused(&mut world, 2));
}

#[test]
fn an_unhealthy_dependency_is_skipped_only_if_it_is_optional_or_not_selected() {
    let required = "db: {}\napp: {depends_on: {db: {condition: service_healthy}}}";
    let optional = required.replace("healthy", "healthy, required: false");
    let repaired = optional.replace("db: {}", "db: {command: other}");
    for (services, selected, expected) in [
        (required, None, "db:healthy"),
        (required, Some(app()), "db"),
        (optional.as_str(), None, "db"),
        (repaired.as_str(), None, "db:healthy"),
    ] {
        let mut world = World::on_node();
        world.up(required);
        let mut task = Task {
            service_id: "shop_db".to_owned(),
            ..Task::default()
        };
        task.status.state = TaskState::Running;
        task.status.reason = Some(TaskReason::Unhealthy);
        world.swarm.tasks.push(task);
        world.intent.selected = selected;
        world.up(services);
        assert_eq!(world.spec("app").labels[DEPENDS_ON], expected, "{services}");
    }
}

/// Plans a run of `app` with its dependencies, and returns its parent or the refusal.
fn run(world: &mut World, services: &str) -> String {
    let mut stack = world.read(services);
    let template = add_template(&mut stack, "shop_app", "0").unwrap();
    let mut selected = Names::from_iter([template.clone()]);
    select::add_dependencies(&stack, &mut selected);
    world.intent = Intent {
        meaning: Meaning::Compose,
        selected: Some(selected),
        one_off: Some(template.clone()),
        ..Intent::default()
    };
    if let Err(refusals) = world.plan(&stack, &[]) {
        return refusals[0].problem.clone();
    }
    let parent = choose_parent(&mut world.request, &template, "shop_app", &world.swarm, &[]);
    format!("{} {}", parent.service, parent.differences.fresh_volumes)
}

#[test]
fn a_run_uses_the_deployed_service_only_if_it_has_the_mounts_of_the_files() {
    let deployed = "app: {volumes: [named:/n, /cache, ./conf:/c:ro], environment: [A=1], user: app, command: serve}";
    for (services, expected) in [
        (deployed.replace("user: app", "user: root"), "shop_app true"),
        (deployed.replace(", user: app", ""), "shop_app-run-0 false"),
        (deployed.replace(", command: serve", ""), "shop_app-run-0 false"),
        (deployed.to_owned(), "shop_app true"),
        (deployed.replace("A=1", "A=2"), "shop_app true"),
        (deployed.replace("A=1", "B=1"), "shop_app-run-0 false"),
        (deployed.replace("named", "scratch"), "shop_app-run-0 false"),
        (deployed.replace("/cache", "/cache, /other"), "shop_app true"),
        (deployed.replace("/cache", "/cache, /n/uploads"), "shop_app-run-0 false"),
        (
            deployed.replace("user: app", "user: app, init: true"),
            "shop_app-run-0 false",
        ),
        (deployed.replace("./conf:/c:ro", "./data:/c"), "shop_app-run-0 false"),
    ] {
        let mut world = World::elsewhere();
        world.up(deployed);
        world.disk.version += 1;
        assert_eq!(run(&mut world, &services), expected, "{services}");
    }
}

#[test]
fn a_run_does_not_keep_an_anonymous_volume_that_the_files_no_longer_have() {
    let mut world = World::elsewhere();
    world.up("app: {volumes: [./data:/app, /app/modules]}");
    assert_eq!(run(&mut world, "app: {volumes: [./data:/app]}"), "shop_app-run-0 false");
}

#[test]
fn a_run_does_not_reach_other_data_through_a_dependency() {
    let services = "app: {depends_on: [db]}\ndb: {volumes: [named:/n]}";
    let mut world = after_shoal_up(services);
    let deployed = world.spec("db").clone();
    assert_eq!(run(&mut world, services), "shop_app false");
    assert_eq!(*world.spec("db"), deployed);
    let test = services.replace("named", "scratch");
    for (volumes, target) in [
        ("scratch:/n", "/n"),
        ("", "/n"),
        ("named:/n:ro", "/n"),
        (
            "{type: volume, source: named, target: /n, volume: {subpath: test}}",
            "/n",
        ),
        ("named:/n, /n/rows", "/n/rows"),
    ] {
        let refusal = format!("service db has other data at {target} than these files name");
        assert_eq!(run(&mut world, &services.replace("named:/n", volumes)), refusal);
    }
    let redirected = services.replace("db: {", "db: {environment: [PGDATA=/tmp], ");
    assert!(run(&mut world, &redirected).starts_with("service shop_db has other variables"));

    let mut world = World::elsewhere();
    world.up(services);
    assert_eq!(run(&mut world, &test), "shop_app-run-0 false");
    assert_eq!(mounts(world.spec("db")).next().unwrap().source, "shop_scratch");
}

#[test]
fn a_run_refuses_a_dependency_of_shoal_up_that_the_files_define_differently() {
    let services = "app: {depends_on: [api]}\napi: {environment: [DB=db], volumes: [./conf:/c:ro, named:/n:ro]}";
    let mut world = after_shoal_up(services);
    assert_eq!(run(&mut world, services), "shop_app false");

    let other_files = "other mounts, secrets or configs";
    for (old, new, difference) in [
        ("DB=db", "DB=testdb", "other variables"),
        ("api: {", "api: {command: test, ", "another command"),
        ("api: {", "api: {extra_hosts: ['db=10.0.0.9'], ", "other settings"),
        ("api: {", "api: {secrets: [token], ", other_files),
        ("named:/n:ro", "named:/n:ro, ./app.conf:/app.conf:ro", other_files),
        (
            "api: {",
            "api: {working_dir: /test, ",
            "another user or working directory",
        ),
        (
            "api: {",
            "api: {networks: {default: {aliases: [db]}}, ",
            "other networks or aliases",
        ),
        ("./conf:/c:ro, ", "", other_files),
    ] {
        let refusal = format!("service shop_api has {difference} than these files give it");
        assert_eq!(run(&mut world, &services.replace(old, new)), refusal);
    }
}

#[test]
fn a_run_refuses_a_dependency_of_shoal_up_that_reads_other_live_data() {
    let services = "app: {depends_on: [api]}
        api: {volumes: [./data:/d:ro, named:/n:ro]}
        db: {volumes: [./data:/d]}";
    for mut world in [World::elsewhere(), World::on_node()] {
        world.intent.meaning = Meaning::Swarm;
        world.up(services);
        assert_eq!(run(&mut world, services), "shop_app false");
        for (old, new, target) in [("./data:/d:ro", "./conf:/d:ro", "/d"), ("named:", "scratch:", "/n")] {
            let refusal = format!("service api has other data at {target} than these files name");
            assert_eq!(run(&mut world, &services.replace(old, new)), refusal);
        }
    }
}

#[test]
fn a_run_refuses_a_dependency_of_shoal_up_whose_sent_path_the_files_replace_with_a_volume() {
    let services = "app: {depends_on: [api]}
        api: {volumes: [./conf:/c:ro, ./app.conf:/f:ro, {type: tmpfs, target: /t}]}";
    let mut world = after_shoal_up(services);
    assert_eq!(run(&mut world, services), "shop_app false");
    for (old, new, target) in [
        ("./conf:/c:ro", "scratch:/c:ro", "/c"),
        ("./conf:/c:ro", "/c", "/c"),
        ("./app.conf:/f:ro", "scratch:/f", "/f"),
        ("{type: tmpfs, target: /t}", "named:/t", "/t"),
    ] {
        let refusal = format!("service api has other data at {target} than these files name");
        assert_eq!(run(&mut world, &services.replace(old, new)), refusal);
    }
}

#[test]
fn only_shoal_up_restarts_a_service_for_an_edit_of_its_mounted_file() {
    let services = "app: {volumes: [./app.conf:/a]}\ndb: {volumes: [./data:/d]}";
    for (meaning, expected) in [(Meaning::Swarm, &["shop_app"][..]), (Meaning::Compose, &[])] {
        let mut world = World::elsewhere();
        world.intent.meaning = meaning;
        world.up(services);
        let stack = world.read(services);
        let input = world.input(&stack);
        let deployment = Deployment::new(input);
        let plan = Plan::new(input, &deployment).unwrap();
        let edit = shoal_api::types::FileEdit {
            path: "files/app.conf".to_owned(),
            in_place: true,
            ..Default::default()
        };
        let mut request = world.request.clone();
        plan.restart_for_edits(&mut request, &plan.transfers.copies[0].volume, &[edit]);
        assert_eq!(request.options.recreate, expected);
    }
}

#[test]
fn a_job_whose_dependent_is_inactive_gets_a_changed_replica_count() {
    let world = World::elsewhere();
    let earlier = world.read("job: {deploy: {mode: replicated-job, replicas: 2}}");
    let stack = world.read("job: {deploy: {replicas: 3}}\napp: {profiles: [extra]}");
    let in_files = &stack.services[0];
    let mut spec = in_files.spec.clone();
    keep_mode(&mut spec, in_files, &earlier.services[0].spec, &stack);
    let job = spec.mode.replicated_job.unwrap();
    assert_eq!((job.max_concurrent, job.total_completions), (Some(3), Some(3)));
}
