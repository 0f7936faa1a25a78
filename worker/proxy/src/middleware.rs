//! Takes a request through its route's middleware. Routes without any never come here.
//!
//! After the subnets and the redirect to HTTPS, the order is: the rate limit, `redirect-to`, basic authentication, forward
//! authentication, request headers, the size limit, the task, response headers and compression. So a request that is not
//! admitted wakes no service, and a route cannot change what the sign-in service is told.

use std::sync::Arc;

use hyper::header::{AUTHORIZATION, RETRY_AFTER};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Method, Request, StatusCode};
use shoal_proto::model::Redirect;

use crate::body::Body;
use crate::compress::{self, Encoding};
use crate::forward::{Forward, Reply, Upgrade};
use crate::forward_auth::AuthRequest;
use crate::matched::Matched;
use crate::page::{self, Answer, Pages};
use crate::state::Peer;
use crate::stats::Record;
use crate::table::{Chain, Rule};
use crate::{path, silence};

/// A request on its way through the middleware. It has passed the steps that borrow the route table, and owns all that
/// the remaining steps need, because those may wait.
pub(crate) struct Exchange {
    rule: Arc<Rule>,
    chain: Arc<Chain>,
    is_tls: bool,
    auth: Option<AuthRequest>,
}

impl Exchange {
    /// Takes the steps that need the table, up to the rewriting of `head` for the task.
    pub(crate) fn begin(
        matched: &Matched<'_>,
        rule: &Arc<Rule>,
        chain: &Arc<Chain>,
        head: &mut Parts,
    ) -> Result<Box<Self>, Answer> {
        let is_tls = matched.origin.is_tls;
        let pages = Pages {
            wants_html: page::wants_html(&head.headers),
            custom: rule.page(&matched.table.settings),
        };
        match admit(matched, chain, head, pages) {
            Ok(auth) => Ok(Box::new(Self {
                rule: Arc::clone(rule),
                chain: Arc::clone(chain),
                is_tls,
                auth,
            })),
            Err(answer) => {
                let mut reply = pages.reply(answer);
                chain.headers.edit_response(reply.headers_mut(), is_tls);
                Err(reply.into())
            }
        }
    }

    /// Takes the remaining steps. A refusal gets the route's error page and response headers too.
    pub(crate) async fn run(
        mut self: Box<Self>,
        peer: &Peer,
        request: Request<Body>,
        upgrade: Option<Upgrade>,
        record: &mut Record,
    ) -> Reply {
        let wants_html = page::wants_html(request.headers());
        let may_compress = self.chain.options.compress && request.method() != Method::HEAD;
        let encoding = if may_compress {
            Encoding::accepted(request.headers())
        } else {
            None
        };
        let mut reply = match self.forward(peer, request, upgrade, record).await {
            Ok(reply) => reply,
            Err(answer) => {
                let table = peer.proxy.table.load();
                let custom = self.rule.page(&table.settings);
                Pages { wants_html, custom }.reply(answer)
            }
        };
        self.chain.headers.edit_response(reply.headers_mut(), self.is_tls);
        // A text body is the proxy's own page or a sign-in service's refusal, and is not compressed.
        if self.chain.options.compress && !reply.body().is_text() {
            compress::apply(&mut reply, encoding);
        }
        reply
    }

    /// Authenticates the request, applies the header edits and the size limit, and sends the request to a task.
    async fn forward(
        &mut self,
        peer: &Peer,
        mut request: Request<Body>,
        upgrade: Option<Upgrade>,
        record: &mut Record,
    ) -> Result<Reply, Answer> {
        let Self { rule, chain, auth, .. } = self;
        if let Some(users) = &rule.users {
            users.check(request.headers_mut().remove(AUTHORIZATION)).await?;
        }
        let identity = match auth.take() {
            Some(auth) => {
                let headers = request.headers().clone();
                Box::pin(auth.send(chain, headers, peer.thread, record)).await?
            }
            None => HeaderMap::new(),
        };
        chain.headers.edit_request(request.headers_mut(), identity);
        request.body_mut().limit(rule.options.max_body)?;
        let forward = Forward {
            rule,
            thread: peer.thread,
            record,
            upgrade,
        };
        Ok(match chain.options.timeout {
            Some(limit) => {
                peer.activity.allow_silence(limit);
                Box::pin(silence::forward(forward, request, limit)).await?
            }
            None => forward.run(request).await?,
        })
    }
}

/// Applies the subnets, the redirects and the rate limit, and rewrites the request for the task. Returns the request to
/// the sign-in service, if the route has one.
fn admit(
    matched: &Matched<'_>,
    chain: &Chain,
    head: &mut Parts,
    pages: Pages<'_>,
) -> Result<Option<AuthRequest>, Answer> {
    matched.screen()?;
    if let Some(limiter) = &chain.limiter
        && let Err(wait) = limiter.take(matched.origin.address)
    {
        let mut reply = pages.error(StatusCode::TOO_MANY_REQUESTS, None);
        let wait_seconds = wait.as_secs_f64().ceil() as u64;
        reply.headers_mut().insert(RETRY_AFTER, wait_seconds.into());
        return Err(reply.into());
    }
    if let Some(target) = &chain.options.redirect_to {
        return Err(redirect(matched, target, &head.method));
    }
    matched.rewrite(head)?;
    match &chain.options.forward_auth {
        Some(auth) => Ok(Some(AuthRequest::new(matched, auth, &head.method)?)),
        None => Ok(None),
    }
}

/// Answers a request to a route with `redirect-to`. The request's query is kept, and so is the rest of its path if the
/// route asks for that.
fn redirect(matched: &Matched<'_>, target: &Redirect, method: &Method) -> Answer {
    let fragment_start = target.location.find('#').unwrap_or(target.location.len());
    let (address, fragment) = target.location.split_at(fragment_start);
    let mut location = address.to_owned();
    if target.keeps_path {
        let rest_of_path = &matched.normal[matched.rule.route.path.len()..];
        location.push_str(rest_of_path);
    }
    if location.is_empty() {
        location.push('/');
    }
    // If the target is only a path, a request for `//other.example` could turn it into a redirect to that host.
    if path::names_host(&location) {
        return StatusCode::BAD_REQUEST.into();
    }
    if let Some(query) = matched.uri.query() {
        location.push(if location.contains('?') { '&' } else { '?' });
        location.push_str(query);
    }
    // After 301 and 302, clients would turn a POST into a GET.
    let is_read = method == Method::GET || method == Method::HEAD;
    let status = match StatusCode::from_u16(target.status).unwrap_or(StatusCode::FOUND) {
        StatusCode::MOVED_PERMANENTLY if !is_read => StatusCode::PERMANENT_REDIRECT,
        StatusCode::FOUND if !is_read => StatusCode::TEMPORARY_REDIRECT,
        status => status,
    };
    page::redirect(status, location + fragment)
}
