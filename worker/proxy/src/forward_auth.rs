//! Asks a sign-in service whether to admit a request. Only a complete 2xx response admits it.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use hyper::body::Body as _;
use hyper::header::{CONTENT_LENGTH, HOST, HeaderName, HeaderValue};
use hyper::{HeaderMap, Method, Request, Response, StatusCode, Uri};
use shoal_proto::model::ForwardAuth;
use tokio::time::timeout;

use crate::body::Body;
use crate::forward::{Forward, Reply};
use crate::header_edits::remove_matching;
use crate::headers::FORWARDED_HOST;
use crate::limits::{AUTH_BODY_BYTES_MAX, AUTH_TIME};
use crate::matched::Matched;
use crate::page::Answer;
use crate::stats::Record;
use crate::table::{Chain, Rule};

/// The status if the sign-in service is missing, down or slow. Traefik and nginx use the same status.
const FAILED: StatusCode = StatusCode::INTERNAL_SERVER_ERROR;

/// The request to the sign-in service, without the client's headers.
pub(crate) struct AuthRequest {
    /// A route of the sign-in service. Only its tasks and their protocol matter.
    rule: Arc<Rule>,
    target: Uri,
    headers: HeaderMap,
}

impl AuthRequest {
    /// Describes a client's request to the sign-in service. The service gets the normal forms of the host and the path,
    /// so that another spelling cannot escape its rules.
    pub(crate) fn new(matched: &Matched<'_>, auth: &ForwardAuth, method: &Method) -> Result<Self, StatusCode> {
        let service = matched.rule.service.auth_services.get(&auth.service).ok_or(FAILED)?;
        let target: Uri = auth.target.parse().map_err(|_| FAILED)?;
        let rule = matched
            .table
            .rule_of(*service, auth.port, target.path())
            .ok_or(FAILED)?;
        let values = [
            (HOST, format!("{}:{}", auth.service, auth.port)),
            (FORWARDED_HOST, [matched.name, matched.port()].concat()),
            (HeaderName::from_static("x-forwarded-method"), method.to_string()),
            (
                HeaderName::from_static("x-forwarded-uri"),
                matched.with_query(matched.normal),
            ),
        ];
        let mut headers = HeaderMap::new();
        for (name, value) in values {
            headers.insert(name, HeaderValue::try_from(value).map_err(|_| StatusCode::BAD_REQUEST)?);
        }
        Ok(Self {
            rule: Arc::clone(rule),
            target,
            headers,
        })
    }

    /// Asks the sign-in service. If it admits the request, returns the identity headers of its response, which tell the
    /// task who the user is. Otherwise returns the answer for the client. `headers` are those of the client's request.
    pub(crate) async fn send(
        self,
        chain: &Chain,
        mut headers: HeaderMap,
        thread: usize,
        record: &mut Record,
    ) -> Result<HeaderMap, Answer> {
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
            response.headers_mut().remove(CONTENT_LENGTH);
            return Err(Answer::from(response.map(Body::text)));
        }
        let mut identity = std::mem::take(response.headers_mut());
        remove_matching(&mut identity, &|name| {
            !chain.options.identity_headers.iter().any(|listed| listed == name)
        });
        Ok(identity)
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
