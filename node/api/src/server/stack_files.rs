//! Handlers for the files in a stack's volumes, and for finding host paths.
//!
//! A client asks a manager, which relays the request to the volume's node. The same handler serves it there.

use std::sync::Arc;

use axum::body::Body;
use axum::http::StatusCode;
use shoal_syntax::access::{Allowance, Right};

use super::app::{App, Origin};
use super::call::Call;
use super::endpoint::Exchange;
use super::files::tar;
use super::image_transfer::upload;
use super::relay::Relay;
use super::response::{self, HandlerResult};
use super::swarm_volumes::node_of_copy;
use crate::limits::HOST_PATHS_MAX;
use crate::{ApiError, Caller, RemoteNode};

pub(super) async fn stat(app: &App, call: &Call) -> HandlerResult {
    if let Some(node) = other_node(app, call).await? {
        return relay(app, call, node, Exchange::Plain, call.take_body()).await;
    }
    let stack = call.object();
    let volume = call.second_object();
    response::json(&app.backend.stack_files.stat_files(stack, volume, call.json()?).await?)
}

pub(super) async fn archive(app: &App, call: &Call) -> HandlerResult {
    if let Some(node) = other_node(app, call).await? {
        return relay(app, call, node, Exchange::Plain, Body::empty()).await;
    }
    let stack = call.object();
    let volume = call.second_object();
    let path = call.params.text("path");
    let archive = app.backend.stack_files.archive_files(stack, volume, path).await?;
    Ok(tar(archive))
}

pub(super) async fn edit(app: &App, call: &Call) -> HandlerResult {
    let body = upload(app, call.take_body());
    let volume = call.second_object();
    let node = other_node(app, call).await?;
    check_editable(app, call).await?;
    let response = match node {
        Some(node) => relay(app, call, node, Exchange::Upload, Body::from_stream(body)).await?,
        None => {
            app.backend.stack_files.edit_files(call.object(), volume, body).await?;
            response::empty(StatusCode::NO_CONTENT)?
        }
    };
    // Check again: a failover may have taken its last snapshot during the upload, and the volume's node cannot tell.
    if response.status().is_success() {
        let may_be_lost = |error: ApiError| ApiError::new(error.kind, format!("the edits may be lost: {error}"));
        check_editable(app, call).await.map_err(may_be_lost)?;
    }
    Ok(response)
}

/// Returns the volume's node, unless this node serves the request.
async fn other_node(app: &App, call: &Call) -> Result<Option<Arc<dyn RemoteNode>>, ApiError> {
    if app.origin != Origin::Client {
        return Ok(None);
    }
    Caller::note(|entry| entry.detail = format!("volume={}", call.second_object()));
    app.backend
        .stack_files
        .locate_volume(call.object(), call.second_object(), node_of_copy(call)?)
        .await
}

/// Fails if a move, a restore or a failover would lose the edit. Only the manager that the client has asked can check
/// this, so a relayed request passes.
async fn check_editable(app: &App, call: &Call) -> Result<(), ApiError> {
    if app.origin != Origin::Client {
        return Ok(());
    }
    app.backend
        .stack_files
        .check_editable(call.second_object(), node_of_copy(call)?)
        .await
}

async fn relay(app: &App, call: &Call, node: Arc<dyn RemoteNode>, exchange: Exchange, body: Body) -> HandlerResult {
    Relay::to_node(node, exchange)
        .run(app, call.request.clone().map(|()| body))
        .await
}

pub(super) async fn swarm_host_paths(app: &App, call: &Call) -> HandlerResult {
    let stack = call.object();
    let caller = Caller::current();
    if !caller.rights.has(Right::Deploy, Some(stack)) {
        let object = format!("stack {}", stack.escape_debug());
        return Err(ApiError::forbidden(Right::Deploy.refusal(&caller.name, &object)));
    }
    let paths = host_paths(call)?;
    if !caller.is_admin() {
        check_allowed(app, &caller, stack, &paths).await?;
    }
    let mut nodes = app.backend.stack_files.swarm_host_paths(paths).await?;
    // A node's error may name objects of other stacks, so only those who may view the whole swarm get its text.
    if !caller.rights.has(Right::View, None) {
        for node in nodes.iter_mut().filter(|node| !node.error.is_empty()) {
            node.error = format!("node {} did not examine the paths", node.hostname);
        }
    }
    response::json(&nodes)
}

pub(super) async fn node_host_paths(app: &App, call: &Call) -> HandlerResult {
    response::json(&app.backend.stack_files.node_host_paths(host_paths(call)?).await?)
}

fn host_paths(call: &Call) -> Result<Vec<String>, ApiError> {
    let paths = call.params.all("path");
    if !(1..=HOST_PATHS_MAX).contains(&paths.len()) {
        let count = paths.len();
        return Err(ApiError::invalid_parameter(format!(
            "the parameter path is given {count} times: give 1 to {HOST_PATHS_MAX} paths"
        )));
    }
    match paths.iter().find(|path| !path.starts_with('/') || path.contains('\0')) {
        Some(path) => Err(ApiError::invalid_parameter(format!(
            "invalid path {path:?}: give an absolute path"
        ))),
        None => Ok(paths),
    }
}

/// Fails unless the stack may mount all `paths`. As for a mount, only the exact path counts, because a task can put
/// symlinks below it.
async fn check_allowed(app: &App, caller: &Caller, stack: &str, paths: &[String]) -> Result<(), ApiError> {
    let allowances = app.backend.users.allowances(stack).await?;
    let is_allowed = |path: &str| {
        let Some(binds) = allowances.get(&Allowance::Bind) else {
            return false;
        };
        binds
            .iter()
            .any(|entry| entry.strip_suffix(":ro").unwrap_or(entry) == path)
    };
    let Some(path) = paths.iter().find(|path| !is_allowed(path)) else {
        return Ok(());
    };
    let object = format!("the host path {path:?}, which `shoal stack allow` has not allowed stack {stack} to mount");
    Err(ApiError::forbidden(Right::Administer.refusal(&caller.name, &object)))
}
