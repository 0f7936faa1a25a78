//! Writes the advice to set a label of a route.

use shoal_proto::model::Service;
use shoal_syntax::label::ROUTE_CERTIFICATE;

use super::task_fixes::is_safe_to_paste;
use crate::explain::remedies;

/// Continues a sentence with the command that sets an option of the route.
pub(super) fn set_option(service: &Service, url: &str, key: &str, value: &str) -> String {
    let spec = &service.spec;
    let mut label = format!("{key}={value}");
    // A label with a selector would override the plain one.
    let prefix = format!("{key}@");
    if spec.labels.keys().any(|known| known.starts_with(&prefix))
        && let Some((_, selector)) = url.split_once("://")
        && is_safe_to_paste(selector)
    {
        label = format!("'{prefix}{selector}={value}'");
    }
    let keep = remedies::in_compose_file(spec, "deploy.labels", "include that label");
    format!("with `shoal service update --label-add {label} {}`{keep}", spec.name)
}

/// Returns the cause and the fix if the service's last update has removed the label with its own certificate.
pub(super) fn removed_certificate(service: &Service, host: &str) -> Option<(String, String)> {
    let secret = service.previous_spec.as_deref()?.labels.get(ROUTE_CERTIFICATE)?;
    if service.spec.labels.contains_key(ROUTE_CERTIFICATE) || !is_safe_to_paste(secret) || secret.contains(' ') {
        return None;
    }
    let how = set_option(service, &format!("https://{host}"), ROUTE_CERTIFICATE, secret);
    Some((
        format!(
            "The last update of {} removed its label {ROUTE_CERTIFICATE}.",
            service.spec.name
        ),
        format!("Set it again {how}."),
    ))
}
