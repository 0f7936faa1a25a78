//! Describes requests for the audit log, and serves that log. No value from a spec enters it.

use axum::http::{Method, StatusCode, Uri};
use serde::Deserialize;

use super::app::App;
use super::call::Call;
use super::endpoint::Endpoint;
use super::params::Params;
use super::response::{self, HandlerResult};
use crate::limits::{AUDIT_ENTRIES, AUDIT_ENTRIES_MAX, UNREADABLE_FIELDS_MAX};
use crate::types::{AuditEntry, ExecCreateRequest, OneOffSpec, decode_partial};
use crate::{ApiError, AuditQuery, Caller};

/// The query parameters that say what a request does, and that hold no credentials.
const RECORDED_PARAMETERS: [&str; 10] =
    ["path", "port", "node", "at", "force", "rollback", "signal", "scope", "repo", "tag"];

/// Notes the name of a new object, or a command. That is decoded as its handler does, so no body can hide it.
pub(super) fn note_body(endpoint: &Endpoint, body: &[u8]) {
    #[derive(Default, Deserialize)]
    #[serde(rename_all = "PascalCase", default)]
    struct Named {
        name: String,
    }
    fn decode<T: serde::de::DeserializeOwned + Default>(body: &[u8]) -> T {
        decode_partial(body, UNREADABLE_FIELDS_MAX).map(|(value, _)| value).unwrap_or_default()
    }
    let verb = if endpoint.method == Method::POST { endpoint.path.rsplit('/').next() } else { None };
    let (command, privileged, user, image) = match verb {
        Some("exec") => {
            let ExecCreateRequest { cmd, privileged, user, .. } = decode(body);
            (cmd, privileged, user, String::new())
        }
        Some("run") => {
            let OneOffSpec { args, privileged, user, image, .. } = decode(body);
            (args, privileged, user, image)
        }
        Some("create" | "users") if endpoint.path != "/containers/create" => {
            return Caller::note(|entry| entry.object = decode::<Named>(body).name);
        }
        _ => return,
    };
    Caller::note(|entry| {
        entry.detail = command.join(" ");
        let options = [("Privileged", privileged), ("User", !user.is_empty()), ("Image", !image.is_empty())];
        entry.fields = options.iter().filter(|(_, is_set)| *is_set).map(|(name, _)| (*name).to_owned()).collect();
    });
}

pub(super) fn entry(
    endpoint: &Endpoint,
    object: &str,
    uri: &Uri,
    notes: AuditEntry,
    status: StatusCode,
    refusal: Option<&str>,
) -> AuditEntry {
    let params = Params::of(uri);
    let objects = [&notes.object, object]
        .into_iter()
        .chain(["name", "fromImage", "t", "container"].map(|name| params.text(name)));
    let object = objects.into_iter().find(|text| !text.is_empty()).unwrap_or_default().to_owned();
    let given = RECORDED_PARAMETERS
        .iter()
        .filter(|name| !params.text(name).is_empty())
        .map(|name| format!("{name}={}", params.all(name).join(",")));
    let details: Vec<String> = [notes.detail]
        .into_iter()
        .chain(given)
        .chain(refusal.map(str::to_owned))
        .filter(|text| !text.is_empty())
        .collect();
    let result = match refusal {
        Some(_) => "refused",
        None if status >= StatusCode::BAD_REQUEST => "failed",
        None if status == StatusCode::CONTINUE => "started",
        None => "ok",
    };
    AuditEntry {
        action: endpoint.action(),
        object,
        detail: details.join("; "),
        result: result.to_owned(),
        status: status.as_u16(),
        ..notes
    }
}

fn query(params: &Params) -> Result<AuditQuery, ApiError> {
    let [user, object, action, result] =
        ["user", "object", "action", "result"].map(|name| params.text(name).to_owned());
    if !matches!(result.as_str(), "" | "ok" | "started" | "failed" | "refused") {
        return Err(ApiError::invalid_parameter(format!(
            "invalid result {result:?}: use ok, started, failed or refused"
        )));
    }
    let limit = params.number("limit")?.unwrap_or(AUDIT_ENTRIES);
    if !(1..=AUDIT_ENTRIES_MAX).contains(&limit) {
        return Err(ApiError::invalid_parameter(format!(
            "invalid limit {limit}: use 1 to {AUDIT_ENTRIES_MAX}, and until for earlier entries"
        )));
    }
    Ok(AuditQuery {
        user,
        object,
        action,
        result,
        since: params.time("since")?,
        until: params.time("until")?,
        limit,
        with_copies: false,
    })
}

pub(super) async fn of_swarm(app: &App, call: &Call) -> HandlerResult {
    response::json(
        &app.backend.audit.swarm_entries(query(&call.params)?, call.request.uri().query().unwrap_or_default()).await?,
    )
}

pub(super) async fn of_node(app: &App, call: &Call) -> HandlerResult {
    let query = AuditQuery { with_copies: call.params.flag("copies"), ..query(&call.params)? };
    response::json(&app.backend.audit.node_entries(query).await?)
}
