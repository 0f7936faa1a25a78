//! Tests of the container and image commands of `shoal`, written as a user's shell commands.

use std::fs;
use std::process::Command;
use std::time::Duration;

use shoal_cluster_tests::{Client, CommandOutput, Follower, Registry, Swarm, run, wait_for};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A shell in an empty directory. `$IMAGE` is a busybox image in `$REGISTRY`, which the daemon has not pulled yet.
struct Shell {
    registry: Registry,
    image: String,
    swarm: Swarm,
}

impl Shell {
    fn new() -> Self {
        let swarm = Swarm::unjoined(1);
        let registry = swarm.start_registry();
        fs::create_dir(swarm.directory().join("work")).unwrap();
        Self {
            image: registry.push_shell("shell", "1"),
            registry,
            swarm,
        }
    }

    fn command(&self, script: &str) -> Command {
        let shoal = self.swarm.hosts[0].client_command(Client::Shoal);
        let programs = self.swarm.hosts[0].program("shoal").with_file_name("");
        let mut bash = Command::new("bash");
        bash.args(["-eo", "pipefail", "-c", &format!("cd \"$WORK\"\n{script}")]);
        bash.envs(shoal.get_envs().filter_map(|(name, value)| Some((name, value?))));
        bash.env(
            "PATH",
            format!("{}:{}", programs.display(), std::env::var("PATH").unwrap()),
        );
        bash.env("WORK", self.swarm.directory().join("work"))
            .env("IMAGE", &self.image)
            .env("REGISTRY", self.swarm.registry());
        bash
    }

    #[track_caller]
    fn run(&self, script: &str) -> CommandOutput {
        run(&mut self.command(script), TIMEOUT)
    }

    #[track_caller]
    fn ok(&self, script: &str) -> String {
        self.run(script).ok().to_owned()
    }

    #[track_caller]
    fn fails(&self, script: &str, code: i32, message: &str) {
        let output = self.run(script);
        assert!(
            output.code == code && output.expect_failure().contains(message),
            "{output:?}"
        );
    }

    fn write(&self, name: &str, content: &str) {
        let path = self.swarm.directory().join("work").join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content.replace("$IMAGE", &self.image)).unwrap();
    }
}

#[test]
fn run_relays_streams_signals_and_exit_codes() {
    let shell = Shell::new();
    let first = shell.run("shoal run --rm -h box -e A=b $IMAGE sh -c 'echo $(hostname) $A; echo warning >&2; exit 3'");
    assert_eq!((first.code, first.out.as_str()), (3, "box b\n"), "{first:?}");
    assert!(
        first.err.starts_with("Unable to find image") && first.err.ends_with("warning\n"),
        "{first:?}"
    );
    assert_eq!(
        shell.ok("seq 100000 | shoal container run --rm -i $IMAGE wc -l"),
        "100000"
    );
    assert_eq!(
        shell.ok("shoal run --rm -a stderr $IMAGE sh -c 'echo out; echo err >&2' 2>&1"),
        "err"
    );
    shell.fails("shoal run --rm $REGISTRY/missing", 125, "failed to pull");
    shell.fails("shoal run --rm $IMAGE /etc/passwd", 126, "permission denied");
    shell.fails("shoal run --rm $IMAGE nope", 127, "not found");

    let trap = "exec shoal run --rm $IMAGE sh -c 'trap \"exit 9\" INT; echo ready; sleep 600 & wait'";
    let mut follower = Follower::start(&mut shell.command(trap));
    follower.wait_line(&["ready"], TIMEOUT);
    assert_eq!(follower.interrupt(), 9);
    assert_eq!(shell.ok("shoal ps -aq"), "");

    // `script` provides a terminal. The keys are typed once the prompt shows that it is in raw mode.
    let typed = |keys: &str, flags: &str| {
        let line = format!("stty rows 31 cols 97; shoal run -it {flags} $IMAGE sh");
        let typist = format!(
            "until grep -qs ' # ' screen; do sleep 0.1; done; printf '{keys}'; until [ -e ended ]; do sleep 0.1; done"
        );
        shell.run(&format!(
            "rm -f screen ended; ({typist}) | (trap 'touch ended' EXIT; script -qefc \"{line}\" screen)"
        ))
    };
    let session = typed(r"stty size; exit 4\n", "--rm");
    assert!(session.code == 4 && session.out.contains("31 97"), "{session:?}");
    typed(r"\020\021", "--name detached").ok();
    assert_eq!(shell.ok("shoal ps --format '{{.Names}}'"), "detached");
}

#[test]
fn containers_are_controlled_copied_measured_and_pruned() {
    let shell = Shell::new();
    let id = shell.ok("shoal create -q --name cc --cidfile id -m 64m -v /data $IMAGE sleep 600");
    assert_eq!(shell.ok("cat id"), id);
    assert_eq!(
        shell.ok("shoal start cc cc; shoal pause cc; shoal unpause cc; shoal restart -t 0 cc"),
        "cc\ncc\ncc\ncc\ncc"
    );
    let stats = shell.ok("shoal stats --no-stream --format '{{.Name}} {{.PIDs}} {{.MemUsage}}'");
    assert!(stats.starts_with("cc 1 ") && stats.ends_with("/ 64MiB"), "{stats}");

    shell.write("tree/sub/file", "text");
    shell.ok(
        "ln -s sub/file tree/link; shoal cp tree cc:/data; shoal cp tree/. cc:/merged; shoal cp -L tree/link cc:/one",
    );
    assert_eq!(
        shell.ok("shoal exec cc cat /data/tree/link /merged/sub/file /one"),
        "texttexttext"
    );
    shell.ok("shoal cp cc:/data/tree back; diff -r --no-dereference tree back");
    assert_eq!(
        shell.ok("shoal cp -L cc:/merged/link .; stat -c %F link; cat link"),
        "regular file\ntext"
    );
    assert_eq!(
        shell.ok("shoal cp cc:/one - | shoal cp - cc:/data; shoal cp cc:/data/one - | tar -xO"),
        "text"
    );
    shell.fails("shoal cp tree cc:/one", 1, "cannot copy directory");
    shell.fails("shoal cp cc:/missing .", 1, "/missing");
    shell.fails("shoal cp tree gone:/", 1, "No such container");

    shell.fails("shoal rm cc", 1, "running");
    assert_eq!(shell.ok("shoal kill cc; shoal wait cc; shoal stop cc"), "cc\n137\ncc");
    shell.fails(
        "shoal create --name once $IMAGE sh -c 'echo output; exit 5'; shoal start -a once",
        5,
        "output",
    );
    let logs = shell.ok("shoal system df | grep ^Logs; shoal system df -v | sed -n '/^Logs/,$p'");
    assert!(logs.contains(" once ") && !logs.contains(" 0B "), "{logs}");
    assert_eq!(shell.ok("shoal rm -f gone once"), "once");

    let counts = || shell.ok("shoal system df --format '{{.TotalCount}}' | xargs");
    assert_eq!(counts(), "1 1 1 0");
    assert!(shell.ok("shoal system df -v").contains(&id[..12]));
    shell.ok("echo n | shoal system prune -a");
    assert_eq!(counts(), "1 1 1 0");
    assert!(
        shell
            .ok("shoal system prune -af --volumes")
            .contains(&format!("Deleted Containers:\n{id}"))
    );
    assert_eq!(counts(), "0 0 0 0");
}

const DOCKERFILE: &str = "FROM $IMAGE AS first
COPY . /src
ARG WORD=default
RUN --mount=type=secret,id=token echo $WORD $(cat /run/secrets/token) $(grep -c db.test /etc/hosts) | tee /out
FROM first
RUN echo broken; exit 7
";

#[test]
fn an_image_is_built_pushed_and_saved() {
    let mut shell = Shell::new();
    shell.registry.require_auth();
    shell.write("app/Dockerfile", DOCKERFILE);
    shell.write("app/.dockerignore", "*.log\nDockerfile\n.dockerignore\n");
    shell.write("app/main", "");
    shell.write("app/debug.log", "");
    let build =
        "TOKEN=hidden shoal build --secret id=token,env=TOKEN --build-arg WORD=word --add-host db.test:10.0.0.5";
    shell.fails(&format!("{build} app"), 1, "failed to build");
    shell.fails(
        "echo wrong | shoal login -u user --password-stdin $REGISTRY",
        1,
        "failed to log in",
    );
    assert_eq!(
        shell.ok("echo right | shoal login -u user --password-stdin $REGISTRY"),
        "Login Succeeded"
    );

    let output = shell.ok(&format!("{build} --target first -t app --label a=b --iidfile id app"));
    assert!(
        output.contains("word hidden 1\n") && output.ends_with("Successfully tagged app:latest"),
        "{output}"
    );
    assert_eq!(
        shell.ok(&format!("{build} --target first --label a=b -q app")),
        shell.ok("cat id")
    );
    let rebuild = format!("{build} --target first --label a=b --progress plain --load --rm --force-rm --cache-from");
    assert!(shell.ok(&format!("{rebuild} absent,app app")).contains("Using cache"));
    assert!(!shell.ok(&format!("{rebuild} absent app")).contains("Using cache"));
    assert_eq!(shell.ok("shoal run --rm --pull never app ls -A /src"), "main");
    shell.fails(&format!("{build} -q --iidfile id app"), 7, "broken");
    shell.ok("test ! -e id");

    shell.write("Other", "FROM $IMAGE\nCOPY . /src\n");
    assert_eq!(
        shell.ok("shoal run --rm $(shoal build -q -f Other app) ls -A /src"),
        "main"
    );
    assert_eq!(
        shell.ok("shoal run --rm $(tar -cz Other | shoal build -q -f Other -) ls -A /src"),
        "Other"
    );

    shell.ok("shoal tag app $REGISTRY/app:1");
    assert!(shell.ok("shoal push $REGISTRY/app:1").contains("1: digest: sha256:"));
    shell.ok("shoal save -o app.tar $REGISTRY/app:1");
    shell.fails("shoal save -o app.tar $REGISTRY/missing", 1, "No such image");
    assert!(shell.ok("shoal image prune -af").contains("untagged: app:latest"));
    assert!(
        shell
            .ok("shoal builder prune -af")
            .contains("Deleted build cache objects")
    );
    assert_eq!(
        shell.ok("shoal load -i app.tar"),
        format!("Loaded image: {}/app:1", shell.swarm.registry())
    );

    let marker = format!("sleep 9{}", std::process::id());
    shell.write("Slow", &format!("FROM $IMAGE\nRUN echo started$((1 + 1)); {marker}\n"));
    let mut slow = Follower::start(&mut shell.command("exec shoal build - <Slow"));
    slow.wait_line(&["started2"], TIMEOUT);
    assert_eq!(slow.interrupt(), 130);
    wait_for("the step is stopped", TIMEOUT, || {
        let processes = shell.ok("cat /proc/[0-9]*/cmdline 2>/dev/null | tr '\\0' ' ' || true");
        if processes.contains(&marker) {
            Err(format!("{marker} is still running"))
        } else {
            Ok(())
        }
    });

    shell.ok("shoal logout $REGISTRY");
    shell.fails("shoal push $REGISTRY/app:1", 1, "shoal login");
}
