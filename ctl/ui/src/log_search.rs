//! Searches the logs of a service or a stack in a time range, including those of removed tasks. The nodes filter the
//! lines. Only the last matches are kept, and the search ends if the browser leaves.

use std::collections::VecDeque;
use std::sync::Arc;

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use futures_util::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use shoal_client::services::fetch;
use shoal_client::{Client, task_logs};
use shoal_console::error::Error;

use crate::api::{App, checked_id};
use crate::failure::{Failure, describe};
use crate::limits::{SEARCH_LINES_MAX, SEARCH_SERVICES_AT_ONCE};
use crate::logs::{Entry, Line, LogReader, logs_call};

/// The query of a search. It names either a service or a stack.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Search {
    service: Option<String>,
    stack: Option<String>,
    /// Unix seconds, like `until`.
    since: u64,
    until: Option<u64>,
    /// The pattern that lines must match. An empty one matches all.
    #[serde(default)]
    grep: String,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct SearchResult {
    /// The last of the matches, oldest first.
    lines: VecDeque<Line>,
    is_truncated: bool,
    /// Why matches may be missing.
    errors: Vec<String>,
}

pub(crate) async fn search(
    State(app): State<Arc<App>>,
    query: Result<Query<Search>, QueryRejection>,
) -> Result<Response, Failure> {
    let Query(search) = query?;
    let services = match (&search.service, &search.stack) {
        (Some(service), None) => vec![checked_id(service)?.to_owned()],
        (None, Some(stack)) => app.hub.model().services_of(stack),
        _ => {
            return Err(Failure::new(
                StatusCode::BAD_REQUEST,
                "name either a service or a stack",
            ));
        }
    };
    if services.is_empty() {
        return Err(Failure::new(
            StatusCode::NOT_FOUND,
            "the stack has no services: search a removed one by its name",
        ));
    }
    if search.until.is_some_and(|until| until < search.since) {
        return Err(Failure::new(
            StatusCode::BAD_REQUEST,
            "the time range ends before it begins",
        ));
    }

    let searches = stream::iter(services).map(|service| search_service(&app.client, service, &search));
    let mut results = searches.buffer_unordered(SEARCH_SERVICES_AT_ONCE);
    let mut all = SearchResult::default();
    while let Some(found) = results.next().await {
        all.merge(found?);
    }
    Ok(Json(all).into_response())
}

/// Fails only if the daemon refuses the search. Any other error is part of the result.
async fn search_service(client: &Client, service: String, search: &Search) -> Result<SearchResult, Failure> {
    let mut found = SearchResult::default();
    match read(client, &service, search, &mut found).await {
        Ok(()) => {}
        Err(refusal @ Error::Api { status: 400 | 403, .. }) => return Err(refusal.into()),
        Err(Error::Unsupported { .. }) => {
            return Err(Failure::new(
                StatusCode::NOT_IMPLEMENTED,
                "upgrade the daemon to search logs",
            ));
        }
        Err(error) => found.errors.push(format!("{service}: {}", describe(&error))),
    }
    Ok(found)
}

/// Adds a service's matching lines to `found`, which keeps them even if a later error ends the search.
async fn read(client: &Client, name: &str, search: &Search, found: &mut SearchResult) -> Result<(), Error> {
    let service = match fetch(client, name).await {
        // The nodes may have kept the logs of a service that was removed.
        Err(Error::Api { status: 404, .. }) => None,
        result => Some(result?),
    };
    // Without a pattern, the daemon would apply `tail` before the time range. So an empty search sends `^`, which
    // matches every line.
    let pattern = if search.grep.is_empty() { "^" } else { &search.grep };
    // One line beyond the limit shows that there are too many.
    let tail = SEARCH_LINES_MAX + 1;
    let call = logs_call(client, name)
        .query("archived", "1")
        .query("ordered", "1")
        .query("batched", "1")
        .query("since", search.since.to_string())
        .query_if("until", search.until.map(|time| time.to_string()))
        .query("grep", pattern)
        .query("tail", tail.to_string());
    let response = call.response().await?;
    // An older daemon ignores the pattern, and would return lines that do not match.
    if !task_logs::is_filtered(&response) {
        return Err(Error::Unsupported {
            action: "search the logs",
        });
    }
    let mut reader = LogReader::new(response.into_body(), service);
    while let Some(entry) = reader.next().await? {
        match entry {
            Entry::Line(line) => {
                found.lines.push_back(line);
                found.trim();
            }
            Entry::Notice { error } => found.errors.push(error),
        }
    }
    Ok(())
}

impl SearchResult {
    fn merge(&mut self, other: Self) {
        self.is_truncated |= other.is_truncated;
        self.lines.extend(other.lines);
        self.lines.make_contiguous().sort_by_key(|line| line.time);
        self.trim();
        self.errors.extend(other.errors);
        self.errors.sort();
        self.errors.dedup();
    }

    /// Drops the oldest lines beyond the limit.
    fn trim(&mut self) {
        self.is_truncated |= self.lines.len() > SEARCH_LINES_MAX;
        self.lines.drain(..self.lines.len().saturating_sub(SEARCH_LINES_MAX));
    }
}
