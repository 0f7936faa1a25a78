//! A host leaves the swarm, and joins again as a new node.

use std::net::IpAddr;

use shoal_manager_core::{Input, RequestId, SessionId, explain};
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    ActorKind, Availability, ControlRequest, Id, NodeDescription, NodeId, Role, TaskState, VolumeReport, VolumeStorage,
};

use super::causes::labelled;
use super::incidents::with_volume;
use super::{Swarm, WORKER_SESSION, on_worker, service, worker};
use crate::host::{SESSION, description, node};

const NEW_SESSION: SessionId = SessionId(3);

fn new_node() -> NodeId {
    NodeId::from_random(3)
}

fn report_volumes(swarm: &mut Swarm, node: NodeId, session: SessionId, names: &[&str]) {
    let mut report = VolumeReport::default();
    for name in names {
        report.volumes.insert((*name).to_owned(), VolumeStorage::DataRoot);
    }
    swarm.host.input(Input::LocalVolumes { node, session, report });
}

fn wait(swarm: &mut Swarm) {
    for _ in 0..70 {
        swarm.work(new_node(), NEW_SESSION);
        swarm.wait(1);
    }
}

/// Returns a swarm whose worker had the volume of a service with this label, and has joined again with `volumes`.
fn rejoined(label: &str, volumes: &[&str]) -> Swarm {
    let mut swarm = Swarm::new();
    report_volumes(&mut swarm, node(), SESSION, &[]);
    report_volumes(&mut swarm, worker(), WORKER_SESSION, &[]);
    swarm.create(labelled(label, "true", with_volume(on_worker(service("db", 1)))));
    report_volumes(&mut swarm, worker(), WORKER_SESSION, &["data"]);
    swarm.is_worker_up = false;
    swarm.wait(200);
    assert!(
        swarm.announced()[0]
            .problem
            .fix
            .contains("`shoal swarm join-token worker`")
    );
    swarm.host.input(Input::AdmitNode {
        id: RequestId(902),
        node: new_node(),
        role: Role::Worker,
        availability: Availability::Active,
    });
    swarm.host.input(Input::SessionOpened {
        node: new_node(),
        session: NEW_SESSION,
        description: Box::new(NodeDescription {
            hostname: "two".to_owned(),
            format_version: FormatVersion::CURRENT,
            ..description()
        }),
        observed_address: IpAddr::from([10, 0, 0, 2]),
        data_path_address: None,
    });
    report_volumes(&mut swarm, new_node(), NEW_SESSION, volumes);
    wait(&mut swarm);
    swarm
}

/// Returns the advice of `status` and of `explain`.
fn advice(swarm: &mut Swarm) -> [String; 2] {
    let fix = swarm.list(ActorKind::Host, None).remove(0).problem.fix;
    let tables = swarm.host.plane.tables();
    let task = tables.tasks().find(|task| task.node.is_none()).unwrap();
    [fix, explain::task(tables, task, swarm.host.now).remedy]
}

#[test]
fn the_advised_command_starts_the_service_on_its_data() {
    for label in ["home", "wait-for-volumes"] {
        let mut swarm = rejoined(label, &["data"]);
        let command = format!("`shoal volume forget data --node {}`", worker());
        for text in advice(&mut swarm) {
            assert!(text.contains(&command), "{text}");
        }
        swarm.send(ControlRequest::ForgetVolume {
            name: "data".to_owned(),
            node: worker().to_string(),
        });
        wait(&mut swarm);
        let mut tasks = swarm.host.plane.tables().node_tasks(new_node());
        assert!(tasks.any(|task| task.status.state == TaskState::Running), "{label}");
    }
}

#[test]
fn no_takeover_is_advised_without_the_volume() {
    for text in advice(&mut rejoined("home", &[])) {
        assert!(
            text.contains("no unused volume data") && !text.contains("deletes no data"),
            "{text}"
        );
    }
}
