//! Starts the leader's work on the certificates of HTTP routes.

use crate::swarm::SwarmHandle;

/// Maintains the certificates whenever this node leads, until the swarm actor stops.
pub(crate) async fn maintain_certificates(swarm: SwarmHandle) {
    swarm
        .with_each_manager(|manager| async move { shoal_manager::certificates::maintain(&manager).await })
        .await;
}
