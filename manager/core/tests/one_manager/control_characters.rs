//! Admission rejects control characters in values that end up in line-based files or log headers.

use shoal_manager_core::check_node_description;
use shoal_proto::model::{
    ControlErrorKind, ControlRequest, Labels, LogDriver, NetworkAttachmentSpec, NetworkSpec, NodeDescription, Rollback,
    Rotation, ServiceMode, TaskSpec, TaskState,
};

use super::host::{TestHost, description, get, web};

fn syslog(tag: String) -> Option<LogDriver> {
    Some(LogDriver {
        name: "syslog".to_owned(),
        options: [("tag".to_owned(), tag)].into(),
    })
}

fn alias(name: String) -> NetworkAttachmentSpec {
    NetworkAttachmentSpec {
        target: "net".to_owned(),
        aliases: vec![name],
        driver_options: Labels::new(),
    }
}

#[test]
fn each_field_is_rejected_by_name() {
    type Setter = fn(&mut TaskSpec, String);
    let fields: [(&str, Setter); 9] = [
        ("ContainerSpec.Hostname", |task, value| {
            task.container.hostname = Some(value)
        }),
        ("ContainerSpec.Hosts", |task, value| task.container.hosts.push(value)),
        ("ContainerSpec.DNSConfig.Nameservers", |task, value| {
            task.container.dns.nameservers.push(value)
        }),
        ("ContainerSpec.DNSConfig.Search", |task, value| {
            task.container.dns.search.push(value)
        }),
        ("ContainerSpec.DNSConfig.Options", |task, value| {
            task.container.dns.options.push(value)
        }),
        ("ContainerSpec.User", |task, value| task.container.user = Some(value)),
        ("ContainerSpec.Groups", |task, value| task.container.groups.push(value)),
        ("LogDriver.Options.tag", |task, value| task.log_driver = syslog(value)),
        ("Networks.Aliases", |task, value| task.networks.push(alias(value))),
    ];
    let mut host = TestHost::swarm();
    let network = NetworkSpec {
        name: "net".to_owned(),
        ..NetworkSpec::default()
    };
    host.request(ControlRequest::CreateNetwork {
        spec: Box::new(network),
    })
    .unwrap();
    for (field, set) in fields {
        for value in ["a\nb", "a\rb", "a\0b", "a\u{1b}b"] {
            let mut spec = Box::new(web(1));
            set(&mut spec.task, value.to_owned());
            let error = host.request(ControlRequest::CreateService { spec }).unwrap_err();
            assert_eq!(error.kind, ControlErrorKind::Invalid);
            assert!(
                error
                    .message
                    .starts_with(&format!("invalid {field} {value:?}: remove the control")),
                "{error}"
            );
        }
    }

    let cluster = host.plane.tables().cluster().unwrap().clone();
    let mut spec = Box::new(cluster.spec.clone());
    spec.log_driver = syslog("a\nb".to_owned());
    let update = ControlRequest::UpdateCluster {
        version: cluster.meta.version,
        spec,
        rotation: Rotation::default(),
    };
    assert!(
        host.request(update)
            .unwrap_err()
            .message
            .starts_with("invalid TaskDefaults.LogDriver.Options.tag")
    );

    let error = check_node_description(&NodeDescription {
        hostname: "a\nb".to_owned(),
        ..description()
    })
    .unwrap_err();
    assert_eq!(
        error.message,
        r#"invalid Description.Hostname "a\nb": remove the control character '\n'"#
    );
}

#[test]
fn a_hostname_template_is_checked_after_expansion() {
    let mut host = TestHost::swarm();
    let mut spec = Box::new(web(1));
    spec.task.container.hostname = Some("{{.Service.Labels.host}}".to_owned());
    spec.labels.insert("host".to_owned(), "a\nb".to_owned());
    let error = host
        .request(ControlRequest::CreateService { spec: spec.clone() })
        .unwrap_err();
    assert!(error.message.starts_with("invalid ContainerSpec.Hostname"), "{error}");
    spec.labels.insert("host".to_owned(), "a".to_owned());
    host.request(ControlRequest::CreateService { spec }).unwrap();
}

#[test]
fn a_stored_service_with_a_control_character_runs_and_can_be_scaled() {
    let mut host = TestHost::swarm();
    host.request(ControlRequest::CreateService { spec: Box::new(web(0)) })
        .unwrap();
    let id = get(&mut host).service.id;
    let mut host = host.restart_with(|pending_state| {
        pending_state.change(id, |service| {
            service.spec.task.container.dns.options.push("a\nb".to_owned())
        });
    });
    host.open();
    let update = |host: &mut TestHost, option: Option<&str>| {
        let service = get(host).service;
        let mut spec = Box::new(service.spec);
        spec.mode = ServiceMode::Replicated { replicas: 2 };
        spec.task.container.dns.options.extend(option.map(str::to_owned));
        let version = service.meta.version;
        host.request(ControlRequest::UpdateService {
            service: id,
            version,
            spec,
            rollback: Rollback::No,
        })
    };
    update(&mut host, None).unwrap();
    host.report(TaskState::Running);
    assert_eq!(host.running(), 2);
    assert!(
        update(&mut host, Some("c\nd"))
            .unwrap_err()
            .message
            .contains(r#""c\nd""#)
    );
}
