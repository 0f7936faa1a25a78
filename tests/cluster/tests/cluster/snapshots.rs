//! Backups of PostgreSQL under pgbench restore with correct balances, whether or not the file system can clone.

use std::time::Duration;

use shoal_cluster_tests::{Postgres, Swarm, sized, wait_until_eq};

/// With so few buffers, the server writes to its tables all the time.
pub(super) const BUSY_SERVER: &str = "-c shared_buffers=1MB -c max_wal_size=32MB -c min_wal_size=32MB";

fn backups_restore(file_system: &str) {
    let swarm = Swarm::on_file_system(file_system, "2G", 1);
    let registry = swarm.start_registry();
    let manager = &swarm.hosts[0];
    swarm.cli_ok("node update --availability pause host1");
    manager.create_secret("keys", "RESTIC_PASSWORD=password");
    let to = format!("shoal.backup.to={}/repository", swarm.directory().display());
    let stack = Postgres::stack_file(
        &swarm,
        &registry.push_shell("shell", "1"),
        BUSY_SERVER,
        &[&to, "shoal.backup.secret=keys"],
    );
    let database = Postgres::deploy(&swarm, manager, &stack);
    database.pgbench(&["-iq", sized("-s1", "-s5")]);
    let load = database.start_load(&["-c4", sized("-R100", "-R2000")]);
    let mut counts = vec![0];
    let mut note_count = || {
        let before = counts[counts.len() - 1];
        wait_until_eq("pgbench is running", Duration::from_secs(60), &true, || {
            database.check_balances() > before
        });
        counts.push(database.check_balances());
    };
    note_count();
    for _ in 0..sized(1, 30) {
        manager.shoal_line("backup create shop_db").ok();
        note_count();
    }
    drop(load);
    let times = manager.shoal_line("backup ls shop_db --format {{.Time}}");
    assert_eq!(times.ok().lines().count(), counts.len() - 2);
    for (time, bounds) in times.ok().lines().zip(counts[1..].windows(2)) {
        manager.shoal_line(&format!("backup restore shop_db --at {time}")).ok();
        let count = database.check_balances();
        assert!(
            (bounds[0]..bounds[1]).contains(&count),
            "the backup of {time} has {count} transactions, not {bounds:?}"
        );
        let old = swarm.hosts[1].shoal_line("volume ls -q --filter name=set-aside");
        assert_eq!(
            swarm.hosts[1]
                .shoal_line(&format!("volume rm {}", old.ok()))
                .ok()
                .lines()
                .count(),
            2
        );
    }
}

#[test]
fn on_ext4() {
    backups_restore("ext4");
}

#[test]
fn on_xfs() {
    backups_restore("xfs");
}

#[test]
#[ignore = "takes the same path as XFS; tests/data-safety.sh runs it"]
fn on_btrfs() {
    backups_restore("btrfs");
}
