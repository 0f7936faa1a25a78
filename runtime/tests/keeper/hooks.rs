//! OCI hooks: their order, their namespaces, their input, and their failures.

use std::collections::BTreeMap;
use std::fs;

use rustix::fs::{CWD, FileType, Mode, mknodat};
use serde_json::Value;
use shoal_runtime::spec::{ContainerSpec, Hook, HookStage, Hooks};

use crate::fixture::Fixture;

/// A container whose hooks are shell scripts. They find the fixture's directory in `$D`.
pub(crate) fn with_hooks(fixture: &Fixture, script: &str, hooks: &[(HookStage, &str)]) -> ContainerSpec {
    let hook = |(stage, script): &(HookStage, &str)| Hook {
        stage: *stage,
        path: "/bin/sh".into(),
        args: ["hook", "-c", script].map(str::to_owned).to_vec(),
        env: vec![
            "PATH=/bin:/usr/bin".to_owned(),
            format!("D={}", fixture.path("").display()),
        ],
        timeout_s: None,
    };
    let annotations = BTreeMap::from([("key".to_owned(), "value".to_owned())]);
    let hooks = Hooks {
        bundle: fixture.path("c"),
        annotations,
        hooks: hooks.iter().map(hook).collect(),
    };
    ContainerSpec {
        hooks: Some(hooks),
        hostname: Some("inside".to_owned()),
        ..fixture.shell("c", script)
    }
}

#[test]
fn hooks_run_in_order_and_in_their_namespaces() {
    let fixture = Fixture::new();
    // Reading a FIFO waits for the hook that writes to it.
    for name in ["started", "stopped"] {
        mknodat(CWD, fixture.path(name), FileType::Fifo, Mode::RWXU, 0).unwrap();
    }
    let hooks = [
        (HookStage::Poststop, "cat > $D/stopped"),
        (HookStage::Poststart, "cat > $D/started"),
        (HookStage::StartContainer, "echo start >> /order"),
        (
            HookStage::CreateContainer,
            "{ cat $D/order; hostname; } > $D/c/merged/order",
        ),
        (
            HookStage::CreateRuntime,
            "echo runtime >> $D/order; cat > $D/state; readlink /proc/self/ns/mnt > $D/namespace",
        ),
        (HookStage::Prestart, "echo prestart > $D/order"),
    ];
    let spec = with_hooks(&fixture, "cat /order", &hooks);
    let pid = fixture.keeper.run(&spec).unwrap().pid;
    assert_eq!(fixture.wait(&spec.id).code(), 0);
    assert_eq!(fixture.log_text(&spec.id), "prestart\nruntime\ninside\nstart\n");
    let read = |name: &str| fs::read_to_string(fixture.path(name)).unwrap();
    assert_eq!(
        read("namespace").trim(),
        fs::read_link("/proc/self/ns/mnt").unwrap().to_str().unwrap()
    );
    for (name, status, pid) in [
        ("state", "creating", pid),
        ("started", "running", pid),
        ("stopped", "stopped", 0),
    ] {
        let state: Value = serde_json::from_str(&read(name)).unwrap();
        assert_eq!(
            (state["status"].as_str(), state["pid"].as_u64()),
            (Some(status), Some(pid.into()))
        );
        assert_eq!(
            (state["id"].as_str(), state["annotations"]["key"].as_str()),
            (Some("c"), Some("value"))
        );
        assert_eq!(state["bundle"].as_str(), fixture.path("c").to_str());
    }
    let config: Value = serde_json::from_str(&read("c/config.json")).unwrap();
    assert_eq!(config["root"]["path"].as_str(), fixture.path("c/merged").to_str());
}

#[test]
fn a_hook_that_fails_or_hangs_fails_the_start() {
    let fixture = Fixture::new();
    for stage in [
        HookStage::CreateRuntime,
        HookStage::CreateContainer,
        HookStage::StartContainer,
    ] {
        let spec = with_hooks(&fixture, "true", &[(stage, "echo no driver >&2; exit 3")]);
        let error = fixture.keeper.run(&spec).unwrap_err().to_string();
        assert_eq!(
            error,
            format!("the {stage:?} hook /bin/sh failed (exit status: 3); its output: \"no driver\"")
        );
    }
    let mut spec = with_hooks(&fixture, "true", &[(HookStage::Prestart, "exec sleep 1000")]);
    spec.hooks.as_mut().unwrap().hooks[0].timeout_s = Some(1);
    let error = fixture.keeper.run(&spec).unwrap_err().to_string();
    assert!(error.starts_with("the Prestart hook /bin/sh timed out"), "{error}");
}
