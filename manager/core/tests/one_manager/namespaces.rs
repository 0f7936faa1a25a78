//! Tests of what Compose projects need from networks: shared namespaces, ports on one address, and chosen virtual IPs.

use std::time::Duration;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    ControlRequest, HostBinding, IpamConfig, NetworkAttachmentSpec, NetworkSpec, NodeDescription, PublishMode,
    RestartCondition, Rollback, STACK_LABEL, ServiceMode, ServiceSpec, TaskState,
};
use shoal_syntax::label::{HOME, NAMESPACES, VIRTUAL_IPS};

use super::host::{TestHost, description, web};

fn host() -> TestHost {
    let mut host = TestHost::swarm();
    host.open_with(NodeDescription {
        format_version: FormatVersion::CURRENT,
        ..description()
    });
    host
}

fn at_home(name: &str, namespaces: Option<&str>) -> ServiceSpec {
    let mut spec = ServiceSpec {
        name: name.to_owned(),
        endpoint: Default::default(),
        ..web(1)
    };
    spec.labels.insert(HOME.to_owned(), "true".to_owned());
    spec.task
        .container
        .labels
        .extend(namespaces.map(|value| (NAMESPACES.to_owned(), value.to_owned())));
    spec
}

/// Creates or updates a service, and returns the error's text, which is empty on success.
fn put(host: &mut TestHost, spec: ServiceSpec) -> String {
    let spec = Box::new(spec);
    let request = match host.plane.tables().service_named(&spec.name) {
        Some(it) => ControlRequest::UpdateService {
            service: it.id,
            version: it.meta.version,
            spec,
            rollback: Rollback::No,
        },
        None => ControlRequest::CreateService { spec },
    };
    host.request(request)
        .err()
        .map(|error| error.message)
        .unwrap_or_default()
}

type Edit = fn(&mut ServiceSpec);

#[test]
fn both_sides_of_a_shared_namespace_are_validated() {
    let mut host = host();
    let app = at_home("app", Some("network=service:vpn"));
    assert!(put(&mut host, app.clone()).contains("service vpn not found"));
    assert_eq!(put(&mut host, at_home("vpn", None)), "");
    assert_eq!(put(&mut host, app.clone()), "");
    let of_joiner: [(Edit, &str); 6] = [
        (|it| it.labels.clear(), "give both the label shoal.home=true"),
        (
            |it| drop(it.labels.insert(STACK_LABEL.to_owned(), "other".to_owned())),
            "same stack",
        ),
        (|it| it.endpoint = web(1).endpoint, "cannot have published ports"),
        (|it| it.task.networks.push(attachment("host")), "cannot have networks"),
        (
            |it| it.task.container.dns.nameservers.push("10.0.0.1".to_owned()),
            "cannot have DNS settings",
        ),
        (|it| *it = at_home("app", Some("network")), "write KIND=host"),
    ];
    let of_owner: [(Edit, &str); 3] = [
        (|it| it.labels.clear(), "give both the label shoal.home=true"),
        (
            |it| it.mode = ServiceMode::Replicated { replicas: 2 },
            "with one replica",
        ),
        (|it| *it = at_home("vpn", Some("pid=service:app")), "cycle"),
    ];
    for (spec, cases) in [(app, &of_joiner[..]), (at_home("vpn", None), &of_owner[..])] {
        for (edit, expected) in cases {
            let mut spec = spec.clone();
            edit(&mut spec);
            let error = put(&mut host, spec);
            assert!(error.contains(expected), "{expected}: {error}");
        }
    }
}

#[test]
fn a_task_that_stops_with_its_owner_is_replaced_at_once_and_uses_no_restart() {
    for (condition, restarts) in [(RestartCondition::None, 0), (RestartCondition::OnFailure, 1)] {
        let mut host = host();
        let vpn = ServiceSpec {
            mode: ServiceMode::Replicated { replicas: 0 },
            ..at_home("vpn", None)
        };
        assert_eq!(put(&mut host, vpn), "");
        let mut app = at_home("app", Some("network=service:vpn"));
        app.task.restart.condition = condition;
        app.task.restart.max_attempts = 1;
        assert_eq!(put(&mut host, app), "");
        let live = |host: &TestHost| {
            host.plane
                .tables()
                .tasks()
                .filter(|task| task.desired <= TaskState::Running)
                .count()
        };
        for _ in 0..3 {
            host.report(TaskState::Running);
            assert_eq!(host.running(), 1);
            host.report(TaskState::Shutdown);
            host.advance(Duration::from_millis(200));
            assert_eq!(
                host.plane
                    .tables()
                    .tasks()
                    .filter(|task| task.desired == TaskState::Running)
                    .count(),
                1
            );
        }
        host.report(TaskState::Failed);
        host.advance(Duration::from_millis(200));
        assert_eq!(live(&host), restarts);
    }
}

#[test]
fn services_share_a_port_on_different_addresses_of_one_node() {
    let mut host = host();
    for (name, address, fits) in [
        ("a", Some("127.0.0.1"), true),
        ("b", Some("127.0.0.2"), true),
        ("c", Some("127.0.0.1"), false),
        ("d", Some("0.0.0.0"), false),
        ("e", None, false),
    ] {
        let mut spec = ServiceSpec {
            name: name.to_owned(),
            ..web(1)
        };
        spec.endpoint.ports[0].mode = PublishMode::Host;
        spec.endpoint.ports[0].host_address = address.map(|text: &str| HostBinding::Address(text.parse().unwrap()));
        assert_eq!(put(&mut host, spec), "");
        let task = host
            .plane
            .tables()
            .tasks()
            .find(|task| task.service_name == name)
            .unwrap();
        assert_eq!(task.node.is_some(), fits, "{name}");
    }
}

fn attachment(target: &str) -> NetworkAttachmentSpec {
    NetworkAttachmentSpec {
        target: target.to_owned(),
        aliases: Vec::new(),
        driver_options: Default::default(),
    }
}

#[test]
fn a_service_gets_the_virtual_ip_that_it_chooses_or_is_refused() {
    let mut host = host();
    let ipam = vec![IpamConfig {
        subnet: "10.2.0.0/24".parse().unwrap(),
        range: None,
        gateway: None,
    }];
    let spec = Box::new(NetworkSpec {
        name: "dns".to_owned(),
        ipam,
        ..NetworkSpec::default()
    });
    host.request(ControlRequest::CreateNetwork { spec }).unwrap();
    let choosing = |name: &str, addresses: &str| {
        let mut spec = ServiceSpec {
            name: name.to_owned(),
            endpoint: Default::default(),
            ..web(1)
        };
        spec.labels.insert(VIRTUAL_IPS.to_owned(), addresses.to_owned());
        spec.task.networks.push(attachment("dns"));
        spec
    };
    for address in ["10.2.0.200", "10.2.0.100"] {
        assert_eq!(put(&mut host, choosing("unbound", address)), "");
        let held = &host
            .plane
            .tables()
            .service_named("unbound")
            .unwrap()
            .endpoint
            .virtual_ips;
        assert_eq!(held[0].address.address.to_string(), address);
    }
    let of_task = host.plane.tables().tasks().next().unwrap().attachments[0]
        .address
        .address
        .to_string();
    for (addresses, expected) in [
        ("10.2.0.100", "service unbound has this address"),
        (&of_task, "already in use"),
        ("10.2.0.1", "already in use"),
        ("10.2.0.255", "use an address in"),
        ("10.3.0.5", "configured subnet"),
        ("10.2.0.5,10.2.0.6", "one address on each network"),
        ("dns", "write an IP address"),
    ] {
        let error = put(&mut host, choosing("pihole", addresses));
        assert!(error.contains(expected), "{addresses}: {error}");
    }
}
