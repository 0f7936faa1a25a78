//! The steps common to every request: strip the API version from the path, route the request as its caller,
//! and add the common response headers. The body is always drained, because a client whose body is left unread sees a
//! broken pipe.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{RawPathParams, State};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, on};

use hyper::body::Incoming;

use tower::ServiceExt as _;

use super::app::{App, Origin};
use super::endpoints::ENDPOINTS;
use super::request_body::discard;
use super::version::{self, ApiVersion};
use super::{guard, response};
use crate::{ApiError, Caller};

/// Handles requests. Cheap to clone.
#[derive(Clone)]
pub(super) struct Dispatcher {
    router: Router,
    app: App,
    headers: HeaderMap,
}

impl Dispatcher {
    pub(super) fn new(app: App) -> Self {
        let headers = common_headers(&app.backend.system.server_version());
        Self {
            router: router(app.clone()),
            app,
            headers,
        }
    }

    /// Handles one request. Errors become HTTP responses, so this never fails.
    pub(super) async fn handle(self, caller: Arc<Caller>, request: Request<Incoming>) -> Response {
        let headers = self.headers.clone();
        let mut response = caller.scope(self.route(request)).await;
        for (name, value) in &headers {
            response.headers_mut().insert(name, value.clone());
        }
        response
    }

    async fn route(self, request: Request<Incoming>) -> Response {
        let (mut parts, body) = request.map(Body::new).into_parts();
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
        let uri = match with_path(&parts.uri, &path) {
            Ok(uri) => uri,
            Err(rejection) => return rejection.into_response(),
        };
        parts.uri = uri;
        parts.extensions.insert::<ApiVersion>(version);

        self.call(Request::from_parts(parts, body)).await
    }

    /// Calls the handler. A GET or HEAD is cancelled if the client disconnects. Other requests run in their own task,
    /// so a change that has started always completes.
    async fn call(self, request: Request<Body>) -> Response {
        let method = request.method().clone();
        let path = request.uri().path().to_owned();
        let app = self.app.clone();
        let routed = async { self.router.oneshot(request).await.into_response() };
        let response = if method == Method::GET || method == Method::HEAD {
            routed.await
        } else {
            match app.spawn(routed).await {
                Ok(Some(response)) => response,
                Ok(None) => response::stopping().into_response(),
                Err(error) => {
                    tracing::error!(%error, %method, path, "request handler panicked");
                    ApiError::system(format!(
                        "internal error in {method} {path}; see the daemon log for details"
                    ))
                    .into_response()
                }
            }
        };
        tracing::debug!(%method, path, status = response.status().as_u16(), "request handled");
        response
    }
}

/// Builds the router from the table of endpoints. As in Docker, a wrong method on a known path returns 404.
fn router(app: App) -> Router {
    let mut router = Router::new();
    for endpoint in ENDPOINTS {
        if let Ok(method) = MethodFilter::try_from(endpoint.method.clone()) {
            let guarded = move |State(app), path: RawPathParams, request| guard::run(endpoint, app, path, request);
            router = router.route(endpoint.path, on(method, guarded));
        }
    }
    router
        .fallback(page_not_found)
        .method_not_allowed_fallback(page_not_found)
        .with_state(app)
}

async fn page_not_found(State(app): State<App>, body: Body) -> ApiError {
    discard(body).await;
    if app.origin == Origin::Client {
        ApiError::not_found("page not found")
    } else {
        ApiError::forbidden("this route is not available to other nodes")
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
    headers.insert(
        HeaderName::from_static("docker-experimental"),
        HeaderValue::from_static("false"),
    );
    headers
}

fn with_path(uri: &Uri, path: &str) -> Result<Uri, ApiError> {
    let target = match uri.query() {
        Some(query) => format!("{path}?{query}"),
        None => path.to_owned(),
    };
    target
        .parse()
        .map_err(|error| ApiError::invalid_parameter(format!("invalid path {path:?}: {error}")))
}
