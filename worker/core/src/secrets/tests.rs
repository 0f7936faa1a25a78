//! Tests template expansion in a container's spec and files.

use std::collections::BTreeMap;

use shoal_proto::model::{
    FileTarget, GenericResources, Id, Labels, Meta, Mount, NodeId, ServiceId, TaskId, TaskSpec, TaskState, TaskStatus,
    TemplateDriver, Timestamp, Version, VolumeOptions,
};

use super::*;

fn task(container: ContainerSpec) -> Task {
    Task {
        id: TaskId::from_random(5),
        meta: Meta::default(),
        spec: Arc::new(TaskSpec {
            container,
            ..TaskSpec::default()
        }),
        spec_version: Version(1),
        service: ServiceId::from_random(2),
        service_name: "web".to_owned(),
        service_labels: Labels::from([("tier".to_owned(), "front".to_owned())]),
        slot: 3,
        node: Some(NodeId::from_random(9)),
        status: TaskStatus::new(TaskState::Assigned, "", Timestamp::default()),
        desired: TaskState::Running,
        host_ports: Vec::new(),
        attachments: Vec::new(),
        job_iteration: None,
        failures: 0,
        generic: GenericResources::default(),
    }
}

fn node() -> NodeDescription {
    NodeDescription {
        hostname: "host9".to_owned(),
        ..NodeDescription::default()
    }
}

fn reference(kind: SecretOrConfigKind, n: u128, target: &str) -> SecretOrConfigRef {
    let file = FileTarget {
        name: target.to_owned(),
        uid: 7,
        gid: 8,
        mode: 0o5400,
    };
    let target = SecretOrConfigTarget::File(file);
    SecretOrConfigRef {
        kind,
        id: SecretOrConfigId::from_random(n),
        name: format!("n{n}"),
        target,
    }
}

fn store_with(entries: &[(u128, SecretOrConfigKind, &[u8], bool)]) -> SecretStore {
    let entry = |(n, kind, data, is_template): &(u128, SecretOrConfigKind, &[u8], bool)| {
        let template = is_template.then_some(TemplateDriver::Golang);
        let assignment = SecretOrConfigAssignment {
            kind: *kind,
            data: SensitiveBytes::from(data.to_vec()),
            template,
            unavailable_reason: None,
        };
        (SecretOrConfigId::from_random(*n), Some(Arc::new(assignment)))
    };
    let mut store = SecretStore::default();
    store.apply(true, entries.iter().map(entry).collect());
    store
}

#[test]
fn spec_templates_expand_task_fields() {
    let container = ContainerSpec {
        hostname: Some("{{.Service.Name}}-{{.Task.Slot}}".to_owned()),
        env: vec![
            "ON={{.Node.Hostname}}".to_owned(),
            "TIER={{.Service.Labels.tier}}".to_owned(),
        ],
        mounts: vec![Mount::new(
            MountKind::Volume {
                source: "data-{{.Task.Slot}}".to_owned(),
                options: VolumeOptions::default(),
            },
            "/{{.Task.Name}}",
        )],
        ..ContainerSpec::default()
    };
    let assigned = task(container);
    let (expanded, files) = SecretStore::default().prepare(&assigned, &node()).unwrap();
    let container = &expanded.spec.container;
    assert_eq!(container.hostname.as_deref(), Some("web-3"));
    assert_eq!(container.env, ["ON=host9", "TIER=front"]);
    assert_eq!(container.mounts[0].target, format!("/{}", assigned.name()));
    let MountKind::Volume { source, .. } = &container.mounts[0].kind else {
        panic!("expected a volume mount")
    };
    assert_eq!((source.as_str(), files.len()), ("data-3", 0));
    assert!(
        assigned.spec.container.env[0].contains("{{"),
        "the assigned task must not be modified"
    );
}

#[test]
fn config_templates_can_use_env_secrets_and_configs() {
    let container = ContainerSpec {
        env: vec!["MODE=slot{{.Task.Slot}}".to_owned()],
        secrets_and_configs: vec![
            reference(SecretOrConfigKind::Secret, 1, "key"),
            reference(SecretOrConfigKind::Config, 2, "/etc/web.conf"),
            SecretOrConfigRef {
                target: SecretOrConfigTarget::Runtime,
                ..reference(SecretOrConfigKind::Config, 1, "x")
            },
        ],
        ..ContainerSpec::default()
    };
    let assigned = task(container);
    let text = b"{{env \"MODE\"}} {{secret \"key\"}} {{config \"/etc/web.conf\" | join \"\" \"\"}}";
    let store = store_with(&[
        (1, SecretOrConfigKind::Secret, b"{{s3cret}}", false),
        (2, SecretOrConfigKind::Config, text, true),
    ]);
    assert_eq!(store.availability(&assigned), Availability::Ready);
    let (_, files) = store.prepare(&assigned, &node()).unwrap();
    let own = String::from_utf8_lossy(text);
    let contents: Vec<_> = files
        .iter()
        .map(|file| (file.path.as_str(), file.data.reveal().to_vec()))
        .collect();
    assert_eq!(
        contents,
        [
            ("/run/secrets/key", b"{{s3cret}}".to_vec()),
            ("/etc/web.conf", format!("slot3 {{{{s3cret}}}} {own}").into_bytes())
        ]
    );
    assert_eq!((files[0].uid, files[0].gid, files[0].mode), (7, 8, 0o400));
}

#[test]
fn a_template_error_is_fatal_and_names_the_config() {
    let container = ContainerSpec {
        secrets_and_configs: vec![reference(SecretOrConfigKind::Config, 2, "c")],
        ..ContainerSpec::default()
    };
    let assigned = task(container);
    let store = store_with(&[(2, SecretOrConfigKind::Config, b"{{secret \"key\"}}", true)]);
    let failure = store.prepare(&assigned, &node()).unwrap_err();
    assert_eq!(failure.kind, FailureKind::Fatal);
    assert_eq!(
        failure.message,
        "failed to expand the templates of config n2: secret target key not found; add a secret with this target to the service"
    );
    assert_eq!(store_with(&[]).availability(&assigned), Availability::Pending);
    let mut store = store;
    store.apply(false, BTreeMap::from([(SecretOrConfigId::from_random(2), None)]));
    assert_eq!(store.availability(&assigned), Availability::Pending);
}

#[test]
fn a_driver_secret_belongs_to_one_task() {
    let reference = reference(SecretOrConfigKind::Secret, 1, "key");
    let assigned = task(ContainerSpec {
        secrets_and_configs: vec![reference.clone()],
        ..ContainerSpec::default()
    });
    let other = Task {
        id: TaskId::from_random(6),
        ..assigned.clone()
    };
    let deliver = |store: &mut SecretStore, data: &[u8], unavailable_reason: Option<&str>| {
        let data = SensitiveBytes::from(data.to_vec());
        let unavailable_reason = unavailable_reason.map(str::to_owned);
        let assignment = SecretOrConfigAssignment {
            kind: SecretOrConfigKind::Secret,
            data,
            template: None,
            unavailable_reason,
        };
        store.apply(
            false,
            BTreeMap::from([(reference.id.for_task(assigned.id), Some(Arc::new(assignment)))]),
        );
    };
    let mut store = SecretStore::default();
    deliver(&mut store, b"", Some("the vault is sealed"));
    assert_eq!(
        store.availability(&assigned),
        Availability::Unavailable("the vault is sealed")
    );
    assert_eq!(store.availability(&other), Availability::Pending);
    deliver(&mut store, b"its own", None);
    assert_eq!(
        (store.availability(&assigned), store.availability(&other)),
        (Availability::Ready, Availability::Pending)
    );
    let (_, files) = store.prepare(&assigned, &node()).unwrap();
    assert_eq!(files[0].data.reveal(), b"its own");
}
