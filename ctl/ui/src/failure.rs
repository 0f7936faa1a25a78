//! Turns errors into the responses of the dashboard's server: a status, and a JSON body with a `message`.

use std::error::Error as _;

use axum::Json;
use axum::extract::rejection::{JsonRejection, QueryRejection};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde_json::json;
use shoal_console::error::{Error, reason};

#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) status: StatusCode,
    message: String,
}

impl Failure {
    pub(crate) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self {
            status,
            message: message.into(),
        }
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        (self.status, Json(json!({ "message": self.message }))).into_response()
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let status = match &error {
            // The daemon's 401 is not passed on: to the page, it would mean that the browser is signed out.
            Error::Api {
                status: status @ (400 | 403 | 404 | 409 | 501 | 503),
                ..
            } => StatusCode::from_u16(*status).ok(),
            Error::Command(_) => Some(StatusCode::BAD_REQUEST),
            _ => None,
        };
        Self::new(status.unwrap_or(StatusCode::BAD_GATEWAY), describe(&error))
    }
}

impl From<JsonRejection> for Failure {
    fn from(rejection: JsonRejection) -> Self {
        Self::new(rejection.status(), rejection.body_text())
    }
}

impl From<QueryRejection> for Failure {
    fn from(rejection: QueryRejection) -> Self {
        Self::new(rejection.status(), rejection.body_text())
    }
}

/// Returns the daemon's own message, or else the error with its causes.
pub(crate) fn describe(error: &Error) -> String {
    if let Error::Api { message, .. } | Error::Stream { message, .. } = error {
        return message.clone();
    }
    let causes = std::iter::successors(error.source(), |cause| (*cause).source());
    causes.fold(error.to_string(), |text, cause| format!("{text}: {}", reason(cause)))
}
