//! The handler that queries a registry about an image.
//!
//! Programs use this endpoint to learn whether an image was pushed, so by default only the registry counts. A local
//! image counts too if the client is pinning a service's image to a digest. Such a client passes `service=1`, or is the
//! Docker CLI, which uses the endpoint for nothing else.

use axum::http::HeaderMap;
use axum::http::header::USER_AGENT;

use super::app::App;
use super::call::Call;
use super::response::{self, HandlerResult};
use crate::ApiError;

pub(super) async fn inspect(app: &App, call: &Call) -> HandlerResult {
    let auth = call.registry_auth().unwrap_or_default();
    let name = call
        .object()
        .strip_suffix("/json")
        .ok_or_else(|| ApiError::not_found("page not found"))?;
    let mut found = if call.params.flag_or("service", is_docker_cli(call.request.headers())) {
        app.backend.images.resolve_service_image(name, auth.clone()).await?
    } else {
        app.backend.images.inspect_distribution(name, auth.clone()).await?
    };
    // The volumes are listed only on request, because for a multi-platform image that takes more registry requests.
    if call.params.flag_or("volumes", false) {
        found.volumes = app
            .backend
            .images
            .image_volumes(name, &found.descriptor.digest, auth)
            .await;
    }
    response::json(&found)
}

pub(super) fn is_docker_cli(headers: &HeaderMap) -> bool {
    headers
        .get(USER_AGENT)
        .is_some_and(|agent| agent.as_bytes().starts_with(b"Docker-Client/"))
}
