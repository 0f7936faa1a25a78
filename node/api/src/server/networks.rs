//! Handlers for networks and volumes.

use axum::http::StatusCode;
use axum::http::header::USER_AGENT;
use shoal_syntax::access::Right;

use super::app::App;
use super::call::Call;
use super::response::{self, HandlerResult};
use super::visible;
use crate::types::{Filters, NetworkCreateRequest, Volume, VolumeCreateRequest, VolumeUpdateRequest};
use crate::{ApiError, Caller, NetworkInspectQuery, OtherOptions};

pub(super) async fn list(app: &App, call: &Call) -> HandlerResult {
    let filters = call
        .params
        .filters(&["dangling", "driver", "id", "label", "name", "scope", "type"])?;
    let caller = Caller::current();
    let mut networks = app.backend.networks.list_networks(filters).await?;
    networks.retain_mut(|network| visible::network(&caller, network));
    response::json(&networks)
}

pub(super) async fn inspect(app: &App, call: &Call) -> HandlerResult {
    let query = NetworkInspectQuery {
        verbose: call.params.flag("verbose"),
        scope: call.params.text("scope").to_owned(),
    };
    let caller = Caller::current();
    let mut network = app.backend.networks.inspect_network(call.object(), query).await?;
    // A hidden network is one of this host's own. The check fails for it, and supplies the refusal.
    if !visible::network(&caller, &mut network) {
        caller.require(Right::View, "the networks of a host")?;
    }
    if call.version.before(52) {
        network.status = None;
    }
    response::json(&network)
}

pub(super) async fn create(app: &App, call: &Call) -> HandlerResult {
    let request: NetworkCreateRequest = call.json()?;
    response::json_with(
        StatusCode::CREATED,
        &app.backend.networks.create_network(request).await?,
    )
}

pub(super) async fn remove(app: &App, call: &Call) -> HandlerResult {
    app.backend.networks.remove_network(call.object()).await?;
    response::empty(StatusCode::NO_CONTENT)
}

pub(super) async fn verify(app: &App, _: &Call) -> HandlerResult {
    response::json(&app.backend.networks.verify_networks().await?)
}

pub(super) async fn prune(app: &App, call: &Call) -> HandlerResult {
    let query = call.params.prune_query(&["label", "label!", "until"])?;
    response::json(&app.backend.networks.prune_networks(query).await?)
}

pub(super) async fn list_volumes(app: &App, call: &Call) -> HandlerResult {
    let filters = call.params.filters(&["dangling", "driver", "label", "name"])?;
    let volumes = app.backend.volumes.list_volumes(filters).await?;
    response::json(&visible::volumes(volumes))
}

pub(super) async fn create_volume(app: &App, call: &Call) -> HandlerResult {
    let request: VolumeCreateRequest = call.json()?;
    // Docker's clients, such as GitLab Runner, expect the existing volume. Every release of `shoal` expects the error.
    let agent = call.request.headers().get(USER_AGENT);
    let is_shoal = agent.is_some_and(|agent| agent.as_bytes().starts_with(b"shoal/"));
    let other_options = if is_shoal {
        OtherOptions::Refuse
    } else {
        OtherOptions::Ignore
    };
    let volume = app.backend.volumes.create_volume(request, other_options).await?;
    response::json_with(StatusCode::CREATED, &volume)
}

pub(super) async fn update_volume(app: &App, call: &Call) -> HandlerResult {
    let request: VolumeUpdateRequest = call.json()?;
    let version = call.params.object_version("volume")?;
    let spec = request
        .spec
        .ok_or_else(|| ApiError::invalid_parameter("Spec is missing: include the volume's spec in the request"))?;
    app.backend
        .volumes
        .update_volume(call.object(), version, spec.availability)
        .await?;
    response::empty(StatusCode::OK)
}

pub(super) async fn remove_volume(app: &App, call: &Call) -> HandlerResult {
    app.backend
        .volumes
        .remove_volume(call.object(), call.params.flag("force"))
        .await?;
    response::empty(StatusCode::NO_CONTENT)
}

pub(super) async fn inspect_volume(app: &App, call: &Call) -> HandlerResult {
    let name = call.object();
    let mut messages = vec![format!("get {name}: no such volume")];
    // Try local volumes first, because listing them does not need a leader.
    let mut local = Filters::default();
    local.insert("driver", "local");
    if let Some(volume) = find_volume(app, name, local, &mut messages).await? {
        return response::json(&volume);
    }
    if Caller::current().is_admin()
        && let Some(volume) = app.backend.volumes.inspect_plugin_volume(name).await?
    {
        return response::json(&volume);
    }
    // Finally search all volumes, which includes the cluster volumes.
    match find_volume(app, name, Filters::default(), &mut messages).await? {
        Some(volume) => response::json(&volume),
        None => Err(ApiError::not_found(messages.join("; "))),
    }
}

/// Looks for a visible volume with this name or cluster volume ID among those that pass `filters`. Adds the warnings of
/// the listing to `warnings`.
async fn find_volume(
    app: &App,
    name: &str,
    filters: Filters,
    warnings: &mut Vec<String>,
) -> Result<Option<Volume>, ApiError> {
    let listed = visible::volumes(app.backend.volumes.list_volumes(filters).await?);
    warnings.extend(listed.warnings.unwrap_or_default());
    let has_id = |volume: &Volume| volume.cluster_volume.as_ref().is_some_and(|cluster| cluster.id == name);
    Ok(listed
        .volumes
        .into_iter()
        .find(|volume| volume.name == name || has_id(volume)))
}
