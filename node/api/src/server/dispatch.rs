//! The steps common to every request: strip the API version from the path, read the body to its end, route the request,
//! and add the common response headers. The body is always drained, because a client whose body is left unread sees a
//! broken pipe.

use axum::Router;
use axum::body::Body;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use shoal_syntax::human::byte_size;
use tower::ServiceExt as _;

use super::app::App;
use super::forwarded_route::{ForwardedRoute, Target};
use super::image_transfer::upload;
use super::relay::Relay;
use super::version::{self, ApiVersion};
use super::{response, routes, unimplemented};
use crate::error::ApiError;
use crate::limits::JSON_BODY_BYTES_MAX;

/// Handles requests. Cheap to clone.
#[derive(Clone)]
pub(super) struct Dispatcher {
    router: Router,
    app: App,
    headers: HeaderMap,
    origin: Origin,
}

/// The sender of a dispatcher's requests.
#[derive(Clone, Copy)]
pub(super) enum Origin {
    /// A client of this daemon. Its requests may be forwarded to other nodes.
    Client,
    /// A manager on another node. Its requests are restricted, and are not forwarded again.
    Manager,
}

impl Dispatcher {
    pub(super) fn new(app: App, origin: Origin) -> Self {
        let headers = common_headers(&app.backend.server_version());
        Self { router: routes::router(app.clone()), app, headers, origin }
    }

    /// Handles one request. Errors become HTTP responses, so this never fails.
    pub(super) async fn handle(self, request: Request<Incoming>) -> Response {
        let headers = self.headers.clone();
        let mut response = self.route(request).await;
        for (name, value) in &headers {
            response.headers_mut().insert(name, value.clone());
        }
        response
    }

    async fn route(self, request: Request<Incoming>) -> Response {
        let (mut parts, body) = request.into_parts();
        let (version, path) = match version::split_version(parts.uri.path()) {
            Ok(found) => found,
            Err(rejection) => {
                discard(body).await;
                return rejection.into_response();
            }
        };
        if parts.method == Method::OPTIONS {
            discard(body).await;
            return StatusCode::OK.into_response();
        }
        if let Some(rejection) = unimplemented::error_for(&parts.method, &path) {
            discard(body).await;
            return rejection.into_response();
        }
        let uri = match with_path(&parts.uri, &path) {
            Ok(uri) => uri,
            Err(rejection) => return rejection.into_response(),
        };
        parts.uri = uri;
        parts.extensions.insert::<ApiVersion>(version);

        let body = if routes::streams_body(&parts.method, &path) {
            Body::new(body)
        } else {
            match read_whole(body).await {
                Ok(bytes) => Body::from(bytes),
                Err(rejection) => return rejection.into_response(),
            }
        };
        self.call(Request::from_parts(parts, body)).await
    }

    /// Calls the handler. A GET or HEAD is cancelled if the client disconnects. Other requests run in their own task,
    /// so a change that has started always completes.
    async fn call(self, request: Request<Body>) -> Response {
        let method = request.method().clone();
        let path = request.uri().path().to_owned();
        let app = self.app.clone();
        let routed = self.run_or_forward(request);
        let response = if method == Method::GET || method == Method::HEAD {
            routed.await
        } else {
            match app.spawn(routed).await {
                Ok(Some(response)) => response,
                Ok(None) => ApiError::unavailable("the daemon is stopping").into_response(),
                Err(error) => {
                    tracing::error!(%error, %method, path, "request handler panicked");
                    ApiError::system(format!("internal error in {method} {path}; see the daemon log for details"))
                        .into_response()
                }
            }
        };
        tracing::debug!(%method, path, status = response.status().as_u16(), "request handled");
        response
    }

    async fn run_or_forward(self, request: Request<Body>) -> Response {
        let (method, uri) = (request.method().clone(), request.uri().clone());
        let relay = match self.origin {
            Origin::Client => Relay::find(&self.app, &method, uri.path()).await,
            Origin::Manager => check_forwarded(&self.app, &method, uri.path()).await.map(|()| None),
        };
        match relay {
            Ok(None) => self.router.oneshot(request).await.into_response(),
            Ok(Some(relay)) => relay.run(&self.app, request).await.into_response(),
            Err(rejection) => {
                // Drains the body.
                drop(upload(&self.app, request.into_body()));
                rejection.into_response()
            }
        }
    }
}

/// Refuses a manager's request unless it has a forwarded route and names this node, a task's container by its full ID,
/// or an exec in such a container.
async fn check_forwarded(app: &App, method: &Method, path: &str) -> Result<(), ApiError> {
    let route = ForwardedRoute::parse(method, path)
        .ok_or_else(|| ApiError::forbidden(format!("{method} {path} is not available to other nodes")))?;
    match route.target {
        Target::Container(id) if !app.backend.is_task_container(id) => {
            Err(ApiError::not_found(format!("No such container: {id}")))
        }
        Target::Exec(id) => match app.backend.inspect_exec(id).await {
            Ok(exec) if app.backend.is_task_container(&exec.container_id) => Ok(()),
            _ => Err(ApiError::not_found(format!("No such exec instance: {id}"))),
        },
        Target::Container(_) | Target::Node => Ok(()),
    }
}

fn common_headers(server_version: &str) -> HeaderMap {
    let mut headers = HeaderMap::new();
    let server = format!("Docker/{server_version} (linux)");
    if let Ok(server) = HeaderValue::from_str(&server) {
        headers.insert(header::SERVER, server);
    }
    headers.insert(response::API_VERSION, response::header_value(version::MAX.to_string()));
    headers.insert(HeaderName::from_static("ostype"), HeaderValue::from_static("linux"));
    headers.insert(HeaderName::from_static("docker-experimental"), HeaderValue::from_static("false"));
    headers
}

fn with_path(uri: &Uri, path: &str) -> Result<Uri, ApiError> {
    let target = match uri.query() {
        Some(query) => format!("{path}?{query}"),
        None => path.to_owned(),
    };
    target.parse().map_err(|error| ApiError::invalid_parameter(format!("invalid path {path:?}: {error}")))
}

/// Reads a body into memory. A body over the limit is drained and then rejected.
async fn read_whole(mut body: Incoming) -> Result<Bytes, ApiError> {
    let mut read = BytesMut::new();
    let mut length = 0_u64;
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| {
            ApiError::invalid_parameter(format!(
                "the request body was interrupted after {}: {error}",
                byte_size(length)
            ))
        })?;
        let Ok(data) = frame.into_data() else { continue };
        length += data.len() as u64;
        if length <= JSON_BODY_BYTES_MAX as u64 {
            read.extend_from_slice(&data);
        }
    }
    if length > JSON_BODY_BYTES_MAX as u64 {
        return Err(ApiError::invalid_parameter(format!(
            "the request body is {}, which exceeds the limit of {}",
            byte_size(length),
            byte_size(JSON_BODY_BYTES_MAX)
        )));
    }
    Ok(read.freeze())
}

/// Drains and discards a body.
async fn discard(mut body: Incoming) {
    while let Some(Ok(_)) = body.frame().await {}
}
