//! Handlers for problems, channels and silences.

use axum::http::StatusCode;

use super::app::App;
use super::call::Call;
use super::response::{self, HandlerResult};

pub(super) async fn problems(app: &App, call: &Call) -> HandlerResult {
    let since = call.params.time("since")?;
    let with_summary = call.params.flag("summary");
    response::json(&app.backend.alerts.problems(since, with_summary).await?)
}

pub(super) async fn channels(app: &App, _: &Call) -> HandlerResult {
    response::json(&app.backend.alerts.channels().await?)
}

pub(super) async fn add_channel(app: &App, call: &Call) -> HandlerResult {
    response::json_with(
        StatusCode::CREATED,
        &app.backend.alerts.add_channel(call.json()?).await?,
    )
}

pub(super) async fn remove_channel(app: &App, call: &Call) -> HandlerResult {
    app.backend.alerts.remove_channel(call.object()).await?;
    response::empty(StatusCode::NO_CONTENT)
}

pub(super) async fn test_channel(app: &App, call: &Call) -> HandlerResult {
    app.backend.alerts.test_channel(call.object()).await?;
    response::empty(StatusCode::NO_CONTENT)
}

pub(super) async fn silences(app: &App, _: &Call) -> HandlerResult {
    response::json(&app.backend.alerts.silences().await?)
}

pub(super) async fn add_silence(app: &App, call: &Call) -> HandlerResult {
    response::json_with(
        StatusCode::CREATED,
        &app.backend.alerts.add_silence(call.json()?).await?,
    )
}

pub(super) async fn remove_silence(app: &App, call: &Call) -> HandlerResult {
    app.backend.alerts.remove_silence(call.object()).await?;
    response::empty(StatusCode::NO_CONTENT)
}
