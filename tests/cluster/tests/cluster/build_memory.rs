//! A build step that exhausts the memory of a small host hurts nothing else.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use shoal_cluster_tests::{Client, Host, HttpPoller, Postgres, Swarm, hold_for, http_get, in_netns, wait_for};

const HOST_BYTES: u64 = 1 << 30;

/// Limits the daemon, the keeper and the containers of a host together, without swap. Returns the file that has the
/// peak of their usage.
fn limit_memory(host: &Host) -> PathBuf {
    let root = Path::new("/sys/fs/cgroup");
    let (hierarchy, limit, swap, peak) = if root.join("cgroup.controllers").exists() {
        (root.to_owned(), "memory.max", "memory.swap.max", "memory.peak")
    } else {
        (
            root.join("memory"),
            "memory.limit_in_bytes",
            "memory.swappiness",
            "memory.max_usage_in_bytes",
        )
    };
    let cgroup = hierarchy.join(host.cgroup());
    fs::write(cgroup.join(limit), HOST_BYTES.to_string()).unwrap();
    fs::write(cgroup.join(swap), "0").unwrap();
    fs::create_dir(cgroup.join("daemon")).unwrap();
    fs::write(cgroup.join("daemon/cgroup.procs"), host.pid().unwrap().to_string()).unwrap();
    cgroup.join(peak)
}

fn leadership_changes(host: &Host) -> usize {
    fs::read_to_string(host.log())
        .unwrap()
        .matches("leadership changed")
        .count()
}

#[test]
#[ignore = "a longer test; see CONTRIBUTING.md"]
fn only_the_step_dies_on_a_host_with_1_gib() {
    let swarm = Swarm::new(Client::Docker, 3, 0);
    assert_eq!(swarm.leader(0), 0);
    let host = &swarm.hosts[0];
    let peak_file = limit_memory(host);
    swarm.cli_ok("node update --availability pause host2");
    swarm.cli_ok("node update --availability pause host3");

    let registry = swarm.start_registry();
    let shell = registry.push_shell("shell", "1");
    let web = registry.push_web("web", "1");
    let database = Postgres::deploy(&swarm, host, &Postgres::stack_file(&swarm, &shell, "", &[]));
    database.pgbench(&["-i", "-s10"]);
    swarm.cli_ok(&format!(
        "service create --name web --label shoal.route=http://test:80 {web}"
    ));
    let outside = swarm.external_namespace();
    let route = host.port(80);
    let page = wait_for("the route answers", Duration::from_secs(60), || {
        in_netns(&outside, move || http_get(route)).map_err(|error| error.to_string())
    });

    let context = swarm.directory().join("context");
    fs::create_dir(&context).unwrap();
    // dd fills a buffer of one block.
    let dockerfile = format!("FROM {shell}\nRUN dd if=/dev/zero of=/dev/null bs=1500M count=1\n");
    fs::write(context.join("Dockerfile"), dockerfile).unwrap();

    let containers = swarm.cli_ok("ps -q");
    let changes: Vec<usize> = swarm.hosts.iter().map(leadership_changes).collect();
    assert_ne!(changes[0], 0, "the log should show elections");
    let poller = HttpPoller::start(outside, vec![route], 50);
    let mut builds = 0;
    std::thread::scope(|scope| {
        // pgbench fails if it loses a connection.
        scope.spawn(|| println!("{}", database.pgbench(&["-n", "-c4", "-R200", "-T30"])));
        hold_for(Duration::from_secs(30), || {
            let error = host.shoal(&["build", &context.to_string_lossy()]).expect_failure();
            assert!(error.contains("ran out of memory"), "{error}");
            assert!(error.contains(" MiB: "), "the limit should be below 1 GiB: {error}");
            builds += 1;
        });
    });

    let requests = poller.finish();
    assert!(!requests.is_empty());
    for request in &requests {
        assert_eq!(request.response.as_ref().ok(), Some(&page), "{request:?}");
    }
    assert_eq!(swarm.cli_ok("ps -q"), containers);
    assert_eq!(swarm.hosts.iter().map(leadership_changes).collect::<Vec<_>>(), changes);
    println!(
        "{builds} steps were killed during {} requests and {} transactions; the host's peak was {} bytes",
        requests.len(),
        database.check_balances(),
        fs::read_to_string(peak_file).unwrap_or_default().trim()
    );
}
