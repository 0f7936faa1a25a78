//! Converts dry-run and failure-analysis requests and results.

use shoal_api::types;
use shoal_proto::model::{
    DomainSurvival, Forecast, HostName, ServiceForecast, ServiceLoss, Survival, TaskChange, TaskForecast, WhatIf,
};

use super::explanation::task_explanation;
use super::service::service_spec;
use super::validation::{ValidationError, nanoseconds};

/// Converts a plan request.
///
/// # Errors
/// Fails if the service spec is invalid.
pub fn what_if(request: types::PlanRequest) -> Result<WhatIf, ValidationError> {
    let spec = request.spec.map(service_spec).transpose()?.map(Box::new);
    Ok(WhatIf {
        spec,
        drain: request.drain,
        lose: request.lose,
        activate: request.activate,
    })
}

/// Converts a dry-run result to its API form.
#[must_use]
pub fn forecast(source: Forecast) -> types::Forecast {
    types::Forecast {
        services: source.services.into_iter().map(service).collect(),
        notes: source.notes,
        volumes: source.volumes,
        lasts: nanoseconds(source.duration),
        whole: source.is_complete,
    }
}

fn service(source: ServiceForecast) -> types::ServiceForecast {
    types::ServiceForecast {
        service_id: source.service.to_string(),
        name: source.name,
        wanted: source.desired,
        before: source.before,
        after: source.after,
        fewest: source.min_running,
        update: source.update,
        tasks: source.tasks.into_iter().map(task).collect(),
        left_out: source.omitted,
        staying: source.unchanged,
        waiting: source.waiting.into_iter().map(task_explanation).collect(),
    }
}

fn task(source: TaskForecast) -> types::TaskForecast {
    let change = match source.change {
        TaskChange::Starts => "starts",
        TaskChange::Replaced => "replaced",
        TaskChange::Moves => "moves",
        TaskChange::Stops => "stops",
        TaskChange::Waits => "waits",
    };
    types::TaskForecast {
        name: source.name,
        change: change.to_owned(),
        from: source.from.map(host),
        to: source.to.map(host),
    }
}

fn host(source: HostName) -> types::HostName {
    types::HostName {
        node_id: source.node.to_string(),
        hostname: source.hostname,
    }
}

/// Converts a failure-analysis result to its API form.
#[must_use]
pub fn survival(source: Survival) -> types::Survival {
    types::Survival {
        by: source.by,
        domains: source.domains.into_iter().map(domain).collect(),
        managers: source.managers,
        managers_reachable: source.managers_reachable,
        managers_expendable: source.managers_expendable,
    }
}

fn domain(source: DomainSurvival) -> types::DomainSurvival {
    types::DomainSurvival {
        survives: source.survives(),
        name: source.name,
        hosts: source.hosts.into_iter().map(host).collect(),
        managers: source.managers,
        loses_quorum: source.loses_quorum,
        losses: source.losses.into_iter().map(loss).collect(),
        left_out: source.omitted,
        volumes: source.volumes,
        images: source.images,
        recoverable: source.recoverable,
        whole: source.is_complete,
    }
}

fn loss(source: ServiceLoss) -> types::ServiceLoss {
    types::ServiceLoss {
        service_id: source.service.to_string(),
        name: source.name,
        before: source.before,
        after: source.after,
        reason: source.reason,
        remedy: source.remedy,
    }
}
