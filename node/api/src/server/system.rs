//! Handlers for the daemon itself: ping, version, info, registry login, host checks and shutdown.

use axum::http::{HeaderName, StatusCode, header};
use axum::response::IntoResponse;

use super::app::App;
use super::call::Call;
use super::response::{self, HandlerResult};
use super::version;
use crate::types::{AuthConfig, LocalNodeState, UserCredentials};
use crate::{Caller, CallerKind, SwarmMembership};

pub(super) async fn ping(app: &App, _: &Call) -> HandlerResult {
    let swarm = swarm_header(app.backend.system.swarm_membership());
    let headers = [
        (header::CONTENT_TYPE, "text/plain; charset=utf-8"),
        (header::CACHE_CONTROL, "no-cache, no-store, must-revalidate"),
        (header::PRAGMA, "no-cache"),
        // Advertise the classic builder. Clients that have buildx use it regardless, and version 2 would make the
        // others send `POST /build` with a BuildKit session.
        (HeaderName::from_static("builder-version"), "1"),
        (HeaderName::from_static("swarm"), swarm),
    ];
    let managers = managers_header(app)
        .await
        .map(|value| [(UserCredentials::MANAGERS_HEADER, value)]);
    Ok((headers, managers, "OK").into_response())
}

/// Returns the value of the header that lists the managers' addresses for users. An anonymous caller gets an empty
/// list. Returns `None` for other kinds of caller, and while this manager cannot authenticate users.
async fn managers_header(app: &App) -> Option<String> {
    let access = &app.backend.access;
    match Caller::current().kind {
        CallerKind::User { .. } => Some(access.user_addresses().await?.join(",")),
        CallerKind::Anonymous { .. } => access.user_addresses().await.map(|_| String::new()),
        CallerKind::Host | CallerKind::Task | CallerKind::Admitted { .. } => None,
    }
}

pub(super) async fn version(app: &App, _: &Call) -> HandlerResult {
    let mut found = app.backend.system.version().await?;
    let max = version::MAX.to_string();
    let min = version::MIN.to_string();
    let engines = found
        .components
        .iter_mut()
        .filter(|component| component.name == "Engine");
    for engine in engines {
        engine.details.insert("ApiVersion".into(), max.clone());
        engine.details.insert("MinAPIVersion".into(), min.clone());
    }
    found.api_version = max;
    found.min_api_version = min;
    response::json(&found)
}

pub(super) async fn info(app: &App, _: &Call) -> HandlerResult {
    let mut info = app.backend.system.info().await?;
    if !Caller::current().is_admin() {
        // These may name other stacks' objects, or hold credentials.
        info.warnings = None;
        info.http_proxy.clear();
        info.https_proxy.clear();
        info.registry_config.mirrors = None;
    }
    response::json(&info)
}

pub(super) async fn doctor(app: &App, _: &Call) -> HandlerResult {
    response::json(&app.backend.system.doctor().await?)
}

pub(super) async fn shut_down_host(app: &App, _: &Call) -> HandlerResult {
    app.backend.system.shut_down_host().await?;
    response::empty(StatusCode::NO_CONTENT)
}

pub(super) async fn authenticate(app: &App, call: &Call) -> HandlerResult {
    let auth: AuthConfig = call.json()?;
    response::json(&app.backend.system.authenticate(auth).await?)
}

/// Returns the value of the `Swarm` header, which includes the role only for an active node.
fn swarm_header(membership: SwarmMembership) -> &'static str {
    match (membership.state, membership.manager) {
        (LocalNodeState::Active, true) => "active/manager",
        (LocalNodeState::Active, false) => "active/worker",
        (state, _) => state.as_str(),
    }
}
