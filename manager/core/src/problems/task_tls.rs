//! Gives the advice for a route whose proxy cannot complete the TLS handshake with its tasks. No request reaches the
//! program then, so neither its logs nor its servers can be the cause.

use shoal_proto::model::{ConnectFault, Service};
use shoal_syntax::label::ROUTE_TASK_TLS;

use super::check::Check;
use super::rollbacks::release_before_errors;
use super::route_start::failing_since;

/// Returns what to add to the cause, and the fix. Returns `None` if the fault is not one of TLS.
pub(super) fn failed_handshake(
    check: &Check<'_>,
    service: &Service,
    url: &str,
    fault: ConnectFault,
) -> Option<(String, String)> {
    let name = &service.spec.name;
    let fix = match fault {
        ConnectFault::Refused | ConnectFault::Unknown => return None,
        ConnectFault::ExpiredCertificate => format!(
            "Issue a new certificate for the name in the label {ROUTE_TASK_TLS}, from the same CA, and release {name} \
             with it. A restart helps only if the task reads a file that has already been renewed."
        ),
        ConnectFault::UntrustedCertificate => format!(
            "Release {name} with a certificate for that name, or give shoal.route.task-ca the certificate of its CA."
        ),
        ConnectFault::Handshake => format!(
            "Make {name} serve TLS 1.2 or later on the route's port, without asking for a client certificate, or remove \
             the label {ROUTE_TASK_TLS}."
        ),
    };
    let since = failing_since(check, url, None);
    let release = release_before_errors(check.tables, service, since).filter(|release| release.explains(since));
    Some(match release {
        // A certificate also expires without a release, and an earlier one is usually older still.
        Some(release) if fault == ConnectFault::ExpiredCertificate => (
            String::new(),
            format!(
                "{fix} Suspect the last release only if it has brought that certificate. {}",
                release.fix
            ),
        ),
        Some(release) => (release.cause, format!("{} {fix}", release.fix)),
        None => (String::new(), fix),
    })
}
