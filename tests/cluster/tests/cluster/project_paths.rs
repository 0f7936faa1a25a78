//! A project's paths on real daemons, for a client outside the swarm and for one on a node.

use std::fs;

use shoal_cluster_tests::{Client, CommandOutput, Swarm, UserShell};

use super::releases::{Project, assert_has};

const FILE: &str = "
x-base: &base {image: IMAGE, init: true, command: sleep 1d, restart: always}
services:
  db:
    <<: *base
    volumes: [./data:/data, ./app.conf:/app.conf, /cache]
  web:
    <<: *base
    volumes: ['./data:/data:ro', './site:/site:ro']
";

const TEST_FILE: &str = "
services: {db: {volumes: ['scratch:/data']}}
volumes: {scratch: }
";

fn write_project<'a>(swarm: &'a Swarm, image: &str) -> Project<'a> {
    let project = Project::new(swarm);
    for directory in ["data", "site"] {
        fs::create_dir(project.directory.join(directory)).expect("failed to create a directory");
    }
    project.write("compose.yaml", &FILE.replace("IMAGE", image));
    project.write("test.yaml", TEST_FILE);
    project.write("app.conf", "first");
    project.write("data/seed", "first");
    project.write("site/index", "first");
    project
}

/// Runs a script in the project's directory, in which `compose` is `shoal compose`.
fn run(laptop: &UserShell, script: &str) -> CommandOutput {
    laptop.run(&format!(r#"cd shop; compose() {{ shoal compose "$@"; }}; {script}"#))
}

#[test]
fn from_elsewhere_a_deployer_sends_edits_and_loses_nothing_that_services_wrote() {
    let swarm = Swarm::new(Client::Shoal, 1, 1);
    let registry = swarm.start_registry();
    let project = write_project(&swarm, &registry.push_shell("shell", "1"));
    swarm.enable_users();
    let laptop = UserShell::import(&swarm, "create ann --role deployer --stack shop");
    let ok = |script: &str| run(&laptop, script).ok().to_owned();
    ok("compose up -d; compose exec db sh -c 'echo row >/data/rows; echo kept >/cache/a; echo kept >/own'");

    for command in ["compose -p other stop", "compose -p other down", "shoal stack rm other"] {
        let hidden = run(&laptop, command);
        assert_ne!(hidden.code, 0);
        assert_has(&hidden.err, &["access denied"]);
    }

    ok("echo second >data/seed; echo second >app.conf; echo second >site/index");
    assert_has(
        &run(&laptop, "compose ps").err,
        &["./app.conf", "./data/seed", "./site"],
    );
    ok("compose up -d");
    assert_eq!(
        ok("compose exec web cat /data/rows /data/seed /site/index"),
        "row\nsecond\nsecond"
    );
    assert_eq!(ok("compose exec db cat /app.conf /own"), "second\nkept");
    assert_eq!(run(&laptop, "compose ps").err, "");

    ok("compose exec db sh -c 'echo theirs >/app.conf'; echo ours >app.conf");
    let refused = run(&laptop, "compose restart");
    assert_ne!(refused.code, 0);
    assert_has(&refused.err, &["./app.conf changed both here and in the swarm"]);
    assert_eq!(
        ok("compose fetch ./app.conf ./data >/dev/null; cat app.conf data/rows"),
        "theirs\nrow"
    );
    assert_eq!(
        ok("echo third >site/index; compose run --rm web cat /site/index"),
        "third"
    );

    ok("compose -f compose.yaml -f test.yaml run --rm db sh -c 'rm -rf /data/* /cache/*'");
    assert_eq!(ok("compose exec db cat /data/rows /cache/a"), "row\nkept");

    ok("compose exec db sh -c 'echo more >>/data/rows'; compose down --volumes; compose up -d");
    assert_eq!(ok("compose exec db sh -c 'cat /data/rows; ls /cache'"), "row\nmore");

    project.write("data/rows", "restored");
    assert_has(
        &run(&laptop, "compose replace ./data").err,
        &["while shop_db can write to it"],
    );
    ok("compose stop; echo unsent >app.conf");
    let unfetched = run(&laptop, "compose replace ./app.conf ./data");
    assert_ne!(unfetched.code, 0);
    assert_has(&unfetched.err, &["has not fetched what services wrote to ./data/rows"]);
    assert_eq!(ok("compose fetch ./app.conf >/dev/null; cat app.conf"), "theirs");
    ok("compose replace --discard-unfetched ./data; compose start");
    assert_eq!(ok("compose exec web cat /data/rows"), "restored");

    // Only `db` mounts `./app.conf`, which is in the same volume as `./data`.
    ok("compose exec db touch /data/last; compose down; compose down --project-files web");
    for host in &swarm.hosts {
        host.shoal_line("volume prune --all --force").ok();
    }
    ok("compose up -d");
    assert_eq!(ok("compose exec web ls /data"), "last\nrows\nseed");
    ok("compose down --volumes --project-files; compose up -d");
    assert_eq!(ok("compose exec web ls /data"), "rows\nseed");

    let mut stops = Vec::new();
    for host in &swarm.hosts {
        for id in host.shoal_line("ps --quiet --filter name=shop_db").ok().lines() {
            stops.push(host.shoal_line(&format!("stop {id}")));
        }
    }
    assert_has(&stops[0].err, &["would start it again"]);

    project.write("broken.yaml", "services: {web: {command: missing, init: false}}");
    for command in ["up -d", "start web"] {
        let failed = run(&laptop, &format!("compose -f compose.yaml -f broken.yaml {command}"));
        assert_ne!(failed.code, 0, "{command}");
    }
}

#[test]
fn data_that_was_fetched_after_a_backup_is_not_sent_into_the_restored_copy() {
    let swarm = Swarm::new(Client::Shoal, 1, 0);
    let registry = swarm.start_registry();
    let project = write_project(&swarm, &registry.push_shell("shell", "1"));
    let repository = swarm.directory().join("repository");
    let labels = format!(
        "{{shoal.backup.to: {}, shoal.backup.secret: keys}}",
        repository.display()
    );
    project.write(
        "compose.override.yaml",
        &format!("services: {{db: {{deploy: {{labels: {labels}}}}}}}"),
    );
    swarm.hosts[0].create_secret("keys", "RESTIC_PASSWORD=password");
    swarm.enable_users();
    let laptop = UserShell::import(&swarm, "create ann --role admin");
    let ok = |script: &str| run(&laptop, script).ok().to_owned();
    ok("compose up -d; compose exec db sh -c 'echo good >/data/rows'; shoal backup create shop_db");
    ok("compose exec db sh -c 'echo bad >/data/rows; echo bad >/data/log'; compose fetch data");
    ok("shoal backup restore shop_db");

    let refused = run(&laptop, "compose up -d");
    assert_ne!(refused.code, 0);
    assert_has(&refused.err, &["a restore or a failover", "./data/log, ./data/rows"]);
    assert_eq!(
        ok("compose fetch data >/dev/null; cat data/rows .shoal-fetch-*/files/data/*"),
        "good\nbad\nbad"
    );
    ok("echo second >data/seed; compose up -d");
    assert_eq!(ok("compose exec web sh -c 'cat /data/*'"), "good\nsecond");
}

#[test]
fn a_move_takes_along_the_volumes_that_a_finished_run_has_used_with_the_group() {
    let swarm = Swarm::new(Client::Shoal, 1, 1);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    let project = Project::new(&swarm);
    let file = "
services:
  db: {image: IMAGE, command: sleep 1000, stop_signal: KILL, volumes: ['data:/data']}
  backup: {image: IMAGE, profiles: [tools], volumes: ['data:/data:ro', 'saved:/saved']}
volumes: {data: , saved: }
";
    project.write("compose.yaml", &file.replace("IMAGE", &image));
    let script = "shoal compose up -d && shoal compose exec db sh -c 'echo row >/data/rows' &&
        shoal compose run backup cp /data/rows /saved &&
        home=$(shoal service ps --format '{{.Node}}' shop_db) &&
        shoal service move shop_db $(shoal node ls --format '{{.Hostname}}' | grep -vx $home)";
    project.shell(script).ok();
    assert_eq!(
        project.shoal("compose run backup cat /data/rows /saved/rows").ok(),
        "row\nrow"
    );
}

#[test]
fn on_a_node_a_copied_project_is_used_only_on_request() {
    let swarm = Swarm::new(Client::Shoal, 1, 0);
    let registry = swarm.start_registry();
    let project = write_project(&swarm, &registry.push_shell("shell", "1"));
    project.shell("shoal compose up -d && echo live >data/seed").ok();
    assert_eq!(project.shoal("compose exec web cat /data/seed").ok(), "live");

    project
        .shell("shoal compose down && mkdir ../disk && cp -a ../shop ../disk")
        .ok();
    let refused = project.shell("cd ../disk/shop && shoal compose up -d");
    assert_ne!(refused.code, 0);
    assert_has(&refused.err, &["keeps its data in", "--use-checkout"]);
    let script =
        "cd ../disk/shop && shoal compose up -d --use-checkout >/dev/null && shoal compose exec db touch /data/new";
    assert_eq!(
        project.shell(&format!("{script} && ls data ../../shop/data")).ok(),
        "../../shop/data:\nseed\n\ndata:\nnew\nseed"
    );
}
