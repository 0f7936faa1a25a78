//! Tests of the requests and exit codes of restores and failovers.

use serde_json::json;

use crate::fake::{FakeDaemon, error_response, ok};
use crate::moves::{run, targets};

#[test]
fn backup_restore_with_swarm_uploads_the_file() {
    let fake = FakeDaemon::start(|_| ok(json!({})));
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "state").unwrap();
    let [old, new] = ["swarm restore", "backup restore --swarm"].map(|command| {
        let outcome = run(
            &fake,
            &format!("{command} --unencrypted --dry-run {}", file.path().display()),
        );
        let request = fake.take().remove(0);
        (outcome, request.target, request.body)
    });
    assert_eq!(new, old);
    let ((code, ..), target, body) = new;
    assert_eq!(code, Some(0));
    assert!(target.starts_with("/shoal/swarm/restore?dry-run=1"), "{target}");
    assert_eq!(body, b"state");
}

#[test]
fn the_flags_of_the_two_kinds_of_restore_do_not_mix() {
    let fake = FakeDaemon::start(|_| ok(json!([])));
    for flags in [
        "--dry-run",
        "--advertise-addr eth0",
        "--swarm --at 1h",
        "--swarm --node host1",
        "--swarm -d",
    ] {
        let (code, _, error) = run(&fake, &format!("backup restore {flags} db"));
        assert!(code != Some(0) && error.contains("--swarm"), "{flags}: {error}");
        assert!(fake.take().is_empty(), "{flags}");
    }
}

#[test]
fn a_failed_restore_warns_that_the_latest_backup_will_change() {
    let slots = json!([{
        "Subject": "db.1",
        "NodeUp": true,
        "Backup": {"Time": "2026-01-02T03:04:00Z"},
    }]);
    let fake = FakeDaemon::start(move |request| {
        if request.target.contains("/restore") {
            error_response(500, "the storage is down")
        } else {
            ok(slots.clone())
        }
    });
    let (code, _, error) = run(&fake, "backup restore db");
    assert_eq!(code, Some(1));
    assert!(error.contains("`shoal backup ls db.1`"), "{error}");
    let (_, _, error) = run(&fake, "backup restore --at 1h db");
    assert!(!error.contains("backup ls"), "{error}");
}

#[test]
fn yes_confirms_a_failover_without_forcing_one_from_a_running_node() {
    let last_request = |is_up: bool, flags: &str| {
        let fence_reason = if is_up { "" } else { "node host1 is unreachable" };
        let slots = json!([{"Subject": "db.1", "NodeUp": is_up, "FenceReason": fence_reason, "Standby": {}}]);
        let fake = FakeDaemon::start(move |_| ok(slots.clone()));
        run(&fake, &format!("service failover {flags} db"));
        targets(&fake).pop().unwrap()
    };
    assert_eq!(last_request(false, "--detach"), "/shoal/services/db/protection");
    assert_eq!(
        last_request(false, "--detach --yes"),
        "/shoal/services/db/failover?force=1"
    );
    assert_eq!(last_request(true, "--detach --yes"), "/shoal/services/db/failover");
    assert_eq!(
        last_request(true, "--detach --force"),
        "/shoal/services/db/failover?force=1"
    );
}
