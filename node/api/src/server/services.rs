//! Handlers for services.

use axum::http::StatusCode;

use super::app::App;
use super::call::Call;
use super::logs;
use super::response::{self, HandlerResult};
use super::version_gates;
use crate::types::{ServiceSpec, ServiceUpdateResponse};
use crate::{ApiError, RegistryAuthFrom, ServiceCreateQuery, ServiceListQuery, ServiceUpdateQuery};

pub(super) async fn list(app: &App, call: &Call) -> HandlerResult {
    let query = ServiceListQuery {
        filters: call.params.filters(&["id", "label", "mode", "name", "runtime"])?,
        status: call.params.flag("status") && !call.version.before(41),
    };
    let mut services = app.backend.services.list_services(query).await?;
    for service in &mut services {
        version_gates::service(call.version, service);
    }
    response::json(&services)
}

pub(super) async fn create(app: &App, call: &Call) -> HandlerResult {
    let (mut spec, errors) = call.partial_json::<ServiceSpec>()?;
    let registry_auth = call.registry_auth();
    version_gates::service_spec(&mut spec);
    reject_undecodable(app, &spec, errors).await?;
    let query = ServiceCreateQuery {
        registry_auth,
        resolve_image: call.version.before(30),
    };
    let created = app.backend.services.create_service(spec, query).await?;
    response::json_with(StatusCode::CREATED, &created)
}

pub(super) async fn inspect(app: &App, call: &Call) -> HandlerResult {
    let mut service = app
        .backend
        .services
        .inspect_service(call.object(), call.params.flag("insertDefaults"))
        .await?;
    version_gates::service(call.version, &mut service);
    response::json(&service)
}

pub(super) async fn explain(app: &App, call: &Call) -> HandlerResult {
    response::json(&app.backend.services.explain_service(call.object()).await?)
}

pub(super) async fn endpoints(app: &App, call: &Call) -> HandlerResult {
    response::json(&app.backend.services.service_endpoints(call.object()).await?)
}

pub(super) async fn update(app: &App, call: &Call) -> HandlerResult {
    let (mut spec, errors) = call.partial_json::<ServiceSpec>()?;
    let params = &call.params;
    let registry_auth = call.registry_auth();
    version_gates::service_spec(&mut spec);
    reject_undecodable(app, &spec, errors).await?;
    let query = ServiceUpdateQuery {
        version: params.object_version("service")?,
        registry_auth,
        registry_auth_from: registry_auth_from(params.text("registryAuthFrom"))?,
        rollback: rollback(params.text("rollback"))?,
        keep_secrets: params.text("rollback") == "keep-secrets",
        resolve_image: call.version.before(30),
    };
    response::json(&app.backend.services.update_service(call.object(), spec, query).await?)
}

pub(super) async fn remove(app: &App, call: &Call) -> HandlerResult {
    let warnings = app.backend.services.remove_service(call.object()).await?;
    if warnings.is_empty() {
        return response::empty(StatusCode::OK);
    }
    // Docker clients do not read a body here, so adding one is compatible.
    response::json(&ServiceUpdateResponse { warnings })
}

pub(super) async fn logs(app: &App, call: &Call) -> HandlerResult {
    let (query, line_format) = logs::parse_params(&call.params)?;
    let feed = app.backend.services.service_logs(call.object(), query).await?;
    Ok(logs::stream(feed, line_format, call.version, &app.shutdown))
}

/// Rejects a spec that has undecodable fields, and also reports the validation errors of the remaining fields.
async fn reject_undecodable(app: &App, rest: &ServiceSpec, mut errors: Vec<String>) -> Result<(), ApiError> {
    if errors.is_empty() {
        return Ok(());
    }
    errors.extend(app.backend.services.service_problems(rest.clone()).await);
    Err(ApiError::invalid_parameter(errors.join("; ")))
}

fn registry_auth_from(value: &str) -> Result<RegistryAuthFrom, ApiError> {
    match value {
        "" | "spec" => Ok(RegistryAuthFrom::Spec),
        "previous-spec" => Ok(RegistryAuthFrom::PreviousSpec),
        other => Err(ApiError::invalid_parameter(format!(
            "unsupported registryAuthFrom value {other:?}; expected spec or previous-spec"
        ))),
    }
}

/// Returns whether the parameter `rollback` asks for one. `keep-secrets` is Shoal's extension.
fn rollback(value: &str) -> Result<bool, ApiError> {
    match value {
        "" | "none" => Ok(false),
        "previous" | "keep-secrets" => Ok(true),
        other => Err(ApiError::invalid_parameter(format!(
            "unrecognized rollback option {other}; expected previous or none"
        ))),
    }
}
