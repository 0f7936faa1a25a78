//! Tests of the Dockerfile builder through `POST /build`.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE};
use shoal_cluster_tests::{Client, CommandOutput, Follower, Registry, Swarm, run, run_ok, wait_for, wait_until_eq};

const LIMIT: Duration = Duration::from_secs(60);

/// A daemon, a registry with a busybox image, and a context directory.
struct Project {
    _registry: Registry,
    swarm: Swarm,
    base: String,
    context: PathBuf,
}

impl Project {
    fn new() -> Self {
        let swarm = Swarm::unjoined(1);
        let registry = swarm.start_registry();
        let (base, context) = (registry.push_shell("shell", "1"), swarm.directory().join("context"));
        Self {
            _registry: registry,
            swarm,
            base,
            context,
        }
    }

    /// Writes a file of the context. `BASE` stands for the busybox image.
    fn write(&self, path: &str, content: &str) {
        let path = self.context.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content.replace("BASE", &self.base)).unwrap();
    }

    fn build_command(&self, flags: &str) -> Command {
        let mut command = self.swarm.hosts[0].client_command(Client::Docker);
        command
            .env("DOCKER_BUILDKIT", "0")
            .arg("build")
            .args(flags.split_whitespace())
            .arg(&self.context);
        command
    }

    fn build(&self, flags: &str) -> CommandOutput {
        run(&mut self.build_command(flags), LIMIT)
    }

    /// Builds `app` with what the Docker CLI cannot send, and returns the response.
    fn post(&self, query: &str, secret: &str) -> String {
        let archive = self.swarm.directory().join("context.tar").display().to_string();
        run_ok("tar", &["-C", self.context.to_str().unwrap(), "-cf", &archive, "."]);
        let secrets = URL_SAFE.encode(format!(r#"{{"key": "{}"}}"#, STANDARD.encode(secret)));
        let mut curl = Command::new("curl");
        curl.args(["-sS", "--noproxy", "*", "--unix-socket"])
            .arg(self.swarm.hosts[0].socket());
        curl.args([
            "-H",
            "Content-Type: application/x-tar",
            "-H",
            &format!("X-Shoal-Build-Secrets: {secrets}"),
        ]);
        curl.args([
            "--data-binary",
            &format!("@{archive}"),
            &format!("http://localhost/build?t=app&{query}"),
        ]);
        let response = run(&mut curl, LIMIT).ok().to_owned();
        assert!(response.contains("Successfully tagged app:latest"), "{response}");
        response
    }

    /// Builds `app`, and returns the numbers of the steps other than `FROM` that were not cached, and the image's ID.
    fn rebuild(&self, flags: &str) -> (Vec<usize>, String) {
        let output = self.build(&format!("--tag app {flags}"));
        let (mut ran, mut current) = (Vec::new(), 0);
        for line in output.ok().lines() {
            let Some(step) = line
                .strip_prefix("Step ")
                .or(line.strip_prefix(" ---> Continuing step "))
            else {
                ran.retain(|number| *number != current || line != " ---> Using cache");
                continue;
            };
            current = step.split('/').next().unwrap().parse().unwrap();
            ran.extend((line.starts_with("Step ") && !line.contains(" : FROM ")).then_some(current));
        }
        ran.sort_unstable();
        (ran, self.inspect("{{.Id}}"))
    }

    fn inspect(&self, format: &str) -> String {
        self.swarm
            .cli(0, &["image", "inspect", "--format", format, "app"])
            .ok()
            .to_owned()
    }

    /// Runs a script in a container of `app`.
    fn shell(&self, script: &str) -> String {
        self.swarm
            .cli(0, &["run", "--rm", "--user=0", "--entrypoint=sh", "app", "-ec", script])
            .ok()
            .to_owned()
    }

    /// Returns the steps and temporary files that the daemon has.
    fn leftovers(&self) -> Vec<PathBuf> {
        let host = &self.swarm.hosts[0];
        let directories = [host.exec_root().join("build"), host.data_root().join("image/ingest")];
        directories
            .iter()
            .flat_map(fs::read_dir)
            .flatten()
            .flatten()
            .map(|entry| entry.path())
            .collect()
    }
}

const MANY_INSTRUCTIONS: &str = r#"# syntax=docker/dockerfile:1
ARG IMAGE=BASE
FROM $IMAGE AS tools
RUN mkdir /out && echo tool > /out/tool && ln /out/tool /out/same && chown -R guest /out
FROM $IMAGE AS unused
RUN false
FROM $IMAGE AS parent
ONBUILD RUN echo triggered > /triggered
FROM parent
ARG WORD=default
ENV GREETING="hello $WORD"
RUN mkdir -m 1777 /real && ln -s /real /link && rm /bin/yes
COPY --link --chown=guest --chmod=640 *.txt /link/
COPY --from=tools /out /tools
COPY --parents src/./**/*.rs /code/
COPY --link --exclude=*.rs src /assets
ADD bundle.tar.gz /bundle/
COPY <<EOF /note
$GREETING
EOF
RUN <<EOF
#!/bin/sh -e
grep extra.test /etc/hosts > /host-line
ulimit -n > /open-files
EOF
RUN --network=none test "$(ls /sys/class/net | grep -c eth)" = 0
USER guest
WORKDIR /home/guest
RUN ["touch", "mine"]
EXPOSE 80
CMD ["cat", "/note"]
"#;

#[test]
fn instructions_make_the_files_and_the_configuration() {
    let project = Project::new();
    project.write("Dockerfile", MANY_INSTRUCTIONS);
    project.write(".dockerignore", "skipped.txt");
    for path in ["a.txt", "skipped.txt", "src/main.rs", "src/deep/lib.rs", "src/logo.png"] {
        project.write(path, path);
    }
    symlink("a.txt", project.context.join("b.txt")).unwrap();
    let context = project.context.to_str().unwrap();
    run_ok(
        "tar",
        &["-C", context, "-czf", &format!("{context}/bundle.tar.gz"), "src/deep"],
    );

    let flags =
        "-t app --build-arg WORD=you --build-arg TYPO=1 --label k=v --add-host extra.test:192.0.2.1 --ulimit nofile=99";
    let output = project.build(flags).ok().to_owned();
    assert!(
        output.contains("Status: Downloaded newer image") && output.contains("[TYPO] were not consumed"),
        "{output}"
    );
    let id = project.inspect("{{.Id}}");
    assert!(
        output.ends_with(&format!(
            "Successfully built {}\nSuccessfully tagged app:latest",
            &id[7..19]
        )),
        "{output}"
    );
    assert_eq!(project.swarm.cli_ok("run --rm app"), "hello you");
    assert_eq!(
        project.inspect("{{.Config.Labels.k}} {{.Config.User}} {{json .Config.ExposedPorts}}"),
        r#"v guest {"80/tcp":{}}"#
    );
    assert_eq!(
        project.inspect("{{len .RootFS.Layers}}"),
        "12",
        "the base and each step that changes files"
    );
    assert_eq!(
        project.shell("cat /triggered /real/b.txt /open-files /host-line"),
        "triggered\na.txt99\n192.0.2.1\textra.test"
    );
    assert_eq!(
        project.shell("find /assets /bundle /code /real ! -type d | sort; test ! -e /bin/yes"),
        "/assets/deep/lib.rs\n/assets/logo.png\n/bundle/src/deep/lib.rs\n/code/deep/lib.rs\n/code/main.rs\n/real/a.txt\n/real/b.txt"
    );
    assert_eq!(
        project.shell("stat -c '%a %u:%g' /real/a.txt; stat -c '%h %u' /tools/same"),
        "640 1000:1000\n2 1000"
    );
    assert_eq!(project.shell("stat -c '%a %u' /real; readlink /link"), "1777 0\n/real");
    assert_eq!(
        project.shell("stat -c %u /tools /tools/tool /home/guest /home/guest/mine"),
        "0\n1000\n1000\n1000"
    );

    let response = project.post("version=2&squash=1&extrahosts=extra.test:192.0.2.1", "");
    let aux = format!(
        r#"{{"id":"moby.image.id","aux":{{"ID":"{}"}}}}"#,
        project.inspect("{{.Id}}")
    );
    assert!(response.contains(&aux), "{response}");
    assert_eq!(project.inspect("{{len .RootFS.Layers}}"), "2");
    assert_eq!(project.shell("test ! -e /bin/yes; cat /tools/tool"), "tool");
    assert_eq!(project.swarm.cli_ok("ps --all --quiet"), "");
}

#[test]
fn a_rebuild_runs_only_the_steps_whose_inputs_changed() {
    let mut project = Project::new();
    let dockerfile = "FROM BASE AS compile\nCOPY source /\nRUN head -c 1 /source > /program\n\
                      FROM BASE\nLABEL version=1\nCOPY --from=compile /program /\nARG OPTION\nRUN date > /date\n";
    project.write("Dockerfile", dockerfile);
    project.write("source", "a1");
    let (ran, first) = project.rebuild("");
    assert_eq!(ran, [2, 3, 5, 6, 7, 8]);

    project.swarm.hosts[0].kill();
    project.swarm.hosts[0].start_daemon();
    project.write("source", "a1");
    project.write("unrelated", "x");
    assert_eq!(
        project.rebuild("--build-arg HTTP_PROXY=http://proxy.test"),
        (Vec::new(), first.clone())
    );
    assert_eq!(project.build("--quiet").ok(), first);

    project.write("source", "a2");
    assert_eq!(
        project.rebuild(""),
        (vec![2, 3], first.clone()),
        "the copied program is the same"
    );
    assert_eq!(project.rebuild("--build-arg OPTION=1").0, [8]);
    project.write("Dockerfile", &dockerfile.replace("version=1", "version=2"));
    assert_eq!(project.rebuild("").0, [5]);

    project.write("Dockerfile", dockerfile);
    assert_eq!(project.rebuild("").1, first);
    project.swarm.cli_ok("builder prune --all --force");
    assert_eq!(
        project.rebuild("--cache-from app"),
        (vec![2, 3], first.clone()),
        "an image has only its last stage"
    );
    let (ran, uncached) = project.rebuild("--no-cache");
    assert!(ran == [2, 3, 5, 6, 7, 8] && uncached != first, "{ran:?}");
}

#[test]
fn mounts_and_secrets_leave_no_trace() {
    let project = Project::new();
    // The first two stages wait for each other, so they must run at the same time.
    let dockerfile = r#"FROM BASE AS one
RUN --mount=type=cache,target=/c touch /c/one && timeout 30 sh -c 'until [ -e /c/two ]; do sleep 0.1; done' && echo 1 > /one
FROM BASE AS two
RUN --mount=type=cache,target=/c touch /c/two && timeout 30 sh -c 'until [ -e /c/one ]; do sleep 0.1; done' && echo 2 > /two
FROM BASE
RUN --mount=from=one,source=/one,target=/new/one --mount=from=two,target=/two --mount=target=/src,rw \
    --mount=type=cache,id=/c,target=/tmp/cache --mount=type=tmpfs,target=/scratch \
    --mount=type=secret,id=key,required --mount=type=secret,id=key,env=KEY --mount=type=secret,id=absent \
    touch /src/discarded /scratch/a && test -e /tmp/cache/two && test ! -e /run/secrets/absent && \
    test "$KEY" = "$(cat /run/secrets/key)" && echo "shown $KEY" && \
    cat /new/one /two/two /src/input > /result && wc -c < /run/secrets/key >> /result
"#;
    project.write("Dockerfile", dockerfile);
    project.write("input", "3\n");
    let (host, directory) = (&project.swarm.hosts[0], project.swarm.directory().to_str().unwrap());
    assert!(project.post("", "first-hunter2").contains("shown first-hunter2"));
    assert_eq!(project.shell("cat /result"), "1\n2\n3\n13");

    let layer = project.inspect("{{index .RootFS.Layers 1}}").replace(':', "/");
    project.swarm.cli_ok(&format!("save --output {directory}/app.tar app"));
    let list_layer = format!("tar -xOf {directory}/app.tar blobs/{layer} | tar -t");
    assert_eq!(run_ok("sh", &["-c", &list_layer]), "result");
    wait_until_eq("what the build left", LIMIT, &Vec::<PathBuf>::new(), || {
        project.leftovers()
    });
    let mut search = Command::new("grep");
    search
        .args(["-rl", "--devices=skip", "hunter2"])
        .args([host.data_root(), host.exec_root(), host.log()]);
    assert_eq!(run(&mut search, LIMIT).out, "");

    let id = project.inspect("{{.Id}}");
    assert_eq!(
        project.post("", "second").matches("Using cache").count(),
        3,
        "a secret is not part of a cache key"
    );
    assert_eq!(project.inspect("{{.Id}}"), id);
    let error = project.build("--no-cache").expect_failure();
    assert!(
        error.contains("secret key: not found") && error.contains("(Dockerfile line 6)"),
        "{error}"
    );
}

#[test]
fn downloads_are_verified_and_errors_name_the_line() {
    let project = Project::new();
    project.write("Dockerfile", "FROM BASE\nCOPY file /\n");
    project.write("file", "");
    let context = project.context.to_str().unwrap();
    run_ok(
        "tar",
        &[
            "-C",
            context,
            "-czf",
            &format!("{context}/remote.tar.gz"),
            "Dockerfile",
            "file",
        ],
    );
    let server = project.swarm.lan.address(2);
    let _httpd = Follower::start(
        project
            .swarm
            .lan
            .command(2, "/bin/busybox")
            .args(["httpd", "-f", "-p", "8080", "-h", context]),
    );
    wait_for("the web server responds", LIMIT, || {
        project.swarm.hosts[0].get(&server, 8080)
    });
    project.write("Dockerfile", "the request's own context is not used");
    project.post(&format!("remote=http://{server}:8080/remote.tar.gz"), "");

    let empty = "sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
    let url = format!("http://{server}:8080");
    let steps = format!(
        "ADD --checksum={empty} {url}/file /in/\nADD {url}/remote.tar.gz /in/\nRUN wget -O /in/fetched {url}/file"
    );
    project.write("Dockerfile", &format!("FROM BASE\n{steps}"));
    project.build("-t app").ok();
    assert_eq!(
        project.shell("ls /in; stat -c %a /in/file"),
        "fetched\nfile\nremote.tar.gz\n600"
    );

    for (instruction, reason) in [
        (
            format!("ADD --checksum={empty} {url}/Dockerfile /").as_str(),
            "digest mismatch",
        ),
        ("COPY missing /", "file not found in build context"),
        ("COPY file remote.tar.gz /new", "the destination must be a directory"),
        ("RUN [\"no-such-program\"]", "no-such-program"),
        ("FLY away", "unknown instruction: FLY"),
    ] {
        project.write("Dockerfile", &format!("FROM BASE\n\n{instruction}"));
        let error = project.build("").expect_failure();
        assert!(
            error.contains(reason) && error.contains("(Dockerfile line 3)"),
            "{instruction}: {error}"
        );
    }
    project.write(
        "Dockerfile",
        "FROM BASE\nUSER added-later\nWORKDIR /work\nCOPY --chown=nobody-here file /owned",
    );
    project.build("-t app").ok();
    assert_eq!(project.shell("stat -c %u /work /owned"), "0\n0");
    project.write("Dockerfile", "FROM BASE\nRUN echo $((6 * 7)) problems; exit 3");
    let failed = project.build("--quiet");
    assert!(
        failed.code == 3 && failed.expect_failure().contains("42 problems"),
        "{failed:?}"
    );
    assert!(
        failed.err.contains("returned a non-zero code: 3 (Dockerfile line 2)"),
        "{failed:?}"
    );
}

#[test]
fn an_interrupted_build_leaves_nothing_running() {
    let mut project = Project::new();
    // The process ID tells this run's step from that of any other test.
    let seconds = 900_000_000 + std::process::id();
    project.write(
        "Dockerfile",
        &format!("FROM BASE\nRUN touch /done\nRUN sleep {seconds}"),
    );
    let is_running = || {
        let mut commands = fs::read_dir("/proc")
            .unwrap()
            .flatten()
            .flat_map(|entry| fs::read_to_string(entry.path().join("cmdline")));
        commands.any(|command| command.contains(&seconds.to_string()))
    };
    for flags in ["", "--quiet"] {
        let mut client = Follower::start(&mut project.build_command(flags));
        wait_until_eq("whether the step runs", LIMIT, &true, is_running);
        client.interrupt();
        wait_until_eq("whether the step runs", LIMIT, &false, is_running);
        wait_until_eq("what the build left", LIMIT, &Vec::<PathBuf>::new(), || {
            project.leftovers()
        });
        wait_until_eq("the bridge's endpoints", LIMIT, &"0", || {
            project
                .swarm
                .cli(0, &["network", "inspect", "--format", "{{len .Containers}}", "bridge"])
                .ok()
                .to_owned()
        });
    }

    let mut client = Follower::start(&mut project.build_command(""));
    client.wait_line(&["Using cache"], LIMIT);
    wait_until_eq("whether the step runs", LIMIT, &true, is_running);
    project.swarm.hosts[0].kill();
    assert_ne!(client.wait_exit(LIMIT), 0);
    project.swarm.hosts[0].start_daemon();
    assert!(!is_running());
    assert_eq!(project.leftovers(), Vec::<PathBuf>::new());
    assert_eq!(project.swarm.cli_ok("ps --all --quiet"), "");
}

#[test]
fn the_mount_points_of_one_step_do_not_hide_the_changes_of_later_ones() {
    let project = Project::new();
    let steps = [
        "FROM BASE",
        "RUN touch /first",
        "RUN chmod 711 /etc",
        "RUN stat -c %a /etc >/modes && mkdir /real && ln -s /real /link",
        "RUN --mount=type=tmpfs,target=/link/scratch chmod 701 /real",
        "RUN --mount=type=tmpfs,target=/link/scratch stat -c %a /real >>/modes",
        "RUN test ! -e /real/scratch",
    ];
    project.write("Dockerfile", &steps.join("\n"));
    project.rebuild("");
    assert_eq!(project.shell("cat /modes"), "711\n701");
    wait_until_eq("the temporary files", LIMIT, &Vec::<PathBuf>::new(), || {
        project.leftovers()
    });
}
