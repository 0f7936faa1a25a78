//! Changes a container's settings after its creation: resource limits and the restart policy.
//!
//! Limits are applied to the cgroup before they are stored, so a value that the kernel rejects is never stored.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Lifecycle;
use crate::plan::update_resources;
use crate::stored::StoredSpec;
use crate::{ContainerError, ContainerSpec, RestartPolicy};

impl Lifecycle {
    pub(crate) async fn update(
        self: &Arc<Self>,
        reference: &str,
        change: impl FnOnce(&ContainerSpec) -> Result<ContainerSpec, ContainerError>,
    ) -> Result<(), ContainerError> {
        let id = self.containers.resolve(reference)?;
        let _lock = self.fences.lock_unfenced(&id).await?;
        let current = self
            .containers
            .stored(&id)
            .ok_or_else(|| ContainerError::NotFound(id.clone()))?;
        let container = id.clone();
        let spec = change(&current.spec)?;
        let never_restarts = spec.restart_policy == RestartPolicy::No;
        self.threads
            .run(self, move |this| this.apply_update(&container, current, spec))
            .await?;
        if never_restarts {
            self.stopper.cancel_restart(&id).await?;
        }
        self.containers.publish(&id, "update", BTreeMap::new());
        Ok(())
    }

    fn apply_update(&self, id: &str, current: Arc<StoredSpec>, spec: ContainerSpec) -> Result<(), ContainerError> {
        let mut updated = StoredSpec::clone(&current);
        let resources = spec.resources.clone();
        updated.spec = spec;
        let applied = update_resources(&self.keeper, &self.defaults, id, &updated.spec);
        let saved = applied.and_then(|_| self.containers.dir(id).save_spec(&updated));
        // A failed update may have applied some of the limits, so restore the previous ones.
        if saved.is_err()
            && let Err(error) = update_resources(&self.keeper, &self.defaults, id, &current.spec)
        {
            let error = &error as &dyn std::error::Error;
            tracing::warn!(
                container = id,
                error,
                "failed to restore the resource limits after a failed update"
            );
        }
        saved?;
        self.containers.set_stored(id, updated);
        self.containers.update_record(id, |record| record.resources = resources)
    }
}
