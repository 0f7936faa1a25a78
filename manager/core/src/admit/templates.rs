//! Texts of a spec that are templates: what they name must be there when they are expanded for a task.

use shoal_proto::model::{Id, MountKind, ServiceSpec, TaskId};
use shoal_proto::template::{Allowance, Scope, TaskContext, Template};

use super::Problems;
use crate::limits::HOSTNAME_LENGTH;

pub(super) fn check_templates(spec: &ServiceSpec, problems: &mut Problems) {
    let (task, mut allowance) = (sample(spec), Allowance::of_spec());
    let mut check = |field: &str, text: &str| {
        let expanded = Template::parse(text, Scope::Spec).and_then(|template| template.expand(&task, &mut allowance));
        if let Err(error) = expanded {
            problems.add(format!("ContainerSpec.{field} '{text}': {error}"));
        }
    };
    let container = &spec.task.container;
    container.hostname.iter().for_each(|text| check("Hostname", text));
    container.env.iter().for_each(|text| check("Env", text));
    for mount in &container.mounts {
        check("Mounts.Target", &mount.target);
        match &mount.kind {
            MountKind::Bind { source, .. } | MountKind::Cluster { source } => check("Mounts.Source", source),
            MountKind::Volume { source, options } => {
                check("Mounts.Source", source);
                options.labels.values().for_each(|text| check("Mounts.VolumeOptions.Labels", text));
                options.driver_options.values().for_each(|text| check("Mounts.VolumeOptions.DriverConfig", text));
            }
            MountKind::Tmpfs { .. } => {}
        }
    }
}

/// The hostname that a sample task of the service would have; `None` if there is none, or its template is invalid.
pub(super) fn sample_hostname(spec: &ServiceSpec) -> Option<String> {
    let template = Template::parse(spec.task.container.hostname.as_ref()?, Scope::Spec).ok()?;
    template.expand(&sample(spec), &mut Allowance::of_spec()).ok()
}

/// A task as it may come to be: only the service's own part is as it will be. The rest is as long as it will be, or longer:
/// a template may cut it.
fn sample(spec: &ServiceSpec) -> TaskContext {
    let id = TaskId::from_random(0).to_string();
    TaskContext {
        service_id: id.clone(),
        service_name: spec.name.clone(),
        service_labels: spec.labels.clone(),
        node_id: id.clone(),
        node_hostname: "h".repeat(HOSTNAME_LENGTH),
        node_architecture: "x86_64".to_owned(),
        node_os: "linux".to_owned(),
        task_name: format!("{}.1.{id}", spec.name),
        task_id: id,
        task_slot: "1".to_owned(),
    }
}
