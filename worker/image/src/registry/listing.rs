//! Lists a repository's tags, and searches a registry with Docker's version 1 search API.
//!
//! A registry may divide a list into pages. The `Link` header of each page then gives the location of the next.

use hyper::{HeaderMap, Response, body::Incoming, header::LINK};
use serde::{Deserialize, de::DeserializeOwned};
use shoal_syntax::go_json::decode_reply;

use super::{
    auth::query,
    errors,
    retry::{Failure, retrying},
    session::Session,
    transport::{RegistryRequest, RequestError},
    url::{self, Route},
};
use crate::{
    config::RegistryAuth, error::ImageError, json::null_is_default, limits, reference::Reference, store::ImageStore,
};

const DOCKER_HUB: &str = "docker.io";
/// Docker Hub serves searches from another host than images.
const DOCKER_HUB_SEARCH_HOST: &str = "index.docker.io";
/// The index of the registry among the endpoints of a session without mirrors.
const REGISTRY: usize = 0;

/// A repository that a search found.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct SearchResult {
    pub name: String,
    #[serde(deserialize_with = "null_is_default")]
    pub description: String,
    #[serde(deserialize_with = "null_is_default")]
    pub star_count: i64,
    #[serde(deserialize_with = "null_is_default")]
    pub is_official: bool,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct SearchReply {
    #[serde(deserialize_with = "null_is_default")]
    results: Vec<SearchResult>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct TagsReply {
    #[serde(deserialize_with = "null_is_default")]
    tags: Vec<String>,
}

/// One page of a list.
struct Page<T> {
    body: T,
    /// `None` on the last page.
    next: Option<Route>,
}

impl ImageStore {
    /// Searches Docker Hub, or the registry that `term` starts with, and returns up to `limit` repositories.
    ///
    /// # Errors
    /// Fails if the registry is unreachable or does not support search.
    pub async fn search(
        &self,
        term: &str,
        limit: usize,
        auth: Option<RegistryAuth>,
    ) -> Result<Vec<SearchResult>, ImageError> {
        let (registry, mut term) = split_registry(term);
        // A session is opened for a repository, but a search has none. The name is a placeholder.
        let reference = Reference::parse(&format!("{registry}/any"))?;
        let mut session = self.session(&reference, auth).await;
        session.repository.clear();
        session.remove_mirrors();
        session.scopes.push("registry:catalog:search".to_owned());
        if reference.registry() == DOCKER_HUB {
            session.endpoints[REGISTRY].endpoint.authority = DOCKER_HUB_SEARCH_HOST.to_owned();
            term = term.strip_prefix("library/").unwrap_or(term);
        }

        let path = format!("/v1/search?{}", query(&[("q", term), ("n", &limit.to_string())]));
        let page = retrying(|| session.page::<SearchReply>(REGISTRY, &path, None)).await?;
        let mut results = page.body.results;
        results.truncate(limit);
        Ok(results)
    }
}

/// Splits a search term into its registry and the rest. A term that begins with no host name is for Docker Hub.
fn split_registry(term: &str) -> (&str, &str) {
    match term.split_once('/') {
        Some((host, rest)) if host.contains(['.', ':']) || host == "localhost" => (host, rest),
        Some(_) | None => (DOCKER_HUB, term),
    }
}

impl Session {
    /// Lists the repository's tags at the first endpoint that can.
    pub(crate) async fn tags(&self) -> Result<Vec<String>, ImageError> {
        let mut last_error = None;
        for endpoint_index in 0..self.endpoints.len() {
            match self.tags_at(endpoint_index).await {
                Ok(tags) => return Ok(tags),
                Err(error) => self.record_error(endpoint_index, &error, &mut last_error),
            }
        }
        Err(last_error.unwrap_or(ImageError::Cancelled))
    }

    async fn tags_at(&self, endpoint_index: usize) -> Result<Vec<String>, ImageError> {
        let path = format!("/v2/{}/tags/list", self.repository);
        let mut tags = Vec::new();
        let mut location = None;
        loop {
            let page = retrying(|| self.page::<TagsReply>(endpoint_index, &path, location.clone())).await?;
            // An empty page ends the list, so that a registry cannot lead through empty pages for ever.
            let is_last = page.body.tags.is_empty() || page.next.is_none();
            tags.extend(page.body.tags);
            if tags.len() > limits::TAGS_MAX {
                return Err(ImageError::TooLarge {
                    what: "repository",
                    limit: format!("{} tags", limits::TAGS_MAX),
                });
            }
            if is_last {
                return Ok(tags);
            }
            location = page.next;
        }
    }

    /// Fetches and decodes the page at `location`, or else the first page at `path`.
    async fn page<T: DeserializeOwned>(
        &self,
        endpoint_index: usize,
        path: &str,
        location: Option<Route>,
    ) -> Result<Page<T>, Failure> {
        let registry = &self.endpoint(endpoint_index).authority;
        let request = RegistryRequest {
            location,
            ..RegistryRequest::default()
        };
        let response: Response<Incoming> = self.send(endpoint_index, path, request, None).await?;
        let next = match next_link(response.headers()) {
            Some(link) => Some(self.locate(endpoint_index, &response, link)?),
            None => None,
        };
        let bytes = errors::read_body(registry, "list", response.into_body(), limits::MANIFEST_BYTES_MAX)
            .await
            .map_err(RequestError::from)?;
        match decode_reply(&bytes) {
            Ok(body) => Ok(Page { body, next }),
            Err(error) => {
                let reason = format!("its list is malformed: {error}");
                Err(Failure::permanent(url::protocol(registry, &reason)))
            }
        }
    }
}

/// Returns the target of `Link: <target>; rel="next"`.
fn next_link(headers: &HeaderMap) -> Option<&str> {
    let link = headers.get(LINK)?.to_str().ok()?.trim();
    let (target, parameters) = link.strip_prefix('<')?.split_once('>')?;
    parameters.contains("next").then_some(target)
}
