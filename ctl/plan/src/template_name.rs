//! The name of a one-off task's template, which is `SERVICE-run-SUFFIX`. The suffix is a hexadecimal number.

const INFIX: &str = "-run-";

/// Returns what follows the service's name.
pub(crate) fn ending(suffix: &str) -> String {
    format!("{INFIX}{suffix}")
}

/// Returns the service that a template with this name stands for, or the name itself if no template has such a name.
pub(crate) fn service_of(name: &str) -> &str {
    match name.rsplit_once(INFIX) {
        Some((service, suffix)) if suffix.bytes().all(|byte| byte.is_ascii_hexdigit()) => service,
        Some(_) | None => name,
    }
}

/// Returns whether a service is named as templates are.
#[must_use]
pub fn may_be_template(name: &str) -> bool {
    service_of(name) != name
}
