//! Takes a request through its route's middleware. Routes without any never come here.
//!
//! After the subnets and the redirect to HTTPS, the order is: the rate limit, CORS preflight requests, `redirect-to`, basic
//! authentication, forward authentication, request headers, the size limit, the task, response headers, CORS headers and
//! compression. So a request that is not admitted wakes no service, and a route cannot change what the sign-in service
//! is told.

use std::sync::Arc;

use hyper::header::{AUTHORIZATION, HeaderValue, RETRY_AFTER};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Method, Request, StatusCode};
use shoal_proto::model::Redirect;

use crate::body::Body;
use crate::forward::{Forward, Reply, Upgrade};
use crate::forward_auth::{Admission, AuthRequest, add_cookies};
use crate::matched::Matched;
use crate::page::{self, Answer, Pages};
use crate::state::Peer;
use crate::stats::Record;
use crate::table::{Chain, Rule};
use crate::{compress, cors, path, silence};

/// A request on its way through the middleware. It has passed the steps that borrow the route table, and owns all that
/// the remaining steps need, because those may wait.
pub(crate) struct Exchange {
    rule: Arc<Rule>,
    chain: Arc<Chain>,
    is_tls: bool,
    auth: Option<AuthRequest>,
    allowed_origin: Option<HeaderValue>,
    /// The sign-in service's cookies. The client gets them even if the task fails, because its old session may have ended.
    cookies: Vec<HeaderValue>,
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
        let allowed_origin = cors::allowed_origin(chain.options.cors.as_ref(), &head.headers);
        match admit(matched, chain, head, pages) {
            Ok(auth) => Ok(Box::new(Self {
                rule: Arc::clone(rule),
                chain: Arc::clone(chain),
                is_tls,
                auth,
                allowed_origin,
                cookies: Vec::new(),
            })),
            Err(answer) => {
                let mut reply = pages.reply(answer);
                edit_response(chain, reply.headers_mut(), allowed_origin, is_tls);
                Err(reply.into())
            }
        }
    }

    /// Takes the remaining steps. A refusal gets the route's error page and response headers too.
    pub(crate) async fn run(
        mut self: Box<Self>,
        peer: &Peer,
        mut request: Request<Body>,
        upgrade: Option<Upgrade>,
        record: &mut Record,
    ) -> Reply {
        let wants_html = page::wants_html(request.headers());
        let negotiation = self.chain.options.compress.then(|| compress::negotiate(&mut request));
        let mut reply = match self.forward(peer, request, upgrade, record).await {
            Ok(reply) => reply,
            Err(answer) => {
                let table = peer.proxy.table.load();
                let custom = self.rule.page(&table.settings);
                Pages { wants_html, custom }.reply(answer)
            }
        };
        edit_response(
            &self.chain,
            reply.headers_mut(),
            self.allowed_origin.take(),
            self.is_tls,
        );
        add_cookies(reply.headers_mut(), std::mem::take(&mut self.cookies));
        // A text body is the proxy's own page or a sign-in service's refusal, and is not compressed.
        if let Some(negotiation) = &negotiation
            && !reply.body().is_text()
        {
            compress::apply(&mut reply, negotiation);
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
        let Self {
            rule,
            chain,
            auth,
            cookies,
            ..
        } = self;
        if let Some(users) = &rule.users {
            users.check(request.headers_mut().remove(AUTHORIZATION)).await?;
        }
        let admission = match auth.take() {
            Some(auth) => {
                let headers = request.headers().clone();
                Box::pin(auth.send(chain, headers, peer.thread, record)).await?
            }
            None => Admission::default(),
        };
        *cookies = admission.cookies;
        chain.headers.edit_request(request.headers_mut(), admission.identity);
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

/// Applies the route's response headers, and then its CORS policy.
pub(crate) fn edit_response(chain: &Chain, headers: &mut HeaderMap, allowed_origin: Option<HeaderValue>, is_tls: bool) {
    chain.headers.edit_response(headers, is_tls);
    if let Some(policy) = &chain.options.cors {
        cors::edit_response(policy, allowed_origin, headers);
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
    // A browser sends no credentials with a preflight request, and follows no redirect.
    if let Some(policy) = &chain.options.cors
        && cors::is_preflight(head)
    {
        return Err(cors::preflight_reply(policy).into());
    }
    if let Some(target) = &chain.options.redirect_to {
        return Err(redirect(matched, target, &head.method));
    }
    let auth = match &chain.options.forward_auth {
        Some(auth) => Some(AuthRequest::new(matched, auth, head)?),
        None => None,
    };
    matched.rewrite(head)?;
    Ok(auth)
}

/// Answers a request to a route with `redirect-to`. The request's query is kept, and so is the rest of its path if the
/// route asks for that.
pub(crate) fn redirect(matched: &Matched<'_>, target: &Redirect, method: &Method) -> Answer {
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
