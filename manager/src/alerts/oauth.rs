//! Obtains the access token for a mail server's XOAUTH2, with OAuth's client credentials grant (RFC 6749, 4.4).

use bytes::Bytes;
use http_body_util::Full;
use hyper::Request;
use hyper::header::CONTENT_TYPE;
use serde_json::Value;
use url::{Url, form_urlencoded};

use super::http::exchange;
use crate::refusal;

const MICROSOFT_SCOPE: &str = "https://outlook.office365.com/.default";

/// The OAuth parameters of a mail URL.
#[derive(Default)]
pub(super) struct OAuthClient {
    pub(super) token_url: String,
    pub(super) id: String,
    pub(super) scope: Option<String>,
}

impl OAuthClient {
    pub(super) fn is_valid(&self) -> bool {
        !self.id.is_empty() && Url::parse(&self.token_url).is_ok_and(|url| url.scheme() == "https")
    }

    pub(super) fn request(&self, secret: &str) -> Result<Request<Full<Bytes>>, String> {
        let form = form_urlencoded::Serializer::new(String::new())
            .append_pair("grant_type", "client_credentials")
            .append_pair("client_id", &self.id)
            .append_pair("client_secret", secret)
            .append_pair("scope", self.scope.as_deref().unwrap_or(MICROSOFT_SCOPE))
            .finish();
        Request::post(self.token_url.as_str())
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(Full::from(form))
            .map_err(|error| format!("the channel's token_url is invalid: {error}"))
    }

    pub(super) async fn fetch_token(&self, secret: &str, ca_pem: &str) -> Result<String, String> {
        let request = self.request(secret)?;
        let response = exchange(request, ca_pem).await;
        let response =
            response.map_err(|error| format!("failed to reach the channel's token_url: {}", error.message))?;
        let json: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        if let Some(token) = json["access_token"].as_str() {
            return Ok(token.to_owned());
        }
        let status = response.status();
        // The body of a success is not quoted, because it may have a token in another form.
        match refusal::reason(response.body(), &[secret.to_owned()]) {
            Some(reason) if !status.is_success() => Err(format!("the channel's token_url returned {status}: {reason}")),
            Some(_) | None => Err(format!("the channel's token_url returned {status} and no token")),
        }
    }
}
