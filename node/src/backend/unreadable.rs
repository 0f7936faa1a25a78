//! Reports local objects whose records cannot be read, and refuses requests that could delete their data.

use shoal_api::ApiError;
use shoal_proto::model::Role;

use super::Daemon;
use crate::swarm::Membership;

impl Daemon {
    /// Returns one warning for each unreadable container, image and volume.
    pub(super) fn unreadable_objects(&self) -> Vec<String> {
        [self.worker.containers().unreadable(), self.images().unreadable(), self.worker.volumes().unreadable()].concat()
    }

    /// Fails while a container is unreadable, because it may use any volume.
    pub(super) fn check_volume_users_are_known(&self) -> Result<(), ApiError> {
        match self.worker.containers().unreadable().first() {
            Some(cause) => Err(ApiError::conflict(format!("cannot tell which volumes are in use: {cause}"))),
            None => Ok(()),
        }
    }

    /// Fails if this node may have a Raft log that it could not load. Leaving the swarm would delete the log.
    pub(super) fn check_swarm_state_is_loaded(&self) -> Result<(), ApiError> {
        let view = self.swarm.view();
        let may_be_manager = view.node.is_none() || view.role == Role::Manager;
        if view.membership == Membership::Error && view.manager.is_none() && may_be_manager {
            let cause = &view.error;
            return Err(ApiError::unavailable(format!(
                "leaving deletes this node's swarm state, which is not loaded ({cause}); use `--force` to leave anyway"
            )));
        }
        Ok(())
    }
}
