//! Finds a request's route and applies its options, in this order: ACME challenges, a pause, allowed subnets, redirects,
//! authentication, and the size limit. A route with middleware continues in `middleware`.
//!
//! A *rule* is a route in the form in which it is matched. While a host is *paused*, its requests are held until the
//! pause ends. One that cannot be held gets the maintenance page.

use std::borrow::Cow;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use hyper::body::{Body as _, Incoming};
use hyper::header::{AUTHORIZATION, CONNECTION, HeaderValue, UPGRADE};
use hyper::http::request::Parts;
use hyper::{Method, Request, StatusCode, Version};
use shoal_proto::model::{ProxySettings, normalize_path};

use crate::access_log::AccessLog;
use crate::activity::OpenRequest;
use crate::body::Body;
use crate::forward::{Forward, Reply};
use crate::limits::LOG_TEXT_BYTES;
use crate::matched::Matched;
use crate::middleware::{Exchange, edit_response};
use crate::page::{self, Answer, Pages};
use crate::pause::{Hold, Pause};
use crate::served_pages::{PageId, is_own_script};
use crate::state::{Origin, Peer};
use crate::stats::{CLIENT_LEFT, Counters, Patience, Record};
use crate::table::{Rule, VirtualHost};
use crate::{cors, headers, path, sign_in_path};

/// For the health checks of load balancers. It needs no host, and is not logged.
const HEALTH_PATH: &str = "/.well-known/shoal-health";

/// The token of an ACME challenge has at least 128 bits, in base64url.
const ACME_TOKEN_CHARS_MIN: usize = 22;

/// Counts and logs a request even if its client leaves before the response.
struct Logged<'a> {
    log: &'a AccessLog,
    record: Option<Record>,
    status: Option<StatusCode>,
}

impl Drop for Logged<'_> {
    fn drop(&mut self) {
        let status = self.status.or(StatusCode::from_u16(CLIENT_LEFT).ok());
        if let Some(record) = self.record.take()
            && let Some(status) = status
        {
            let time = record.start.elapsed();
            record.count(status, time);
            self.log.add(&record, status.as_u16(), time);
        }
    }
}

/// Answers one request and logs it. Every failure becomes a response.
pub(crate) async fn handle(peer: Arc<Peer>, request: Request<Incoming>) -> Result<Reply, Infallible> {
    let open = OpenRequest::new(&peer.activity);
    let is_http2 = request.version() == Version::HTTP_2;
    peer.activity.is_http2.store(is_http2, Relaxed);
    // `head_scan` needs the size of the body to find the next request. After an upgrade, the size is unknown.
    let body_bytes = if request.headers().contains_key(UPGRADE) {
        None
    } else {
        request.body().size_hint().exact()
    };
    peer.activity.body_bytes.store(body_bytes.unwrap_or(u64::MAX), Relaxed);
    // The access log has the whole method, so its length must be bounded.
    if request.method().as_str().len() > LOG_TEXT_BYTES {
        return Ok(page::plain(StatusCode::NOT_IMPLEMENTED));
    }
    if request.uri().path() == HEALTH_PATH && request.body().is_end_stream() {
        // `route` normally clears this flag for the next request, but a health check does not get there.
        peer.activity.has_length.store(false, Relaxed);
        return Ok(page::plain(StatusCode::OK));
    }
    let mut logged = Logged {
        log: &peer.proxy.log,
        record: None,
        status: None,
    };
    let record = logged.record.insert(Record {
        start: Instant::now(),
        client: peer.origin.address,
        method: request.method().clone(),
        url: String::new(),
        page: None,
        is_own_script: false,
        patience: Patience::Unknown,
        route: None,
        task: None,
        failed: Vec::new(),
    });
    let has_body = !request.body().is_end_stream();
    let is_head = request.method() == Method::HEAD;
    let wants_html = page::wants_html(request.headers());
    let outcome = respond(&peer, request, record).await;
    let is_malformed = matches!(outcome, Err(Answer::Error(StatusCode::BAD_REQUEST)));
    let mut reply = outcome.unwrap_or_else(|answer| {
        let table = peer.proxy.table.load();
        // Only a request without a route gets the swarm's error page here. A route that has an error page has
        // middleware, which has already rendered the error.
        let custom = if record.route.is_none() {
            table.settings.error_page.as_deref()
        } else {
            None
        };
        Pages { wants_html, custom }.reply(answer)
    });
    // If the proxy answers by itself, the client may never send the body that it announced, as with `Expect:
    // 100-continue`. The connection cannot be used for another request then.
    let is_body_refused = has_body && reply.body().is_text();
    let must_close = || is_malformed || is_body_refused || *peer.proxy.is_stopping.borrow();
    if !is_http2 && must_close() {
        reply
            .headers_mut()
            .entry(CONNECTION)
            .or_insert(HeaderValue::from_static("close"));
    }
    // A response to HEAD has no body, but hyper omits the body only in HTTP/1.
    if is_http2 && is_head && reply.body().is_text() {
        *reply.body_mut() = Body::default();
    }
    // A client that breaks off its upload breaks the response too, and servers often end an event stream abruptly.
    let must_be_complete = !has_body && record.patience != Patience::Unlimited;
    if must_be_complete && !reply.status().is_server_error() {
        reply.body_mut().guard.route.clone_from(&record.route);
    }
    logged.status = Some(reply.status());
    reply.body_mut().guard.request = Some(open);
    Ok(reply)
}

/// Routes a request and forwards it. An error is a response that the proxy gives by itself.
async fn respond(peer: &Peer, request: Request<Incoming>, record: &mut Record) -> Result<Reply, Answer> {
    let (mut head, mut body) = request.map(Body::<()>::request).into_parts();
    // An upgrade needs both the handle that hyper has put in the extensions and a protocol that the proxy allows.
    let upgrade = head.extensions.remove().zip(headers::upgrade(&head.headers));
    let rule = loop {
        match route(peer, &mut head, record)? {
            Routed::To(rule) => break rule,
            Routed::Through(exchange) => {
                return Ok(Box::pin(exchange.run(peer, Request::from_parts(head, body), upgrade, record)).await);
            }
            Routed::Held(hold) => {
                // The pause is no part of the tasks' latency, or of the wait for a task.
                if Box::pin(hold.wait()).await {
                    record.start = Instant::now();
                }
            }
        }
    };
    if let Some(users) = &rule.users {
        Box::pin(users.check(head.headers.remove(AUTHORIZATION))).await?;
    }
    body.limit(rule.options.max_body)?;
    let request = Request::from_parts(head, body);
    let forward = Forward {
        rule: &rule,
        thread: peer.thread,
        record,
        upgrade,
    };
    Ok(forward.run(request).await?)
}

/// Where a request goes next.
enum Routed {
    /// Straight to the tasks of a route without middleware.
    To(Arc<Rule>),
    /// Through the rest of its route's middleware.
    Through(Box<Exchange>),
    /// The request is unchanged, and is routed again after the wait.
    Held(Hold),
}

/// Finds the request's route, and rewrites the target and the headers for the task.
fn route(peer: &Peer, head: &mut Parts, record: &mut Record) -> Result<Routed, Answer> {
    let table = peer.proxy.table.load();
    let settings = &table.settings;
    let has_length = peer.activity.has_length.swap(false, Relaxed);
    let authority = headers::check(head, has_length)?;
    let name = headers::host_name(&authority)?;
    let mut origin = Cow::Borrowed(&peer.origin);
    // With the PROXY protocol, the load balancer has already stated the address, and the headers are those of the
    // client.
    let is_trusted = !settings.proxy_protocol && settings.trusts(origin.address);
    if is_trusted {
        origin = Cow::Owned(headers::stated_origin(&head.headers, &origin, settings)?);
    }
    let uri = std::mem::take(&mut head.uri);
    let normal = normalize_path(uri.path());
    record.client = origin.address;
    record.url = [origin.scheme(), "://", shortened(&name), shortened(&normal)].concat();

    let host = table.host(&name).ok_or(StatusCode::NOT_FOUND)?;
    if let Some(answer) = challenge_answer(host, &normal) {
        return Err(page::text(StatusCode::OK, answer).into());
    }
    if let Some(pause) = &host.pause {
        let rule = host.rule(&normal).map(|rule| &**rule);
        // A client outside the allowed subnets is not held, but refused below.
        if rule.is_none_or(|rule| rule.allows(origin.address)) {
            // Put the target back, because the request is routed again after the wait.
            head.uri = uri.clone();
            return hold_request(pause, rule, settings, head, &origin, record);
        }
    }
    let mut rule = path::find_rule(host, &normal)?;
    record.route = Some(Arc::clone(&rule.counters));
    let page = PageId::new(&name, &normal, uri.query());
    record.page = Some((page, Arc::clone(&host.served_pages)));
    record.is_own_script = is_own_script(&head.headers);
    let mut matched = Matched {
        table: &table,
        host,
        rule,
        origin: &origin,
        is_trusted,
        authority: &authority,
        name: &name,
        uri: &uri,
        normal: &normal,
        is_handed_over: false,
    };
    if let Some(sign_in_rule) = sign_in_path::hand_over(&mut matched)? {
        if let Some(pause) = &matched.host.pause
            && matched.rule.allows(origin.address)
        {
            head.uri = uri.clone();
            return hold_request(pause, Some(matched.rule), settings, head, &origin, record);
        }
        // A browser sends the site's password with every request, and the sign-in service must not learn it.
        if rule.users.is_some() && sign_in_rule.users.is_none() {
            head.headers.remove(AUTHORIZATION);
        }
        rule = sign_in_rule;
        record.route = Some(Arc::clone(&rule.counters));
    }
    let timeout = rule.chain.as_ref().and_then(|chain| chain.options.timeout);
    record.patience = Patience::of(&head.method, &head.headers, timeout);
    if let Some(chain) = &rule.chain {
        return Exchange::begin(&matched, rule, chain, head).map(Routed::Through);
    }
    // Apply the allowed subnets and the redirects.
    matched.screen()?;
    matched.rewrite(head)?;
    Ok(Routed::To(Arc::clone(rule)))
}

/// Holds a request to a paused host, or fails with the maintenance page.
fn hold_request(
    pause: &Arc<Pause>,
    rule: Option<&Rule>,
    settings: &ProxySettings,
    head: &Parts,
    origin: &Origin,
    record: &mut Record,
) -> Result<Routed, Answer> {
    // The request gets throwaway counters, which only name its service in the access log. The 503 responses of a pause
    // therefore raise no alert.
    record.route = rule.map(|rule| Counters::new(&rule.service.name, rule.route.to_string()));
    match pause.hold(record.start) {
        Some(hold) => Ok(Routed::Held(hold)),
        None => Err(maintenance(pause, rule, settings, head, origin).into()),
    }
}

/// Returns the maintenance page for a request to a paused host.
fn maintenance(pause: &Pause, rule: Option<&Rule>, settings: &ProxySettings, head: &Parts, origin: &Origin) -> Reply {
    let custom = rule.map_or(settings.error_page.as_deref(), |rule| rule.page(settings));
    let pages = Pages {
        wants_html: page::wants_html(&head.headers),
        custom,
    };
    let mut reply = pages.error(StatusCode::SERVICE_UNAVAILABLE, Some(pause.message()));
    if let Some(chain) = rule.and_then(|rule| rule.chain.as_ref()) {
        let allowed_origin = cors::allowed_origin(chain.options.cors.as_ref(), &head.headers);
        edit_response(chain, reply.headers_mut(), allowed_origin, origin.is_tls);
    }
    reply
}

fn shortened(text: &str) -> &str {
    &text[..text.floor_char_boundary(LOG_TEXT_BYTES)]
}

/// Returns the response to an ACME HTTP-01 challenge, if the path is one.
fn challenge_answer(host: &VirtualHost, path: &str) -> Option<String> {
    let thumbprint = host.record.as_ref()?.thumbprint.as_ref()?;
    let token = path.strip_prefix("/.well-known/acme-challenge/")?;
    let is_base64url = token
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'));
    if token.len() < ACME_TOKEN_CHARS_MIN || !is_base64url {
        return None;
    }
    Some(format!("{token}.{thumbprint}"))
}
