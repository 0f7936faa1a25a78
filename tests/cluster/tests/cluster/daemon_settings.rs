//! The daemon's defaults reach containers, security settings either take effect or prevent startup, and starting a
//! second daemon does no harm.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};
use shoal_cluster_tests::{Client, CommandOutput, Host, Swarm, binary, run};

/// Runs a daemon that is expected to exit. It keeps everything in `directory` unless `flags` say otherwise.
fn other_daemon(host: &Host, directory: &Path, config: &str, flags: &[&str]) -> CommandOutput {
    let directory = directory.join("other");
    fs::create_dir_all(&directory).expect("failed to create the directory");
    let socket = format!(r#""hosts": ["unix://{}/api.sock"]"#, directory.display());
    let config = format!(r#"{{"data-root": "data", "exec-root": "exec", "pidfile": "pid", {config} {socket}}}"#);
    fs::write(directory.join("daemon.json"), config).expect("failed to write the configuration");
    let mut command = host.command(&binary("shoald").to_string_lossy());
    run(
        command
            .current_dir(directory)
            .arg("--config-file=daemon.json")
            .args(flags),
        Duration::from_secs(30),
    )
}

/// Asserts that the data root has files of this name, and only in directories that other users cannot enter.
fn assert_private(host: &Host, name: &str) {
    let find = |filter: &[&str]| {
        let mut command = host.command("find");
        command
            .arg(host.data_root())
            .args(["-ignore_readdir_race", "-mindepth", "1"])
            .args(filter);
        run(command.args(["-name", name, "-print"]), Duration::from_secs(30))
            .ok()
            .to_owned()
    };
    assert_ne!(find(&[]), "", "{name}");
    assert_eq!(find(&["-type", "d", "!", "-perm", "/011", "-prune", "-o"]), "");
}

#[test]
fn second_daemon_exits_without_side_effects() {
    let mut swarm = Swarm::unjoined(1);
    let registry = swarm.start_registry();
    swarm.cli_ok(&format!(
        "run -d --name kept {} sleep 1d",
        registry.push_shell("shell", "1")
    ));
    let state = |swarm: &Swarm| swarm.cli_ok("inspect kept --format {{.State.Status}},{{.State.Pid}}");
    let before = state(&swarm);
    let startup_error =
        |swarm: &Swarm, flag: &str| other_daemon(&swarm.hosts[0], swarm.directory(), "", &[flag]).expect_failure();
    let exec_root = format!("--exec-root={}", swarm.hosts[0].exec_root().display());
    for (flag, reason) in [
        (
            &format!("--data-root={}", swarm.hosts[0].data_root().display()),
            "another shoald is using the data-root",
        ),
        (&exec_root, "another shoald is using the exec-root"),
        (
            &format!("--host=unix://{}", swarm.hosts[0].socket().display()),
            "another daemon is listening",
        ),
    ] {
        let startup_error = startup_error(&swarm, flag);
        assert!(startup_error.contains(reason), "{startup_error}");
    }
    assert!(
        !swarm.directory().join("other/exec/keeper").exists(),
        "the second daemon started a keeper"
    );

    // The containers also outlive a stopped daemon, and still belong to its data root.
    swarm.hosts[0].stop();
    let startup_error = startup_error(&swarm, &exec_root);
    assert!(startup_error.contains(&format!(
        "containers of the data-root {}",
        swarm.hosts[0].data_root().display()
    )));
    swarm.hosts[0].start_daemon();
    assert_eq!(state(&swarm), before);
}

#[test]
fn security_settings_apply_or_prevent_startup() {
    let mut swarm = Swarm::new(Client::Docker, 1, 0);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    let other = |config: &str, flags: &[&str]| other_daemon(&swarm.hosts[0], swarm.directory(), config, flags);
    assert_eq!(other("", &["--validate"]).code, 0);
    for (config, name) in [
        (r#""userns-remap": "no-such-user","#, "--userns-remap"),
        (r#""authorization-plugins": ["opa"],"#, "authorization-plugins"),
        (
            r#""tlsverify": true, "tlscert": "missing.pem","#,
            "--tlscert missing.pem",
        ),
    ] {
        for flags in [&["--validate"][..], &[]] {
            let error = other(config, flags).expect_failure();
            assert!(error.contains(name), "{error}");
        }
    }
    // In a new user namespace, the process is nobody.
    let mut unprivileged = swarm.hosts[0].command("unshare");
    unprivileged
        .current_dir(swarm.directory().join("other"))
        .arg("--user")
        .arg(binary("shoald"));
    unprivileged.arg("--config-file=daemon.json");
    assert!(
        run(&mut unprivileged, Duration::from_secs(30))
            .expect_failure()
            .contains("run this command as root")
    );
    assert!(
        !swarm.directory().join("other/data").exists(),
        "a daemon that failed to start created its data root"
    );

    let profile = swarm.directory().join("seccomp.json");
    let rule = r#"{"names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_ERRNO"}"#;
    let text = format!(r#"{{"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{rule}]}}"#);
    fs::write(&profile, text).expect("failed to write the profile");
    let flags = ["--group=4242", "--no-new-privileges", "--default-ulimit=nofile=321:654"].map(str::to_owned);
    swarm.hosts[0].restart_with_all(
        flags
            .into_iter()
            .chain([format!("--seccomp-profile={}", profile.display())]),
    );
    assert_eq!(
        fs::metadata(swarm.hosts[0].socket())
            .expect("the socket should exist")
            .gid(),
        4242
    );
    let script = "ulimit -n; ulimit -Hn; grep NoNewPrivs /proc/self/status; mkdir /new 2>/dev/null || echo denied";
    let confined = "321\n654\nNoNewPrivs:\t1\ndenied";
    assert_eq!(
        swarm.cli(0, &["run", "--rm", &image, "sh", "-c", script]).ok(),
        confined
    );
    swarm.cli_ok(&format!("service create -d --name app {image} sleep 1d"));
    assert_eq!(swarm.exec_in_task("app", 0, script).ok(), confined);
    swarm.exec_in_task("app", 0, "touch /written").ok();
    for name in ["sh", "written", "record.json"] {
        assert_private(&swarm.hosts[0], name);
    }
    assert!(
        swarm
            .cli_ok("info --format {{.SecurityOptions}}")
            .contains("name=no-new-privileges")
    );
}

#[test]
fn container_defaults_apply_to_containers_and_tasks() {
    let mut swarm = Swarm::new(Client::Docker, 1, 0);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    swarm.cli_ok(&format!("create --name earlier {image} df -k /dev/shm"));
    let cdi = swarm.directory().join("cdi");
    fs::create_dir(&cdi).expect("failed to create the directory");
    let device = r#"{"name": "zero", "containerEdits": {"deviceNodes": [{"path": "/dev/zero"}]}}"#;
    let text = format!(r#"{{"cdiVersion": "0.6.0", "kind": "example.org/device", "devices": [{device}]}}"#);
    fs::write(cdi.join("example.json"), text).expect("failed to write the CDI specification");
    let flags = [
        "--build-memory=32m",
        "--default-shm-size=2m",
        "--default-ipc-mode=shareable",
        "--default-cgroupns-mode=host",
    ];
    swarm.hosts[0].restart_with_all(
        flags
            .map(str::to_owned)
            .into_iter()
            .chain([format!("--cdi-spec-dir={}", cdi.display())]),
    );

    swarm.cli_ok(&format!("run -d --name later {image} sleep 1d"));
    swarm.cli_ok(&format!("service create -d --name app {image} sleep 1d"));
    let shm_size = "df -k /dev/shm | awk 'END { print $2 }'";
    assert_eq!(swarm.cli(0, &["exec", "later", "sh", "-c", shm_size]).ok(), "2048");
    assert_eq!(swarm.exec_in_task("app", 0, shm_size).ok(), "2048");
    assert!(
        swarm.cli_ok("start -a earlier").contains(" 65536 "),
        "an existing container should keep its size"
    );
    for container in ["later", &swarm.cli_ok("ps -q --filter is-task=true")] {
        let modes = swarm.cli_ok(&format!(
            "inspect -f {{{{.HostConfig.IpcMode}}}},{{{{.HostConfig.CgroupnsMode}}}} {container}"
        ));
        assert_eq!(modes, "shareable,host", "{container}");
    }

    let mut curl = swarm.hosts[0].command("curl");
    curl.args(["-sS", "--unix-socket"])
        .arg(swarm.hosts[0].socket())
        .arg("http://localhost/info");
    let info: Value = serde_json::from_str(run(&mut curl, Duration::from_secs(30)).ok()).expect("info is JSON");
    assert_eq!(info["CDISpecDirs"], json!([cdi]));
    assert_eq!(
        info["DiscoveredDevices"],
        json!([{ "Source": "cdi", "ID": "example.org/device=zero" }])
    );

    let context = swarm.directory().join("context");
    fs::create_dir(&context).expect("failed to create the directory");
    let step = "grep -x 1000 /proc/self/oom_score_adj && dd if=/dev/zero of=/dev/null bs=64M count=1";
    fs::write(context.join("Dockerfile"), format!("FROM {image}\nRUN {step}\n"))
        .expect("failed to write the Dockerfile");
    let error = swarm.hosts[0]
        .shoal(&["build", &context.to_string_lossy()])
        .expect_failure();
    assert!(
        error.contains("ran out of memory") && error.contains("may use 32 MiB"),
        "{error}"
    );
    let background = format!("{}/background", swarm.hosts[0].cgroup());
    let weight = fs::read_to_string(format!("/sys/fs/cgroup/{background}/cpu.weight"))
        .or_else(|_| fs::read_to_string(format!("/sys/fs/cgroup/cpu/{background}/cpu.shares")))
        .expect("failed to read the CPU weight");
    assert!(matches!(weight.trim(), "10" | "102"), "{weight}");
}

#[test]
fn cli_finds_shoald_on_the_docker_socket() {
    let swarm = Swarm::unjoined(1);
    let script = r#"mount -t tmpfs none /var/run && ln -s "$1" /var/run/docker.sock && "$0" info --format {{.Name}}"#;
    let mut command = std::process::Command::new("unshare");
    command
        .args(["--mount", "sh", "-c", script])
        .arg(binary("shoal"))
        .arg(swarm.hosts[0].socket());
    command
        .env_clear()
        .env("PATH", "/usr/bin:/bin")
        .env("DOCKER_CONFIG", swarm.directory().join("client"));
    assert_eq!(run(&mut command, Duration::from_secs(30)).ok(), "host1");
}
