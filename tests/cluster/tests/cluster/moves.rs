//! Moves of containers and of tasks with their volumes: what arrives, what is refused, and what survives a failure.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{self, TryRecvError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use shoal_cluster_tests::{
    Client, CommandOutput, Host, Swarm, hold_for, postgresql_programs, run, run_ok, wait_for, wait_until_eq,
};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Creates files of every kind in the writable layer and in both volumes, and deletes one of the image's.
const WRITE_FILES: &str = "set -e; mkdir /layer; rm /bin/vi
    for directory in /layer /named /anonymous; do cd $directory
        echo text > file; chown 1000:7 file; chmod 4750 file; touch -d '2001-02-03 04:05:06' file
        ln file second; ln -s /etc/passwd symlink; mkfifo fifo; mkdir -m 1777 sticky
        echo end | dd of=sparse bs=1M seek=20 2>/dev/null
    done";

const LIST_FILES: &str = "find /layer /named /anonymous | sort | xargs stat -c '%N %F %u %g %a %h %Y'
    md5sum /*/file /*/sparse; ls /bin | md5sum; du -k /*/sparse | awk '$1 > 1000 { print \"no hole:\", $2 }'";

#[test]
fn a_container_arrives_with_its_files_and_settings() {
    let swarm = Swarm::new(Client::Docker, 1, 1);
    let (target, source) = (&swarm.hosts[0], &swarm.hosts[1]);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    for host in [source, target] {
        docker(host, "network create backend");
    }
    docker(source, "volume create --label tier=data data");
    let options = "-d --name app --restart unless-stopped --network backend -p 8080:80 -e TIER=front --label team=a";
    let script = "trap exit TERM; echo started; while :; do usleep 20000; done";
    let command = format!("run {options} -v data:/named -v /anonymous {image} sh -c");
    let id = source
        .docker(&[&words(&command)[..], &[script]].concat())
        .ok()
        .to_owned();
    drop(registry);
    exec(source, WRITE_FILES);
    let attribute = |host: &Host, call: &str| {
        let file = host.data_root().join("volumes/data/_data/file");
        run_ok(
            "python3",
            &[
                "-c",
                &format!("import os; print(os.{call})").replace("FILE", &format!("{file:?}")),
            ],
        )
    };
    attribute(source, "setxattr(FILE, 'user.color', b'blue')");
    let describe = |host| {
        let fields = "{{.Id}}{{.Name}}{{.Created}}{{.Image}}{{json .Config}}{{json .HostConfig}}";
        let settings = inspect(host, fields);
        let volumes = host
            .docker(&["volume", "ls", "--format", "{{.Name}} {{.Label \"tier\"}}"])
            .ok()
            .to_owned();
        (settings, volumes, exec(host, LIST_FILES))
    };
    let before = describe(source);
    assert!(
        before.2.contains("/named/second") && !before.2.contains("no hole"),
        "{}",
        before.2
    );

    check_refusals(&swarm, &image);
    assert_eq!(
        docker(source, "logs app"),
        "started",
        "a refusal must not stop the container"
    );

    mover(&swarm, "container move app host1")().ok();
    assert_eq!(describe(target), before);
    assert_eq!(attribute(target, "getxattr(FILE, 'user.color')"), "b'blue'");
    wait_until_eq("the log", TIMEOUT, &"started\nstarted", || docker(target, "logs app"));
    assert!(docker(target, "port app").contains(":8080"));
    wait_empty(source);

    docker(target, "stop app");
    let state = "{{.State.Status}} {{.State.ExitCode}} {{.State.FinishedAt}}";
    let stopped = inspect(target, state);
    mover(&swarm, &format!("container move {} host2", &id[..12]))().ok();
    assert_eq!(inspect(source, state), stopped);
    docker(source, "start app");
    assert_eq!(describe(source), before);
    wait_empty(target);
}

/// Tries to move the container `app` from the second host to the first, with one obstacle at a time.
fn check_refusals(swarm: &Swarm, image: &str) {
    let (target, source) = (&swarm.hosts[0], &swarm.hosts[1]);
    let id = inspect(source, "{{.Id}}");
    let refused = |container: &str, reason: &str| {
        let error = mover(swarm, &format!("container move {container} host1"))().expect_failure();
        assert!(error.contains(reason), "expected {reason:?} in {error}");
        wait_no_move(swarm);
    };
    docker(source, &format!("create --name reader -v data:/data {image}"));
    refused("app", "volume data is also used by container reader");
    docker(source, "rm reader");

    docker(
        source,
        &format!("create --name sidecar --network container:app {image}"),
    );
    refused("app", "container sidecar links to app or shares its namespaces");
    refused("sidecar", "works only on one host");
    docker(source, "rm sidecar");

    let (disk, root) = (swarm.directory().join("disk"), source.data_root());
    fs::create_dir_all(disk.join("kept")).expect("failed to create the directory");
    for point in [
        root.join("volumes/data/_data/sticky"),
        root.join(format!("container/{id}/upper/layer/sticky")),
    ] {
        let point = point.display().to_string();
        run_ok("mount", &["--bind", &disk.display().to_string(), &point]);
        refused("app", &point);
        run_ok("umount", &[&point]);
    }
    assert!(disk.join("kept").exists());

    docker(target, "network rm backend");
    refused("app", "network backend not found");
    docker(target, "network create backend");

    docker(target, "volume create data");
    refused("app", "volume data already exists");
    docker(target, "volume rm data");

    let listen = || std::net::TcpListener::bind("0.0.0.0:8080").expect("failed to listen");
    let listener = shoal_cluster_tests::in_netns(&swarm.lan.namespace(target.number), listen);
    refused("app", "host port 8080/tcp is already in use");
    drop(listener);

    let volumes = target.data_root().join("volumes").display().to_string();
    run_ok("mount", &["-t", "tmpfs", "-o", "size=1m", "none", &volumes]);
    refused("app", "not enough space");
    run_ok("umount", &[&volumes]);

    // The hosts share one file system, so what the target lacks is also missing on the source.
    let missing = swarm.directory().join("missing").display().to_string();
    docker(source, &format!("create --name bound -v {missing}:/host {image}"));
    fs::remove_dir(&missing).expect("failed to remove the bind source");
    refused("bound", &format!("bind source path does not exist: {missing}"));
    docker(
        source,
        &format!("create --name driver --device {missing}:/dev/x {image}"),
    );
    refused("driver", &missing);
    docker(source, "rm bound driver");

    let empty = swarm.directory().join("empty.tar").display().to_string();
    run_ok("tar", &["-cf", &empty, "-T", "/dev/null"]);
    let other = docker(target, &format!("import {empty}"));
    docker(target, &format!("create --name app {other} none"));
    refused(&id, "is already in use by container");
    docker(target, "rm app");
}

/// Counts its runs in the volume. When it is asked to stop, it waits for the file `go`, which holds the move there.
const HELD_SCRIPT: &str = "#!/bin/sh
trap 'touch /shared/stopping; until [ -e /shared/go ]; do usleep 20000; done; exit' TERM
echo run >> /data/runs
while :; do usleep 20000; done
";

#[test]
fn one_copy_survives_crashes_and_a_partition() {
    let mut swarm = Swarm::new(Client::Docker, 1, 2);
    let registry = swarm.start_registry();
    let (image, shared) = (registry.push_shell("shell", "1"), swarm.directory().join("shared"));
    let (script, hidden) = (shared.join("run"), shared.join("hidden"));
    fs::create_dir(&shared)
        .and_then(|()| fs::write(&script, HELD_SCRIPT))
        .expect("failed to write the script");
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).expect("failed to make the script executable");
    let mounts = format!("-v /data -v {}:/shared", shared.display());
    docker(
        &swarm.hosts[1],
        &format!("run -d --rm --name app --stop-timeout 120 {mounts} {image} /shared/run"),
    );
    assert_eq!(wait_settled(&swarm, 1), 1);
    let go = || fs::write(shared.join("go"), "").expect("failed to write the file");
    let check_fence = |host: &Host| {
        for command in [
            "rm -f app",
            "restart app",
            "rename app other",
            "update --cpu-shares 2 app",
            "export app",
        ] {
            let error = host.docker(&words(command)).expect_failure();
            assert!(error.contains("is being moved"), "{command}: {error}");
        }
    };

    for (victim, runs) in [(1, 2), (2, 3)] {
        let client = begin_move(&swarm, 2, &shared);
        check_fence(&swarm.hosts[1]);
        swarm.hosts[victim].kill();
        swarm.hosts[victim].start_daemon();
        go();
        assert_ne!(client.join().expect("the client timed out").code, 0);
        assert_eq!(wait_settled(&swarm, runs), 1);
    }

    // Without the managers, the source cannot know the outcome.
    let client = begin_move(&swarm, 2, &shared);
    swarm.hosts[1].partition();
    go();
    wait_until_eq("the state", TIMEOUT, &"exited", || {
        inspect(&swarm.hosts[1], "{{.State.Status}}")
    });
    hold_for(Duration::from_millis(500), || {
        assert!(
            swarm.hosts[1]
                .docker(&["start", "app"])
                .expect_failure()
                .contains("is being moved")
        );
    });
    swarm.hosts[1].heal();
    let has_moved = client.join().expect("the client timed out").code == 0;
    let source = wait_settled(&swarm, 4);
    assert_eq!(source, if has_moved { 2 } else { 1 });

    // The move is committed, but the container cannot start until its script is back.
    let target = 3 - source;
    let client = begin_move(&swarm, target, &shared);
    fs::rename(&script, &hidden).expect("failed to hide the script");
    go();
    let has_arrived = || docker(&swarm.hosts[target], "ps -a --format {{.Names}}") == "app";
    wait_until_eq("the container is on the target", TIMEOUT, &true, || {
        has_arrived() || client.is_finished()
    });
    assert!(has_arrived(), "{:?}", client.join());
    swarm.hosts[source].kill();
    swarm.hosts[source].start_daemon();
    check_fence(&swarm.hosts[source]);
    swarm.hosts[target].kill();
    fs::rename(&hidden, &script).expect("failed to restore the script");
    swarm.hosts[target].start_daemon();
    assert_eq!(wait_settled(&swarm, 5), target);
    client.join().expect("the client timed out");

    check_removal_before_the_start(&swarm, target, &shared);
    check_failed_restart(&swarm, target, &shared);
}

/// After an abort, the source reports a failed restart, and retries it until it works or the user gives up.
fn check_failed_restart(swarm: &Swarm, source: usize, shared: &Path) {
    let (script, hidden) = (shared.join("run"), shared.join("hidden"));
    let abort = || {
        let client = begin_move(swarm, 3 - source, shared);
        fs::rename(&script, &hidden).expect("failed to hide the script");
        mover(swarm, "move cancel app")().ok();
        fs::write(shared.join("go"), "").expect("failed to write the file");
        let is_reported = || {
            mover(swarm, "move ls")()
                .ok()
                .contains("failed to restart container app")
        };
        wait_until_eq("the failure is reported", TIMEOUT, &true, is_reported);
        client
    };
    let client = abort();
    fs::rename(&hidden, &script).expect("failed to restore the script");
    assert_eq!(wait_settled(swarm, 7), source);
    assert_ne!(client.join().expect("the client timed out").code, 0);

    let client = abort();
    docker(&swarm.hosts[source], "stop app");
    fs::rename(&hidden, &script).expect("failed to restore the script");
    wait_no_move(swarm);
    assert_eq!(inspect(&swarm.hosts[source], "{{.State.Running}}"), "false");
    assert_ne!(client.join().expect("the client timed out").code, 0);
}

/// The source keeps its copy if the target's is removed before it has started, as a prune would do.
fn check_removal_before_the_start(swarm: &Swarm, source: usize, shared: &Path) {
    let (script, hidden) = (shared.join("run"), shared.join("hidden"));
    let client = begin_move(swarm, 3 - source, shared);
    fs::rename(&script, &hidden).expect("failed to hide the script");
    fs::write(shared.join("go"), "").expect("failed to write the file");
    wait_until_eq("the removal's exit code", TIMEOUT, &0, || {
        swarm.hosts[3 - source].docker(&words("rm -v app")).code
    });
    wait_until_eq("the removal is reported", TIMEOUT, &true, || {
        mover(swarm, "move ls")().ok().contains("was removed")
    });
    mover(swarm, "move cancel --force app")().ok();
    assert_ne!(client.join().expect("the client timed out").code, 0);
    wait_no_move(swarm);
    fs::rename(&hidden, &script).expect("failed to restore the script");
    docker(&swarm.hosts[source], "start app");
    assert_eq!(wait_settled(swarm, 6), source);
}

/// Starts to move `app`, and returns the client once the container has been asked to stop.
fn begin_move(swarm: &Swarm, target: usize, shared: &Path) -> JoinHandle<CommandOutput> {
    for name in ["go", "stopping"] {
        drop(fs::remove_file(shared.join(name)));
    }
    let client = thread::spawn(mover(swarm, &format!("container move app host{}", target + 1)));
    let has_begun = || shared.join("stopping").exists();
    wait_until_eq("the stop has begun", TIMEOUT, &true, || {
        has_begun() || client.is_finished()
    });
    assert!(has_begun(), "{:?}", client.join());
    client
}

/// Waits until `app` has started `runs` times and the other worker has nothing left. Returns the index of its host.
fn wait_settled(swarm: &Swarm, runs: usize) -> usize {
    wait_no_move(swarm);
    let holder = wait_for("the container has started", TIMEOUT, || {
        let logs = [1, 2].map(|index| swarm.hosts[index].docker(&["exec", "app", "cat", "/data/runs"]).out);
        logs.iter()
            .position(|log| log.lines().count() == runs)
            .map(|at| at + 1)
            .ok_or_else(|| format!("{logs:?}"))
    });
    wait_empty(&swarm.hosts[3 - holder]);
    holder
}

#[test]
fn postgresql_loses_no_committed_row() {
    let swarm = Swarm::new(Client::Docker, 1, 1);
    let registry = swarm.start_registry();
    let (image, manager, programs) = (
        registry.push_shell("shell", "1"),
        &swarm.hosts[0],
        postgresql_programs(),
    );
    // The containers use this machine's PostgreSQL and its libraries.
    let binds = ["/usr", "/lib", "/lib64"]
        .into_iter()
        .filter(|path| Path::new(path).exists());
    let binds: Vec<String> = binds
        .map(|path| format!("--mount type=bind,src={path},dst={path},readonly"))
        .collect();
    let (mounts, bin) = (
        format!("--mount src=rows,dst=/data {}", binds.join(" ")),
        programs.display(),
    );
    docker(manager, &format!("run --rm {mounts} {image} chown guest /data"));
    let setup =
        format!("{bin}/initdb -D /data/db --no-sync -A trust && echo host all all all trust >> /data/db/pg_hba.conf");
    manager
        .docker(
            &[
                &words(&format!("run --rm -u guest {mounts} {image} sh -c"))[..],
                &[setup.as_str()],
            ]
            .concat(),
        )
        .ok();
    swarm.cli_ok("node update --availability pause host2");
    let server = format!("{bin}/postgres -D /data/db -h * -c unix_socket_directories= -c shared_buffers=16MB");
    swarm.cli_ok(&format!(
        "service create -d --name db -u guest -p 5432:5432 --stop-signal SIGINT {mounts} {image} {server}"
    ));
    let (namespace, address) = (swarm.external_namespace(), manager.address());
    let query = move |sql: &str| {
        let server = format!("host={address} user=guest dbname=postgres connect_timeout=2 tcp_user_timeout=2000");
        let mut psql = Command::new("nsenter");
        psql.arg(format!("--net={}", namespace.display()))
            .arg(programs.join("psql"));
        let output = run(
            psql.args(["-XAtc", sql, &format!("{server} keepalives_idle=1")]),
            TIMEOUT,
        );
        if output.code == 0 {
            Ok(output.out)
        } else {
            Err(output.err)
        }
    };
    wait_for("the table is created", TIMEOUT, || {
        query("create table if not exists numbers (number int primary key)")
    });
    swarm.cli_ok("node update --availability active host2");
    drop(registry);

    let ((stop, stopped), (commit, commits), insert) = (mpsc::channel::<()>(), mpsc::channel(), query.clone());
    let writer = thread::spawn(move || {
        let numbers = (1_u32..).take_while(|_| stopped.try_recv() == Err(TryRecvError::Empty));
        let mut written = numbers.filter(|number| insert(&format!("insert into numbers values ({number})")).is_ok());
        written.try_for_each(|number| commit.send(number))
    });
    let mut committed = BTreeSet::new();
    let mut wait_commits = || {
        committed.extend(commits.try_iter());
        committed.extend((0..5).map(|_| commits.recv_timeout(TIMEOUT).expect("no row was committed")));
    };
    wait_commits();
    for (command, source) in [
        ("service move db.1 host2", 0),
        ("node update --availability drain --move-volumes host2", 1),
    ] {
        mover(&swarm, command)().ok();
        swarm.wait_running(0, "db", 1, &[source]);
        wait_until_eq("the old volumes", TIMEOUT, &"", || {
            docker(&swarm.hosts[source], "volume ls -q")
        });
        wait_no_move(&swarm);
        wait_commits();
    }
    drop(stop);
    writer
        .join()
        .expect("the writer panicked")
        .expect("the receiver is gone");
    committed.extend(commits.try_iter());
    let rows = wait_for("the rows are read", TIMEOUT, || query("select number from numbers"));
    let rows: BTreeSet<u32> = rows
        .lines()
        .map(|row| row.parse().expect("a row is a number"))
        .collect();
    let lost: Vec<_> = committed.difference(&rows).collect();
    assert!(lost.is_empty(), "lost {lost:?} of {} committed rows", committed.len());
}

/// Returns a function that runs a `shoal` command on the manager. The managers learn a moment after the nodes that the
/// previous move has been cleaned up.
fn mover(swarm: &Swarm, arguments: &str) -> impl FnOnce() -> CommandOutput + use<> {
    let mut command = swarm.hosts[0].client_command(Client::Shoal);
    command.args(words(arguments));
    move || {
        wait_for("the previous move has ended", TIMEOUT, || {
            match run(&mut command, 2 * TIMEOUT) {
                output if output.err.contains("has not cleaned up") => Err(output.err),
                output => Ok(output),
            }
        })
    }
}

/// Waits until no host has the directory of a move.
fn wait_no_move(swarm: &Swarm) {
    wait_for("no move is in progress", TIMEOUT, || {
        let mut paths = swarm.hosts.iter().flat_map(|host| list(host, "container"));
        paths
            .find(|path| path.to_string_lossy().contains("/container/move-"))
            .map_or(Ok(()), |path| Err(format!("{path:?}")))
    });
}

/// Waits until a host has no files of containers, volumes or moves.
fn wait_empty(host: &Host) {
    wait_until_eq("what is left", TIMEOUT, &Vec::<PathBuf>::new(), || {
        [list(host, "container"), list(host, "volumes")].concat()
    });
}

fn list(host: &Host, directory: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(host.data_root().join(directory)).expect("failed to list the directory");
    entries.flatten().map(|entry| entry.path()).collect()
}

fn words(command: &str) -> Vec<&str> {
    command.split_whitespace().collect()
}

#[track_caller]
fn docker(host: &Host, command: &str) -> String {
    host.docker(&words(command)).ok().to_owned()
}

#[track_caller]
fn exec(host: &Host, script: &str) -> String {
    host.docker(&["exec", "app", "sh", "-c", script]).ok().to_owned()
}

#[track_caller]
fn inspect(host: &Host, format: &str) -> String {
    host.docker(&["container", "inspect", "--format", format, "app"])
        .ok()
        .to_owned()
}
