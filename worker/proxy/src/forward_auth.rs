//! Asks a sign-in service whether to admit a request. Only a complete 2xx response admits it.

use std::fmt::Write as _;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use hyper::body::Body as _;
use hyper::ext::ReasonPhrase;
use hyper::header::{
    CACHE_CONTROL, CONTENT_LENGTH, HOST, HeaderName, HeaderValue, LOCATION, PROXY_AUTHENTICATE, PROXY_AUTHORIZATION,
    SET_COOKIE, WWW_AUTHENTICATE,
};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Request, Response, StatusCode, Uri};
use shoal_proto::model::{ForwardAuth, SignIn};
use tokio::time::timeout;

use crate::body::Body;
use crate::forward::{Forward, Reply};
use crate::header_edits::remove_matching;
use crate::headers::{self, FORWARDED_HOST, ProxyChallenges};
use crate::limits::{AUTH_BODY_BYTES_MAX, AUTH_TIME};
use crate::matched::Matched;
use crate::page::{Answer, wants_html};
use crate::stats::Record;
use crate::table::{Chain, Rule};

/// The status if the sign-in service is missing, down or slow. Traefik and nginx use the same status.
pub(crate) const FAILED: StatusCode = StatusCode::INTERNAL_SERVER_ERROR;

/// The request to the sign-in service, without the client's headers.
pub(crate) struct AuthRequest {
    /// A route of the sign-in service. Only its tasks and their protocol matter.
    rule: Arc<Rule>,
    target: Uri,
    headers: HeaderMap,
    /// Where the client goes after a 401. It is `None` unless the client is a browser that loads a page.
    sign_in_url: Option<HeaderValue>,
}

/// What the sign-in service's admitting answer adds to the exchange.
#[derive(Default)]
pub(crate) struct Admission {
    /// The headers that tell the task who the user is.
    pub(crate) identity: HeaderMap,
    /// The `Set-Cookie` values for the client.
    pub(crate) cookies: Vec<HeaderValue>,
}

impl AuthRequest {
    /// Describes a client's request to the sign-in service. The service gets the normal forms of the host and the path,
    /// so that another spelling cannot escape its rules. `head` must still have its hop-by-hop headers.
    pub(crate) fn new(matched: &Matched<'_>, auth: &ForwardAuth, head: &Parts) -> Result<Self, StatusCode> {
        let service = matched.rule.service.auth_services.get(&auth.service).ok_or(FAILED)?;
        let target: Uri = auth.target.parse().map_err(|_| FAILED)?;
        let rule = matched
            .table
            .rule_of(*service, auth.port, target.path())
            .ok_or(FAILED)?;
        let values = [
            (HOST, format!("{}:{}", auth.service, auth.port)),
            (FORWARDED_HOST, [matched.name, matched.port()].concat()),
            (HeaderName::from_static("x-forwarded-method"), head.method.to_string()),
            (
                HeaderName::from_static("x-forwarded-uri"),
                matched.with_query(matched.normal),
            ),
        ];
        let mut headers = HeaderMap::new();
        for (name, value) in values {
            headers.insert(name, headers::value(&value).ok_or(StatusCode::BAD_REQUEST)?);
        }
        if let Some(credentials) = head.headers.get(PROXY_AUTHORIZATION) {
            headers.insert(PROXY_AUTHORIZATION, credentials.clone());
        }
        let sign_in_url = match &auth.sign_in.url {
            Some(template) if wants_html(&head.headers) => expand_url(template, matched),
            _ => None,
        };
        Ok(Self {
            rule: Arc::clone(rule),
            target,
            headers,
            sign_in_url,
        })
    }

    /// Returns the sign-in service's route, and the request for a probe, which has no credentials.
    pub(crate) fn into_probe(self, chain: &Chain, mut headers: HeaderMap) -> (Arc<Rule>, Request<Body>) {
        remove_matching(&mut headers, &|name| is_withheld(chain, name));
        headers.extend(self.headers);
        let mut request = Request::default();
        *request.uri_mut() = self.target;
        *request.headers_mut() = headers;
        (self.rule, request)
    }

    /// Asks the sign-in service. An error is the answer for the client. `headers` are those of the client's request.
    pub(crate) async fn send(
        self,
        chain: &Chain,
        mut headers: HeaderMap,
        thread: usize,
        record: &mut Record,
    ) -> Result<Admission, Answer> {
        remove_matching(&mut headers, &|name| is_withheld(chain, name));
        headers.extend(self.headers);
        let mut request = Request::default();
        *request.uri_mut() = self.target;
        *request.headers_mut() = headers;
        let forward = Forward {
            rule: &self.rule,
            thread,
            record,
            upgrade: None,
        };
        let exchange = async {
            let reply = forward.run(request).await.ok()?;
            read_whole(reply).await
        };
        let response = timeout(AUTH_TIME, exchange).await.unwrap_or(None);
        // Forget the sign-in service's tasks, because the access log names only the tasks of the route's own service.
        record.task = None;
        record.failed.clear();
        let mut response = response.ok_or(FAILED)?;
        if !response.status().is_success() {
            return Err(refusal(response, self.sign_in_url));
        }
        let set_cookies = response.headers().get_all(SET_COOKIE).iter();
        let cookies = set_cookies
            .filter(|cookie| is_for_client(chain, cookie))
            .cloned()
            .collect();
        let mut identity = std::mem::take(response.headers_mut());
        remove_matching(&mut identity, &|name| {
            !chain.options.identity_headers.iter().any(|listed| listed == name)
        });
        Ok(Admission { identity, cookies })
    }
}

/// Puts the percent-encoded URL of the request into a route's `sign-in-url`.
fn expand_url(template: &str, matched: &Matched<'_>) -> Option<HeaderValue> {
    let target = matched.with_query(matched.normal);
    let url = [matched.origin.scheme(), "://", matched.name, matched.port(), &target].concat();
    let mut encoded = String::new();
    for byte in url.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            encoded.push(char::from(byte));
        } else {
            write!(encoded, "%{byte:02X}").ok()?;
        }
    }
    headers::value(&template.replace(SignIn::URL_PLACEHOLDER, &encoded))
}

/// Turns the sign-in service's refusal into the answer for the client.
fn refusal(response: Response<Bytes>, sign_in_url: Option<HeaderValue>) -> Answer {
    let (mut head, body) = response.into_parts();
    head.headers.remove(CONTENT_LENGTH);
    if let Some(ProxyChallenges(challenges)) = head.extensions.remove::<ProxyChallenges>() {
        for challenge in challenges {
            head.headers.append(PROXY_AUTHENTICATE, challenge);
        }
    }
    if head.status == StatusCode::UNAUTHORIZED
        && let Some(location) = sign_in_url
    {
        head.status = StatusCode::FOUND;
        head.extensions.remove::<ReasonPhrase>();
        head.headers.remove(WWW_AUTHENTICATE);
        head.headers.insert(LOCATION, location);
    }
    Answer::from(Reply::from_parts(head, Body::text(body)))
}

/// Returns whether the route's `sign-in-cookies` lists the cookie that this `Set-Cookie` value sets.
fn is_for_client(chain: &Chain, cookie: &HeaderValue) -> bool {
    let Some(auth) = &chain.options.forward_auth else {
        return false;
    };
    let name = cookie.as_bytes().split(|byte| *byte == b'=').next().unwrap_or_default();
    auth.sign_in
        .cookies
        .iter()
        .any(|listed| match listed.strip_suffix('*') {
            Some(prefix) => name.starts_with(prefix.as_bytes()),
            None => name == listed.as_bytes(),
        })
}

/// Adds the cookies of an [`Admission`] to the response for the client.
pub(crate) fn add_cookies(headers: &mut HeaderMap, cookies: Vec<HeaderValue>) {
    if !cookies.is_empty() {
        // The task does not know that its response carries a session, and may have let shared caches store it.
        headers.append(CACHE_CONTROL, HeaderValue::from_static("private"));
    }
    for cookie in cookies {
        headers.append(SET_COOKIE, cookie);
    }
}

/// Returns whether a header of the client's request is kept from the sign-in service.
fn is_withheld(chain: &Chain, name: &str) -> bool {
    match name {
        // The service needs the client's credentials, even if they are among the identity headers.
        "authorization" | "cookie" => false,
        "content-length" | "trailer" | "x-forwarded-prefix" | "shoal-canary" => true,
        // Sign-in services also read the request's description from nginx's `X-Original-*` headers, so a client must
        // not set those. A service might also echo an identity header that the client has forged.
        _ => name.starts_with("x-original-") || chain.headers.is_identity(name),
    }
}

/// Returns `None` if the body is cut short or too large.
async fn read_whole(reply: Reply) -> Option<Response<Bytes>> {
    let (head, mut body) = reply.into_parts();
    body.limit(Some(AUTH_BODY_BYTES_MAX)).ok()?;
    let mut bytes = Vec::new();
    while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
        bytes.extend_from_slice(&frame.ok()?.into_data().unwrap_or_default());
    }
    Some(Response::from_parts(head, bytes.into()))
}
