//! The handler that queries a registry about an image.

use axum::extract::{Path, State};

use super::app::App;
use super::params::RegistryAuth;
use super::response::{self, HandlerResult};
use crate::error::ApiError;

pub(super) async fn inspect(
    State(app): State<App>,
    Path(rest): Path<String>,
    RegistryAuth(auth): RegistryAuth,
) -> HandlerResult {
    let name = rest.strip_suffix("/json").ok_or_else(|| ApiError::not_found("page not found"))?;
    response::json(&app.backend.inspect_distribution(name, auth.unwrap_or_default()).await?)
}
