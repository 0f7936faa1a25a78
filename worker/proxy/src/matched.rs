//! Applies the steps that every request takes once its route is known: the check of the client's address, the
//! redirects, and the rewriting of the request for the task.

use hyper::header::HeaderValue;
use hyper::http::request::Parts;
use hyper::{StatusCode, Uri};

use crate::page::{self, Answer};
use crate::state::Origin;
use crate::table::{Rule, Table, VirtualHost};
use crate::{headers, path};

/// A request and its route. It borrows the table, so it does not last across a wait.
pub(crate) struct Matched<'a> {
    pub(crate) table: &'a Table,
    pub(crate) host: &'a VirtualHost,
    pub(crate) rule: &'a Rule,
    pub(crate) origin: &'a Origin,
    /// Whether the headers come from a trusted load balancer.
    pub(crate) is_trusted: bool,
    /// The host and the port, as the client wrote them.
    pub(crate) authority: &'a HeaderValue,
    /// The host, in lower case.
    pub(crate) name: &'a str,
    pub(crate) uri: &'a Uri,
    /// The normal form of the path.
    pub(crate) normal: &'a str,
    /// Whether `host` and `rule` are those of a sign-in service that serves a path of the requested host.
    pub(crate) is_handed_over: bool,
}

impl Matched<'_> {
    /// Refuses clients outside the allowed subnets or below `min-tls`, and redirects to HTTPS and to the main host.
    pub(crate) fn screen(&self) -> Result<(), Answer> {
        if !self.rule.allows(self.origin.address) {
            return Err(StatusCode::FORBIDDEN.into());
        }
        // The handshake cannot decide this, because a connection can carry requests for any host.
        if self.origin.is_tls12 && self.rule.chain.as_ref().is_some_and(|chain| chain.options.needs_tls13) {
            return Err(page::text(StatusCode::FORBIDDEN, "This site requires TLS 1.3.\n".to_owned()).into());
        }
        // The sign-in service sets its cookies for the requested host, so the client must stay there.
        if self.is_handed_over {
            return Ok(());
        }
        self.require_main_site()
    }

    /// Redirects to HTTPS and to the main host.
    pub(crate) fn require_main_site(&self) -> Result<(), Answer> {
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
            let prefix = headers::value(&rule.route.path).ok_or(StatusCode::BAD_REQUEST)?;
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

    /// Appends the request's query to `path`.
    pub(crate) fn with_query(&self, path: &str) -> String {
        match self.uri.query() {
            Some(query) => format!("{path}?{query}"),
            None => path.to_owned(),
        }
    }

    /// Returns the port that the client named, with its colon.
    pub(crate) fn port(&self) -> &str {
        let (_, port) = headers::split_authority(self.authority);
        port
    }

    /// Returns the scheme and authority to redirect to, or `None` if the request is at the right ones.
    fn other_site(&self) -> Option<String> {
        let Self {
            rule, origin, table, ..
        } = self;
        let target = rule.options.redirect.as_deref().unwrap_or(self.name);
        let needs_https = rule.route.is_tls && !origin.is_tls;
        if target == self.name && !needs_https {
            return None;
        }
        let (scheme, port, default_port) = if origin.is_tls || rule.route.is_tls {
            ("https", table.settings.https_port, 443)
        } else {
            ("http", table.settings.http_port, 80)
        };
        // A client that named no port connected to 80 or 443. If the proxy may be listening on another port, something
        // in front of it translates the ports, and the redirect must not name the proxy's own port.
        let may_listen_elsewhere = origin.is_tls || table.settings.http_port != 80;
        let is_translated = self.port().is_empty() && may_listen_elsewhere;
        Some(if port == default_port || is_translated {
            format!("{scheme}://{target}")
        } else {
            format!("{scheme}://{target}:{port}")
        })
    }
}
