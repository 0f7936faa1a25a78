//! The API's event feed, which merges local events from the worker with swarm events from the managers.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use shoal_api::types::{EventActor, EventMessage, Timestamp};
use shoal_api::{ApiError, EventFeed};
use shoal_engine::events::{LocalEvent, LocalEventKind};
use shoal_spawn::spawn_blocking;
use shoal_syntax::human::counted;
use shoal_worker::WorkerHandle;
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;

use crate::events::EventBus;

/// Returns the stream of new events and, if `since` is given, the past events, sorted by time.
pub(super) async fn event_feed(
    worker: &WorkerHandle,
    bus: &EventBus,
    since: Option<Timestamp>,
) -> Result<EventFeed, ApiError> {
    let read_error = |error: &dyn std::error::Error| ApiError::system(format!("failed to read past events: {error}"));
    let local = worker.events();
    let swarm = bus.subscribe().map_err(|error| read_error(&error))?;
    let (past, swarm_live) = match since {
        None => (Vec::new(), swarm.live),
        Some(since) => {
            let since_nanos = i64::try_from(since.unix_nanos()).unwrap_or(i64::MIN);
            let read = spawn_blocking(move || swarm.since(since_nanos)).await;
            let (mut past, live) = read
                .map_err(|error| read_error(&error))?
                .map_err(|error| read_error(&error))?;
            past.extend(local.past.into_iter().map(Arc::unwrap_or_clone).map(local_message));
            past.sort_by_key(|event| event.time_nano);
            (past, live)
        }
    };
    let live = stream::select(
        messages(local.live, local_message),
        messages(swarm_live, |event| *event),
    )
    .boxed();
    Ok(EventFeed { past, live })
}

/// Converts a broadcast channel to an event stream. A client that lags gets an error and the stream ends, so that it
/// can resume with `since`.
fn messages<T: Clone + Send + 'static>(
    live: broadcast::Receiver<T>,
    message: impl Fn(T) -> EventMessage + Send + Copy + 'static,
) -> BoxStream<'static, Result<EventMessage, ApiError>> {
    // The state is `None` after an error, which ends the stream.
    let next = move |state: Option<broadcast::Receiver<T>>| async move {
        let mut live = state?;
        match live.recv().await {
            Ok(event) => Some((Ok(message(event)), Some(live))),
            Err(RecvError::Lagged(missed)) => {
                let text = format!(
                    "dropped {} because the client is reading too slowly; reconnect with `since`",
                    counted(missed, "event")
                );
                Some((Err(ApiError::system(text)), None))
            }
            Err(RecvError::Closed) => Some((Err(ApiError::system("some events were lost; reconnect")), None)),
        }
    };
    stream::unfold(Some(live), next).boxed()
}

fn local_message(event: LocalEvent) -> EventMessage {
    let kind = match event.kind {
        LocalEventKind::Builder => "builder",
        LocalEventKind::Container => "container",
        LocalEventKind::Image => "image",
        LocalEventKind::Network => "network",
        LocalEventKind::Plugin => "plugin",
        LocalEventKind::Volume => "volume",
    };
    let seconds = event.time.0.div_euclid(1_000_000_000);
    let attributes: BTreeMap<String, String> = event.attributes;
    EventMessage {
        kind: kind.to_owned(),
        action: event.action,
        actor: EventActor {
            id: event.id,
            attributes: attributes.into_iter().collect(),
        },
        scope: "local".to_owned(),
        time: seconds,
        time_nano: event.time.0,
        ..EventMessage::default()
    }
}
