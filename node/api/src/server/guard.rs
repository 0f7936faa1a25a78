//! Wraps every handler: checks the caller's right, serves the request or relays it to another node, and records it in
//! the audit log.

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
    // Only the node that the client is connected to writes the audit entry, so that a relayed request has just one.
    let is_from_client = app.origin == Origin::Client;
    let is_audited = is_from_client && endpoint.is_audited();
    // `pace` delays or refuses a caller who would add entries too quickly.
    if is_audited && let Err(error) = app.backend.audit.pace(&caller).await {
        return reject(&app, request, error).into_response();
    }
    let (result, notes) = with_notes(Box::pin(serve(endpoint, &app, &caller, &path, request))).await;
    let response = result.into_response();
    let outcome = Outcome::of(&response, &caller);
    if is_audited || (is_from_client && outcome.is_refusal()) {
        let entry = audit::entry(endpoint, object, &uri, notes, &outcome);
        // Refusals are rate-limited too, so that they cannot flood the log. An audited request was paced above.
        if !is_audited && let Err(error) = app.backend.audit.pace(&caller).await {
            return error.into_response();
        }
        app.backend.audit.record(&caller, entry);
    }
    response
}

/// Returns the name or ID of the request's object, which is the first parameter of the path. Empty if there is none.
fn object_of(path: &RawPathParams) -> &str {
    path.iter().next().map_or("", |(_, value)| value)
}

/// Returns `error`, and drains the request's body in the background, because a client whose body is left unread sees a
/// broken pipe.
fn reject(app: &App, request: Request, error: ApiError) -> ApiError {
    drop(upload(app, request.into_body()));
    error
}

/// Checks the caller's rights, reads the body unless it is streamed, and passes the request to its handler or its node.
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
    let destination = match locate(endpoint, app, caller, object, may_relay).await {
        Ok(destination) => destination,
        Err(error) => return Err(reject(app, request, error)),
    };
    // A user's upload gets an extra audit entry at its start, because it takes effect while it lasts, and may never
    // end.
    let is_upload_of_user = endpoint.mode == Mode::Streamed && app.origin == Origin::Client && !caller.is_admin();
    if is_upload_of_user {
        let entry = audit::entry(
            endpoint,
            object,
            request.uri(),
            AuditEntry::default(),
            &Outcome::STARTED,
        );
        app.backend.audit.record(caller, entry);
    }
    let Destination { caller, relay } = destination;
    if let Some(relay) = relay {
        return caller.scope(Box::pin(relay.run(app, request))).await;
    }
    let path = path.iter().map(|(_, value)| value.to_owned()).collect();
    let call = Call::new(request, path, document);
    caller.scope((endpoint.handler)(app, &call)).await
}

/// Returns whether the endpoint is served on this kind of connection. Other nodes get only what they need to relay.
fn is_open_to(endpoint: &Endpoint, origin: Origin) -> bool {
    match origin {
        Origin::Client => true,
        Origin::Manager => {
            matches!(
                endpoint.target,
                Target::Node | Target::StackVolume | Target::Container(_) | Target::Exec(_)
            )
        }
        Origin::Worker => matches!(endpoint.target, Target::Stacks | Target::Events),
    }
}

/// Checks that the endpoint is open to this kind of connection, and that the caller has its right.
fn check_endpoint(endpoint: &Endpoint, app: &App, caller: &Caller, object: &str) -> Result<(), ApiError> {
    if !is_open_to(endpoint, app.origin) {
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
    // A request that cannot be audited is refused. Administrators are exempt, so that they can free a full disk.
    if endpoint.is_audited() && app.origin == Origin::Client && !caller.is_admin() {
        app.backend.audit.check_writable()?;
    }
    Ok(())
}

/// Returns a 404 to send instead of a 403 when a viewer inspects an image or a plugin. `docker inspect NAME` tries
/// those before other kinds of object, and goes on only after a 404.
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

/// Where a request is served, and with which rights.
struct Destination {
    /// The caller with which the request continues. A user's rights are reduced to those for the request's container.
    caller: Arc<Caller>,
    /// `None` if this node serves the request.
    relay: Option<Relay>,
}

/// Decides which node serves the request. If it names a container or an exec, also checks the caller's right for that.
async fn locate(
    endpoint: &Endpoint,
    app: &App,
    caller: &Arc<Caller>,
    object: &str,
    may_relay: bool,
) -> Result<Destination, ApiError> {
    let mut caller = Arc::clone(caller);
    let access = &app.backend.access;
    if caller.kind == CallerKind::Task {
        // A worker does not have the swarm's objects, so it forwards these requests to a manager.
        let manager = if may_relay && endpoint.target == Target::Stacks {
            access.manager()
        } else {
            None
        };
        let relay = manager.map(|node| Relay::to_node(node, Exchange::Plain));
        return Ok(Destination { caller, relay });
    }
    if !matches!(endpoint.target, Target::Container(_) | Target::Exec(_)) {
        return Ok(Destination { caller, relay: None });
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
    Ok(Destination { caller, relay })
}

/// Returns the container that a request names, itself or through an exec. A manager may name only a task's container,
/// by its full ID, or an exec in one.
async fn container_of(endpoint: &Endpoint, app: &App, caller: &Caller, object: &str) -> Result<String, ApiError> {
    let is_exec = matches!(endpoint.target, Target::Exec(_));
    let noun = if is_exec { "exec instance" } else { "container" };
    let missing = || ApiError::not_found(format!("No such {noun}: {object}"));
    // No right is checked for an administrator who is connected to this node, so an exec's container is not looked up.
    let is_direct_admin = app.origin == Origin::Client && caller.is_admin();
    let container = if !is_exec || is_direct_admin {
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
