//! Several PostgreSQL servers are not started on the same data.

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{ControlRequest, Mount, MountKind, NodeDescription, ServiceMode, ServiceSpec};
use shoal_syntax::label::HOME;

use crate::changes::update;
use crate::host::{TestHost, description, get, web};

fn database() -> ServiceSpec {
    let mut spec = web(1);
    let kind = MountKind::Volume {
        source: "data".to_owned(),
        options: Default::default(),
    };
    let mount = Mount::new(kind, "/var/lib/postgresql/data");
    spec.task.container.mounts.push(mount);
    spec.labels.insert(HOME.to_owned(), "true".to_owned());
    spec
}

/// Returns whether the database's update to two replicas, with this further change, is refused for their data.
fn is_refused(edit: fn(&mut ServiceSpec)) -> bool {
    let mut host = TestHost::swarm();
    host.open_with(NodeDescription {
        format_version: FormatVersion::CURRENT,
        ..description()
    });
    let spec = Box::new(database());
    host.request(ControlRequest::CreateService { spec }).unwrap();
    let mut spec = database();
    spec.mode = ServiceMode::Replicated { replicas: 2 };
    edit(&mut spec);
    let version = get(&mut host).service.meta.version;
    let request = update(&mut host, spec, version);
    let Err(error) = host.request(request) else {
        return false;
    };
    assert!(error.message.contains("servers on the data in data"), "{error:?}");
    true
}

#[test]
fn replicas_that_would_share_the_data_are_refused() {
    assert!(is_refused(|_| {}));
    assert!(is_refused(|spec| spec
        .task
        .container
        .env
        .push("NAME={{.Task.Name}}".to_owned())));
    assert!(is_refused(|spec| {
        spec.labels.remove(HOME);
        spec.task.placement.constraints.push("node.hostname == one".to_owned());
    }));
    assert!(is_refused(|spec| {
        spec.mode = ServiceMode::Replicated { replicas: 1 };
        spec.labels.insert("shoal.autoscale".to_owned(), "1-3".to_owned());
        spec.labels.insert("shoal.autoscale.cpu".to_owned(), "0.5".to_owned());
    }));
}

#[test]
fn other_replicas_are_accepted() {
    assert!(!is_refused(
        |spec| spec.task.container.mounts[0].target = "/uploads".to_owned()
    ));
    assert!(!is_refused(|spec| {
        let variable = "PGDATA=/var/lib/postgresql/data/{{.Task.Slot}}";
        spec.task.container.env.push(variable.to_owned());
    }));
    assert!(!is_refused(|spec| {
        spec.labels.remove(HOME);
    }));
}
