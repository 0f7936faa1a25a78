//! A second PostgreSQL server never runs on data that another uses, whichever command asks for it.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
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
fn a_server_that_a_script_starts_finds_the_first_one() {
    let swarm = Swarm::new(Client::Shoal, 1, 0);
    let registry = swarm.start_registry();
    let databases = Databases::new(swarm, &registry.push_shell("shell", "1"));
    let Databases { swarm, container, .. } = &databases;
    swarm.cli_ok("swarm update --alert-delay 1s");
    databases.write_script("export PGDATA=/data/$NAME; exec /shared/docker-entrypoint.sh postgres");
    let create = |name: &str, directory: &str| {
        swarm.cli_ok(&format!(
            "service create -d --name {name} -e NAME={directory} --update-order start-first --update-monitor 100ms \
             {container} sh /shared/start"
        ));
    };
    create("db", "orders");
    databases.query("db", "create table numbers as select 1 as n");

    // Another volume and a link lead to the same directory.
    let link = swarm.directory().join("link");
    symlink(swarm.hosts[0].data_root().join("volumes/rows/_data"), &link).expect("failed to create the link");
    let device = link.display();
    swarm.cli_ok(&format!(
        "volume create -o type=none -o o=bind -o device={device} alias"
    ));
    let through_alias = container.replace("src=rows", "src=alias");
    // Its other volumes make the container more like one that has other data.
    let backups = "-v backups:/backups -v archive:/archive";
    let other_data = container.replace("src=rows", "src=other");
    swarm.cli_ok(&format!("run -d {backups} {other_data} sleep 600"));
    for command in [
        "service run db".to_owned(),
        format!("run --rm -e NAME=orders {backups} {container} sh /shared/start"),
        format!("run --rm -e NAME=orders --sysctl kernel.shmmni=1024 {container} sh /shared/start"),
        format!("run --rm -e NAME=orders {through_alias} sh /shared/start"),
    ] {
        let output = swarm.cli(0, &command.split(' ').collect::<Vec<_>>());
        let text = output.out + &output.err;
        assert_ne!(output.code, 0, "{command}: {text}");
        assert!(text.contains("pre-existing shared memory block"), "{command}: {text}");
    }

    // The new task waits instead of failing.
    swarm.cli_ok("service update --force db");
    databases.wait_for_text("service inspect db", "two PostgreSQL servers cannot use the same data");
    databases.query("db", "insert into numbers values (2)");

    // Both replicas start at once, while no server runs. A slow disk lets each overlook the other's memory segment.
    swarm.cli_ok("service scale db=0");
    databases.write_script(
        "export PGDATA=/data/$NAME; \
         exec /usr/bin/strace -D -o /dev/null -e inject=fsync:delay_exit=200ms /shared/docker-entrypoint.sh postgres",
    );
    swarm.cli_ok("service scale --detach db=2");
    databases.wait_for_text("status", "another database server uses the same data");
    let fix = "shoal service update --replicas 1 db";
    databases.wait_for_text("status", fix);
    swarm.cli_ok(fix.trim_start_matches("shoal "));
    assert_eq!(databases.query("db", "select sum(n) from numbers"), "3");

    create("other", "invoices");
    databases.query("other", "select");

    // A copy does not even start if `PGDATA` is right, because its script might delete the lock file.
    create("named", "db");
    databases.query("named", "select");
    let error = swarm.cli(0, &["service", "run", "named"]).expect_failure();
    assert!(error.contains("already runs PostgreSQL"), "{error}");
}

#[test]
fn only_containers_that_could_serve_the_same_data_share_an_ipc_namespace() {
    let swarm = Swarm::new(Client::Shoal, 1, 0);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    let databases = Databases::new(swarm, &image);
    let Databases { swarm, container, .. } = &databases;
    let start = |name: &str, flags: &str| {
        swarm.cli_ok(&format!("run -d --name {name} {flags} sleep 600"));
        swarm.cli_ok(&format!("exec {name} readlink /proc/self/ns/ipc"))
    };
    let host = start("host", &format!("--ipc host {container}"));
    let first = start("first", container);
    assert_ne!(first, host);
    assert_eq!(start("second", &format!("--shm-size 5m {container}")), first);
    assert_ne!(start("unrelated", &container.replace("src=rows", "src=other")), first);
    assert_ne!(
        start("reader", &container.replace("src=rows", "readonly,src=rows")),
        first
    );
    assert_ne!(start("no-server", &format!("-v rows:/data {image}")), first);

    swarm.cli_ok("exec first touch /dev/shm/file");
    assert_eq!(swarm.cli_ok("exec second ls /dev/shm"), "");
    let mount = swarm.cli_ok("exec second grep /dev/shm /proc/mounts");
    assert!(mount.contains("size=5120k"), "{mount}");

    // The namespace outlasts the container that created it.
    swarm.cli_ok("rm -f first");
    assert_eq!(start("third", container), first);

    // A container that could serve the same data goes before one that shares more of the other directories.
    let backups = "-v backups:/backups -v archive:/archive";
    start(
        "sidecar",
        &format!("{backups} {}", container.replace("src=rows", "src=spare")),
    );
    assert_eq!(start("both", &format!("{backups} {container}")), first);

    // Each of these may choose a partner that is just exiting.
    swarm.cli_ok("rm -f host second third both");
    for milliseconds in 0..40 {
        swarm.cli_ok(&format!("run -d --rm {container} usleep {milliseconds}000"));
    }
}

#[test]
fn the_fix_for_an_empty_lock_file_works() {
    let swarm = Swarm::new(Client::Shoal, 1, 0);
    let registry = swarm.start_registry();
    let databases = Databases::new(swarm, &registry.push_shell("shell", "1"));
    let Databases { swarm, container, .. } = &databases;
    swarm.cli_ok("swarm update --alert-delay 1s");
    swarm.cli_ok(&format!(
        "service create -d --name db --restart-delay 100ms {container} postgres"
    ));
    databases.query("db", "create table numbers as select 1 as n");
    swarm.cli_ok("service scale db=0");
    wait_until_eq("the containers", TIMEOUT, &String::new(), || swarm.cli_ok("ps -q"));
    let lock_file = swarm.hosts[0].data_root().join("volumes/rows/_data/db/postmaster.pid");
    fs::write(lock_file, "").expect("failed to write the lock file");
    swarm.cli_ok("service scale --detach db=1");

    let fix = "shoal service run --entrypoint find db /data -name postmaster.pid -size 0 -exec rm {} +";
    databases.wait_for_text("status", fix);
    swarm.cli_ok(fix.trim_start_matches("shoal "));
    assert_eq!(databases.query("db", "select n from numbers"), "1");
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

    fn write_script(&self, script: &str) {
        fs::write(self.swarm.directory().join("shared/start"), script).expect("failed to write the script");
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
