//! Tests of the builder through the real buildx and Compose. `tests/run.sh` installs them and runs these tests.

use std::time::Duration;

use shoal_cluster_tests::{Follower, Swarm, wait_for};

use crate::project::{Project, assert_contains};

#[test]
#[ignore = "needs the prefix of buildx and Compose in SHOAL_DOCKER_PLUGINS"]
fn docker_build_goes_through_buildx() {
    let mut project = Project::new();
    assert_contains(&project.ok("docker buildx inspect"), &["running", "linux/"]);
    assert_contains(&project.ok("docker buildx ls"), &["default", "running"]);
    rebuilds_transfer_only_what_changed(&project);
    no_cache_transfers_files_that_look_unchanged(&project);
    concurrent_targets_run_a_common_step_once(&project);
    options_reach_the_steps(&project);
    input_may_come_from_stdin(&project);
    files_are_exported(&project);
    errors_show_the_line_and_the_output(&project);
    an_interrupt_stops_the_step(&project);
    the_cache_is_listed_and_pruned(&project);
    project.registry.require_auth();
    credentials_come_from_the_client(&project);
}

fn rebuilds_transfer_only_what_changed(project: &Project) {
    project.write(
        "Dockerfile",
        "# syntax=docker/dockerfile:1\nFROM SHELL_IMAGE AS first\nCOPY src /src\nCOPY alias /alias\n\
         RUN echo compiling && cat /src/main /alias > /out\nFROM SHELL_IMAGE\nCOPY --from=first /out /src/tool /\n",
    );
    project.write(".dockerignore", "src/*.log\n!src/keep.log\nsrc/é\n");
    for name in [
        "src/main",
        "src/a.log",
        "src/keep.log",
        "src/é",
        "src/tool",
        "elsewhere/target",
    ] {
        project.write(name, &format!("{name}\n"));
    }
    project.write("unused", &"x".repeat(3_000_000));
    // Each entry of the listing is a small HTTP/2 frame, of which h2 tolerates only so many.
    for number in 0..3000 {
        project.write(&format!("src/many/{number}"), "x");
    }
    project.ok("ln -s elsewhere/target alias; chmod 4750 src/tool; ln src/tool src/twin; docker pull $SHELL_IMAGE");

    let build = "docker build -t app -t app:2 --iidfile ../id .";
    let first = project.progress(build);
    assert_contains(&first, &["[first 2/4] COPY src /src", " compiling\n", "kB"]);
    assert!(!first.contains("MB"), "{first}");
    let id = project.ok("cat ../id");
    assert_eq!(project.ok("docker inspect -f {{.Id}} app:2"), id);
    assert_eq!(
        project.ok("docker run --rm app sh -c 'cat /out; stat -c %a /tool'"),
        "src/main\nelsewhere/target\n4750"
    );
    project.ok("docker build -t first --target first .");
    assert_eq!(
        project.ok("docker run --rm first ls /src"),
        "keep.log\nmain\nmany\ntool\ntwin"
    );

    let cached = project.progress(build);
    assert!(
        cached.contains("CACHED") && !cached.contains(" compiling\n") && !cached.contains("kB"),
        "{cached}"
    );
    assert_eq!(project.ok("docker build -q ."), id);

    // The size stays the same.
    project.write("src/main", "new text\n");
    assert_contains(&project.progress(build), &[" compiling\n", "transferring context: 9B"]);
    assert_eq!(project.ok("docker run --rm app head -n 1 /out"), "new text");
    assert_contains(
        &project.progress("docker build --no-cache-filter first ."),
        &[" compiling\n"],
    );
}

fn no_cache_transfers_files_that_look_unchanged(project: &Project) {
    project.write("dated/Dockerfile", "FROM scratch\nCOPY version /\n");
    for (version, flags) in [("1", ""), ("2", "--no-cache")] {
        project.write("dated/version", version);
        project.ok(&format!(
            "touch -d @1000.5 dated/version; docker build {flags} --output ../dated dated"
        ));
        assert_eq!(project.ok("cat ../dated/version"), version);
    }
}

fn concurrent_targets_run_a_common_step_once(project: &Project) {
    project.write(
        "baked/Dockerfile",
        "FROM SHELL_IMAGE AS common\nRUN sleep 1 && cat /proc/sys/kernel/random/uuid > /id\n\
         FROM common AS a\nRUN touch /a\nFROM common AS b\nRUN touch /b\n",
    );
    let targets =
        r#"{"target": {"a": {"target": "a", "tags": ["baked:a"]}, "b": {"target": "b", "tags": ["baked:b"]}}}"#;
    project.write("baked/docker-bake.json", targets);
    project.ok("cd baked; docker buildx bake a b");
    assert_eq!(
        project.ok("docker run --rm baked:a cat /id"),
        project.ok("docker run --rm baked:b cat /id")
    );
}

fn options_reach_the_steps(project: &Project) {
    project.write(
        "options/Other",
        "FROM base\nARG WORD\nCOPY . /context\nCOPY --from=extra file /extra\n\
         RUN --mount=type=secret,id=token --mount=type=secret,id=absent \
         (echo $WORD; cat /extra /run/secrets/token; ulimit -n; \
         ls /context; grep -c -e store -e outside /etc/hosts) > /out\n",
    );
    project.write("options/Other.dockerignore", "*\n!kept\n");
    project.write("options/.dockerignore", "kept\n");
    project.write("options/kept", "");
    project.write("extra/file", "extra\n");
    project.ok(
        "TOKEN='hidden\n' docker build -t options -f options/Other --build-arg WORD=word --label a=b \
         --secret id=token,env=TOKEN --build-context extra=extra --build-context base=docker-image://$SHELL_IMAGE \
         --add-host store=192.0.2.1 --add-host outside=host-gateway --ulimit nofile=77 --provenance=false --load options",
    );
    assert_eq!(
        project.ok("docker run --rm options cat /out"),
        "word\nextra\nhidden\n77\nkept\n2"
    );
    assert_eq!(project.ok("docker inspect -f {{.Config.Labels.a}} options"), "b");
}

fn input_may_come_from_stdin(project: &Project) {
    project.write("piped/Dockerfile", "FROM SHELL_IMAGE\nCOPY file /\n");
    project.write("piped/file", "piped");
    project.ok("tar -cz -C piped . | docker build -t archive -");
    project.ok("docker build -t definition -f - piped < piped/Dockerfile");
    project.ok("printf 'FROM %s\\nRUN echo piped > /file\\n' $SHELL_IMAGE | docker build -t alone -");
    for image in ["archive", "definition", "alone"] {
        assert_eq!(project.ok(&format!("docker run --rm {image} cat /file")), "piped");
    }
}

fn files_are_exported(project: &Project) {
    project.write(
        "export/Dockerfile",
        "FROM SHELL_IMAGE AS make\nRUN mkdir -p /out/a/empty && cd /out && cp /bin/busybox a/big && touch a.b && \
         ln -s a/big link\nFROM scratch\nCOPY --from=make /out /\n",
    );
    let images = project.ok("docker images -aq");
    project.ok("docker build -o type=cacheonly export");
    project.ok(
        "docker build -o ../local -o type=tar,dest=../files.tar export; mkdir ../tar; tar -xf ../files.tar -C ../tar",
    );
    for directory in ["local", "tar"] {
        let script =
            format!("cd ../{directory}; cmp link /bin/busybox; test -x a/big; find . -mindepth 1 -printf '%P %y\\n'");
        let listing = project.ok(&script);
        let mut entries: Vec<&str> = listing.lines().collect();
        entries.sort_unstable();
        assert_eq!(entries, ["a d", "a.b f", "a/big f", "a/empty d", "link l"]);
    }
    assert_eq!(project.ok("docker images -aq"), images);
}

fn errors_show_the_line_and_the_output(project: &Project) {
    project.write(
        "broken/Dockerfile",
        "FROM SHELL_IMAGE\n\nRUN echo $((6 * 7))nd && \\\n    exit 3\n",
    );
    let failure = project.run("docker build broken").expect_failure();
    assert_contains(
        &failure,
        &[
            " 42nd\n",
            "Dockerfile:3\n",
            "3 | >>> RUN echo",
            "4 | >>>     exit 3",
            "failed to solve",
        ],
    );

    project.write(
        "linked.json",
        r#"{"target": {"a": {"context": "piped"}, "b": {"contexts": {"x": "target:a"}}}}"#,
    );
    for (script, expected) in [
        ("docker build -f Missing .", "failed to read dockerfile: open Missing"),
        ("docker build --check piped", "--check"),
        ("docker build --load --annotation a=b piped", "annotation"),
        (
            "docker build --build-arg BUILDKIT_SYNTAX=registry.invalid/frontend piped",
            "registry.invalid/frontend",
        ),
        (
            "docker buildx bake -f linked.json b",
            "another target or service as a build context",
        ),
    ] {
        assert_contains(&project.run(script).expect_failure(), &[expected]);
    }
}

fn an_interrupt_stops_the_step(project: &Project) {
    // The process ID makes the command line unique on this machine.
    let seconds = format!("10{}", std::process::id());
    project.write(
        "slow/Dockerfile",
        &format!("FROM SHELL_IMAGE\nRUN echo $((6 * 7))nd; exec sleep {seconds}\n"),
    );
    let wait_until_running = |expected: bool| {
        wait_for(
            &format!("the step is running: {expected}"),
            Duration::from_secs(30),
            || {
                let processes = std::fs::read_dir("/proc").unwrap().flatten();
                let mut commands = processes.filter_map(|process| std::fs::read(process.path().join("cmdline")).ok());
                let is_running = commands.any(|command| command == format!("sleep\0{seconds}\0").as_bytes());
                if is_running == expected {
                    Ok(())
                } else {
                    Err(is_running.to_string())
                }
            },
        );
    };
    let mut build = Follower::start(&mut project.command("exec docker build -t slow slow"));
    build.wait_line(&["42nd"], Duration::from_secs(60));
    wait_until_running(true);
    assert_ne!(build.interrupt(), 0);
    wait_until_running(false);
    assert_eq!(project.ok("docker images -q slow"), "");
}

fn the_cache_is_listed_and_pruned(project: &Project) {
    let kinds = || project.ok("docker buildx du --format {{.Type}} | sort -u");
    assert_eq!(kinds(), "regular\nsource.local");
    project.ok("docker builder prune -af --filter until=1h");
    assert_eq!(kinds(), "regular\nsource.local");
    project.ok("docker builder prune -af --filter type=source.local");
    assert_eq!(kinds(), "regular");
    assert_contains(&project.progress("docker build ."), &["CACHED", "kB"]);
    assert_contains(&project.ok("docker builder prune -af"), &["Total:"]);
    assert_eq!(kinds(), "");
    assert_contains(
        &project
            .run("docker builder prune -f --filter colour=red")
            .expect_failure(),
        &["colour"],
    );
}

fn credentials_come_from_the_client(project: &Project) {
    let registry = project.shell.split('/').next().unwrap();
    assert_contains(
        &project.run("docker build --pull piped").expect_failure(),
        &["failed to solve"],
    );
    project.ok(&format!(
        "echo right | docker login -u user --password-stdin {registry}"
    ));
    project.ok(&format!(
        "docker build --pull --push -t {registry}/pushed piped; docker rmi {registry}/pushed"
    ));
    assert_eq!(
        project.ok(&format!("docker run --rm {registry}/pushed cat /file")),
        "piped"
    );
}

const COMPOSE_DOCKERFILE: &str = r#"# syntax=docker/dockerfile:1
FROM SHELL_IMAGE AS pages
COPY index.txt .
RUN --mount=type=cache,target=/cache mkdir /www && tr a-z A-Z < index.txt > /www/index.html

FROM SHELL_IMAGE AS sidecar
CMD ["sleep", "1000"]

FROM SHELL_IMAGE AS web
COPY --from=pages /www /www
CMD ["httpd", "-f", "-p", "127.0.0.1:80", "-h", "/www"]
"#;

const COMPOSE_FILE: &str = r#"
x-common: &common
  stop_signal: SIGKILL
services:
  db:
    <<: *common
    image: SHELL_IMAGE
    command: sh -c 'echo rows > /data/index.html && exec httpd -f -p 5432 -h /data'
    volumes: [data:/data]
    healthcheck: {test: "wget -qO- http://127.0.0.1:5432/", interval: 200ms, retries: 100}
  web:
    <<: *common
    build: {context: ., target: web}
    volumes: ["./web.conf:/www/web.conf:ro"]
    depends_on: {db: {condition: service_healthy}}
    healthcheck: {test: "wget -qO- http://127.0.0.1/", interval: 200ms, retries: 100}
  sidecar:
    <<: *common
    build: {context: ., target: sidecar}
    network_mode: service:web
volumes:
  data:
"#;

#[test]
#[ignore = "needs the prefix of buildx and Compose in SHOAL_DOCKER_PLUGINS"]
fn compose_builds_and_runs_a_project() {
    let project = Project::new();
    project.write("Dockerfile", COMPOSE_DOCKERFILE);
    project.write("compose.yaml", COMPOSE_FILE);
    project.write("index.txt", "hello\n");
    project.write("web.conf", "mounted\n");
    let get = |address: &str| project.ok(&format!("docker compose exec -T sidecar wget -qO- http://{address}"));

    // The classic builder would not print this.
    assert_contains(
        &project.ok("docker compose up --build --wait 2>&1"),
        &["load local bake definitions"],
    );
    assert_eq!(
        [get("127.0.0.1/"), get("127.0.0.1/web.conf"), get("db:5432/")],
        ["HELLO", "mounted", "rows"]
    );

    project.write("upload", "copied\n");
    project.ok("docker compose cp upload db:/data/upload; docker compose cp web:/www/index.html download");
    assert_eq!([get("db:5432/upload"), project.ok("cat download")], ["copied", "HELLO"]);

    let states = || project.ok("docker compose ps --format {{.State}} | sort -u");
    project.ok("docker compose pause");
    assert_eq!(states(), "paused");
    project.ok("docker compose unpause");
    assert_eq!(states(), "running");

    project.write("index.txt", "again\n");
    project.ok("docker compose up --build --wait");
    assert_eq!(get("127.0.0.1/"), "AGAIN");

    project.ok("docker compose down -v");
    assert_eq!(
        project.ok("docker ps -aq; docker volume ls -q; docker network ls -q --filter name=shop"),
        ""
    );
}

#[test]
#[ignore = "needs the prefix of buildx and Compose in SHOAL_DOCKER_PLUGINS"]
fn a_context_that_does_not_fit_leaves_the_disk_free() {
    let project = Project::on(Swarm::on_small_disk(64));
    project.write("Dockerfile", "FROM SHELL_IMAGE\nCOPY large /\n");
    let error = project
        .run("truncate --size 80M large; docker buildx build .")
        .expect_failure();
    // The reserve of this disk is so small that the transfer can use it up between two checks.
    let has_filled_disk =
        error.contains("failed to store the build context") && error.contains("No space left on device");
    assert!(
        error.contains("the build was stopped to protect") || has_filled_disk,
        "{error}"
    );
    project.ok("printf 'FROM %s\\nRUN head -c 4000000 /dev/zero > /file\\n' $SHELL_IMAGE | docker buildx build -");
}
