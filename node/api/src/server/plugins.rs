//! Handlers for managed plugins. Plugin names contain slashes, so the operation is taken from the end of the path.

use std::time::Duration;

use axum::extract::{FromRequest as _, Path, Request, State};
use axum::http::{HeaderName, StatusCode};

use super::app::App;
use super::image_transfer::{flag_filter, upload};
use super::params::{Params, RegistryAuth};
use super::request_body::{JsonBody, read_whole};
use super::response::{self, HandlerResult};
use crate::error::ApiError;
use crate::limits::JSON_BODY_BYTES_MAX;
use crate::plugins::PluginPullRequest;
use crate::types::{AuthConfig, PluginPrivilege};

pub(super) async fn list(State(app): State<App>, params: Params) -> HandlerResult {
    let filters = params.filters(&["capability", "enabled"])?;
    let enabled = flag_filter(&filters, "enabled")?;
    let mut plugins = app.backend.plugins.list_plugins().await?;
    plugins.retain(|plugin| {
        let provides = |wanted: &str| plugin.config.interface.capabilities().any(|name| name == wanted);
        enabled.is_none_or(|wanted| wanted == plugin.enabled) && filters.matches("capability", provides)
    });
    response::json(&plugins)
}

pub(super) async fn read(
    State(app): State<App>,
    Path(rest): Path<String>,
    params: Params,
    RegistryAuth(auth): RegistryAuth,
) -> HandlerResult {
    match rest.rsplit_once('/') {
        None if rest == "privileges" => response::json(
            &app.backend.plugins.plugin_privileges(params.text("remote"), auth.unwrap_or_default()).await?,
        ),
        Some((name, "json")) => response::json(&app.backend.plugins.inspect_plugin(name).await?),
        _ => Err(ApiError::not_found("page not found")),
    }
}

pub(super) async fn change(
    State(app): State<App>,
    Path(rest): Path<String>,
    params: Params,
    RegistryAuth(auth): RegistryAuth,
    mut request: Request,
) -> HandlerResult {
    let auth = auth.unwrap_or_default();
    if rest != "create" {
        *request.body_mut() = read_whole(std::mem::take(request.body_mut()), JSON_BODY_BYTES_MAX).await?.into();
    }
    match rest.rsplit_once('/') {
        None if rest == "create" => {
            app.backend.plugins.create_plugin(params.text("name"), upload(&app, request.into_body())).await?;
            response::empty(StatusCode::NO_CONTENT)
        }
        None if rest == "pull" => pull(&app, None, &params, auth, request).await,
        Some((name, "upgrade")) => pull(&app, Some(name), &params, auth, request).await,
        Some((name, "push")) => {
            response::progress(app.backend.plugins.push_plugin(name, auth).await?, &app.shutdown).await
        }
        Some((name, "set")) => {
            let JsonBody(assignments) = JsonBody::<Option<Vec<String>>>::from_request(request, &()).await?;
            app.backend.plugins.set_plugin(name, assignments.unwrap_or_default()).await?;
            response::empty(StatusCode::NO_CONTENT)
        }
        Some((name, "enable")) => {
            let seconds = params.number::<u32>("timeout")?.filter(|seconds| *seconds > 0);
            app.backend.plugins.enable_plugin(name, seconds.map(|seconds| Duration::from_secs(seconds.into()))).await?;
            response::empty(StatusCode::OK)
        }
        Some((name, "disable")) => {
            app.backend.plugins.disable_plugin(name, params.flag("force")).await?;
            response::empty(StatusCode::OK)
        }
        _ => Err(ApiError::not_found("page not found")),
    }
}

/// Installs a plugin, or upgrades `upgraded`.
async fn pull(app: &App, upgraded: Option<&str>, params: &Params, auth: AuthConfig, request: Request) -> HandlerResult {
    // Go encodes an empty list as `null`.
    let JsonBody(privileges) = JsonBody::<Option<Vec<PluginPrivilege>>>::from_request(request, &()).await?;
    let request = PluginPullRequest {
        remote: params.text("remote").to_owned(),
        name: upgraded.unwrap_or(params.text("name")).to_owned(),
        is_upgrade: upgraded.is_some(),
        privileges: privileges.unwrap_or_default(),
        auth,
    };
    let (name, messages) = app.backend.plugins.pull_plugin(request).await?;
    let mut response = response::progress(messages, &app.shutdown).await?;
    response.headers_mut().insert(HeaderName::from_static("docker-plugin-name"), response::header_value(name));
    Ok(response)
}

pub(super) async fn remove(State(app): State<App>, Path(name): Path<String>, params: Params) -> HandlerResult {
    app.backend.plugins.remove_plugin(&name, params.flag("force")).await?;
    response::empty(StatusCode::OK)
}
