//! Tests of networks: which nodes receive them, what is rejected, and who receives tunnel keys.

use std::net::IpAddr;
use std::time::Duration;

use shoal_manager_core::{Input, RequestId, SessionId};
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    AddressFamilies, AttachmentAllocation, AttachmentId, AttachmentSpec, Availability, Cidr, ClusterSpec, ControlError,
    ControlErrorKind, ControlReply, ControlRequest, HostAttachment, Id, IpamConfig, Labels, LocalDriver, LocalNetwork,
    NetworkAttachmentSpec, NetworkDriver, NetworkId, NetworkSpec, NodeDescription, NodeId, PerHost, Role, Rotation,
    ServiceMode, ServiceSpec, TaskState, TunnelKey,
};
use shoal_syntax::label::{ENCRYPT_NETWORKS, SCHEDULE};

use super::changes::change;
use super::host::{SESSION, TestHost, description, get, node, web};

fn network(name: &str, subnet: Option<&str>) -> NetworkSpec {
    let config = |text: &str| IpamConfig {
        subnet: text.parse().unwrap(),
        range: None,
        gateway: None,
    };
    NetworkSpec {
        name: name.to_owned(),
        ipam: subnet.into_iter().map(config).collect(),
        ..NetworkSpec::default()
    }
}

fn create_network(host: &mut TestHost, spec: NetworkSpec) -> Result<NetworkId, ControlError> {
    match host.request(ControlRequest::CreateNetwork { spec: Box::new(spec) })? {
        ControlReply::NetworkCreated { network } => Ok(network),
        other => panic!("unexpected reply {other:?}"),
    }
}

#[test]
fn network_is_sent_to_nodes_that_run_its_tasks() {
    let mut host = TestHost::swarm();
    let front = create_network(&mut host, network("front", None)).unwrap();
    assert!(
        !host.assignments.networks.contains_key(&front),
        "no task is attached yet"
    );
    let mut spec = web(2);
    let attachment = NetworkAttachmentSpec {
        target: "front".to_owned(),
        aliases: vec!["www".to_owned()],
        driver_options: Labels::new(),
    };
    spec.task.networks.push(attachment);
    host.request(ControlRequest::CreateService { spec: Box::new(spec) })
        .unwrap();
    host.report(TaskState::Running);
    let view = get(&mut host);
    assert_eq!(view.service.spec.task.networks[0].target, front.to_string());
    let sent = host.assignments.discovery.get(&(front, view.service.id)).unwrap();
    assert_eq!(
        (sent.name.as_str(), sent.aliases.as_slice()),
        ("web", &["www".to_owned()][..])
    );
    assert_eq!(sent.vip, Some("10.0.0.2".parse().unwrap()));
    let addresses: Vec<String> = sent.tasks.values().map(|task| task.address.to_string()).collect();
    assert_eq!(addresses.len(), 2, "{addresses:?}");
    assert_eq!(host.assignments.networks.len(), 2, "ingress and this network");
    assert!(host.assignments.tasks.values().all(|it| it.task.attachments.len() == 2));

    let error = host
        .request(ControlRequest::RemoveNetwork {
            reference: "front".to_owned(),
        })
        .unwrap_err();
    assert!(
        error.message.contains("network front is in use by service web"),
        "{}",
        error.message
    );
    host.request(ControlRequest::RemoveService {
        reference: "web".to_owned(),
    })
    .unwrap();
    assert!(
        host.assignments.discovery.is_empty(),
        "the name is removed with the service"
    );
    host.request(ControlRequest::RemoveNetwork {
        reference: "front".to_owned(),
    })
    .unwrap();
    host.report(TaskState::Shutdown);
    host.advance(Duration::from_millis(100));
    assert_eq!(host.assignments.networks.len(), 1);
    assert_eq!(
        host.plane.tables().addresses().count(front),
        0,
        "all addresses are released"
    );
}

#[test]
fn network_cannot_be_removed_while_a_job_run_still_uses_it() {
    let mut host = TestHost::swarm();
    create_network(&mut host, network("front", None)).unwrap();
    let mode = ServiceMode::ReplicatedJob {
        max_concurrent: 1,
        total_completions: 1,
    };
    let mut spec = ServiceSpec {
        mode,
        endpoint: Default::default(),
        ..web(1)
    };
    spec.labels.insert(SCHEDULE.to_owned(), "* * * * *".to_owned());
    let (aliases, driver_options) = Default::default();
    spec.task.networks.push(NetworkAttachmentSpec {
        target: "front".to_owned(),
        aliases,
        driver_options,
    });
    host.request(ControlRequest::CreateService { spec: Box::new(spec) })
        .unwrap();
    host.advance(Duration::from_secs(61));
    change(&mut host, |spec| spec.task.networks.clear());
    let error = host
        .request(ControlRequest::RemoveNetwork {
            reference: "front".to_owned(),
        })
        .unwrap_err();
    assert!(error.message.contains("is in use by task"), "{error}");
}

fn dual_stack(name: &str, subnets: &[&str]) -> NetworkSpec {
    let ipam = subnets
        .iter()
        .flat_map(|subnet| network(name, Some(subnet)).ipam)
        .collect();
    NetworkSpec {
        families: AddressFamilies::Both,
        ipam,
        ..network(name, None)
    }
}

#[test]
fn network_gets_its_specified_subnets_and_one_per_missing_family() {
    let mut host = TestHost::swarm();
    let mut subnets = |spec: NetworkSpec| -> Vec<String> {
        let id = create_network(&mut host, spec).unwrap();
        host.plane
            .tables()
            .network(id)
            .unwrap()
            .subnets()
            .map(|subnet| subnet.to_string())
            .collect()
    };
    let named = ["fd00:1::/64", "10.1.0.0/24", "10.2.0.0/24"];
    assert_eq!(
        subnets(dual_stack("named", &named)),
        ["10.1.0.0/24", "10.2.0.0/24", "fd00:1::/64"]
    );
    let [ipv4, ipv6] = &subnets(dual_stack("chosen", &[]))[..] else {
        panic!("expected one subnet per family")
    };
    assert!(
        ipv4 == "10.0.0.0/24" && ipv6.starts_with("fd") && ipv6.ends_with("/64"),
        "{ipv4} {ipv6}"
    );
    let alone = subnets(NetworkSpec {
        families: AddressFamilies::Ipv6,
        ..network("six", None)
    });
    assert!(
        alone.len() == 1 && alone[0] != *ipv6 && alone[0].starts_with("fd"),
        "{alone:?}"
    );
    assert_eq!(subnets(network("four", None)), ["10.0.1.0/24"]);
}

#[test]
fn standalone_containers_attach_only_to_attachable_networks() {
    let mut host = TestHost::swarm();
    let open = create_network(
        &mut host,
        NetworkSpec {
            attachable: true,
            ..network("open", None)
        },
    )
    .unwrap();
    let closed = create_network(&mut host, network("closed", None)).unwrap();
    assert_eq!(host.assignments.attachable, [(open, "open".to_owned())].into());
    let request = |network, address: Option<&str>| AttachmentSpec {
        network,
        container: "c1".to_owned(),
        names: vec!["box".to_owned(), "alias".to_owned()],
        address: address.map(|text| text.parse().unwrap()),
    };
    let [one, two] = [1, 2].map(AttachmentId::from_random);
    let report = |host: &mut TestHost, requests: &[(AttachmentId, AttachmentSpec)]| {
        host.input(Input::Attachments {
            node: node(),
            session: SESSION,
            requests: requests.iter().cloned().collect(),
        });
    };
    report(&mut host, &[(one, request(open, None)), (two, request(closed, None))]);
    let address = host.assignments.attachments[&one].address().unwrap();
    assert!(host.assignments.networks[&open].subnet.contains(address.address));
    let AttachmentAllocation::Rejected(reason) = &host.assignments.attachments[&two].allocation else {
        panic!("{:?}", host.assignments.attachments)
    };
    assert!(reason.contains("network closed not manually attachable"), "{reason}");
    assert!(!host.assignments.networks.contains_key(&closed));
    // A restarted worker requests the same address explicitly, and keeps it.
    report(&mut host, &[(one, request(open, Some(&address.address.to_string())))]);
    assert_eq!(host.assignments.attachments[&one].address(), Some(address));
    let used = host
        .request(ControlRequest::RemoveNetwork {
            reference: "open".to_owned(),
        })
        .unwrap_err()
        .message;
    assert!(used.contains("network open is in use by container box on "), "{used}");
    report(&mut host, &[]);
    assert_eq!(
        (host.assignments.attachments.len(), host.assignments.networks.len()),
        (0, 1)
    );
    assert_eq!(
        host.plane.tables().addresses().count(open),
        0,
        "all addresses are released"
    );
    host.request(ControlRequest::RemoveNetwork {
        reference: "open".to_owned(),
    })
    .unwrap();
}

#[test]
fn node_local_networks_use_per_host_configuration() {
    let mut host = TestHost::swarm();
    host.open_with(NodeDescription {
        format_version: FormatVersion::CURRENT,
        ..description()
    });
    let per_host = |configuration: &str| PerHost {
        driver: LocalDriver::Macvlan,
        configuration: configuration.to_owned(),
    };
    let node_local = |configuration: &str| NetworkSpec {
        driver: NetworkDriver::Bridge,
        per_host: Some(per_host(configuration)),
        ..network("lan", None)
    };
    let error = create_network(&mut host, node_local("")).unwrap_err().message;
    assert!(
        error.contains("driver macvlan") && error.contains("--config-from"),
        "{error}"
    );
    let more = create_network(
        &mut host,
        NetworkSpec {
            attachable: true,
            ..node_local("c")
        },
    )
    .unwrap_err()
    .message;
    assert!(more.contains("remove --attachable"), "{more}");
    let lan = create_network(&mut host, node_local("c")).unwrap();
    create_network(&mut host, network("front", None)).unwrap();
    let mut spec = service_on("lan");
    spec.endpoint.ports.clear();
    host.request(ControlRequest::CreateService {
        spec: Box::new(spec.clone()),
    })
    .unwrap();
    let mut both = service_on("lan");
    both.name = "both".to_owned();
    both.endpoint.ports.clear();
    both.task.networks.extend(service_on("front").task.networks);
    host.request(ControlRequest::CreateService { spec: Box::new(both) })
        .unwrap();
    let sent = |name: &str| {
        host.assignments
            .tasks
            .values()
            .find(|sent| sent.task.service_name == name)
            .unwrap()
    };
    let alone = sent("web");
    let with_overlay = sent("both");
    let attachment = HostAttachment {
        network: lan,
        name: "lan".to_owned(),
        config: per_host("c"),
        internal: false,
        spec: None,
    };
    assert_eq!(
        (&alone.per_host, &with_overlay.per_host),
        (&vec![attachment.clone()], &vec![attachment])
    );
    assert_eq!(
        (alone.local_network, alone.task.attachments.len()),
        (LocalNetwork::None, 0)
    );
    assert_eq!(
        (with_overlay.local_network, with_overlay.task.attachments.len()),
        (LocalNetwork::Bridge, 1)
    );
    assert!(
        !host.assignments.networks.contains_key(&lan),
        "it is not an overlay network"
    );
    let used = host
        .request(ControlRequest::RemoveNetwork {
            reference: "lan".to_owned(),
        })
        .unwrap_err()
        .message;
    assert!(used.contains("network lan is in use by service"), "{used}");
    spec.name = "odd".to_owned();
    spec.task.networks[0].driver_options = [("com.docker.network.odd".to_owned(), "1".to_owned())].into();
    let odd = host
        .request(ControlRequest::CreateService { spec: Box::new(spec) })
        .unwrap_err()
        .message;
    assert!(odd.contains("com.docker.network.odd=1"), "{odd}");
}

#[test]
fn ingress_network_can_be_replaced() {
    let mut host = TestHost::swarm();
    let first = *host.assignments.networks.keys().next().unwrap();
    let remove = |reference: &str| ControlRequest::RemoveNetwork {
        reference: reference.to_owned(),
    };
    let ingress = |name: &str| NetworkSpec {
        ingress: true,
        ..network(name, None)
    };
    let publish = || ControlRequest::CreateService { spec: Box::new(web(1)) };
    host.request(publish()).unwrap();
    let used = host.request(remove("ingress")).unwrap_err().message;
    assert!(
        used.contains("ingress network cannot be removed because service web depends on it"),
        "{used}"
    );
    let second = create_network(&mut host, ingress("second")).unwrap_err().message;
    assert!(
        second.contains("ingress network (ingress) is already present"),
        "{second}"
    );

    host.request(ControlRequest::RemoveService {
        reference: "web".to_owned(),
    })
    .unwrap();
    host.request(remove("ingress")).unwrap();
    host.report(TaskState::Shutdown);
    host.advance(Duration::from_millis(100));
    let tables = host.plane.tables();
    assert_eq!(
        (
            host.assignments.networks.len(),
            tables.addresses().count(first),
            tables.addressed_nodes().count()
        ),
        (0, 0, 0)
    );
    let lacking = host.request(publish()).unwrap_err().message;
    assert!(
        lacking.contains("service needs ingress network, but no ingress network is present"),
        "{lacking}"
    );

    let config = IpamConfig {
        gateway: "10.11.0.2".parse().ok(),
        ..network("", Some("10.11.0.0/16")).ipam.remove(0)
    };
    let low_mtu = [("com.docker.network.driver.mtu".to_owned(), "1200".to_owned())].into();
    let documented = NetworkSpec {
        ipam: vec![config],
        driver_options: low_mtu,
        ..ingress("my-ingress")
    };
    let own = create_network(&mut host, documented).unwrap();
    let sent = &host.assignments.networks[&own];
    assert_eq!(
        (sent.node_address.unwrap().to_string(), sent.mtu),
        ("10.11.0.1/16".to_owned(), Some(1200))
    );
    assert_eq!(sent.extra_subnets, [], "its MTU is too low for IPv6");
    host.request(publish()).unwrap();
    host.report(TaskState::Running);
    let service = host.assignments.services.values().next().unwrap();
    let address = service.backends.values().next().unwrap().address;
    assert_eq!(address.to_string(), "10.11.0.3", "the gateway address is reserved");
}

#[test]
fn recreated_ingress_network_gets_the_same_subnets() {
    let mut host = TestHost::swarm();
    let subnets = |host: &TestHost| {
        let ingress = host.plane.tables().ingress().unwrap();
        ingress.subnets().map(|subnet| subnet.to_string()).collect::<Vec<_>>()
    };
    let first = subnets(&host);
    host.request(ControlRequest::RemoveNetwork {
        reference: "ingress".to_owned(),
    })
    .unwrap();
    for (spec, expected) in [
        (
            NetworkSpec {
                attachable: true,
                ..network("mesh", None)
            },
            "cannot be attachable",
        ),
        (
            NetworkSpec {
                internal: true,
                ..network("mesh", None)
            },
            "cannot be internal",
        ),
    ] {
        let error = create_network(&mut host, NetworkSpec { ingress: true, ..spec })
            .unwrap_err()
            .message;
        assert!(error.contains(expected), "{error}");
    }
    create_network(
        &mut host,
        NetworkSpec {
            ingress: true,
            ..network("mesh", None)
        },
    )
    .unwrap();
    assert_eq!((first.len(), subnets(&host)), (2, first));
    assert_eq!(host.assignments.networks.len(), 1);
}

#[test]
fn any_free_vxlan_id_can_be_chosen() {
    let mut host = TestHost::swarm();
    for (name, ids, expected) in [
        ("low", "257", Some(257)),
        ("list", "300,301", Some(300)),
        ("taken", "257", None),
        ("of-ingress", "4096", None),
    ] {
        let mut spec = network(name, None);
        let option = "com.docker.network.driver.overlay.vxlanid_list";
        spec.driver_options.insert(option.to_owned(), ids.to_owned());
        assert_eq!(create_network(&mut host, spec).is_ok(), expected.is_some(), "{name}");
        assert_eq!(
            host.plane.tables().network_named(name).and_then(|stored| stored.vni),
            expected
        );
    }
}

#[test]
fn invalid_networks_are_rejected_with_a_reason() {
    let mut host = TestHost::swarm();
    create_network(&mut host, dual_stack("one", &["10.9.0.0/24", "fd00:9::/48"])).unwrap();
    let [subnet, gateway] = ["fd00:1::/64", "fd00:2::1/128"].map(|text| text.parse::<Cidr>().unwrap());
    let beyond = IpamConfig {
        subnet,
        range: None,
        gateway: Some(gateway.address),
    };
    let mut error = |spec: NetworkSpec| create_network(&mut host, spec).unwrap_err().message;
    let with = |options: &[(&str, &str)]| NetworkSpec {
        driver_options: options
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
            .collect(),
        ..network("two", None)
    };
    for (spec, expected) in [
        (network("ONE", None), "network with name one already exists"),
        (
            network("two", Some("10.9.0.128/25")),
            "Pool overlaps with other one on this address space",
        ),
        (network("two", Some("10.9.1.5/24")), "use 10.9.1.0/24"),
        (network("two", Some("10.9.1.0/31")), "has no room for tasks"),
        (network("two", Some("127.0.0.0/16")), "overlaps a reserved range"),
        (
            network("two", Some("fd00::/112")),
            "too small for IPv6 addresses that embed the paired IPv4 address",
        ),
        (network("two", Some("fd00::5/64")), "use fd00::/64"),
        (network("two", Some("fe80::/64")), "overlaps a reserved range"),
        (
            dual_stack("two", &["fd00:1::/64", "fd00:1::/80"]),
            "of this network overlap",
        ),
        (
            dual_stack("two", &["fd00:9:0:1::/64"]),
            "Pool overlaps with other one on this address space",
        ),
        (
            NetworkSpec {
                ipam: vec![beyond],
                ..network("two", None)
            },
            "no matching subnet for gateway fd00:2::1",
        ),
        (
            NetworkSpec {
                families: AddressFamilies::Both,
                ..with(&[("com.docker.network.driver.mtu", "1200")])
            },
            "IPv6",
        ),
        (network("a b", None), "network name 'a b' is invalid"),
        (network("host", None), "already exists"),
        (
            with(&[("encrypted", "perhaps")]),
            "option encrypted 'perhaps' is invalid",
        ),
        (with(&[("com.docker.network.driver.mtu", "9")]), "use 576 to 65485"),
        (
            with(&[("com.docker.network.driver.overlay.vxlanid_list", "7,0")]),
            "use a number from 1 to",
        ),
    ] {
        let message = error(spec);
        assert!(message.contains(expected), "'{expected}' is missing in: {message}");
    }
    let labels = [("com.docker.swarm.predefined".to_owned(), "true".to_owned())].into();
    let predefined = create_network(
        &mut host,
        NetworkSpec {
            labels,
            ..network("two", None)
        },
    )
    .unwrap_err();
    assert_eq!(predefined.kind, ControlErrorKind::Forbidden);
    let mut local = service_on("bridge");
    local.task.networks[0].driver_options = [("com.docker.network.endpoint.ifname".to_owned(), "x0".to_owned())].into();
    let error = host
        .request(ControlRequest::CreateService { spec: Box::new(local) })
        .unwrap_err()
        .message;
    assert!(error.contains("network 'bridge' takes no driver options"), "{error}");
    let lost = host
        .request(ControlRequest::CreateService {
            spec: Box::new(service_on("nowhere")),
        })
        .unwrap_err();
    assert!(lost.message.contains("network nowhere not found"), "{}", lost.message);
}

#[test]
fn errors_name_a_network_that_was_given_by_id() {
    let mut host = TestHost::swarm();
    let front = create_network(&mut host, network("front", None)).unwrap();
    let mut spec = service_on(&front.to_string());
    spec.task.networks.push(spec.task.networks[0].clone());
    let error = host
        .request(ControlRequest::CreateService { spec: Box::new(spec) })
        .unwrap_err();
    assert!(
        error.message.contains("network 'front' is specified twice"),
        "{}",
        error.message
    );
}

#[test]
fn tunnel_keys_are_sent_only_for_encrypted_networks() {
    let mut host = TestHost::swarm();
    let encrypted = |value: &str| Labels::from([("encrypted".to_owned(), value.to_owned())]);
    create_network(
        &mut host,
        NetworkSpec {
            driver_options: encrypted(""),
            ..network("sealed", None)
        },
    )
    .unwrap();
    create_network(
        &mut host,
        NetworkSpec {
            driver_options: encrypted("false"),
            ..network("open", None)
        },
    )
    .unwrap();
    let other = NodeId::from_random(8);
    let role = Role::Worker;
    let availability = Availability::Active;
    host.input(Input::AdmitNode {
        id: RequestId(900),
        node: other,
        role,
        availability,
    });
    let connect = |host: &mut TestHost, session: u64, keys: &[u8]| {
        let tunnel_keys = keys.iter().map(|byte| TunnelKey([*byte; 32])).collect();
        host.input(Input::SessionOpened {
            node: other,
            session: SessionId(session),
            description: Box::new(NodeDescription {
                tunnel_keys,
                ..description()
            }),
            observed_address: IpAddr::from([10, 0, 0, 2]),
            data_path_address: None,
        });
    };
    connect(&mut host, 901, &[1]);
    for name in ["sealed", "open"] {
        let mut spec = service_on(name);
        spec.name = format!("on-{name}");
        spec.mode = ServiceMode::Global;
        spec.endpoint.ports.clear();
        host.request(ControlRequest::CreateService { spec: Box::new(spec) })
            .unwrap();
    }
    let sent = |host: &TestHost, name: &str| {
        let (id, network) = host
            .assignments
            .networks
            .iter()
            .find(|(_, network)| network.name == name)
            .unwrap();
        let peer = host.assignments.peers.get((*id, other)).unwrap();
        (
            network.encrypted,
            peer.tunnel_keys.iter().map(|key| key.0[0]).collect::<Vec<u8>>(),
        )
    };
    assert_eq!(sent(&host, "sealed"), (true, vec![1]));
    assert_eq!(
        sent(&host, "open"),
        (false, vec![]),
        "an unencrypted network gets no keys"
    );
    assert_eq!(sent(&host, "ingress"), (false, vec![]));
    connect(&mut host, 902, &[1, 2]);
    assert_eq!(
        sent(&host, "sealed"),
        (true, vec![1, 2]),
        "both keys are sent during rotation"
    );
    connect(&mut host, 903, &[2]);
    assert_eq!(sent(&host, "sealed"), (true, vec![2]));
}

#[test]
fn the_swarms_label_encrypts_new_networks_that_do_not_say_otherwise() {
    let labelled = |value: &str| ClusterSpec {
        labels: [(ENCRYPT_NETWORKS.to_owned(), value.to_owned())].into(),
        ..ClusterSpec::default()
    };
    let current = NodeDescription {
        format_version: FormatVersion::CURRENT,
        ..description()
    };
    let mut host = TestHost::swarm_with(labelled("true"), current);
    assert_eq!(
        host.plane.tables().cluster().unwrap().format_version,
        FormatVersion::V15
    );
    create_network(&mut host, network("sealed", None)).unwrap();
    let driver_options = Labels::from([("encrypted".to_owned(), "false".to_owned())]);
    create_network(
        &mut host,
        NetworkSpec {
            driver_options,
            ..network("open", None)
        },
    )
    .unwrap();
    let mut update = |value: &str| {
        let version = host.plane.tables().cluster().unwrap().meta.version;
        let spec = Box::new(labelled(value));
        host.request(ControlRequest::UpdateCluster {
            version,
            spec,
            rotation: Rotation::default(),
        })
    };
    assert!(update("perhaps").unwrap_err().message.contains(ENCRYPT_NETWORKS));
    update("false").unwrap();
    create_network(&mut host, network("later", None)).unwrap();
    let expected = [
        ("ingress", Some("")),
        ("sealed", Some("")),
        ("open", Some("false")),
        ("later", None),
        ("host", None),
    ];
    for (name, option) in expected {
        let options = &host.plane.tables().network_named(name).unwrap().spec.driver_options;
        assert_eq!(options.get("encrypted").map(String::as_str), option, "{name}");
    }
}

#[test]
fn starting_task_has_a_name_but_is_not_a_backend() {
    let mut host = TestHost::swarm();
    create_network(&mut host, network("app", None)).unwrap();
    let mut spec = service_on("app");
    spec.task.container.hostname = Some("db-{{.Task.Slot}}".to_owned());
    host.request(ControlRequest::CreateService { spec: Box::new(spec) })
        .unwrap();
    host.advance(Duration::from_secs(1));
    let hostnames = |host: &TestHost| {
        let record = host.assignments.discovery.values().next().unwrap();
        [&record.starting, &record.tasks].map(|tasks| {
            tasks
                .values()
                .filter_map(|task| task.hostname.clone())
                .collect::<String>()
        })
    };
    let is_preparing = |host: &TestHost| {
        let record = host.assignments.discovery.values().next().unwrap();
        record.starting.values().any(|task| task.is_preparing)
    };
    assert!(is_preparing(&host));
    host.report(TaskState::Starting);
    host.advance(Duration::from_secs(1));
    assert!(!is_preparing(&host));
    assert_eq!(hostnames(&host), ["db-1", ""]);
    host.report(TaskState::Running);
    assert_eq!(hostnames(&host), ["", "db-1"]);
}

#[test]
fn scheduler_respects_the_capacity_of_a_bridge() {
    let mut host = TestHost::swarm();
    host.open_with(NodeDescription {
        bridge_capacity: Some(2),
        ..description()
    });
    host.request(ControlRequest::CreateService { spec: Box::new(web(3)) })
        .unwrap();
    let mut on_host = ServiceSpec {
        name: "agent".to_owned(),
        ..service_on("host")
    };
    on_host.endpoint.ports.clear();
    host.request(ControlRequest::CreateService {
        spec: Box::new(on_host),
    })
    .unwrap();
    let pending: Vec<_> = host.plane.tables().tasks().filter(|task| task.node.is_none()).collect();
    let [task] = pending[..] else {
        panic!("expected one pending task: {pending:?}")
    };
    assert_eq!(task.service_name, "web");
    assert!(
        task.status
            .error
            .contains("the limit of 2 containers per bridge is reached"),
        "{}",
        task.status.error
    );
}

fn service_on(network: &str) -> ServiceSpec {
    let mut spec = web(1);
    let target = network.to_owned();
    spec.task.networks.push(NetworkAttachmentSpec {
        target,
        aliases: Vec::new(),
        driver_options: Labels::new(),
    });
    spec
}
