//! A backup to the S3 server of `SeaweedFS` restores in a new swarm, and with plain restic.

use std::time::Duration;

use shoal_cluster_tests::{Follower, Postgres, Swarm, run, wait_until_eq};

use super::snapshots::BUSY_SERVER;

const TIMEOUT: Duration = Duration::from_secs(120);
const KEYS: [(&str, &str); 3] = [
    ("RESTIC_PASSWORD", "correct horse"),
    ("AWS_ACCESS_KEY_ID", "shop"),
    ("AWS_SECRET_ACCESS_KEY", "battery-staple"),
];

#[test]
#[ignore = "needs weed, from SeaweedFS, on the PATH"]
fn a_database_and_a_swarm_are_restored_elsewhere() {
    let swarm = Swarm::unjoined(3);
    let [first, second, third] = &swarm.hosts[..] else {
        panic!("expected three hosts")
    };
    let registry = swarm.start_registry();
    let directory = swarm.directory().display();
    let address = swarm.lan.address(4);
    let mut weed = swarm.lan.command(4, "weed");
    weed.args([
        "server",
        "-s3",
        &format!("-ip={address}"),
        &format!("-dir={directory}"),
        "-volume.max=50",
        "-master.telemetry=false",
        "-master.volumeSizeLimitMB=100",
    ]);
    weed.args([
        format!("-s3.localSocket={directory}/s3.sock"),
        format!("-filer.localSocket={directory}/filer.sock"),
    ]);
    let _server = Follower::start(weed.envs(KEYS));
    let location = format!("s3:http://{address}:8333/shop");
    let keys = KEYS.map(|(name, value)| format!("{name}={value}\n")).concat();
    for host in [first, second] {
        host.shoal_line(&format!("swarm init --advertise-addr {}", host.address()))
            .ok();
        host.create_secret("keys", &keys);
    }
    let labels = [
        &format!("shoal.backup.to={location}"),
        "shoal.backup.secret=keys",
        "shoal.backup.keep=1",
    ];
    let stack = Postgres::stack_file(&swarm, &registry.push_shell("shell", "1"), BUSY_SERVER, &labels);
    let url = format!("http://{address}:8333/");
    wait_until_eq("the server's status", TIMEOUT, &0, || {
        run(first.command("curl").args(["-s", "--noproxy", "*", &url]), TIMEOUT).code
    });
    let database = Postgres::deploy(&swarm, first, &stack);
    database.pgbench(&["-iq"]);
    database.pgbench(&["-n", "-t50"]);
    first.shoal_line("backup create shop_db").ok();
    first
        .shoal_line(&format!(
            "swarm update --backup-to {location}/swarm --backup-secret keys"
        ))
        .ok();
    first.shoal_line("backup create --swarm").ok();
    first.create_secret("wrong", &keys.replace("battery", "wrong"));
    first
        .shoal_line("service update -d --label-add shoal.backup.secret=wrong shop_db")
        .ok();
    let error = first.shoal_line("backup ls shop_db").expect_failure();
    assert!(
        error.contains("signature") || error.contains("Access Denied"),
        "{error}"
    );
    first.partition();

    let database = Postgres::deploy(&swarm, second, &stack);
    let time = second.shoal_line("backup ls --format {{.Time}}").ok().to_owned();
    // The backup of the empty database must not displace the other.
    second.shoal_line("backup create shop_db").ok();
    second.shoal_line(&format!("backup restore shop_db --at {time}")).ok();
    assert_eq!(database.check_balances(), 50);

    let restic = |line: String| {
        run(
            third
                .command("restic")
                .envs(KEYS)
                .env("NO_PROXY", "*")
                .arg("--no-cache")
                .args(line.split(' ')),
            TIMEOUT,
        )
        .ok()
        .to_owned()
    };
    let ids = second.shoal_line("backup ls -q");
    restic(format!(
        "-r {location} restore {:.8} --target {directory}/plain",
        ids.ok()
    ));
    let table = database.query("select pg_relation_filepath('pgbench_accounts')");
    assert!(
        swarm
            .directory()
            .join("plain/data/shop_rows/db")
            .join(table)
            .metadata()
            .unwrap()
            .len()
            > 10 << 20
    );
    restic(format!("-r {location}/swarm restore latest --target {directory}/plain"));
    third
        .shoal_line(&format!(
            "swarm restore --unencrypted --advertise-addr {} {directory}/plain/swarm.backup",
            third.address()
        ))
        .ok();
    third.shoal_line(&format!("backup restore shop_db --at {time}")).ok();
    assert_eq!(Postgres::deploy(&swarm, third, &stack).check_balances(), 50);
}
