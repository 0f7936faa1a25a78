//! Secrets provided by a driver plugin, whose socket is on the leader's host in Docker's plugin directory.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine as _;
use serde_json::{Value, json};
use shoal_cluster_tests::{Client, Swarm, run, wait_for};

const TIMEOUT: Duration = Duration::from_secs(40);
const MARK: &str = "geheim-2b81d0";

/// A plugin that returns a different secret for each task. Its socket is removed on drop.
struct SecretPlugin(PathBuf);

impl SecretPlugin {
    fn start(name: &str) -> Self {
        let path = Path::new("/run/docker/plugins").join(format!("{name}.sock"));
        std::fs::create_dir_all("/run/docker/plugins").unwrap_or_default();
        let listener = UnixListener::bind(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        std::thread::spawn(move || listener.incoming().flatten().for_each(|stream| handle_request(&stream)));
        Self(path)
    }
}

impl Drop for SecretPlugin {
    fn drop(&mut self) {
        std::fs::remove_file(&self.0).unwrap_or_default();
    }
}

fn handle_request(stream: &UnixStream) {
    let mut reader = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") && reader.read_line(&mut head).is_ok_and(|read| read > 0) {}
    let length = head
        .lines()
        .find_map(|line| line.to_lowercase().strip_prefix("content-length:")?.trim().parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body).unwrap_or_default();
    let text = if head.starts_with("POST /Plugin.Activate ") {
        json!({ "Implements": ["secretprovider"] })
    } else {
        let request: Value = serde_json::from_slice(&body).unwrap_or_default();
        let value = format!("{MARK} {} {}", request["SecretName"], request["TaskName"]);
        json!({ "Value": base64::engine::general_purpose::STANDARD.encode(value), "DoNotReuse": true })
    };
    let text = text.to_string();
    let response = format!(
        "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{text}",
        text.len()
    );
    (&mut &*stream).write_all(response.as_bytes()).unwrap_or_default();
}

#[test]
fn secret_driver_provides_a_value_per_task() {
    let swarm = Swarm::new(Client::Docker, 1, 1);
    let registry = swarm.start_registry();
    let shell = registry.push_shell("shell", "1");
    let driver = format!("shoal-test-{}", std::process::id());
    swarm.cli(0, &["secret", "create", "-d", &driver, "key"]).ok();
    swarm.hosts[0]
        .shoal(&["secret", "create", "--driver", &driver, "-l", "a=b", "other"])
        .ok();
    let inspected = swarm.cli(
        0,
        &["secret", "inspect", "--format", "{{.Spec.Driver.Name}}", "key", "other"],
    );
    assert_eq!(inspected.ok(), format!("{driver}\n{driver}"));

    let on_worker = [
        "service",
        "create",
        "-d",
        "--constraint",
        "node.role==worker",
        "--stop-grace-period",
        "1s",
    ];
    let sleep = [&*shell, "sleep", "100000"];
    let flags = [
        "--replicas",
        "2",
        "--secret",
        "key",
        "--secret",
        "source=other,target=/etc/other",
        "--name",
        "app",
    ];
    swarm.cli(0, &[&on_worker[..], &flags, &sleep].concat()).ok();
    swarm
        .cli(0, &[&on_worker[..], &["--name", "free"], &sleep].concat())
        .ok();
    swarm.wait_running(0, "free", 1, &[]);
    wait_for("the tasks report the missing plugin", TIMEOUT, || {
        let list = swarm.cli(
            0,
            &[
                "service",
                "ps",
                "app",
                "--no-trunc",
                "--format",
                "{{.CurrentState}}: {{.Error}}",
            ],
        );
        let reports_missing_plugin = |line: &str| {
            line.starts_with("Preparing")
                && line.contains("failed to get secret")
                && line.contains(&format!("from its driver {driver} on host1: there is no such plugin"))
        };
        if list.out.lines().count() == 2 && list.out.lines().all(reports_missing_plugin) {
            Ok(())
        } else {
            Err(list.out)
        }
    });

    let _plugin = SecretPlugin::start(&driver);
    swarm.wait_running(0, "app", 2, &[]);
    let list = swarm.cli(
        1,
        &[
            "ps",
            "--format",
            "{{.Names}}",
            "--filter",
            "label=com.docker.swarm.service.name=app",
        ],
    );
    assert_eq!(list.ok().lines().count(), 2);
    for name in list.out.lines() {
        let seen = swarm.cli(
            1,
            &["exec", name, "sh", "-c", "cat /run/secrets/key; echo; cat /etc/other"],
        );
        assert_eq!(
            seen.ok(),
            format!("{MARK} \"key\" \"{name}\"\n{MARK} \"other\" \"{name}\"")
        );
    }
    let errors = swarm.cli(0, &["service", "ps", "app", "--format", "{{.Error}}"]);
    assert_eq!(errors.ok().trim(), "");
    for host in &swarm.hosts {
        let (root, log) = (host.data_root(), host.log());
        let found = run(
            std::process::Command::new("grep")
                .args(["-r", "-l", "-a", MARK])
                .arg(&root)
                .arg(&log),
            TIMEOUT,
        );
        assert_eq!(
            (found.code, found.out.as_str()),
            (1, ""),
            "the secret is on disk or in the log of host {}",
            host.number
        );
    }
}
