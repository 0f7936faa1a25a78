//! Finds the route of a path, and the spelling that its task gets.
//!
//! Routes match the normal form, but servers read a path in many ways. No reading of what a task gets may belong to another
//! route, whose subnets and password the request has not passed.

use std::borrow::Cow;
use std::sync::Arc;

use hyper::StatusCode;
use shoal_proto::model::normalize_path;

use crate::table::{Host, Rule};

/// Refuses a normal form that a lenient server would take for another route's.
pub(crate) fn find_rule<'a>(host: &'a Host, normal: &str) -> Result<&'a Arc<Rule>, StatusCode> {
    let rule = host.rule(normal).ok_or(StatusCode::NOT_FOUND)?;
    if !host.has_paths() && !rule.is_strict {
        return Ok(rule);
    }
    if normal.contains(['%', '\\', ';']) {
        let lenient = lenient_reading(normal);
        let is_same = |path: &str| host.rule(path).is_some_and(|other| other.route.path == rule.route.path);
        if names_host(stripped(rule, normal)) || !is_same(&lenient) || !is_same(&normalize_path(&lenient)) {
            return Err(StatusCode::BAD_REQUEST);
        }
    }
    if rule.is_strict && may_leave_route(rule, normal) {
        return Err(StatusCode::BAD_REQUEST);
    }
    Ok(rule)
}

/// Returns whether the path hides a `..`, or may be one that the same tasks serve behind other restrictions. Servers also
/// ignore case, decode twice, cut a segment at an escaped control character, or drop its final dots.
fn may_leave_route(rule: &Rule, normal: &str) -> bool {
    let loose = lenient_reading(&normal.replace("%25", "%"));
    let segments: Vec<&str> = loose
        .split('/')
        .filter_map(|segment| segment.split('%').next())
        .collect();
    let is_alike = |(one, other): (&str, &&str)| {
        one.trim_end_matches('.')
            .eq_ignore_ascii_case(other.trim_end_matches('.'))
    };
    let covers =
        |path: &String| path.split('/').count() <= segments.len() && path.split('/').zip(&segments).all(is_alike);
    segments.contains(&"..") || rule.guarded_paths.iter().any(covers)
}

/// Returns the client's spelling if that is safe, or else the normal form. It strips or replaces the prefix if the route
/// asks for that.
pub(crate) fn for_task<'a>(host: &Host, rule: &Rule, original: &'a str, normal: &'a str) -> Cow<'a, str> {
    let keeps_route = || {
        if host.has_paths() || rule.is_strict {
            let has_parent = lenient_reading(original).split('/').any(|segment| segment == "..");
            rule.route.matches(original) && !has_parent && !names_host(stripped(rule, original))
        } else {
            // The path must not climb above the root. None contains a question mark.
            normalize_path(&format!("/?{original}")).starts_with("/?/")
        }
    };
    let rest = stripped(
        rule,
        if original == normal || keeps_route() {
            original
        } else {
            normal
        },
    );
    match rule.new_prefix.as_deref() {
        None | Some("") if rest.is_empty() => "/".into(),
        None | Some("") => rest.into(),
        Some(prefix) => [prefix, rest].concat().into(),
    }
}

fn stripped<'a>(rule: &Rule, path: &'a str) -> &'a str {
    if rule.new_prefix.is_some() {
        &path[rule.route.path.len()..]
    } else {
        path
    }
}

/// Some servers decode a path before they split it, also split at backslashes, or drop what follows a semicolon.
fn lenient_reading(path: &str) -> String {
    let mut decoded = path.replace('\\', "/");
    for (escape, plain) in [
        ("%2B", "+"),
        ("%2E", "."),
        ("%2F", "/"),
        ("%3B", ";"),
        ("%3D", "="),
        ("%40", "@"),
        ("%5C", "/"),
    ] {
        decoded = decoded
            .replace(escape, plain)
            .replace(&escape.to_ascii_lowercase(), plain);
    }
    let segments = decoded.split('/').filter_map(|segment| segment.split(';').next());
    let kept: Vec<&str> = segments.filter(|segment| !matches!(*segment, "" | ".")).collect();
    format!("/{}", kept.join("/"))
}

/// A server that parses its target as a URL reads `//a/b` as the path `/b`.
pub(crate) fn names_host(path: &str) -> bool {
    path.starts_with("//") || path.starts_with("/\\")
}
