//! Sends one probe: a request that begins inside the proxy, and takes a visitor's way from the route to a task.
//!
//! No client's request comes here, so no header or address can make one a probe. A probe skips the route's guards, and
//! only its outcome leaves the proxy. It uses copies of the stable version's backends, so the counters, the load
//! balancer, canaries and autoscaling never see it.
//!
//! It follows redirects through the proxy's own table, and so never resolves a name. It asks only its own service's
//! tasks.

use std::future::poll_fn;
use std::net::Ipv4Addr;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::time::Instant;

use hyper::body::Body as _;
use hyper::header::{ACCEPT, HeaderValue, USER_AGENT};
use hyper::{HeaderMap, Method, Request, StatusCode};
use shoal_proto::model::{ProbeFault, ProbeFinding, Route, RouteProbe, normalize_path};
use tokio::time::timeout;

use crate::body::Body;
use crate::forward::Forward;
use crate::forward_auth::AuthRequest;
use crate::limits::{ATTEMPTS_MAX, AUTH_TIME, ROUTE_PROBE_BODY_BYTES, ROUTE_PROBE_LATE, ROUTE_PROBE_REDIRECTS_MAX};
use crate::matched::Matched;
use crate::middleware;
use crate::page::Answer;
use crate::probe_url::{Redirect, Url};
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
            is_late: false,
        });
    }
    let url = first_url(&rule, probe)?;
    let Requests { request, sign_in } = with_match(&table, &rule, &url, build_requests)??;
    // A sign-in service may answer 404 for a made-up host.
    let has_real_host = !rule.route.host.starts_with('*') || probe.host.is_some();
    // A probe that hangs must not keep a replaced table in memory.
    let weak_table = Arc::downgrade(&table);
    drop(table);
    let upstream = copy_upstream(&rule.upstream, turn)?;
    if has_real_host
        && let Some((auth_rule, request)) = sign_in
        && let Some(task) = failing_sign_in_task(&auth_rule, request, &url, turn).await
    {
        return Some(ProbeFinding {
            url: rule.route.to_string(),
            task,
            fault: ProbeFault::NoSignInService,
            is_late: false,
        });
    }
    let mut record = new_record();
    let visit = async {
        let redirect = exchange(&rule, &upstream, request, &url, &mut record).await?;
        follow(&weak_table, &rule, url, redirect, turn, &mut record).await
    };
    let outcome = timeout(probe.timeout(), visit).await;
    let fault = match outcome.unwrap_or(Err(ProbeFault::Timeout)) {
        Err(fault) => fault,
        Ok(()) if record.start.elapsed() > probe.slow => ProbeFault::Slow,
        Ok(()) => return None,
    };
    Some(ProbeFinding {
        url: rule.route.to_string(),
        task: record.task.map(|task| task.name.clone()).unwrap_or_default(),
        fault,
        is_late: record.start.elapsed() >= ROUTE_PROBE_LATE,
    })
}

fn new_record() -> Record {
    Record {
        start: Instant::now(),
        client: CLIENT.into(),
        method: Method::GET,
        url: String::new(),
        page: None,
        is_own_script: false,
        patience: Patience::Unknown,
        route: None,
        task: None,
        failed: Vec::new(),
    }
}

/// Returns the name of the sign-in service's task if it neither admits nor refuses the request. A service without
/// tasks is not woken, and is left to the leader.
async fn failing_sign_in_task(rule: &Rule, request: Request<Body>, url: &Url, turn: usize) -> Option<String> {
    let upstream = copy_upstream(&rule.upstream, turn)?;
    let mut record = new_record();
    let outcome = timeout(AUTH_TIME, exchange(rule, &upstream, request, url, &mut record)).await;
    match outcome {
        Ok(Ok(_) | Err(ProbeFault::Status(400..=403 | 405..=499))) => None,
        Ok(Err(_)) | Err(_) => Some(record.task.map(|task| task.name.clone()).unwrap_or_default()),
    }
}

/// Follows redirects for as long as the proxy or the service of `rule` answers them. A loop fails with its last status.
async fn follow(
    table: &Weak<Table>,
    rule: &Rule,
    start: Url,
    mut redirect: Option<Redirect>,
    turn: usize,
    record: &mut Record,
) -> Result<(), ProbeFault> {
    let mut visited = vec![start];
    while let Some(Redirect { status, url }) = redirect {
        if visited.contains(&url) || visited.len() > ROUTE_PROBE_REDIRECTS_MAX {
            return Err(ProbeFault::Status(status.as_u16()));
        }
        let step = table.upgrade().and_then(|table| next_step(&table, rule, &url, turn));
        redirect = match step {
            Some(Step::Redirect(next)) => Some(next),
            Some(Step::Request(next_rule, upstream, request)) => {
                exchange(&next_rule, &upstream, *request, &url, record).await?
            }
            None => None,
        };
        visited.push(url);
    }
    Ok(())
}

/// The next step after a redirect: another redirect from the proxy itself, or a request to a task.
enum Step {
    Redirect(Redirect),
    Request(Arc<Rule>, Arc<Upstream>, Box<Request<Body>>),
}

/// Returns `None` if the probe of the route `probed` ends before `url`.
fn next_step(table: &Table, probed: &Rule, url: &Url, turn: usize) -> Option<Step> {
    let host = table.host(&url.host).filter(|host| host.pause.is_none())?;
    let rule = host.rule(&normalize_path(url.target.path()))?;
    match with_match(table, rule, url, apply_redirects)? {
        Ok(()) => {}
        Err(Answer::Reply(reply)) => return url.redirect(reply.status(), reply.headers()).map(Step::Redirect),
        Err(Answer::Error(_)) => return None,
    }
    if rule.service.name != probed.service.name || sign_in_service(rule).is_some() {
        return None;
    }
    let request = with_match(table, rule, url, build_requests)??.request;
    let upstream = copy_upstream(&rule.upstream, turn)?;
    Some(Step::Request(Arc::clone(rule), upstream, Box::new(request)))
}

/// Fails with the redirect that the proxy sends by itself, if the route has one.
fn apply_redirects(matched: &Matched<'_>) -> Result<(), Answer> {
    matched.require_main_site()?;
    let chain = matched.rule.chain.as_ref();
    match chain.and_then(|chain| chain.options.redirect_to.as_ref()) {
        Some(target) => Err(middleware::redirect(matched, target, &Method::GET)),
        None => Ok(()),
    }
}

struct Requests {
    request: Request<Body>,
    /// The route of the sign-in service, and the request for it.
    sign_in: Option<(Arc<Rule>, Request<Body>)>,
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

/// The leader has refused the paths for which this would fail.
fn first_url(rule: &Rule, probe: &RouteProbe) -> Option<Url> {
    Some(Url {
        is_tls: rule.route.is_tls,
        host: host_name(rule, probe),
        target: format!("{}{}", rule.route.path, probe.target).parse().ok()?,
    })
}

/// Calls `step` with a visitor's request for `url` that has matched `rule`.
fn with_match<T>(table: &Table, rule: &Rule, url: &Url, step: fn(&Matched<'_>) -> T) -> Option<T> {
    Some(step(&Matched {
        table,
        host: table.host(&rule.route.host)?,
        rule,
        origin: &Origin::new(CLIENT.into(), url.is_tls),
        is_trusted: false,
        authority: &HeaderValue::from_str(&url.host).ok()?,
        name: &url.host,
        uri: &url.target,
        normal: &normalize_path(url.target.path()),
        is_handed_over: false,
    }))
}

/// Returns the request as the task gets it.
fn build_requests(matched: &Matched<'_>) -> Option<Requests> {
    let (mut head, body) = Request::<Body>::default().into_parts();
    head.headers.insert(USER_AGENT, HeaderValue::from_static("shoal-probe"));
    head.headers.insert(ACCEPT, HeaderValue::from_static("*/*"));
    matched.rewrite(&mut head).ok()?;
    let mut sign_in = None;
    if let Some(chain) = &matched.rule.chain {
        if let Some(auth) = &chain.options.forward_auth
            && let Ok(request) = AuthRequest::new(matched, auth, &head)
        {
            sign_in = Some(request.into_probe(chain, head.headers.clone()));
        }
        chain.headers.edit_request(&mut head.headers, HeaderMap::new());
    }
    Some(Requests {
        request: Request::from_parts(head, body),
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
/// Returns the redirect to follow, if the answer is one.
async fn exchange(
    rule: &Rule,
    upstream: &Upstream,
    request: Request<Body>,
    url: &Url,
    record: &mut Record,
) -> Result<Option<Redirect>, ProbeFault> {
    let forward = Forward {
        rule,
        thread: 0,
        record,
        upgrade: None,
    };
    let sent = forward.run_unmeasured(request, upstream).await;
    let (response, _lease) = sent.map_err(|_| ProbeFault::Connection)?;
    if !is_expected(rule, response.status()) {
        return Err(ProbeFault::Status(response.status().as_u16()));
    }
    // Behind a sign-in service, a task may send a visitor without an identity back to the same page.
    let mut redirect = None;
    if sign_in_service(rule).is_none() {
        redirect = url.redirect(response.status(), response.headers());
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
    Ok(redirect)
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
