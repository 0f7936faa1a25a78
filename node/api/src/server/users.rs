//! Handlers for users, sign-ins and the allowances of stacks.

use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use shoal_syntax::access::{Allowances, Rights};

use super::app::App;
use super::params::Params;
use super::request_body::JsonBody;
use super::response::{self, HandlerResult};
use crate::types::{LoginRequest, User};
use crate::{ApiError, Caller, UserChange};

pub(super) async fn whoami() -> HandlerResult {
    let caller = Caller::current();
    response::json(&User { name: caller.name.clone(), rights: caller.rights.clone(), ..User::default() })
}

pub(super) async fn sign_in(State(app): State<App>, JsonBody(request): JsonBody<LoginRequest>) -> HandlerResult {
    response::json(&app.backend.users.sign_in(request).await?)
}

pub(super) async fn list(State(app): State<App>) -> HandlerResult {
    response::json(&app.backend.users.list_users().await?)
}

fn lifetime(params: &Params) -> Result<Option<Duration>, ApiError> {
    Ok(params.number("lifetime")?.map(Duration::from_secs))
}

pub(super) async fn create(State(app): State<App>, params: Params, JsonBody(user): JsonBody<User>) -> HandlerResult {
    note_rights(&user.rights);
    response::json_with(StatusCode::CREATED, &app.backend.users.create_user(user, lifetime(&params)?).await?)
}

pub(super) async fn renew(State(app): State<App>, Path(name): Path<String>, params: Params) -> HandlerResult {
    response::json(&app.backend.users.renew_user(name, lifetime(&params)?).await?)
}

pub(super) async fn remove(State(app): State<App>, Path(name): Path<String>) -> HandlerResult {
    change(&app, name, UserChange::Remove).await
}

pub(super) async fn grant(
    State(app): State<App>,
    Path(name): Path<String>,
    JsonBody(rights): JsonBody<Rights>,
) -> HandlerResult {
    if rights == Rights::default() {
        return Err(ApiError::invalid_parameter("nothing to grant: set Roles or Build"));
    }
    note_rights(&rights);
    change(&app, name, UserChange::Grant(rights)).await
}

pub(super) async fn revoke(State(app): State<App>, Path(name): Path<String>, params: Params) -> HandlerResult {
    let scopes = params.all("scope");
    let build = params.flag("build");
    if scopes.is_empty() && !build {
        return Err(ApiError::invalid_parameter("nothing to revoke: set scope or build"));
    }
    note_rights(&Rights { build, ..Rights::default() });
    change(&app, name, UserChange::Revoke { scopes, build }).await
}

fn note_rights(rights: &Rights) {
    let roles = rights.roles.iter().map(|(scope, role)| format!("{scope}={role}"));
    Caller::note(|entry| entry.fields = roles.chain(rights.build.then(|| "build".to_owned())).collect());
}

async fn change(app: &App, name: String, change: UserChange) -> HandlerResult {
    app.backend.users.change_user(name, change).await?;
    response::empty(StatusCode::NO_CONTENT)
}

pub(super) async fn allowances(State(app): State<App>, Path(stack): Path<String>) -> HandlerResult {
    response::json(&app.backend.users.allowances(&stack).await?)
}

pub(super) async fn allow(
    State(app): State<App>,
    Path(stack): Path<String>,
    JsonBody(given): JsonBody<Allowances>,
) -> HandlerResult {
    change_allowances(&app, stack, given, true).await
}

pub(super) async fn disallow(
    State(app): State<App>,
    Path(stack): Path<String>,
    JsonBody(given): JsonBody<Allowances>,
) -> HandlerResult {
    change_allowances(&app, stack, given, false).await
}

async fn change_allowances(app: &App, stack: String, given: Allowances, adds: bool) -> HandlerResult {
    Caller::note(|entry| {
        entry.fields =
            given.iter().flat_map(|(kind, values)| values.iter().map(move |value| format!("{kind}={value}"))).collect()
    });
    app.backend.users.change_allowances(stack, given, adds).await?;
    response::empty(StatusCode::NO_CONTENT)
}
