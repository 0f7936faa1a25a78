//! Handlers for stack revisions, canaries and one-off tasks.

use axum::extract::{Path, State};
use axum::http::StatusCode;
use futures_util::{StreamExt as _, stream};

use super::app::App;
use super::params::Params;
use super::request_body::JsonBody;
use super::response::{self, HandlerResult};
use super::version_gates;
use crate::error::ApiError;
use crate::types::{OneOffSpec, ReleaseRequest, RollbackRequest, UpperIdResponse};

pub(super) async fn release(
    State(app): State<App>,
    Path(stack): Path<String>,
    JsonBody(mut request): JsonBody<ReleaseRequest>,
) -> HandlerResult {
    request.services.iter_mut().for_each(|service| version_gates::service_spec(&mut service.spec));
    response::json(&app.backend.releases.release(&stack, request).await?)
}

pub(super) async fn roll_back(
    State(app): State<App>,
    Path(stack): Path<String>,
    JsonBody(request): JsonBody<RollbackRequest>,
) -> HandlerResult {
    response::json(&app.backend.releases.roll_back_stack(&stack, request).await?)
}

pub(super) async fn list(State(app): State<App>, Path(stack): Path<String>, params: Params) -> HandlerResult {
    response::json(&app.backend.releases.revisions(&stack, None, params.flag_or("changes", true)).await?)
}

pub(super) async fn inspect(
    State(app): State<App>,
    Path((stack, number)): Path<(String, String)>,
    params: Params,
) -> HandlerResult {
    let number = number
        .parse()
        .map_err(|_| ApiError::invalid_parameter(format!("invalid revision {number:?}: give its number")))?;
    response::json(&app.backend.releases.revisions(&stack, Some(number), params.flag_or("changes", true)).await?.pop())
}

pub(super) async fn remove(State(app): State<App>, Path(stack): Path<String>) -> HandlerResult {
    app.backend.releases.remove_revisions(&stack).await?;
    response::empty(StatusCode::NO_CONTENT)
}

/// The response has one line and stays open. The job is removed when the client disconnects.
pub(super) async fn run(
    State(app): State<App>,
    Path(id): Path<String>,
    JsonBody(spec): JsonBody<OneOffSpec>,
) -> HandlerResult {
    let (id, guard) = app.backend.releases.create_one_off(&id, spec).await?;
    let hold = stream::once(async move {
        let _guard = guard;
        std::future::pending().await
    });
    Ok(response::streaming(
        "application/json",
        stream::iter([response::json_line(&UpperIdResponse { id })]).chain(hold),
        &app.shutdown,
    ))
}

pub(super) async fn start(State(app): State<App>, Path(id): Path<String>) -> HandlerResult {
    app.backend.releases.start_one_off(&id).await?;
    response::empty(StatusCode::NO_CONTENT)
}

pub(super) async fn promote(State(app): State<App>, Path(id): Path<String>, params: Params) -> HandlerResult {
    app.backend.releases.promote(&id, params.number("version")?).await?;
    response::empty(StatusCode::NO_CONTENT)
}
