//! Finds a request's route and applies its options, in this order: ACME challenges, allowed subnets, redirects,
//! authentication, and the size limit.

use std::borrow::Cow;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use hyper::body::{Body as _, Incoming};
use hyper::header::{
    AUTHORIZATION, CONNECTION, CONTENT_TYPE, HeaderValue, LOCATION, UPGRADE, WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS,
};
use hyper::http::request::Parts;
use hyper::{Request, Response, StatusCode, Uri, Version};
use shoal_proto::model::{ProxySettings, normalize_path};

use crate::activity::OpenRequest;
use crate::body::Body;
use crate::forward::{Forward, Reply};
use crate::limits::LOG_TEXT_BYTES;
use crate::state::{Origin, Peer};
use crate::stats::{AccessLog, CLIENT_LEFT, Record};
use crate::table::{Host, Rule};
use crate::{headers, path};

/// For the health checks of load balancers. It needs no host, and is not logged.
const HEALTH_PATH: &str = "/.well-known/shoal-health";

/// Logs a request even if its client leaves before the response.
struct Logged<'a> {
    log: &'a AccessLog,
    record: Option<Record>,
    status: Option<StatusCode>,
}

impl Drop for Logged<'_> {
    fn drop(&mut self) {
        if let (Some(record), Some(status)) =
            (self.record.take(), self.status.or(StatusCode::from_u16(CLIENT_LEFT).ok()))
        {
            self.log.add(record, status);
        }
    }
}

pub(crate) async fn handle(peer: Arc<Peer>, request: Request<Incoming>) -> Result<Reply, Infallible> {
    let open = OpenRequest::new(&peer.activity);
    let is_http2 = request.version() == Version::HTTP_2;
    peer.activity.is_http2.store(is_http2, Relaxed);
    let body_bytes = if request.headers().contains_key(UPGRADE) { None } else { request.body().size_hint().exact() };
    peer.activity.body_bytes.store(body_bytes.unwrap_or(u64::MAX), Relaxed);
    if request.method().as_str().len() > LOG_TEXT_BYTES {
        return Ok(error_page(StatusCode::NOT_IMPLEMENTED));
    }
    if request.uri().path() == HEALTH_PATH && request.body().is_end_stream() {
        peer.activity.has_length.store(false, Relaxed);
        return Ok(error_page(StatusCode::OK));
    }
    let mut logged = Logged { log: &peer.shared.log, record: None, status: None };
    let record = logged.record.insert(Record {
        start: Instant::now(),
        client: peer.origin.address,
        method: request.method().clone(),
        url: String::new(),
        route: None,
        task: None,
        failed: Vec::new(),
    });
    let has_body = !request.body().is_end_stream();
    let outcome = respond(&peer, request, record).await;
    let is_malformed = matches!(outcome, Err(StatusCode::BAD_REQUEST));
    let mut reply = outcome.unwrap_or_else(error_page);
    // The client may not send a body that was not asked for.
    let is_body_refused = has_body && reply.body().is_text();
    if !is_http2 && (is_malformed || is_body_refused || *peer.shared.is_stopping.borrow()) {
        reply.headers_mut().entry(CONNECTION).or_insert(HeaderValue::from_static("close"));
    }
    logged.status = Some(reply.status());
    reply.body_mut().guard.request = Some(open);
    Ok(reply)
}

async fn respond(peer: &Peer, request: Request<Incoming>, record: &mut Record) -> Result<Reply, StatusCode> {
    let (mut head, mut body) = request.map(Body::<()>::request).into_parts();
    let upgrade = head.extensions.remove().zip(headers::upgrade(&head.headers));
    let rule = match route(peer, &mut head, record)? {
        Routed::To(rule) => rule,
        Routed::Answered(reply) => return Ok(*reply),
    };
    if let Some(users) = &rule.users {
        Box::pin(users.check(head.headers.remove(AUTHORIZATION))).await?;
    }
    if rule.options.max_body.is_some_and(|limit| body.size_hint().lower() > limit) {
        return Err(StatusCode::PAYLOAD_TOO_LARGE);
    }
    body.bytes_left = rule.options.max_body;
    let request = Request::from_parts(head, body);
    Forward { rule: &rule, thread: peer.thread, record, upgrade }.run(request).await
}

enum Routed {
    To(Arc<Rule>),
    Answered(Box<Reply>),
}

/// Also rewrites the target and the headers for the task.
fn route(peer: &Peer, head: &mut Parts, record: &mut Record) -> Result<Routed, StatusCode> {
    let table = peer.shared.table.load();
    let settings = &table.settings;
    let authority = headers::check(head, peer.activity.has_length.swap(false, Relaxed))?;
    let name = headers::host_name(&authority)?;
    let mut origin = Cow::Borrowed(&peer.origin);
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
        return Ok(Routed::Answered(Box::new(page(StatusCode::OK, answer))));
    }
    let rule = path::find_rule(host, &normal)?;
    record.route = Some(Arc::clone(&rule.counters));
    let allowed = &rule.options.allow;
    if !allowed.is_empty() && !allowed.iter().any(|subnet| subnet.contains(origin.address)) {
        return Err(StatusCode::FORBIDDEN);
    }
    let with_query = |path: &str| uri.query().map_or_else(|| path.to_owned(), |query| format!("{path}?{query}"));
    if let Some(site) = redirection(rule, &name, &authority, &origin, settings) {
        let mut reply = error_page(StatusCode::PERMANENT_REDIRECT);
        reply
            .headers_mut()
            .insert(LOCATION, (site + &with_query(uri.path())).try_into().map_err(|_| StatusCode::BAD_REQUEST)?);
        return Ok(Routed::Answered(Box::new(reply)));
    }

    headers::rewrite_request(head, authority, &origin, is_trusted);
    let forwarded = path::for_task(host, rule, uri.path(), &normal);
    if rule.options.strip_prefix && !rule.route.path.is_empty() {
        head.headers.insert(
            headers::FORWARDED_PREFIX,
            rule.route.path.as_str().try_into().map_err(|_| StatusCode::BAD_REQUEST)?,
        );
    }
    head.uri = match uri.path_and_query() {
        Some(target) if forwarded == uri.path() => Uri::from(target.clone()),
        _ => with_query(forwarded).try_into().map_err(|_| StatusCode::BAD_REQUEST)?,
    };
    Ok(Routed::To(Arc::clone(rule)))
}

fn shortened(text: &str) -> &str {
    &text[..text.floor_char_boundary(LOG_TEXT_BYTES)]
}

fn challenge_answer(host: &Host, path: &str) -> Option<String> {
    let thumbprint = host.record.as_ref()?.thumbprint.as_ref()?;
    let token = path.strip_prefix("/.well-known/acme-challenge/")?;
    // A token has at least 128 bits, in base64url.
    (token.len() >= 22 && token.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_')))
        .then(|| format!("{token}.{thumbprint}"))
}

/// Returns the scheme and authority to redirect to. A client that named no port came through the default ones.
fn redirection(
    rule: &Rule,
    host: &str,
    authority: &HeaderValue,
    origin: &Origin,
    settings: &ProxySettings,
) -> Option<String> {
    let target = rule.options.redirect.as_deref().unwrap_or(host);
    if target == host && (origin.is_tls || !rule.route.is_tls) {
        return None;
    }
    let (scheme, port, default) = if origin.is_tls || rule.route.is_tls {
        ("https", settings.https_port, 443)
    } else {
        ("http", settings.http_port, 80)
    };
    let is_translated = !authority.as_bytes().contains(&b':') && (origin.is_tls || settings.http_port != 80);
    Some(if port == default || is_translated {
        format!("{scheme}://{target}")
    } else {
        format!("{scheme}://{target}:{port}")
    })
}

fn error_page(status: StatusCode) -> Reply {
    let mut reply = page(status, format!("{status}\n"));
    if status == StatusCode::UNAUTHORIZED {
        reply
            .headers_mut()
            .insert(WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"Restricted\", charset=\"UTF-8\""));
    }
    reply
}

fn page(status: StatusCode, text: String) -> Reply {
    let mut reply = Response::new(Body::text(text));
    *reply.status_mut() = status;
    reply.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    reply.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    reply
}
