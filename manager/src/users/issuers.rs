//! Fetches and caches the keys of OIDC issuers. Only an administrator's settings choose the URL, never a token.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use http_body_util::{BodyExt, Empty, Limited};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use serde_json::Value;
use shoal_syntax::access::OidcTrust;
use time::OffsetDateTime;
use tokio::sync::Mutex;

use super::token::{TokenError, verify};
use crate::http::https_connector;
use crate::limits::{OIDC_FETCH_TIMEOUT, OIDC_KEYS_LIFETIME, OIDC_REFRESH_MIN, OIDC_RESPONSE_BYTES_MAX};

type Failure = Box<dyn Error + Send + Sync>;

/// The cached signing keys of each issuer, by its URL and the root certificates that are trusted for it. Clones share
/// the cache.
#[derive(Debug, Clone, Default)]
pub struct Issuers(Arc<Mutex<BTreeMap<[String; 2], SharedKeys>>>);

type SharedKeys = Arc<Mutex<Keys>>;

/// What is known of one issuer's keys.
#[derive(Debug, Default)]
struct Keys {
    /// When the last attempt to fetch them ended, whatever its outcome.
    tried_at: Option<Instant>,
    fetched: Option<FetchedKeys>,
}

#[derive(Debug)]
struct FetchedKeys {
    at: Instant,
    /// JSON Web Keys.
    keys: Vec<Value>,
}

impl Keys {
    fn verify(&self, trust: &OidcTrust, token: &str) -> Result<String, TokenError> {
        let Some(fetched) = &self.fetched else {
            return Err(TokenError::Issuer);
        };
        if fetched.at.elapsed() >= OIDC_KEYS_LIFETIME {
            return Err(TokenError::Issuer);
        }
        let now = OffsetDateTime::now_utc().unix_timestamp() as f64;
        verify(token, &fetched.keys, trust, now)
    }

    fn may_refresh(&self) -> bool {
        self.tried_at.is_none_or(|at| at.elapsed() >= OIDC_REFRESH_MIN)
    }

    /// Fetches the keys again. After a failure, the previous ones stay.
    async fn refresh(&mut self, trust: &OidcTrust) {
        let outcome = tokio::time::timeout(OIDC_FETCH_TIMEOUT, fetch(trust)).await;
        match outcome.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(keys) => {
                self.fetched = Some(FetchedKeys {
                    at: Instant::now(),
                    keys,
                })
            }
            Err(error) => tracing::warn!(
                issuer = trust.issuer,
                error = shoal_fs::chain(&*error),
                "failed to fetch the keys of an OIDC issuer"
            ),
        }
        self.tried_at = Some(Instant::now());
    }
}

impl Issuers {
    /// Verifies a token and returns its subject. If no cached key has signed it, the issuer may have rotated its keys,
    /// so they are fetched again, at a limited rate.
    ///
    /// # Errors
    /// Fails unless the token meets all conditions.
    pub async fn verify(&self, trust: &OidcTrust, token: &str) -> Result<String, TokenError> {
        let shared = self.keys_of(trust).await;
        let mut keys = shared.lock().await;
        let outcome = keys.verify(trust, token);
        let may_lack_key = matches!(outcome, Err(TokenError::Issuer | TokenError::Signature));
        if may_lack_key && keys.may_refresh() {
            keys.refresh(trust).await;
            return keys.verify(trust, token);
        }
        outcome
    }

    async fn keys_of(&self, trust: &OidcTrust) -> SharedKeys {
        let mut issuers = self.0.lock().await;
        issuers
            .entry([trust.issuer.clone(), trust.roots.clone()])
            .or_default()
            .clone()
    }
}

async fn fetch(trust: &OidcTrust) -> Result<Vec<Value>, Failure> {
    let issuer = trust.issuer.trim_end_matches('/');
    let configuration = get(trust, &format!("{issuer}/.well-known/openid-configuration")).await?;
    let set = get(trust, keys_url(&configuration, &trust.issuer)?).await?;
    Ok(set["keys"].as_array().ok_or("it lists no keys")?.clone())
}

/// Returns the URL of the issuer's keys from its discovery document, which must name that same issuer (OpenID Connect
/// Discovery 1.0, section 4.3).
fn keys_url<'a>(configuration: &'a Value, issuer: &str) -> Result<&'a str, Failure> {
    if configuration["issuer"] != issuer {
        return Err(format!("its configuration is for the issuer {}", configuration["issuer"]).into());
    }
    Ok(configuration["jwks_uri"]
        .as_str()
        .ok_or("its configuration has no jwks_uri")?)
}

async fn get(trust: &OidcTrust, url: &str) -> Result<Value, Failure> {
    let client = Client::builder(TokioExecutor::new()).build(https_connector(&trust.roots).await?);
    let request = hyper::Request::get(url)
        .header("user-agent", "shoal")
        .body(Empty::<Bytes>::new())?;
    let (head, body) = client.request(request).await?.into_parts();
    if head.status != hyper::StatusCode::OK {
        return Err(format!("{url} returned {}", head.status).into());
    }
    let document = Limited::new(body, OIDC_RESPONSE_BYTES_MAX).collect().await?.to_bytes();
    Ok(serde_json::from_slice(&document)?)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_issuers_own_configuration_is_used() {
        let url = |issuer: Value| {
            keys_url(&json!({"issuer": issuer, "jwks_uri": "https://keys"}), "https://ci")
                .ok()
                .map(str::to_owned)
        };
        assert_eq!(url(json!("https://ci")).as_deref(), Some("https://keys"));
        assert_eq!(
            [json!("https://ci/"), json!("https://other"), Value::Null].map(url),
            [None, None, None]
        );
    }
}
