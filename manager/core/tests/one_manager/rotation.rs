//! Tests of a rotated secret in canaries, reverts and rollbacks.

use std::time::Duration;

use shoal_manager_core::rotation::update_warning;
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    ControlError, ControlReply, ControlRequest, FailureAction, Id, NodeDescription, Release, ReleasePolicy,
    ReleaseTarget, RevisionId, Rollback, SecretOrConfigId, SecretOrConfigKind, ServiceSpec, StackSpecs, TaskState,
};

use super::host::{TestHost, description, get, web};
use super::routes::{Outcome, assert_refused, labels};
use super::secrets::{reference, spec};

const KIND: SecretOrConfigKind = SecretOrConfigKind::Secret;

/// The service runs the code `v1` with the secret `old`.
fn deployed(extra_labels: &str) -> TestHost {
    let mut host = TestHost::swarm();
    host.open_with(NodeDescription {
        format_version: FormatVersion::CURRENT,
        ..description()
    });
    send(&mut host, files("v1", "old", extra_labels), false).unwrap();
    settle(&mut host, TaskState::Running);
    host
}

fn files(code: &str, secret: &str, extra_labels: &str) -> ReleaseTarget {
    let mut service = ServiceSpec {
        labels: labels(extra_labels),
        endpoint: Default::default(),
        ..web(1)
    };
    service.task.container.args = vec![code.to_owned()];
    service.task.container.secrets_and_configs = vec![reference(KIND, SecretOrConfigId::from_random(0), "key", "key")];
    service.update.failure_action = FailureAction::Rollback;
    let mut secret = spec("key", secret.as_bytes());
    secret.labels = labels("com.docker.stack.namespace=s");
    ReleaseTarget::Specs(StackSpecs {
        secrets_and_configs: vec![(KIND, secret)],
        services: vec![(service, Vec::new())],
        ..StackSpecs::default()
    })
}

/// Returns the warnings.
fn send(host: &mut TestHost, target: ReleaseTarget, keeps_secrets: bool) -> Result<String, ControlError> {
    let release = Box::new(Release {
        id: RevisionId::from_random(host.plane.tables().index().into()),
        stack: "s".to_owned(),
        policy: ReleasePolicy {
            is_atomic: true,
            keeps_secrets,
            ..ReleasePolicy::default()
        },
        target,
    });
    let ControlReply::Revisions(views) = host.request(ControlRequest::Release { release })? else {
        panic!("expected a revision")
    };
    Ok(views[0].warnings.join("\n"))
}

/// Reports the state once, and then lets every task run.
fn settle(host: &mut TestHost, mut state: TaskState) {
    for _ in 0..12 {
        host.advance(Duration::from_secs(2));
        host.report(std::mem::replace(&mut state, TaskState::Running));
    }
}

/// Returns the code and the secret of the running tasks.
fn running(host: &TestHost) -> String {
    let tables = host.plane.tables();
    let mut all = Vec::new();
    for task in tables.tasks().filter(|task| task.desired == TaskState::Running) {
        let container = &task.spec.container;
        let secret = &tables
            .secret_or_config(container.secrets_and_configs[0].id)
            .unwrap()
            .spec
            .data;
        all.push(format!(
            "{} {}",
            container.args[0],
            String::from_utf8_lossy(secret.reveal())
        ));
    }
    all.sort();
    all.join(", ")
}

fn rotated() -> TestHost {
    let mut host = deployed("");
    send(&mut host, files("v2", "new", ""), false).unwrap();
    settle(&mut host, TaskState::Running);
    host
}

fn roll_back(host: &mut TestHost, rollback: Rollback) -> Outcome {
    let stored = get(host).service;
    let spec = Box::new(stored.spec);
    host.request(ControlRequest::UpdateService {
        service: stored.id,
        version: stored.meta.version,
        spec,
        rollback,
    })
}

#[test]
fn a_stack_rollback_names_the_old_secret_or_keeps_the_new_one() {
    for (keeps_secrets, expected) in [(false, "v1 old"), (true, "v1 new")] {
        let mut host = rotated();
        let warnings = send(&mut host, ReleaseTarget::Revision(None), keeps_secrets).unwrap();
        assert_eq!(
            warnings.contains("restores the old secret key"),
            !keeps_secrets,
            "{warnings}"
        );
        settle(&mut host, TaskState::Running);
        assert_eq!(running(&host), expected);
        assert_eq!(
            send(&mut host, ReleaseTarget::Revision(Some(2)), false).unwrap(),
            "",
            "it is the newer secret"
        );
    }
}

#[test]
fn the_command_that_a_rollback_s_warning_names_brings_the_new_secret_back() {
    let mut host = rotated();
    let warnings = send(&mut host, ReleaseTarget::Revision(None), false).unwrap();
    assert!(
        warnings.contains("`shoal stack rollback --keep-secrets s 1`"),
        "{warnings}"
    );
    settle(&mut host, TaskState::Running);
    assert_eq!(running(&host), "v1 old");
    for _ in 0..2 {
        send(&mut host, ReleaseTarget::Revision(Some(1)), true).unwrap();
        settle(&mut host, TaskState::Running);
        assert_eq!(running(&host), "v1 new");
        let current = host.plane.tables().secret_or_config_named(KIND, "key").unwrap();
        assert_eq!(current.spec.data.reveal(), b"new");
    }
}

#[test]
fn a_secret_that_was_restored_on_purpose_stays_in_a_rollback_to_another_revision() {
    let mut host = rotated();
    for (number, keeps_secrets) in [(1, false), (2, true)] {
        send(&mut host, ReleaseTarget::Revision(Some(number)), keeps_secrets).unwrap();
        settle(&mut host, TaskState::Running);
    }
    assert_eq!(running(&host), "v2 old");
}

#[test]
fn a_service_rollback_names_the_old_secret_or_keeps_the_new_one() {
    for (rollback, expected) in [(Rollback::Previous, "v1 old"), (Rollback::KeepSecrets, "v1 new")] {
        let mut host = rotated();
        let service = get(&mut host).service;
        roll_back(&mut host, rollback).unwrap();
        let spec = get(&mut host).service.spec;
        let warning = update_warning(host.plane.tables(), &service, &spec, rollback).unwrap_or_default();
        assert_eq!(
            warning.contains("restores the old secret key"),
            rollback == Rollback::Previous,
            "{warning}"
        );
        settle(&mut host, TaskState::Running);
        assert_eq!(running(&host), expected);
    }
}

#[test]
fn a_rollback_past_a_removed_version_needs_the_current_one() {
    let mut host = rotated();
    let old = get(&mut host)
        .service
        .previous_spec
        .unwrap()
        .task
        .container
        .secrets_and_configs[0]
        .id;
    host.request(ControlRequest::RemoveSecretOrConfig {
        kind: KIND,
        reference: old.to_string(),
    })
    .unwrap();
    assert_refused(roll_back(&mut host, Rollback::Previous), "--keep-secrets");
    assert!(
        send(&mut host, ReleaseTarget::Revision(None), false)
            .unwrap_err()
            .message
            .contains("--keep-secrets")
    );
    send(&mut host, ReleaseTarget::Revision(None), true).unwrap();
    settle(&mut host, TaskState::Running);
    assert_eq!(running(&host), "v1 new");
}

#[test]
fn a_revert_names_the_old_secret_or_keeps_the_new_one() {
    for (keeps_secrets, expected, verb) in [(false, "v1 old", "restored"), (true, "v1 new", "did not restore")] {
        let mut host = deployed("");
        let warnings = send(&mut host, files("v2", "new", ""), keeps_secrets).unwrap();
        assert_eq!(
            warnings.contains("its revert restores the old secret key"),
            !keeps_secrets,
            "{warnings}"
        );
        host.report(TaskState::Running);
        settle(&mut host, TaskState::Failed);
        assert_eq!(running(&host), expected);
        let reason = host.plane.tables().stack_revisions("s")[1]
            .failure
            .clone()
            .unwrap()
            .reason;
        assert!(
            reason.contains(&format!("the revert {verb} the old secret key")),
            "{reason}"
        );
    }
}

#[test]
fn an_automatic_rollback_names_the_old_secret_also_if_it_had_another_name() {
    let mut host = deployed("");
    let created = host.request(ControlRequest::CreateSecretOrConfig {
        kind: KIND,
        spec: Box::new(spec("key-2", b"new")),
    });
    let Ok(ControlReply::SecretOrConfigCreated { id }) = created else {
        panic!("{created:?}")
    };
    let stored = get(&mut host).service;
    let mut spec = Box::new(stored.spec);
    spec.task.container.secrets_and_configs = vec![reference(KIND, id, "key-2", "/run/secrets/key")];
    let version = stored.meta.version;
    host.request(ControlRequest::UpdateService {
        service: stored.id,
        version,
        spec,
        rollback: Rollback::No,
    })
    .unwrap();
    host.report(TaskState::Running);
    settle(&mut host, TaskState::Failed);
    assert_eq!(running(&host), "v1 old");
    let message = get(&mut host).service.update_status.unwrap().message;
    assert!(
        message.starts_with("rollback completed") && message.contains("restores the old secret key"),
        "{message}"
    );
}

#[test]
fn a_release_warns_if_it_undoes_a_manual_change_of_a_secret() {
    let warning = "undoes a manual change of secret key";
    for (content_in_files, is_undone) in [("old", true), ("manual", false)] {
        let mut host = deployed("");
        let stored = host.plane.tables().secret_or_config_named(KIND, "key").unwrap().clone();
        let mut changed = spec("key", b"manual");
        changed.labels = stored.spec.labels.clone();
        host.request(ControlRequest::UpdateSecretOrConfig {
            kind: KIND,
            reference: "key".to_owned(),
            version: stored.meta.version,
            spec: Box::new(changed),
        })
        .unwrap();
        let warnings = send(&mut host, files("v1", content_in_files, ""), false).unwrap();
        assert_eq!(warnings.contains(warning), is_undone, "{warnings}");
        settle(&mut host, TaskState::Running);

        let warnings = send(&mut host, files("v1", "next", ""), false).unwrap();
        assert!(!warnings.contains(warning), "{warnings}");
    }
}

#[test]
fn a_rotation_alone_skips_the_canary_and_any_other_warns() {
    for (share, code, expected, warning) in [
        ("10%", "v1", "v1 new", "without a canary"),
        ("10%", "v2", "v1 old, v2 new", "keep the old secret key"),
        ("0%", "v1", "v1 new, v1 old", "keep the old secret key"),
    ] {
        let labels = format!("shoal.route=a.com:80 shoal.canary={share}");
        let mut host = deployed(&labels);
        let warnings = send(&mut host, files(code, "new", &labels), true).unwrap();
        assert!(warnings.contains(warning), "{warnings}");
        settle(&mut host, TaskState::Running);
        assert_eq!(running(&host), expected);
    }
}
