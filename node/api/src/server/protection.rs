//! Handlers for backups and standby copies.

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::{get, post};

use super::app::App;
use super::params::Params;
use super::response::{self, HandlerResult};
use crate::{ApiError, ProtectionAction};

pub(super) fn routes() -> Router<App> {
    let mut router = Router::new()
        .route("/shoal/protection", get(list))
        .route("/shoal/services/{id}/backups/restore", post(restore))
        .route("/shoal/services/{id}/failover", post(failover));
    for base in ["/shoal/services/{id}", "/shoal/swarm"] {
        router = router
            .route(&format!("{base}/protection"), get(inspect))
            .route(
                &format!("{base}/backups"),
                get(backups).post(|app, subject| act(app, subject, ProtectionAction::Backup)),
            )
            .route(&format!("{base}/backups/verify"), post(|app, subject| act(app, subject, ProtectionAction::Verify)))
            .route(&format!("{base}/backups/cancel"), post(|app, subject| act(app, subject, ProtectionAction::Cancel)));
    }
    router
}

/// `None` on the routes for the swarm's state.
type Subject = Option<Path<String>>;

fn name(subject: Subject) -> Result<String, ApiError> {
    match subject {
        Some(Path(name)) if name.is_empty() => Err(ApiError::invalid_parameter("the service's name is empty")),
        Some(Path(name)) => Ok(name),
        None => Ok(String::new()),
    }
}

async fn list(State(app): State<App>) -> HandlerResult {
    response::json(&app.backend.protection().protections(None).await?)
}

async fn inspect(State(app): State<App>, subject: Subject) -> HandlerResult {
    response::json(&app.backend.protection().protections(Some(&name(subject)?)).await?)
}

async fn backups(State(app): State<App>, subject: Subject) -> HandlerResult {
    response::json(&app.backend.protection().stored_backups(&name(subject)?).await?)
}

async fn restore(app: State<App>, subject: Subject, params: Params) -> HandlerResult {
    let node = Some(params.text("node").to_owned()).filter(|node| !node.is_empty());
    let at = params.time("at")?;
    // For other routes, zero means no limit. Here that would restore the latest backup.
    if at.is_none() && !params.text("at").is_empty() {
        return Err(ApiError::invalid_parameter(format!(
            "invalid time {:?}: give that of a backup",
            params.text("at")
        )));
    }
    act(app, subject, ProtectionAction::Restore { at, node }).await
}

async fn failover(app: State<App>, subject: Subject, params: Params) -> HandlerResult {
    act(app, subject, ProtectionAction::Failover { is_forced: params.flag("force") }).await
}

async fn act(State(app): State<App>, subject: Subject, action: ProtectionAction) -> HandlerResult {
    response::json_with(StatusCode::ACCEPTED, &app.backend.protection().protect(&name(subject)?, action).await?)
}
