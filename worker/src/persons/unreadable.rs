//! Keeps the network endpoints of standalone containers whose record cannot be read, until the user removes them.

use super::files::read;
use super::keeper::file_of;
use super::spec::Kept;
use super::{Persons, PersonsError};
use shoal_network::EndpointConfig;

impl Persons {
    /// The ID, name and networks of each unreadable standalone container that is still running. If its options cannot
    /// be read either, it keeps its interfaces and ports but has no DNS names.
    pub(super) fn unreadable_endpoints(&self) -> Vec<(String, String, Vec<EndpointConfig>)> {
        let containers = &self.inner.containers;
        let endpoint = |id: String| match read::<Kept>(&file_of(containers, &id)) {
            Ok(kept) => {
                kept.filter(|kept| kept.spec.mode != "host").map(|kept| (id, kept.spec.name, kept.spec.networks))
            }
            Err(_) => Some((id.clone(), id, Vec::new())),
        };
        containers.live_unreadable().into_iter().filter_map(endpoint).collect()
    }

    /// Deletes an unreadable container and its endpoint. Returns false if the reference is not to one.
    pub(super) async fn remove_unreadable(&self, reference: &str) -> Result<bool, PersonsError> {
        let Some(id) = self.inner.containers.remove_unreadable(reference).await? else { return Ok(false) };
        let _turn = self.turn().await;
        self.inner.networks.close_endpoint(&id).await?;
        self.inner.networks.release_addresses(&id, None);
        Ok(true)
    }
}
