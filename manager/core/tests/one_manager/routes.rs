//! Tests of HTTP routes: what is refused, and what the nodes receive.

use std::time::Duration;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    ControlError, ControlReply, ControlRequest, Labels, NodeDescription, Rollback, RouteRecord, SecretOrConfigKind,
    SecretOrConfigSpec, ServiceSpec, TaskState,
};

use super::host::{TestHost, description, get, web};

pub(crate) type Outcome = Result<ControlReply, ControlError>;

pub(crate) fn with_proxy() -> NodeDescription {
    NodeDescription {
        format_version: FormatVersion::V8,
        ..description()
    }
}

pub(crate) fn swarm() -> TestHost {
    let mut host = TestHost::swarm();
    host.open_with(with_proxy());
    host
}

pub(crate) fn labels(text: &str) -> Labels {
    text.split(' ')
        .filter_map(|pair| pair.split_once('='))
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect()
}

pub(crate) fn create(host: &mut TestHost, name: &str, route_and_labels: &str) -> Outcome {
    let spec = ServiceSpec {
        name: name.to_owned(),
        labels: labels(&format!("shoal.route={route_and_labels}")),
        endpoint: Default::default(),
        ..web(1)
    };
    host.request(ControlRequest::CreateService { spec: Box::new(spec) })
}

pub(crate) fn configure(host: &mut TestHost, text: &str) -> Outcome {
    let mut cluster = (**host.plane.tables().cluster().unwrap()).clone();
    cluster.spec.labels = labels(text);
    host.request(ControlRequest::UpdateCluster {
        version: cluster.meta.version,
        spec: Box::new(cluster.spec),
        rotation: Default::default(),
    })
}

fn publish(host: &mut TestHost, port: u16) -> Outcome {
    let mut spec = ServiceSpec {
        name: format!("on{port}"),
        ..web(0)
    };
    spec.endpoint.ports[0].published_port = port;
    host.request(ControlRequest::CreateService { spec: Box::new(spec) })
}

#[track_caller]
pub(crate) fn assert_refused(outcome: Outcome, reason: &str) {
    let message = outcome.unwrap_err().to_string();
    assert!(message.contains(reason), "{message}");
}

fn backends(host: &TestHost) -> usize {
    host.routes
        .0
        .values()
        .map(|record| {
            if let RouteRecord::Service(service) = record {
                service.backends.len()
            } else {
                0
            }
        })
        .sum()
}

#[test]
fn a_host_belongs_to_one_stack() {
    let mut host = swarm();
    create(&mut host, "a_web", "a.com:80 com.docker.stack.namespace=a").unwrap();
    create(&mut host, "a_api", "a.com/api:80 com.docker.stack.namespace=a").unwrap();
    assert_refused(
        create(&mut host, "a_old", "http://A.com/api/:81 com.docker.stack.namespace=a"),
        "belongs to service a_api",
    );
    assert_refused(
        create(&mut host, "b_web", "a.com/b:80 com.docker.stack.namespace=b"),
        "belongs to stack a",
    );
    assert_refused(create(&mut host, "alone", "a.com/c:80"), "belongs to stack a");
}

#[test]
fn routes_and_published_ports_exclude_each_other() {
    let mut host = swarm();
    publish(&mut host, 443).unwrap();
    assert_refused(
        create(&mut host, "web", "a.com:80"),
        "port 443, which service on443 publishes",
    );
    configure(&mut host, "shoal.proxy.https-port=8443").unwrap();
    create(&mut host, "web", "a.com:80").unwrap();
    assert_refused(publish(&mut host, 80), "the routes of service web");
    assert_refused(configure(&mut host, ""), "port 443");
}

#[test]
fn invalid_settings_are_refused() {
    let mut host = swarm();
    for (label, fix) in [
        ("proxy.protocol=true", "--proxy-trusted"),
        ("proxy.http-port=443", "change one"),
        ("proxy.nodes=edge", "edge"),
        ("proxy.trust=::1", "trusted"),
        ("acme.email=ops", "ops@example.com"),
        ("acme.directory=http://ca", "https://"),
        ("acme.ca=x", "PEM"),
    ] {
        assert_refused(configure(&mut host, &format!("shoal.{label}")), fix);
    }
}

#[test]
fn the_secret_of_a_route_stays_valid_and_its_changes_reach_the_nodes() {
    let mut host = swarm();
    let kind = SecretOrConfigKind::Secret;
    let spec = |line: &str| {
        Box::new(SecretOrConfigSpec {
            name: "users".to_owned(),
            // As PowerShell saves it.
            data: format!("\u{feff}{line}")
                .encode_utf16()
                .flat_map(u16::to_le_bytes)
                .collect::<Vec<_>>()
                .into(),
            ..Default::default()
        })
    };
    let [ann, bob] = ["ann", "bob"].map(|user| format!("{user}:$2y$05${}", "a".repeat(53)));
    let route = "a.com:80 shoal.route.basic-auth=users";
    assert_refused(create(&mut host, "web", route), "not found");
    host.request(ControlRequest::CreateSecretOrConfig { kind, spec: spec(&ann) })
        .unwrap();
    create(&mut host, "web", route).unwrap();
    assert_refused(
        host.request(ControlRequest::RemoveSecretOrConfig {
            kind,
            reference: "users".to_owned(),
        }),
        "routes of service web",
    );
    let version = host
        .plane
        .tables()
        .secret_or_config_named(kind, "users")
        .unwrap()
        .meta
        .version;
    let update = |line| ControlRequest::UpdateSecretOrConfig {
        kind,
        reference: "users".to_owned(),
        version,
        spec: spec(line),
    };
    assert_refused(host.request(update("bob:plain")), "htpasswd");
    host.request(update(&bob)).unwrap();
    assert!(
        host.routes
            .0
            .values()
            .any(|record| matches!(record, RouteRecord::Service(service) if service.users.reveal() == bob.as_bytes()))
    );
}

#[test]
fn only_selected_nodes_have_the_table() {
    let mut host = swarm();
    assert!(host.routes.0.is_empty());
    create(&mut host, "web", "a.com:80").unwrap();
    let table = host.routes.clone();
    assert_eq!(table.0.len(), 3);
    configure(&mut host, "shoal.proxy.nodes=node.labels.edge==true").unwrap();
    assert!(host.routes.0.is_empty());
    host.label("edge", "true");
    assert!(host.routes.0.keys().eq(table.0.keys()));
    host.request(ControlRequest::RemoveService {
        reference: "web".to_owned(),
    })
    .unwrap();
    assert!(host.routes.0.is_empty());
}

#[test]
fn a_route_that_is_added_later_gets_tasks_once_they_run() {
    let mut host = swarm();
    host.request(ControlRequest::CreateService {
        spec: Box::new(ServiceSpec {
            endpoint: Default::default(),
            ..web(1)
        }),
    })
    .unwrap();
    host.report(TaskState::Running);
    let mut service = get(&mut host).service;
    service.spec.labels = labels("shoal.route=a.com:80");
    host.request(ControlRequest::UpdateService {
        service: service.id,
        version: service.meta.version,
        spec: Box::new(service.spec),
        rollback: Rollback::default(),
    })
    .unwrap();
    assert_eq!(backends(&host), 0);
    for _ in 0..3 {
        host.advance(Duration::from_secs(1));
        host.report(TaskState::Running);
    }
    assert_eq!(backends(&host), 1);
    host.report(TaskState::Failed);
    assert_eq!(backends(&host), 0);
}
