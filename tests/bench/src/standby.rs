//! Measures what a standby copy costs PostgreSQL with 1 GB of data under pgbench, and how long its failover takes.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::time::Instant;

use shoal_cluster_tests::{Client, Engine, Host, Postgres, Swarm, run_ok, wait_until_eq};

use crate::measurement::WAIT_TIMEOUT;
use crate::table::Row;

const SLOT: &str = "shop_db.1";

/// The time after a renewal at which the managers assume that a lease has ended, in seconds.
const LEASE: f64 = 12.5;

type Results = Vec<(Row, f64)>;

fn row(name: String, unit: &'static str, target: &'static str) -> Row {
    Row {
        name: name.leak(),
        unit,
        target,
    }
}

pub(crate) fn database(engine: Engine) -> Results {
    if engine == Engine::Docker {
        return Vec::new();
    }
    let kinds = std::env::var("SHOAL_FILE_SYSTEMS").unwrap_or_else(|_| "ext4 xfs btrfs".to_owned());
    kinds.split(' ').flat_map(on_file_system).collect()
}

fn on_file_system(kind: &str) -> Results {
    let mut swarm = Swarm::on_file_system(kind, "8G", 2);
    let registry = swarm.start_registry();
    let manager = &swarm.hosts[0];
    for node in ["host1", "host3"] {
        swarm.cli_ok(&format!("node update --availability pause {node}"));
    }
    let database = Postgres::deploy(
        &swarm,
        manager,
        &Postgres::stack_file(&swarm, &registry.push_shell("shell", "1"), "", &[]),
    );
    swarm.cli_ok("node update --availability active host3");
    database.pgbench(&["-iq", "-IdtGvp", "-s67"]);
    database.pgbench(&["-n", "-c4", "-T20"]);
    let copy = stop_and_copy(&swarm, &database);
    let set_interval = |interval: &str| {
        swarm.cli_ok(&format!(
            "service update -d --label-add shoal.standby={interval} shop_db"
        ))
    };
    let before = throughput(&database, 60);
    set_interval("1m");
    manager.wait_fresh_standby(SLOT);
    // This puts a snapshot into the middle of each run.
    throughput(&database, 10);
    let (rates, freezes): (Vec<f64>, Vec<f64>) = (0..3)
        .map(|_| (throughput(&database, 60), last_freeze(manager)))
        .unzip();
    let with = rates.iter().sum::<f64>() / rates.len() as f64;
    let freeze = freezes.iter().sum::<f64>() / freezes.len() as f64;
    set_interval("1h");
    manager.wait_backup_status(SLOT, |slot| slot["Running"]["standby"].is_null());
    let without = f64::midpoint(before, throughput(&database, 60));
    let mut results = vec![
        (row(format!("{kind}: stop, rsync and start"), "s", "-"), copy),
        (row(format!("{kind}: freeze"), "s", "-"), freeze),
        (
            row(
                format!("{kind}: freeze / stop, rsync and start"),
                "",
                if kind == "ext4" { "at most 0.2" } else { "at most 0.05" },
            ),
            freeze / copy,
        ),
        (row(format!("{kind}: pgbench without a standby"), "tps", "-"), without),
        (
            row(format!("{kind}: pgbench with / without a standby"), "", "at least 0.85"),
            with / without,
        ),
    ];
    if kind == "xfs" {
        results.extend(failover(&mut swarm, &database));
    }
    results
}

fn last_freeze(manager: &Host) -> f64 {
    let last = &manager.wait_backup_status(SLOT, |_| true)["Last"]["standby"];
    assert_eq!(last["Failed"], false, "{last}");
    last["FrozenSeconds"].as_f64().expect("the freeze is a number")
}

fn throughput(database: &Postgres, seconds: u32) -> f64 {
    let output = database.pgbench(&["-n", "-c4", &format!("-T{seconds}")]);
    output
        .lines()
        .find_map(|line| line.strip_prefix("tps = ")?.split(' ').next()?.parse().ok())
        .expect("pgbench prints its rate")
}

/// Returns how long the database is away for a copy on its own disk.
fn stop_and_copy(swarm: &Swarm, database: &Postgres) -> f64 {
    let root = swarm.hosts[1].data_root().display().to_string();
    let began = Instant::now();
    swarm.cli_ok("service scale -d shop_db=0");
    wait_until_eq("the containers", WAIT_TIMEOUT, &"", || {
        swarm.cli(1, &["ps", "-q"]).ok().to_owned()
    });
    run_ok("rsync", &["-a", &format!("{root}/volumes"), &format!("{root}/copy")]);
    swarm.cli_ok("service scale -d shop_db=1");
    database.query("select");
    let time = began.elapsed().as_secs_f64();
    run_ok("rm", &["-r", &format!("{root}/copy")]);
    time
}

fn failover(swarm: &mut Swarm, database: &Postgres) -> Results {
    swarm.hosts[0]
        .shoal_line("service update --label-add shoal.standby=10s --label-add shoal.standby.failover-after=0s shop_db")
        .ok();
    database.query("select");
    let _load = database.start_load(&["-c4"]);
    swarm.hosts[0].wait_fresh_standby(SLOT);
    let began = Instant::now();
    swarm.hosts[1].power_off();
    swarm.wait_running(0, "shop_db", 1, &[1]);
    database.query("select");
    let total = began.elapsed().as_secs_f64();
    database.check_balances();
    let log = swarm.cli(2, &["logs", swarm.cli(2, &["ps", "-q"]).ok()]).err;
    let time_of = |text: &str| {
        let time = log
            .lines()
            .find(|line| line.contains(text))
            .and_then(|line| line.split(' ').nth(1))
            .expect("the log has the line");
        time.split(':').fold(0.0, |sum, part| {
            sum * 60.0 + part.parse::<f64>().expect("the line has a time")
        })
    };
    let recovery = (time_of("ready to accept connections") - time_of("starting PostgreSQL")).rem_euclid(86_400.0);
    vec![
        (
            Row {
                name: "power off -> PostgreSQL answers on the standby",
                unit: "s",
                target: "-",
            },
            total,
        ),
        (
            Row {
                name: "of that, PostgreSQL's recovery",
                unit: "s",
                target: "-",
            },
            recovery,
        ),
        (
            Row {
                name: "of that, neither recovery nor the lease",
                unit: "s",
                target: "at most 3",
            },
            total - recovery - LEASE,
        ),
    ]
}

pub(crate) fn memory(engine: Engine) -> Results {
    if engine == Engine::Docker {
        return Vec::new();
    }
    let swarm = Swarm::with_flags(Client::Docker, 1, 1, &[]);
    let registry = swarm.start_registry();
    let image = registry.push_idle("idle", "1");
    let manager = &swarm.hosts[0];
    let create = |name: &str| {
        swarm.cli_ok("node update --availability pause host2");
        swarm.cli_ok(&format!(
            "service create -d --name {name} --mount src={name},dst=/data {image}"
        ));
        swarm.wait_running(0, name, 1, &[]);
        swarm.cli_ok("node update --availability active host2");
        manager.data_root().join(format!("volumes/{name}/_data"))
    };
    let copy = |name: &str| {
        swarm.cli_ok(&format!("service update -d --label-add shoal.standby=10s {name}"));
        (0..3)
            .map(|_| manager.wait_fresh_standby(&format!("{name}.1")))
            .fold(Default::default(), |_, slot| slot)
    };
    let many = create("many");
    for number in 0..200_000 {
        let directory = many.join(format!("directory-{}", number / 1000));
        fs::create_dir_all(&directory)
            .and_then(|()| fs::write(directory.join(format!("file-{number}")), "text"))
            .expect("failed to write a file");
    }
    let idle = [0, 1].map(|host| number_in(&swarm.hosts[host], "status", "VmRSS:"));
    let slot: serde_json::Value = copy("many");
    let [sender, receiver] =
        [0, 1].map(|host| (number_in(&swarm.hosts[host], "status", "VmHWM:") - idle[host]) / 1024.0);
    swarm.cli_ok("service rm many");

    let path = create("large").join("file");
    run_ok("sh", &["-c", "head -c 1G /dev/urandom > $0", &path.to_string_lossy()]);
    copy("large");
    let received = || number_in(&swarm.hosts[1], "net/dev", "eth0:");
    let before = received();
    let file = File::options().write(true).open(path).expect("failed to open the file");
    for offset in (0..1 << 30).step_by(100 * 4096) {
        file.write_all_at(&[7; 4096], offset).expect("failed to write a block");
    }
    manager.wait_fresh_standby("large.1");
    vec![
        (
            Row {
                name: "200,000 files: growth of the sender's peak memory",
                unit: "MiB",
                target: "at most 150",
            },
            sender,
        ),
        (
            Row {
                name: "200,000 files: growth of the receiver's peak memory",
                unit: "MiB",
                target: "at most 150",
            },
            receiver,
        ),
        (
            Row {
                name: "200,000 files: freeze",
                unit: "s",
                target: "-",
            },
            slot["Last"]["standby"]["FrozenSeconds"]
                .as_f64()
                .expect("the freeze is a number"),
        ),
        (
            Row {
                name: "bytes on the wire when 1% of the 4 KiB blocks change",
                unit: "%",
                target: "at most 3",
            },
            (received() - before) * 100.0 / f64::from(1 << 30),
        ),
    ]
}

/// Reads the number after `key` in a file of the daemon's directory in /proc.
fn number_in(host: &Host, file: &str, key: &str) -> f64 {
    let text = fs::read_to_string(format!("/proc/{}/{file}", host.pid().expect("the daemon runs")))
        .expect("failed to read /proc");
    text.lines()
        .find_map(|line| line.trim().strip_prefix(key)?.split_whitespace().next()?.parse().ok())
        .expect("the file has the number")
}
