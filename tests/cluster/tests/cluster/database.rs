//! A real PostgreSQL with `shoal.wait-for-volumes=always` keeps its rows, and never starts on an empty volume, through
//! the operations that separate a task from its node.

use std::cell::Cell;
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use shoal_cluster_tests::{Client, CommandOutput, Swarm, hold_for, postgresql_programs, run, wait_for, wait_until_eq};

const TIMEOUT: Duration = Duration::from_secs(90);

/// Like the official image's entry point, creates a database if the volume is empty. It notes each time that it does.
const ENTRY_POINT: &str = r#"set -e
echo >> /shared/starts
[ ! -e /shared/crash ]
if [ ! -e /data/db ]; then
    echo >> /shared/empty-starts
    chown guest /data
    su guest -s /bin/sh -c "BIN/initdb -D /data/db --no-sync --wal-segsize=1 -A trust"
    echo host all all all trust >> /data/db/pg_hba.conf
fi
exec start-stop-daemon -S -c guest -x BIN/postgres -- -D /data/db -h '*' -c unix_socket_directories= -c shared_buffers=4MB
"#;

const STACK: &str = "services:
  db:
    image: IMAGE
    command: [sh, /shared/entry-point]
    stop_signal: SIGINT
    ports: ['5432:5432']
    volumes: ['rows:/data', 'SHARED:/shared', BINDS]
    deploy:
      labels: {shoal.wait-for-volumes: always}
      restart_policy: {delay: 100ms}
      update_config: {monitor: 100ms}
volumes:
  rows:
";

struct Database<'a> {
    swarm: &'a Swarm,
    rows: Cell<u32>,
}

#[test]
fn postgresql_never_starts_empty() {
    let swarm = Swarm::with_small_disk(1, 2, 1, 96);
    let registry = swarm.start_registry();
    let database = Database::prepare(&swarm, &registry.push_shell("shell", "1"));
    for node in ["host1", "host3"] {
        database.shoal(&format!("node update --availability pause {node}")).ok();
    }
    database.deploy();
    wait_for("the table is created", TIMEOUT, || {
        database.query("create table if not exists numbers (n int unique)")
    });
    database.check(1);
    for node in ["host1", "host3"] {
        database
            .shoal(&format!("node update --availability active {node}"))
            .ok();
    }
    // From now on the scheduler prefers any other node.
    let image = database.shoal("service inspect --format {{.Spec.TaskTemplate.ContainerSpec.Image}} shop_db");
    let load = format!(
        "--replicas 2 --constraint node.hostname==host2 --init {} sleep 600",
        image.ok()
    );
    database.shoal(&format!("service create -d --name load {load}")).ok();

    database.crash_loop();
    database.check(1);
    database
        .shoal("service update -d --mount-add src=archive,dst=/archive shop_db")
        .ok();
    wait_until_eq("the new volume", TIMEOUT, &true, || {
        swarm.hosts[1].data_root().join("volumes/archive").exists()
    });
    database.check(1);
    database.shoal("stack rm shop").ok();
    database.deploy();
    database.check(1);

    let error = database
        .shoal("node update --availability drain --wait host2")
        .expect_failure();
    assert!(
        error.contains("shop_db.1") && error.contains("--move-volumes"),
        "{error}"
    );
    database.check(1);
    let mut fill = File::create(swarm.hosts[1].data_root().join("fill")).expect("failed to create a file");
    while fill.write_all(&[0; 4096]).is_ok() {}
    database.shoal("service move shop_db host1").ok();
    database.check(0);
    wait_for("the move has ended", TIMEOUT, || {
        let output = database.shoal("node update --availability drain --move-volumes host1");
        if output.err.contains("has not cleaned up") {
            Err(output.err)
        } else {
            Ok(output.ok().to_owned())
        }
    });
    database.check(2);
    database.shoal("node update --availability active host1").ok();
    database.lose_and_remove_its_node();
}

impl<'a> Database<'a> {
    /// Writes the stack file. The containers use this machine's PostgreSQL and its libraries.
    fn prepare(swarm: &'a Swarm, image: &str) -> Self {
        let shared = swarm.directory().join("shared");
        let entry_point = ENTRY_POINT.replace("BIN", &postgresql_programs().to_string_lossy());
        fs::create_dir(&shared).expect("failed to create a directory");
        fs::write(shared.join("entry-point"), entry_point).expect("failed to write the entry point");
        let binds = ["/usr", "/lib", "/lib64"]
            .into_iter()
            .filter(|path| Path::new(path).exists());
        let binds: Vec<String> = binds.map(|path| format!("'{path}:{path}:ro'")).collect();
        let stack = STACK.replace("IMAGE", image).replace("BINDS", &binds.join(", "));
        let stack = stack.replace("SHARED", &shared.to_string_lossy());
        fs::write(swarm.directory().join("shop.yml"), stack).expect("failed to write the stack file");
        Self {
            swarm,
            rows: Cell::new(0),
        }
    }

    fn shoal(&self, command: &str) -> CommandOutput {
        let mut client = self.swarm.hosts[0].client_command(Client::Shoal);
        run(client.args(command.split_whitespace()), TIMEOUT)
    }

    fn deploy(&self) {
        self.shoal(&format!(
            "stack deploy --detach=true -c {}/shop.yml shop",
            self.swarm.directory().display()
        ))
        .ok();
    }

    fn query(&self, sql: &str) -> Result<String, String> {
        let address = self.swarm.hosts[0].address();
        let server = format!("host={address} user=guest dbname=postgres connect_timeout=2 tcp_user_timeout=2000");
        let mut psql = Command::new("nsenter");
        psql.arg(format!("--net={}", self.swarm.external_namespace().display()));
        let output = run(
            psql.arg(postgresql_programs().join("psql"))
                .args(["-XAtqc", sql, &server]),
            TIMEOUT,
        );
        if output.code == 0 {
            Ok(output.out.trim().to_owned())
        } else {
            Err(output.err)
        }
    }

    fn count_lines(&self, file: &str) -> usize {
        fs::read_to_string(self.swarm.directory().join("shared").join(file))
            .unwrap_or_default()
            .lines()
            .count()
    }

    /// Adds a row, and checks that the database has all earlier ones and that its only copy is on this host.
    #[track_caller]
    fn check(&self, host: usize) {
        self.rows.set(self.rows.get() + 1);
        let rows = self.rows.get();
        let sql = format!("insert into numbers values ({rows}) on conflict do nothing; select count(*) from numbers");
        assert_eq!(
            wait_for("a row is committed", TIMEOUT, || self.query(&sql)),
            rows.to_string()
        );
        assert_eq!(self.count_lines("empty-starts"), 1);
        let has_copy = |index: &usize| self.swarm.hosts[*index].data_root().join("volumes/shop_rows").exists();
        wait_until_eq("the hosts with a copy", TIMEOUT, &vec![host], || {
            (0..3).filter(has_copy).collect::<Vec<_>>()
        });
    }

    /// Makes more tasks fail in a row than the task history keeps.
    fn crash_loop(&self) {
        let marker = self.swarm.directory().join("shared/crash");
        fs::write(&marker, "").expect("failed to write a file");
        let before = self.count_lines("starts");
        let container = self.swarm.hosts[1].docker(&["ps", "-q", "--filter", "name=shop_db"]);
        self.swarm.hosts[1].docker(&["kill", container.ok()]).ok();
        wait_until_eq("eight tasks have failed", TIMEOUT, &true, || {
            self.count_lines("starts") >= before + 8
        });
        fs::remove_file(&marker).expect("failed to remove a file");
    }

    fn lose_and_remove_its_node(&self) {
        self.swarm.hosts[2].partition();
        let removal = wait_for("the node is removed", TIMEOUT, || match self.shoal("node rm host3") {
            output if output.code == 0 => Ok(output.err),
            output => Err(output.err),
        });
        assert!(removal.contains("shop_rows"), "{removal}");
        wait_for("the task waits", TIMEOUT, || {
            let text = self.shoal("explain shop_db").out;
            if text.contains("shoal volume forget shop_rows --node host3") {
                Ok(())
            } else {
                Err(text)
            }
        });
        hold_for(Duration::from_secs(1), || {
            assert_eq!(self.count_lines("empty-starts"), 1)
        });
        let copies = self.shoal("volume ls --swarm");
        assert!(
            copies
                .ok()
                .lines()
                .any(|row| row.contains("shop_rows") && row.contains("host3")),
            "{}",
            copies.out
        );

        self.shoal("volume forget shop_rows --node host3").ok();
        wait_until_eq("the starts without data", TIMEOUT, &2, || {
            self.count_lines("empty-starts")
        });
    }
}
