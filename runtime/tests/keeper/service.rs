//! The keeper of a daemon that runs as a systemd service.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use shoal_runtime::client::{Keeper, KeeperError};

use crate::fixture::Fixture;

#[test]
fn the_services_environment_descriptors_and_oom_score_are_not_inherited() {
    let fixture = Fixture::with_program(|directory| {
        let script = directory.join("service");
        let text = format!(
            "#!/bin/sh\necho 500 >/proc/self/oom_score_adj\nexport NOTIFY_SOCKET=/none LISTEN_FDS=1\n\
             exec {} \"$@\" 3</dev/full\n",
            env!("CARGO_BIN_EXE_shoal-runtime")
        );
        fs::write(&script, text).unwrap();
        fs::set_permissions(&script, PermissionsExt::from_mode(0o755)).unwrap();
        script
    });
    let pid = fixture.keeper.info().unwrap().pid;
    assert_eq!(fs::read_to_string(format!("/proc/{pid}/environ")).unwrap(), "");
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).unwrap();
    let files: Vec<_> = descriptors
        .filter_map(|entry| fs::read_link(entry.ok()?.path()).ok())
        .collect();
    assert!(!files.contains(&"/dev/full".into()), "{files:?}");
    assert_eq!(
        fixture.output(&fixture.shell("c", "cat /proc/self/oom_score_adj")),
        (0, "0\n".to_owned())
    );
}

#[test]
fn a_keeper_in_another_mount_namespace_is_refused() {
    // This fixture starts its keeper under `unshare -m`.
    let fixture = Fixture::on_v2();
    let error = Keeper::launch(fixture.options.clone()).unwrap_err();
    assert!(matches!(error, KeeperError::OtherMountNamespace { .. }), "{error}");
    assert!(error.to_string().contains("PrivateTmp"), "{error}");
}
