//! Keeps the dashboard's model current: follows the daemon's events and refetches the objects that they name.
//!
//! It subscribes before it lists, so no change falls between the two. An event marks objects as *stale*, which means
//! that they must be refetched. Some objects change without an event, so while a browser is connected, a *poll* marks
//! them as stale every `POLL_INTERVAL`. An occasional full *reload* repairs whatever both have missed.
//!
//! Requests are made one at a time, so that they share one ssh connection.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;

use shoal_api::types::{self, TaskState, User};
use shoal_client::stream::JsonStream;
use shoal_client::{Client, Filters};
use shoal_console::error::Error;
use shoal_syntax::access::{Rights, UserRole, WHOLE_SWARM};
use time::OffsetDateTime;
use tokio::sync::Notify;
use tokio::task::block_in_place;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::failure::describe;
use crate::hub::Hub;
use crate::limits::{
    COALESCE, EVENT_SEED, POLL_INTERVAL, READ_SLOW, READ_TIMEOUT, RELOAD_INTERVAL_MIN, RELOAD_REST_FACTOR, REST_MAX,
    RETRY_BACKOFF,
};
use crate::stale::{Selection, Stale};
use crate::view::{Node, Service, Task, TaskRecord};

/// Follows the daemon, and reconnects with backoff.
pub(crate) async fn follow(client: Client, hub: Arc<Hub>) -> Infallible {
    let mut delays = RETRY_BACKOFF.start();
    loop {
        let started = Instant::now();
        let Err(error) = follow_once(&client, &hub).await;
        // The daemon ends the stream of a client that lags. So a failure after a long connection is not shown to the
        // user, and is retried soon. Only an attempt that fails quickly is reported.
        if started.elapsed() > RETRY_BACKOFF.longest {
            delays.reset();
        } else {
            hub.publish(Some(describe(&error)));
        }
        sleep(delays.advance()).await;
    }
}

/// Subscribes to events, and keeps the model current until the connection fails.
async fn follow_once(client: &Client, hub: &Arc<Hub>) -> Result<Infallible, Error> {
    let events = patiently(hub, subscribe(client, hub)).await?;
    let wake = Arc::new(Notify::new());
    // A task of its own keeps reading while a long list is decoded.
    let reader = AbortOnDropHandle::new(shoal_spawn::spawn(read_events(
        events,
        Arc::clone(hub),
        Arc::clone(&wake),
    )));
    tokio::select! {
        ended = reader => ended.unwrap_or_else(|error| Err(stream_error(&error.to_string()))),
        failed = keep_current(client, hub, &wake) => failed,
    }
}

/// Requests the events after the last one that the model has seen.
async fn subscribe(client: &Client, hub: &Hub) -> Result<JsonStream, Error> {
    let last_event_time = hub.model().last_event_time;
    // Start one nanosecond after the last event, so that it is not sent again.
    let since = match last_event_time.map(|time| time.saturating_add(1)) {
        Some(nanos) => format!("{}.{:09}", nanos / 1_000_000_000, nanos % 1_000_000_000),
        None => (OffsetDateTime::now_utc() - EVENT_SEED).unix_timestamp().to_string(),
    };
    // The daemon sends task events only if a `type` filter names them.
    let filters = Filters::from([(
        "type".to_owned(),
        EVENT_TYPES.map(|kind| (kind.to_owned(), true)).into(),
    )]);
    let response = client
        .get("/events", ACTION)
        .query("since", since)
        .filters(&filters)
        .response()
        .await?;
    Ok(JsonStream::new(response.into_body(), ACTION))
}

async fn read_events(mut events: JsonStream, hub: Arc<Hub>, wake: Arc<Notify>) -> Result<Infallible, Error> {
    while let Some(event) = events.next().await? {
        hub.model().observe(event);
        wake.notify_one();
    }
    Err(stream_error("the daemon ended the event stream"))
}

/// Loads the swarm, and then refetches stale objects until the connection fails.
async fn keep_current(client: &Client, hub: &Hub, wake: &Notify) -> Result<Infallible, Error> {
    let mut next_reload = Instant::now();
    let mut next_poll = Instant::now();
    let mut delays = RETRY_BACKOFF.start();
    loop {
        let started = Instant::now();
        if started >= next_poll {
            next_poll = started + POLL_INTERVAL;
            poll(hub);
        }
        let stale = std::mem::take(&mut hub.model().stale);
        let is_reload = started >= next_reload;
        match patiently(hub, update_model(client, hub, stale, is_reload)).await {
            Ok(()) => hub.publish_current(),
            // The daemon still answers, for example that there is no leader, so keep the event stream.
            Err(Error::Api { status, message, .. }) => {
                // In a refetch, a 404 only means that a service was removed between two requests, so it is not shown.
                if status != 404 || is_reload {
                    hub.publish(Some(message));
                }
                // The list of stale objects has been taken, so only a full reload makes the model current again.
                next_reload = started;
                sleep(delays.advance()).await;
                continue;
            }
            Err(error) => return Err(error),
        }
        delays.reset();
        let finished = Instant::now();
        let duration = started.elapsed();
        if is_reload {
            next_reload = finished + RELOAD_INTERVAL_MIN.max(duration * RELOAD_REST_FACTOR);
        }
        wait_for_event_or_poll(wake, next_poll).await;
        // Rest as long as the requests took, so that a busy swarm's leader does not spend all its time on them.
        sleep_until(finished + duration.min(REST_MAX)).await;
    }
}

/// Marks the objects that change without an event as stale, unless no browser is connected.
fn poll(hub: &Hub) {
    if hub.has_subscribers() {
        hub.model().mark_polled_objects_stale();
    }
}

/// Reloads the whole swarm if `is_reload`, and otherwise refetches only the `stale` objects.
async fn update_model(client: &Client, hub: &Hub, stale: Stale, is_reload: bool) -> Result<(), Error> {
    if is_reload {
        reload(client, hub).await
    } else {
        refetch(client, hub, stale).await
    }
}

/// Waits for an event or for the next poll. After an event it waits a little longer, so that a burst of events causes
/// only one refetch.
async fn wait_for_event_or_poll(wake: &Notify, next_poll: Instant) {
    tokio::select! {
        () = wake.notified() => sleep(COALESCE).await,
        () = sleep_until(next_poll) => {}
    }
}

/// Reads the user and the whole swarm. The daemon disconnects a user whose roles change, which causes a reload.
async fn reload(client: &Client, hub: &Hub) -> Result<(), Error> {
    let user = match client.get("/shoal/whoami", "identify the user").fetch::<User>().await {
        // A daemon without users allows everything.
        Err(Error::Api { status: 404, .. }) => User {
            rights: Rights::of(UserRole::Admin, WHOLE_SWARM),
            ..User::default()
        },
        result => result?,
    };
    hub.set_user(user);
    refetch(client, hub, Stale::ALL).await
}

/// Lists the objects that `stale` selects, and replaces that part of the model with the result.
async fn refetch(client: &Client, hub: &Hub, stale: Stale) -> Result<(), Error> {
    let Stale {
        nodes: stale_nodes,
        services: mut stale_services,
        tasks: mut stale_tasks,
    } = stale;
    if !stale_nodes.is_empty() {
        let call = client
            .get("/nodes", "list the nodes")
            .filters(&stale_nodes.filter("id"));
        let listed: Vec<types::Node> = call.fetch().await?;
        hub.model()
            .set_nodes(&stale_nodes, listed.into_iter().map(Node::from).collect());
    }
    if !stale_tasks.ids.is_empty() {
        let listed = match list_tasks(client, &stale_tasks.filters()).await {
            // One of the services in the filter was removed, which fails the request. Its tasks may be left, so list
            // them without a filter on services.
            Err(Error::Api { status: 404, .. }) => {
                stale_tasks.services = Selection::All;
                list_tasks(client, &stale_tasks.filters()).await?
            }
            result => result?,
        };
        // This adds the services of changed tasks to `stale_services`, so that their counts are refetched below.
        hub.model().set_tasks(&stale_tasks, listed, &mut stale_services);
    }
    if !stale_services.is_empty() {
        let listed = list_services(client, &stale_services).await?;
        hub.model().set_services(&stale_services, listed);
    }
    Ok(())
}

/// Lists services with their counts and the progress of their updates.
async fn list_services(client: &Client, selection: &Selection) -> Result<Vec<Service>, Error> {
    let call = client
        .get("/services", "list the services")
        .query("status", "true")
        .filters(&selection.filter("id"));
    let listed: Vec<types::Service> = call.fetch().await?;
    let mut services: Vec<Service> = listed.into_iter().map(Service::from).collect();
    let mut updating = Selection::default();
    for service in services.iter().filter(|service| service.is_updating()) {
        updating.insert(&service.id);
    }
    if updating.is_empty() {
        return Ok(services);
    }
    let mut filters = updating.filter("service");
    filters.insert("_up-to-date".to_owned(), [("true".to_owned(), true)].into());
    filters.insert("desired-state".to_owned(), [("running".to_owned(), true)].into());
    let tasks = list_tasks(client, &filters).await?;
    for service in services.iter_mut().filter(|service| service.is_updating()) {
        if let Some(update) = &mut service.update {
            let is_done = |task: &&Task| task.service == service.id && task.state == TaskState::Running;
            update.done = tasks.iter().filter(is_done).count();
        }
    }
    Ok(services)
}

pub(crate) async fn list_tasks(client: &Client, filters: &Filters) -> Result<Vec<Task>, Error> {
    let action = "list the tasks";
    let bytes = client.get("/tasks", action).filters(filters).bytes().await?;
    let records: Vec<TaskRecord> =
        block_in_place(|| serde_json::from_slice(&bytes)).map_err(|source| Error::InvalidResponse {
            action,
            source: source.into(),
        })?;
    Ok(records.into_iter().map(Task::from).collect())
}

/// Waits for requests to the daemon. If they are slow, tells the browsers; if they hang, fails.
async fn patiently<T>(hub: &Hub, requests: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let mut requests = pin!(requests);
    if let Ok(result) = timeout(READ_SLOW, &mut requests).await {
        return result;
    }
    // An error that the browsers already show says more, so it stays.
    let shown_error = hub.model().error.clone();
    hub.publish(shown_error.or_else(|| Some(NOT_RESPONDING.to_owned())));
    timeout(READ_TIMEOUT, requests)
        .await
        .unwrap_or_else(|_| Err(stream_error(NOT_RESPONDING)))
}

fn stream_error(message: &str) -> Error {
    Error::Stream {
        action: ACTION,
        message: message.to_owned(),
    }
}

const ACTION: &str = "follow the swarm's events";
const NOT_RESPONDING: &str = "the daemon is not responding";
const EVENT_TYPES: [&str; 9] = [
    "node",
    "service",
    "task",
    "network",
    "volume",
    "secret",
    "config",
    "container",
    "image",
];
