//! Handlers for managed plugins. Plugin names contain slashes, so the operation is taken from the end of the path.

use std::time::Duration;

use axum::http::{HeaderName, StatusCode};

use super::app::App;
use super::call::Call;
use super::image_transfer::{flag_filter, upload};
use super::response::{self, HandlerResult};
use crate::types::PluginPrivilege;
use crate::{ApiError, PluginPullRequest};

pub(super) async fn list(app: &App, call: &Call) -> HandlerResult {
    let filters = call.params.filters(&["capability", "enabled"])?;
    let enabled = flag_filter(&filters, "enabled")?;
    let mut plugins = app.backend.plugins.list_plugins().await?;
    plugins.retain(|plugin| {
        let provides = |wanted: &str| plugin.config.interface.capabilities().any(|name| name == wanted);
        enabled.is_none_or(|wanted| wanted == plugin.enabled) && filters.matches("capability", provides)
    });
    response::json(&plugins)
}

/// Handles the privileges of a plugin in a registry, and inspect.
pub(super) async fn read(app: &App, call: &Call) -> HandlerResult {
    let rest = call.object();
    let auth = call.registry_auth();
    match rest.rsplit_once('/') {
        None if rest == "privileges" => {
            let remote = call.params.text("remote");
            let auth = auth.unwrap_or_default();
            response::json(&app.backend.plugins.plugin_privileges(remote, auth).await?)
        }
        Some((name, "json")) => response::json(&app.backend.plugins.inspect_plugin(name).await?),
        _ => Err(ApiError::not_found("page not found")),
    }
}

/// Handles create, pull, upgrade, push, set, enable and disable. Only create streams its body.
pub(super) async fn change(app: &App, call: &Call) -> HandlerResult {
    let rest = call.object();
    let params = &call.params;
    if rest == "create" {
        app.backend
            .plugins
            .create_plugin(params.text("name"), upload(app, call.take_body()))
            .await?;
        return response::empty(StatusCode::NO_CONTENT);
    }
    let call = &call.with_whole_body().await?;
    match rest.rsplit_once('/') {
        None if rest == "pull" => pull(app, None, call).await,
        Some((name, "upgrade")) => pull(app, Some(name), call).await,
        Some((name, "push")) => {
            let messages = app
                .backend
                .plugins
                .push_plugin(name, call.registry_auth().unwrap_or_default())
                .await?;
            response::progress(messages, &app.shutdown).await
        }
        Some((name, "set")) => {
            let assignments: Option<Vec<String>> = call.json()?;
            app.backend
                .plugins
                .set_plugin(name, assignments.unwrap_or_default())
                .await?;
            response::empty(StatusCode::NO_CONTENT)
        }
        Some((name, "enable")) => {
            let seconds = params.number::<u32>("timeout")?.filter(|seconds| *seconds > 0);
            let timeout = seconds.map(|seconds| Duration::from_secs(seconds.into()));
            app.backend.plugins.enable_plugin(name, timeout).await?;
            response::empty(StatusCode::OK)
        }
        Some((name, "disable")) => {
            app.backend.plugins.disable_plugin(name, params.flag("force")).await?;
            response::empty(StatusCode::OK)
        }
        _ => Err(ApiError::not_found("page not found")),
    }
}

/// Upgrades the plugin that `upgraded` names, or installs a new one if it is `None`.
async fn pull(app: &App, upgraded: Option<&str>, call: &Call) -> HandlerResult {
    // Go encodes an empty list as `null`.
    let privileges: Option<Vec<PluginPrivilege>> = call.json()?;
    let request = PluginPullRequest {
        remote: call.params.text("remote").to_owned(),
        name: upgraded.unwrap_or(call.params.text("name")).to_owned(),
        is_upgrade: upgraded.is_some(),
        privileges: privileges.unwrap_or_default(),
        auth: call.registry_auth().unwrap_or_default(),
    };
    let (name, messages) = app.backend.plugins.pull_plugin(request).await?;
    let mut response = response::progress(messages, &app.shutdown).await?;
    response.headers_mut().insert(
        HeaderName::from_static("docker-plugin-name"),
        response::header_value(name),
    );
    Ok(response)
}

pub(super) async fn remove(app: &App, call: &Call) -> HandlerResult {
    app.backend
        .plugins
        .remove_plugin(call.object(), call.params.flag("force"))
        .await?;
    response::empty(StatusCode::OK)
}
