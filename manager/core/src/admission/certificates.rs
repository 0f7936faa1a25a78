//! Checks that a TLS certificate that the user supplies in a secret is valid, and covers the hosts of its routes.

use std::collections::BTreeMap;

use shoal_proto::model::{
    ControlError, Route, SecretOrConfig, SecretOrConfigId, ServiceRoutes, ServiceSpec, Timestamp,
};
use shoal_syntax::label::VERSION_OF;

use super::Problems;
use crate::limits::CERTIFICATE_CLOCK_SKEW;
use crate::routes::{CertificateSource, Leaf, certificate_source, fitting_version, secret};
use crate::store::Tables;

const NANOS_PER_SECOND: i64 = 1_000_000_000;

/// Checks the certificates that the routes of `services` name. `before` and `after` are the store without and with the
/// requested change.
///
/// A host whose certificate does not change is skipped. Otherwise a certificate that has expired, or that an earlier
/// release accepted, would block unrelated changes.
pub(crate) fn check_certificates<'a>(
    before: &Tables,
    after: &Tables,
    services: impl IntoIterator<Item = (&'a ServiceSpec, &'a ServiceRoutes)>,
    now: Timestamp,
) -> Result<(), ControlError> {
    let mut problems = Problems::default();
    // Parsing is slow, and many services may share a secret.
    let mut parsed: BTreeMap<SecretOrConfigId, Result<Leaf, String>> = BTreeMap::new();
    for (spec, service_routes) in services {
        for (name, routes) in by_certificate(service_routes) {
            let Some(new_secret) = secret(after, spec, name) else {
                continue;
            };
            for route in routes.iter().filter(|route| route.is_tls) {
                let host = &route.host;
                let old_secret = supplied_secret(before, host);
                if old_secret.is_some_and(|old_secret| old_secret.spec.data == new_secret.spec.data) {
                    continue;
                }
                let was_uncovered =
                    old_secret.is_some_and(|old_secret| fitting_version(before, old_secret, host).is_none());
                let leaf = parsed
                    .entry(new_secret.id)
                    .or_insert_with(|| valid_leaf(new_secret, now));
                let problem = match leaf {
                    Err(problem) => problem.clone(),
                    Ok(leaf) if old_secret.is_some_and(|old_secret| drops_intermediate(old_secret, leaf)) => {
                        "it lacks the intermediate certificate that the present chain has, so clients would reject it: \
                         add that after the host's certificate, as in fullchain.pem"
                            .to_owned()
                    }
                    Ok(leaf) => {
                        // This fails if the certificate does not cover the host.
                        let Err(problem) = leaf.expiry_for(host) else { continue };
                        // A host that the old certificate did not cover must not block a renewal for the others.
                        if was_uncovered && routes.iter().any(|route| leaf.covers(&route.host)) {
                            continue;
                        }
                        format!("{problem}: supply one for every HTTPS host of service {}", spec.name)
                    }
                };
                problems.add(format!("a route cannot use secret {}: {problem}", new_secret.spec.name));
                break;
            }
        }
    }
    problems.into_result()
}

fn drops_intermediate(old_secret: &SecretOrConfig, leaf: &Leaf) -> bool {
    Leaf::without_key(old_secret.spec.data.reveal()).is_ok_and(|old| leaf.drops_intermediate_of(&old))
}

/// Groups a service's routes by the name of their certificate's secret. Routes without one are left out.
fn by_certificate(routes: &ServiceRoutes) -> BTreeMap<&str, Vec<&Route>> {
    let mut grouped: BTreeMap<&str, Vec<&Route>> = BTreeMap::new();
    for group in &routes.groups {
        if let Some(name) = &group.certificate {
            grouped.entry(name).or_default().extend(&group.routes);
        }
    }
    grouped
}

/// Like [`check_certificates`], for all services in `after`.
pub(crate) fn check_all_certificates(before: &Tables, after: &Tables, now: Timestamp) -> Result<(), ControlError> {
    let services = after.routed_services().filter(|(_, routes)| routes.has_certificates());
    let services = services.map(|(service, routes)| (&service.spec, &**routes));
    check_certificates(before, after, services, now)
}

/// Returns whether a host gets its certificate from this superseded version of a secret.
pub(super) fn is_served(tables: &Tables, version: &SecretOrConfig) -> bool {
    tables.routed_hosts().any(|host| {
        let Some(current) = supplied_secret(tables, host) else {
            return false;
        };
        let is_same_secret = version.spec.labels.get(VERSION_OF) == Some(&current.spec.name);
        is_same_secret && fitting_version(tables, current, host).is_some_and(|served| served.id == version.id)
    })
}

/// Returns the secret with the host's certificate, or `None` if the secret is missing or a CA issues the certificate.
fn supplied_secret<'a>(tables: &'a Tables, host: &str) -> Option<&'a SecretOrConfig> {
    match certificate_source(tables, host)? {
        CertificateSource::Secret(secret) => secret.map(AsRef::as_ref),
        CertificateSource::SwarmCa | CertificateSource::Acme(_) => None,
    }
}

/// Parses the certificate in a secret, and checks that it is valid now.
fn valid_leaf(secret: &SecretOrConfig, now: Timestamp) -> Result<Leaf, String> {
    let leaf = Leaf::parse(secret.spec.data.reveal())?;
    let date = |at: Timestamp| jiff::Timestamp::from_second(at.0 / NANOS_PER_SECOND).unwrap_or_default();
    if leaf.not_after <= now {
        return Err(format!(
            "the certificate expired at {}: supply a current one",
            date(leaf.not_after)
        ));
    }
    if let Some(at) = leaf.issuer_not_after
        && at <= now
    {
        return Err(format!(
            "the certificate of its issuer expired at {}: supply a current chain",
            date(at)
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
