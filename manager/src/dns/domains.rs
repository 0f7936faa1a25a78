//! Looks up the probed domains for the control plane, which notices when one no longer leads to the swarm.

use futures_util::future::join_all;
use shoal_manager_core::Input;
use tokio::time::timeout;

use super::lookup::Servers;
use crate::limits::DOMAIN_LOOKUP_TIMEOUT;

/// Asks this host's name servers. It does not use the C library, which does not say whether a name is unknown or its
/// server has failed.
pub(crate) async fn look_up(domains: Vec<String>) -> Input {
    let resolvers = Servers::of_host().await;
    let lookups = domains.into_iter().map(async |domain| {
        let answer = timeout(DOMAIN_LOOKUP_TIMEOUT, resolvers.addresses(&domain)).await;
        Some((domain, answer.ok()?.ok()?))
    });
    Input::DomainsLookedUp(join_all(lookups).await.into_iter().flatten().collect())
}
