//! Sends a request to a task, and passes the response back.
//!
//! A request is tried again only if none of it was sent, or if its method is idempotent and it has no body. One that
//! was sent may have crashed its task, so it goes to another replica only if that task has been stopped or lost.
//!
//! During a canary release, a service has two *sides*: the stable version and the canary. The *comparison* assigns each
//! request to a side, and the request's *observation* reports how it went. An *upstream* is one side's tasks, a *lease*
//! is one request's use of a task, and a *session* is the value of the cookie that ties a client to a task or a side.

use std::error::Error;
use std::future::poll_fn;
use std::io::ErrorKind;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Context;
use std::time::Instant;

use hyper::body::{Body as _, Incoming};
use hyper::header::{CONTENT_LENGTH, HOST, HeaderValue, SET_COOKIE, TRANSFER_ENCODING};
use hyper::upgrade::OnUpgrade;
use hyper::{HeaderMap, Request, Response, StatusCode, Uri, Version};
use hyper_util::rt::TokioIo;
use shoal_proto::model::{FailureKind, Side};
use tokio::time::timeout_at;

use crate::activity::OpenRequest;
use crate::body::{Body, BodyError, Guard};
use crate::canary::{Observation, requested_side};
use crate::failures::Failure;
use crate::gauge::Measured;
use crate::headers;
use crate::limits::{ATTEMPTS_MAX, CONNECT_TIME, FRESH_TIME, WAKE_TIME};
use crate::lock;
use crate::stats::{Counters, Record};
use crate::table::Rule;
use crate::upstream::{Backend, Lease, Upstream, connect_fault};

/// What must live until the body of a response has been sent.
#[derive(Debug, Default)]
pub(crate) struct Guards {
    lease: Option<Lease>,
    observation: Option<Observation>,
    /// Counts the request as open, for autoscaling.
    measured: Option<Measured>,
    pub(crate) request: Option<OpenRequest>,
    /// The counters of the route, if a body that is cut short counts as a failure.
    pub(crate) route: Option<Arc<Counters>>,
}

impl Guard for Guards {
    fn on_wait(&mut self, context: &mut Context<'_>) {
        if let Some(observation) = &mut self.observation {
            observation.on_wait(context);
        }
    }

    fn on_frame(&mut self) {
        if let Some(observation) = &mut self.observation {
            observation.on_frame();
        }
    }

    fn on_broken(&mut self) {
        let is_fault_of_task = true;
        Observation::abort(&mut self.observation, is_fault_of_task);
        if let Some(route) = self.route.take()
            && let Some(lease) = &self.lease
        {
            route.add_truncated();
            lock(&route.failures).add(Failure {
                at: Instant::now(),
                kind: FailureKind::Truncated,
                request: None,
                task: Some(lease.backend.counters.name.clone()),
                client: None,
            });
            lease.backend.counters.add_truncated();
        }
    }
}

pub(crate) type Reply = Response<Body<Guards>>;

/// The client's side of a WebSocket or another upgrade, and the protocols that it offers.
pub(crate) type Upgrade = (OnUpgrade, HeaderValue);

/// Forwards one request to a task of its route.
pub(crate) struct Forward<'a> {
    pub(crate) rule: &'a Rule,
    pub(crate) thread: usize,
    /// Collects the request's details for the statistics and the access log.
    pub(crate) record: &'a mut Record,
    pub(crate) upgrade: Option<Upgrade>,
}

impl<'a> Forward<'a> {
    /// Chooses between the stable version and the canary, sends the request, and prepares the response for the client.
    pub(crate) async fn run(mut self, mut request: Request<Body>) -> Result<Reply, StatusCode> {
        self.adapt_to_task_protocol(&mut request)?;
        let rule = self.rule;
        let mut measured = rule.gauge.as_ref().map(|gauge| gauge.open(rule.can_sleep));
        let requested = if rule.canary.is_some() {
            requested_side(request.headers())?
        } else {
            None
        };
        // A request that asks for a side takes no part in the comparison of the versions.
        let comparison = match &rule.canary {
            Some((split, canary)) if requested.is_none() && split.is_active(canary) => Some((split, canary)),
            _ => None,
        };
        // A sticky cookie names a task, and so also a version. Only a route without one needs the comparison's cookie.
        let cookie = rule.cookie.as_ref().or(comparison.map(|(split, _)| &split.cookie));
        let session = cookie.and_then(|name| headers::cookie(request.headers(), name));
        let mut observation =
            comparison.and_then(|(split, canary)| split.choose(&rule.upstream, canary, session.as_deref()));
        let side = requested.or(observation.as_ref().map(|observation| observation.side));
        let upstream = match &rule.canary {
            Some((_, canary)) if side == Some(Side::Canary) => canary,
            _ => &rule.upstream,
        };
        let sent = self.send(request, upstream, session.as_deref(), &mut observation).await;
        let (mut response, lease) =
            sent.inspect_err(|status| Observation::abort(&mut observation, status.is_server_error()))?;
        if let Some(observation) = &mut observation {
            observation.on_response(response.status(), response.headers());
        }
        adapt_to_client_connection(&mut response, self.upgrade, &lease, &mut measured)?;
        // A session must not get stuck on a canary that fails.
        let may_stick = observation.is_none() || !response.status().is_server_error();
        if let Some(name) = cookie
            && may_stick
        {
            let value = match comparison {
                Some((split, _)) if rule.cookie.is_none() => {
                    let served_side = observation.as_ref().map(|observation| observation.side);
                    split.cookie_value(served_side.unwrap_or(Side::Stable))
                }
                _ => lease.backend.session.clone(),
            };
            if session.as_ref() != Some(&value) {
                set_cookie(response.headers_mut(), name, &value, rule)?;
            }
        }
        *response.version_mut() = Version::HTTP_11;
        let mut reply: Reply = response.map(Body::response);
        let guard = &mut reply.body_mut().guard;
        guard.lease = Some(lease);
        guard.observation = observation;
        guard.measured = measured;
        Ok(reply)
    }

    /// Sends the request to a task of `upstream`, unseen by the route's gauge and its comparison of versions.
    pub(crate) async fn run_unmeasured(
        mut self,
        mut request: Request<Body>,
        upstream: &'a Upstream,
    ) -> Result<(Response<Incoming>, Lease), StatusCode> {
        self.adapt_to_task_protocol(&mut request)?;
        let mut observation = None;
        self.send(request, upstream, None, &mut observation).await
    }

    /// Adapts the request to the protocol that the task speaks: HTTP/2 if the route has `h2c`, and otherwise HTTP/1.1.
    /// An upgrade always uses HTTP/1.1.
    fn adapt_to_task_protocol(&self, request: &mut Request<Body>) -> Result<(), StatusCode> {
        *request.version_mut() = Version::HTTP_11;
        if let Some((_, protocols)) = &self.upgrade {
            headers::set_upgrade(request.headers_mut(), protocols.clone());
        }
        if self.rule.options.h2c && self.upgrade.is_none() {
            let host = request.headers_mut().remove(HOST).ok_or(StatusCode::BAD_REQUEST)?;
            let uses_tls = self.rule.upstream.trust.is_some();
            let scheme = if uses_tls { "https" } else { "http" };
            let target: Uri = std::mem::take(request.uri_mut());
            let uri = hyper::http::uri::Builder::from(target)
                .scheme(scheme)
                .authority(host.as_bytes());
            *request.uri_mut() = uri.build().map_err(|_| StatusCode::BAD_REQUEST)?;
            *request.version_mut() = Version::HTTP_2;
        } else if request.body().size_hint().exact().is_none() {
            request
                .headers_mut()
                .insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        }
        Ok(())
    }

    /// Waits for a task if one is expected: the service is asleep and will be woken, or its last task is being
    /// replaced. Returns `None` if no task appears in time, or too many requests are waiting already.
    async fn wait_for_task(&self, upstream: &Upstream) -> Option<()> {
        let wake_permit = match &self.rule.gauge {
            Some(gauge) if self.rule.can_sleep => Some(gauge.waiting.try_acquire().ok()?),
            _ => None,
        };
        let wake_deadline = self.record.start + WAKE_TIME;
        loop {
            let changed = upstream.changed.notified();
            if !upstream.backends.load().is_empty() {
                return Some(());
            }
            // The last task's open requests postpone its stop and its replacement, so the deadline is computed again
            // after each wait.
            let deadline = if wake_permit.is_some() {
                wake_deadline
            } else {
                upstream.expects_task_until()?.min(wake_deadline)
            };
            if deadline <= Instant::now() {
                return None;
            }
            if timeout_at(deadline.into(), changed).await.is_ok() {
                return Some(());
            }
        }
    }

    /// Records the task of a new attempt. The task of the previous attempt is charged with an error, even if the new
    /// attempt succeeds.
    fn record_attempt(&mut self, backend: &Backend) {
        if let Some(failed) = self.record.task.replace(Arc::clone(&backend.counters)) {
            failed.add(StatusCode::BAD_GATEWAY, self.record.start.elapsed());
            let is_error = true;
            failed.add_recent(Instant::now(), is_error);
            self.record.failed.push(failed);
        }
    }

    /// Keeps a failure on a pooled connection from counting against the task, which may close an idle connection at any
    /// time. The access log names the task only if the request may have been received.
    fn excuse_attempt(&mut self, may_have_been_received: bool) {
        let task = self.record.task.take();
        if may_have_been_received && let Some(task) = task {
            self.record.failed.push(task);
        }
    }

    /// Tries tasks until one responds. A request that the comparison assigned to the canary falls back to the stable
    /// version if the canary fails or has no task. [`Observation::abort`] then sets `observation` to `None`.
    ///
    /// Each attempt picks a task, gets a connection to it, and sends the request. A task that fails on a new connection
    /// is not tried again. One that fails on a pooled connection may be.
    async fn send(
        &mut self,
        mut request: Request<Body>,
        mut upstream: &'a Upstream,
        session: Option<&str>,
        observation: &mut Option<Observation>,
    ) -> Result<(Response<Incoming>, Lease), StatusCode> {
        let is_assigned_to_canary = observation
            .as_ref()
            .is_some_and(|observation| observation.side == Side::Canary);
        let mut stable_fallback = if is_assigned_to_canary {
            Some(&*self.rule.upstream)
        } else {
            None
        };
        let is_http2 = request.version() == Version::HTTP_2;
        let can_repeat = request.method().is_idempotent() && request.body().is_end_stream();
        // A request that cannot be repeated avoids old connections, which the task may be about to close.
        let fresh_since = if can_repeat {
            None
        } else {
            self.record.start.checked_sub(FRESH_TIME)
        };
        let mut failed_tasks = Vec::new();
        // The sticky cookie value of the task that received the request and did not answer. Retries prefer that task.
        let mut unanswered_session: Option<String> = None;
        for attempt in 0..ATTEMPTS_MAX {
            let mut lease = loop {
                let preferred_session = unanswered_session.as_deref().or(session);
                if let Some(lease) = upstream.pick(preferred_session, &failed_tasks, self.thread) {
                    break lease;
                }
                match stable_fallback.take() {
                    Some(stable) => {
                        let counts_against_canary = false;
                        Observation::abort(observation, counts_against_canary);
                        upstream = stable;
                    }
                    None => Box::pin(self.wait_for_task(upstream))
                        .await
                        .ok_or(StatusCode::SERVICE_UNAVAILABLE)?,
                }
            };
            // A request that may have crashed one task must not go on to crash the others.
            let would_spread = unanswered_session.as_ref().is_some_and(|unanswered_session| {
                let is_other_task = *unanswered_session != lease.backend.session;
                is_other_task && upstream.has_session(unanswered_session)
            });
            // `pick` returns a task that has failed only if there is no other.
            if would_spread || failed_tasks.contains(&lease.backend.task) {
                break;
            }
            self.record_attempt(&lease.backend);
            // Only the first attempt uses a pooled connection. A retry opens a new one.
            let mut connection = if attempt == 0 {
                lease.reuse(is_http2, fresh_since)
            } else {
                None
            };
            let is_reused = connection.is_some();
            if !is_reused {
                // Wait longer for the connection if there is no other task to try.
                let is_last_chance = stable_fallback.is_none()
                    && failed_tasks.len() + 1 >= upstream.backends.load().len().min(ATTEMPTS_MAX);
                let limit = if is_last_chance { 5 * CONNECT_TIME } else { CONNECT_TIME };
                let outcome = Box::pin(lease.connect(upstream.trust.as_deref(), is_http2, limit)).await;
                *lock(&self.rule.counters.connect_fault) = outcome.as_ref().err().and_then(connect_fault);
                match outcome {
                    Ok(connected) => connection = Some(connected),
                    Err(error) => Observation::abort(observation, is_fault_of_task(error.kind())),
                }
            }
            if let Some(connection) = connection {
                let repeatable_copy = can_repeat.then(|| copy_head(&request));
                match observed(lease.send(connection, request), observation).await {
                    Ok(response) => return Ok((response, lease)),
                    Err(mut error) => {
                        // hyper returns the request if it has sent none of it.
                        let unsent = error.take_message();
                        let status = status_of(error.error());
                        let was_closed_while_idle = is_reused && unsent.is_some();
                        if !was_closed_while_idle {
                            Observation::abort(observation, status.is_server_error());
                        }
                        if unsent.is_none() {
                            unanswered_session = Some(lease.backend.session.clone());
                        }
                        request = unsent.or(repeatable_copy).ok_or(status)?;
                    }
                }
            }
            // The attempt has failed.
            if is_reused {
                let may_have_been_received = unanswered_session.is_some();
                self.excuse_attempt(may_have_been_received);
            } else {
                lease.backend.penalize();
                failed_tasks.push(lease.backend.task);
            }
            // Once the canary's observation has been aborted, further attempts go to the stable version.
            if observation.is_none()
                && let Some(stable) = stable_fallback.take()
            {
                upstream = stable;
            }
        }
        Err(StatusCode::BAD_GATEWAY)
    }
}

/// Removes the headers that belong to the task's connection. If the task has accepted an upgrade, starts the tunnel,
/// which takes over `measured`.
fn adapt_to_client_connection(
    response: &mut Response<Incoming>,
    upgrade: Option<Upgrade>,
    lease: &Lease,
    measured: &mut Option<Measured>,
) -> Result<(), StatusCode> {
    if response.headers().contains_key(TRANSFER_ENCODING) {
        response.headers_mut().remove(CONTENT_LENGTH);
    }
    let accepted_protocols = headers::upgrade(response.headers());
    headers::remove_from_response(response);
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let (client, offered_protocols) = upgrade.ok_or(StatusCode::BAD_GATEWAY)?;
        let task = hyper::upgrade::on(&mut *response);
        let backend = Arc::clone(&lease.backend);
        lease.backend.drive(tunnel(client, task, backend, measured.take()));
        headers::set_upgrade(response.headers_mut(), accepted_protocols.unwrap_or(offered_protocols));
    }
    Ok(())
}

fn set_cookie(headers: &mut HeaderMap, name: &str, value: &str, rule: &Rule) -> Result<(), StatusCode> {
    let secure = if rule.route.is_tls { "; Secure" } else { "" };
    let cookie = format!("{name}={value}; Path=/; HttpOnly; SameSite=Lax{secure}");
    headers.append(SET_COOKIE, cookie.try_into().map_err(|_| StatusCode::BAD_GATEWAY)?);
    Ok(())
}

/// Awaits a response, and lets the canary's observation notice how long that takes.
async fn observed<T>(response: impl Future<Output = T>, observation: &mut Option<Observation>) -> T {
    let mut response = pin!(response);
    poll_fn(|context| {
        if let Some(observation) = observation.as_mut() {
            observation.on_wait(context);
        }
        response.as_mut().poll(context)
    })
    .await
}

fn copy_head(request: &Request<Body>) -> Request<Body> {
    let mut copy = Request::default();
    *copy.method_mut() = request.method().clone();
    *copy.uri_mut() = request.uri().clone();
    *copy.version_mut() = request.version();
    *copy.headers_mut() = request.headers().clone();
    copy
}

/// Returns whether a failure to connect counts against the task's version: the task refused the connection, or its TLS
/// handshake failed (`InvalidData`). A host that cannot be reached says nothing about the version.
fn is_fault_of_task(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::ConnectionRefused | ErrorKind::InvalidData)
}

/// Returns the status for a failed attempt. An error in the request's own body is the client's fault.
fn status_of(error: &hyper::Error) -> StatusCode {
    match error.source().and_then(|cause| cause.downcast_ref()) {
        Some(BodyError::TooLarge) => StatusCode::PAYLOAD_TOO_LARGE,
        Some(BodyError::Broken) => StatusCode::BAD_REQUEST,
        None => StatusCode::BAD_GATEWAY,
    }
}

/// Copies data in both directions after a protocol upgrade. `_open` keeps the request counted for autoscaling
/// meanwhile.
async fn tunnel(client: OnUpgrade, task: OnUpgrade, backend: Arc<Backend>, _open: Option<Measured>) {
    let Ok((client, task)) = tokio::try_join!(client, task) else {
        return;
    };
    backend.tunnels.fetch_add(1, Relaxed);
    // Either side may end it with a reset.
    drop(tokio::io::copy_bidirectional(&mut TokioIo::new(client), &mut TokioIo::new(task)).await);
    backend.tunnels.fetch_sub(1, Relaxed);
}
