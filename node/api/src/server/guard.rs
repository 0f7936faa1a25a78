//! Stands before every handler: checks the caller's right, relays the request or serves it, and records it.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{RawPathParams, Request};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use shoal_syntax::access::{DENIED, Right};

use super::app::{App, Origin};
use super::audit::{self, Outcome};
use super::call::Call;
use super::endpoint::{Endpoint, Exchange, Mode, Target};
use super::image_transfer::upload;
use super::relay::Relay;
use super::request_body::read_whole;
use super::response::HandlerResult;
use crate::caller::with_notes;
use crate::limits::{ANONYMOUS_BODY_BYTES_MAX, JSON_BODY_BYTES_MAX};
use crate::types::AuditEntry;
use crate::{ApiError, Caller, CallerKind};

/// Handles a request for `endpoint`. It is recorded if the endpoint is audited, or if it is refused.
pub(super) async fn run(endpoint: &'static Endpoint, app: App, path: RawPathParams, request: Request) -> Response {
    let caller = Caller::current();
    let object = object_of(&path);
    let uri = request.uri().clone();
    // The node that the client is connected to keeps the record.
    let is_recorded = app.origin == Origin::Client;
    let is_audited = is_recorded && endpoint.is_audited();
    if is_audited && let Err(error) = app.backend.audit.pace(&caller).await {
        return reject(&app, request, error).into_response();
    }
    let (result, notes) = with_notes(Box::pin(serve(endpoint, &app, &caller, &path, request))).await;
    let response = result.into_response();
    let outcome = Outcome::of(&response, &caller);
    if is_audited || (is_recorded && outcome.is_refusal()) {
        let entry = audit::entry(endpoint, object, &uri, notes, &outcome);
        if !is_audited && let Err(error) = app.backend.audit.pace(&caller).await {
            return error.into_response();
        }
        app.backend.audit.record(&caller, entry);
    }
    response
}

/// Returns the first parameter of the path.
fn object_of(path: &RawPathParams) -> &str {
    path.iter().next().map_or("", |(_, value)| value)
}

/// Drains the body, because a client whose body is left unread sees a broken pipe.
fn reject(app: &App, request: Request, error: ApiError) -> ApiError {
    drop(upload(app, request.into_body()));
    error
}

async fn serve(
    endpoint: &Endpoint,
    app: &App,
    caller: &Arc<Caller>,
    path: &RawPathParams,
    mut request: Request,
) -> HandlerResult {
    let object = object_of(path);
    if let Err(error) = check_endpoint(endpoint, app, caller, object) {
        return Err(reject(app, request, error));
    }
    let mut document = Bytes::new();
    if endpoint.mode != Mode::Streamed {
        let limit = if caller.is_anonymous() {
            ANONYMOUS_BODY_BYTES_MAX
        } else {
            JSON_BODY_BYTES_MAX
        };
        document = read_whole(std::mem::take(request.body_mut()), limit).await?;
        audit::note_body(endpoint, &document);
        *request.body_mut() = Body::from(document.clone());
    }
    // A GET endpoint also answers HEAD, but only on this node.
    let may_relay = app.origin == Origin::Client && *request.method() == endpoint.method;
    let located = locate(endpoint, app, caller, object, may_relay).await;
    // An upload takes effect while it lasts, and may never end.
    let is_upload_of_user = endpoint.mode == Mode::Streamed && app.origin == Origin::Client && !caller.is_admin();
    if located.is_ok() && is_upload_of_user {
        let entry = audit::entry(
            endpoint,
            object,
            request.uri(),
            AuditEntry::default(),
            &Outcome::STARTED,
        );
        app.backend.audit.record(caller, entry);
    }
    match located {
        Ok((caller, Some(relay))) => caller.scope(Box::pin(relay.run(app, request))).await,
        Ok((caller, None)) => {
            let path = path.iter().map(|(_, value)| value.to_owned()).collect();
            let call = Call::new(request, path, document);
            caller.scope((endpoint.handler)(app, &call)).await
        }
        Err(error) => Err(reject(app, request, error)),
    }
}

/// Checks that the endpoint is open to this kind of connection, and that the caller has its right.
fn check_endpoint(endpoint: &Endpoint, app: &App, caller: &Caller, object: &str) -> Result<(), ApiError> {
    let is_served = match app.origin {
        Origin::Client => true,
        Origin::Manager => {
            matches!(
                endpoint.target,
                Target::Node | Target::StackVolume | Target::Container(_) | Target::Exec(_)
            )
        }
        Origin::Worker => matches!(endpoint.target, Target::Stacks | Target::Events),
    };
    if !is_served {
        return Err(ApiError::forbidden(format!(
            "{} is not available to other nodes",
            endpoint.action()
        )));
    }
    let is_allowed = match (endpoint.target, &caller.kind) {
        (Target::Public, CallerKind::Anonymous { .. }) => true,
        (_, CallerKind::Anonymous { reason }) => return Err(ApiError::unauthorized(format!("{DENIED}{reason}"))),
        (_, CallerKind::Task) if endpoint.mode != Mode::Discovery => {
            return Err(ApiError::forbidden(format!(
                "{DENIED}the read-only socket serves only discovery and events, not {}",
                endpoint.action()
            )));
        }
        (Target::Public | Target::Caller, _) => true,
        (Target::Swarm | Target::Node, _) => caller.rights.has(endpoint.right, None),
        (Target::StackVolume, _) => caller.rights.has(endpoint.right, Some(object)),
        (Target::Stacks | Target::Local | Target::Events | Target::Container(_) | Target::Exec(_), _) => {
            caller.rights.has_anywhere(endpoint.right)
        }
    };
    if !is_allowed {
        if let Some(missing) = hidden_object(endpoint, caller, object) {
            return Err(missing);
        }
        let place = if endpoint.target == Target::Swarm && endpoint.right == Right::View {
            "the whole swarm".to_owned()
        } else if endpoint.target == Target::StackVolume {
            format!("stack {}", object.escape_debug())
        } else {
            endpoint.action()
        };
        return Err(ApiError::forbidden(endpoint.right.refusal(&caller.name, &place)));
    }
    // An administrator must be able to free the disk.
    if endpoint.is_audited() && app.origin == Origin::Client && !caller.is_admin() {
        app.backend.audit.check_writable()?;
    }
    Ok(())
}

/// `docker inspect NAME` tries images and plugins before other kinds of object, and goes on only after a 404.
fn hidden_object(endpoint: &Endpoint, caller: &Caller, object: &str) -> Option<ApiError> {
    if !caller.rights.has_anywhere(Right::View) {
        return None;
    }
    let name = object.strip_suffix("/json")?;
    let kind = match endpoint.action().as_str() {
        "GET /images/{*rest}" => "image",
        "GET /plugins/{*rest}" => "plugin",
        _ => return None,
    };
    Some(ApiError::not_found(format!(
        "No such {kind}: {name}: the roles of {} show no {kind}s",
        caller.name
    )))
}

/// Checks the right for a container. Returns the caller with which the request goes on, and the other node that serves it.
async fn locate(
    endpoint: &Endpoint,
    app: &App,
    caller: &Arc<Caller>,
    object: &str,
    may_relay: bool,
) -> Result<(Arc<Caller>, Option<Relay>), ApiError> {
    let mut caller = Arc::clone(caller);
    let access = &app.backend.access;
    if caller.kind == CallerKind::Task {
        // A worker does not have the swarm's objects.
        let manager = if may_relay && endpoint.target == Target::Stacks {
            access.manager()
        } else {
            None
        };
        return Ok((caller, manager.map(|node| Relay::to_node(node, Exchange::Plain))));
    }
    if !matches!(endpoint.target, Target::Container(_) | Target::Exec(_)) {
        return Ok((caller, None));
    }
    let container = container_of(endpoint, app, &caller, object).await?;
    if app.origin == Origin::Client && !caller.is_admin() {
        caller = Arc::new(access.admit_to_container(&container, endpoint.right).await?);
    }
    let relay = if may_relay {
        Relay::find(app, endpoint, object).await?
    } else {
        None
    };
    let enters_local_container = relay.is_none() && endpoint.right == Right::Exec;
    if enters_local_container
        && let CallerKind::Admitted {
            stack,
            volumes,
            user: _,
        } = &caller.kind
    {
        access.check_volumes(&container, stack, volumes)?;
    }
    Ok((caller, relay))
}

/// Returns the container that a request names, itself or through an exec. A manager may name only a task's container,
/// by its full ID, or an exec in one.
async fn container_of(endpoint: &Endpoint, app: &App, caller: &Caller, object: &str) -> Result<String, ApiError> {
    let is_exec = matches!(endpoint.target, Target::Exec(_));
    let missing = || {
        ApiError::not_found(format!(
            "No such {}: {object}",
            if is_exec { "exec instance" } else { "container" }
        ))
    };
    let is_own_administrator = app.origin == Origin::Client && caller.is_admin();
    let container = if !is_exec || is_own_administrator {
        object.to_owned()
    } else if let Some(exec) = app.remote_execs.get(object) {
        exec.container.clone()
    } else {
        let exec = app
            .backend
            .containers
            .inspect_exec(object)
            .await
            .map_err(|_| missing())?;
        if exec.process_config.privileged {
            caller.require(Right::Administer, "a privileged exec")?;
        }
        exec.container_id
    };
    if app.origin == Origin::Client || app.backend.remote.is_task_container(&container) {
        Ok(container)
    } else {
        Err(missing())
    }
}
