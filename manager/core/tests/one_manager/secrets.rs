//! Tests of secrets and configs: which workers receive them, what the API shows, and what is rejected.

use std::time::Duration;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    ControlError, ControlErrorKind, ControlReply, ControlRequest, FileTarget, Labels, Mount, MountKind,
    NodeDescription, Rollback, SecretDriver, SecretOrConfig, SecretOrConfigId, SecretOrConfigKind, SecretOrConfigRef,
    SecretOrConfigSpec, SecretOrConfigTarget, SensitiveBytes, ServiceMode, ServiceSpec, TaskState, TmpfsOptions,
    Version,
};

use super::host::{TestHost, description, get, web};
use shoal_manager_core::Input;

pub(crate) fn spec(name: &str, data: &[u8]) -> SecretOrConfigSpec {
    SecretOrConfigSpec {
        name: name.to_owned(),
        data: SensitiveBytes::from(data.to_vec()),
        ..SecretOrConfigSpec::default()
    }
}

fn create(
    host: &mut TestHost,
    kind: SecretOrConfigKind,
    spec: SecretOrConfigSpec,
) -> Result<SecretOrConfigId, ControlError> {
    match host.request(ControlRequest::CreateSecretOrConfig {
        kind,
        spec: Box::new(spec),
    })? {
        ControlReply::SecretOrConfigCreated { id } => Ok(id),
        other => panic!("unexpected reply {other:?}"),
    }
}

fn read(host: &mut TestHost, kind: SecretOrConfigKind, reference: &str) -> SecretOrConfig {
    match host
        .request(ControlRequest::GetSecretOrConfig {
            kind,
            reference: reference.to_owned(),
        })
        .unwrap()
    {
        ControlReply::SecretOrConfig(object) => *object,
        other => panic!("unexpected reply {other:?}"),
    }
}

fn remove(host: &mut TestHost, kind: SecretOrConfigKind, reference: &str) -> Result<ControlReply, ControlError> {
    host.request(ControlRequest::RemoveSecretOrConfig {
        kind,
        reference: reference.to_owned(),
    })
}

pub(crate) fn reference(kind: SecretOrConfigKind, id: SecretOrConfigId, name: &str, target: &str) -> SecretOrConfigRef {
    let target = SecretOrConfigTarget::File(FileTarget {
        name: target.to_owned(),
        uid: 0,
        gid: 0,
        mode: 0o444,
    });
    SecretOrConfigRef {
        kind,
        id,
        name: name.to_owned(),
        target,
    }
}

fn service_with(references: &[SecretOrConfigRef]) -> ServiceSpec {
    let mut spec = web(2);
    spec.task.container.secrets_and_configs = references.to_vec();
    spec
}

#[test]
fn worker_receives_only_what_its_tasks_refer_to() {
    let mut host = TestHost::swarm();
    let key = create(&mut host, SecretOrConfigKind::Secret, spec("key", b"one")).unwrap();
    let conf = create(&mut host, SecretOrConfigKind::Config, spec("conf", b"two")).unwrap();
    create(&mut host, SecretOrConfigKind::Secret, spec("other", b"three")).unwrap();
    assert!(host.secrets.is_empty(), "no task refers to any yet");
    let requested = [
        reference(SecretOrConfigKind::Secret, key, "key", "key"),
        reference(SecretOrConfigKind::Config, conf, "conf", "c"),
    ];
    host.request(ControlRequest::CreateService {
        spec: Box::new(service_with(&requested)),
    })
    .unwrap();
    let sent: Vec<_> = host
        .secrets
        .iter()
        .map(|(id, sent)| (*id, sent.data.reveal().to_vec()))
        .collect();
    let mut wanted = vec![(key, b"one".to_vec()), (conf, b"two".to_vec())];
    wanted.sort();
    assert_eq!(sent, wanted);
    host.report(TaskState::Running);
    host.open();
    assert_eq!(host.secrets.len(), 2, "a new session receives all of them");

    // The tasks that use the secret are replaced one by one. It is withdrawn with the last of them.
    let view = get(&mut host).service;
    let service = view.id;
    let version = view.meta.version;
    let request = ControlRequest::UpdateService {
        service,
        version,
        spec: Box::new(service_with(&requested[1..])),
        rollback: Rollback::No,
    };
    host.request(request).unwrap();
    let error = remove(&mut host, SecretOrConfigKind::Secret, "key").unwrap_err();
    assert!(
        error
            .message
            .contains("secret 'key' is in use by the following service: web"),
        "{}",
        error.message
    );
    for _ in 0..8 {
        assert!(host.secrets.contains_key(&conf));
        host.report(TaskState::Running);
        host.advance(Duration::from_secs(6));
    }
    assert_eq!(host.secrets.keys().collect::<Vec<_>>(), [&conf]);
    remove(&mut host, SecretOrConfigKind::Secret, "key").unwrap();
    let version = get(&mut host).service.meta.version;
    let lost = host.request(ControlRequest::UpdateService {
        service,
        version,
        spec: Box::new(service_with(&requested[1..])),
        rollback: Rollback::Previous,
    });
    assert!(
        lost.unwrap_err().message.contains("secret not found: key"),
        "a rollback cannot restore a removed secret"
    );

    host.request(ControlRequest::RemoveService {
        reference: "web".to_owned(),
    })
    .unwrap();
    host.report(TaskState::Shutdown);
    host.advance(Duration::from_millis(100));
    assert!(host.secrets.is_empty());
    remove(&mut host, SecretOrConfigKind::Config, "conf").unwrap();
}

/// Creates a swarm with a service whose tasks use a secret from the driver named "vault".
fn with_vault(replicas: u64) -> TestHost {
    let mut host = TestHost::swarm();
    let driver = Some(SecretDriver {
        name: "vault".to_owned(),
        ..SecretDriver::default()
    });
    let key = create(
        &mut host,
        SecretOrConfigKind::Secret,
        SecretOrConfigSpec {
            driver,
            ..spec("key", b"")
        },
    )
    .unwrap();
    let mut requested = service_with(&[reference(SecretOrConfigKind::Secret, key, "key", "key")]);
    requested.mode = ServiceMode::Replicated { replicas };
    host.request(ControlRequest::CreateService {
        spec: Box::new(requested),
    })
    .unwrap();
    host
}

impl TestHost {
    /// Responds to the driver request with this index.
    fn respond(&mut self, number: usize, answer: Result<&[u8], &str>) {
        let answer = answer
            .map(|data| SensitiveBytes::from(data.to_vec()))
            .map_err(str::to_owned);
        self.input(Input::DriverAnswered {
            id: self.driver_requests[number].id,
            answer,
        });
    }

    /// Returns the secret values, or errors, that the worker has received.
    fn driver_results(&self) -> Vec<Result<Vec<u8>, String>> {
        let sent = self
            .secrets
            .values()
            .map(|it| it.unavailable_reason.clone().map_or(Ok(it.data.reveal().to_vec()), Err));
        let mut sent: Vec<_> = sent.collect();
        sent.sort();
        sent
    }
}

#[test]
fn driver_is_called_once_per_task() {
    let mut host = with_vault(2);
    let tasks: Vec<_> = host.assignments.tasks.keys().copied().collect();
    let mut calls: Vec<_> = host.driver_requests.iter().map(|request| request.task.id).collect();
    calls.sort();
    assert_eq!(
        (calls, host.driver_results()),
        (tasks, Vec::new()),
        "the tasks are assigned and wait for their secrets"
    );
    host.respond(0, Ok(b"one"));
    host.respond(1, Ok(b"two"));
    assert_eq!(host.driver_results(), [Ok(b"one".to_vec()), Ok(b"two".to_vec())]);
    let id = host.driver_requests[0].id;
    assert_eq!(
        id,
        host.driver_requests[0]
            .secret
            .id
            .for_task(host.driver_requests[0].task.id)
    );
    assert_eq!(host.secrets[&id].data.reveal(), b"one");

    host.report(TaskState::Running);
    host.advance(Duration::from_secs(3));
    assert_eq!(host.driver_requests.len(), 2, "a running task needs no other value");
    host.open();
    assert_eq!(
        (host.driver_requests.len(), host.driver_results().len()),
        (4, 0),
        "values are not cached across sessions"
    );
    host.respond(2, Ok(b"one"));
    host.request(ControlRequest::RemoveService {
        reference: "web".to_owned(),
    })
    .unwrap();
    host.report(TaskState::Shutdown);
    host.advance(Duration::from_millis(100));
    host.respond(3, Ok(b"late"));
    assert_eq!(host.driver_results(), [], "values are removed with their tasks");
}

#[test]
fn failed_driver_calls_are_reported_and_retried_with_backoff() {
    let mut host = with_vault(20);
    assert_eq!(host.driver_requests.len(), 8, "the concurrency limit");
    host.respond(0, Err("the vault is sealed"));
    let why = "failed to get secret key from its driver vault on one: the vault is sealed";
    assert_eq!(
        (host.driver_results(), host.driver_requests.len()),
        (vec![Err(why.to_owned())], 9),
        "the next request starts"
    );
    host.respond(1, Ok(&vec![b'x'; 512_000]));
    let sent = host.driver_results();
    assert!(
        sent.iter()
            .any(|it| it.as_ref().is_err_and(|why| why.contains("less than 512000 bytes"))),
        "{sent:?}"
    );

    for number in 2..20 {
        host.respond(number, Ok(b"pw"));
    }
    assert_eq!(host.driver_requests.len(), 20, "failed requests wait for their retry");
    let mut calls = Vec::new();
    let started = host.now;
    while calls.len() < 8 {
        host.advance(Duration::from_millis(500));
        if let Some(request) = host.driver_requests.get(20 + calls.len()) {
            let id = request.id;
            let revision = host.last_revision;
            calls.push(host.now.since(started).as_secs());
            host.input(Input::DriverAnswered {
                id,
                answer: Err("the vault is sealed".to_owned()),
            });
            assert!(
                calls.len() <= 2 || host.last_revision == revision,
                "the same error is sent only once"
            );
        }
    }
    assert!(
        calls.windows(2).all(|pair| pair[0] <= pair[1]) && calls[7] >= 10,
        "{calls:?}"
    );
}

#[test]
fn large_configs_are_split_across_diffs() {
    let mut host = TestHost::swarm();
    let mut requested = Vec::new();
    for number in 0..9 {
        let name = format!("c{number}");
        let id = create(
            &mut host,
            SecretOrConfigKind::Config,
            spec(&name, &vec![b'x'; 1_000_000]),
        )
        .unwrap();
        requested.push(reference(SecretOrConfigKind::Config, id, &name, &name));
    }
    let before = host.last_revision.0;
    host.request(ControlRequest::CreateService {
        spec: Box::new(service_with(&requested)),
    })
    .unwrap();
    assert_eq!(host.secrets.len(), 9);
    assert!(host.last_revision.0 >= before + 2, "they do not fit in one diff");
    host.open();
    assert_eq!(host.secrets.len(), 9);
}

#[test]
fn secret_data_is_redacted_and_names_are_immutable() {
    let mut host = TestHost::swarm();
    create(&mut host, SecretOrConfigKind::Secret, spec("key", b"one")).unwrap();
    create(&mut host, SecretOrConfigKind::Config, spec("key", b"two")).unwrap();
    let secret = read(&mut host, SecretOrConfigKind::Secret, "KEY");
    assert!(secret.spec.data.is_empty());
    assert_eq!(
        read(&mut host, SecretOrConfigKind::Config, "key").spec.data.reveal(),
        b"two"
    );
    let ControlReply::SecretsOrConfigs(listed) = host
        .request(ControlRequest::ListSecretsOrConfigs {
            kind: SecretOrConfigKind::Secret,
        })
        .unwrap()
    else {
        panic!("expected a list")
    };
    assert_eq!(listed.as_slice(), std::slice::from_ref(&secret));

    let mut update = |version, spec| {
        let kind = SecretOrConfigKind::Secret;
        let reference = secret.id.to_string();
        host.request(ControlRequest::UpdateSecretOrConfig {
            kind,
            reference,
            version,
            spec: Box::new(spec),
        })
    };
    let labelled = |data: &[u8]| SecretOrConfigSpec {
        labels: Labels::from([("a".to_owned(), "b".to_owned())]),
        ..spec("key", data)
    };
    let error = update(
        secret.meta.version,
        SecretOrConfigSpec {
            name: "lock".to_owned(),
            ..labelled(b"")
        },
    )
    .unwrap_err();
    assert!(
        error.message.contains("only updates to Labels and Data are allowed"),
        "{}",
        error.message
    );
    let error = update(Version(secret.meta.version.0 - 1), labelled(b"")).unwrap_err();
    assert_eq!(error.kind, ControlErrorKind::OutOfSequence);
    update(secret.meta.version, labelled(b"")).unwrap();
    let again = update(secret.meta.version, labelled(b"one")).unwrap_err();
    assert_eq!(
        again.kind,
        ControlErrorKind::OutOfSequence,
        "it was changed since it was read"
    );
    let error = create(&mut host, SecretOrConfigKind::Secret, spec("Key", b"x")).unwrap_err();
    assert_eq!(error.kind, ControlErrorKind::Conflict);
    assert_eq!(read(&mut host, SecretOrConfigKind::Secret, "key").spec.labels.len(), 1);
    let stored = host.plane.tables().secret_or_config(secret.id).unwrap();
    assert_eq!(stored.spec.data.reveal(), b"one", "the data is unchanged");
}

#[test]
fn content_update_creates_a_new_version_with_the_same_name() {
    let mut host = TestHost::swarm();
    let kind = SecretOrConfigKind::Config;
    let first = create(&mut host, kind, spec("conf", b"one")).unwrap();
    let using = |id| service_with(&[reference(kind, id, "conf", "c")]);
    host.request(ControlRequest::CreateService {
        spec: Box::new(using(first)),
    })
    .unwrap();
    let change = |host: &mut TestHost, data: &[u8]| {
        let version = read(host, kind, "conf").meta.version;
        let spec = Box::new(spec("conf", data));
        host.request(ControlRequest::UpdateSecretOrConfig {
            kind,
            reference: "conf".to_owned(),
            version,
            spec,
        })
        .unwrap();
        read(host, kind, "conf").id
    };
    let second = change(&mut host, b"two");
    assert_ne!(first, second);
    assert_eq!(
        change(&mut host, b"two"),
        second,
        "identical content creates no new version"
    );
    let kept = host.plane.tables().secret_or_config(first).unwrap().clone();
    assert_eq!(
        (kept.spec.data.reveal(), kept.spec.name.starts_with("conf.")),
        (&b"one"[..], true)
    );

    // A service keeps its version, under the old name, until it is updated. After that it can roll back.
    let update = |host: &mut TestHost, spec| {
        let stored = get(host).service;
        let service = stored.id;
        let version = stored.meta.version;
        host.request(ControlRequest::UpdateService {
            service,
            version,
            spec: Box::new(spec),
            rollback: Rollback::No,
        })
    };
    let labels = Labels::from([("a".to_owned(), "b".to_owned())]);
    update(&mut host, ServiceSpec { labels, ..using(first) }).unwrap();
    update(&mut host, using(second)).unwrap();
    let third = change(&mut host, b"three");
    assert!(
        host.plane.tables().secret_or_config(first).is_some(),
        "the service may roll back to it"
    );
    update(&mut host, using(third)).unwrap();
    change(&mut host, b"four");
    assert!(
        host.plane.tables().secret_or_config(second).is_some(),
        "the service may roll back to it"
    );
    host.request(ControlRequest::RemoveService {
        reference: "web".to_owned(),
    })
    .unwrap();
    change(&mut host, b"five");
    assert_eq!(
        host.plane.tables().secrets_and_configs().count(),
        1,
        "unreferenced versions are removed"
    );
}

#[test]
fn invalid_references_are_all_reported_together() {
    let mut host = TestHost::swarm();
    host.open_with(NodeDescription {
        format_version: FormatVersion::CURRENT,
        ..description()
    });
    let key = create(&mut host, SecretOrConfigKind::Secret, spec("key", b"one")).unwrap();
    let conf = create(&mut host, SecretOrConfigKind::Config, spec("conf", b"two")).unwrap();
    let mut requested = service_with(&[
        reference(SecretOrConfigKind::Secret, key, "key", "../../etc/both"),
        reference(SecretOrConfigKind::Config, conf, "conf", "etc//both"),
        reference(SecretOrConfigKind::Secret, conf, "conf", "c"),
        reference(SecretOrConfigKind::Config, conf, "renamed", "up/.."),
        SecretOrConfigRef {
            target: SecretOrConfigTarget::Runtime,
            ..reference(SecretOrConfigKind::Secret, key, "key", "")
        },
        SecretOrConfigRef {
            target: SecretOrConfigTarget::File(FileTarget {
                name: "m".to_owned(),
                uid: 0,
                gid: 0,
                mode: 0o4755,
            }),
            ..reference(SecretOrConfigKind::Secret, key, "key", "m")
        },
    ]);
    requested.mode = ServiceMode::Global;
    requested.task.container.mounts.push(Mount::new(
        MountKind::Tmpfs {
            options: TmpfsOptions::default(),
        },
        "/run/secrets/c/",
    ));
    requested.task.container.hostname = Some("{{.Task.Number}}".to_owned());
    requested.task.container.env = vec!["A={{.Service.Labels.none}}".to_owned(), "B={{env \"A\"}}".to_owned()];
    let error = host
        .request(ControlRequest::CreateService {
            spec: Box::new(requested),
        })
        .unwrap_err();
    assert!(!error.message.contains("File.Mode"), "any mode is accepted");
    for expected in [
        "secret not found: conf",
        "config not found: renamed",
        "secret and config references 'key' and 'conf' have a conflicting target: '/etc/both'",
        "and a mount have a conflicting target: '/run/secrets/c'",
        "File.Name 'up/..' must be the path of a file",
        "a secret needs a File target",
        "ContainerSpec.Hostname '{{.Task.Number}}': unknown field .Task.Number; the available fields are .Service.ID",
        "ContainerSpec.Env 'A={{.Service.Labels.none}}': the service has no label 'none'",
        "unknown function 'env'",
    ] {
        assert!(
            error.message.contains(expected),
            "'{expected}' is missing in: {}",
            error.message
        );
    }
    assert_eq!(error.kind, ControlErrorKind::Invalid);
}
