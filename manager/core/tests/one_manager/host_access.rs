//! Tests of services that ask for parts of a host: devices, privileged mode and named generic resources.

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{ControlRequest, GenericAmount, NodeDescription, ServiceSpec};

use super::host::{TestHost, description, web};

fn host_with_gpus(names: &[&str]) -> TestHost {
    let mut host = TestHost::swarm();
    let gpus = GenericAmount::Names(names.iter().map(|name| (*name).to_owned()).collect());
    let generic = [("gpu".to_owned(), gpus)].into();
    host.open_with(NodeDescription {
        generic,
        format_version: FormatVersion::CURRENT,
        ..description()
    });
    host
}

#[test]
fn malformed_and_misplaced_labels_are_refused() {
    let mut spec = web(1);
    spec.task
        .container
        .labels
        .insert("shoal.devices".to_owned(), "fuse".to_owned());
    spec.labels.insert("shoal.privileged".to_owned(), "true".to_owned());
    let error = host_with_gpus(&[])
        .request(ControlRequest::CreateService { spec: Box::new(spec) })
        .unwrap_err();
    for expected in [
        "container label shoal.devices: invalid device specification: \"fuse\"",
        "label shoal.privileged applies only to containers",
    ] {
        assert!(error.message.contains(expected), "{error}");
    }
}

#[test]
fn a_named_unit_goes_to_one_task() {
    let mut host = host_with_gpus(&["a", "b"]);
    let mut create = |name: &str, unit: &str, replicas| {
        let mut spec = ServiceSpec {
            name: name.to_owned(),
            ..web(replicas)
        };
        spec.endpoint.ports.clear();
        spec.task
            .resources
            .named_generic
            .insert("gpu".to_owned(), [unit.to_owned()].into());
        host.request(ControlRequest::CreateService { spec: Box::new(spec) })
            .unwrap();
    };
    create("pair", "b", 2);
    create("absent", "c", 1);
    let tasks = || host.plane.tables().tasks();
    let held: Vec<_> = tasks().filter_map(|task| task.generic.get("gpu")).collect();
    assert_eq!(held, [&GenericAmount::Names(["b".to_owned()].into())]);
    for reason in ["gpu b is taken", "no gpu c"] {
        assert_eq!(
            tasks().filter(|task| task.status.error.contains(reason)).count(),
            1,
            "{reason}"
        );
    }
}
