//! Finds the *guards* that a rollback undoes. A guard is a label that restricts who can use a service's routes, or how.
//! It also finds the hosts that a release leaves without a route, or without their sign-in service.

use std::collections::BTreeSet;

use shoal_proto::model::{ReleaseFailure, Route, Service, ServiceSpec};
use shoal_syntax::label::{self, RouteOption};

use crate::labels::routes::effective_routes;
use crate::names::name_list;
use crate::store::Tables;

const GUARDS: [&str; 8] = [
    label::ROUTE_ALLOW,
    label::ROUTE_BASIC_AUTH,
    label::ROUTE_FORWARD_AUTH,
    label::ROUTE_IDENTITY_HEADERS,
    label::ROUTE_MAX_BODY,
    label::ROUTE_MIN_TLS,
    label::ROUTE_RATE_LIMIT,
    label::ROUTE_SECURITY_HEADERS,
];

/// The guards that decide who gets in.
const ACCESS_GUARDS: [&str; 3] = [label::ROUTE_ALLOW, label::ROUTE_BASIC_AUTH, label::ROUTE_FORWARD_AUTH];

const REVERTED_GUARDS: &str = "routes lack the new protection by";

/// What a rollback does to a guard.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    Removes,
    Changes,
    /// A label with a selector returns, and overrides the general one for some routes.
    Restores,
}

/// Returns a warning for each guard that the rollback removes or changes. It does not judge which value is stricter.
/// `earlier` is `None` if the rollback removes the service.
#[must_use]
pub fn guard_warnings(current: &ServiceSpec, earlier: Option<&ServiceSpec>) -> Vec<String> {
    let mut warnings = Vec::new();
    for (route, key) in removed_guarded_routes(current, earlier) {
        warnings.push(format!(
            "WARNING: this rollback removes the route {route} of {}, which has the label {key}; a wider route may then \
             serve its requests without that protection",
            current.name
        ));
    }
    for (key, effect) in undone_guards(current, earlier) {
        let verb = match effect {
            Effect::Removes => "removes",
            Effect::Changes => "changes",
            Effect::Restores => "restores",
        };
        warnings.push(format!(
            "WARNING: this rollback {verb} the label {key} of {}, so its routes may lose protection; to keep that \
             protection, deploy the newer labels again",
            current.name
        ));
    }
    warnings
}

/// Returns a label without which a rollback might let more visitors in. A site that returns to its earlier sign-in
/// service still requires a sign-in.
pub(crate) fn lost_access_guard<'a>(current: &'a ServiceSpec, earlier: Option<&'a ServiceSpec>) -> Option<&'a str> {
    if let Some((_, key)) = removed_guarded_routes(current, earlier).first() {
        return Some(key);
    }
    for (key, effect) in undone_guards(current, earlier) {
        let Some(option) = guard(key) else { continue };
        let keeps_sign_in = option.row.key == label::ROUTE_FORWARD_AUTH
            && effect == Effect::Changes
            && earlier?.labels.get(key).is_some_and(|address| address.contains(':'));
        if ACCESS_GUARDS.contains(&option.row.key) && !keeps_sign_in {
            return Some(key);
        }
    }
    None
}

/// Names the guards of access that returning from `released` to `earlier` takes out of effect, as `KEY of SERVICE`. A
/// removed service counts only if another one has a route for its host, and so may get its requests.
pub(crate) fn reverted_guards(tables: &Tables, released: &ServiceSpec, earlier: Option<&ServiceSpec>) -> Vec<String> {
    let mut keys: BTreeSet<&str> = undone_guards(released, earlier)
        .into_iter()
        .map(|(key, _)| key)
        .collect();
    keys.retain(|key| is_access_guard(key));
    for (route, key) in removed_guarded_routes(released, earlier) {
        let mut on_host = tables.host_services(&route.host);
        if earlier.is_some() || on_host.any(|(other, ..)| other.spec.name != released.name) {
            keys.insert(key);
        }
    }
    keys.into_iter()
        .map(|key| format!("{key} of {}", released.name))
        .collect()
}

/// Returns a clause about the result of [`reverted_guards`].
pub(crate) fn describe_reverted_guards(guards: Vec<String>) -> Option<String> {
    if guards.is_empty() {
        return None;
    }
    Some(format!("{REVERTED_GUARDS} {}", name_list(guards)))
}

/// Finds the clause of [`describe_reverted_guards`].
pub(crate) fn reverted_guards_of(failure: &ReleaseFailure) -> Option<&str> {
    failure
        .reason
        .split("; ")
        .find(|clause| clause.starts_with(REVERTED_GUARDS))
}

fn is_access_guard(key: &str) -> bool {
    guard(key).is_some_and(|option| ACCESS_GUARDS.contains(&option.row.key))
}

/// Returns the routes that the rollback takes from a service with a guard of access, each with that guard. A wider
/// route of another service may then get their requests.
fn removed_guarded_routes<'a>(current: &'a ServiceSpec, earlier: Option<&ServiceSpec>) -> Vec<(Route, &'a str)> {
    let Some(key) = current.labels.keys().find(|key| is_access_guard(key)) else {
        return Vec::new();
    };
    let routes = missing_routes(current, earlier);
    routes.into_iter().map(|route| (route, key.as_str())).collect()
}

/// Warns of each host that a release's changed services leave without any route, as after a wrong variable. An alert
/// follows only if the host had a probe.
pub(super) fn lost_host_warnings(tables: &Tables, changes: &[(Option<&ServiceSpec>, &ServiceSpec)]) -> Vec<String> {
    let hosts_of = |spec: &ServiceSpec| effective_routes(spec).routes.into_iter().map(|route| route.host);
    let mut lost: BTreeSet<String> = changes
        .iter()
        .filter_map(|(before, _)| *before)
        .flat_map(hosts_of)
        .collect();
    for host in changes.iter().flat_map(|(_, after)| hosts_of(after)) {
        lost.remove(&host);
    }
    let is_changed = |name: &str| changes.iter().any(|(_, after)| after.name == name);
    lost.retain(|host| {
        tables
            .host_services(host)
            .all(|(service, ..)| is_changed(&service.spec.name))
    });
    let warning = |host| format!("WARNING: this release removes the last route of {host}, so its visitors get errors");
    lost.into_iter().map(warning).collect()
}

/// Warns if a release removes a service that the routes of other stacks use for sign-in. It names none of those,
/// because the user may not see their stacks.
pub(super) fn lost_sign_in_warning(tables: &Tables, removed: &ServiceSpec) -> Option<String> {
    let uses_removed = |service: &Service| {
        let routes = tables
            .route_spec(service.id)
            .into_iter()
            .flat_map(|spec| spec.with_options());
        let mut sign_ins = routes.filter_map(|(_, options)| options.middleware.as_ref()?.forward_auth.as_ref());
        sign_ins.any(|auth| auth.service == removed.name)
    };
    let mut others = tables
        .services()
        .filter(|service| service.spec.stack() != removed.stack());
    others.any(|service| uses_removed(service)).then(|| {
        format!(
            "WARNING: this release removes {}, which routes outside this stack use for sign-in, so their visitors get \
             errors until their label {} is changed",
            removed.name,
            label::ROUTE_FORWARD_AUTH
        )
    })
}

/// Returns the routes of `spec` whose host and path `other` lacks.
pub(crate) fn missing_routes(spec: &ServiceSpec, other: Option<&ServiceSpec>) -> Vec<Route> {
    let kept = other.map(effective_routes).unwrap_or_default().routes;
    let mut routes = effective_routes(spec).routes;
    routes.retain(|route| {
        !kept
            .iter()
            .any(|kept| kept.host == route.host && kept.path == route.path)
    });
    routes
}

fn undone_guards<'a>(current: &'a ServiceSpec, earlier: Option<&'a ServiceSpec>) -> Vec<(&'a str, Effect)> {
    let mut undone = Vec::new();
    let Some(earlier) = earlier.filter(|earlier| earlier.labels.contains_key(label::ROUTE)) else {
        return undone;
    };
    for (key, value) in current.labels.iter().filter(|(key, _)| guard(key).is_some()) {
        match earlier.labels.get(key) {
            None => undone.push((key.as_str(), Effect::Removes)),
            Some(earlier_value) if earlier_value != value => undone.push((key.as_str(), Effect::Changes)),
            Some(_) => {}
        }
    }
    for key in earlier.labels.keys() {
        let is_override = guard(key).is_some_and(|option| option.selector.is_some());
        if is_override && !current.labels.contains_key(key) {
            undone.push((key.as_str(), Effect::Restores));
        }
    }
    undone
}

fn guard(key: &str) -> Option<RouteOption<'_>> {
    RouteOption::parse(key).filter(|option| GUARDS.contains(&option.row.key))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn routed(option: &str) -> ServiceSpec {
        let (key, value) = option.split_once('=').unwrap();
        let mut spec = ServiceSpec::default();
        spec.labels.insert(label::ROUTE.to_owned(), "a.com:80".to_owned());
        spec.labels.insert(format!("shoal.route.{key}"), value.to_owned());
        spec
    }

    #[test]
    fn a_guard_that_is_undone_is_named() {
        for (current, earlier, expected) in [
            (
                "basic-auth=users",
                "sticky=true",
                "removes the label shoal.route.basic-auth ",
            ),
            (
                "allow@/a=10.0.0.1",
                "allow@/a=10.0.0.0/8",
                "changes the label shoal.route.allow@/a ",
            ),
            (
                "sticky=true",
                "allow@/a=0.0.0.0/0",
                "restores the label shoal.route.allow@/a ",
            ),
        ] {
            let warnings = guard_warnings(&routed(current), Some(&routed(earlier)));
            assert_eq!(warnings.len(), 1, "{warnings:?}");
            assert!(warnings[0].contains(expected), "{warnings:?}");
        }
    }

    #[test]
    fn only_a_guard_of_access_counts_as_lost() {
        for (current, earlier, is_lost) in [
            ("basic-auth=users", "sticky=true", true),
            ("allow=10.0.0.1", "allow=10.0.0.0/8", true),
            ("forward-auth=auth:80/new", "sticky=true", true),
            ("forward-auth=auth:80/new", "forward-auth=off", true),
            ("forward-auth=auth:80/new", "forward-auth=auth:80/old", false),
            ("max-body=1m", "sticky=true", false),
        ] {
            let found = lost_access_guard(&routed(current), Some(&routed(earlier))).is_some();
            assert_eq!(found, is_lost, "{current} to {earlier}");
        }
    }

    #[test]
    fn a_revert_names_each_guard_of_access() {
        let mut released = routed("forward-auth=auth:80/check?group=admins");
        released.name = "web".to_owned();
        released.labels.extend(routed("allow=10.0.0.1").labels);
        released.labels.extend(routed("max-body=1m").labels);
        let earlier = routed("forward-auth=auth:80/check");
        assert_eq!(
            reverted_guards(&Tables::default(), &released, Some(&earlier)),
            ["shoal.route.allow of web", "shoal.route.forward-auth of web"]
        );
        assert!(reverted_guards(&Tables::default(), &released, None).is_empty());
    }

    #[test]
    fn a_rollback_that_exposes_nothing_gets_no_warning() {
        let guarded = routed("basic-auth=users");
        assert!(guard_warnings(&guarded, Some(&guarded)).is_empty());
        assert!(guard_warnings(&routed("sticky=true"), Some(&guarded)).is_empty());
        assert!(guard_warnings(&routed("max-body=1m"), None).is_empty());
    }

    #[test]
    fn the_removal_of_a_guarded_route_is_named() {
        let guarded = routed("basic-auth=users");
        let with_route = |route: &str| {
            let mut spec = guarded.clone();
            spec.labels.insert(label::ROUTE.to_owned(), route.to_owned());
            Some(spec)
        };
        for (earlier, is_removed) in [
            (None, true),
            (Some(ServiceSpec::default()), true),
            (with_route("b.com:80"), true),
            (with_route("a.com:8080"), false),
        ] {
            let warnings = guard_warnings(&guarded, earlier.as_ref()).concat();
            assert_eq!(
                warnings.contains("removes the route https://a.com"),
                is_removed,
                "{warnings}"
            );
            assert_eq!(lost_access_guard(&guarded, earlier.as_ref()).is_some(), is_removed);
        }
    }

    #[test]
    fn each_removed_route_is_named() {
        let mut guarded = routed("basic-auth=users");
        guarded
            .labels
            .insert(label::ROUTE.to_owned(), "a.com:80,b.com/admin:80".to_owned());
        let warnings = guard_warnings(&guarded, None);
        assert_eq!(warnings.len(), 2, "{warnings:?}");
    }

    #[test]
    fn only_a_host_that_no_service_keeps_has_a_warning() {
        let with_route = |route: &str| ServiceSpec {
            labels: [(label::ROUTE.to_owned(), route.to_owned())].into(),
            ..ServiceSpec::default()
        };
        let [shop, staging] = ["shop.com:80", "staging.com:80"].map(with_route);
        let warnings = lost_host_warnings(&Tables::default(), &[(Some(&shop), &staging)]);
        assert!(
            matches!(&warnings[..], [warning] if warning.contains("of shop.com,")),
            "{warnings:?}"
        );
        let handed_over = [(Some(&shop), &staging), (None, &shop)];
        assert!(lost_host_warnings(&Tables::default(), &handed_over).is_empty());
    }
}
