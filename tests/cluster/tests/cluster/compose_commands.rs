//! `shoal compose`, for a project whose tasks and volumes are on another node.

use std::time::Duration;

use shoal_cluster_tests::{Client, Swarm, wait_until_eq};

use super::releases::{Project, assert_has};

const FILE: &str = "
x-base: &base
  image: IMAGE
  init: true
  deploy: {placement: {constraints: [node.role==worker]}}
services:
  db:
    <<: *base
    command: [sh, -c, 'echo started; exec sleep 1d']
    volumes: ['data:/data']
  tool:
    <<: *base
    profiles: [tools]
    entrypoint: [echo]
    volumes: ['data:/data']
volumes: {data: }
";

#[test]
fn only_down_with_volumes_deletes_the_data() {
    let swarm = Swarm::new(Client::Shoal, 1, 1);
    let registry = swarm.start_registry();
    let project = Project::new(&swarm);
    project.write(
        "compose.yaml",
        &FILE.replace("IMAGE", &registry.push_shell("shell", "1")),
    );
    project.shoal("compose up -d").ok();
    assert_eq!(
        project
            .shell("echo row | shoal compose exec -T db sh -c 'cat >/data/rows; exit 7'")
            .code,
        7
    );
    assert_eq!(
        project.shoal("compose run --rm --entrypoint cat tool /data/rows").ok(),
        "row"
    );
    assert_has(
        &project.shoal("compose run --rm --entrypoint missing tool").err,
        &["executable file not found"],
    );

    project.shoal("compose stop").ok();
    assert_eq!(
        project
            .shoal("compose ps -a --format {{.Service}}:{{.State}}:{{.Node}}")
            .ok(),
        "db:exited:host2"
    );
    assert_has(project.shoal("compose logs").ok(), &["shop_db.1@host2", "started"]);
    project.shoal("compose start").ok();
    assert_eq!(project.shoal("compose exec db cat /data/rows").ok(), "row");

    let before = project.tasks();
    project.shoal("compose up -d --force-recreate").ok();
    let recreated = project.tasks();
    assert_ne!(recreated, before);
    project.shoal("compose up -d").ok();
    assert_eq!(project.tasks(), recreated);

    project.shoal("compose down").ok();
    assert_has(
        project.shoal("down --volumes").ok(),
        &["Removing volume shop_data on host2"],
    );
    project.shoal("compose up -d").ok();
    assert_eq!(project.shoal("compose exec db ls /data").ok(), "");
}

const UNHEALTHY_FILE: &str = "
services:
  db:
    image: IMAGE
    init: true
    command: [sleep, 1d]
    healthcheck: {test: [CMD, test, -e, /ready], interval: 200ms, retries: 1}
    deploy: {placement: {constraints: [node.role==worker]}}
  app:
    image: IMAGE
    init: true
    command: [sleep, 1d]
    depends_on: {db: {condition: service_healthy}}
";

#[test]
fn an_unhealthy_container_can_be_repaired_and_its_dependent_started() {
    let swarm = Swarm::new(Client::Shoal, 1, 1);
    let registry = swarm.start_registry();
    let project = Project::new(&swarm);
    let image = registry.push_shell("shell", "1");
    project.write("compose.yaml", &UNHEALTHY_FILE.replace("IMAGE", &image));
    for command in ["compose up -d", "compose restart app"] {
        let failed = project.shoal(command);
        assert!(
            failed.code == 1 && failed.err.contains("unhealthy"),
            "{command}: {}",
            failed.err
        );
    }
    project.shoal("compose exec db touch /ready").ok();
    project
        .shell("until shoal compose ps db | grep -q '(healthy)'; do sleep 0.1; done")
        .ok();
    project.shoal("compose start").ok();
    assert_eq!(project.shoal("compose exec app echo running").ok(), "running");

    let before = project.tasks();
    project.write(
        "compose.yaml",
        &UNHEALTHY_FILE.replace("IMAGE", &format!("{image}-mistyped")),
    );
    assert_has(
        &project.shoal("compose up -d").err,
        &["-mistyped of service", "was not found"],
    );
    assert_eq!(project.tasks(), before);

    project.write("compose.yaml", &UNHEALTHY_FILE.replace("IMAGE", &image));
    project.shoal("compose exec db rm /ready").ok();
    project
        .shell("until shoal compose ps db | grep -q '(unhealthy)'; do sleep 0.1; done")
        .ok();
    for command in ["compose up -d", "compose run --rm app true"] {
        let failed = project.shoal(command);
        assert!(
            failed.code != 0 && failed.err.contains("is unhealthy"),
            "{command}: {}",
            failed.err
        );
    }
    project.shoal("compose run --rm --no-deps app true").ok();
    project.shoal("compose up -d --no-deps --force-recreate app").ok();
    let optional = UNHEALTHY_FILE.replace("service_healthy", "service_healthy, required: false");
    project.write("compose.yaml", &optional.replace("IMAGE", &image));
    project.shoal("compose up -d").ok();
}

const MIGRATION_FILE: &str = "
services:
  migrate: {image: IMAGE, command: COMMAND}
  app:
    image: IMAGE
    init: true
    command: [sleep, 1d]
    depends_on: {migrate: {condition: service_completed_successfully}}
";

#[test]
fn up_fails_for_a_migration_beside_a_running_app_and_for_a_missing_program() {
    let swarm = Swarm::new(Client::Shoal, 1, 0);
    let registry = swarm.start_registry();
    let project = Project::new(&swarm);
    let image = registry.push_shell("shell", "1");
    let up = |file: &str| {
        project.write("compose.yaml", &file.replace("IMAGE", &image));
        project.shoal("compose up -d")
    };
    up(&MIGRATION_FILE.replace("COMMAND", "[sh, -c, 'echo migrated >/report']")).ok();
    assert_eq!(
        project
            .shell("shoal compose cp migrate:/report report && cat report")
            .ok(),
        "migrated"
    );
    for (file, reason) in [
        (MIGRATION_FILE.replace("COMMAND", "[sh, -c, 'sleep 1; exit 3']"), "(3)"),
        (
            "services: {other: {image: IMAGE, command: [missing]}}".to_owned(),
            "executable file not found",
        ),
    ] {
        let failed = up(&file);
        assert!(
            failed.code == 1 && failed.err.contains(reason),
            "{file}: {}",
            failed.err
        );
    }
}

const DEPENDENCY_FILE: &str = "
services:
  db:
    image: IMAGE
    init: true
    deploy: {placement: {constraints: [node.role==worker]}}
    KEYS
  app:
    image: IMAGE
    init: true
    command: [sleep, 1d]
    depends_on: {db: {condition: service_healthy}}
";

#[test]
fn a_dependency_that_exits_or_has_no_health_check_is_not_healthy() {
    let swarm = Swarm::new(Client::Shoal, 1, 1);
    let registry = swarm.start_registry();
    let project = Project::new(&swarm);
    let file = DEPENDENCY_FILE.replace("IMAGE", &registry.push_shell("shell", "1"));
    for (keys, reason) in [
        ("command: [sleep, 1d]", "has no healthcheck configured"),
        (
            "command: [sleep, '1']\n    healthcheck: {test: 'false', interval: 1h}",
            "exited (0)",
        ),
    ] {
        project.write("compose.yaml", &file.replace("KEYS", keys));
        for command in ["compose up -d", "compose up --abort-on-container-exit", "compose start"] {
            let failed = project.shoal(command);
            assert!(
                failed.code == 1 && failed.err.contains(reason),
                "{command}, {keys}: {}",
                failed.err
            );
        }
    }
}

const BUILD_FILE: &str = "
services:
  web: {build: ., image: NAME, init: true, command: [sleep, 1d]}
  tool: {image: NAME, profiles: [tools], depends_on: [web]}
";

#[test]
fn a_built_image_stays_where_compose_would_keep_it() {
    let swarm = Swarm::new(Client::Shoal, 1, 0);
    let registry = swarm.start_registry();
    let project = Project::new(&swarm);
    let base = registry.push_shell("shell", "1");
    project.write(
        "compose.yaml",
        &BUILD_FILE.replace("NAME", &base.replace("shell", "app")),
    );
    let write_version = |version: &str| project.write("Dockerfile", &format!("FROM {base}\nARG A={version}\nENV A=$A"));
    let version_after = |command: &str| {
        project
            .shell(&format!(
                "({command}) >/dev/null && shoal compose exec web sh -c 'echo $A'"
            ))
            .ok()
            .to_owned()
    };
    write_version("pushed");
    project.shoal("compose build --push").ok();
    write_version("built");
    assert_eq!(
        version_after("shoal compose build && shoal compose up -d --no-build"),
        "built"
    );

    write_version("unfinished");
    assert_eq!(project.shoal("compose run tool sh -c 'echo $A'").ok(), "built");
    assert_eq!(version_after("shoal compose scale web=1"), "built");
    assert_eq!(project.shoal("compose run web sh -c 'echo $A'").ok(), "unfinished");
    assert_eq!(version_after("shoal compose up -d --no-build"), "built");
    assert_eq!(
        version_after("shoal compose down -t 0 && shoal compose run tool true"),
        "built"
    );

    project.shoal("compose build --build-arg A=given").ok();
    assert_has(
        &project.shoal("compose run tool true").err,
        &["web has another version"],
    );
    assert_eq!(version_after("shoal compose up -d"), "given");
    assert_eq!(version_after("shoal compose up -d --build"), "unfinished");
    assert_eq!(version_after("shoal compose up -d --no-build --pull always"), "pushed");
    assert_eq!(version_after("shoal compose up -d --no-build"), "pushed");

    assert_eq!(version_after("shoal compose run --pull always tool true"), "pushed");
    assert_eq!(
        version_after("shoal compose up -d --no-recreate && shoal compose create"),
        "pushed"
    );
    assert_eq!(version_after("shoal compose up -d"), "unfinished");
    assert_eq!(
        version_after("shoal compose pull && shoal compose up -d --no-build"),
        "pushed"
    );
}

const PUBLISHED_FILE: &str = "
services:
  web: {image: NAME, init: true, command: [sleep, 1d], pull_policy: missing}
";

#[test]
fn a_published_image_changes_only_when_compose_would_change_it() {
    let swarm = Swarm::new(Client::Shoal, 1, 0);
    let registry = swarm.start_registry();
    let project = Project::new(&swarm);
    let base = registry.push_shell("shell", "1");
    let name = base.replace("shell", "app");
    let write_version = |version: &str| project.write("Dockerfile", &format!("FROM {base}\nENV A={version}"));
    // As CI would, this leaves the manager's image of that name alone.
    let publish = |version: &str| {
        write_version(version);
        let publishing = format!(
            "shoal tag {name} earlier; shoal build -q -t {name} . && shoal push -q {name} && shoal rmi {name} && \
             (shoal tag earlier {name} && shoal rmi earlier || true)"
        );
        project.shell(&publishing).ok();
    };
    let version_after = |command: &str| {
        let script = format!("({command}) >/dev/null && shoal compose exec web sh -c 'echo $A'");
        project.shell(&script).ok().to_owned()
    };

    project.write("compose.yaml", &BUILD_FILE.replace("NAME", &name));
    publish("1");
    assert_eq!(version_after("shoal compose up -d --no-build"), "1");
    write_version("unfinished");
    assert_eq!(project.shoal("compose run web sh -c 'echo $A'").ok(), "unfinished");
    assert_eq!(version_after("shoal compose up -d --no-build"), "1");
    let after_down = "shoal compose down -t 0 && shoal compose run --pull never tool true";
    assert_eq!(version_after(after_down), "1");
    assert_has(project.shoal("compose up -d --no-build").ok(), &["is up to date"]);
    publish("2");
    assert_eq!(version_after("shoal compose up -d --no-build"), "2");

    project
        .shell(&format!("shoal compose down -t 0 && shoal rmi -f {name}"))
        .ok();
    project.write("compose.yaml", &PUBLISHED_FILE.replace("NAME", &name));
    assert_eq!(version_after("shoal compose up -d"), "2");
    publish("3");
    assert_eq!(version_after("shoal compose down -t 0 && shoal compose up -d"), "2");
    project.shoal(&format!("tag {name} good")).ok();
    assert_eq!(
        version_after("shoal compose pull && shoal compose stop -t 0 && shoal compose up -d"),
        "3"
    );
    assert_eq!(
        version_after(&format!("sleep 1 && shoal tag good {name} && shoal compose up -d")),
        "2"
    );
    assert_eq!(version_after("shoal compose up -d --pull always"), "3");
    assert_eq!(version_after("shoal compose down -t 0 && shoal compose up -d"), "3");

    // As through another manager, this release leaves the tag on version 3.
    publish("newer");
    let outside = format!("sleep 1 && shoal service update --quiet --image {name} shop_web");
    assert_eq!(version_after(&format!("{outside} && shoal compose up -d")), "newer");
    assert_eq!(version_after("shoal compose down -t 0 && shoal compose up -d"), "newer");

    publish("4");
    project.shoal("up --pull always --monitor 1s").ok();
    assert_eq!(version_after("shoal compose down -t 0 && shoal compose up -d"), "4");
}

const HOOK_FILE: &str = "
services:
  app:
    image: IMAGE
    init: true
    command: [sleep, 1d]
    post_start: [{command: [sh, -c, 'sleep 0.5; exit 3']}]
";

#[test]
fn a_failed_post_start_command_fails_every_command_that_starts_the_container() {
    let swarm = Swarm::new(Client::Shoal, 1, 0);
    let registry = swarm.start_registry();
    let project = Project::new(&swarm);
    project.write(
        "compose.yaml",
        &HOOK_FILE.replace("IMAGE", &registry.push_shell("shell", "1")),
    );
    for command in ["compose up -d", "compose start", "compose restart"] {
        let failed = project.shoal(command);
        let output = format!("{}{}", failed.out, failed.err);
        assert!(
            failed.code == 1 && output.contains("post_start failed"),
            "{command}: {output}"
        );
    }
}

const SECRETS_FILE: &str = "
services:
  app:
    image: IMAGE
    init: true
    command: [sleep, 1d]
    secrets: [token]
    configs: [settings]
secrets: {token: {file: ./token}}
configs: {settings: {file: ./settings}}
";

#[test]
fn restart_sends_the_edited_files_of_secrets_and_configs() {
    let swarm = Swarm::new(Client::Shoal, 1, 0);
    let registry = swarm.start_registry();
    let project = Project::new(&swarm);
    project.write(
        "compose.yaml",
        &SECRETS_FILE.replace("IMAGE", &registry.push_shell("shell", "1")),
    );
    project.write("token", "old token,");
    project.write("settings", "old settings");
    project.shoal("compose up -d").ok();
    let read = || project.shoal("compose exec app cat /run/secrets/token /settings");

    project.write("token", "a new token,");
    project.write("settings", "some new settings");
    assert_has(&read().err, &["do not see the edits of ./settings, ./token"]);
    project.shoal("compose restart").ok();
    let after = read();
    assert_eq!(after.err, "");
    assert_eq!(after.ok(), "a new token,some new settings");

    let before = project.tasks();
    project.shoal("compose up -d").ok();
    assert_eq!(project.tasks(), before);

    project.write("test-token", "the token of a test");
    project.write("test.yaml", "secrets: {token: {file: ./test-token}}");
    project.write("token", "the third token");
    let refused = project.shoal("compose -f compose.yaml -f test.yaml run app true");
    assert_has(
        &refused.err,
        &["would change the data of a secret or config", "shop_token"],
    );
    assert_eq!(
        project.shoal("compose run app cat /run/secrets/token").ok(),
        "the third token"
    );
}

const TEST_FILE: &str = "
services:
  slow:
    image: IMAGE
    restart: always
    stop_grace_period: 1s
    command: [sh, -c, 'trap \"sleep 3; echo flushed; exit\" TERM; echo ready; while sleep 0.1; do :; done']
    ports: ['8080:80']
    volumes: [/scratch]
  check:
    image: IMAGE
    depends_on: [slow]
    command: [sh, -c, 'echo checked; exit 3']
";

#[test]
fn the_files_of_a_test_leave_the_other_services_alone() {
    let swarm = Swarm::new(Client::Shoal, 1, 1);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    let project = Project::new(&swarm);
    project.write("compose.yaml", &FILE.replace("IMAGE", &image));
    project.write("test.yaml", &TEST_FILE.replace("IMAGE", &image));
    let test = |arguments: &str| project.shoal(&format!("compose -f test.yaml {arguments}"));
    project.shoal("compose up --wait").ok();
    project.shoal("compose exec db sh -c 'echo row >/data/rows'").ok();

    let attached = test("up --exit-code-from check");
    assert_eq!(attached.code, 3, "{}", attached.err);
    assert_has(
        &attached.out,
        &["check-1  | checked", "slow-1   | ready", "check-1 exited with code 3"],
    );

    test("start slow").ok();
    assert_eq!(test("port slow 80").ok(), "0.0.0.0:8080");
    assert_has(test("top slow").ok(), &["echo ready"]);
    // The shell ignores SIGTERM until it has set its trap.
    wait_until_eq("the number of starts", Duration::from_secs(60), &2, || {
        test("logs slow").ok().matches("ready").count()
    });
    test("restart --timeout 20 slow").ok();
    assert_has(test("logs --index 1 slow").ok(), &["flushed"]);
    test("kill").ok();
    assert_eq!(test("ps --services").ok(), "db");
    assert_has(
        test("events --since 1h --until 0s check").ok(),
        &["container die", "exitCode=3"],
    );

    assert_has(
        test("down --volumes").ok(),
        &["Removing service shop_slow", "Removing volume shop_slow-scratch"],
    );
    assert_eq!(
        project.shoal("compose ls --format json").ok(),
        r#"[{"Name":"shop","Status":"running(1)","ConfigFiles":""}]"#
    );
    assert_eq!(project.shoal("compose exec db cat /data/rows").ok(), "row");
}
