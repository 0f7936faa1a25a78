//! Measures how long a hundred nodes take to acknowledge a change of service routing.

use std::time::Instant;

use shoal_manager_core::Change;
use shoal_proto::model::{ControlReply, ControlRequest, PortConfig, PortProtocol, PublishMode, ServiceSpec, TaskState};

use super::fake_workers::FakeWorkers;
use super::{millis, percentile, row};
use crate::host::{Swarm, leader_of, service, with_deadline};

const HOSTS: usize = 100;
const CHANGES: usize = 50;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "benchmark: needs an optimized build on an idle machine"]
async fn measures_changes_until_a_hundred_hosts_show_them() {
    let swarm = Swarm::new();
    let hosts = swarm.three_managers().await;
    let handle = hosts[leader_of(&hosts).0].handle();
    let mut fleet = FakeWorkers::start(&swarm, &hosts, HOSTS).await;
    fleet.set_target_state(TaskState::Running);
    let mut times = Vec::new();
    for number in 0..CHANGES {
        let spec = Box::new(published(&format!("web{number}")));
        let (created, _) = handle.call(ControlRequest::CreateService { spec }).await.unwrap();
        let ControlReply::ServiceCreated { service, .. } = created else {
            panic!("{created:?}")
        };
        fleet
            .until("every node to route to the service", |totals| totals.routing == HOSTS)
            .await;
        let mut changes = handle.subscribe_changes();
        let committed = async {
            let is_removal = |change: &Change| matches!(change, Change::Service(service) if service.after.is_none());
            while !with_deadline("the removal", changes.recv())
                .await
                .unwrap()
                .changes
                .iter()
                .any(is_removal)
            {}
            Instant::now()
        };
        let removal = async {
            let removed = handle
                .call(ControlRequest::RemoveService {
                    reference: service.to_string(),
                })
                .await
                .unwrap();
            let has_no_warnings =
                matches!(&removed.0, ControlReply::ServiceRemoved { warnings } if warnings.is_empty());
            assert!(has_no_warnings, "{removed:?}");
            Instant::now()
        };
        let (committed, acknowledged) = tokio::join!(committed, removal);
        assert_eq!(
            fleet.totals().routing,
            0,
            "the reply came before every node had acknowledged the change"
        );
        times.push(acknowledged.duration_since(committed));
    }
    row(
        "change committed -> acknowledged by 100 hosts, median of 50",
        "ms",
        millis(percentile(&mut times, 50)),
        "",
    );
    row(
        "change committed -> acknowledged by 100 hosts, worst of 50",
        "ms",
        millis(percentile(&mut times, 100)),
        "at most 150",
    );
}

/// Returns a service that publishes port 8080 on every node.
fn published(name: &str) -> ServiceSpec {
    let mut spec = service(name);
    spec.endpoint.ports = vec![PortConfig {
        name: String::new(),
        protocol: PortProtocol::Tcp,
        target_port: 80,
        published_port: 8080,
        mode: PublishMode::Ingress,
        host_address: None,
    }];
    spec
}
