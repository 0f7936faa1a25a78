//! Changes DNS records through a provider: the TXT records of ACME challenges, and the address records of the hosts
//! that the swarm publishes. The core decides which records to change, and when.
//!
//! Every change can be repeated, because a new leader does not know how far its predecessor got. Errors are shown to
//! users, so they contain no credentials.

mod account;
mod cloudflare;
pub(crate) mod domains;
mod hook;
mod http;
pub(crate) mod lookup;
mod rfc2136;
#[cfg(test)]
mod tests;

use std::net::IpAddr;

use futures_util::future::join_all;
use shoal_manager_core::AddressRecords;
use shoal_manager_core::routes::{Provider, ProviderApi};
use tokio::time::timeout;

use crate::limits::DNS_CHANGE_TIMEOUT;

type Outcome<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// A change of one name's records.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Change<'a> {
    /// Adds a TXT record and keeps the name's other values, because `*.example.com` and `example.com` have their
    /// challenges at the same name.
    AddText(&'a str),
    RemoveText(&'a str),
    /// Replaces the A or the AAAA records. The addresses are all of that family, and there is at least one.
    SetAddresses(&'a [IpAddr]),
}

impl Change<'_> {
    fn record_type(self) -> &'static str {
        match self {
            Self::AddText(_) | Self::RemoveText(_) => "TXT",
            Self::SetAddresses([IpAddr::V6(_), ..]) => "AAAA",
            Self::SetAddresses(_) => "A",
        }
    }
}

/// Makes one change through the provider, within a time limit. `name` has no final dot.
pub(crate) async fn apply(provider: &Provider, name: &str, change: Change<'_>) -> Result<(), String> {
    let applying = async {
        match &provider.api {
            ProviderApi::Rfc2136(server) => rfc2136::apply(server, name, change).await,
            ProviderApi::Cloudflare(api) => cloudflare::apply(api, name, change).await,
            ProviderApi::Hook(api) => hook::apply(api, name, change).await,
        }
    };
    let reason = match timeout(DNS_CHANGE_TIMEOUT, applying).await {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(error)) => shoal_fs::chain(&*error),
        Err(_) => "the provider did not respond in time".to_owned(),
    };
    Err(format!(
        "failed to change the {} records of {name}: {reason}",
        change.record_type()
    ))
}

/// The part of a failed update of address records that has succeeded, and that its retry leaves out.
#[derive(Default)]
pub(crate) struct Progress {
    records: Option<AddressRecords>,
    /// The types of the records that each host in `records` has got.
    done: Vec<Vec<&'static str>>,
}

/// Sets the address records of the published hosts. Tries every host, and returns the first error.
pub(crate) async fn publish(records: &AddressRecords, progress: &mut Progress) -> Result<(), String> {
    if progress.records.as_ref() != Some(records) {
        progress.records = Some(records.clone());
        progress.done = vec![Vec::new(); records.hosts.len()];
    }
    let mut updates = Vec::new();
    for ((host, provider), done) in records.hosts.iter().zip(&mut progress.done) {
        updates.push(publish_host(host, provider, &records.addresses, done));
    }
    let result: Result<(), String> = join_all(updates).await.into_iter().collect();
    match &result {
        Ok(()) => {
            *progress = Progress::default();
            tracing::info!(addresses = ?records.addresses, "published the address records");
        }
        Err(error) => tracing::warn!(error, "failed to publish the address records"),
    }
    result
}

async fn publish_host(
    host: &str,
    provider: &Result<Provider, String>,
    addresses: &[IpAddr],
    done: &mut Vec<&'static str>,
) -> Result<(), String> {
    let provider = provider.as_ref().map_err(String::clone)?;
    // The addresses are sorted, so IPv4 comes first.
    let (ipv4, ipv6) = addresses.split_at(addresses.partition_point(IpAddr::is_ipv4));
    for family in [ipv4, ipv6] {
        let change = Change::SetAddresses(family);
        if !family.is_empty() && !done.contains(&change.record_type()) {
            apply(provider, host, change).await?;
            done.push(change.record_type());
        }
    }
    Ok(())
}
