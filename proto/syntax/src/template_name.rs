//! The name of a one-off task's template, which is `SERVICE-run-SUFFIX`. The suffix is a hexadecimal number.

const INFIX: &str = "-run-";

/// Returns what follows the service's name.
#[must_use]
pub fn ending(suffix: &str) -> String {
    format!("{INFIX}{suffix}")
}

/// Returns whether a service is named as templates are.
#[must_use]
pub fn may_be_template(name: &str) -> bool {
    let suffix = name.rsplit_once(INFIX).map(|(_, suffix)| suffix);
    suffix.is_some_and(|suffix| suffix.bytes().all(|byte| byte.is_ascii_hexdigit()))
}
