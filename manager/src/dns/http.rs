//! Sends JSON requests to a DNS provider's HTTP API, with the provider's credentials and within its rate limit.

use std::time::Instant;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, RETRY_AFTER};
use hyper::{Method, Request, StatusCode};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use serde_json::Value;
use shoal_manager_core::routes::HttpApi;

use super::Outcome;
use super::account::with_account;
use crate::http::{Connector, http_connector, retry_after};
use crate::limits::{DNS_API_PAUSE, DNS_API_RESPONSE_BYTES_MAX};
use crate::refusal;

pub(super) struct ApiClient<'a> {
    api: &'a HttpApi,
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
        with_account(self.api, |account| account.admit(Instant::now()))?;
        let url = format!("{}{path}", self.api.url.0);
        let mut request = Request::builder()
            .method(method)
            .uri(url)
            .header(CONTENT_TYPE, "application/json");
        if let Some(authorization) = &self.api.authorization {
            request = request.header(AUTHORIZATION, authorization.0.as_bytes());
        }
        let body = body.map(|json| json.to_string()).unwrap_or_default();
        let response = self.client.request(request.body(Full::from(body))?).await?;
        let (parts, body) = response.into_parts();
        let mut pause = parts.headers.get(RETRY_AFTER).and_then(retry_after);
        if parts.status == StatusCode::TOO_MANY_REQUESTS {
            pause = pause.or(Some(DNS_API_PAUSE));
        }
        if !parts.status.is_success()
            && let Some(pause) = pause
        {
            with_account(self.api, |account| account.pause(pause, Instant::now()));
        }
        let body = Limited::new(body, DNS_API_RESPONSE_BYTES_MAX).collect().await?;
        Ok((parts.status, body.to_bytes()))
    }

    /// Returns the reason in the body of a refusal, without the credentials or the URL's path.
    pub(super) fn reason(&self, body: &[u8]) -> String {
        let path = self.api.url.0.splitn(4, '/').nth(3).unwrap_or_default();
        let mut secrets = vec![path.to_owned()];
        if let Some(authorization) = &self.api.authorization
            && let Some((scheme, token)) = authorization.0.split_once(' ')
        {
            secrets.push(token.to_owned());
            if scheme == "Basic"
                && let Ok(login) = STANDARD.decode(token)
            {
                secrets.extend(String::from_utf8_lossy(&login).splitn(2, ':').map(str::to_owned));
            }
        }
        refusal::reason(body, &secrets).unwrap_or_else(|| "no reason given".to_owned())
    }
}
