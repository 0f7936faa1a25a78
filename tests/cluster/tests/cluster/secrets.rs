//! Secrets and configs: how containers see them, that secrets never reach disk or logs in plaintext, and their
//! lifecycle.

use std::time::Duration;

use shoal_cluster_tests::{Client, CommandOutput, Registry, Swarm, run, wait_for};

const TIMEOUT: Duration = Duration::from_secs(40);
const FIRST: &str = "geheim-7f3a9c-first";
const SECOND: &str = "geheim-7f3a9c-second";
const CONF: &str = "slot={{.Task.Slot}} mode={{env \"MODE\"}} key={{secret \"app/key\"}} on={{.Node.ID}}\
                    {{range $key, $value := .Service.Labels}} {{$key}}:{{$value}}{{end}}";

/// A manager and a worker, a secret, a config, and a busybox service that uses both.
struct Fixture {
    swarm: Swarm,
    _registry: Registry,
}

impl Fixture {
    fn new(client: Client) -> Self {
        let swarm = Swarm::new(client, 1, 1);
        let registry = swarm.start_registry();
        let shell = registry.push_shell("shell", "1");
        let fixture = Self {
            swarm,
            _registry: registry,
        };
        let label = ["--label", "tier=front"];
        fixture
            .create(&[&["secret", "create"], &label[..], &["first"]].concat(), FIRST)
            .ok();
        fixture
            .create(&["config", "create", "--template-driver", "golang", "conf"], CONF)
            .ok();
        let create = [
            "service",
            "create",
            "-d",
            "--name",
            "app",
            "--replicas",
            "2",
            "--constraint",
            "node.role==worker",
            "--label",
            "tier=front",
            "--env",
            "MODE=m{{.Task.Slot}}",
            "--hostname",
            "{{.Service.Name}}-{{.Task.Slot}}",
            "--mount",
            "type=volume,source=data-{{.Task.Slot}},target=/data/{{.Service.Labels.tier}}",
            "--secret",
            "source=first,target=app/key,uid=1000,gid=1001,mode=0440",
            "--config",
            "source=conf,target=/etc/app/app.conf",
            "--stop-grace-period",
            "1s",
            &shell,
            "sleep",
            "100000",
        ];
        fixture.swarm.cli(0, &create).ok();
        fixture.swarm.wait_running(0, "app", 2, &[]);
        fixture
    }

    /// Writes `content` to a file and runs a create command on it.
    fn create(&self, command: &[&str], content: &str) -> CommandOutput {
        let file = self.swarm.directory().join("content");
        std::fs::write(&file, content).unwrap_or_default();
        self.swarm.cli(0, &[command, &[&file.display().to_string()]].concat())
    }

    /// Returns the service's containers on the worker.
    fn containers(&self) -> Vec<String> {
        let list = self
            .swarm
            .cli(1, &["ps", "-q", "--filter", "label=com.docker.swarm.service.name=app"]);
        list.ok().lines().map(str::to_owned).collect()
    }

    fn exec(&self, container: &str, script: &str) -> CommandOutput {
        self.swarm.cli(1, &["exec", container, "sh", "-c", script])
    }

    /// Returns the number of tmpfs mounts for secrets and configs on the worker.
    fn mounts(&self) -> usize {
        let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
        let own = self.swarm.hosts[1].exec_root().display().to_string();
        mounts
            .lines()
            .filter(|line| line.contains(&own) && line.contains("/payloads "))
            .count()
    }
}

#[test]
fn secrets_are_visible_only_inside_their_containers() {
    let mut fixture = Fixture::new(Client::Docker);
    let containers = fixture.containers();
    assert_eq!((containers.len(), fixture.mounts()), (2, 2));
    for container in &containers {
        assert_files(&fixture, container);
    }
    let inspected = fixture.swarm.cli(0, &["secret", "inspect", "first"]);
    assert!(
        inspected.ok().contains("\"tier\": \"front\"") && !inspected.out.contains("Data"),
        "{}",
        inspected.out
    );
    for host in &fixture.swarm.hosts {
        let (root, log) = (host.data_root(), host.log());
        let found = run(
            std::process::Command::new("grep")
                .args(["-r", "-l", "-a", FIRST])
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

    fixture.swarm.hosts[1].kill();
    fixture.swarm.hosts[1].start_daemon();
    fixture.swarm.wait_ready(2);
    assert_eq!(fixture.containers(), containers, "the containers should keep running");
    assert_eq!(fixture.exec(&containers[0], "cat /run/secrets/app/key").ok(), FIRST);

    secret_can_be_rotated(&fixture);
    wait_for("exited tasks release their files", TIMEOUT, || match fixture.mounts() {
        2 => Ok(()),
        left => Err(format!("{left} mounts exist")),
    });
    fixture.swarm.cli(0, &["service", "rm", "app"]).ok();
    wait_for("the files are removed with the tasks", TIMEOUT, || {
        match fixture.mounts() {
            0 => Ok(()),
            left => Err(format!("{left} mounts remain")),
        }
    });
    fixture.swarm.cli(0, &["secret", "rm", "second"]).ok();
    fixture.swarm.cli(0, &["config", "rm", "conf"]).ok();
    assert_eq!(fixture.swarm.cli(0, &["secret", "ls", "-q"]).ok(), "");
}

fn assert_files(fixture: &Fixture, container: &str) {
    let exec = |script: &str| fixture.exec(container, script);
    let host = exec("hostname");
    let slot = host.ok().strip_prefix("app-").unwrap_or_default().to_owned();
    assert_eq!(exec("cat /run/secrets/app/key").ok(), FIRST);
    assert_eq!(exec("stat -c '%u %g %a' /run/secrets/app/key").ok(), "1000 1001 440");
    assert_eq!(exec("stat -c '%u %g %a' /etc/app/app.conf").ok(), "0 0 444");
    let conf = exec("cat /etc/app/app.conf");
    assert!(
        conf.ok()
            .starts_with(&format!("slot={slot} mode=m{slot} key={FIRST} on=")),
        "{}",
        conf.out
    );
    assert!(conf.out.trim_end().ends_with(" tier:front"), "{}", conf.out);
    assert_eq!(exec("echo $MODE").ok(), format!("m{slot}"));
    let mounts = exec("mount");
    assert!(
        mounts.ok().contains("\ntmpfs on /run/secrets/app/key type tmpfs (ro,"),
        "{}",
        mounts.out
    );
    for path in ["/run/secrets/app/key", "/etc/app/app.conf"] {
        for attempt in ["echo x >", "rm -f", "chmod 777", "mount -o remount,rw"] {
            let error = exec(&format!("{attempt} {path}")).expect_failure();
            assert!(!error.is_empty(), "{attempt} {path}");
        }
    }
    let volumes = fixture.swarm.cli(
        1,
        &[
            "inspect",
            "--format",
            "{{range .Mounts}}{{.Name}} {{.Destination}}{{end}}",
            container,
        ],
    );
    assert_eq!(volumes.ok(), format!("data-{slot} /data/front"));
}

fn secret_can_be_rotated(fixture: &Fixture) {
    let swarm = &fixture.swarm;
    fixture.create(&["secret", "create", "second"], SECOND).ok();
    let error = swarm.cli(0, &["secret", "rm", "first"]).expect_failure();
    assert!(
        error.contains("secret 'first' is in use by the following service: app"),
        "{error}"
    );
    let update = [
        "service",
        "update",
        "--secret-rm",
        "first",
        "--secret-add",
        "source=second,target=app/key",
        "app",
    ];
    swarm.cli(0, &update).ok();
    wait_for("the tasks see the new secret", TIMEOUT, || {
        let containers = fixture.containers();
        let seen: Vec<String> = containers
            .iter()
            .map(|it| fixture.exec(it, "cat /run/secrets/app/key; cat /etc/app/app.conf").out)
            .collect();
        let is_new = |text: &String| text.starts_with(SECOND) && text.contains(&format!("key={SECOND} "));
        if seen.len() == 2 && seen.iter().all(is_new) {
            Ok(())
        } else {
            Err(format!("{seen:?}"))
        }
    });
    wait_for("the old secret is no longer in use", TIMEOUT, || {
        let removed = swarm.cli(0, &["secret", "rm", "first"]);
        if removed.code == 0 { Ok(()) } else { Err(removed.err) }
    });
}

#[test]
fn both_clients_create_list_and_validate_secrets_and_configs() {
    let swarm = Swarm::unjoined(1);
    swarm
        .cli(0, &["swarm", "init", "--advertise-addr", &swarm.hosts[0].address()])
        .ok();
    let file = swarm.directory().join("content");
    let file = file.display().to_string();
    for client in [Client::Docker, Client::Shoal] {
        let cli = |arguments: &[&str]| swarm.hosts[0].client(client, arguments);
        std::fs::write(&file, "one").unwrap_or_default();
        for (kind, header) in [("secret", "DRIVER"), ("config", "NAME")] {
            let id = cli(&[kind, "create", "-l", "a=b", "one", &file]).ok().to_owned();
            assert_eq!(
                cli(&[kind, "ls", "-q", "--filter", "name=on", "--filter", "label=a=b"]).ok(),
                id
            );
            assert_eq!(cli(&[kind, "ls", "-q", "--filter", "label=none"]).ok(), "");
            let list = cli(&[kind, "ls"]);
            assert!(list.ok().contains(header) && list.out.contains(&id), "{}", list.out);
            assert_eq!(
                cli(&[kind, "inspect", "--format", "{{.Spec.Name}}", &id[..8]]).ok(),
                "one"
            );
            let error = cli(&[kind, "create", "ONE", &file]).expect_failure();
            assert!(error.contains(&format!("{kind} one already exists")), "{error}");
            let error = cli(&[kind, "create", "a b", &file]).expect_failure();
            assert!(error.contains("invalid name") && error.contains("'a b'"), "{error}");
            let error = cli(&[kind, "create", "--template-driver", "jinja", "two", &file]).expect_failure();
            assert!(error.contains("expected golang"), "{error}");
            let service = ["service", "create", "-d", &format!("--{kind}"), "none", "busybox"];
            assert!(cli(&service).expect_failure().contains("none"));
            assert_eq!(cli(&[kind, "rm", "one"]).ok(), "one");
            assert!(
                cli(&[kind, "rm", "one"])
                    .expect_failure()
                    .contains(&format!("{kind} one not found"))
            );
        }
        std::fs::write(&file, "{{.Nope}}").unwrap_or_default();
        let error = cli(&["config", "create", "--template-driver", "golang", "two", &file]).expect_failure();
        assert!(
            error.contains("unknown field .Nope; the available fields are .Service.ID"),
            "{error}"
        );
        let error = cli(&["service", "create", "-d", "--hostname", "{{.Task.Nope}}", "busybox"]).expect_failure();
        assert!(error.contains("ContainerSpec.Hostname '{{.Task.Nope}}'"), "{error}");
        std::fs::write(&file, vec![b'x'; 512_000]).unwrap_or_default();
        let error = cli(&["secret", "create", "two", &file]).expect_failure();
        assert!(error.contains("less than 512000 bytes"), "{error}");
        std::fs::write(&file, vec![b'x'; 1_023_999]).unwrap_or_default();
        cli(&["config", "create", "two", &file]).ok();
        cli(&["config", "rm", "two"]).ok();
    }
}
