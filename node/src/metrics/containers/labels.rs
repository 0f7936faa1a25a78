//! The Prometheus labels of a container, as cAdvisor names them.

use shoal_engine::{ContainerRecord, Owner};

use crate::convert::{SERVICE_ID_LABEL, SERVICE_NAME_LABEL, STACK_LABEL, TASK_ID_LABEL, TASK_NAME_LABEL};

/// The labels that all series of a container share.
///
/// The Prometheus library would check and copy each of up to nine labels for each of twenty series. The labels are
/// therefore rendered once, and passed to the library as a single label. Its name is the text
/// `id="...",image="...",name`, which the text formats write unchanged, and its value is the container's name.
#[derive(Debug)]
pub(super) struct ContainerLabels<'a> {
    rendered: String,
    name: &'a str,
}

impl<'a> ContainerLabels<'a> {
    pub(super) fn new(record: &'a ContainerRecord) -> Self {
        // Choose the labels by the container's owner; `Owner::Client` marks a task's container. The labels alone cannot
        // tell, because a container inherits its image's labels, which can be those of a committed task or of a Compose
        // build.
        let exported: &[&str] = if record.owner == Owner::Client {
            &TASK_LABELS
        } else {
            &STANDALONE_LABELS
        };
        let mut rendered = String::new();
        for key in exported {
            if let Some(value) = record.config.labels.get(*key) {
                rendered.push_str("container_label_");
                push_label(&mut rendered, &key.replace('.', "_"), value);
            }
        }
        // cAdvisor's `id` is the cgroup's path. Dashboards select containers by the path that they have under Docker.
        push_label(&mut rendered, "id", &format!("/docker/{}", record.id));
        push_label(&mut rendered, "image", &record.image);
        rendered.push_str("name");
        Self {
            rendered,
            name: &record.name,
        }
    }

    pub(super) fn as_one_label(&self) -> (&str, &str) {
        (&self.rendered, self.name)
    }
}

fn push_label(rendered: &mut String, name: &str, value: &str) {
    let value = value.replace('\\', r"\\").replace('"', r#"\""#).replace('\n', r"\n");
    rendered.extend([name, "=\"", &value, "\","]);
}

/// The labels that are exported for a task's container. Others are not, because they can hold anything and every value
/// creates a series.
const TASK_LABELS: [&str; 6] = [
    STACK_LABEL,
    "com.docker.swarm.node.id",
    SERVICE_ID_LABEL,
    SERVICE_NAME_LABEL,
    TASK_ID_LABEL,
    TASK_NAME_LABEL,
];
const STANDALONE_LABELS: [&str; 2] = ["com.docker.compose.project", "com.docker.compose.service"];
