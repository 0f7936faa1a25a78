//! Lists a repository's tags, and searches a registry with Docker's version 1 search API.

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
struct SearchPage {
    #[serde(deserialize_with = "null_is_default")]
    results: Vec<SearchResult>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct TagPage {
    #[serde(deserialize_with = "null_is_default")]
    tags: Vec<String>,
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
        let named = term
            .split_once('/')
            .filter(|(host, _)| host.contains(['.', ':']) || *host == "localhost");
        let (registry, term) = named.unwrap_or(("docker.io", term));
        let reference = Reference::parse(&format!("{registry}/any"))?;
        let mut session = self.session(&reference, auth).await;
        session.endpoints.retain(|(endpoint, _)| !endpoint.is_mirror);
        session.repository.clear();
        session.scopes.push("registry:catalog:search".to_owned());
        let mut term = term;
        if reference.registry() == "docker.io" {
            session.endpoints[0].0.authority = "index.docker.io".to_owned();
            term = term.strip_prefix("library/").unwrap_or(term);
        }
        let path = format!("/v1/search?{}", query(&[("q", term), ("n", &limit.to_string())]));
        let (mut page, _) = retrying(|| session.page::<SearchPage>(0, &path, None)).await?;
        page.results.truncate(limit);
        Ok(page.results)
    }
}

impl Session {
    /// Lists the repository's tags at the first endpoint that can.
    pub(crate) async fn tags(&self) -> Result<Vec<String>, ImageError> {
        let mut last = None;
        for endpoint_index in 0..self.endpoints.len() {
            match self.tags_at(endpoint_index).await {
                Ok(tags) => return Ok(tags),
                Err(error) => self.record_error(endpoint_index, &error, &mut last),
            }
        }
        Err(last.unwrap_or(ImageError::Cancelled))
    }

    async fn tags_at(&self, endpoint_index: usize) -> Result<Vec<String>, ImageError> {
        let path = format!("/v2/{}/tags/list", self.repository);
        let (mut tags, mut location) = (Vec::new(), None);
        loop {
            let (page, next) = retrying(|| self.page::<TagPage>(endpoint_index, &path, location.clone())).await?;
            location = next.filter(|_| !page.tags.is_empty());
            tags.extend(page.tags);
            if tags.len() > limits::TAGS_MAX {
                return Err(ImageError::TooLarge {
                    what: "repository",
                    limit: format!("{} tags", limits::TAGS_MAX),
                });
            }
            if location.is_none() {
                return Ok(tags);
            }
        }
    }

    /// Fetches a JSON document, and the location of its next page if it has one.
    async fn page<T: DeserializeOwned>(
        &self,
        endpoint_index: usize,
        path: &str,
        location: Option<Route>,
    ) -> Result<(T, Option<Route>), Failure> {
        let registry = &self.endpoints[endpoint_index].0.authority;
        let request = RegistryRequest {
            location,
            ..RegistryRequest::default()
        };
        let response: Response<Incoming> = self.send(endpoint_index, path, request, None).await?;
        let next = next_link(response.headers())
            .map(|link| self.locate(endpoint_index, &response, link))
            .transpose()?;
        let bytes = errors::read_body(registry, "list", response.into_body(), limits::MANIFEST_BYTES_MAX).await;
        let parsed = decode_reply(&bytes.map_err(RequestError::from)?);
        let malformed = |error| Failure::permanent(url::protocol(registry, &format!("its list is malformed: {error}")));
        Ok((parsed.map_err(malformed)?, next))
    }
}

/// Returns the target of `Link: <target>; rel="next"`.
fn next_link(headers: &HeaderMap) -> Option<&str> {
    let (target, parameters) = headers
        .get(LINK)?
        .to_str()
        .ok()?
        .trim()
        .strip_prefix('<')?
        .split_once('>')?;
    parameters.contains("next").then_some(target)
}
