//! Tests of services that publish thousands of ports.

use std::time::Duration;

use shoal_manager_core::limits::PORTS_PER_SERVICE;
use shoal_manager_core::{Input, Output};
use shoal_proto::codec;
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    ControlRequest, NodeDescription, PortConfig, PortProtocol, ServiceSpec, TaskReport, TaskState, TaskStatus,
};

use super::host::{SESSION, TestHost, description, node, web};

fn range(name: &str, first: u16, count: usize) -> ControlRequest {
    let template = PortConfig {
        protocol: PortProtocol::Udp,
        ..web(1).endpoint.ports.remove(0)
    };
    let port = |number| PortConfig {
        target_port: number,
        published_port: number,
        ..template.clone()
    };
    let mut spec = ServiceSpec {
        name: name.to_owned(),
        ..web(1)
    };
    spec.endpoint.ports = (first..=u16::MAX).take(count).map(port).collect();
    ControlRequest::CreateService { spec: Box::new(spec) }
}

#[test]
fn range_is_admitted_up_to_the_limit_and_checked_for_conflicts() {
    let mut host = TestHost::swarm();
    host.request(range("rtp", 10_000, 10_001)).unwrap();
    host.advance(Duration::from_secs(1));
    assert_eq!(
        host.assignments
            .services
            .values()
            .map(|service| service.ports.len())
            .collect::<Vec<_>>(),
        [10_001]
    );
    let conflict = host.request(range("other", 20_000, 10_000)).unwrap_err().message;
    assert!(
        conflict.starts_with("port '20000' is already in use by service 'rtp'"),
        "{conflict}"
    );
    let excess = host
        .request(range("other", 30_000, PORTS_PER_SERVICE + 1))
        .unwrap_err()
        .message;
    assert!(
        excess.contains("too many published ports: 20001, at most 20000"),
        "{excess}"
    );
}

/// Returns the size of the assignments that a worker of this version receives when a task becomes a backend.
fn bytes_for_a_new_backend(format_version: FormatVersion) -> usize {
    let mut host = TestHost::swarm();
    host.open_with(NodeDescription {
        format_version,
        ..description()
    });
    host.request(range("rtp", 10_000, 2_000)).unwrap();
    host.advance(Duration::from_secs(1));
    let task = *host.assignments.tasks.keys().next().unwrap();
    let reports = vec![TaskReport {
        task,
        status: TaskStatus::new(TaskState::Running, "", host.now),
    }];
    let mut inputs = vec![Input::Reports {
        node: node(),
        session: SESSION,
        reports,
    }];
    let mut bytes = 0;
    while let Some(input) = inputs.pop() {
        for output in host.plane.handle(host.now, input) {
            match output {
                Output::Persist(persist) => inputs.push(Input::Persisted { number: persist.number }),
                Output::Assign { diff, .. } => {
                    bytes += codec::encode(&diff).unwrap().len();
                    host.assignments.apply(diff);
                }
                _ => {}
            }
        }
    }
    let service = host.assignments.services.values().next().unwrap();
    assert_eq!((service.ports.len(), service.backends.len()), (2_000, 1));
    bytes
}

#[test]
fn unchanged_ports_are_resent_only_to_older_workers() {
    assert!(bytes_for_a_new_backend(FormatVersion::V3) < 2_000);
    assert!(bytes_for_a_new_backend(FormatVersion(2)) > 100_000);
}
