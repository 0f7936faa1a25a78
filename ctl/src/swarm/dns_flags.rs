//! The flags of `shoal swarm update` for DNS providers and for ACME's external account binding (EAB). They set labels
//! of the swarm, which the leader validates.

use clap::Args;
use shoal_api::types::{SwarmSpec, SystemInfo};
use shoal_client::Client;
use shoal_console::error::Error;
use shoal_syntax::label::{self, ACME_EAB, DNS_PROVIDERS, DNS_PUBLISH};

#[derive(Args, Debug)]
#[command(next_help_heading = "Certificates and DNS")]
pub(super) struct DnsFlags {
    /// Secret with the KEY_ID:HMAC_KEY of an account that the CA requires; empty removes it
    #[arg(long, value_name = "secret")]
    acme_eab: Option<String>,
    /// Obtain a domain's certificates by DNS-01, with the provider in the secret
    #[arg(long, value_name = "domain=secret", value_delimiter = ',')]
    dns_provider_add: Vec<String>,
    /// Remove a domain's provider if it exists
    #[arg(long, value_name = "domain", value_delimiter = ',')]
    dns_provider_rm: Vec<String>,
    /// Keep a host's address records pointed at the serving nodes
    #[arg(long, value_name = "host", value_delimiter = ',')]
    dns_publish_add: Vec<String>,
    /// Stop updating a host's address records, and leave them as they are
    #[arg(long, value_name = "host", value_delimiter = ',')]
    dns_publish_rm: Vec<String>,
}

impl DnsFlags {
    /// Returns the labels that the flags change. An empty value removes one.
    pub(super) async fn into_labels(self, spec: &SwarmSpec, client: &Client) -> Result<Vec<(String, String)>, Error> {
        let mut labels = Vec::new();
        if let Some(secret) = self.acme_eab {
            labels.push((ACME_EAB.to_owned(), secret));
        }
        if let Some(providers) = edit(spec, DNS_PROVIDERS, &self.dns_provider_add, &self.dns_provider_rm) {
            labels.push(providers);
        }
        if let Some(hosts) = edit(spec, DNS_PUBLISH, &self.dns_publish_add, &self.dns_publish_rm) {
            labels.push(hosts);
        }
        // An older daemon would store the labels and ignore them. All three need the same format version, so it is
        // enough to check the first.
        if let Some(definition) = labels.first().and_then(|(key, _)| label::find(key)) {
            let info: SystemInfo = client.get("/info", "check the daemon's version").fetch().await?;
            if info.format_version < definition.manager_format {
                let message = "this daemon is too old for DNS providers and external accounts";
                return Err(Error::usage(message, "first run `shoal swarm upgrade`"));
            }
        }
        Ok(labels)
    }
}

/// Edits a label that lists `NAME` or `NAME=VALUE` entries. A new entry replaces the one for the same name. Returns the
/// label and its new value, or `None` if nothing was asked for.
fn edit(spec: &SwarmSpec, key: &str, added: &[String], removed: &[String]) -> Option<(String, String)> {
    if added.is_empty() && removed.is_empty() {
        return None;
    }
    let mut entries = label::entries(&spec.labels, key);
    for changed in added.iter().chain(removed) {
        entries.retain(|entry| name_of(entry) != name_of(changed));
    }
    entries.extend(added.iter().map(String::as_str));
    Some((key.to_owned(), entries.join(",")))
}

fn name_of(entry: &str) -> &str {
    entry.split('=').next().unwrap_or(entry)
}
