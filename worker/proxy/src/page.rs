//! The proxy's own responses. A client that asks for HTML gets a page for an error, and any other gets plain text.

use hyper::header::{
    ACCEPT, CACHE_CONTROL, CONTENT_TYPE, HeaderValue, LOCATION, WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS,
};
use hyper::{HeaderMap, Response, StatusCode};

use crate::body::Body;
use crate::forward::Reply;
use crate::headers;
use crate::limits::PAGE_MESSAGES_MAX;

/// The error page names neither the product nor a service.
const DEFAULT_PAGE: &str = r#"<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta name="color-scheme" content="light dark">
<title>Error {{status}}</title>
<body style="font: 1.1rem/1.5 system-ui, sans-serif; max-width: 34rem; margin: 20vh auto; padding: 0 1rem">
<h1>{{status}}</h1>
<p>{{message}}</p>
"#;

/// `&` comes first, so that the other entities are not escaped again.
const HTML_ENTITIES: [(char, &str); 5] = [
    ('&', "&amp;"),
    ('<', "&lt;"),
    ('>', "&gt;"),
    ('"', "&quot;"),
    ('\'', "&#39;"),
];

/// A response that does not come from the route's tasks.
pub(crate) enum Answer {
    /// An error whose page has yet to be rendered.
    Error(StatusCode),
    /// A complete response, such as a redirect.
    Reply(Box<Reply>),
}

impl From<StatusCode> for Answer {
    fn from(status: StatusCode) -> Self {
        Self::Error(status)
    }
}

impl From<Reply> for Answer {
    fn from(reply: Reply) -> Self {
        Self::Reply(Box::new(reply))
    }
}

/// How errors are shown to one client.
#[derive(Clone, Copy)]
pub(crate) struct Pages<'a> {
    pub(crate) wants_html: bool,
    /// The user's replacement for the default page.
    pub(crate) custom: Option<&'a str>,
}

/// Returns whether `Accept` names HTML, as browsers do when they load a page. `*/*` does not count.
pub(crate) fn wants_html(headers: &HeaderMap) -> bool {
    const HTML: &[u8] = b"text/html";
    let Some(types) = headers.get(ACCEPT) else { return false };
    types.as_bytes().windows(HTML.len()).any(|part| part == HTML)
}

impl Pages<'_> {
    pub(crate) fn reply(self, answer: Answer) -> Reply {
        match answer {
            Answer::Error(status) => self.error(status, None),
            Answer::Reply(reply) => *reply,
        }
    }

    pub(crate) fn error(self, status: StatusCode, message: Option<&str>) -> Reply {
        let mut reply = if self.wants_html {
            self.html(status, message.unwrap_or(explanation(status)))
        } else if let Some(message) = message {
            text(status, format!("{status}\n{message}\n"))
        } else {
            plain(status)
        };
        if status == StatusCode::UNAUTHORIZED {
            let challenge = HeaderValue::from_static("Basic realm=\"Restricted\", charset=\"UTF-8\"");
            reply.headers_mut().insert(WWW_AUTHENTICATE, challenge);
        }
        reply
    }

    fn html(self, status: StatusCode, message: &str) -> Reply {
        let mut escaped = message.to_owned();
        for (plain, entity) in HTML_ENTITIES {
            escaped = escaped.replace(plain, entity);
        }
        let page = self
            .custom
            .unwrap_or(DEFAULT_PAGE)
            .replace("{{status}}", status.as_str());
        let mut reply = text(status, page.replacen("{{message}}", &escaped, PAGE_MESSAGES_MAX));
        reply
            .headers_mut()
            .insert(CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
        reply
            .headers_mut()
            .insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        reply
    }
}

fn explanation(status: StatusCode) -> &'static str {
    match status {
        StatusCode::UNAUTHORIZED => "This page needs a user name and a password.",
        StatusCode::FORBIDDEN => "You do not have access to this page.",
        StatusCode::NOT_FOUND => "There is no page at this address.",
        StatusCode::PAYLOAD_TOO_LARGE => "The upload is too large.",
        StatusCode::TOO_MANY_REQUESTS => "You have sent too many requests. Please try again later.",
        StatusCode::GATEWAY_TIMEOUT => "The site took too long to answer. Please try again later.",
        _ if status.is_server_error() => "The site is not available. Please try again later.",
        _ => "The request is not valid.",
    }
}

pub(crate) fn redirect(status: StatusCode, location: String) -> Answer {
    let Some(location) = headers::value(&location) else {
        return StatusCode::BAD_REQUEST.into();
    };
    let mut reply = plain(status);
    reply.headers_mut().insert(LOCATION, location);
    reply.into()
}

pub(crate) fn plain(status: StatusCode) -> Reply {
    text(status, format!("{status}\n"))
}

pub(crate) fn text(status: StatusCode, text: String) -> Reply {
    let mut reply = Response::new(Body::text(text.into()));
    *reply.status_mut() = status;
    reply
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    reply
        .headers_mut()
        .insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    reply
}
