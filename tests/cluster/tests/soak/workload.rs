//! The swarm, its stack, and the work of one round.
//!
//! Every history that has a setting is made short, so that it is full before the warm-up ends. Each host runs the same
//! number of tasks in every round, so that its samples can be compared.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use shoal_cluster_tests::{Api, Client, CommandOutput, Registry, Swarm, http_get, in_netns, run, wait_for};

const TIMEOUT: Duration = Duration::from_secs(180);

/// The index of the only host whose daemon restarts.
pub(crate) const RESTARTED: usize = 2;

const STACK: &str = "
x-updates: &updates {parallelism: 0, monitor: 100ms}
services:
  web:
    image: ${WEB}
    environment: {ROUND: '${ROUND}'}
    ports: ['8080:80']
    configs: [settings]
    deploy:
      mode: global
      labels: {shoal.route: 'http://test:80,soak.internal:80'}
      update_config: {<<: *updates, order: start-first}
      rollback_config: {<<: *updates, order: start-first}
  api:
    image: ${BUSYBOX}
    init: true
    command: [sh, -c, 'echo started ${ROUND}; exec ${PROGRAM}']
    secrets: [key]
    healthcheck: {test: [CMD, nslookup, -type=a, web.], interval: 700ms, retries: 30}
    deploy:
      replicas: 3
      placement: {max_replicas_per_node: 1}
      restart_policy: {delay: 500ms}
      update_config: *updates
      rollback_config: *updates
  db:
    image: ${BUSYBOX}
    init: true
    command: [sh, -c, 'while :; do head -c 65536 /dev/urandom >/data/rows; sleep 2; done']
    volumes: ['data:/data']
    deploy:
      labels:
        shoal.standby: 10s
        shoal.backup.to: ${REPOSITORY}
        shoal.backup.secret: restic
        shoal.backup.schedule: '*/2 * * * *'
        shoal.backup.keep: '2'
volumes: {data: {}}
configs: {settings: {file: settings}}
secrets: {key: {file: key}}
";

#[derive(Debug, Clone, Copy)]
enum Outcome {
    Succeeds,
    IsReverted,
}

#[derive(Debug)]
pub(crate) struct Workload {
    web: [String; 2],
    busybox: String,
    _registry: Registry,
    pub(crate) swarm: Swarm,
    /// The times of the backups and the standby copies that were seen.
    backups: BTreeSet<String>,
    standby_copies: BTreeSet<String>,
    rounds_with_restarted_leader: usize,
}

impl Workload {
    pub(crate) fn start() -> Self {
        let flags = [
            "--debug=false",
            "--task-log-max-age=2m",
            "--metrics-addr=127.0.0.1:9323",
        ];
        let swarm = Swarm::with_flags(Client::Docker, 3, 0, &flags);
        let registry = swarm.start_registry();
        let workload = Self {
            web: ["v1", "v2"].map(|tag| registry.push_web("web", tag)),
            busybox: registry.push_shell("shell", "1"),
            _registry: registry,
            swarm,
            backups: BTreeSet::new(),
            standby_copies: BTreeSet::new(),
            rounds_with_restarted_leader: 0,
        };
        let swarm = &workload.swarm;
        fs::write(swarm.directory().join("compose.yaml"), STACK).unwrap();
        swarm.hosts[0].create_secret("restic", "RESTIC_PASSWORD=password");
        let histories = "--snapshot-interval 200 --task-history-limit 1 --log-max-size 64k";
        let repository = format!("--backup-to {} --backup-secret restic", workload.repository());
        let line = format!("swarm update {histories} {repository} --backup-keep 2 --backup-schedule");
        let arguments: Vec<&str> = line.split(' ').chain(["1-59/6 * * * *"]).collect();
        swarm.hosts[0].shoal(&arguments).ok();
        workload.release(0, Outcome::Succeeds).ok();
        for host in &swarm.hosts {
            wait_for("the route is served", TIMEOUT, || {
                let address = host.port(80);
                let get = || http_get(address).map_err(|error| error.to_string());
                let body = in_netns(&swarm.external_namespace(), get)?;
                if body.ends_with("v1") { Ok(()) } else { Err(body) }
            });
        }
        workload
    }

    fn repository(&self) -> String {
        self.swarm.directory().join("repository").display().to_string()
    }

    /// Releases another image, config and secret.
    fn release(&self, round: usize, outcome: Outcome) -> CommandOutput {
        let (program, timeout) = match outcome {
            Outcome::Succeeds => ("sleep 1d", "150s"),
            Outcome::IsReverted => ("false", "2s"),
        };
        let directory = self.swarm.directory();
        for name in ["settings", "key"] {
            fs::write(directory.join(name), format!("{round} {program}")).unwrap();
        }
        let mut command = self.swarm.hosts[round % 3].client_command(Client::Shoal);
        command
            .args(["up", "-p", "soak", "--monitor", "0", "--timeout", timeout])
            .current_dir(directory);
        command
            .env("ROUND", round.to_string())
            .env("PROGRAM", program)
            .env("WEB", &self.web[round % 2]);
        run(
            command
                .env("BUSYBOX", &self.busybox)
                .env("REPOSITORY", self.repository()),
            TIMEOUT,
        )
    }

    pub(crate) fn run_round(&mut self, round: usize) {
        if round.is_multiple_of(4) {
            self.restart_daemon(round.is_multiple_of(8));
        }
        if round % 8 == 2 {
            let output = self.release(round, Outcome::IsReverted).expect_failure();
            assert!(output.contains("was reverted"), "{output}");
        }
        self.release(round, Outcome::Succeeds).ok();
        self.use_commands(round);
        self.kill_task(round % 3);
        let slot = self.swarm.hosts[0].wait_backup_status("soak_db.1", |_| true);
        self.backups.extend(slot["Backup"]["Time"].as_str().map(str::to_owned));
        self.standby_copies
            .extend(slot["Standby"]["Time"].as_str().map(str::to_owned));
        self.rounds_with_restarted_leader += usize::from(self.swarm.leader(0) == RESTARTED);
    }

    fn restart_daemon(&mut self, is_crash: bool) {
        let host = &mut self.swarm.hosts[RESTARTED];
        if is_crash {
            host.kill();
        } else {
            assert_eq!(host.stop(), Some(0));
        }
        host.start_daemon();
        self.swarm.wait_ready_from(RESTARTED, 3);
    }

    fn use_commands(&self, round: usize) {
        let host = &self.swarm.hosts[round % 3];
        host.docker(&["run", "--rm", &self.busybox, "true"]).ok();
        assert_eq!(
            host.shoal_line("service exec soak_api cat /run/secrets/key").ok(),
            format!("{round} sleep 1d")
        );
        assert!(host.shoal_line("service logs soak_api").ok().contains("started"));
        let mut api = Api::unix(host.socket());
        for path in [
            "/shoal/problems",
            "/shoal/stats",
            "/shoal/audit",
            "/shoal/node/access-log",
            "/tasks",
        ] {
            api.get(path).ok();
        }
        // These clients go away in the middle of their streams.
        for path in ["/events", "/services/soak_web/logs?follow=1&stdout=1"] {
            api.probe_stream("GET", path, "").ok();
        }
        let target = format!("soak.internal::{}:", host.address());
        let arguments = ["-sSfk", "--connect-to", &target, "https://soak.internal/[1-10]"];
        run(host.command("curl").args(arguments), TIMEOUT).ok();
    }

    /// A daemon keeps files open for each container that it has measured. After this, it has measured them all.
    pub(crate) fn scrape_metrics(&self) {
        for host in &self.swarm.hosts {
            run(
                host.command("curl").args(["-sSf", "http://127.0.0.1:9323/metrics"]),
                TIMEOUT,
            )
            .ok();
        }
    }

    /// Kills the task of `api` on a host, and waits until its replacement is healthy.
    fn kill_task(&self, host: usize) {
        let healthy_except = |other: &str| {
            wait_for("a task of api is healthy", TIMEOUT, || {
                let list = self
                    .swarm
                    .cli(host, &["ps", "-q", "-f", "name=soak_api", "-f", "health=healthy"]);
                list.out
                    .lines()
                    .find(|id| *id != other)
                    .map(str::to_owned)
                    .ok_or(list.err)
            })
        };
        let victim = healthy_except("");
        self.swarm.cli(host, &["kill", &victim]).ok();
        healthy_except(&victim);
    }

    /// Fails if the background work did not happen, because an idle swarm levels off too.
    pub(crate) fn assert_done(&self, rounds: usize, minutes: u64) {
        let backups = self.backups.len();
        let copies = self.standby_copies.len();
        let led = rounds - self.rounds_with_restarted_leader;
        println!("{rounds} rounds, {backups} backups, {copies} standby copies; a steady manager led in {led} rounds");
        assert!(backups as u64 >= minutes / 3, "too few backups");
        assert!(copies >= rounds / 2, "too few standby copies");
        assert!(led * 10 >= rounds * 9, "the daemon that restarts led too often");
        if minutes > 6 {
            self.swarm.hosts[0].wait_backup_status("swarm", |state| state["Backup"].is_object());
        }
    }
}
