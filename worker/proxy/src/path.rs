//! Finds the route of a path, and the spelling that its task gets.
//!
//! Routes match the normal form, but servers read a path in many ways. No reading of what a task gets may belong to another
//! route, whose subnets and password the request has not passed.

use std::sync::Arc;

use hyper::StatusCode;
use shoal_proto::model::normalize_path;

use crate::table::{Host, Rule};

/// Refuses a normal form that a lenient server would take for another route's.
pub(crate) fn find_rule<'a>(host: &'a Host, normal: &str) -> Result<&'a Arc<Rule>, StatusCode> {
    let rule = host.rule(normal).ok_or(StatusCode::NOT_FOUND)?;
    if host.has_paths() && normal.contains(['%', '\\', ';']) {
        let lenient = lenient_reading(normal);
        let is_same = |path: &str| host.rule(path).is_some_and(|other| other.route.path == rule.route.path);
        if names_host(stripped(rule, normal)) || !is_same(&lenient) || !is_same(&normalize_path(&lenient)) {
            return Err(StatusCode::BAD_REQUEST);
        }
    }
    Ok(rule)
}

/// Returns the client's spelling if that is safe, or else the normal form. It strips the prefix if the route asks for that.
pub(crate) fn for_task<'a>(host: &Host, rule: &Rule, original: &'a str, normal: &'a str) -> &'a str {
    let keeps_route = || {
        if host.has_paths() {
            let has_parent = lenient_reading(original).split('/').any(|segment| segment == "..");
            rule.route.matches(original) && !has_parent && !names_host(stripped(rule, original))
        } else {
            // The path must not climb above the root. None contains a question mark.
            normalize_path(&format!("/?{original}")).starts_with("/?/")
        }
    };
    stripped(rule, if original == normal || keeps_route() { original } else { normal })
}

fn stripped<'a>(rule: &Rule, path: &'a str) -> &'a str {
    let prefix = if rule.options.strip_prefix { rule.route.path.len() } else { 0 };
    if path.len() == prefix { "/" } else { &path[prefix..] }
}

/// Some servers decode a path before they split it, also split at backslashes, or drop what follows a semicolon.
fn lenient_reading(path: &str) -> String {
    let mut decoded = path.replace('\\', "/");
    for (escape, plain) in [("%2B", "+"), ("%2E", "."), ("%2F", "/"), ("%3D", "="), ("%40", "@"), ("%5C", "/")] {
        decoded = decoded.replace(escape, plain).replace(&escape.to_ascii_lowercase(), plain);
    }
    let segments = decoded.split('/').filter_map(|segment| segment.split(';').next());
    let kept: Vec<&str> = segments.filter(|segment| !matches!(*segment, "" | ".")).collect();
    format!("/{}", kept.join("/"))
}

/// A server that parses its target as a URL reads `//a/b` as the path `/b`.
fn names_host(path: &str) -> bool {
    path.starts_with("//") || path.starts_with("/\\")
}
