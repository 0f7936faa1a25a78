//! Tasks with the container label `shoal.compose.container`: their health, names, files and hooks.

use std::time::Duration;

use shoal_cluster_tests::{Client, Swarm, run_ok, wait_for, wait_until_eq};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Creates the service `name` of the project `shop`, which runs a shell script.
fn create(swarm: &Swarm, name: &str, flags: &[&str], image: &str, script: &str) {
    let common = format!(
        "service create -d --name {name} --network net --stop-signal KILL --update-monitor 1ms \
         --container-label shoal.compose.container=first --container-label com.docker.compose.project=shop \
         --container-label com.docker.compose.service={name}"
    );
    let mut arguments: Vec<&str> = common.split_whitespace().collect();
    arguments.extend(flags);
    arguments.extend([image, "sh", "-c", script]);
    swarm.cli(0, &arguments).ok();
}

/// Waits until the newest task of a service has this state, reason and error.
#[track_caller]
fn wait_status(swarm: &Swarm, service: &str, expected: &str) {
    wait_until_eq("the task's status", TIMEOUT, &expected, || {
        let tasks = swarm.cli(0, &["service", "ps", "-q", service]).out;
        let task = swarm.cli(0, &["inspect", tasks.lines().next().unwrap_or_default()]).out;
        let task: serde_json::Value = serde_json::from_str(&task).unwrap_or_default();
        let fields = ["State", "Reason", "Err"].map(|field| task[0]["Status"][field].as_str());
        fields.into_iter().flatten().collect::<Vec<_>>().join(" ")
    });
}

/// Waits until a script prints this in the service's container on `host`.
#[track_caller]
fn wait_prints(swarm: &Swarm, host: usize, service: &str, script: &str, expected: &str) {
    wait_until_eq(script, TIMEOUT, &expected, || {
        swarm.exec_in_task(service, host, script).out.trim().to_owned()
    });
}

#[test]
fn an_unhealthy_container_keeps_running_and_is_reachable() {
    let mut swarm = Swarm::new(Client::Shoal, 1, 1);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    swarm.cli_ok("network create -d overlay net");
    let mut flags = vec![
        "--health-cmd",
        "cat /ready",
        "--health-interval",
        "100ms",
        "--health-retries",
        "1",
    ];
    flags.extend([
        "--constraint",
        "node.hostname==host2",
        "-p",
        "8080:80",
        "--label",
        "shoal.route=http://test:80",
    ]);
    // This httpd takes only numeric addresses.
    let script = "echo run >> /index.html; httpd -h / -p 80; own=$(ping -c 1 db | head -1 | tr '()' : | cut -d: -f2); \
                  httpd -f -h / -p $own:81";
    create(&swarm, "db", &flags, &image, script);
    create(
        &swarm,
        "app",
        &["--constraint", "node.hostname==host1"],
        &image,
        "sleep 600",
    );
    let unhealthy = "unhealthy unhealthy: cat: can't open '/ready': No such file or directory";
    wait_status(&swarm, "db", &format!("starting {unhealthy}"));

    let hostname = swarm.exec_in_task("db", 1, "hostname").ok().to_owned();
    let virtual_ip = swarm.cli_ok("service inspect -f {{range(.Endpoint.VirtualIPs)}}{{.Addr}},{{end}} db");
    let virtual_ip = virtual_ip.rsplit(',').nth(1).unwrap().split('/').next().unwrap();
    let reaches_all = |swarm: &Swarm| {
        for name in ["db", "shop-db-1", &hostname, virtual_ip] {
            wait_prints(swarm, 0, "app", &format!("timeout 2 wget -qO- {name}:81"), "run");
        }
        assert_eq!(swarm.wait_responses(0, 8080, 1), ["run".to_owned()].into());
    };
    reaches_all(&swarm);
    let address = swarm.exec_in_task("app", 0, "ping -c 1 db | head -1").ok().to_owned();
    assert!(!address.contains(&format!("({virtual_ip})")), "{address}");
    let is_routed = |swarm: &Swarm| super::routes::curl(swarm, 0, "-m 1 http://test").out.trim() == "run";
    assert!(!is_routed(&swarm));

    swarm.exec_in_task("db", 1, "touch /ready").ok();
    wait_status(&swarm, "db", "running");
    wait_until_eq("the route serves", TIMEOUT, &true, || is_routed(&swarm));
    swarm.exec_in_task("db", 1, "rm /ready").ok();
    wait_status(&swarm, "db", &format!("running {unhealthy}"));
    wait_until_eq("the route stops serving", TIMEOUT, &false, || is_routed(&swarm));

    swarm.hosts[1].kill();
    swarm.hosts[1].start_daemon();
    wait_status(&swarm, "db", &format!("starting {unhealthy}"));
    reaches_all(&swarm);
    swarm.cli_ok("service update -d --force db");
    wait_until_eq("the update ends", TIMEOUT, &"completed", || {
        swarm
            .cli(0, &["service", "inspect", "-f", "{{.UpdateStatus.State}}", "db"])
            .out
            .trim()
            .to_owned()
    });
}

#[test]
fn a_container_keeps_its_files_until_the_label_changes() {
    let mut swarm = Swarm::new(Client::Shoal, 1, 0);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    swarm.cli_ok("network create -d overlay net");
    let post_start = r#"shoal.post-start=[{"command": ["sh", "-c", "echo -n $MARK >> hooks"],
        "environment": ["MARK=+"], "working_dir": "/data"}]"#;
    let pre_stop = r#"shoal.pre-stop=[{"command": ["sh", "-c", "echo -n - >> /data/hooks"]}]"#;
    let post_start = post_start.replace('\n', "");
    let mut flags = vec!["--mount", "type=volume,dst=/data", "--update-order", "start-first"];
    flags.extend(["--container-label", &post_start, "--container-label", pre_stop]);
    create(&swarm, "app", &flags, &image, "echo run | tee -a /runs; sleep 600");
    create(&swarm, "once", &["--restart-condition", "none"], &image, "exit 1");
    wait_status(&swarm, "app", "running");
    wait_status(&swarm, "once", "failed task: non-zero exit (1)");
    let once = swarm.cli_ok("service ps -q once");
    let identity = "echo $(hostname) $(hostname -i)";
    let first = swarm.exec_in_task("app", 0, identity).ok().to_owned();
    let has_run = |swarm: &Swarm, expected: &str| {
        wait_prints(swarm, 0, "app", "echo $(wc -l < /runs) $(cat /data/hooks)", expected);
        wait_status(swarm, "app", "running");
    };
    has_run(&swarm, "1 +");

    swarm.cli_ok("service update -d --force app");
    has_run(&swarm, "2 +-+");
    swarm.cli_ok("service update -d --label-add shoal.stopped=true app");
    wait_status(&swarm, "app", "shutdown");
    swarm.cli_ok("service update -d --label-rm shoal.stopped app");
    has_run(&swarm, "3 +-+-+");
    let hostname = first.split(' ').next().unwrap();
    swarm.cli_ok(&format!("kill {hostname}"));
    has_run(&swarm, "4 +-+-++");
    assert_eq!(swarm.cli_ok("service logs --raw app").lines().count(), 4);

    // A task that cannot be created loses nothing.
    swarm.cli_ok("service update -d --user nobody-at-all app");
    wait_for("a task is rejected", TIMEOUT, || {
        let tasks = swarm.cli_ok("service ps --no-trunc app");
        if tasks.contains("nobody-at-all") {
            Ok(())
        } else {
            Err(tasks)
        }
    });
    swarm.cli_ok("service update -d --user 0 app");
    has_run(&swarm, "5 +-+-++-+");
    swarm.hosts[0].power_cycle();
    has_run(&swarm, "6 +-+-++-++");
    assert_eq!(swarm.exec_in_task("app", 0, identity).ok(), first);
    assert_eq!(swarm.cli_ok("service ps -q once"), once);
    let changes = swarm.hosts[0].docker(&["diff", hostname]);
    assert!(changes.ok().lines().any(|line| line == "A /runs"), "{changes:?}");

    let one_off = swarm.cli(
        0,
        &["service", "run", "app", "sh", "-c", "hostname; ls /runs /data/hooks"],
    );
    assert!(
        !one_off.out.contains(hostname) && !one_off.out.contains('/') && one_off.code != 0,
        "{one_off:?}"
    );

    // An earlier value of the label does not bring its files back.
    for value in ["second", "first"] {
        swarm.cli_ok(&format!(
            "service update --container-label-add shoal.compose.container={value} app"
        ));
        has_run(&swarm, "1 +");
    }
    swarm.cli_ok("service rm app once");
    let layers = swarm.hosts[0].data_root().join("worker/kept-layers");
    wait_until_eq("the layers are deleted", TIMEOUT, &0, || {
        std::fs::read_dir(&layers).unwrap().count()
    });
}

#[test]
fn a_container_that_finds_no_space_for_its_layer_leaves_nothing() {
    let swarm = Swarm::new(Client::Shoal, 1, 0);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    swarm.cli_ok("network create -d overlay net");
    let containers = swarm.hosts[0].data_root().join("container");
    let mount_point = containers.display().to_string();
    // The container's directory takes the last inode, so the link to its layer fails.
    run_ok("mount", &["-t", "tmpfs", "-o", "nr_inodes=2", "none", &mount_point]);
    let volume = "type=volume,src=scratch,dst=/scratch,volume-opt=type=tmpfs,volume-opt=device=tmpfs";
    create(&swarm, "app", &["--mount", volume], &image, "sleep 600");
    wait_for("the link fails", TIMEOUT, || {
        let log = std::fs::read_to_string(swarm.hosts[0].log()).unwrap();
        if log.contains("/upper: No space left on device") {
            Ok(())
        } else {
            Err(log)
        }
    });
    swarm.cli_ok("service rm app");
    wait_until_eq("no directory remains", TIMEOUT, &0, || {
        std::fs::read_dir(&containers).unwrap().count()
    });
    let data = swarm.hosts[0].data_root().join("volumes/scratch/_data");
    wait_until_eq("the volume is unmounted", TIMEOUT, &false, || {
        let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap();
        mounts.contains(data.to_str().unwrap())
    });
    run_ok("umount", &[&mount_point]);
}

#[test]
fn the_hosts_proc_can_be_mounted_below_its_root() {
    let swarm = Swarm::unjoined(1);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    let mounts = "-v /:/host:ro -v /proc:/host/proc:ro";
    assert_eq!(
        swarm.cli_ok(&format!("run --rm {mounts} {image} cat /host/proc/sys/kernel/ostype")),
        "Linux"
    );
}
