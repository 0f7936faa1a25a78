//! Handlers for backups and standby copies.

use axum::extract::{Path, State};
use axum::http::StatusCode;

use super::app::App;
use super::params::Params;
use super::response::{self, HandlerResult};
use crate::{ApiError, ProtectionAction};

/// `None` on the endpoints for the swarm's state.
type Subject = Option<Path<String>>;

fn name(subject: Subject) -> Result<String, ApiError> {
    match subject {
        Some(Path(name)) if name.is_empty() => Err(ApiError::invalid_parameter("the service's name is empty")),
        Some(Path(name)) => Ok(name),
        None => Ok(String::new()),
    }
}

pub(super) async fn list(State(app): State<App>) -> HandlerResult {
    response::json(&app.backend.protection.protections(None).await?)
}

pub(super) async fn inspect(State(app): State<App>, subject: Subject) -> HandlerResult {
    response::json(&app.backend.protection.protections(Some(&name(subject)?)).await?)
}

pub(super) async fn backups(State(app): State<App>, subject: Subject) -> HandlerResult {
    response::json(&app.backend.protection.stored_backups(&name(subject)?).await?)
}

pub(super) async fn restore(app: State<App>, subject: Subject, params: Params) -> HandlerResult {
    let node = Some(params.text("node").to_owned()).filter(|node| !node.is_empty());
    let at = params.time("at")?;
    // For other endpoints, zero means no limit. Here that would restore the latest backup.
    if at.is_none() && !params.text("at").is_empty() {
        return Err(ApiError::invalid_parameter(format!(
            "invalid time {:?}: give that of a backup",
            params.text("at")
        )));
    }
    act(app, subject, ProtectionAction::Restore { at, node }).await
}

pub(super) async fn failover(app: State<App>, subject: Subject, params: Params) -> HandlerResult {
    act(app, subject, ProtectionAction::Failover { is_forced: params.flag("force") }).await
}

pub(super) async fn back_up(app: State<App>, subject: Subject) -> HandlerResult {
    act(app, subject, ProtectionAction::Backup).await
}

pub(super) async fn verify(app: State<App>, subject: Subject) -> HandlerResult {
    act(app, subject, ProtectionAction::Verify).await
}

pub(super) async fn cancel(app: State<App>, subject: Subject) -> HandlerResult {
    act(app, subject, ProtectionAction::Cancel).await
}

async fn act(State(app): State<App>, subject: Subject, action: ProtectionAction) -> HandlerResult {
    response::json_with(StatusCode::ACCEPTED, &app.backend.protection.protect(&name(subject)?, action).await?)
}
