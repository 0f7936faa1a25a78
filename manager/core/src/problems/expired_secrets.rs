//! Finds a certificate among a service's secrets and configs that expired shortly before a site began to fail. Its peer
//! usually reports that only as a failed request.

use shoal_proto::model::{SecretOrConfigKind, Service, Timestamp};

use super::check::Check;
use crate::explain::remedies::deploy_again;
use crate::limits::EXPIRY_SUSPECTED;
use crate::names::utc;
use crate::routes::Leaf;

/// Returns the cause and the fix. `onset` is when the errors were first reported.
pub(super) fn expired_certificate(check: &Check<'_>, service: &Service, onset: Timestamp) -> Option<(String, String)> {
    let spec = &service.spec;
    for reference in &spec.task.container.secrets_and_configs {
        if let Some(stored) = check.tables.secret_or_config(reference.id)
            && let Ok(leaf) = Leaf::without_key(stored.spec.data.reveal())
            && onset.since(leaf.not_after) < EXPIRY_SUSPECTED
            && leaf.not_after <= onset
        {
            let kind = match reference.kind {
                SecretOrConfigKind::Secret => "secret",
                SecretOrConfigKind::Config => "config",
            };
            let name = &stored.spec.name;
            let cause = format!(
                "The certificate in {kind} {name} of {} expired at {}.",
                spec.name,
                utc(leaf.not_after)
            );
            let release = match spec.stack() {
                Some(_) => format!("put it in that {kind}'s file, and {}", deploy_again(spec)),
                None => format!("run `shoal {kind} update {name} FILE`"),
            };
            return Some((
                cause,
                format!("If that certificate is in use, get a new one, {release}."),
            ));
        }
    }
    None
}
