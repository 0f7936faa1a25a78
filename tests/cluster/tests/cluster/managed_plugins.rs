//! Managed plugins: Debian's rclone packaged as a volume plugin, and mock CSI and log plugins.

use std::fs::{self, File};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::sys::socket::{getsockopt, sockopt};
use nix::unistd::Pid;
use serde_json::{Value, json};
use shoal_cluster_tests::{Client, Engine, Host, Storage, Swarm, run, run_ok, wait_for, wait_until_eq};

const TIMEOUT: Duration = Duration::from_secs(40);
const SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/managed_plugins");

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

/// Runs a command that must fail, and checks its message.
#[track_caller]
fn refused(swarm: &Swarm, line: &str, reason: &str) {
    let message = swarm.cli(0, &words(line)).expect_failure();
    assert!(message.contains(reason), "{line}: {message}");
}

/// Runs a command with `answer` as its input. Returns whether it succeeded, and its output.
fn answering(swarm: &Swarm, client: Client, line: &str, answer: &str) -> (bool, String) {
    let input = swarm.directory().join("answer");
    fs::write(&input, format!("{answer}\n")).unwrap();
    let mut command = swarm.hosts[0].client_command(client);
    let output = command
        .args(words(line))
        .stdin(File::open(input).unwrap())
        .output()
        .unwrap();
    (
        output.status.success(),
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
    )
}

/// Returns the process that listens on a plugin's socket.
fn plugin_pid(swarm: &Swarm, name: &str) -> Result<Pid, String> {
    let found: Value = serde_json::from_str(&swarm.cli_ok(&format!("plugin inspect {name}"))).unwrap();
    let (id, socket) = (
        found[0]["Id"].as_str().unwrap(),
        found[0]["Config"]["Interface"]["Socket"].as_str().unwrap(),
    );
    let path = swarm.hosts[0].exec_root().join("plugin").join(&id[..12]).join(socket);
    let stream = UnixStream::connect(path).map_err(|error| error.to_string())?;
    Ok(Pid::from_raw(
        getsockopt(&stream, sockopt::PeerCredentials).unwrap().pid(),
    ))
}

fn plugin_mounts(host: &Host) -> usize {
    let directory = host.data_root().join("plugins").display().to_string();
    fs::read_to_string("/proc/self/mountinfo")
        .unwrap()
        .lines()
        .filter(|line| line.contains(&directory))
        .count()
}

/// Creates the plugin `name` from Debian's rclone, pushes it and removes it. It sees the directory `files` as `/data`.
fn publish_rclone(swarm: &Swarm, name: &str, files: &Path) {
    let directory = swarm.directory().join("rclone");
    fs::create_dir_all(directory.join("rootfs")).unwrap();
    let programs = "/usr/bin/rclone /usr/bin/fusermount /usr/bin/fusermount3";
    let copy = format!(
        r#"cp -Ln --parents {programs} $(ldd {programs} | grep -o '/lib[^ ]*' | sort -u) "$0"; test -x "$0/usr/bin/rclone""#
    );
    run_ok("sh", &["-c", &copy, &directory.join("rootfs").to_string_lossy()]);
    let config = json!({
        "description": name,
        "entrypoint": ["/usr/bin/rclone", "serve", "docker", "--base-dir=/mnt", "--cache-dir=/mnt/.cache", "--config=/rclone.conf"],
        "env": [{"name": "RCLONE_VERBOSE", "settable": ["value"], "value": "0"}],
        "interface": {"socket": "rclone.sock", "types": ["docker.volumedriver/1.0"]},
        "linux": {"capabilities": ["CAP_SYS_ADMIN"], "devices": [{"path": "/dev/fuse"}]},
        "mounts": [{"source": files, "destination": "/data", "type": "bind", "options": ["rbind"]}],
        "network": {"type": "host"},
        "propagatedMount": "/mnt"
    });
    fs::write(directory.join("config.json"), config.to_string()).unwrap();
    swarm.cli_ok(&format!("plugin create {name} {}", directory.display()));
    swarm.cli_ok(&format!("plugin push {name}"));
    swarm.cli_ok(&format!("plugin rm {name}"));
}

/// Removes the mounts from rclone's state, once only one is left. Version 1.60 deadlocks when it restores a mount.
fn forget_rclone_mounts(swarm: &Swarm) {
    let directory = swarm.hosts[0]
        .data_root()
        .join("plugins")
        .join(swarm.cli_ok("plugin ls -q --no-trunc"));
    let path = directory.join("propagated-mount/.cache/docker-plugin.state");
    let mut volumes = wait_for("one volume is mounted", TIMEOUT, || {
        let text = fs::read_to_string(&path).unwrap_or_default();
        let volumes: Vec<Value> = serde_json::from_str(&text).unwrap_or_default();
        let mounted = volumes.iter().filter(|volume| volume["mounts"][0].is_string()).count();
        if mounted == 1 { Ok(volumes) } else { Err(text) }
    });
    volumes.iter_mut().for_each(|volume| volume["mounts"] = json!([]));
    fs::write(path, json!(volumes).to_string()).unwrap();
}

#[test]
fn rclone_serves_volumes_through_restarts_and_an_upgrade() {
    let mut swarm = Swarm::new(Client::Docker, 1, 0);
    let registry = swarm.start_registry();
    let (image, files) = (registry.push_shell("shell", "1"), swarm.directory().join("files"));
    let [first, second] = ["1", "2"].map(|tag| format!("{}/rclone:{tag}", swarm.registry()));
    fs::create_dir(&files).unwrap();
    publish_rclone(&swarm, &first, &files);
    let install = format!("plugin install --alias rclone {first} RCLONE_VERBOSE=1");
    let (installed, prompt) = answering(&swarm, Client::Docker, &install, "n");
    assert!(
        !installed && prompt.contains("device: [/dev/fuse]") && prompt.contains("[CAP_SYS_ADMIN]"),
        "{prompt}"
    );
    let (installed, output) = answering(&swarm, Client::Docker, &install, "y");
    assert!(installed, "{output}");

    swarm.cli_ok("volume create -d rclone -o remote=/data files");
    let script = "n=$(ls /v | grep -c run); echo $n > /v/run$n; exec sleep 1d";
    let writer = words("run -d --name writer --restart always --stop-signal KILL -v files:/v");
    swarm
        .cli(0, &[&writer[..], &[&image, "sh", "-c", script]].concat())
        .ok();
    let read = |name: &str| fs::read_to_string(files.join(name)).unwrap_or_default();
    wait_until_eq("the container's file", TIMEOUT, &"0\n", || read("run0"));
    let mount = "type=volume,src=shared,dst=/v,volume-driver=rclone,volume-opt=remote=/data";
    swarm.cli_ok(&format!(
        "service create -d --name reader --stop-signal KILL --mount {mount} {image} sleep 1d"
    ));
    assert_eq!(swarm.exec_in_task("reader", 0, "cat /v/run0").ok(), "0");
    swarm.cli_ok("service rm reader");
    refused(&swarm, "plugin disable rclone", "plugin rclone:latest is in use");
    refused(&swarm, "plugin rm rclone", "plugin rclone:latest is in use");

    // A new daemon adopts the plugin, and does not list it as a container.
    let pid = plugin_pid(&swarm, "rclone").unwrap();
    swarm.hosts[0].kill();
    swarm.hosts[0].start_daemon();
    assert_eq!(swarm.cli_ok("exec writer cat /v/run0"), "0");
    assert_eq!(plugin_pid(&swarm, "rclone"), Ok(pid));
    wait_until_eq("the list of containers", TIMEOUT, &"writer", || {
        swarm.cli_ok("ps -a --format {{.Names}}")
    });

    // The plugin's dead FUSE mount must not keep it from mounting the volume again.
    forget_rclone_mounts(&swarm);
    kill(pid, Signal::SIGKILL).unwrap();
    wait_until_eq("whether the plugin restarted", TIMEOUT, &Ok::<_, String>(true), || {
        plugin_pid(&swarm, "rclone").map(|new| new != pid)
    });
    let reader = format!("run --rm -v files:/v {image} cat /v/run0");
    assert_eq!(swarm.cli_ok(&reader), "0");

    // After a host shutdown, the restarted container finds its volume.
    swarm.hosts[0].shoal(&["system", "shutdown"]).ok();
    assert!(plugin_pid(&swarm, "rclone").is_err() && plugin_mounts(&swarm.hosts[0]) == 0);
    swarm.hosts[0].stop();
    swarm.hosts[0].start_daemon();
    wait_until_eq("the restarted container's file", TIMEOUT, &"1\n", || read("run1"));

    publish_rclone(&swarm, &second, &files);
    swarm.cli_ok("rm -f writer");
    swarm.cli_ok("plugin disable -f rclone");
    swarm.cli_ok(&format!(
        "plugin upgrade --grant-all-permissions --skip-remote-check rclone {second}"
    ));
    swarm.cli_ok("plugin enable rclone");
    let described = swarm.cli_ok("plugin inspect -f {{.Config.Description}}{{.Settings.Env}} rclone");
    assert_eq!(described, format!("{second}[RCLONE_VERBOSE=1]"));
    assert_eq!(swarm.cli_ok(&reader), "0");

    swarm.hosts[0].kill();
    crate::cleanup::cleanup(&swarm, &swarm.hosts[0]).ok();
    assert!(plugin_mounts(&swarm.hosts[0]) == 0 && !swarm.hosts[0].exec_root().exists());
    assert_eq!(read("run0"), "0\n");
}

#[test]
fn a_csi_plugin_provides_cluster_volumes() {
    let mut swarm = Swarm::new(Client::Shoal, 1, 0);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    let [directory, disks, key] = ["san", "disks", "key"].map(|name| swarm.directory().join(name));
    fs::create_dir_all(directory.join("rootfs"))
        .and_then(|()| fs::create_dir(&disks))
        .unwrap();
    fs::copy("/bin/busybox", directory.join("rootfs/busybox")).unwrap();
    run_ok(
        "cc",
        &[
            "-static",
            "-o",
            &directory.join("rootfs/relay").to_string_lossy(),
            &format!("{SOURCES}/relay.c"),
        ],
    );
    let (storage, socket) = Storage::behind_relay(&disks);
    let config = json!({
        "entrypoint": ["/relay", socket],
        "interface": {"socket": "csi.sock", "types": ["docker.csicontroller/1.0", "docker.csinode/1.0"]},
        "mounts": [{"source": disks, "destination": disks, "type": "bind"}],
        "propagatedMount": "/data/published"
    });
    fs::write(directory.join("config.json"), config.to_string())
        .and_then(|()| fs::write(&key, "open"))
        .unwrap();
    swarm.cli_ok(&format!("plugin create san {}", directory.display()));
    swarm.cli_ok("plugin enable san");

    swarm.cli_ok(&format!("secret create san-key {}", key.display()));
    swarm.cli_ok("volume create -d san --secret key=san-key --type mount data");
    let mount = "type=cluster,src=data,dst=/data";
    swarm.cli_ok(&format!(
        "service create -d --name db --stop-signal KILL --mount {mount} {image} sleep 1d"
    ));
    swarm.exec_in_task("db", 0, "echo kept > /data/file").ok();
    assert_eq!(fs::read_to_string(disks.join("disk-data/file")).unwrap(), "kept\n");
    refused(&swarm, "plugin disable san", "is in use");

    swarm.hosts[0].kill();
    swarm.hosts[0].start_daemon();
    swarm.wait_ready(1);
    assert_eq!(swarm.exec_in_task("db", 0, "cat /data/file").ok(), "kept");
    swarm.cli_ok("service rm db");
    wait_until_eq("the volume's attachments", TIMEOUT, &"data", || storage.attachments());
    swarm.cli_ok("plugin disable san");
    swarm.cli_ok("plugin rm san");
    assert!(plugin_mounts(&swarm.hosts[0]) == 0 && disks.join("disk-data/file").exists());
}

/// Writes the directory of the mock log plugin, which sees the directory `out` beside it as `/out`.
fn log_plugin(swarm: &Swarm, kind: &str) -> PathBuf {
    let (directory, out) = (swarm.directory().join("logger"), swarm.directory().join("out"));
    if !directory.exists() {
        fs::create_dir_all(directory.join("rootfs"))
            .and_then(|()| fs::create_dir(&out))
            .unwrap();
        let program = directory.join("rootfs/plugin");
        run_ok(
            "cc",
            &[
                "-static",
                "-o",
                &program.to_string_lossy(),
                &format!("{SOURCES}/log_plugin.c"),
            ],
        );
    }
    let config = json!({
        "entrypoint": ["/plugin"],
        "args": {"name": "args", "settable": ["value"]},
        "env": [{"name": "OUTPUT", "settable": ["value"], "value": "/out/default"}],
        "interface": {"socket": "log.sock", "types": [format!("docker.{kind}/1.0")]},
        "mounts": [{"source": out, "destination": "/out", "type": "bind"}]
    });
    fs::write(directory.join("config.json"), config.to_string()).unwrap();
    directory
}

#[test]
fn shoal_manages_a_log_plugin() {
    let swarm = Swarm::new(Client::Shoal, 1, 0);
    let registry = swarm.start_registry();
    let (image, remote) = (
        registry.push_shell("shell", "1"),
        format!("{}/logger:1", swarm.registry()),
    );
    for kind in ["networkdriver", "ipamdriver", "authz"] {
        refused(
            &swarm,
            &format!("plugin create other {}", log_plugin(&swarm, kind).display()),
            kind,
        );
    }
    refused(&swarm, &format!("plugin install {image}"), "did not find plugin config");
    swarm.cli_ok(&format!(
        "plugin create --compress {remote} {}",
        log_plugin(&swarm, "logdriver").display()
    ));
    swarm.cli_ok(&format!("plugin push {remote}"));
    swarm.cli_ok(&format!("plugin rm {remote}"));
    let install = format!("plugin install --alias logger --disable {remote} args=fail");
    let (installed, prompt) = answering(&swarm, Client::Shoal, &install, "");
    assert!(!installed && prompt.contains(" - mount: ["), "{prompt}");
    let (installed, output) = answering(&swarm, Client::Shoal, &install, "y");
    assert!(installed, "{output}");

    refused(&swarm, "plugin enable logger", "no licence key");
    swarm.cli_ok("plugin set logger args=deaf");
    refused(&swarm, "plugin enable --timeout 1 logger", "did not listen");
    refused(
        &swarm,
        "plugin set logger args= COLOR=red",
        r#"setting "COLOR" not found"#,
    );
    assert_eq!(
        swarm.cli_ok("plugin inspect -f {{.Enabled}}{{.Settings.Args}} logger"),
        "false[deaf]"
    );
    swarm.cli_ok("plugin set logger args= OUTPUT=/out/lines");
    swarm.cli_ok("plugin enable logger");
    refused(&swarm, "plugin set logger args=", "cannot set on an active plugin");
    let network = |pid: String| fs::read_link(format!("/proc/{pid}/ns/net")).unwrap();
    assert_ne!(
        network(plugin_pid(&swarm, "logger").unwrap().to_string()),
        network(swarm.hosts[0].pid().unwrap().to_string())
    );

    swarm
        .cli(
            0,
            &[
                "run",
                "-d",
                "--log-driver",
                "logger",
                &image,
                "sh",
                "-c",
                "echo first-line; exec sleep 1d",
            ],
        )
        .ok();
    wait_for("the plugin gets the line", TIMEOUT, || {
        let text =
            String::from_utf8_lossy(&fs::read(swarm.directory().join("out/lines")).unwrap_or_default()).into_owned();
        if text.contains("first-line") { Ok(()) } else { Err(text) }
    });
    refused(&swarm, "plugin disable logger", "is in use");
    assert_eq!(
        swarm.cli_ok("plugin ls -f capability=logdriver -f enabled=true --format {{.Name}}"),
        "logger:latest"
    );
    swarm.cli_ok("plugin rm -f logger");
    assert_eq!(swarm.cli_ok("plugin ls -q"), "");
    let events = swarm.cli_ok("events --since 1 --until 0s --filter type=plugin --format {{.Action}}");
    assert_eq!(words(&events), ["create", "remove", "pull", "enable", "remove"]);
    assert_eq!(
        fs::read_dir(swarm.hosts[0].data_root().join("plugins"))
            .unwrap()
            .count(),
        1,
        "only tmp remains"
    );
}

#[test]
fn plugins_are_interchangeable_with_dockerd_and_work_with_docker_py() {
    let swarm = Swarm::unjoined(1);
    let _registry = swarm.start_registry();
    let flags = [
        &format!("--insecure-registry={}", swarm.registry()),
        "--bridge=none",
        "--iptables=false",
    ];
    let mut dockerd = Host::start_engine(Engine::Docker, &swarm.lan, 2, swarm.directory(), &flags);
    let directory = log_plugin(&swarm, "logdriver").display().to_string();
    let [ours, theirs] = ["ours", "theirs"].map(|name| format!("{}/{name}:1", swarm.registry()));
    for (source, target, name) in [(&swarm.hosts[0], &dockerd, &ours), (&dockerd, &swarm.hosts[0], &theirs)] {
        source.docker(&["plugin", "create", name, &directory]).ok();
        source.docker(&["plugin", "push", name]).ok();
        target
            .docker(&["plugin", "install", "--grant-all-permissions", "--disable", name])
            .ok();
        let describe = |host: &Host| {
            let format =
                "{{.Config.Entrypoint}} {{.Config.Interface.Types}} {{.Config.Rootfs.DiffIds}} {{.Settings.Env}}";
            host.docker(&["plugin", "inspect", "-f", format, name]).ok().to_owned()
        };
        assert_eq!(describe(source), describe(target));
    }
    dockerd.stop();
    swarm.cli_ok(&format!("plugin rm {ours} {theirs}"));

    // Only Debian's interpreter sees Debian's package.
    let mut command = Command::new("/usr/bin/python3");
    command
        .arg(format!("{SOURCES}/docker_py.py"))
        .args([&theirs, &directory]);
    command.env("DOCKER_HOST", format!("unix://{}", swarm.hosts[0].socket().display()));
    command
        .env("DOCKER_CONFIG", swarm.directory())
        .env_remove("DOCKER_TLS_VERIFY")
        .env_remove("DOCKER_CERT_PATH");
    assert_eq!(run(&mut command, TIMEOUT * 2).ok(), "0");
}
