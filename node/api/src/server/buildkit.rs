//! Handlers for `POST /grpc` and `POST /session`, which upgrade their connections to HTTP/2 for the backend.

use axum::http::{StatusCode, header};
use axum::response::IntoResponse as _;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;

use super::app::App;
use super::call::Call;
use super::response::HandlerResult;
use crate::{ApiError, BuildSession};

const SESSION_ID: &str = "X-Docker-Expose-Session-Uuid";
const SESSION_SHARED_KEY: &str = "X-Docker-Expose-Session-Sharedkey";

pub(super) async fn grpc(app: &App, call: &Call) -> HandlerResult {
    let upgrade = take_upgrade(call)?;
    hand_over(app, upgrade, None)
}

pub(super) async fn session(app: &App, call: &Call) -> HandlerResult {
    let upgrade = take_upgrade(call)?;
    let session = BuildSession {
        id: header_text(call, SESSION_ID),
        shared_key: header_text(call, SESSION_SHARED_KEY),
    };
    if session.id.is_empty() {
        return Err(ApiError::invalid_parameter(format!(
            "the session has no ID: send the header {SESSION_ID}"
        )));
    }
    hand_over(app, upgrade, Some(session))
}

fn header_text(call: &Call, name: &str) -> String {
    call.request
        .headers()
        .get(name)
        .map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
        .unwrap_or_default()
}

fn take_upgrade(call: &Call) -> Result<OnUpgrade, ApiError> {
    const FIX: &str = "send Connection: Upgrade and Upgrade: h2c";
    let protocol = header_text(call, "Upgrade");
    let upgrade = call.request.extensions().get::<OnUpgrade>().cloned();
    match (protocol.as_str(), upgrade) {
        ("h2c", Some(upgrade)) => Ok(upgrade),
        ("" | "h2c", _) => Err(ApiError::invalid_parameter(format!(
            "no upgrade proto in request: {FIX}"
        ))),
        (other, _) => Err(ApiError::invalid_parameter(format!(
            "protocol {other} not supported: {FIX}"
        ))),
    }
}

/// Returns the 101 response. Once that is sent, the backend gets the connection: as the client's `session` if there is
/// one, and otherwise to serve gRPC calls.
fn hand_over(app: &App, upgrade: OnUpgrade, session: Option<BuildSession>) -> HandlerResult {
    let backend = app.backend.clone();
    let serve = async move {
        let connection = match upgrade.await {
            Ok(upgraded) => Box::new(TokioIo::new(upgraded)),
            Err(error) => return tracing::debug!(%error, "the client disconnected before the upgrade"),
        };
        match session {
            Some(session) => backend.buildkit.serve_build_session(session, connection).await,
            None => backend.buildkit.serve_buildkit(connection).await,
        }
    };
    app.spawn(app.shutdown.clone().run_until_cancelled_owned(serve));
    let headers = [(header::CONNECTION, "Upgrade"), (header::UPGRADE, "h2c")];
    Ok((StatusCode::SWITCHING_PROTOCOLS, headers).into_response())
}
