//! Sends one probe: a request that begins inside the proxy, and takes a visitor's way from the route to a task.
//!
//! No client's request comes here, so no header or address can make one a probe. A probe skips the route's guards, and
//! only its outcome leaves the proxy. It uses copies of the stable version's backends, so the counters, the load
//! balancer, canaries and autoscaling never see it.

use std::future::poll_fn;
use std::net::Ipv4Addr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;

use hyper::body::Body as _;
use hyper::header::{ACCEPT, HeaderValue, LOCATION, SET_COOKIE, USER_AGENT};
use hyper::{HeaderMap, Method, Request, StatusCode, Uri};
use shoal_proto::model::{ProbeFault, ProbeFinding, Route, RouteProbe};
use tokio::time::timeout;

use crate::body::Body;
use crate::forward::Forward;
use crate::forward_auth::AuthRequest;
use crate::limits::{ATTEMPTS_MAX, AUTH_TIME, ROUTE_PROBE_BODY_BYTES};
use crate::matched::Matched;
use crate::state::Origin;
use crate::stats::{Counters, Patience, Record};
use crate::table::{Rule, Table};
use crate::upstream::{Backend, Upstream};

/// The client address that tasks receive. It is IPv4's dummy address (RFC 7600), because applications often trust
/// loopback and private addresses.
const CLIENT: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 8);

/// Probes a route, and returns `None` if it works. `turn` selects the task that is tried first.
pub(crate) async fn run(table: Arc<Table>, rule: Arc<Rule>, turn: usize) -> Option<ProbeFinding> {
    let probe = rule.options.probe.as_deref()?;
    if lacks_sign_in_service(&rule) {
        return Some(ProbeFinding {
            url: rule.route.to_string(),
            task: String::new(),
            fault: ProbeFault::NoSignInService,
        });
    }
    let Requests { request, url, sign_in } = build_requests(&table, &rule, probe)?;
    // A probe that hangs must not keep a replaced table in memory.
    drop(table);
    let upstream = copy_upstream(&rule.upstream, turn)?;
    if let Some((auth_rule, request)) = sign_in
        && let Some(task) = failing_sign_in_task(&auth_rule, request, turn).await
    {
        return Some(ProbeFinding {
            url: rule.route.to_string(),
            task,
            fault: ProbeFault::NoSignInService,
        });
    }
    let mut record = new_record();
    let outcome = timeout(
        probe.timeout(),
        exchange(&rule, &upstream, request, url.as_ref(), &mut record),
    )
    .await;
    let fault = match outcome.unwrap_or(Err(ProbeFault::Timeout)) {
        Err(fault) => fault,
        Ok(()) if record.start.elapsed() > probe.slow => ProbeFault::Slow,
        Ok(()) => return None,
    };
    Some(ProbeFinding {
        url: rule.route.to_string(),
        task: record.task.map(|task| task.name.clone()).unwrap_or_default(),
        fault,
    })
}

fn new_record() -> Record {
    Record {
        start: Instant::now(),
        client: CLIENT.into(),
        method: Method::GET,
        url: String::new(),
        patience: Patience::Unknown,
        route: None,
        task: None,
        failed: Vec::new(),
    }
}

/// Returns the name of the sign-in service's task if it neither admits nor refuses the request. A service without
/// tasks is not woken, and is left to the leader.
async fn failing_sign_in_task(rule: &Rule, request: Request<Body>, turn: usize) -> Option<String> {
    let upstream = copy_upstream(&rule.upstream, turn)?;
    let mut record = new_record();
    let outcome = timeout(AUTH_TIME, exchange(rule, &upstream, request, None, &mut record)).await;
    match outcome {
        Ok(Ok(()) | Err(ProbeFault::Status(400..=403 | 405..=499))) => None,
        Ok(Err(_)) | Err(_) => Some(record.task.map(|task| task.name.clone()).unwrap_or_default()),
    }
}

struct Requests {
    request: Request<Body>,
    /// The URL as a visitor would request it. `None` behind a sign-in service, where a task may send a visitor without an
    /// identity back to the same page.
    url: Option<Url>,
    /// The route of the sign-in service, and the request for it.
    sign_in: Option<(Arc<Rule>, Request<Body>)>,
}

struct Url {
    /// The scheme and the host.
    origin: String,
    path: String,
}

impl Url {
    /// Returns whether a browser would ask for this URL again, and in the same way. A cookie may end such a loop.
    fn is_target_of(&self, status: StatusCode, headers: &HeaderMap) -> bool {
        let Some(location) = headers.get(LOCATION).and_then(|value| value.to_str().ok()) else {
            return false;
        };
        let path = match location.strip_prefix(&self.origin) {
            Some("") => "/",
            Some(path) => path,
            None => location,
        };
        status.is_redirection() && path == self.path && !headers.contains_key(SET_COOKIE)
    }
}

fn sign_in_service(rule: &Rule) -> Option<&str> {
    let auth = rule.chain.as_ref()?.options.forward_auth.as_ref()?;
    Some(&auth.service)
}

fn lacks_sign_in_service(rule: &Rule) -> bool {
    sign_in_service(rule).is_some_and(|name| !rule.service.auth_services.contains_key(name))
}

fn host_name(rule: &Rule, probe: &RouteProbe) -> String {
    let host = &rule.route.host;
    let Some(suffix) = host.strip_prefix('*') else {
        return host.clone();
    };
    match probe.host.as_ref().or(rule.options.redirect.as_ref()) {
        Some(name) => name.clone(),
        None if host == Route::CATCH_ALL => "shoal-probe.invalid".to_owned(),
        None => format!("shoal-probe{suffix}"),
    }
}

/// Returns the request as the task gets it. The leader has refused the paths and hosts for which this would fail.
fn build_requests(table: &Table, rule: &Rule, probe: &RouteProbe) -> Option<Requests> {
    let name = host_name(rule, probe);
    let authority = HeaderValue::from_str(&name).ok()?;
    let uri: Uri = format!("{}{}", rule.route.path, probe.target).parse().ok()?;
    let origin = Origin::new(CLIENT.into(), rule.route.is_tls);
    let matched = Matched {
        table,
        host: table.host(&rule.route.host)?,
        rule,
        origin: &origin,
        is_trusted: false,
        authority: &authority,
        name: &name,
        uri: &uri,
        normal: uri.path(),
        is_handed_over: false,
    };
    let (mut head, body) = Request::<Body>::default().into_parts();
    head.headers.insert(USER_AGENT, HeaderValue::from_static("shoal-probe"));
    head.headers.insert(ACCEPT, HeaderValue::from_static("*/*"));
    matched.rewrite(&mut head).ok()?;
    let mut sign_in = None;
    if let Some(chain) = &rule.chain {
        // A sign-in service may answer 404 for a made-up host.
        let has_real_host = !rule.route.host.starts_with('*') || probe.host.is_some();
        if has_real_host
            && let Some(auth) = &chain.options.forward_auth
            && let Ok(request) = AuthRequest::new(&matched, auth, &head)
        {
            sign_in = Some(request.into_probe(chain, head.headers.clone()));
        }
        chain.headers.edit_request(&mut head.headers, HeaderMap::new());
    }
    let mut url = None;
    if sign_in_service(rule).is_none() {
        let scheme = if rule.route.is_tls { "https" } else { "http" };
        url = Some(Url {
            origin: format!("{scheme}://{name}"),
            path: uri.to_string(),
        });
    }
    Some(Requests {
        request: Request::from_parts(head, body),
        url,
        sign_in,
    })
}

/// Copies as many backends as one request can try, without their connections and counters. Returns `None` if there
/// are none.
fn copy_upstream(upstream: &Upstream, turn: usize) -> Option<Arc<Upstream>> {
    let backends = upstream.backends.load();
    let (earlier, from_turn) = backends.split_at(turn.checked_rem(backends.len())?);
    let mut copies = Vec::new();
    for backend in from_turn.iter().chain(earlier).take(ATTEMPTS_MAX) {
        let counters = Counters::new(&backend.counters.service, backend.counters.name.clone());
        copies.push(Backend::new(backend.task, backend.address, counters));
    }
    let copy = Upstream::new(upstream.trust.clone());
    copy.backends.store(Arc::new(copies));
    Some(copy)
}

/// Sends the request, and reads the start of the answer's body, because a task can also hang after its headers.
async fn exchange(
    rule: &Rule,
    upstream: &Upstream,
    request: Request<Body>,
    url: Option<&Url>,
    record: &mut Record,
) -> Result<(), ProbeFault> {
    let forward = Forward {
        rule,
        thread: 0,
        record,
        upgrade: None,
    };
    let sent = forward.run_unmeasured(request, upstream).await;
    let (response, _lease) = sent.map_err(|_| ProbeFault::Connection)?;
    let is_loop = url.is_some_and(|url| url.is_target_of(response.status(), response.headers()));
    if is_loop || !is_expected(rule, response.status()) {
        return Err(ProbeFault::Status(response.status().as_u16()));
    }
    let mut body = response.into_body();
    let mut bytes = 0;
    while bytes < ROUTE_PROBE_BODY_BYTES {
        let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await else {
            break;
        };
        let frame = frame.map_err(|_| ProbeFault::Connection)?;
        bytes += frame.into_data().unwrap_or_default().len();
    }
    Ok(())
}

fn is_expected(rule: &Rule, status: StatusCode) -> bool {
    match status.as_u16() {
        // A probe has no credentials.
        200..=399 | 401 => true,
        403 => sign_in_service(rule).is_some(),
        // This is how gRPC servers answer a plain GET.
        405 | 415 => rule.options.h2c,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_redirect_to_the_same_url_without_a_cookie_is_a_loop() {
        let url = Url {
            origin: "https://a.com".to_owned(),
            path: "/".to_owned(),
        };
        for (location, is_loop) in [
            ("https://a.com/", true),
            ("https://a.com", true),
            ("/", true),
            ("/login", false),
            ("https://a.com.example/", false),
            ("https://www.a.com/", false),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(LOCATION, HeaderValue::from_static(location));
            assert_eq!(url.is_target_of(StatusCode::FOUND, &headers), is_loop, "{location}");
            assert!(!url.is_target_of(StatusCode::CREATED, &headers));
            headers.insert(SET_COOKIE, HeaderValue::from_static("seen=1"));
            assert!(!url.is_target_of(StatusCode::FOUND, &headers));
        }
    }
}
