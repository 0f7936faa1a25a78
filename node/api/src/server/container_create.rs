//! The handler of `POST /containers/create`, with the defaults that depend on the request's API version.

use axum::Extension;
use axum::extract::{Request, State};
use axum::http::StatusCode;

use super::app::App;
use super::checked_body;
use super::params::Params;
use super::response::{self, HandlerResult};
use super::version::ApiVersion;
use crate::error::ApiError;
use crate::fields;
use crate::query::{ContainerCreateQuery, LegacyDefaults};
use crate::types::{ContainerConfig, ContainerCreateRequest};

pub(super) async fn create(
    State(app): State<App>,
    Extension(version): Extension<ApiVersion>,
    params: Params,
    request: Request,
) -> HandlerResult {
    let request: ContainerCreateRequest = checked_body::read(fields::CONTAINER_CREATE, request).await?;
    if request.config.image.is_empty() {
        let is_empty = request.config == ContainerConfig::default();
        let problem =
            if is_empty { "config cannot be empty in order to create a container" } else { "no image specified" };
        return Err(ApiError::invalid_parameter(format!("{problem}: set the Image field")));
    }
    let query = ContainerCreateQuery {
        name: params.text("name").trim_start_matches('/').to_owned(),
        platform: params.text("platform").to_owned(),
        legacy: LegacyDefaults { shareable_ipc: version.before(40), host_cgroupns_on_v1: version.before(41) },
    };
    response::json_with(StatusCode::CREATED, &app.backend.lifecycle.create_container(query, request).await?)
}
