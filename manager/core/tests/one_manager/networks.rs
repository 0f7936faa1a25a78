//! Networks: where they come, what is refused, who is told which key.

use std::net::IpAddr;
use std::time::Duration;

use shoal_manager_core::schedule::SCHEDULE;
use shoal_manager_core::{Input, RequestId, SessionId};
use shoal_proto::model::{
    AddressFamilies, Availability, Cidr, ControlError, ControlErrorKind, ControlReply, ControlRequest, GuestId,
    GuestPlace, GuestWish, HostAttachment, Id, IpamConfig, Labels, LocalDriver, LocalNetwork, NetworkAttachmentSpec,
    NetworkDriver, NetworkId, NetworkSpec, NodeDescription, NodeId, PerHost, Role, ServiceMode, ServiceSpec, TaskState,
    TunnelKey,
};

use super::changes::change;
use super::host::{Host, SESSION, description, get, node, web};

fn network(name: &str, subnet: Option<&str>) -> NetworkSpec {
    let config = |text: &str| IpamConfig { subnet: text.parse().unwrap(), range: None, gateway: None };
    NetworkSpec { name: name.to_owned(), ipam: subnet.into_iter().map(config).collect(), ..NetworkSpec::default() }
}

fn create_network(host: &mut Host, spec: NetworkSpec) -> Result<NetworkId, ControlError> {
    match host.ask(ControlRequest::CreateNetwork { spec: Box::new(spec) })? {
        ControlReply::NetworkCreated { network } => Ok(network),
        other => panic!("answered {other:?}"),
    }
}

#[test]
fn a_network_comes_to_hosts_with_its_tasks() {
    let mut host = Host::swarm();
    let front = create_network(&mut host, network("front", None)).unwrap();
    assert!(!host.told.networks.contains_key(&front), "nobody is on it yet");
    let mut spec = web(2);
    let wish = NetworkAttachmentSpec {
        target: "front".to_owned(),
        aliases: vec!["www".to_owned()],
        driver_options: Labels::new(),
    };
    spec.task.networks.push(wish);
    host.ask(ControlRequest::CreateService { spec: Box::new(spec) }).unwrap();
    host.report(TaskState::Running);
    let view = get(&mut host);
    assert_eq!(view.service.spec.task.networks[0].target, front.to_string());
    let told = host.told.names.get(&(front, view.service.id)).unwrap();
    assert_eq!((told.name.as_str(), told.aliases.as_slice()), ("web", &["www".to_owned()][..]));
    assert_eq!(told.vip, Some("10.0.0.2".parse().unwrap()));
    let addresses: Vec<String> = told.tasks.values().map(|task| task.address.to_string()).collect();
    assert_eq!(addresses.len(), 2, "{addresses:?}");
    assert_eq!(host.told.networks.len(), 2, "the routing mesh's and this one");
    assert!(host.told.tasks.values().all(|it| it.task.attachments.len() == 2));

    let refused = host.ask(ControlRequest::RemoveNetwork { reference: "front".to_owned() }).unwrap_err();
    assert!(refused.message.contains("network front is in use by service web"), "{}", refused.message);
    host.ask(ControlRequest::RemoveService { reference: "web".to_owned() }).unwrap();
    assert!(host.told.names.is_empty(), "the name goes with the service");
    host.ask(ControlRequest::RemoveNetwork { reference: "front".to_owned() }).unwrap();
    host.report(TaskState::Shutdown);
    host.pass(Duration::from_millis(100));
    assert_eq!(host.told.networks.len(), 1);
    assert_eq!(host.plane.tables().addresses().count(front), 0, "nothing is held any more");
}

#[test]
fn a_network_stays_under_the_run_of_a_job_that_has_left_it() {
    let mut host = Host::swarm();
    create_network(&mut host, network("front", None)).unwrap();
    let mode = ServiceMode::ReplicatedJob { max_concurrent: 1, total_completions: 1 };
    let mut spec = ServiceSpec { mode, endpoint: Default::default(), ..web(1) };
    spec.labels.insert(SCHEDULE.to_owned(), "* * * * *".to_owned());
    let (aliases, driver_options) = Default::default();
    spec.task.networks.push(NetworkAttachmentSpec { target: "front".to_owned(), aliases, driver_options });
    host.ask(ControlRequest::CreateService { spec: Box::new(spec) }).unwrap();
    host.pass(Duration::from_secs(61));
    change(&mut host, |spec| spec.task.networks.clear());
    let refused = host.ask(ControlRequest::RemoveNetwork { reference: "front".to_owned() }).unwrap_err();
    assert!(refused.message.contains("is in use by task"), "{refused}");
}

fn of_both(name: &str, subnets: &[&str]) -> NetworkSpec {
    let ipam = subnets.iter().flat_map(|subnet| network(name, Some(subnet)).ipam).collect();
    NetworkSpec { families: AddressFamilies::Both, ipam, ..network(name, None) }
}

#[test]
fn a_network_has_the_subnets_that_were_named_and_one_of_each_family() {
    let mut host = Host::swarm();
    let mut subnets = |spec: NetworkSpec| -> Vec<String> {
        let id = create_network(&mut host, spec).unwrap();
        host.plane.tables().network(id).unwrap().subnets().map(|subnet| subnet.to_string()).collect()
    };
    let named = ["fd00:1::/64", "10.1.0.0/24", "10.2.0.0/24"];
    assert_eq!(subnets(of_both("named", &named)), ["10.1.0.0/24", "10.2.0.0/24", "fd00:1::/64"]);
    let [ipv4, ipv6] = &subnets(of_both("chosen", &[]))[..] else { panic!("one of each is chosen") };
    assert!(ipv4 == "10.0.0.0/24" && ipv6.starts_with("fd") && ipv6.ends_with("/64"), "{ipv4} {ipv6}");
    let alone = subnets(NetworkSpec { families: AddressFamilies::Ipv6, ..network("six", None) });
    assert!(alone.len() == 1 && alone[0] != *ipv6 && alone[0].starts_with("fd"), "{alone:?}");
    assert_eq!(subnets(network("four", None)), ["10.0.1.0/24"]);
}

#[test]
fn containers_of_persons_are_guests_of_networks_that_let_them() {
    let mut host = Host::swarm();
    let open = create_network(&mut host, NetworkSpec { attachable: true, ..network("open", None) }).unwrap();
    let closed = create_network(&mut host, network("closed", None)).unwrap();
    assert_eq!(host.told.attachable, [(open, "open".to_owned())].into());
    let wish = |network, address: Option<&str>| GuestWish {
        network,
        container: "c1".to_owned(),
        names: vec!["box".to_owned(), "alias".to_owned()],
        address: address.map(|text| text.parse().unwrap()),
    };
    let [one, two] = [1, 2].map(GuestId::from_random);
    let tell = |host: &mut Host, wishes: &[(GuestId, GuestWish)]| {
        host.input(Input::Guests { node: node(), session: SESSION, wishes: wishes.iter().cloned().collect() });
    };
    tell(&mut host, &[(one, wish(open, None)), (two, wish(closed, None))]);
    let address = host.told.guests[&one].address().unwrap();
    assert!(host.told.networks[&open].subnet.contains(address.address));
    let GuestPlace::Refused(reason) = &host.told.guests[&two].place else { panic!("{:?}", host.told.guests) };
    assert!(reason.contains("network closed not manually attachable"), "{reason}");
    assert!(!host.told.networks.contains_key(&closed));
    // The same wish by another word, as after a restart of the worker: nothing is lost.
    tell(&mut host, &[(one, wish(open, Some(&address.address.to_string())))]);
    assert_eq!(host.told.guests[&one].address(), Some(address));
    let used = host.ask(ControlRequest::RemoveNetwork { reference: "open".to_owned() }).unwrap_err().message;
    assert!(used.contains("network open is in use by container box on "), "{used}");
    tell(&mut host, &[]);
    assert_eq!((host.told.guests.len(), host.told.networks.len()), (0, 1));
    assert_eq!(host.plane.tables().addresses().count(open), 0, "nothing is held any more");
    host.ask(ControlRequest::RemoveNetwork { reference: "open".to_owned() }).unwrap();
}

#[test]
fn a_network_may_be_each_hosts_own() {
    let mut host = Host::swarm();
    let made = |configuration: &str| PerHost { driver: LocalDriver::Macvlan, configuration: configuration.to_owned() };
    let own = |configuration: &str| NetworkSpec {
        driver: NetworkDriver::Bridge,
        per_host: Some(made(configuration)),
        ..network("lan", None)
    };
    let refused = create_network(&mut host, own("")).unwrap_err().message;
    assert!(refused.contains("driver macvlan") && refused.contains("--config-from"), "{refused}");
    let more = create_network(&mut host, NetworkSpec { attachable: true, ..own("c") }).unwrap_err().message;
    assert!(more.contains("leave --attachable"), "{more}");
    let lan = create_network(&mut host, own("c")).unwrap();
    create_network(&mut host, network("front", None)).unwrap();
    let mut spec = on("lan");
    spec.endpoint.ports.clear();
    host.ask(ControlRequest::CreateService { spec: Box::new(spec.clone()) }).unwrap();
    let mut both = on("lan");
    both.name = "both".to_owned();
    both.endpoint.ports.clear();
    both.task.networks.extend(on("front").task.networks);
    host.ask(ControlRequest::CreateService { spec: Box::new(both) }).unwrap();
    let told = |name: &str| host.told.tasks.values().find(|told| told.task.service_name == name).unwrap();
    let (alone, beside) = (told("web"), told("both"));
    let attachment = HostAttachment { network: lan, name: "lan".to_owned(), made: made("c"), internal: false };
    assert_eq!((&alone.per_host, &beside.per_host), (&vec![attachment.clone()], &vec![attachment]));
    assert_eq!((alone.local_network, alone.task.attachments.len()), (LocalNetwork::None, 0));
    assert_eq!((beside.local_network, beside.task.attachments.len()), (LocalNetwork::Bridge, 1));
    assert!(!host.told.networks.contains_key(&lan), "no overlay carries it");
    let used = host.ask(ControlRequest::RemoveNetwork { reference: "lan".to_owned() }).unwrap_err().message;
    assert!(used.contains("network lan is in use by service"), "{used}");
    spec.name = "odd".to_owned();
    spec.task.networks[0].driver_options = [("com.example.odd".to_owned(), "1".to_owned())].into();
    let odd = host.ask(ControlRequest::CreateService { spec: Box::new(spec) }).unwrap_err().message;
    assert!(odd.contains("com.example.odd=1"), "{odd}");
}

#[test]
fn the_routing_mesh_may_have_another_network() {
    let mut host = Host::swarm();
    let first = *host.told.networks.keys().next().unwrap();
    let remove = |reference: &str| ControlRequest::RemoveNetwork { reference: reference.to_owned() };
    let mesh = |name: &str| NetworkSpec { ingress: true, ..network(name, None) };
    let publish = || ControlRequest::CreateService { spec: Box::new(web(1)) };
    host.ask(publish()).unwrap();
    let used = host.ask(remove("ingress")).unwrap_err().message;
    assert!(used.contains("ingress network cannot be removed because service web depends on it"), "{used}");
    let second = create_network(&mut host, mesh("second")).unwrap_err().message;
    assert!(second.contains("ingress network (ingress) is already present"), "{second}");

    host.ask(ControlRequest::RemoveService { reference: "web".to_owned() }).unwrap();
    host.ask(remove("ingress")).unwrap();
    host.report(TaskState::Shutdown);
    host.pass(Duration::from_millis(100));
    let tables = host.plane.tables();
    assert_eq!(
        (host.told.networks.len(), tables.addresses().count(first), tables.addressed_nodes().count()),
        (0, 0, 0)
    );
    let lacking = host.ask(publish()).unwrap_err().message;
    assert!(lacking.contains("service needs ingress network, but no ingress network is present"), "{lacking}");

    let config = IpamConfig { gateway: "10.11.0.2".parse().ok(), ..network("", Some("10.11.0.0/16")).ipam.remove(0) };
    let short = [("com.docker.network.driver.mtu".to_owned(), "1200".to_owned())].into();
    let documented = NetworkSpec { ipam: vec![config], driver_options: short, ..mesh("my-ingress") };
    let own = create_network(&mut host, documented).unwrap();
    let told = &host.told.networks[&own];
    assert_eq!((told.node_address.unwrap().to_string(), told.mtu), ("10.11.0.1/16".to_owned(), Some(1200)));
    assert_eq!(told.further_subnets, [], "its packets are too short for IPv6");
    host.ask(publish()).unwrap();
    host.report(TaskState::Running);
    let service = host.told.services.values().next().unwrap();
    let address = service.backends.values().next().unwrap().address;
    assert_eq!(address.to_string(), "10.11.0.3", "the gateway's is kept");
}

#[test]
fn another_network_of_the_mesh_is_as_large_as_the_first() {
    let mut host = Host::swarm();
    let subnets = |host: &Host| {
        let ingress = host.plane.tables().ingress().unwrap();
        ingress.subnets().map(|subnet| subnet.to_string()).collect::<Vec<_>>()
    };
    let first = subnets(&host);
    host.ask(ControlRequest::RemoveNetwork { reference: "ingress".to_owned() }).unwrap();
    for (spec, words) in [
        (NetworkSpec { attachable: true, ..network("mesh", None) }, "cannot be attachable"),
        (NetworkSpec { internal: true, ..network("mesh", None) }, "cannot be internal"),
    ] {
        let refused = create_network(&mut host, NetworkSpec { ingress: true, ..spec }).unwrap_err().message;
        assert!(refused.contains(words), "{refused}");
    }
    create_network(&mut host, NetworkSpec { ingress: true, ..network("mesh", None) }).unwrap();
    assert_eq!((first.len(), subnets(&host)), (2, first));
    assert_eq!(host.told.networks.len(), 1);
}

#[test]
fn networks_that_can_not_be_are_refused_by_name() {
    let mut host = Host::swarm();
    create_network(&mut host, of_both("one", &["10.9.0.0/24", "fd00:9::/48"])).unwrap();
    let [subnet, gateway] = ["fd00:1::/64", "fd00:2::1/128"].map(|text| text.parse::<Cidr>().unwrap());
    let beyond = IpamConfig { subnet, range: None, gateway: Some(gateway.address) };
    let mut refused = |spec: NetworkSpec| create_network(&mut host, spec).unwrap_err().message;
    let with = |options: &[(&str, &str)]| NetworkSpec {
        driver_options: options.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect(),
        ..network("two", None)
    };
    for (spec, words) in [
        (network("ONE", None), "network with name one already exists"),
        (network("two", Some("10.9.0.128/25")), "Pool overlaps with other one on this address space"),
        (network("two", Some("10.9.1.5/24")), "write 10.9.1.0/24"),
        (network("two", Some("10.9.1.0/31")), "has no room for tasks"),
        (network("two", Some("127.0.0.0/16")), "hosts keep its addresses"),
        (network("two", Some("fd00::/112")), "no room for IPv6 addresses that end in the IPv4 ones"),
        (network("two", Some("fd00::5/64")), "write fd00::/64"),
        (network("two", Some("fe80::/64")), "hosts keep its addresses"),
        (of_both("two", &["fd00:1::/64", "fd00:1::/80"]), "of this network overlap"),
        (of_both("two", &["fd00:9:0:1::/64"]), "Pool overlaps with other one on this address space"),
        (NetworkSpec { ipam: vec![beyond], ..network("two", None) }, "no matching subnet for gateway fd00:2::1"),
        (NetworkSpec { families: AddressFamilies::Both, ..with(&[("com.docker.network.driver.mtu", "1200")]) }, "IPv6"),
        (network("a b", None), "network name 'a b' is invalid"),
        (network("host", None), "already exists"),
        (with(&[("encrypted", "perhaps")]), "option encrypted 'perhaps' is invalid"),
        (with(&[("com.docker.network.driver.mtu", "9")]), "give 576 to 65485"),
        (with(&[("com.docker.network.driver.overlay.vxlanid_list", "7")]), "give one number from 4097"),
    ] {
        let message = refused(spec);
        assert!(message.contains(words), "'{words}' is missing in: {message}");
    }
    let labels = [("com.docker.swarm.predefined".to_owned(), "true".to_owned())].into();
    let predefined = create_network(&mut host, NetworkSpec { labels, ..network("two", None) }).unwrap_err();
    assert_eq!(predefined.kind, ControlErrorKind::Forbidden);
    let mut local = on("bridge");
    local.task.networks[0].driver_options = [("com.docker.network.endpoint.ifname".to_owned(), "x0".to_owned())].into();
    let refused = host.ask(ControlRequest::CreateService { spec: Box::new(local) }).unwrap_err().message;
    assert!(refused.contains("network 'bridge' takes no driver options"), "{refused}");
    let lost = host.ask(ControlRequest::CreateService { spec: Box::new(on("nowhere")) }).unwrap_err();
    assert!(lost.message.contains("network nowhere not found"), "{}", lost.message);
}

#[test]
fn a_network_that_is_given_by_its_identifier_is_refused_by_its_name() {
    let mut host = Host::swarm();
    let front = create_network(&mut host, network("front", None)).unwrap();
    let mut spec = on(&front.to_string());
    spec.task.networks.push(spec.task.networks[0].clone());
    let refused = host.ask(ControlRequest::CreateService { spec: Box::new(spec) }).unwrap_err();
    assert!(refused.message.contains("network 'front' is named twice"), "{}", refused.message);
}

#[test]
fn keys_of_tunnels_go_to_those_on_encrypted_networks() {
    let mut host = Host::swarm();
    let sealed = |value: &str| Labels::from([("encrypted".to_owned(), value.to_owned())]);
    create_network(&mut host, NetworkSpec { driver_options: sealed(""), ..network("sealed", None) }).unwrap();
    create_network(&mut host, NetworkSpec { driver_options: sealed("false"), ..network("open", None) }).unwrap();
    let other = NodeId::from_random(8);
    let (role, availability) = (Role::Worker, Availability::Active);
    host.input(Input::AdmitNode { id: RequestId(900), node: other, role, availability });
    let comes = |host: &mut Host, session: u64, keys: &[u8]| {
        let tunnel_keys = keys.iter().map(|byte| TunnelKey([*byte; 32])).collect();
        host.input(Input::SessionOpened {
            node: other,
            session: SessionId(session),
            description: Box::new(NodeDescription { tunnel_keys, ..description() }),
            observed_address: IpAddr::from([10, 0, 0, 2]),
            data_path_address: None,
        });
    };
    comes(&mut host, 901, &[1]);
    for name in ["sealed", "open"] {
        let mut spec = on(name);
        spec.name = format!("on-{name}");
        spec.mode = ServiceMode::Global;
        spec.endpoint.ports.clear();
        host.ask(ControlRequest::CreateService { spec: Box::new(spec) }).unwrap();
    }
    let told = |host: &Host, name: &str| {
        let (id, network) = host.told.networks.iter().find(|(_, network)| network.name == name).unwrap();
        let peer = host.told.peers.get((*id, other)).unwrap();
        (network.encrypted, peer.tunnel_keys.iter().map(|key| key.0[0]).collect::<Vec<u8>>())
    };
    assert_eq!(told(&host, "sealed"), (true, vec![1]));
    assert_eq!(told(&host, "open"), (false, vec![]), "who needs none is told none");
    assert_eq!(told(&host, "ingress"), (false, vec![]));
    comes(&mut host, 902, &[1, 2]);
    assert_eq!(told(&host, "sealed"), (true, vec![1, 2]), "both, while one replaces the other");
    comes(&mut host, 903, &[2]);
    assert_eq!(told(&host, "sealed"), (true, vec![2]));
}

fn on(network: &str) -> ServiceSpec {
    let mut spec = web(1);
    let target = network.to_owned();
    spec.task.networks.push(NetworkAttachmentSpec { target, aliases: Vec::new(), driver_options: Labels::new() });
    spec
}
