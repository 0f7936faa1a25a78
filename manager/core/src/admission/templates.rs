//! Validates the templates in a service spec by expanding them for a sample task.

use shoal_proto::model::{Id, MountKind, ServiceSpec, TaskId};
use shoal_proto::template::{Budget, Scope, TaskContext, Template};

use super::Problems;
use crate::limits::HOSTNAME_LENGTH;

pub(super) fn check_templates(spec: &ServiceSpec, problems: &mut Problems) {
    let task = sample(spec);
    let mut budget = Budget::for_spec();
    let mut check = |field: &str, text: &str| {
        let expanded = Template::parse(text, Scope::Spec).and_then(|template| template.expand(&task, &mut budget));
        if let Err(error) = expanded {
            problems.add(format!("ContainerSpec.{field} '{text}': {error}"));
        }
    };
    let container = &spec.task.container;
    if let Some(text) = &container.hostname {
        check("Hostname", text);
    }
    for text in &container.env {
        check("Env", text);
    }
    for mount in &container.mounts {
        check("Mounts.Target", &mount.target);
        match &mount.kind {
            MountKind::Bind { source, .. } | MountKind::Cluster { source } => check("Mounts.Source", source),
            MountKind::Volume { source, options } => {
                check("Mounts.Source", source);
                for text in options.labels.values() {
                    check("Mounts.VolumeOptions.Labels", text);
                }
                for text in options.driver_options.values() {
                    check("Mounts.VolumeOptions.DriverConfig", text);
                }
            }
            MountKind::Tmpfs { .. } | MountKind::Image { .. } => {}
        }
    }
}

/// Returns the hostname of a sample task of the service, or `None` if none is set or its template is invalid.
pub(super) fn sample_hostname(spec: &ServiceSpec) -> Option<String> {
    let template = Template::parse(spec.task.container.hostname.as_ref()?, Scope::Spec).ok()?;
    template.expand(&sample(spec), &mut Budget::for_spec()).ok()
}

/// Builds the context of a sample task. Only the service fields are real. The placeholders are at least as long as real
/// values, because a template may slice them.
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
