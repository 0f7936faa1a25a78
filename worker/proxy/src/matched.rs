//! The steps that every request takes once its route is known.

use hyper::header::HeaderValue;
use hyper::http::request::Parts;
use hyper::{StatusCode, Uri};

use crate::page::{self, Answer};
use crate::state::Origin;
use crate::table::{Host, Rule, Table};
use crate::{headers, path};

/// A request and its route. It borrows the table, so it does not last across a wait.
pub(crate) struct Matched<'a> {
    pub(crate) table: &'a Table,
    pub(crate) host: &'a Host,
    pub(crate) rule: &'a Rule,
    pub(crate) origin: &'a Origin,
    /// The headers come from a trusted load balancer.
    pub(crate) is_trusted: bool,
    /// The host and the port, as the client wrote them.
    pub(crate) authority: &'a HeaderValue,
    /// The host, in lower case.
    pub(crate) name: &'a str,
    pub(crate) uri: &'a Uri,
    /// The normal form of the path.
    pub(crate) normal: &'a str,
}

impl Matched<'_> {
    /// Refuses clients outside the allowed subnets, and redirects to HTTPS and to the service's main host.
    pub(crate) fn screen(&self) -> Result<(), Answer> {
        if !self.rule.allows(self.origin.address) {
            return Err(StatusCode::FORBIDDEN.into());
        }
        match self.other_site() {
            Some(site) => Err(page::redirect(
                StatusCode::PERMANENT_REDIRECT,
                site + &self.with_query(self.uri.path()),
            )),
            None => Ok(()),
        }
    }

    /// Rewrites the target and the headers for the task.
    pub(crate) fn rewrite(&self, head: &mut Parts) -> Result<(), StatusCode> {
        let rule = self.rule;
        headers::rewrite_request(head, self.authority.clone(), self.origin, self.is_trusted);
        if rule.options.strip_prefix && !rule.route.path.is_empty() {
            let prefix = rule
                .route
                .path
                .as_str()
                .try_into()
                .map_err(|_| StatusCode::BAD_REQUEST)?;
            head.headers.insert(headers::FORWARDED_PREFIX, prefix);
        }
        let forwarded = path::for_task(self.host, rule, self.uri.path(), self.normal);
        head.uri = match self.uri.path_and_query() {
            Some(target) if forwarded == self.uri.path() => Uri::from(target.clone()),
            _ => self
                .with_query(&forwarded)
                .try_into()
                .map_err(|_| StatusCode::BAD_REQUEST)?,
        };
        Ok(())
    }

    pub(crate) fn with_query(&self, path: &str) -> String {
        self.uri
            .query()
            .map_or_else(|| path.to_owned(), |query| format!("{path}?{query}"))
    }

    /// Returns the port that the client named, with its colon.
    pub(crate) fn port(&self) -> &str {
        headers::split_authority(self.authority).1
    }

    /// Returns the scheme and authority to redirect to. A client that named no port came through the default ones.
    fn other_site(&self) -> Option<String> {
        let Self {
            rule, origin, table, ..
        } = self;
        let target = rule.options.redirect.as_deref().unwrap_or(self.name);
        if target == self.name && (origin.is_tls || !rule.route.is_tls) {
            return None;
        }
        let (scheme, port, default) = if origin.is_tls || rule.route.is_tls {
            ("https", table.settings.https_port, 443)
        } else {
            ("http", table.settings.http_port, 80)
        };
        let is_translated = self.port().is_empty() && (origin.is_tls || table.settings.http_port != 80);
        Some(if port == default || is_translated {
            format!("{scheme}://{target}")
        } else {
            format!("{scheme}://{target}:{port}")
        })
    }
}
