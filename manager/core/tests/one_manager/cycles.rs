//! Creating and removing objects leaks nothing: no address, port, subnet, VXLAN ID or record.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_proto::model::{
    ControlReply, ControlRequest, Labels, NetworkAttachmentSpec, NetworkId, NetworkSpec, TaskState,
};

use super::host::{TestHost, web};

/// Returns more cycles than there are dynamic ports or addresses in a subnet. With `SHOAL_WHOLE`, also more than there
/// are subnets in the pool.
fn cycles() -> usize {
    if std::env::var_os("SHOAL_WHOLE").is_some() {
        100_000
    } else {
        3000
    }
}

/// Counts of all objects and allocated addresses.
#[derive(Debug, PartialEq)]
struct Allocations {
    objects: [usize; 4],
    addresses: BTreeMap<NetworkId, usize>,
}

impl Allocations {
    fn capture(host: &TestHost) -> Self {
        let tables = host.plane.tables();
        let objects = [
            tables.services().count(),
            tables.task_count(),
            tables.networks().count(),
            tables.secrets_and_configs().count(),
        ];
        let addresses = tables
            .networks()
            .map(|network| (network.id, tables.addresses().count(network.id)));
        Self {
            objects,
            addresses: addresses.collect(),
        }
    }
}

#[test]
fn creating_and_removing_services_and_networks_leaks_nothing() {
    let mut host = TestHost::swarm();
    host.advance(Duration::from_millis(100));
    let empty = Allocations::capture(&host);
    for cycle in 0..cycles() {
        let network = NetworkSpec {
            name: "back".to_owned(),
            ..NetworkSpec::default()
        };
        let created = host
            .request(ControlRequest::CreateNetwork {
                spec: Box::new(network),
            })
            .unwrap();
        assert!(matches!(created, ControlReply::NetworkCreated { .. }));
        let mut spec = web(1);
        spec.endpoint.ports[0].published_port = 0;
        let target = "back".to_owned();
        let aliases = Vec::new();
        spec.task.networks.push(NetworkAttachmentSpec {
            target,
            aliases,
            driver_options: Labels::new(),
        });
        host.request(ControlRequest::CreateService { spec: Box::new(spec) })
            .unwrap();
        host.report(TaskState::Running);
        assert_eq!(host.running(), 1, "cycle {cycle}");
        host.request(ControlRequest::RemoveService {
            reference: "web".to_owned(),
        })
        .unwrap();
        host.report(TaskState::Shutdown);
        host.request(ControlRequest::RemoveNetwork {
            reference: "back".to_owned(),
        })
        .unwrap();
    }
    host.advance(Duration::from_millis(100));
    assert_eq!(Allocations::capture(&host), empty);
}
