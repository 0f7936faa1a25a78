//! Docker API routes that Shoal does not implement. They return 501 and name the route, so that users do not mistake
//! them for typos.

use axum::http::Method;

use crate::error::ApiError;

/// Returns the error for a Docker route that is not implemented, or `None` for any other request.
pub(super) fn error_for(method: &Method, path: &str) -> Option<ApiError> {
    let (_, pattern, advice) = UNIMPLEMENTED_ROUTES
        .iter()
        .find(|(allowed, pattern, _)| *allowed == method.as_str() && matches(pattern, path))?;
    Some(ApiError::not_implemented(format!("{method} {pattern} is not supported by Shoal: {advice}")))
}

/// Compares a path segment by segment. `{}` matches one segment, and `{*}` matches one or more.
fn matches(pattern: &str, path: &str) -> bool {
    let pattern: Vec<&str> = pattern.split('/').collect();
    let path: Vec<&str> = path.split('/').collect();
    let same = |(expected, found): (&&str, &&str)| *expected == "{}" && !found.is_empty() || expected == found;
    let Some(at) = pattern.iter().position(|segment| *segment == "{*}") else {
        return pattern.len() == path.len() && pattern.iter().zip(&path).all(same);
    };
    let tail = pattern.len() - at - 1;
    path.len() > at + tail
        && pattern[..at].iter().zip(&path).all(same)
        && pattern[at + 1..].iter().zip(&path[path.len() - tail..]).all(same)
}

const CHECKPOINTS: &str = "stop the container, and keep its state in a volume";
const PLUGINS: &str =
    "run the plugin as a service on its host, and pass a CSI plugin's socket to shoald with --csi-plugin";

/// The method, path pattern and suggested alternative for each route.
const UNIMPLEMENTED_ROUTES: &[(&str, &str, &str)] = &[
    ("GET", "/containers/{}/checkpoints", CHECKPOINTS),
    ("POST", "/containers/{}/checkpoints", CHECKPOINTS),
    ("DELETE", "/containers/{}/checkpoints/{}", CHECKPOINTS),
    ("POST", "/build/cancel", "close the build's connection to cancel it"),
    ("GET", "/plugins/privileges", PLUGINS),
    ("POST", "/plugins/{*}", PLUGINS),
    ("DELETE", "/plugins/{*}", PLUGINS),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_route_and_an_alternative() {
        let error = error_for(&Method::POST, "/plugins/10.0.0.1:5000/a/b/push").unwrap();
        assert_eq!(error.kind.status(), 501);
        assert!(error.message.starts_with("POST /plugins/{*} is not supported by Shoal: "), "{error}");
        assert!(error_for(&Method::POST, "/containers/a/checkpoints").unwrap().message.contains("in a volume"));
    }

    #[test]
    fn other_routes_are_not_matched() {
        for (method, path) in [
            (Method::GET, "/containers/json"),
            (Method::POST, "/plugins"),
            (Method::GET, "/containers//checkpoints"),
            (Method::GET, "/plugins/a/b/json"),
            (Method::DELETE, "/containers/a/checkpoints"),
            (Method::POST, "/"),
        ] {
            assert_eq!(error_for(&method, path), None, "{method} {path}");
        }
    }
}
