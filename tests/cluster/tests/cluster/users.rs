//! Users with the stock Docker CLI and an imported context: their roles, their revocation and the audit log.

use std::time::Duration;

use shoal_cluster_tests::{Client, Follower, Swarm, UserShell, run_ok, wait_for, wait_until_eq};

const TIMEOUT: Duration = Duration::from_secs(60);
/// The value of the secret and of every environment variable.
const VALUE: &str = "confidential";
const VALUE_BASE64: &str = "Y29uZmlkZW50aWFs";
const CREATE: &str = "service create -d --init --label com.docker.stack.namespace=shop";

#[test]
fn a_team_shares_a_swarm() {
    let mut swarm = Swarm::new(Client::Shoal, 1, 1);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    swarm.enable_users();
    let deployer = UserShell::import(&swarm, "create ci --role deployer --stack shop");
    let operator = UserShell::import(&swarm, "create oncall --role operator --stack shop");
    deployer.wait_output("shoal whoami", "deployer of shop");

    check_deploys(&swarm, &deployer, &image);
    check_inspect(&operator);
    check_host_access(&swarm, &deployer, &image);
    check_snapshot_command(&swarm, &deployer, &image);
    check_existing_volumes(&swarm, &deployer, &image);
    check_removed_logs(&swarm, &deployer, &image);
    let revoked = check_revocation(&swarm);
    check_detached_execs(&mut swarm);
    operator
        .run("docker service scale -d shop_web=2; docker service update -d --force shop_web")
        .ok();
    let update = format!(
        "docker service update -d --image {} shop_web",
        registry.push_shell("shell", "2")
    );
    operator.assert_refused(&[(&update, "'deploy'"), ("docker service rm shop_web", "'deploy'")]);
    deployer
        .run(&format!("docker service update -d --env-add ADDED={VALUE} shop_web"))
        .ok();
    for author in ["ci", "oncall"] {
        deployer.wait_output(
            "docker events --since 1h --until 0s -f type=service",
            &format!("shoal.author={author}"),
        );
    }
    deployer.wait_output("shoal stack history shop --format '<{{.Author}}>'", "<ci>");
    // `shoal up` has given it a home, which it would otherwise wait for.
    deployer
        .run("docker service update -d --label-add shoal.wait-for-volumes=false shop_web")
        .ok();
    deployer
        .run("docker service update -d --constraint-rm node.role==worker --constraint-add node.role==manager shop_web")
        .ok();
    deployer.wait_output("docker events --since 1h --until 0s -f type=volume", "left_behind");

    swarm.hosts[0].restart_with_all([]);
    deployer.wait_output("docker service ls", "shop_web");
    revoked.assert_refused(&[("docker service ls", "revoked")]);
    swarm.wait_ready(2);
    deployer.run("docker stack rm shop").ok();
    assert_eq!(
        deployer
            .run("docker service ls -q; docker secret ls -q; docker config ls -q")
            .ok(),
        ""
    );
    check_audit(&swarm);
}

#[test]
fn contexts_and_the_audit_log_outlive_a_manager() {
    let mut swarm = Swarm::new(Client::Shoal, 1, 2);
    swarm.enable_users();
    let early = UserShell::import(&swarm, "create ci --role deployer --stack shop");
    swarm.cli_ok("node promote host2 host3");
    early.wait_output(
        "shoal whoami; cat $DOCKER_CONFIG/contexts/meta/*/shoal-managers | grep -o tcp | wc -l | sed s/3/all/",
        "all",
    );
    let unused = UserShell::import(&swarm, "create ann --role viewer");
    let create =
        |name: &str| format!("echo text | shoal config create -l com.docker.stack.namespace=shop shop_{name} -");
    early.run(&create("first")).ok();
    let audit = |swarm: &Swarm| {
        swarm.cli(
            1,
            &[
                "audit",
                "--user",
                "ci",
                "--result",
                "ok",
                "--format",
                "{{.Object}} {{.Node}}",
            ],
        )
    };
    for host in &swarm.hosts[1..] {
        wait_until_eq("the entry is copied", TIMEOUT, &true, || {
            host.data_root().join("audit/users.copy").exists()
        });
    }
    let complete = audit(&swarm);
    assert_eq!((complete.ok(), complete.err.as_str()), ("shop_first host1", ""));

    swarm.hosts[0].kill();
    swarm.hosts[0].partition();
    unused.wait_output("shoal config ls", "shop_first");
    let created = early.run(&create("second"));
    assert!(
        created.code == 0 && created.err.contains("10.99.0.1:2376 is unavailable"),
        "{}",
        created.err
    );
    swarm.cli(1, &["node", "demote", "host1"]).ok();
    wait_for("the manager is removed", TIMEOUT, || {
        let removal = swarm.cli(1, &["node", "rm", "--force", "host1"]);
        if removal.code == 0 { Ok(()) } else { Err(removal.err) }
    });
    let rest = audit(&swarm);
    assert!(
        rest.ok().starts_with("shop_first host1\nshop_second host") && rest.ok().lines().count() == 2,
        "{}",
        rest.out
    );
    assert!(
        rest.err.contains("removed nodes took their logs with them (host1;"),
        "{}",
        rest.err
    );
}

/// Returns the name of the container of a service's only task.
fn container(swarm: &Swarm, service: &str) -> String {
    let tasks = swarm.wait_running(0, service, 1, &[]);
    format!("{service}.1.{}", tasks[0].split(' ').next().unwrap_or_default())
}

fn check_deploys(swarm: &Swarm, deployer: &UserShell, image: &str) {
    let stack = format!(
        "services:
  web:
    image: {image}
    init: true
    command: [sleep, 1d]
    environment: [TOKEN={VALUE}]
    ports: ['8080:80']
    networks: [back]
    volumes: ['data:/data']
    secrets: [key]
    configs: [settings]
    deploy: {{placement: {{constraints: [node.role==worker]}}, update_config: {{monitor: 1ms}}}}
networks: {{back: {{}}}}
volumes: {{data: {{}}}}
secrets: {{key: {{file: ./content}}}}
configs: {{settings: {{file: ./content}}}}
"
    );
    deployer
        .run(&format!(
            "mkdir shop; printf {VALUE} >shop/content; echo FROM {image} >shop/Dockerfile"
        ))
        .ok();
    std::fs::write(swarm.directory().join("shop/compose.yaml"), stack).expect("failed to write the stack file");
    let deploy = "docker stack deploy -d -c shop/compose.yaml shop";
    deployer.assert_refused(&[
        (
            deploy,
            "port=8080 in stack shop; to allow that, an administrator can run: shoal stack allow shop port=8080",
        ),
        (&format!("{deploy}2"), "'deploy'"),
    ]);
    swarm.cli_ok("stack allow shop port=8080");
    deployer.run(deploy).ok();
    let web = container(swarm, "shop_web");
    deployer.run(deploy).ok();
    assert_eq!(
        deployer
            .run(&format!("docker exec -e ONCE={VALUE} {web} cat /run/secrets/key"))
            .ok(),
        VALUE
    );
    let copy = format!("docker cp shop/content {web}:/data/file; docker cp {web}:/data/file copy; cat copy");
    assert_eq!(deployer.run(&copy).ok(), VALUE);
    let tasks = deployer.run("docker service ps -q shop_web");
    assert_eq!(tasks.ok().lines().count(), 1, "the second deploy replaced the task");
    deployer.run("cd shop; sed -i s/1d]/2d]/ compose.yaml; shoal up").ok();
    assert_ne!(container(swarm, "shop_web"), web);
}

/// Both clients try images and plugins on their way.
fn check_inspect(user: &UserShell) {
    for client in ["docker", "shoal"] {
        let names = user.run(&format!("{client} inspect -f '{{{{.Spec.Name}}}}' shop_web shop_key"));
        assert_eq!(names.ok(), "shop_web\nshop_key");
        user.run(&format!("{client} inspect $(docker service ps -q shop_web)"))
            .ok();
    }
}

fn check_host_access(swarm: &Swarm, deployer: &UserShell, image: &str) {
    swarm.cli_ok(&format!(
        "{CREATE} --name shop_agent --container-label shoal.privileged=true {image} sleep 1d"
    ));
    let build = "docker build -t shop_built shop";
    deployer.assert_refused(&[
        (&format!("docker run --rm {image} true"), "'administer'"),
        (
            "docker service update -d --mount-add type=bind,src=$PWD/shop,dst=/host shop_web",
            "bind=",
        ),
        (
            &format!("docker exec --privileged {} true", container(swarm, "shop_web")),
            "a privileged exec",
        ),
        (
            &format!("docker exec {} true", container(swarm, "shop_agent")),
            "shoal.privileged",
        ),
        (build, "'build'"),
    ]);
    swarm.cli_ok("user grant ci --build");
    deployer.run(build).ok();
}

/// A deployer's update that never becomes healthy leaves an administrator's task running under the deployer's labels.
fn check_snapshot_command(swarm: &Swarm, deployer: &UserShell, image: &str) {
    let directory = swarm.directory().join("host");
    std::fs::create_dir(&directory).expect("failed to create a directory");
    let data = "--mount src=shop_rows,dst=/data,volume-label=com.docker.stack.namespace=shop";
    swarm.cli_ok(&format!(
        "{CREATE} --name shop_db {data} --mount type=bind,src={},dst=/host {image} sleep 1d",
        directory.display()
    ));
    container(swarm, "shop_db");
    let update = "docker service update -d --mount-rm /host --update-order start-first --health-cmd false --health-start-period 1h";
    let labels =
        "--label-add shoal.standby=1s --label-add 'shoal.snapshot.command=: >/data/ran; true >/host/ran; true'";
    deployer.run(&format!("{update} {labels} shop_db")).ok();
    deployer.wait_output(
        "shoal backup status shop_db 2>&1 || true",
        "only an administrator may enter",
    );
    deployer
        .run("docker service update -d --no-healthcheck --update-order stop-first shop_db")
        .ok();
    deployer.wait_output("shoal service exec shop_db ls /data 2>&1 || true", "ran");
    assert!(!directory.join("ran").exists());
    swarm.cli_ok("service rm shop_db");
}

fn check_existing_volumes(swarm: &Swarm, deployer: &UserShell, image: &str) {
    let bind = format!("-o type=none -o o=bind -o device={}/shop", swarm.directory().display());
    for (name, owner, options) in [("shop_bound", "shop", bind.as_str()), ("shop_foreign", "payroll", "")] {
        let create = format!("volume create --label com.docker.stack.namespace={owner} {options} {name}");
        swarm.hosts[1]
            .docker(&create.split_whitespace().collect::<Vec<_>>())
            .ok();
        let flags = format!("--constraint node.role==worker --restart-condition none --mount src={name},dst=/data");
        deployer
            .run(&format!("docker {CREATE} --name {name} {flags} {image} true"))
            .ok();
        let rejected = format!("docker service ps --no-trunc {name} | tee /dev/stderr | grep Rejected");
        deployer.wait_output(&rejected, &format!("shoal stack allow shop volume={name}"));
    }
    deployer
        .run("docker service update -d --constraint-rm node.role==worker shop_foreign")
        .ok();
    let moved = deployer.run("shoal service move shop_foreign host1");
    assert!(
        moved.code != 0 && moved.err.contains("was not created for stack shop"),
        "{}{}",
        moved.out,
        moved.err
    );
}

/// Two stacks have had a service of one name.
fn check_removed_logs(swarm: &Swarm, deployer: &UserShell, image: &str) {
    let logs = "service logs --since 1h --raw shop_us_job";
    let mut expected = String::new();
    for stack in ["shop_us", "shop"] {
        let labels =
            format!("-l com.docker.stack.namespace={stack} --container-label com.docker.stack.namespace={stack}");
        swarm.cli_ok(&format!(
            "service create --name shop_us_job --mode replicated-job {labels} {image} echo {stack}"
        ));
        swarm.cli_ok("service rm shop_us_job");
        expected = format!("{expected}\n{stack}").trim().to_owned();
        wait_until_eq("the containers are removed", TIMEOUT, &0, || {
            swarm
                .hosts
                .iter()
                .map(|host| host.docker(&["ps", "-aqf", "name=shop_us_job"]).ok().len())
                .sum::<usize>()
        });
        assert_eq!(swarm.cli_ok(logs), expected);
        assert_eq!(
            deployer.run(&format!("shoal {logs}")).out.trim(),
            if stack == "shop" { "shop" } else { "" }
        );
    }
}

/// Returns the context of a user who was removed and created again.
fn check_revocation(swarm: &Swarm) -> UserShell {
    let exec = format!(
        "exec docker exec {} sh -c 'echo shop_web; sleep 1h'",
        container(swarm, "shop_web")
    );
    let open_streams = |user: &UserShell| {
        [
            "exec docker events --since 1h",
            exec.as_str(),
            "shoal events --since 1h 2>&1",
        ]
        .map(|script| {
            let mut stream = Follower::start(&mut user.command(script));
            stream.wait_line(&["shop_web"], TIMEOUT);
            stream
        })
    };
    let assert_revoked = |user: &UserShell, mut streams: [Follower; 3]| {
        streams[2].wait_line(&["error: ", "the certificate of alice was revoked"], TIMEOUT);
        for mut stream in streams {
            stream.wait_exit(Duration::from_secs(5));
        }
        user.assert_refused(&[("docker service ls", "revoked")]);
        wait_for_sleeps(swarm, &container(swarm, "shop_web"), "1h", 0);
    };
    let create = "create alice --role deployer --stack shop";
    let first = UserShell::import(swarm, create);
    let streams = open_streams(&first);
    let renewed = UserShell::import(swarm, "renew alice");
    assert_revoked(&first, streams);
    let streams = open_streams(&renewed);
    swarm.cli_ok("user rm alice");
    assert_revoked(&renewed, streams);
    UserShell::import(swarm, create).run("docker service ls").ok();
    for user in [&first, &renewed] {
        user.assert_refused(&[("docker service ls", "revoked")]);
    }
    renewed
}

fn wait_for_sleeps(swarm: &Swarm, container: &str, time: &str, count: usize) {
    wait_until_eq(
        &format!("the number of processes that sleep {time}"),
        TIMEOUT,
        &count,
        || {
            let listed = swarm.hosts[1].docker(&["top", container]);
            listed
                .ok()
                .lines()
                .filter(|line| line.ends_with(&format!(" sleep {time}")))
                .count()
        },
    );
}

/// The execs have no connection, their first processes have exited, and their node's daemon has restarted.
fn check_detached_execs(swarm: &mut Swarm) {
    let web = container(swarm, "shop_web");
    for (name, role, time) in [
        ("bob", "deployer --stack shop", "2h"),
        ("eve", "admin", "2h"),
        ("kim", "deployer", "3h"),
    ] {
        let user = UserShell::import(swarm, &format!("create {name} --role {role}"));
        user.run(&format!("docker exec -d {web} sh -c 'sleep {time} &'")).ok();
    }
    wait_for_sleeps(swarm, &web, "2h", 2);
    swarm.hosts[1].stop();
    swarm.cli_ok("user rm eve");
    swarm.cli_ok("user grant bob --role operator --stack shop");
    swarm.cli_ok("user grant kim --build");
    swarm.hosts[1].start_daemon();
    swarm.wait_ready(2);
    wait_for_sleeps(swarm, &web, "2h", 0);
    wait_for_sleeps(swarm, &web, "3h", 1);
}

fn check_audit(swarm: &Swarm) {
    let format = "{{.User}} {{.Address}} {{.Node}} {{.Result}} {{.Action}} {{.Object}} {{.Fields}} {{.Detail}}";
    let log = swarm.cli(0, &["audit", "--limit", "1000", "--format", format]);
    let mut missing = vec![
        ("ci 10.99.0.3 host1 ok POST /secrets/create shop_key", ""),
        ("ci 10.99.0.3 host1 ok POST /services/{id}/update shop_web", "Env.ADDED"),
        (
            "ci 10.99.0.3 host1 ok POST /containers/{id}/exec shop_web.1",
            "cat /run/secrets/key",
        ),
        (
            "ci 10.99.0.3 host1 ok PUT /containers/{id}/archive shop_web.1",
            "path=/data",
        ),
        (
            "ci 10.99.0.3 host1 ok GET /containers/{id}/archive shop_web.1",
            "path=/data/file",
        ),
        ("ci 10.99.0.3 host1 ok DELETE /services/{id} shop_web", ""),
        ("ci 10.99.0.3 host1 refused POST /containers/create", "'administer'"),
        (
            "oncall 10.99.0.3 host1 ok POST /services/{id}/update shop_web",
            "Replicas",
        ),
        (
            "oncall 10.99.0.3 host1 refused POST /services/{id}/update shop_web",
            "Image",
        ),
        ("uid:0 local host1 ok DELETE /shoal/users/{name} alice", ""),
        ("uid:0 local host2 ok POST /volumes/create shop_bound", ""),
    ];
    missing.retain(|(start, part)| {
        !log.ok()
            .lines()
            .any(|line| line.starts_with(start) && line.contains(part))
    });
    assert!(
        missing.is_empty(),
        "missing entries: {missing:#?}\n{}{}",
        log.out,
        log.err
    );
    assert_eq!(
        swarm.cli_ok("audit --user oncall --result refused --action DELETE --format {{.Object}}"),
        "shop_web"
    );
    for host in &swarm.hosts {
        let files = run_ok(
            "sh",
            &["-c", r#"cat "$0"/audit/*"#, &host.data_root().to_string_lossy()],
        );
        let has_secret = |line: &&str| {
            [VALUE, VALUE_BASE64, "SWMTKN", "PRIVATE KEY"]
                .iter()
                .any(|it| line.contains(it))
        };
        let leaks: Vec<&str> = files.lines().filter(has_secret).collect();
        assert!(leaks.is_empty(), "host{}: {leaks:#?}", host.number);
    }
}
