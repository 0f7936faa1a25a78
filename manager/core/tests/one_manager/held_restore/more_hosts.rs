//! Recovers one old node on two hosts, and checks that services start where the plan has their host paths.

use std::time::Duration;

use shoal_manager_core::{Input, RequestId};
use shoal_proto::model::{Availability, ControlRequest, Id, Mount, MountKind, NodeId, Role, VolumeReport};

use super::{advance, named, new_node, node, old_swarm, recover, report_running, restore, service, view, volume};
use crate::host::{SESSION, TestHost};

fn add_host(host: &mut TestHost) {
    let spare = NodeId::from_random(57);
    host.input(Input::AdmitNode {
        id: RequestId(900),
        node: spare,
        role: Role::Worker,
        availability: Availability::Active,
    });
    advance(host);
    host.input(Input::SessionOpened {
        node: spare,
        session: SESSION,
        description: Box::new(named("spare")),
        observed_address: [10, 0, 0, 10].into(),
        data_path_address: None,
    });
    for node in [new_node(), spare] {
        host.input(Input::LocalVolumes {
            node,
            session: SESSION,
            report: VolumeReport::default(),
        });
    }
    advance(host);
}

#[test]
fn services_start_on_the_host_that_the_plan_names_for_their_paths() {
    let directories = ["/srv/a", "/srv/b", "/srv/c", "/srv/d"];
    for (has_home, paths) in [
        ("false", directories),
        ("true", directories),
        ("false", ["a", "b", "c", "d"]),
    ] {
        let mut old = old_swarm(|_, _| {});
        for (index, path) in paths.iter().enumerate() {
            let mut spec = Box::new(service(&format!("files{index}"), &[("shoal.home", has_home)]));
            let kind = MountKind::Bind {
                source: (*path).to_owned(),
                options: Default::default(),
            };
            let mount = if path.starts_with('/') {
                Mount::new(kind, "/data")
            } else {
                volume(path)
            };
            spec.task.container.mounts.push(mount);
            old.request(ControlRequest::CreateService { spec }).unwrap();
            old.advance(Duration::from_secs(1));
            report_running(&mut old, node());
        }
        let mut host = recover(old, false);
        add_host(&mut host);
        let plan = view(&mut host);
        let planned = &plan.data.iter().find(|row| row.data.name == paths[0]).unwrap().new_node;
        restore(&mut host, &paths);

        let tables = host.plane.tables();
        let tasks = tables.tasks().filter(|task| task.service_name.starts_with("files"));
        let nodes = tasks.filter_map(|task| tables.node(task.node?));
        let names: Vec<&String> = nodes.map(|node| &node.description.hostname).collect();
        assert_eq!(names, [planned; 4], "{has_home} {paths:?}");
    }
}
