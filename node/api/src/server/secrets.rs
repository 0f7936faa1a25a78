//! Handlers for secrets and configs.

use axum::Extension;
use axum::extract::{Path, State};
use axum::http::StatusCode;

use super::app::App;
use super::params::Params;
use super::request_body::JsonBody;
use super::response::{self, HandlerResult};
use super::version::ApiVersion;
use super::version_gates;
use crate::types::{ConfigSpec, SecretSpec, UpperIdResponse};

pub(super) async fn list_secrets(State(app): State<App>, params: Params) -> HandlerResult {
    response::json(&app.backend.secrets.list_secrets(params.filters(FILTERS)?).await?)
}

pub(super) async fn inspect_secret(State(app): State<App>, Path(id): Path<String>) -> HandlerResult {
    response::json(&app.backend.secrets.inspect_secret(&id).await?)
}

pub(super) async fn create_secret(
    State(app): State<App>,
    Extension(version): Extension<ApiVersion>,
    JsonBody(spec): JsonBody<SecretSpec>,
) -> HandlerResult {
    version_gates::templating(version, "secret", spec.templating.as_ref())?;
    let id = app.backend.secrets.create_secret(spec).await?;
    response::json_with(StatusCode::CREATED, &UpperIdResponse { id })
}

pub(super) async fn update_secret(
    State(app): State<App>,
    Path(id): Path<String>,
    params: Params,
    JsonBody(spec): JsonBody<SecretSpec>,
) -> HandlerResult {
    app.backend.secrets.update_secret(&id, params.object_version("secret")?, spec).await?;
    response::empty(StatusCode::OK)
}

pub(super) async fn remove_secret(State(app): State<App>, Path(id): Path<String>) -> HandlerResult {
    app.backend.secrets.remove_secret(&id).await?;
    response::empty(StatusCode::NO_CONTENT)
}

pub(super) async fn list_configs(State(app): State<App>, params: Params) -> HandlerResult {
    response::json(&app.backend.secrets.list_configs(params.filters(FILTERS)?).await?)
}

pub(super) async fn inspect_config(State(app): State<App>, Path(id): Path<String>) -> HandlerResult {
    response::json(&app.backend.secrets.inspect_config(&id).await?)
}

pub(super) async fn create_config(
    State(app): State<App>,
    Extension(version): Extension<ApiVersion>,
    JsonBody(spec): JsonBody<ConfigSpec>,
) -> HandlerResult {
    version_gates::templating(version, "config", spec.templating.as_ref())?;
    let id = app.backend.secrets.create_config(spec).await?;
    response::json_with(StatusCode::CREATED, &UpperIdResponse { id })
}

pub(super) async fn update_config(
    State(app): State<App>,
    Path(id): Path<String>,
    params: Params,
    JsonBody(spec): JsonBody<ConfigSpec>,
) -> HandlerResult {
    app.backend.secrets.update_config(&id, params.object_version("config")?, spec).await?;
    response::empty(StatusCode::OK)
}

pub(super) async fn remove_config(State(app): State<App>, Path(id): Path<String>) -> HandlerResult {
    app.backend.secrets.remove_config(&id).await?;
    response::empty(StatusCode::NO_CONTENT)
}

const FILTERS: &[&str] = &["id", "label", "name", "names"];
