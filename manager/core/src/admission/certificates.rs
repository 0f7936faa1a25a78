//! Checks that a supplied certificate fits each host that is to get it.

use std::collections::BTreeMap;

use shoal_proto::model::{ControlError, RouteSpec, SecretOrConfig, ServiceRoutes, ServiceSpec, Timestamp};
use shoal_syntax::label::VERSION_OF;

use super::Problems;
use crate::labels::routes::effective_routes;
use crate::limits::CERTIFICATE_CLOCK_SKEW;
use crate::routes::{CertificateSource, Leaf, certificate_source, fitting_version, secret};
use crate::store::Tables;

/// Checks the routes of `specs` against the secrets in `after`. A host that has the same certificate in `before` is
/// skipped, so that one that has expired or that an earlier release accepted blocks no other change.
pub(crate) fn check_certificates<'a>(
    before: &Tables,
    after: &Tables,
    specs: impl IntoIterator<Item = &'a ServiceSpec>,
    now: Timestamp,
) -> Result<(), ControlError> {
    let mut problems = Problems::default();
    let mut parsed = BTreeMap::new();
    let groups = specs.into_iter().flat_map(|spec| {
        let routes = effective_routes(spec);
        by_certificate(&routes).into_iter().map(move |group| (spec, group))
    });
    for (spec, routes) in groups {
        let Some(new) = routes.certificate.as_ref().and_then(|name| secret(after, spec, name)) else {
            continue;
        };
        for host in routes
            .routes
            .iter()
            .filter(|route| route.is_tls)
            .map(|route| &route.host)
        {
            let old = supplied(before, host);
            if old.is_some_and(|old| old.spec.data == new.spec.data) {
                continue;
            }
            let was_uncovered = old.is_some_and(|old| fitting_version(before, old, host).is_none());
            let problem = match parsed.entry(new.id).or_insert_with(|| valid_leaf(new, now)) {
                Err(problem) => problem.clone(),
                Ok(leaf) => match leaf.expiry_for(host) {
                    Ok(_) => continue,
                    Err(_) if was_uncovered && routes.routes.iter().any(|route| leaf.covers(&route.host)) => continue,
                    Err(problem) => format!("{problem}: supply one for every HTTPS host of service {}", spec.name),
                },
            };
            problems.add(format!("a route cannot use secret {}: {problem}", new.spec.name));
            break;
        }
    }
    problems.into_result()
}

/// Merges the groups that name the same certificate.
fn by_certificate(routes: &ServiceRoutes) -> Vec<RouteSpec> {
    let mut merged: BTreeMap<&String, RouteSpec> = BTreeMap::new();
    for group in &routes.groups {
        let Some(name) = &group.certificate else { continue };
        let entry = merged.entry(name).or_default();
        entry.certificate = Some(name.clone());
        entry.routes.extend_from_slice(&group.routes);
    }
    merged.into_values().collect()
}

/// Like [`check_certificates`], for all services in `after`.
pub(crate) fn check_all_certificates(before: &Tables, after: &Tables, now: Timestamp) -> Result<(), ControlError> {
    let services = after.routed_services().filter(|(_, routes)| routes.has_certificates());
    check_certificates(before, after, services.map(|(service, _)| &service.spec), now)
}

/// Returns whether a host gets its certificate from this superseded version of a secret.
pub(super) fn is_served(tables: &Tables, version: &SecretOrConfig) -> bool {
    tables.routed_hosts().any(|host| {
        let current = supplied(tables, host).filter(|it| version.spec.labels.get(VERSION_OF) == Some(&it.spec.name));
        current
            .and_then(|current| fitting_version(tables, current, host))
            .is_some_and(|it| it.id == version.id)
    })
}

fn supplied<'a>(tables: &'a Tables, host: &str) -> Option<&'a SecretOrConfig> {
    match certificate_source(tables, host)? {
        CertificateSource::Secret(secret) => secret.map(AsRef::as_ref),
        CertificateSource::SwarmCa | CertificateSource::Acme(_) => None,
    }
}

fn valid_leaf(secret: &SecretOrConfig, now: Timestamp) -> Result<Leaf, String> {
    let leaf = Leaf::parse(secret.spec.data.reveal())?;
    let date = |at: Timestamp| jiff::Timestamp::from_second(at.0 / 1_000_000_000).unwrap_or_default();
    if leaf.not_after <= now {
        return Err(format!(
            "the certificate expired at {}: supply a current one",
            date(leaf.not_after)
        ));
    }
    if leaf.not_before > now + CERTIFICATE_CLOCK_SKEW {
        return Err(format!(
            "the certificate is not valid before {}: supply it then",
            date(leaf.not_before)
        ));
    }
    Ok(leaf)
}
