//! Handlers for users, sign-ins and the allowances of stacks.

use std::time::Duration;

use axum::http::StatusCode;
use shoal_syntax::access::{Allowances, Rights};

use super::app::App;
use super::call::Call;
use super::params::Params;
use super::response::{self, HandlerResult};
use crate::types::{LoginRequest, User};
use crate::{ApiError, Caller, UserChange};

pub(super) async fn whoami(_: &App, _: &Call) -> HandlerResult {
    let caller = Caller::current();
    response::json(&User {
        name: caller.name.clone(),
        rights: caller.rights.clone(),
        ..User::default()
    })
}

pub(super) async fn sign_in(app: &App, call: &Call) -> HandlerResult {
    let request: LoginRequest = call.json()?;
    response::json(&app.backend.users.sign_in(request).await?)
}

pub(super) async fn list(app: &App, _: &Call) -> HandlerResult {
    response::json(&app.backend.users.list_users().await?)
}

fn lifetime(params: &Params) -> Result<Option<Duration>, ApiError> {
    Ok(params.number("lifetime")?.map(Duration::from_secs))
}

pub(super) async fn create(app: &App, call: &Call) -> HandlerResult {
    let user: User = call.json()?;
    note_rights(&user.rights);
    response::json_with(
        StatusCode::CREATED,
        &app.backend.users.create_user(user, lifetime(&call.params)?).await?,
    )
}

pub(super) async fn renew(app: &App, call: &Call) -> HandlerResult {
    let lifetime = lifetime(&call.params)?;
    response::json(&app.backend.users.renew_user(call.object().to_owned(), lifetime).await?)
}

pub(super) async fn remove(app: &App, call: &Call) -> HandlerResult {
    change(app, call.object(), UserChange::Remove).await
}

pub(super) async fn grant(app: &App, call: &Call) -> HandlerResult {
    let rights: Rights = call.json()?;
    if rights == Rights::default() {
        return Err(ApiError::invalid_parameter("nothing to grant: set Roles or Build"));
    }
    note_rights(&rights);
    change(app, call.object(), UserChange::Grant(rights)).await
}

pub(super) async fn revoke(app: &App, call: &Call) -> HandlerResult {
    let scopes = call.params.all("scope");
    let build = call.params.flag("build");
    if scopes.is_empty() && !build {
        return Err(ApiError::invalid_parameter("nothing to revoke: set scope or build"));
    }
    // The scopes reach the audit entry as query parameters, so only the right to build is noted here.
    note_rights(&Rights {
        build,
        ..Rights::default()
    });
    change(app, call.object(), UserChange::Revoke { scopes, build }).await
}

/// Names the rights in the request's audit entry.
fn note_rights(rights: &Rights) {
    let mut fields: Vec<String> = rights
        .roles
        .iter()
        .map(|(scope, role)| format!("{scope}={role}"))
        .collect();
    if rights.build {
        fields.push("build".to_owned());
    }
    Caller::note(|entry| entry.fields = fields);
}

async fn change(app: &App, name: &str, change: UserChange) -> HandlerResult {
    app.backend.users.change_user(name.to_owned(), change).await?;
    response::empty(StatusCode::NO_CONTENT)
}

pub(super) async fn allowances(app: &App, call: &Call) -> HandlerResult {
    response::json(&app.backend.users.allowances(call.object()).await?)
}

pub(super) async fn allow(app: &App, call: &Call) -> HandlerResult {
    let given: Allowances = call.json()?;
    change_allowances(app, call.object(), given, true).await
}

pub(super) async fn disallow(app: &App, call: &Call) -> HandlerResult {
    let given: Allowances = call.json()?;
    change_allowances(app, call.object(), given, false).await
}

/// Notes the allowances in the audit entry. Adds them to the stack if `adds` is set, and otherwise removes them.
async fn change_allowances(app: &App, stack: &str, given: Allowances, adds: bool) -> HandlerResult {
    Caller::note(|entry| {
        entry.fields = given
            .iter()
            .flat_map(|(kind, values)| values.iter().map(move |value| format!("{kind}={value}")))
            .collect()
    });
    app.backend
        .users
        .change_allowances(stack.to_owned(), given, adds)
        .await?;
    response::empty(StatusCode::NO_CONTENT)
}
