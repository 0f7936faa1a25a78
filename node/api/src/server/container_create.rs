//! The handler of `POST /containers/create`, with the defaults that depend on the request's API version.

use axum::http::StatusCode;

use super::app::App;
use super::call::Call;
use super::response::{self, HandlerResult};
use crate::fields;
use crate::types::{ContainerConfig, ContainerCreateRequest};
use crate::{ApiError, ContainerCreateQuery, LegacyDefaults};

pub(super) async fn create(app: &App, call: &Call) -> HandlerResult {
    let request: ContainerCreateRequest = call.checked_json(fields::CONTAINER_CREATE)?;
    if request.config.image.is_empty() {
        let is_empty = request.config == ContainerConfig::default();
        let problem = if is_empty {
            "config cannot be empty in order to create a container"
        } else {
            "no image specified"
        };
        return Err(ApiError::invalid_parameter(format!("{problem}: set the Image field")));
    }
    let query = ContainerCreateQuery {
        name: call.params.text("name").trim_start_matches('/').to_owned(),
        platform: call.params.text("platform").to_owned(),
        legacy: LegacyDefaults {
            shareable_ipc: call.version.before(40),
            host_cgroupns_on_v1: call.version.before(41),
        },
    };
    response::json_with(
        StatusCode::CREATED,
        &app.backend.lifecycle.create_container(query, request).await?,
    )
}
