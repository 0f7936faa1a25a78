//! Secrets and configs by ID and by name.

use std::sync::Arc;

use shoal_proto::model::{Labels, SecretOrConfig, SecretOrConfigId, SecretOrConfigKind, SecretOrConfigSpec};

use super::cow_map::CowMap;
use super::{Tables, fold_case};

/// The table of secrets and configs.
#[derive(Debug, Clone, Default)]
pub(super) struct SecretsAndConfigs {
    by_id: CowMap<SecretOrConfigId, Arc<SecretOrConfig>>,
    by_name: CowMap<(SecretOrConfigKind, String), SecretOrConfigId>,
    /// Their total size.
    pub(super) bytes: usize,
}

impl SecretsAndConfigs {
    pub(super) fn get(&self, id: SecretOrConfigId) -> Option<&Arc<SecretOrConfig>> {
        self.by_id.get(&id)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Arc<SecretOrConfig>> {
        self.by_id.values()
    }

    pub(super) fn named(&self, kind: SecretOrConfigKind, name: &str) -> Option<&Arc<SecretOrConfig>> {
        self.by_name
            .get(&(kind, fold_case(name)))
            .and_then(|id| self.by_id.get(id))
    }

    /// Sets or removes a secret or config and returns the previous value.
    pub(super) fn set(
        &mut self,
        id: SecretOrConfigId,
        object: Option<Arc<SecretOrConfig>>,
    ) -> Option<Arc<SecretOrConfig>> {
        let before = match object.clone() {
            Some(object) => self.by_id.insert(id, object),
            None => self.by_id.remove(&id),
        };
        if let Some(before) = &before {
            self.bytes -= size_of(&before.spec);
            self.by_name.release(&name_of(before), &id);
        }
        if let Some(object) = &object {
            self.bytes += size_of(&object.spec);
            self.by_name.insert(name_of(object), id);
        }
        before
    }
}

/// Returns the size that a secret or config counts toward the total limit.
fn size_of(spec: &SecretOrConfigSpec) -> usize {
    spec.data.len() + label_bytes(&spec.labels)
}

/// Returns the total size of the label keys and values.
pub(crate) fn label_bytes(labels: &Labels) -> usize {
    labels.iter().map(|(key, value)| key.len() + value.len()).sum()
}

fn name_of(object: &SecretOrConfig) -> (SecretOrConfigKind, String) {
    (object.kind, fold_case(&object.spec.name))
}

impl Tables {
    #[must_use]
    pub fn secret_or_config(&self, id: SecretOrConfigId) -> Option<&Arc<SecretOrConfig>> {
        self.secrets_and_configs.get(id)
    }

    /// Returns all secrets and configs in ID order.
    pub fn secrets_and_configs(&self) -> impl Iterator<Item = &Arc<SecretOrConfig>> {
        self.secrets_and_configs.all()
    }

    /// Returns the total size of all secrets and configs.
    #[must_use]
    pub fn secret_and_config_bytes(&self) -> usize {
        self.secrets_and_configs.bytes
    }

    /// Finds a secret or config by name, ignoring case.
    #[must_use]
    pub fn secret_or_config_named(&self, kind: SecretOrConfigKind, name: &str) -> Option<&Arc<SecretOrConfig>> {
        self.secrets_and_configs.named(kind, name)
    }
}
