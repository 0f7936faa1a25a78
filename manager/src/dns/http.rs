//! Sends JSON requests to a DNS provider's HTTP API, with the provider's credentials.

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE};
use hyper::{Method, Request, StatusCode};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use serde_json::Value;
use shoal_manager_core::routes::HttpApi;

use super::Outcome;
use crate::http::{Connector, http_connector};
use crate::limits::DNS_API_RESPONSE_BYTES_MAX;

pub(super) struct ApiClient<'a> {
    pub(super) api: &'a HttpApi,
    client: Client<Connector, Full<Bytes>>,
}

impl<'a> ApiClient<'a> {
    pub(super) async fn new(api: &'a HttpApi) -> Outcome<Self> {
        Ok(Self {
            api,
            client: Client::builder(TokioExecutor::new()).build(http_connector("").await?),
        })
    }

    /// Redirects are not followed, so the credentials reach only the configured server.
    pub(super) async fn send(&self, method: Method, path: &str, body: Option<Value>) -> Outcome<(StatusCode, Bytes)> {
        let url = format!("{}{path}", self.api.url.0);
        let mut request = Request::builder()
            .method(method)
            .uri(url)
            .header(CONTENT_TYPE, "application/json");
        if let Some(authorization) = &self.api.authorization {
            request = request.header(AUTHORIZATION, &authorization.0);
        }
        let body = body.map(|json| json.to_string()).unwrap_or_default();
        let response = self.client.request(request.body(Full::from(body))?).await?;
        let (parts, body) = response.into_parts();
        let body = Limited::new(body, DNS_API_RESPONSE_BYTES_MAX).collect().await?;
        Ok((parts.status, body.to_bytes()))
    }
}
