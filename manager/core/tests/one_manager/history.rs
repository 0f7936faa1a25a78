//! Tests of how direct changes enter a stack's history.

use std::time::Duration;

use shoal_proto::model::{ControlRequest, Rollback, ServiceSpec};

use super::host::{Host, get, web};
use super::routes::{labels, swarm};

fn update(host: &mut Host, change: impl FnOnce(&mut ServiceSpec)) -> usize {
    let stored = get(host).service;
    let mut spec = Box::new(stored.spec);
    change(&mut spec);
    let version = stored.meta.version;
    host.request(ControlRequest::UpdateService { service: stored.id, version, spec, rollback: Rollback::No }).unwrap();
    host.plane.tables().stack_revisions("s").len()
}

#[test]
fn quick_changes_of_a_service_share_a_revision_unless_its_tasks_change() {
    let mut host = swarm();
    let first = ServiceSpec { labels: labels("com.docker.stack.namespace=s"), ..web(1) };
    host.request(ControlRequest::CreateService { spec: Box::new(first.clone()) }).unwrap();
    assert_eq!(update(&mut host, |spec| spec.labels.extend(labels("a=1"))), 2);
    assert_eq!(update(&mut host, |spec| spec.labels.extend(labels("b=1"))), 2);
    assert_eq!(update(&mut host, |spec| spec.task.force_update += 1), 2);
    let current = get(&mut host).service.spec;
    let entries = host.plane.tables().entries_of(host.plane.tables().stack_revisions("s")[1].id);
    assert_eq!(Vec::from_iter(entries.iter().flat_map(|entry| entry.specs())), [&first, &current]);
    assert_eq!(update(&mut host, |spec| spec.task.container.args.push("new".to_owned())), 3);
    host.advance(Duration::from_secs(11));
    assert_eq!(update(&mut host, |spec| spec.labels.extend(labels("c=1"))), 4);
}
