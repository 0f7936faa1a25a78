//! Networks and volumes.

use axum::extract::{Path, State};
use axum::http::StatusCode;

use super::answer::{self, Answer};
use super::app::App;
use super::params::Params;
use super::request_body::JsonBody;
use crate::error::ApiError;
use crate::query::NetworkInspectQuery;
use crate::types::{Filters, NetworkCreateRequest, Volume, VolumeCreateRequest, VolumeUpdateRequest};

pub(super) async fn list(State(app): State<App>, params: Params) -> Answer {
    let filters = params.filters(&["dangling", "driver", "id", "label", "name", "scope", "type"])?;
    answer::json(&app.backend.list_networks(filters).await?)
}

pub(super) async fn inspect(State(app): State<App>, Path(id): Path<String>, params: Params) -> Answer {
    let query = NetworkInspectQuery { verbose: params.flag("verbose"), scope: params.text("scope").to_owned() };
    answer::json(&app.backend.inspect_network(&id, query).await?)
}

pub(super) async fn create(State(app): State<App>, JsonBody(request): JsonBody<NetworkCreateRequest>) -> Answer {
    answer::json_with(StatusCode::CREATED, &app.backend.create_network(request).await?)
}

pub(super) async fn remove(State(app): State<App>, Path(id): Path<String>) -> Answer {
    app.backend.remove_network(&id).await?;
    answer::empty(StatusCode::NO_CONTENT)
}

pub(super) async fn verify(State(app): State<App>) -> Answer {
    answer::json(&app.backend.verify_networks().await?)
}

pub(super) async fn prune(State(app): State<App>, params: Params) -> Answer {
    answer::json(&app.backend.prune_networks(params.prune_query(&["label", "label!", "until"])?).await?)
}

pub(super) async fn list_volumes(State(app): State<App>, params: Params) -> Answer {
    answer::json(&app.backend.list_volumes(params.filters(&["dangling", "driver", "label", "name"])?).await?)
}

pub(super) async fn create_volume(State(app): State<App>, JsonBody(request): JsonBody<VolumeCreateRequest>) -> Answer {
    answer::json_with(StatusCode::CREATED, &app.backend.create_volume(request).await?)
}

pub(super) async fn update_volume(
    State(app): State<App>,
    Path(name): Path<String>,
    params: Params,
    JsonBody(request): JsonBody<VolumeUpdateRequest>,
) -> Answer {
    let version = params.object_version("volume")?;
    let spec = request.spec.ok_or_else(|| ApiError::invalid_parameter("Spec is missing: send the volume's"))?;
    app.backend.update_volume(&name, version, spec.availability).await?;
    answer::empty(StatusCode::OK)
}

pub(super) async fn remove_volume(State(app): State<App>, Path(name): Path<String>, params: Params) -> Answer {
    app.backend.remove_volume(&name, params.flag("force")).await?;
    answer::empty(StatusCode::NO_CONTENT)
}

pub(super) async fn inspect_volume(State(app): State<App>, Path(name): Path<String>) -> Answer {
    let is_it = |it: &&Volume| it.name == name || it.cluster_volume.as_ref().is_some_and(|it| it.id == name);
    // These are known without a leader.
    let mut local = Filters::default();
    local.insert("driver", "local");
    let mut said = vec![format!("get {name}: no such volume")];
    for filters in [local, Filters::default()] {
        let listed = app.backend.list_volumes(filters).await?;
        if let Some(volume) = listed.volumes.iter().find(is_it) {
            return answer::json(volume);
        }
        said.extend(listed.warnings.unwrap_or_default());
    }
    Err(ApiError::not_found(said.join("; ")))
}
