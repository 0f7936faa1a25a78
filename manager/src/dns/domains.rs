//! Looks up the probed domains for the control plane, which notices when one no longer leads to the swarm.

use futures_util::future::join_all;
use shoal_manager_core::Input;
use tokio::sync::watch;
use tokio::time::timeout;

use super::lookup::Servers;
use crate::driver::{Mailbox, Message};
use crate::limits::DOMAIN_LOOKUP_TIMEOUT;

/// Starts a task that looks up each list that is sent, and ends when the sender is dropped. The driver cannot do that
/// itself, because its runtime has no sockets.
pub(crate) fn start(mailbox: &Mailbox) -> watch::Sender<Vec<String>> {
    let (sender, wanted) = watch::channel(Vec::new());
    shoal_spawn::spawn(serve(wanted, mailbox.clone()));
    sender
}

async fn serve(mut wanted: watch::Receiver<Vec<String>>, mailbox: Mailbox) {
    while wanted.changed().await.is_ok() {
        let domains = wanted.borrow_and_update().clone();
        // Boxed, so that a swarm without probes does not hold its memory.
        let answers = Box::pin(look_up(domains)).await;
        // Fails only if the driver has exited.
        let _ = mailbox.send(Message::Inputs(vec![answers])).await;
    }
}

/// Does not use the C library, which does not say whether a name is unknown or its server has failed.
async fn look_up(domains: Vec<String>) -> Input {
    let mut resolvers = Servers::of_host().await;
    // A second name server may have another view of a private zone, which would look like a change.
    resolvers.0.truncate(1);
    let lookups = domains.into_iter().map(async |domain| {
        let answer = timeout(DOMAIN_LOOKUP_TIMEOUT, resolvers.addresses(&domain)).await;
        let addresses = answer.ok()?.ok()?;
        tracing::debug!(domain, ?addresses, "looked up a probed domain");
        Some((domain, addresses))
    });
    Input::DomainsLookedUp(join_all(lookups).await.into_iter().flatten().collect())
}
