//! Changes a container's settings after its creation: resource limits and the restart policy.
//!
//! Limits are applied to the cgroup before they are stored, so a value that the kernel rejects is never stored.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::engine::Inner;
use crate::stored::{SPEC_FILE, StoredSpec};
use crate::{ContainerError, ContainerSpec, Engine, RestartPolicy};

impl Engine {
    /// Replaces the spec with the one that `change` derives from it, which may differ only in resource limits and the
    /// restart policy. They take effect immediately.
    pub async fn update(
        &self,
        reference: &str,
        change: impl FnOnce(&ContainerSpec) -> Result<ContainerSpec, ContainerError>,
    ) -> Result<(), ContainerError> {
        let id = self.resolve(reference)?;
        let _lock = self.lock_unfenced(&id).await?;
        let current = self.inner.index.stored(&id).ok_or_else(|| ContainerError::NotFound(id.clone()))?;
        let (container, spec) = (id.clone(), change(&current.spec)?);
        let never_restarts = spec.restart_policy == RestartPolicy::No;
        self.blocking(move |inner| inner.update(&container, current, spec)).await?;
        if never_restarts {
            self.cancel_restart(&id).await?;
        }
        self.inner.publish(&id, "update", BTreeMap::new());
        Ok(())
    }
}

impl Inner {
    fn update(&self, id: &str, current: Arc<StoredSpec>, spec: ContainerSpec) -> Result<(), ContainerError> {
        let (mut updated, resources) = (StoredSpec::clone(&current), spec.resources.clone());
        updated.spec = spec;
        let applied = self.update_resources(id, &updated.spec);
        let saved = applied.and_then(|_| updated.save(&self.roots.dir(id).file(SPEC_FILE)));
        // Some limits may be in force although the update failed.
        if saved.is_err()
            && let Err(error) = self.update_resources(id, &current.spec)
        {
            let error = &error as &dyn std::error::Error;
            tracing::warn!(container = id, error, "failed to restore the resource limits after a failed update");
        }
        saved?;
        self.index.set_stored(id, updated);
        self.update_record(id, |record| record.resources = resources)
    }
}
