//! Handlers for secrets and configs.

use axum::http::StatusCode;

use super::app::App;
use super::call::Call;
use super::response::{self, HandlerResult};
use super::version_gates;
use crate::types::{ConfigSpec, SecretSpec, UpperIdResponse};

pub(super) async fn list_secrets(app: &App, call: &Call) -> HandlerResult {
    response::json(&app.backend.secrets.list_secrets(call.params.filters(FILTERS)?).await?)
}

pub(super) async fn inspect_secret(app: &App, call: &Call) -> HandlerResult {
    response::json(&app.backend.secrets.inspect_secret(call.object()).await?)
}

pub(super) async fn create_secret(app: &App, call: &Call) -> HandlerResult {
    let spec: SecretSpec = call.json()?;
    version_gates::templating(call.version, "secret", spec.templating.as_ref())?;
    let id = app.backend.secrets.create_secret(spec).await?;
    response::json_with(StatusCode::CREATED, &UpperIdResponse { id })
}

pub(super) async fn update_secret(app: &App, call: &Call) -> HandlerResult {
    let spec: SecretSpec = call.json()?;
    app.backend
        .secrets
        .update_secret(call.object(), call.params.object_version("secret")?, spec)
        .await?;
    response::empty(StatusCode::OK)
}

pub(super) async fn remove_secret(app: &App, call: &Call) -> HandlerResult {
    app.backend.secrets.remove_secret(call.object()).await?;
    response::empty(StatusCode::NO_CONTENT)
}

pub(super) async fn list_configs(app: &App, call: &Call) -> HandlerResult {
    response::json(&app.backend.secrets.list_configs(call.params.filters(FILTERS)?).await?)
}

pub(super) async fn inspect_config(app: &App, call: &Call) -> HandlerResult {
    response::json(&app.backend.secrets.inspect_config(call.object()).await?)
}

pub(super) async fn create_config(app: &App, call: &Call) -> HandlerResult {
    let spec: ConfigSpec = call.json()?;
    version_gates::templating(call.version, "config", spec.templating.as_ref())?;
    let id = app.backend.secrets.create_config(spec).await?;
    response::json_with(StatusCode::CREATED, &UpperIdResponse { id })
}

pub(super) async fn update_config(app: &App, call: &Call) -> HandlerResult {
    let spec: ConfigSpec = call.json()?;
    app.backend
        .secrets
        .update_config(call.object(), call.params.object_version("config")?, spec)
        .await?;
    response::empty(StatusCode::OK)
}

pub(super) async fn remove_config(app: &App, call: &Call) -> HandlerResult {
    app.backend.secrets.remove_config(call.object()).await?;
    response::empty(StatusCode::NO_CONTENT)
}

const FILTERS: &[&str] = &["id", "label", "name", "names"];
