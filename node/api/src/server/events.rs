//! The event stream handler: past and live events, filtered and limited to the requested time range.

use std::sync::Arc;

use axum::body::Body;
use axum::http::{Request, Uri};
use bytes::Bytes;
use futures_util::future::Either;
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _};
use time::OffsetDateTime;
use tokio_util::codec::{FramedRead, LinesCodec};

use super::app::{App, Origin};
use super::call::Call;
use super::relay::body_reader;
use super::response::{self, HandlerResult};
use super::{json_stream, node_client, visible};
use crate::limits::NODE_RESPONSE_BYTES_MAX;
use crate::types::{EventMessage, Filters, Timestamp};
use crate::{ApiError, Caller, CallerKind, RemoteNode};

pub(super) async fn stream(app: &App, call: &Call) -> HandlerResult {
    let filters = call.params.filters(FILTERS)?;
    let since = call.params.time("since")?;
    let until = call.params.time("until")?;
    if let (Some(since), Some(until)) = (since, until)
        && until < since
    {
        return Err(ApiError::invalid_parameter(format!(
            "`since` time ({since}) cannot be after `until` time ({until})"
        )));
    }
    // With only `until`, the range starts at the oldest event. With neither, no past events are sent.
    let since = if until.is_some() {
        since.or(Some(Timestamp::ZERO))
    } else {
        since
    };
    let feed = app.backend.system.events(since).await?;

    let wants_past = since.is_some();
    let past: Vec<_> = feed
        .past
        .into_iter()
        .filter(|event| wants_past && within(event, since, until))
        .collect();
    let live = match until {
        None => Either::Left(feed.live),
        Some(until) => Either::Right(live_until(feed.live, until)),
    };
    let caller = Caller::current();
    // A task that uses the read-only API socket also gets the swarm's events. A worker fetches them from a manager.
    let needs_manager = caller.kind == CallerKind::Task && wants_swarm(&filters);
    let manager = if needs_manager {
        app.backend.access.manager()
    } else {
        None
    };
    let swarm_lines = match manager {
        Some(manager) => manager_lines(manager, call.request.uri(), until.is_none()).await?,
        None => futures_util::stream::empty().boxed(),
    };
    let origin = app.origin;
    let select = move |event| {
        let event = visible::event(&caller, event)?;
        // Another node gets only the swarm's events from here.
        let is_in_scope = origin == Origin::Client || event.scope == "swarm";
        (is_in_scope && matches(&filters, &event)).then_some(event)
    };
    let lines = futures_util::stream::iter(past.into_iter().map(Ok))
        .chain(live)
        .try_filter_map(move |event| std::future::ready(Ok(select(event))))
        .map(|event| response::json_line(&with_legacy_fields(event?)));
    let media_type = if call.version.before(52) {
        json_stream::DEFAULT
    } else {
        json_stream::negotiate(call.request.headers())
    };
    let records =
        futures_util::stream::select(lines, swarm_lines).map_ok(move |line| json_stream::frame(media_type, line));
    Ok(response::streaming(media_type, records, &app.shutdown))
}

/// Returns whether the filters let any of the swarm's events pass.
fn wants_swarm(filters: &Filters) -> bool {
    filters.matches_exact("scope", "swarm")
        && ["service", "task", "node", "network"]
            .iter()
            .any(|kind| filters.matches_exact("type", kind))
}

/// Repeats the client's request to a manager, and returns the events as lines of JSON. If the stream `is_endless`, its
/// end is reported as an error, so that the client reconnects.
async fn manager_lines(
    manager: Arc<dyn RemoteNode>,
    uri: &Uri,
    is_endless: bool,
) -> Result<BoxStream<'static, Result<Bytes, ApiError>>, ApiError> {
    let request = Request::get(uri)
        .body(Body::empty())
        .map_err(|error| ApiError::from_source(&error))?;
    let response = node_client::send(&*manager, request).await?;
    let lost = node_client::connection_lost(&*manager);
    if !response.status().is_success() {
        return Err(lost);
    }
    let final_error = if is_endless { Some(Err(lost.clone())) } else { None };
    let end = futures_util::stream::iter(final_error);
    let lines = FramedRead::new(
        body_reader(response),
        LinesCodec::new_with_max_length(NODE_RESPONSE_BYTES_MAX),
    );
    Ok(lines
        .map_ok(|line| Bytes::from(line + "\n"))
        .map_err(move |_| lost.clone())
        .chain(end)
        .boxed())
}

/// Returns whether the event's time is in the range, including both ends.
fn within(event: &EventMessage, since: Option<Timestamp>, until: Option<Timestamp>) -> bool {
    let time = i128::from(event.time_nano);
    since.is_none_or(|since| since.unix_nanos() <= time) && until.is_none_or(|until| time <= until.unix_nanos())
}

/// Returns the live events up to `until`. The stream ends at that time, but only after the earlier events that a slow
/// client has yet to read.
fn live_until(
    live: BoxStream<'static, Result<EventMessage, ApiError>>,
    until: Timestamp,
) -> impl Stream<Item = Result<EventMessage, ApiError>> {
    let events = futures_util::stream::unfold(live, move |mut live| async move {
        tokio::select! {
            biased;
            event = live.next() => Some((event?, live)),
            () = sleep_until(until) => None,
        }
    });
    events.try_filter(move |event| std::future::ready(within(event, None, Some(until))))
}

async fn sleep_until(until: Timestamp) {
    let left = until.0 - OffsetDateTime::now_utc();
    // A time in the past gives a zero duration.
    tokio::time::sleep(left.try_into().unwrap_or_default()).await;
}

/// Fills in the legacy fields that Docker dropped in API 1.52. Programs that send no version still read them.
fn with_legacy_fields(mut event: EventMessage) -> EventMessage {
    if event.kind == "container" || event.kind == "image" {
        event.status.clone_from(&event.action);
        event.id.clone_from(&event.actor.id);
    }
    if event.kind == "container"
        && let Some(image) = event.actor.attributes.get("image")
    {
        event.from.clone_from(image);
    }
    event
}

/// Returns whether an event passes all filters. Task events are a Shoal extension, so they are sent only if a `type`
/// filter asks for them.
fn matches(filters: &Filters, event: &EventMessage) -> bool {
    if event.kind == "task" && !filters.contains("type") {
        return false;
    }
    filters.matches_exact("type", &event.kind)
        && filters.matches_exact("scope", &event.scope)
        && filters.matches("event", |pattern| matches_action(pattern, &event.action))
        && filters.matches_labels("label", &event.actor.attributes)
        && filters.matches("image", |pattern| matches_image(pattern, event))
        && OBJECTS
            .iter()
            .all(|kind| filters.matches(kind, |pattern| matches_object(kind, pattern, event)))
}

/// Actions with a suffix (`exec_start: sh`, `health_status: healthy`) also match the part before the colon.
fn matches_action(pattern: &str, action: &str) -> bool {
    let can_have_suffix = ["health_status", "exec_create", "exec_start"].contains(&pattern);
    let matches_before_colon = action.strip_prefix(pattern).is_some_and(|tail| tail.starts_with(':'));
    pattern == action || (can_have_suffix && matches_before_colon)
}

/// Matches by ID, ID prefix or name. Task events, and those of volume records, also match by their service or
/// node.
fn matches_object(kind: &str, pattern: &str, event: &EventMessage) -> bool {
    let attribute_matches = |key: &str| {
        event
            .actor
            .attributes
            .get(key)
            .is_some_and(|value| value.starts_with(pattern))
    };
    match (kind, event.kind.as_str()) {
        ("service", "task" | "volume") => attribute_matches("service") || attribute_matches("service.id"),
        ("node", "task" | "volume") => attribute_matches("node.id"),
        (kind, event_kind) => event_kind == kind && (event.actor.id.starts_with(pattern) || attribute_matches("name")),
    }
}

/// Matches by image ID or name, with or without the tag. Container events match by the container's image.
fn matches_image(pattern: &str, event: &EventMessage) -> bool {
    let name = match event.kind.as_str() {
        "image" => event.actor.attributes.get("name"),
        "container" => event.actor.attributes.get("image"),
        _ => return false,
    };
    if event.kind == "image" && event.actor.id == pattern {
        return true;
    }
    let Some(name) = name else { return false };
    let without_digest = name.split_once('@').map_or(name.as_str(), |(name, _)| name);
    let without_tag = without_digest.rsplit_once(':').map(|(repository, _)| repository);
    name == pattern || without_digest == pattern || without_tag == Some(pattern)
}

/// The filter keys that select an object of the type with that name.
const OBJECTS: &[&str] = &[
    "config",
    "container",
    "daemon",
    "network",
    "node",
    "plugin",
    "secret",
    "service",
    "volume",
];

const FILTERS: &[&str] = &[
    "config",
    "container",
    "daemon",
    "event",
    "image",
    "label",
    "network",
    "node",
    "plugin",
    "scope",
    "secret",
    "service",
    "type",
    "volume",
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{EventActor, StringMap};

    fn event(kind: &str, action: &str, attributes: &[(&str, &str)]) -> EventMessage {
        EventMessage {
            kind: kind.into(),
            action: action.into(),
            scope: "local".into(),
            actor: EventActor {
                id: "0123456789ab".into(),
                attributes: attributes
                    .iter()
                    .map(|(k, v)| ((*k).into(), (*v).into()))
                    .collect::<StringMap>(),
            },
            ..EventMessage::default()
        }
    }

    #[test]
    fn filters_select_matching_events() {
        let start = event(
            "container",
            "start",
            &[("image", "10.0.0.1:5000/web:1"), ("name", "web.1"), ("tier", "a")],
        );
        let exec = event("container", "exec_start: sh", &[]);
        let pull = event("image", "pull", &[("name", "alpine:3")]);
        let pass = |filters: &str, event: &EventMessage| matches(&Filters::parse(filters).unwrap(), event);
        for (filters, pattern) in [
            (r#"{}"#, [true, true, true]),
            (r#"{"type":["image"]}"#, [false, false, true]),
            (r#"{"event":["exec_start","start"]}"#, [true, true, false]),
            (r#"{"event":["exec"]}"#, [false, false, false]),
            (r#"{"container":["web.1"]}"#, [true, false, false]),
            (r#"{"container":["0123"]}"#, [true, true, false]),
            (r#"{"image":["alpine"]}"#, [false, false, true]),
            (r#"{"image":["10.0.0.1:5000/web"]}"#, [true, false, false]),
            (r#"{"label":["tier=a"]}"#, [true, false, false]),
            (r#"{"label":["tier=a","none"]}"#, [false, false, false]),
            (r#"{"service":["0123"]}"#, [false, false, false]),
            (r#"{"scope":["swarm"]}"#, [false, false, false]),
        ] {
            assert_eq!(
                [pass(filters, &start), pass(filters, &exec), pass(filters, &pull)],
                pattern,
                "{filters}"
            );
        }
    }

    #[test]
    fn task_events_require_a_type_filter() {
        let task = event(
            "task",
            "update",
            &[("name", "web.1.ab"), ("service", "web"), ("node.id", "n1")],
        );
        let pass = |filters: &str| matches(&Filters::parse(filters).unwrap(), &task);
        assert!(!pass("{}") && !pass(r#"{"service":["web"]}"#));
        assert!(pass(r#"{"type":["task"]}"#) && pass(r#"{"type":["task","node"],"service":["web"],"node":["n1"]}"#));
        assert!(!pass(r#"{"type":["task"],"service":["db"]}"#));
    }

    #[tokio::test]
    async fn queued_events_are_delivered_after_the_time_range_has_ended() {
        let queued = [1, 3, 2].map(|time_nano| {
            Ok(EventMessage {
                time_nano,
                ..EventMessage::default()
            })
        });
        let live = futures_util::stream::iter(queued)
            .chain(futures_util::stream::pending())
            .boxed();
        let events = live_until(live, Timestamp::from_unix_nanos(2).unwrap());
        assert_eq!(
            events.map(|event| event.unwrap().time_nano).collect::<Vec<_>>().await,
            [1, 2]
        );
    }

    #[test]
    fn a_left_behind_volume_matches_its_service_and_node() {
        let volume = event(
            "volume",
            "left_behind",
            &[("name", "data"), ("service", "db"), ("node.id", "n1")],
        );
        let pass = |filters: &str| matches(&Filters::parse(filters).unwrap(), &volume);
        assert!(pass("{}") && pass(r#"{"service":["db"],"node":["n1"],"volume":["data"]}"#));
        assert!(!pass(r#"{"service":["web"]}"#));
    }

    #[test]
    fn legacy_fields_are_filled() {
        let start = with_legacy_fields(event("container", "start", &[("image", "web:1")]));
        assert_eq!(
            (start.status.as_str(), start.id.as_str(), start.from.as_str()),
            ("start", "0123456789ab", "web:1")
        );
        assert_eq!(with_legacy_fields(event("network", "create", &[])).status, "");
    }
}
