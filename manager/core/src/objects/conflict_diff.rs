//! Lists the fields, by Docker's API names, that differ when an update is rejected for a version conflict.

use shoal_proto::model::{ContainerSpec, NodeSpec, Service, ServiceSpec, Version};

/// A field name and a function that returns whether two specs agree on it.
type FieldComparison<T> = (&'static str, fn(&T, &T) -> bool);

const SERVICE_FIELDS: [FieldComparison<ServiceSpec>; 16] = [
    ("Labels", |one, other| one.labels == other.labels),
    ("Mode", |one, other| one.mode == other.mode),
    ("ContainerSpec.Image", |one, other| {
        one.task.container.image == other.task.container.image
    }),
    ("ContainerSpec.Env", |one, other| {
        one.task.container.env == other.task.container.env
    }),
    ("ContainerSpec.Mounts", |one, other| {
        one.task.container.mounts == other.task.container.mounts
    }),
    ("ContainerSpec.Secrets or Configs", |one, other| {
        one.task.container.secrets_and_configs == other.task.container.secrets_and_configs
    }),
    ("ContainerSpec", |one, other| {
        other_fields_equal(&one.task.container, &other.task.container)
    }),
    ("Resources", |one, other| one.task.resources == other.task.resources),
    ("RestartPolicy", |one, other| one.task.restart == other.task.restart),
    ("Placement", |one, other| one.task.placement == other.task.placement),
    ("Networks", |one, other| one.task.networks == other.task.networks),
    ("LogDriver", |one, other| one.task.log_driver == other.task.log_driver),
    ("ForceUpdate", |one, other| {
        one.task.force_update == other.task.force_update
    }),
    ("UpdateConfig", |one, other| one.update == other.update),
    ("RollbackConfig", |one, other| one.rollback == other.rollback),
    ("EndpointSpec", |one, other| one.endpoint == other.endpoint),
];

const NODE_FIELDS: [FieldComparison<NodeSpec>; 4] = [
    ("Name", |one, other| one.name == other.name),
    ("Labels", |one, other| one.labels == other.labels),
    ("Role", |one, other| one.role == other.role),
    ("Availability", |one, other| one.availability == other.availability),
];

/// Describes the conflict for a client that read version `seen` of the service and submitted `sent`.
pub(crate) fn service_conflict(service: &Service, sent: &ServiceSpec, seen: Version) -> String {
    // If there was only one change since, the previous spec is the one the client read.
    let saw_previous = service.previous_spec_version.is_some_and(|version| version <= seen);
    match service.previous_spec.as_deref() {
        Some(previous) if saw_previous => {
            describe_differences("another client changed", &SERVICE_FIELDS, previous, &service.spec)
        }
        Some(_) | None => describe_differences(
            "the submitted spec differs from the current one in",
            &SERVICE_FIELDS,
            sent,
            &service.spec,
        ),
    }
}

/// Describes the conflict for a client that submitted `sent` for a node.
pub(crate) fn node_conflict(current: &NodeSpec, sent: &NodeSpec) -> String {
    describe_differences(
        "the submitted spec differs from the current one in",
        &NODE_FIELDS,
        sent,
        current,
    )
}

/// Returns `; WHAT FIELD, FIELD` for appending to an error, or an empty string if no field differs.
fn describe_differences<T>(what: &str, fields: &[FieldComparison<T>], one: &T, other: &T) -> String {
    let names: Vec<&str> = fields
        .iter()
        .filter(|(_, equal)| !equal(one, other))
        .map(|(name, _)| *name)
        .collect();
    if names.is_empty() {
        String::new()
    } else {
        format!("; {what} {}", names.join(", "))
    }
}

/// Compares two container specs, ignoring the credentials and the fields that are reported separately.
fn other_fields_equal(one: &ContainerSpec, other: &ContainerSpec) -> bool {
    let mut adjusted = one.clone();
    adjusted.image.clone_from(&other.image);
    adjusted.env.clone_from(&other.env);
    adjusted.mounts.clone_from(&other.mounts);
    adjusted.secrets_and_configs.clone_from(&other.secrets_and_configs);
    adjusted.pull_credentials.clone_from(&other.pull_credentials);
    adjusted == *other
}
