//! What comes and goes leaves nothing behind: no address, port, subnet, tunnel number or record.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_proto::model::{
    ControlReply, ControlRequest, Labels, NetworkAttachmentSpec, NetworkId, NetworkSpec, TaskState,
};

use super::host::{Host, web};

/// More than there are ports to choose from, and than addresses in a subnet; whole, than subnets in the pool.
fn cycles() -> usize {
    if std::env::var_os("SHOAL_WHOLE").is_some() { 100_000 } else { 3000 }
}

/// All that is taken of what the swarm has to give.
#[derive(Debug, PartialEq)]
struct Holdings {
    objects: [usize; 4],
    addresses: BTreeMap<NetworkId, usize>,
}

impl Holdings {
    fn of(host: &Host) -> Self {
        let tables = host.plane.tables();
        let objects =
            [tables.services().count(), tables.task_count(), tables.networks().count(), tables.payloads().count()];
        let addresses = tables.networks().map(|network| (network.id, tables.addresses().count(network.id)));
        Self { objects, addresses: addresses.collect() }
    }
}

#[test]
fn services_and_networks_come_and_go_without_a_trace() {
    let mut host = Host::swarm();
    host.pass(Duration::from_millis(100));
    let empty = Holdings::of(&host);
    for cycle in 0..cycles() {
        let network = NetworkSpec { name: "back".to_owned(), ..NetworkSpec::default() };
        let created = host.ask(ControlRequest::CreateNetwork { spec: Box::new(network) }).unwrap();
        assert!(matches!(created, ControlReply::NetworkCreated { .. }));
        let mut spec = web(1);
        spec.endpoint.ports[0].published_port = 0;
        let (target, aliases) = ("back".to_owned(), Vec::new());
        spec.task.networks.push(NetworkAttachmentSpec { target, aliases, driver_options: Labels::new() });
        host.ask(ControlRequest::CreateService { spec: Box::new(spec) }).unwrap();
        host.report(TaskState::Running);
        assert_eq!(host.running(), 1, "cycle {cycle}");
        host.ask(ControlRequest::RemoveService { reference: "web".to_owned() }).unwrap();
        host.report(TaskState::Shutdown);
        host.ask(ControlRequest::RemoveNetwork { reference: "back".to_owned() }).unwrap();
    }
    host.pass(Duration::from_millis(100));
    assert_eq!(Holdings::of(&host), empty);
}
