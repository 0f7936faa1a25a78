//! Converts task templates: resources, restart policy, placement, networks and logging. The container spec is converted
//! in `container`.

use shoal_api::types;
use shoal_proto::model::{
    LogDriver, NetworkAttachmentSpec, Placement, Platform, Preference, ResourceLimits, ResourceReservations, Resources,
    RestartCondition, RestartPolicy, TaskSpec,
};

use super::container::{api_container_spec, container_spec};
use super::generic_resource::{api_reserved_generic, reserved_generic};
use super::validation::{ErrorCollector, ValidationError, duration, nanoseconds};

/// Converts a client's task template, adding any problems to `errors`.
pub(super) fn task_spec(spec: types::TaskSpec, errors: &mut ErrorCollector) -> TaskSpec {
    TaskSpec {
        container: container_spec(spec.container_spec.unwrap_or_default(), errors),
        resources: errors.take(resources(spec.resources.unwrap_or_default())),
        restart: errors.take(restart(spec.restart_policy)),
        placement: placement(spec.placement.unwrap_or_default()),
        networks: spec.networks.into_iter().map(network_attachment).collect(),
        log_driver: spec.log_driver.map(log_driver),
        force_update: spec.force_update,
    }
}

fn resources(resources: types::ResourceRequirements) -> Result<Resources, ValidationError> {
    let limits = resources.limits.unwrap_or_default();
    let reservations = resources.reservations.unwrap_or_default();
    Ok(Resources {
        limits: ResourceLimits {
            nano_cpus: limits.nano_cpus,
            memory_bytes: limits.memory_bytes,
            pids: limits.pids,
        },
        reservations: ResourceReservations {
            nano_cpus: reservations.nano_cpus,
            memory_bytes: reservations.memory_bytes,
        },
        swap_bytes: resources.swap_bytes,
        memory_swappiness: resources.memory_swappiness,
        ..reserved_generic(reservations.generic_resources)?
    })
}

fn restart(policy: Option<types::RestartPolicy>) -> Result<RestartPolicy, ValidationError> {
    let Some(policy) = policy else {
        return Ok(RestartPolicy::default());
    };
    let default = RestartPolicy::default();
    let optional_duration = |field: &str, value: Option<i64>| value.map(|value| duration(field, value)).transpose();
    Ok(RestartPolicy {
        condition: match policy.condition {
            types::RestartCondition::None => RestartCondition::None,
            types::RestartCondition::OnFailure => RestartCondition::OnFailure,
            types::RestartCondition::Any => RestartCondition::Any,
        },
        // An unset delay stays unset, so that the managers apply their restart backoff.
        delay: optional_duration("TaskTemplate.RestartPolicy.Delay", policy.delay)?,
        max_attempts: policy.max_attempts.unwrap_or(default.max_attempts),
        window: optional_duration("TaskTemplate.RestartPolicy.Window", policy.window)?.unwrap_or(default.window),
    })
}

fn placement(placement: types::Placement) -> Placement {
    Placement {
        constraints: placement.constraints,
        preferences: placement
            .preferences
            .into_iter()
            .filter_map(|preference| preference.spread)
            .map(|spread| Preference {
                spread: spread.spread_descriptor,
            })
            .collect(),
        max_replicas: placement.max_replicas,
        platforms: placement
            .platforms
            .into_iter()
            .map(|platform| Platform {
                architecture: platform.architecture,
                os: platform.os,
            })
            .collect(),
    }
}

pub(super) fn network_attachment(network: types::NetworkAttachmentConfig) -> NetworkAttachmentSpec {
    NetworkAttachmentSpec {
        target: network.target,
        aliases: network.aliases,
        driver_options: network.driver_opts.into_iter().collect(),
    }
}

/// Converts a task template to its API form.
pub(super) fn api_task_spec(spec: TaskSpec) -> types::TaskSpec {
    types::TaskSpec {
        container_spec: Some(api_container_spec(spec.container)),
        plugin_spec: None,
        network_attachment_spec: None,
        resources: Some(api_resources(&spec.resources)),
        restart_policy: Some(api_restart_policy(&spec.restart)),
        placement: Some(api_placement(spec.placement)),
        networks: spec.networks.into_iter().map(api_network).collect(),
        log_driver: spec.log_driver.map(api_log_driver),
        force_update: spec.force_update,
        runtime: "container".to_owned(),
    }
}

fn api_resources(resources: &Resources) -> types::ResourceRequirements {
    let limits = resources.limits;
    let reservations = resources.reservations;
    let limit = types::Limit {
        nano_cpus: limits.nano_cpus,
        memory_bytes: limits.memory_bytes,
        pids: limits.pids,
    };
    let reserved = types::Resources {
        nano_cpus: reservations.nano_cpus,
        memory_bytes: reservations.memory_bytes,
        generic_resources: api_reserved_generic(resources),
    };
    types::ResourceRequirements {
        limits: (limits != ResourceLimits::default()).then_some(limit),
        reservations: (reserved != types::Resources::default()).then_some(reserved),
        swap_bytes: resources.swap_bytes,
        memory_swappiness: resources.memory_swappiness,
    }
}

fn api_restart_policy(policy: &RestartPolicy) -> types::RestartPolicy {
    types::RestartPolicy {
        condition: match policy.condition {
            RestartCondition::None => types::RestartCondition::None,
            RestartCondition::OnFailure => types::RestartCondition::OnFailure,
            RestartCondition::Any => types::RestartCondition::Any,
        },
        delay: policy.delay.map(nanoseconds),
        max_attempts: Some(policy.max_attempts),
        window: Some(nanoseconds(policy.window)),
    }
}

pub(super) fn log_driver(driver: types::Driver) -> LogDriver {
    LogDriver {
        name: driver.name,
        options: driver.options.into_iter().collect(),
    }
}

pub(super) fn api_log_driver(driver: LogDriver) -> types::Driver {
    types::Driver {
        name: driver.name,
        options: driver.options.into_iter().collect(),
    }
}

fn api_placement(placement: Placement) -> types::Placement {
    let spread = |preference: Preference| types::PlacementPreference {
        spread: Some(types::SpreadOver {
            spread_descriptor: preference.spread,
        }),
    };
    types::Placement {
        constraints: placement.constraints,
        preferences: placement.preferences.into_iter().map(spread).collect(),
        max_replicas: placement.max_replicas,
        platforms: placement
            .platforms
            .into_iter()
            .map(|platform| types::Platform {
                architecture: platform.architecture,
                os: platform.os,
            })
            .collect(),
    }
}

fn api_network(network: NetworkAttachmentSpec) -> types::NetworkAttachmentConfig {
    types::NetworkAttachmentConfig {
        target: network.target,
        aliases: network.aliases,
        driver_opts: network.driver_options.into_iter().collect(),
    }
}
