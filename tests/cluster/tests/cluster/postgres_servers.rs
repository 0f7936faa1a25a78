//! A second PostgreSQL server never starts on data that another uses, whichever command asks for it.

#![expect(clippy::expect_used, reason = "a test panics on failure")]

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use shoal_cluster_tests::{Client, Swarm, postgresql_programs, wait_for, wait_until_eq};

const TIMEOUT: Duration = Duration::from_secs(90);

/// Has the name of the official image's entry point. It notes each start of a server.
const ENTRY_POINT: &str = r#"#!/bin/sh -e
[ "$1" = postgres ] || exec "$@"
echo >> /data/starts
if [ ! -e "$PGDATA" ]; then
    chown guest /data
    su guest -s /bin/sh -c "BIN/initdb --no-sync --wal-segsize=1 -A trust"
fi
exec start-stop-daemon -S -c guest -x BIN/postgres -- -h '*' -c unix_socket_directories= -c shared_buffers=4MB
"#;

struct Databases {
    swarm: Swarm,
    /// The flags and the image, for both `run` and `service create`.
    container: String,
}

#[test]
fn only_one_server_uses_the_data() {
    let swarm = Swarm::new(Client::Shoal, 1, 0);
    let registry = swarm.start_registry();
    let databases = Databases::new(swarm, &registry.push_shell("shell", "1"));
    let Databases { swarm, container, .. } = &databases;
    swarm.cli_ok("swarm update --alert-delay 1s");

    // Both replicas start at once.
    swarm.cli_ok("network create --driver overlay back");
    swarm.cli_ok(&format!(
        "service create -d --name db --network back --replicas 2 --update-order start-first --update-monitor 100ms \
         {container} postgres"
    ));
    databases.query("db", "create table numbers as select 1 as n");
    let fix = "shoal service update --replicas 1 db";
    databases.wait_for_text("status", fix);
    swarm.cli_ok(fix.trim_start_matches("shoal "));
    assert_eq!(databases.starts_on(0), 1);

    let run = format!("run --rm {container} postgres");
    let error = swarm.cli(0, &run.split(' ').collect::<Vec<_>>()).expect_failure();
    assert!(
        error.contains("already runs PostgreSQL on the data in volume rows"),
        "{error}"
    );
    let error = swarm.cli(0, &["service", "run", "db", "postgres"]).expect_failure();
    assert!(error.contains("already runs PostgreSQL"), "{error}");
    swarm.cli_ok(&format!("run --rm {container} test -e /data/db/postmaster.pid"));

    // A one-off task is a client of its service.
    let is_ready = postgresql_programs().join("pg_isready");
    swarm.cli_ok(&format!("service run db {} -h db -U guest", is_ready.display()));

    swarm.cli_ok("service update --force db");
    databases.wait_for_text("service inspect db", "two PostgreSQL servers cannot use the same data");
    databases.query("db", "insert into numbers values (2)");
    assert_eq!(databases.starts_on(0), 2);

    swarm.cli_ok(&format!("service create -d --name renamed {container} postgres"));
    databases.wait_for_text("explain renamed", "because container db.");
    databases.wait_for_text("status", "shoal service update --label-add shoal.stopped=true renamed");
    assert_eq!(databases.starts_on(0), 2);
    swarm.cli_ok("service rm db");
    wait_until_eq("the starts", TIMEOUT, &3, || databases.starts_on(0));
    assert_eq!(databases.query("renamed", "select sum(n) from numbers"), "3");
}

#[test]
fn a_one_off_task_does_not_repeat_a_start_script() {
    let swarm = Swarm::new(Client::Shoal, 1, 0);
    let registry = swarm.start_registry();
    let databases = Databases::new(swarm, &registry.push_shell("shell", "1"));
    let Databases { swarm, container, .. } = &databases;
    let script = "exec /shared/docker-entrypoint.sh postgres";
    fs::write(swarm.directory().join("shared/start"), script).expect("failed to write the script");
    swarm.cli_ok(&format!("service create -d --name db {container} sh /shared/start"));
    databases.query("db", "select");

    for command in [
        "service run db".to_owned(),
        "service run db /bin/sh /shared/start".to_owned(),
        format!("run --rm {container} postgres"),
    ] {
        let error = swarm.cli(0, &command.split(' ').collect::<Vec<_>>()).expect_failure();
        assert!(error.contains("already runs PostgreSQL"), "{error}");
    }
    swarm.cli_ok("service run db test -e /data/db/postmaster.pid");
    assert_eq!(databases.starts_on(0), 1);

    // Two copies of a tool may run beside the server. Without the server, they look like slow start scripts.
    let run_tool = format!("run -d {container} sleep 600");
    swarm.cli_ok(&run_tool);
    swarm.cli_ok(&run_tool);
    swarm.cli_ok("service rm db");
    wait_until_eq("the server has stopped", TIMEOUT, &String::new(), || {
        swarm.cli_ok("ps -q --filter label=com.docker.swarm.service.name=db")
    });
    let error = swarm.cli(0, &run_tool.split(' ').collect::<Vec<_>>()).expect_failure();
    assert!(error.contains("may be about to start PostgreSQL"), "{error}");
}

#[test]
fn a_directory_that_only_a_script_knows_has_one_server() {
    let swarm = Swarm::new(Client::Shoal, 1, 0);
    let registry = swarm.start_registry();
    let databases = Databases::new(swarm, &registry.push_shell("shell", "1"));
    let swarm = &databases.swarm;
    let container = databases.container.replace("-e PGDATA=/data/db ", "");
    let script = "export PGDATA=/data/$NAME; exec /shared/docker-entrypoint.sh postgres";
    fs::write(swarm.directory().join("shared/start"), script).expect("failed to write the script");
    let create = |name: &str, directory: &str| {
        swarm.cli_ok(&format!(
            "service create -d --name {name} -e NAME={directory} {container} sh /shared/start"
        ));
    };
    create("db", "orders");
    databases.query("db", "select");

    create("staging", "orders");
    databases.wait_for_text("explain staging", "because container db.");
    databases.wait_for_text("explain staging", "\"/data/orders\", unless PGDATA");
    assert_eq!(databases.starts_on(0), 1);
    swarm.cli_ok("service rm staging");

    // Both replicas start at once, while no server runs.
    swarm.cli_ok("service scale db=0");
    swarm.cli_ok("service scale --detach db=2");
    databases.wait_for_text("explain db", "because container db.");
    databases.query("db", "select");
    assert_eq!(databases.starts_on(0), 2);

    create("other", "invoices");
    databases.query("other", "select");

    // A mount of the directory itself reaches the same data.
    let subpath = databases
        .container
        .replace("dst=/data ", "dst=/data/db,volume-subpath=orders ");
    let run = format!("run --rm {subpath} postgres");
    let error = swarm.cli(0, &run.split(' ').collect::<Vec<_>>()).expect_failure();
    assert!(error.contains("already runs PostgreSQL"), "{error}");
}

#[test]
fn a_replica_waits_although_its_settings_name_a_directory_that_it_does_not_use() {
    let swarm = Swarm::new(Client::Shoal, 1, 0);
    let registry = swarm.start_registry();
    let databases = Databases::new(swarm, &registry.push_shell("shell", "1"));
    let swarm = &databases.swarm;
    let script = "export PGDATA=/data/main; exec /shared/docker-entrypoint.sh postgres";
    fs::write(swarm.directory().join("shared/start"), script).expect("failed to write the script");
    let settings = [
        "-e PGDATA=/elsewhere",
        "-e PGDATA=/data/unused",
        "--mount src=unused,dst=/var/lib/postgresql",
    ];
    for (earlier_starts, setting) in settings.into_iter().enumerate() {
        let container = databases.container.replace("-e PGDATA=/data/db", setting);
        let name = format!("db{earlier_starts}");
        swarm.cli_ok(&format!("service create -d --name {name} {container} sh /shared/start"));
        databases.query(&name, "select");
        swarm.cli_ok(&format!("service scale --detach {name}=2"));
        databases.wait_for_text(&format!("explain {name}"), "already runs PostgreSQL");
        assert_eq!(databases.starts_on(0), earlier_starts + 1, "{setting}");
        swarm.cli_ok(&format!("service rm {name}"));
        wait_until_eq("the server has stopped", TIMEOUT, &String::new(), || {
            swarm.cli_ok("ps -q")
        });
    }
}

#[test]
fn a_server_counts_before_it_has_entered_its_directory() {
    let swarm = Swarm::new(Client::Shoal, 1, 0);
    let registry = swarm.start_registry();
    let databases = Databases::new(swarm, &registry.push_shell("shell", "1"));
    let swarm = &databases.swarm;
    let container = databases.container.replace("-e PGDATA=/data/db ", "");
    let shared = swarm.directory().join("shared");
    let script = "export PGDATA=/data/main; exec /shared/docker-entrypoint.sh postgres";
    fs::write(shared.join("start"), script).expect("failed to write the script");
    swarm.cli_ok(&format!("service create -d --name db {container} sh /shared/start"));
    databases.query("db", "select");
    swarm.cli_ok("service scale db=0");

    // A process has the name of its script. This one stays in the container's working directory.
    let slow_server = shared.join("postgres");
    fs::write(&slow_server, "#!/bin/sh\necho starting; while sleep 1; do :; done").expect("failed to write the script");
    fs::set_permissions(&slow_server, Permissions::from_mode(0o755)).expect("failed to set the mode");
    fs::write(shared.join("slow"), "exec /shared/postgres").expect("failed to write the script");
    swarm.cli_ok(&format!("run -d --name first {container} sh /shared/slow"));
    databases.wait_for_text("logs first", "starting");

    let second = format!("run -d {container} sh /shared/slow");
    let error = swarm.cli(0, &second.split(' ').collect::<Vec<_>>()).expect_failure();
    assert!(error.contains("container first already runs PostgreSQL"), "{error}");
}

#[test]
fn the_name_of_a_directory_in_other_settings_admits_no_second_server() {
    let swarm = Swarm::new(Client::Shoal, 1, 0);
    let registry = swarm.start_registry();
    let databases = Databases::new(swarm, &registry.push_shell("shell", "1"));
    let swarm = &databases.swarm;
    let container = databases.container.replace("-e PGDATA=/data/db ", "");
    let script = "export PGDATA=/data/main; exec /shared/docker-entrypoint.sh postgres";
    fs::write(swarm.directory().join("shared/start"), script).expect("failed to write the script");
    swarm.cli_ok(&format!(
        "service create -d --name production -e BRANCH=main {container} sh /shared/start"
    ));
    databases.query("production", "select");
    swarm.cli_ok(&format!("run -d -e SOURCE=/data/main {container} sleep 600"));

    for flags in ["-e SOURCE=/data", "-e BACKUP=/backups/main"] {
        let command = format!("run --rm {flags} {container} sh /shared/start");
        let error = swarm.cli(0, &command.split(' ').collect::<Vec<_>>()).expect_failure();
        assert!(error.contains("already runs PostgreSQL"), "{error}");
    }
    assert_eq!(databases.starts_on(0), 1);
}

#[test]
fn a_move_does_not_wait_for_a_second_server() {
    let swarm = Swarm::new(Client::Shoal, 1, 1);
    let registry = swarm.start_registry();
    let databases = Databases::new(swarm, &registry.push_shell("shell", "1"));
    let Databases { swarm, container, .. } = &databases;
    swarm.cli_ok("node update --availability pause host2");
    swarm.cli_ok(&format!(
        "service create -d --name db --replicas 2 --label shoal.home=true {container} postgres"
    ));
    databases.query("db", "select");
    swarm.cli_ok("node update --availability active host2");

    swarm.cli_ok("service move db host2");
    wait_until_eq("the starts", TIMEOUT, &2, || databases.starts_on(1));
    databases.wait_for_text("explain db", "waits on host2");
}

impl Databases {
    /// The containers use this machine's PostgreSQL and its libraries.
    fn new(swarm: Swarm, image: &str) -> Self {
        let shared = swarm.directory().join("shared");
        let entry_point = shared.join("docker-entrypoint.sh");
        let script = ENTRY_POINT.replace("BIN", &postgresql_programs().to_string_lossy());
        fs::create_dir(&shared).expect("failed to create a directory");
        fs::write(&entry_point, script).expect("failed to write the entry point");
        fs::set_permissions(&entry_point, Permissions::from_mode(0o755)).expect("failed to set the mode");
        let mut container = format!(
            "--entrypoint /shared/docker-entrypoint.sh --stop-signal SIGINT -e PGDATA=/data/db \
             --mount src=rows,dst=/data --mount type=bind,src={},dst=/shared,readonly",
            shared.display()
        );
        for path in ["/usr", "/lib", "/lib64"] {
            if Path::new(path).exists() {
                container += &format!(" --mount type=bind,src={path},dst={path},readonly");
            }
        }
        Self {
            swarm,
            container: format!("{container} {image}"),
        }
    }

    /// Counts the starts of servers that this host's copy of the volume has recorded.
    fn starts_on(&self, host: usize) -> usize {
        let starts = fs::read_to_string(self.swarm.hosts[host].data_root().join("volumes/rows/_data/starts"));
        starts.expect("no server has started").lines().count()
    }

    /// Runs a statement as soon as the service's server accepts it.
    fn query(&self, service: &str, sql: &str) -> String {
        let psql = postgresql_programs().join("psql");
        let psql = psql.to_string_lossy();
        let server = "host=127.0.0.1 user=guest dbname=postgres";
        wait_for("the database answers", TIMEOUT, || {
            let running = self
                .swarm
                .cli_ok(&format!("ps -q --filter label=com.docker.swarm.service.name={service}"));
            let output = self.swarm.cli(0, &["exec", &running, &psql, "-XAtqc", sql, server]);
            if output.code == 0 {
                Ok(output.out.trim().to_owned())
            } else {
                Err(output.err)
            }
        })
    }

    fn wait_for_text(&self, command: &str, text: &str) {
        let arguments: Vec<&str> = command.split(' ').collect();
        wait_for(text, TIMEOUT, || {
            let output = self.swarm.cli(0, &arguments).out;
            if output.contains(text) { Ok(()) } else { Err(output) }
        });
    }
}
