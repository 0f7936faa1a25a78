//! An attached client gets every byte however slowly it reads, or it fails.

use std::fs::{self, File};
use std::io::Read as _;
use std::process::{Child, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use shoal_cluster_tests::{Client, Follower, Host, Swarm, hold_for, wait_until_eq};

const TIMEOUT: Duration = Duration::from_secs(60);
const CLIENTS: [Client; 2] = [Client::Docker, Client::Shoal];

/// Much more than all buffers between a container and a client hold.
const LARGE_BYTES: usize = 16 << 20;
/// Enough to fill the client's socket, but not the keeper's queue.
const QUEUED_BYTES: usize = 1_000_000;

/// Starts a host that has the image `shell`.
fn start_host() -> Swarm {
    let swarm = Swarm::unjoined(1);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    swarm.cli_ok(&format!("pull {image}"));
    swarm.cli_ok(&format!("tag {image} shell"));
    swarm
}

/// Starts a client whose output nobody reads yet.
fn spawn(host: &Host, client: Client, command_line: &str, input: Stdio) -> Child {
    let mut command = host.client_command(client);
    command
        .args(command_line.split(' '))
        .stdin(input)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap()
}

/// Like `spawn`, but waits for the first byte of the output, and consumes it.
fn stall(host: &Host, client: Client, command_line: &str) -> Child {
    let mut child = spawn(host, client, command_line, Stdio::null());
    child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    child
}

/// Returns a stalled client whose container has exited and is removed.
fn outlive_container(host: &Host, client: Client) -> Child {
    let child = stall(
        host,
        client,
        &format!("run --rm --name brief --network none shell head -c {QUEUED_BYTES} /dev/zero"),
    );
    wait_until_eq("the container is removed", TIMEOUT, &"", || {
        host.docker(&["ps", "-aqf", "name=brief"]).out
    });
    child
}

#[test]
fn a_slow_client_gets_every_byte() {
    let swarm = start_host();
    let (host, path) = (&swarm.hosts[0], swarm.directory().join("data"));
    let mut data = vec![0; LARGE_BYTES];
    File::open("/dev/urandom").unwrap().read_exact(&mut data).unwrap();
    // A terminal translates newlines.
    data.retain(|byte| *byte != b'\n');
    fs::write(&path, &data).unwrap();
    let options = format!("--network none --log-driver none -v {}:/data:ro shell", path.display());
    swarm.cli_ok(&format!("run -d --name idle {options} sleep 600"));
    let commands = [
        format!("run --rm -i {options} cat"),
        format!("run --rm -t {options} cat /data"),
        "exec -i idle cat".to_owned(),
        "exec -t idle cat /data".to_owned(),
    ];
    for client in CLIENTS {
        let start = |line: &String| spawn(host, client, line, File::open(&path).unwrap().into());
        let mut children = commands.each_ref().map(start);
        for child in &mut children {
            child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        }
        hold_for(Duration::from_millis(300), || {});
        for (child, line) in children.into_iter().zip(&commands) {
            let output = child.wait_with_output().unwrap();
            assert!(
                output.status.success(),
                "{client:?} {line}: {}",
                String::from_utf8_lossy(&output.stderr)
            );
            assert!(
                output.stdout == data[1..],
                "{client:?} {line}: {} of {} bytes",
                output.stdout.len(),
                data.len()
            );
        }
        let output = outlive_container(host, client).wait_with_output().unwrap();
        assert_eq!(
            (output.status.code(), 1 + output.stdout.len()),
            (Some(0), QUEUED_BYTES),
            "{client:?}"
        );
    }

    for end in ["stop -t 0", "kill", "rm -f"] {
        let child = stall(
            host,
            Client::Docker,
            &format!("run --rm --name endless {options} cat /dev/zero"),
        );
        swarm.cli_ok("exec idle true");
        swarm.cli_ok(&format!("{end} endless"));
        assert_eq!(child.wait_with_output().unwrap().status.code(), Some(137), "{end}");
    }
}

#[test]
fn a_client_fails_if_the_daemon_or_the_keeper_ends_its_stream() {
    let mut swarm = start_host();
    let assert_failed = |child: Child, message: &str| {
        let output = child.wait_with_output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && error.contains(message),
            "{}: {error}",
            output.status
        );
    };

    for (flags, name) in [("-d", "plain"), ("-dt", "terminal")] {
        swarm
            .cli(
                0,
                &[
                    "run",
                    flags,
                    "--name",
                    name,
                    "--network=none",
                    "shell",
                    "sh",
                    "-c",
                    "echo up; sleep 600",
                ],
            )
            .ok();
    }
    let mut followers = Vec::new();
    for client in CLIENTS {
        for line in ["logs -f plain", "logs -f terminal", "events --since 0"] {
            let mut follower = Follower::start(swarm.hosts[0].client_command(client).args(line.split(' ')));
            follower.wait("output", TIMEOUT, |lines| !lines.is_empty());
            followers.push(follower);
        }
    }
    assert_eq!(swarm.hosts[0].stop(), Some(0));
    for mut follower in followers {
        assert_ne!(follower.wait_exit(TIMEOUT), 0, "{:?}", follower.seen());
    }

    swarm.hosts[0].start_daemon();
    let late = CLIENTS.map(|client| outlive_container(&swarm.hosts[0], client));
    let execs = CLIENTS.map(|client| stall(&swarm.hosts[0], client, "exec plain cat /dev/zero"));
    swarm.hosts[0].kill();
    for child in late.into_iter().chain(execs) {
        assert_failed(child, "");
    }

    swarm.hosts[0].start_daemon();
    let line = format!("run --rm --network none --log-driver none shell head -c {LARGE_BYTES} /dev/zero");
    let runs = CLIENTS.map(|client| stall(&swarm.hosts[0], client, &line));
    let pid = swarm.cli_ok("inspect --format {{.State.Pid}} plain");
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let keeper = status
        .lines()
        .find_map(|line| line.strip_prefix("PPid:"))
        .unwrap()
        .trim()
        .parse()
        .unwrap();
    kill(Pid::from_raw(keeper), Signal::SIGKILL).unwrap();
    for child in runs {
        assert_failed(child, "the output is incomplete");
    }
}
