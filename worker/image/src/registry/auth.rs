//! Registry authentication: parses the challenge and obtains a token from the service it names.

use std::fmt;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use hyper::{
    HeaderMap, Method, StatusCode, Uri,
    header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue, WWW_AUTHENTICATE},
};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use shoal_syntax::go_json::decode_reply;

use super::{
    errors::{self, ErrorResponse},
    transport::{self, Endpoint, FinalResponse, RegistryRequest, RequestError, Transport},
    url::{authority_of, is_https, parse},
};
use crate::{config::RegistryAuth, error::ImageError, limits};

/// The value of an `Authorization` header; never printed.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Authorization(HeaderValue);

impl fmt::Debug for Authorization {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Authorization")
    }
}

impl Authorization {
    pub(super) fn bearer(token: &str) -> Option<Self> {
        Self::new(&format!("Bearer {token}"))
    }

    pub(super) fn basic(auth: &RegistryAuth) -> Option<Self> {
        Self::new(&format!(
            "Basic {}",
            STANDARD.encode(format!("{}:{}", auth.username, auth.password))
        ))
    }

    fn new(text: &str) -> Option<Self> {
        let mut value = HeaderValue::from_bytes(text.as_bytes()).ok()?;
        value.set_sensitive(true);
        Some(Self(value))
    }

    pub(super) fn apply(&self, headers: &mut HeaderMap) {
        headers.insert(AUTHORIZATION, self.0.clone());
    }
}

/// A `WWW-Authenticate` challenge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Challenge {
    Basic,
    Bearer {
        realm: String,
        service: String,
        scope: String,
    },
}

impl Challenge {
    /// Parses the challenge of a 401 response. Prefers Bearer if several are offered.
    pub(super) fn from_headers(headers: &HeaderMap) -> Option<Self> {
        let offered = headers
            .get_all(WWW_AUTHENTICATE)
            .iter()
            .filter_map(|value| Self::parse(value.to_str().ok()?));
        // `true` sorts after `false`, so the maximum is a Bearer challenge if there is one.
        offered.max_by_key(|challenge| matches!(challenge, Self::Bearer { .. }))
    }

    fn parse(text: &str) -> Option<Self> {
        let (scheme, rest) = text.trim().split_once(' ').unwrap_or((text.trim(), ""));
        match scheme.to_ascii_lowercase().as_str() {
            "basic" => Some(Self::Basic),
            "bearer" => {
                let parameters = parameters(rest);
                let parameter = |key: &str| {
                    parameters
                        .iter()
                        .find(|(name, _)| name == key)
                        .map(|(_, value)| value.clone())
                };
                Some(Self::Bearer {
                    realm: parameter("realm")?,
                    service: parameter("service").unwrap_or_default(),
                    scope: parameter("scope").unwrap_or_default(),
                })
            }
            _ => None,
        }
    }
}

/// Answers authentication challenges for one repository.
#[derive(Debug)]
pub(super) struct Authenticator<'a> {
    pub(super) transport: &'a Transport,
    pub(super) endpoint: &'a Endpoint,
    /// Path of the repository.
    pub(super) repository: &'a str,
    /// Scopes to request in addition to the challenge's.
    pub(super) scopes: &'a [String],
    pub(super) auth: Option<&'a RegistryAuth>,
}

impl Authenticator<'_> {
    /// Returns the authorization for a challenge, or `None` if there are no suitable credentials.
    pub(super) async fn authorize(&self, challenge: &Challenge) -> Result<Option<Authorization>, RequestError> {
        match challenge {
            Challenge::Basic => Ok(self.user().and_then(Authorization::basic)),
            Challenge::Bearer { realm, service, scope } => self.token(realm, service, scope).await,
        }
    }

    /// Obtains a bearer token from the token service at the URL `realm`.
    async fn token(&self, realm: &str, service: &str, scope: &str) -> Result<Option<Authorization>, RequestError> {
        let url = self.token_url(realm)?;
        let host = authority_of(&url).to_owned();
        let allows_plain =
            self.auth.is_none() || self.endpoint.insecure || self.transport.is_insecure(self.endpoint, &url);
        if !is_https(&url) && !allows_plain {
            return Err(self.protocol_error(format!("credentials are not sent to {realm:?}, which is not HTTPS")));
        }
        let scopes = self.scopes_to_request(scope);
        let refresh_token = self
            .auth
            .map(|auth| auth.identity_token.as_str())
            .filter(|token| !token.is_empty());
        let (url, request) = match refresh_token {
            Some(refresh_token) => (url, refresh_request(service, &scopes, refresh_token)),
            None => self.basic_request(realm, service, &scopes)?,
        };
        let FinalResponse {
            response,
            redirected_to,
        } = self.transport.follow(self.endpoint, url, &request).await?;
        if let Some(target) = redirected_to
            && response.status() == StatusCode::UNAUTHORIZED
        {
            return Err(transport::withheld_credentials(&host, &target));
        }
        if !response.status().is_success() {
            return Err(self.token_error(&host, ErrorResponse::read(&host, response).await));
        }
        let body = errors::read_body(&host, "token", response.into_body(), limits::RESPONSE_BYTES_MAX).await;
        let body = body.map_err(RequestError::from)?;
        let authorization =
            parse_token(&body).ok_or_else(|| self.protocol_error("its token service returned no token".into()))?;
        Ok(Some(authorization))
    }

    /// Returns the session's scopes, followed by the other scopes of the challenge. If the challenge names none, the
    /// right to pull the repository takes their place.
    fn scopes_to_request(&self, challenge_scope: &str) -> Vec<String> {
        let pull_scope = format!("repository:{}:pull", self.repository);
        let needed = if challenge_scope.is_empty() && !self.repository.is_empty() {
            pull_scope.as_str()
        } else {
            challenge_scope
        };
        let mut scopes = self.scopes.to_vec();
        for scope in needed.split_whitespace() {
            if !self.scopes.iter().any(|known| known == scope) {
                scopes.push(scope.to_owned());
            }
        }
        scopes
    }

    /// Builds the URL and the GET request for a token, with Basic authentication if there is a user name or password.
    fn basic_request(
        &self,
        realm: &str,
        service: &str,
        scopes: &[String],
    ) -> Result<(Uri, RegistryRequest), RequestError> {
        let mut pairs = vec![("service", service)];
        pairs.extend(scopes.iter().map(|scope| ("scope", scope.as_str())));
        let mut headers = HeaderMap::new();
        if let Some(auth) = self.user() {
            pairs.push(("account", auth.username.as_str()));
            if let Some(basic) = Authorization::basic(auth) {
                basic.apply(&mut headers);
            }
        }
        let separator = if realm.contains('?') { '&' } else { '?' };
        let url = self.token_url(&format!("{realm}{separator}{}", query(&pairs)))?;
        let request = RegistryRequest {
            headers,
            ..RegistryRequest::default()
        };
        Ok((url, request))
    }

    fn token_url(&self, text: &str) -> Result<Uri, RequestError> {
        let url = parse(text, &self.endpoint.authority);
        url.map_err(|_| self.protocol_error(format!("its token service {text:?} is not a URL")))
    }

    /// Returns the credentials if they have a user name or a password, and not only tokens.
    fn user(&self) -> Option<&RegistryAuth> {
        self.auth
            .filter(|auth| !auth.username.is_empty() || !auth.password.is_empty())
    }

    fn token_error(&self, host: &str, response: ErrorResponse) -> RequestError {
        let registry = self.endpoint.authority.clone();
        let error = match response.status.as_u16() {
            401 | 403 if self.auth.is_some() => ImageError::Unauthorized {
                registry,
                detail: response.detail,
            },
            _ => response.error(host, self.repository, "a request for a token", None),
        };
        RequestError::from(error)
    }

    fn protocol_error(&self, reason: String) -> RequestError {
        RequestError::from(ImageError::Protocol {
            registry: self.endpoint.authority.clone(),
            reason,
        })
    }
}

/// Builds the OAuth 2 request that exchanges a refresh token for an access token.
fn refresh_request(service: &str, scopes: &[String], refresh_token: &str) -> RegistryRequest {
    let form = query(&[
        ("grant_type", "refresh_token"),
        ("service", service),
        ("client_id", "shoal"),
        ("scope", &scopes.join(" ")),
        ("refresh_token", refresh_token),
    ]);
    let mut headers = HeaderMap::new();
    headers.insert(
        CONTENT_TYPE,
        HeaderValue::from_static("application/x-www-form-urlencoded"),
    );
    RegistryRequest {
        method: Method::POST,
        headers,
        form: Some(form),
        ..RegistryRequest::default()
    }
}

/// The reply of a token service, which may use either field.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct TokenResponse {
    token: String,
    access_token: String,
}

/// Returns `None` unless the token service's reply holds a usable token.
fn parse_token(body: &[u8]) -> Option<Authorization> {
    let reply: TokenResponse = decode_reply(body).ok()?;
    let token = if reply.token.is_empty() {
        reply.access_token
    } else {
        reply.token
    };
    if token.is_empty() {
        return None;
    }
    Authorization::bearer(&token)
}

/// Parses `key="value", key=value`. Quoted values may contain commas.
fn parameters(text: &str) -> Vec<(String, String)> {
    let mut found = Vec::new();
    let mut rest = text;
    while let Some((key, after)) = rest.split_once('=') {
        let key = key.trim_matches([' ', ',', '\t']).to_ascii_lowercase();
        let (value, after_value) = match after.strip_prefix('"') {
            Some(quoted) => split_quoted(quoted),
            None => {
                let end = after.find(',').unwrap_or(after.len());
                (after[..end].trim().to_owned(), &after[end..])
            }
        };
        found.push((key, value));
        rest = after_value;
    }
    found
}

/// Reads a quoted value from just after its opening quote. Returns the unescaped value, and the text that follows its
/// closing quote.
fn split_quoted(text: &str) -> (String, &str) {
    let mut value = String::new();
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        match character {
            '\\' => value.extend(characters.next()),
            '"' => break,
            other => value.push(other),
        }
    }
    (value, characters.as_str())
}

/// URL-encodes pairs for a query string or form body, skipping empty values.
pub(super) fn query(pairs: &[(&str, &str)]) -> String {
    let filled = pairs.iter().filter(|(_, value)| !value.is_empty());
    filled
        .map(|(key, value)| format!("{key}={}", utf8_percent_encode(value, ESCAPED_IN_QUERY)))
        .collect::<Vec<_>>()
        .join("&")
}

/// All bytes except the unreserved characters of RFC 3986.
const ESCAPED_IN_QUERY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn challenges_are_parsed() {
        let text = r#"Bearer realm="https://auth.example/token?a=b",service="registry.example", scope="repository:a/b:pull,push" , error=invalid"#;
        let expected = Challenge::Bearer {
            realm: "https://auth.example/token?a=b".into(),
            service: "registry.example".into(),
            scope: "repository:a/b:pull,push".into(),
        };
        assert_eq!(Challenge::parse(text), Some(expected));
        assert_eq!(Challenge::parse("Basic realm=\"x\""), Some(Challenge::Basic));
        assert_eq!(Challenge::parse("basic"), Some(Challenge::Basic));
        for nothing in ["", "Bearer", "Bearer service=x", "Negotiate"] {
            assert_eq!(Challenge::parse(nothing), None, "{nothing}");
        }
        assert_eq!(query(&[("a", "b c:&é"), ("empty", "")]), "a=b%20c%3A%26%C3%A9");
    }

    proptest::proptest! {
        #[test]
        fn challenge_parser_never_panics(text in "(Bearer )?[a-z=\", \\\\é]{0,60}") {
            let _ = Challenge::parse(&text);
        }
    }
}
