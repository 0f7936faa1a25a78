//! This machine's PostgreSQL as the service `shop_db`, with the tables of pgbench.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::{Follower, Host, Swarm, run, wait_for};

const TIMEOUT: Duration = Duration::from_secs(300);

/// Like the official image's entry point, it creates a database if the volume is empty. The write-ahead log is in a second
/// volume, so a snapshot must hold both at one instant.
const STACK: &str = r#"services:
  db:
    image: IMAGE
    command:
      - sh
      - -ec
      - |
        if [ ! -e /data/db ]; then
          chown guest /data /wal
          su guest -s /bin/sh -c "BIN/initdb -D /data/db -X /wal/db --no-sync -A trust"
          echo host all all all trust >> /data/db/pg_hba.conf
        fi
        exec start-stop-daemon -S -c guest -x BIN/postgres -- -D /data/db -h '*' -c unix_socket_directories= OPTIONS
    stop_signal: SIGINT
    stop_grace_period: 2m
    ports: ['5432:5432']
    volumes: ['rows:/data', 'wal:/wal', BINDS]
    deploy:
      labels: LABELS
      update_config: {monitor: 100ms}
volumes: {rows: {}, wal: {}}
"#;

/// The client side of the database.
#[derive(Debug)]
pub struct Postgres {
    namespace: PathBuf,
    address: String,
}

impl Postgres {
    /// Writes the stack file, and returns its path.
    ///
    /// # Panics
    /// Panics if the file cannot be written.
    #[must_use]
    pub fn stack_file(swarm: &Swarm, image: &str, options: &str, labels: &[&str]) -> PathBuf {
        let binds = ["/usr", "/lib", "/lib64"]
            .into_iter()
            .filter(|path| Path::new(path).exists());
        let binds: Vec<String> = binds.map(|path| format!("'{path}:{path}:ro'")).collect();
        let stack = STACK
            .replace("BINDS", &binds.join(", "))
            .replace("BIN", &postgresql_programs().to_string_lossy());
        let stack = stack
            .replace("IMAGE", image)
            .replace("OPTIONS", options)
            .replace("LABELS", &format!("{labels:?}"));
        let path = swarm.directory().join("shop.yml");
        fs::write(&path, stack).expect("failed to write the stack file");
        path
    }

    /// Deploys the stack, and waits until the database answers through the manager's published port.
    #[must_use]
    pub fn deploy(swarm: &Swarm, manager: &Host, stack_file: &Path) -> Self {
        manager
            .shoal(&[
                "stack",
                "deploy",
                "--detach=true",
                "-c",
                &stack_file.to_string_lossy(),
                "shop",
            ])
            .ok();
        let database = Self {
            namespace: swarm.external_namespace(),
            address: manager.address(),
        };
        database.query("select");
        database
    }

    fn command(&self, program: &str, arguments: &[&str]) -> Command {
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net={}", self.namespace.display()))
            .arg(postgresql_programs().join(program))
            .args(arguments);
        command.arg(format!("host={} user=guest dbname=postgres", self.address));
        command
    }

    /// Runs a statement as soon as the database accepts it.
    pub fn query(&self, sql: &str) -> String {
        wait_for("the database answers", TIMEOUT / 3, || {
            let ready = run(&mut self.command("pg_isready", &["-t2", "-d"]), TIMEOUT);
            let output = if ready.code == 0 {
                run(&mut self.command("psql", &["-XAtqc", sql]), TIMEOUT)
            } else {
                ready
            };
            if output.code == 0 {
                Ok(output.out.trim().to_owned())
            } else {
                Err(output.out + &output.err)
            }
        })
    }

    pub fn pgbench(&self, arguments: &[&str]) -> String {
        run(&mut self.command("pgbench", arguments), TIMEOUT).ok().to_owned()
    }

    /// Runs pgbench until the result is dropped.
    #[must_use]
    pub fn start_load(&self, arguments: &[&str]) -> Follower {
        Follower::start(&mut self.command("pgbench", &[&["-n", "-T3600"], arguments].concat()))
    }

    /// Returns the number of pgbench's transactions.
    ///
    /// # Panics
    /// Panics unless the accounts, tellers, branches and history add up to the same sum.
    pub fn check_balances(&self) -> u64 {
        let sums = [
            ("abalance", "accounts"),
            ("tbalance", "tellers"),
            ("bbalance", "branches"),
            ("delta", "history"),
        ];
        let sums = sums.map(|(column, table)| format!("(select coalesce(sum({column}), 0) from pgbench_{table})"));
        let row = self.query(&format!(
            "select (select count(*) from pgbench_history), {}",
            sums.join(", ")
        ));
        let fields: Vec<&str> = row.split('|').collect();
        assert_eq!(fields[1..], [fields[1]; 4], "the balances differ");
        fields[0].parse().expect("the count is a number")
    }
}

/// # Panics
/// Panics if PostgreSQL is not installed.
#[must_use]
pub fn postgresql_programs() -> PathBuf {
    let versions = fs::read_dir("/usr/lib/postgresql").expect("Debian's postgresql package is not installed");
    versions
        .flatten()
        .map(|version| version.path().join("bin"))
        .max()
        .expect("PostgreSQL has no programs")
}
