//! A container's files through Docker's client: cp, diff, export, commit, image mounts, volumes-from and volume events.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use shoal_cluster_tests::{Client, CommandOutput, Follower, Registry, Swarm, run_ok};

const TIMEOUT: Duration = Duration::from_secs(30);

/// One daemon, a busybox image, and a directory of the host that holds `in/file`.
struct Fixture {
    swarm: Swarm,
    image: String,
    directory: tempfile::TempDir,
    _registry: Registry,
}

impl Fixture {
    fn new() -> Self {
        let swarm = Swarm::unjoined(1);
        let registry = swarm.start_registry();
        let (image, directory) = (registry.push_shell("shell", "1"), tempfile::tempdir().unwrap());
        let fixture = Self {
            swarm,
            image,
            directory,
            _registry: registry,
        };
        fs::create_dir(fixture.path("in")).unwrap();
        fs::write(fixture.path("in/file"), "sent").unwrap();
        fixture.ok("pull IMAGE");
        fixture
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Runs the client. `IMAGE` and `HOST` stand for the image and the directory, and ` -- ` precedes a shell script.
    #[track_caller]
    fn docker(&self, line: &str) -> CommandOutput {
        let line = line
            .replace("IMAGE", &self.image)
            .replace("HOST", self.directory.path().to_str().unwrap());
        let (words, script) = line
            .split_once(" -- ")
            .map_or((&*line, None), |(words, script)| (words, Some(script)));
        let shell = script.into_iter().flat_map(|script| ["sh", "-c", script]);
        self.swarm
            .cli(0, &words.split_whitespace().chain(shell).collect::<Vec<_>>())
    }

    #[track_caller]
    fn ok(&self, line: &str) -> String {
        self.docker(line).ok().to_owned()
    }

    #[track_caller]
    fn fails(&self, line: &str, message: &str) {
        let output = self.docker(line).expect_failure();
        assert!(output.contains(message), "{line}: {output}");
    }

    /// Copies a file out of a container and returns its text.
    #[track_caller]
    fn fetch(&self, source: &str) -> String {
        self.ok(&format!("cp -L {source} HOST/fetched"));
        fs::read_to_string(self.path("fetched")).unwrap()
    }

    fn follow_events(&self, filter: &str) -> Follower {
        let mut command = self.swarm.hosts[0].client_command(Client::Docker);
        Follower::start(command.args(["events", "--since", "1", "--filter", filter]))
    }
}

#[test]
fn files_are_copied_in_every_state_and_through_every_mount() {
    let fixture = Fixture::new();
    let mut events = fixture.follow_events("type=container");
    fs::create_dir(fixture.path("bound")).unwrap();
    fixture.ok("volume create -o type=none -o o=bind -o device=HOST/bound share");
    let mounts = "-v data:/data -v HOST/bound:/data/nested -v share:/share -v HOST/in:/ro:ro --tmpfs /memory";
    fixture.ok(&format!(
        "create --name app --network none --user guest {mounts} IMAGE sleep 1000"
    ));

    for (state, command) in [
        ("created", "start app"),
        ("running", "kill app"),
        ("exited", "start app"),
    ] {
        for directory in ["/tmp", "/data", "/data/nested"] {
            fixture.ok(&format!("cp HOST/in/file app:{directory}/{state}"));
            assert_eq!(fixture.fetch(&format!("app:{directory}/{state}")), "sent");
        }
        assert!(fixture.path("bound").join(state).exists());
        assert_eq!(fixture.fetch(&format!("app:/share/{state}")), "sent");
        fixture.fails("cp HOST/in/file app:/ro/new", "mounted volume is marked read-only");
        fixture.fails(
            "cp app:/absent HOST/absent",
            "Could not find the file /absent in container app",
        );
        fixture.ok(command);
    }
    assert_eq!(
        fixture.ok("exec app -- cat /tmp/created /data/running /data/nested/exited"),
        "sentsentsent"
    );
    let host_mounts = fs::read_to_string(format!("/proc/{}/mountinfo", fixture.swarm.hosts[0].pid().unwrap())).unwrap();
    let data_root = fixture.swarm.hosts[0].data_root();
    for leaked in ["container", "volumes/data"] {
        assert!(
            !host_mounts.contains(data_root.join(leaked).to_str().unwrap()),
            "{host_mounts}"
        );
    }

    fixture.ok("cp -a HOST/in app:/memory");
    assert_eq!(fixture.ok("exec app stat -c %U:%G /memory/in/file"), "guest:guest");
    fixture.ok("exec app -- cd /memory/in; mkfifo pipe; ln file same; ln -s /tmp/created link");
    assert_eq!(fixture.fetch("app:/memory/in/link"), "sent");
    fixture.ok("cp app:/memory/in HOST/renamed");
    fixture.ok("cp app:/memory/in/. HOST/content");
    for copy in ["renamed", "content"] {
        assert_eq!(
            run_ok("ls", &["-F", fixture.path(copy).to_str().unwrap()]),
            "file\nlink@\npipe|\nsame"
        );
    }
    fixture.fails("cp app:/proc/1/environ HOST/environ", "Could not find the file");
    fixture.ok("exec app mkdir /memory/file");
    fixture.fails("cp HOST/in/file app:/memory/", "cannot overwrite directory");
    events.wait_line(&["extract-to-dir"], TIMEOUT);
    events.wait_line(&["archive-path"], TIMEOUT);

    fixture.ok("create --name fixed --network none --read-only -v /writable IMAGE true");
    fixture.fails("cp HOST/in/file fixed:/tmp/", "container rootfs is marked read-only");
    fixture.ok("cp HOST/in/file fixed:/writable/");
    a_swapped_symlink_does_not_reach_the_host(&fixture);
    fixture.ok("rm -f app fixed");
}

/// The container keeps replacing a directory with a symlink to a directory that the test has created on the host.
fn a_swapped_symlink_does_not_reach_the_host(fixture: &Fixture) {
    fs::create_dir(fixture.path("private")).unwrap();
    fs::write(fixture.path("private/secret"), "secret").unwrap();
    fixture.ok("run -d --name swap --network none IMAGE sleep 1000");
    fixture.ok("exec swap -- mkdir -p /top/directory; ln -s HOST/private /top/link");
    let swap = "mv -T directory at; mv -T at directory; mv -T link at; mv -T at link";
    fixture.fails("cp swap:/top/link/secret HOST/leaked", "Could not find the file");
    fixture.ok(&format!("exec -d swap -- cd /top; while true; do {swap}; done"));
    for round in 0..25 {
        // These may fail, depending on what is in the directory's place.
        fixture.docker("cp HOST/in/file swap:/top/at/");
        fixture.docker(&format!("cp swap:/top/at/. HOST/out-{round}"));
        assert!(!fixture.path(&format!("out-{round}/secret")).exists());
    }
    assert_eq!(fs::read_dir(fixture.path("private")).unwrap().count(), 1);
    fixture.ok("rm -f swap");
}

#[test]
fn changes_are_listed_exported_and_committed() {
    let mut fixture = Fixture::new();
    let mut events = fixture.follow_events("type=container");
    fixture.ok("run -d --name app --network none -e KEPT=yes -v /data IMAGE sleep 1000");
    fixture.ok("exec app -- echo new > /new; ln /new /same; rm /bin/vi; chmod 600 /etc/group; touch /data/inside");
    for state in ["running", "exited"] {
        assert_eq!(
            fixture.ok("diff app"),
            "C /bin\nD /bin/vi\nA /data\nC /etc\nC /etc/group\nA /new\nA /same"
        );
        fixture.ok("export -o HOST/root.tar app");
        let names = run_ok("tar", &["-tf", fixture.path("root.tar").to_str().unwrap()]);
        let has = |name: &str| names.lines().any(|line| line == name);
        assert!(
            has("new") && has("bin/busybox") && has("data/") && !has("bin/vi") && !has("data/inside"),
            "{names}"
        );

        let name = format!("saved:{state}");
        fixture
            .swarm
            .cli(
                0,
                &["commit", "-a", "me", "-m", "why", "-c", "WORKDIR /etc", "app", &name],
            )
            .ok();
        let format = "{{.Author}},{{.Comment}},{{.Config.Volumes}},{{.Config.Cmd}}";
        assert_eq!(
            fixture.ok(&format!("inspect -f {format} saved:{state}")),
            "me,why,map[/data:{}],[sleep 1000]"
        );
        let history = fixture.ok(&format!("history --quiet --no-trunc {name}"));
        let ids = [
            fixture.ok(&format!("inspect -f {{{{.Id}}}} {name}")),
            fixture.ok("inspect -f {{.Image}} app"),
        ];
        assert_eq!(history.lines().take(2).collect::<Vec<_>>(), ids);
        let script = "echo $KEPT $PWD $(cat /new) $(stat -c %h /same) $(stat -c %a group) $(ls /bin | grep -cx vi)";
        let run = format!("run --rm --pull never --network none saved:{state} -- {script}");
        assert_eq!(fixture.ok(&run), "yes /etc new 2 600 0");
        assert_eq!(fixture.ok("inspect -f {{.State.Status}} app"), state);
        fixture.ok("stop -t 0 app");
    }
    let refused = fixture
        .swarm
        .cli(0, &["commit", "-c", "RUN true", "app"])
        .expect_failure();
    assert!(
        refused.to_lowercase().contains("run is not a valid change command"),
        "{refused}"
    );
    for action in [" export ", " pause ", " unpause ", " commit "] {
        events.wait_line(&[action], TIMEOUT);
    }
    a_stalled_client_delays_a_start_but_not_a_stop(&fixture);
    a_crash_during_a_commit_does_not_leave_the_container_paused(&mut fixture);
}

fn a_crash_during_a_commit_does_not_leave_the_container_paused(fixture: &mut Fixture) {
    fixture.ok("run -d --name slow --network none IMAGE sleep 1000");
    // A sparse file keeps the commit busy.
    fixture.ok("exec slow dd if=/dev/zero of=/large bs=1M seek=8000 count=1");
    let mut events = fixture.follow_events("container=slow");
    let _commit = Follower::start(
        fixture.swarm.hosts[0]
            .client_command(Client::Docker)
            .args(["commit", "slow"]),
    );
    events.wait_line(&[" pause "], TIMEOUT);
    fixture.swarm.hosts[0].kill();
    fixture.swarm.hosts[0].start_daemon();
    assert_eq!(fixture.ok("inspect -f {{.State.Status}} slow"), "running");
    assert_eq!(fixture.ok("exec slow echo alive"), "alive");
    fixture.ok("rm -f slow");
}

fn a_stalled_client_delays_a_start_but_not_a_stop(fixture: &Fixture) {
    fixture.ok("start app");
    fixture.ok("exec app dd if=/dev/zero of=/large bs=1M count=16");
    let mut stalled = UnixStream::connect(fixture.swarm.hosts[0].socket()).unwrap();
    stalled
        .write_all(b"GET /containers/app/export HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n")
        .unwrap();
    let mut status = [0; 12];
    stalled.read_exact(&mut status).unwrap();
    assert_eq!(&status, b"HTTP/1.1 200");
    fixture.ok("stop -t 0 app");
    assert_eq!(fixture.fetch("app:/new"), "new\n");
    fixture.ok("start app");
    let mut rest = Vec::new();
    stalled.read_to_end(&mut rest).unwrap();
    assert!(
        !rest.ends_with(b"\r\n0\r\n\r\n"),
        "a cancelled archive must not look complete"
    );
    fixture.ok("rm -f app");
}

#[test]
fn images_and_the_volumes_of_other_containers_are_mounted() {
    let fixture = Fixture::new();
    let mut events = fixture.follow_events("type=volume");
    let script = "mkdir /assets; echo a | tee /assets/a /data/a";
    fixture.ok(&format!(
        "run --name donor --network none -v /data -v HOST/in:/in:ro IMAGE -- {script}"
    ));
    let volume = fixture.ok("volume ls -q");
    let script = "touch /data/b && ! touch /in/b && cat /in/file";
    fixture.ok(&format!(
        "create --name heir --network none --volumes-from donor IMAGE -- {script}"
    ));
    fixture.fails(
        "run --rm --network none --volumes-from donor:ro IMAGE touch /data/c",
        "Read-only file system",
    );
    fixture.fails("create --volumes-from donor:shared IMAGE", "invalid mode: shared");
    fixture.fails("create --volumes-from absent IMAGE", "No such container: absent");
    fixture.ok("commit donor assets:1");
    fixture.ok("rm -v donor");
    assert_eq!(fixture.ok("start -a heir"), "sent");
    assert_eq!(fixture.fetch("heir:/data/a"), "a\n");
    fixture.ok("rm heir");

    let mounts =
        "--mount type=image,src=assets:1,dst=/all --mount type=image,src=assets:1,dst=/part,image-subpath=assets";
    fixture.ok(&format!(
        "create --name viewer --network none {mounts} IMAGE -- ! touch /all/b && cat /all/assets/a /part/a"
    ));
    assert_eq!(fixture.fetch("viewer:/part/a"), "a\n");
    fixture.fails("cp HOST/in/file viewer:/part/", "read-only");
    assert_eq!(fixture.ok("start -a viewer"), "a\na");
    fixture.fails("rmi assets:1", "conflict");
    fixture.ok("create --name heir --network none --volumes-from viewer IMAGE cat /part/a");
    fixture.ok("rm viewer");
    fixture.fails("rmi assets:1", "conflict");
    assert_eq!(fixture.ok("start -a heir"), "a");
    fixture.ok("rm heir");
    fixture.ok("rmi assets:1");

    fixture.ok("run --rm --network none -v named:/named IMAGE mkdir /named/empty");
    let subpath = "--mount type=volume,src=named,dst=/etc,volume-subpath=empty";
    fixture.ok(&format!("run --rm --network none {subpath} IMAGE true"));
    assert_eq!(
        fixture.ok("run --rm --network none -v named:/named IMAGE grep -c guest /named/empty/passwd"),
        "1"
    );

    let unnamed = fixture.ok("volume create");
    let pruned = fixture.ok("volume prune -f");
    assert!(pruned.contains(&unnamed) && pruned.contains(&volume), "{pruned}");
    assert_eq!(fixture.ok("volume ls -q"), "named");
    for action in [" create ", " mount ", " unmount ", " destroy "] {
        events.wait_line(&[action, &volume], TIMEOUT);
    }
}
