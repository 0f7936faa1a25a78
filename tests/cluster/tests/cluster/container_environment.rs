//! What a container sees, and which settings it may have, compared with Docker.

use std::time::Duration;

use shoal_cluster_tests::{Swarm, wait_until_eq};

const TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn container_behaves_as_under_docker() {
    let swarm = Swarm::unjoined(1);
    let registry = swarm.start_registry();
    let (host, image) = (&swarm.hosts[0], &registry.push_shell("shell", "1"));
    let flags = "run -d --name web --entrypoint= --hostname web.example.test --health-interval 100ms \
                 --health-timeout 200ms --health-retries 1";
    let mut arguments: Vec<&str> = flags.split_whitespace().collect();
    // Only the first check hangs.
    arguments.extend([
        "--health-cmd",
        "test -e /checked || { touch /checked; sleep 777 & sleep 777; }",
    ]);
    // One line of 60,000 bytes, in characters of three bytes.
    arguments.extend([
        image,
        "sh",
        "-c",
        "echo first; yes € | head -n 20000 | tr -d '\\n'; echo; exec sleep 1d",
    ]);
    host.docker(&arguments).ok();

    let inside = |script| host.docker(&["exec", "web", "sh", "-c", script]).ok().to_owned();
    for (script, expected) in [
        ("stat -c %F /.dockerenv", "regular empty file"),
        ("readlink /etc/mtab", "/proc/mounts"),
        ("stat -c %a /etc/hosts /etc/hostname /etc/resolv.conf | uniq", "644"),
        ("tail -n 1 /etc/hosts | cut -f 2", "web.example.test web"),
        ("xargs echo < /proc/sys/net/ipv4/ping_group_range", "0 2147483647"),
    ] {
        assert_eq!(inside(script), expected, "{script}");
    }

    let status = || swarm.cli_ok("inspect -f {{.State.Health.Status}} web");
    wait_until_eq("a later check succeeds", TIMEOUT, &"healthy", status);
    let leftovers = || inside("ps -o args | grep -c '^sleep 777' || true");
    wait_until_eq("the check that timed out has left no process", TIMEOUT, &"0", leftovers);

    let line = "€".repeat(20_000);
    wait_until_eq("the last line is whole", TIMEOUT, &true, || {
        swarm.cli_ok("logs --tail 1 web") == line
    });
    let stamped = swarm.cli_ok("logs --timestamps web");
    let lines: Vec<_> = stamped
        .lines()
        .filter_map(|stamped| Some(stamped.split_once(' ')?.1))
        .collect();
    assert_eq!(lines, ["first", line.as_str()]);
}
