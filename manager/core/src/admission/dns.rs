//! Validation of the swarm's DNS providers and published hosts, and of the secrets that the swarm's labels name.

use std::collections::BTreeSet;

use shoal_proto::model::{ControlError, Labels, SecretOrConfig, is_host_name};
use shoal_syntax::label::{self, DNS_PROVIDERS, DNS_PUBLISH, LabelError};

use super::Problems;
use crate::labels::dns::{DNS_PREFIX, provider_secret};
use crate::limits::DNS_ENTRIES_MAX;
use crate::routes::{Credential, no_provider, swarm_secret};
use crate::store::Tables;

/// Checks the swarm's DNS labels, and that each secret that its labels name exists and holds valid credentials.
pub(super) fn check_dns_settings(tables: &Tables, labels: &Labels) -> Result<(), ControlError> {
    let mut problems = Problems::default();
    problems.add_error(check_lists(labels));
    for (name, credential) in Credential::all(labels) {
        problems.add_error(swarm_secret(tables, name).and_then(|secret| credential.check(&secret.spec)));
    }
    problems.into_result()
}

/// Checks the providers, which are `DOMAIN=SECRET` entries, and the published hosts, which may be wildcards.
fn check_lists(labels: &Labels) -> Result<(), LabelError> {
    label::check_known(labels, DNS_PREFIX)?;
    for key in [DNS_PROVIDERS, DNS_PUBLISH] {
        let entries = label::list(labels, key)?;
        if entries.len() > DNS_ENTRIES_MAX {
            let problem = format!("it has {} entries: list at most {DNS_ENTRIES_MAX}", entries.len());
            return Err(LabelError::new(key, &problem));
        }
        let mut seen = BTreeSet::new();
        for entry in entries {
            // `name` is the name as it is listed, and `domain` is that name without a leading wildcard.
            let (name, domain) = if key == DNS_PROVIDERS {
                let (domain, _) = entry.split_once('=').ok_or_else(|| LabelError::malformed(key, entry))?;
                (domain, domain)
            } else {
                (entry, entry.strip_prefix("*.").unwrap_or(entry))
            };
            if !is_host_name(domain) || name != name.to_ascii_lowercase() {
                return Err(LabelError::invalid(
                    key,
                    name,
                    "use a name in lower case, such as example.com",
                ));
            }
            if !seen.insert(name) {
                return Err(LabelError::invalid(key, name, "list each name once"));
            }
            if provider_secret(labels, name).is_none() {
                return Err(LabelError::new(key, &no_provider(name)));
            }
        }
    }
    Ok(())
}

/// Returns what the swarm's labels use the secret for.
pub(super) fn swarm_use(tables: &Tables, object: &SecretOrConfig) -> Option<Credential> {
    let mut credentials = Credential::all(&tables.cluster()?.spec.labels);
    credentials
        .find(|(name, _)| swarm_secret(tables, name).is_ok_and(|found| found.id == object.id))
        .map(|(_, credential)| credential)
}
