//! Describes requests for the audit log, and serves that log. An entry names the fields that a request changes, but
//! omits their values, which may be secret. The exception is the command line of an exec or a one-off task, which is
//! recorded with its arguments.

use axum::http::{Method, StatusCode, Uri};
use axum::response::Response;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use shoal_syntax::access::DENIED;

use super::app::App;
use super::call::Call;
use super::endpoint::Endpoint;
use super::params::Params;
use super::response::{self, HandlerResult};
use crate::limits::{AUDIT_ENTRIES, AUDIT_ENTRIES_MAX, UNREADABLE_FIELDS_MAX};
use crate::types::{AuditEntry, AuditResult, ExecCreateRequest, OneOffSpec, decode_partial};
use crate::{ApiError, AuditQuery, Caller};

/// The query parameters that say what a request does, and that hold no credentials.
const RECORDED_PARAMETERS: [&str; 10] = [
    "path", "port", "node", "at", "force", "rollback", "signal", "scope", "repo", "tag",
];

/// The query parameters that name the object of a request whose path does not.
const OBJECT_PARAMETERS: [&str; 4] = ["name", "fromImage", "t", "container"];

/// Adds to the audit entry what a request's body says: the command that it runs, or the name of the object that it
/// creates. The body is decoded as its handler decodes it, so that a client cannot hide either by writing a key in
/// another case.
pub(super) fn note_body(endpoint: &Endpoint, body: &[u8]) {
    if endpoint.method != Method::POST {
        return;
    }
    match endpoint.path {
        "/containers/{id}/exec" => {
            let exec: ExecCreateRequest = decode(body);
            note_command(
                &exec.cmd,
                &[("Privileged", exec.privileged), ("User", !exec.user.is_empty())],
            );
        }
        "/shoal/services/{id}/run" => {
            let run: OneOffSpec = decode(body);
            let options = [
                ("Privileged", run.privileged),
                ("User", !run.user.is_empty()),
                ("Image", !run.image.is_empty()),
            ];
            note_command(&run.args, &options);
        }
        // A container's name is in the query.
        "/containers/create" => {}
        path if path.ends_with("/create") || path == "/shoal/users" => {
            Caller::note(|entry| entry.object = decode::<NamedObject>(body).name);
        }
        _ => {}
    }
}

/// The part of a create request that names the new object.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct NamedObject {
    name: String,
}

/// Returns the default value for a body that cannot be decoded. The handler reports that error.
fn decode<T: DeserializeOwned + Default>(body: &[u8]) -> T {
    decode_partial(body, UNREADABLE_FIELDS_MAX)
        .map(|(value, _)| value)
        .unwrap_or_default()
}

/// Notes a command, and the names of those of its `options` that are set.
fn note_command(command: &[String], options: &[(&str, bool)]) {
    Caller::note(|entry| {
        entry.detail = command.join(" ");
        entry.fields = options
            .iter()
            .filter(|(_, is_set)| *is_set)
            .map(|(name, _)| (*name).to_owned())
            .collect();
    });
}

/// What became of a request.
pub(super) struct Outcome<'a> {
    status: StatusCode,
    result: AuditResult,
    /// Why the request was refused. Empty if it was not, or if no reason is known.
    refusal: &'a str,
}

impl<'a> Outcome<'a> {
    /// An upload that has begun.
    pub(super) const STARTED: Self = Self {
        status: StatusCode::CONTINUE,
        result: AuditResult::Started,
        refusal: "",
    };

    /// Judges the response that `caller` gets. Status 403 is a refusal, except for an administrator, who lacks no
    /// right.
    pub(super) fn of(response: &'a Response, caller: &Caller) -> Self {
        let status = response.status();
        let denial = response
            .extensions()
            .get::<ApiError>()
            .and_then(|error| error.message.strip_prefix(DENIED));
        let is_forbidden = status == StatusCode::FORBIDDEN && !caller.is_admin();
        let result = if denial.is_some() || is_forbidden {
            AuditResult::Refused
        } else if status >= StatusCode::BAD_REQUEST {
            AuditResult::Failed
        } else {
            AuditResult::Ok
        };
        Self {
            status,
            result,
            refusal: denial.unwrap_or_default(),
        }
    }

    pub(super) fn is_refusal(&self) -> bool {
        self.result == AuditResult::Refused
    }
}

/// Returns the audit entry of a request. `object` is from its path, and `notes` has what its handler has noted.
pub(super) fn entry(
    endpoint: &Endpoint,
    object: &str,
    uri: &Uri,
    notes: AuditEntry,
    outcome: &Outcome<'_>,
) -> AuditEntry {
    let params = Params::of(uri);
    // The object is the first that is set of: the handler's note, the path's parameter, and the query's parameters.
    let mut names = vec![notes.object.as_str(), object];
    names.extend(OBJECT_PARAMETERS.map(|name| params.text(name)));
    let object = names
        .into_iter()
        .find(|name| !name.is_empty())
        .unwrap_or_default()
        .to_owned();

    let mut details = vec![notes.detail];
    for name in RECORDED_PARAMETERS {
        if !params.text(name).is_empty() {
            details.push(format!("{name}={}", params.all(name).join(",")));
        }
    }
    details.push(outcome.refusal.to_owned());
    details.retain(|detail| !detail.is_empty());

    AuditEntry {
        action: endpoint.action(),
        object,
        detail: details.join("; "),
        result: outcome.result,
        status: outcome.status.as_u16(),
        ..notes
    }
}

/// Parses the parameters that select audit entries.
fn query(params: &Params) -> Result<AuditQuery, ApiError> {
    let result = match params.text("result") {
        "" => None,
        text => Some(AuditResult::parse(text).ok_or_else(|| {
            ApiError::invalid_parameter(format!("invalid result {text:?}: use ok, started, failed or refused"))
        })?),
    };
    let limit = params.number("limit")?.unwrap_or(AUDIT_ENTRIES);
    if !(1..=AUDIT_ENTRIES_MAX).contains(&limit) {
        return Err(ApiError::invalid_parameter(format!(
            "invalid limit {limit}: use 1 to {AUDIT_ENTRIES_MAX}, and until for earlier entries"
        )));
    }
    Ok(AuditQuery {
        user: params.text("user").to_owned(),
        object: params.text("object").to_owned(),
        action: params.text("action").to_owned(),
        result,
        since: params.time("since")?,
        until: params.time("until")?,
        limit,
        with_copies: false,
    })
}

/// Returns the merged logs of all nodes.
pub(super) async fn of_swarm(app: &App, call: &Call) -> HandlerResult {
    let query = query(&call.params)?;
    let query_string = call.request.uri().query().unwrap_or_default();
    response::json(&app.backend.audit.swarm_entries(query, query_string).await?)
}

/// Returns this node's log.
pub(super) async fn of_node(app: &App, call: &Call) -> HandlerResult {
    let query = AuditQuery {
        with_copies: call.params.flag("copies"),
        ..query(&call.params)?
    };
    response::json(&app.backend.audit.node_entries(query).await?)
}
