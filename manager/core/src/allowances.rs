//! Decides what the stack of a deployer may use. A *deployer* is a user who may change a stack but is no administrator.
//!
//! A stack may use its own objects. Anything else, such as a published port or a host path, needs an *allowance* from
//! an administrator. A deployer's service is *confined*: it carries a label that makes the nodes check its volumes too.

pub(crate) mod allow_list;
pub(crate) mod entry;
pub(crate) mod ownership;

use std::ops::RangeInclusive;
use std::path::Path;

use shoal_proto::model::{CONFINED, Confinement, MountKind, Route, ServiceSpec, TaskSpec};
use shoal_syntax::access::{Allowance, Allowances};

use crate::store::{PendingState, Tables};

/// Returns whether an administrator has allowed the stack this value: exactly, in a range of ports, or by a wildcard
/// host.
pub(crate) fn is_allowed(tables: &Tables, stack: &str, kind: Allowance, value: &str) -> bool {
    let Some(allowed) = tables.policy_of(stack).and_then(|policy| policy.allowed.get(&kind)) else {
        return false;
    };
    if allowed.contains(value) {
        return true;
    }
    match kind {
        Allowance::Port => {
            let Ok(port) = value.parse::<u16>() else { return false };
            let mut ranges = allowed.iter().filter_map(|text| parse_port_range(text));
            ranges.any(|range| range.contains(&port))
        }
        Allowance::Host => {
            let mut domains = allowed.iter().filter_map(|host| host.strip_prefix('*'));
            // The catch-all host `*` is no wildcard: it allows only a catch-all route, which has matched above.
            domains.any(|domain| !domain.is_empty() && value.ends_with(domain))
        }
        _ => false,
    }
}

/// Returns whether the stack's deployers may mount a plain local volume of this name. The node that has the volume also
/// checks the volume's label.
#[must_use]
pub fn may_mount_volume(tables: &Tables, stack: &str, name: &str) -> bool {
    let is_own = ownership::may_use_volume(tables, stack, name, ownership::Wildcard::AnyText);
    is_own || is_allowed(tables, stack, Allowance::Volume, name)
}

/// Parses a port or a range of ports, such as `8000-8099`.
fn parse_port_range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let first: u16 = first.parse().ok()?;
    let last: u16 = last.parse().ok()?;
    (first <= last).then_some(first..=last)
}

/// Validates the allowances that an administrator gives a stack.
pub(crate) fn check_allowances(tables: &Tables, allowances: &Allowances) -> Result<(), String> {
    for (kind, values) in allowances {
        for value in values {
            check_value(*kind, value)?;
        }
    }
    check_no_nested_paths(tables, allowances)
}

fn check_value(kind: Allowance, value: &str) -> Result<(), String> {
    let is_name = |name: &str| {
        !name.is_empty()
            && name
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-_.:/".contains(&byte))
    };
    let (is_valid, example) = match kind {
        Allowance::Port => (
            parse_port_range(value).is_some(),
            "a port or a range, such as 8000-8099",
        ),
        Allowance::Host if value == Route::CATCH_ALL => return Ok(()),
        Allowance::Host => {
            let domain = value.trim_start_matches("*.");
            let is_host = is_name(domain) && !value.contains(char::is_uppercase) && !value.contains([':', '/']);
            (
                is_host,
                "a name in lower case, such as shop.example.com or *.example.com",
            )
        }
        Allowance::Api => (value == "read-only", "read-only"),
        Allowance::Bind => (
            value.starts_with('/') && !value.contains("{{") && !value.contains("/.."),
            "an absolute path, optionally with :ro",
        ),
        Allowance::Capability => (is_name(value) && value == capability(value), "a name such as NET_ADMIN"),
        Allowance::Alias | Allowance::Backup => (!value.is_empty(), "the value that the stack file has"),
        Allowance::Config
        | Allowance::ForwardAuth
        | Allowance::LogDriver
        | Allowance::Network
        | Allowance::Resource
        | Allowance::Secret
        | Allowance::Sysctl
        | Allowance::Ulimit
        | Allowance::Volume => (is_name(value), "one name"),
    };
    if !is_valid || value.contains(char::is_control) {
        return Err(format!("invalid allowance {kind}={value:?}: use {example}"));
    }
    Ok(())
}

/// Refuses a writable path that contains another mounted or allowed path. A task could replace the inner path with a
/// symlink to anywhere.
fn check_no_nested_paths(tables: &Tables, allowances: &Allowances) -> Result<(), String> {
    let Some(allowed_paths) = allowances.get(&Allowance::Bind) else {
        return Ok(());
    };
    for allowed_path in allowed_paths {
        if let Some(inner) = mounted_host_paths(tables).find(|path| is_writable_ancestor(allowed_path, path)) {
            return Err(format!(
                "a service mounts {inner}, which is inside {allowed_path}: allow that path, or {allowed_path}:ro"
            ));
        }
        let all_allowances = tables
            .stack_policies()
            .map(|policy| &policy.allowed)
            .chain([allowances]);
        let mut all_paths = all_allowances
            .filter_map(|allowed| allowed.get(&Allowance::Bind))
            .flatten();
        if let Some(other) = all_paths
            .find(|other| is_writable_ancestor(allowed_path, other) || is_writable_ancestor(other, allowed_path))
        {
            return Err(format!(
                "the allowed paths {allowed_path} and {other} are nested, and the outer one is writable: allow only one of them"
            ));
        }
    }
    Ok(())
}

/// Returns the host paths that any service mounts, as a bind mount or as the device of a volume.
fn mounted_host_paths(tables: &Tables) -> impl Iterator<Item = &String> {
    let mounts = tables
        .services()
        .flat_map(|service| &service.spec.task.container.mounts);
    mounts.filter_map(|mount| match &mount.kind {
        MountKind::Bind { source, .. } => Some(source),
        MountKind::Volume { options, .. } => options.driver_options.get("device"),
        MountKind::Cluster { .. } | MountKind::Image { .. } | MountKind::Tmpfs { .. } => None,
    })
}

/// Returns whether `outer` is writable and lies above `inner`. A read-only `outer` ends in `:ro`, so it equals no
/// ancestor.
fn is_writable_ancestor(outer: &str, inner: &str) -> bool {
    let inner = Path::new(inner.trim_end_matches(":ro"));
    inner.ancestors().skip(1).any(|ancestor| ancestor == Path::new(outer))
}

/// Normalizes the name of a capability: `cap_net_admin` becomes `NET_ADMIN`.
pub(crate) fn capability(name: &str) -> String {
    name.to_ascii_uppercase().trim_start_matches("CAP_").to_owned()
}

/// Returns what a node needs to check a deployer's task: its stack, and those of its volumes that have an allowance.
pub(crate) fn confinement(tables: &Tables, stack: &str, spec: &TaskSpec) -> Confinement {
    let allowed = spec.container.mounts.iter().filter_map(|mount| match &mount.kind {
        MountKind::Volume { source, .. } if is_allowed(tables, stack, Allowance::Volume, source) => {
            Some(source.clone())
        }
        _ => None,
    });
    Confinement {
        stack: stack.to_owned(),
        allowed_volumes: allowed.collect(),
    }
}

/// Confines a stored spec if the request that reuses it comes from a deployer.
pub(crate) fn confine_for_author(pending: &PendingState, spec: &mut ServiceSpec) {
    if pending.author.as_ref().is_some_and(|author| !author.is_admin) {
        confine(pending.tables(), spec);
    }
}

/// Marks a deployer's spec, so that nodes check its volumes.
pub(crate) fn confine(tables: &Tables, spec: &mut ServiceSpec) {
    let label = confinement(tables, spec.stack().unwrap_or_default(), &spec.task).to_label();
    spec.labels.insert(CONFINED.to_owned(), label);
}
