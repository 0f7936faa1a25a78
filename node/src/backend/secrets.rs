//! API backend for secrets and configs.

use shoal_api::types::{Config, ConfigSpec, Filters, Secret, SecretSpec};
use shoal_api::{ApiError, SecretBackend};
use shoal_boxed_async::boxed_async;
use shoal_proto::model::{ControlRequest, SecretOrConfig, SecretOrConfigKind, SecretOrConfigSpec, Version};

use super::control::bad_request;
use crate::convert;
use crate::swarm::SwarmHandle;

/// Passes requests for secrets and configs to the leader.
pub(super) struct Secrets {
    pub(super) swarm: SwarmHandle,
}

#[boxed_async]
impl SecretBackend for Secrets {
    async fn list_secrets(&self, filters: Filters) -> Result<Vec<Secret>, ApiError> {
        Ok(self
            .list_secrets_or_configs(SecretOrConfigKind::Secret, &filters)
            .await?
            .map(convert::secret)
            .collect())
    }

    async fn inspect_secret(&self, id: &str) -> Result<Secret, ApiError> {
        self.swarm
            .control()?
            .secret_or_config(SecretOrConfigKind::Secret, id)
            .await
            .map(convert::secret)
    }

    async fn create_secret(&self, spec: SecretSpec) -> Result<String, ApiError> {
        self.create_secret_or_config(
            SecretOrConfigKind::Secret,
            convert::secret_spec(spec).map_err(bad_request)?,
        )
        .await
    }

    async fn update_secret(&self, id: &str, version: u64, spec: SecretSpec) -> Result<(), ApiError> {
        let spec = convert::secret_spec(spec).map_err(bad_request)?;
        self.update_secret_or_config(SecretOrConfigKind::Secret, id, version, spec)
            .await
    }

    async fn remove_secret(&self, id: &str) -> Result<(), ApiError> {
        self.remove_secret_or_config(SecretOrConfigKind::Secret, id).await
    }

    async fn list_configs(&self, filters: Filters) -> Result<Vec<Config>, ApiError> {
        Ok(self
            .list_secrets_or_configs(SecretOrConfigKind::Config, &filters)
            .await?
            .map(convert::config)
            .collect())
    }

    async fn inspect_config(&self, id: &str) -> Result<Config, ApiError> {
        self.swarm
            .control()?
            .secret_or_config(SecretOrConfigKind::Config, id)
            .await
            .map(convert::config)
    }

    async fn create_config(&self, spec: ConfigSpec) -> Result<String, ApiError> {
        self.create_secret_or_config(
            SecretOrConfigKind::Config,
            convert::config_spec(spec).map_err(bad_request)?,
        )
        .await
    }

    async fn update_config(&self, id: &str, version: u64, spec: ConfigSpec) -> Result<(), ApiError> {
        let spec = convert::config_spec(spec).map_err(bad_request)?;
        self.update_secret_or_config(SecretOrConfigKind::Config, id, version, spec)
            .await
    }

    async fn remove_config(&self, id: &str) -> Result<(), ApiError> {
        self.remove_secret_or_config(SecretOrConfigKind::Config, id).await
    }
}

impl Secrets {
    async fn list_secrets_or_configs(
        &self,
        kind: SecretOrConfigKind,
        filters: &Filters,
    ) -> Result<impl Iterator<Item = SecretOrConfig>, ApiError> {
        let mut all = self.swarm.control()?.secrets_or_configs(kind).await?;
        all.retain(|object| matches(object, filters));
        Ok(all.into_iter())
    }

    async fn create_secret_or_config(
        &self,
        kind: SecretOrConfigKind,
        spec: SecretOrConfigSpec,
    ) -> Result<String, ApiError> {
        let request = ControlRequest::CreateSecretOrConfig {
            kind,
            spec: Box::new(spec),
        };
        self.swarm
            .control()?
            .create_secret_or_config(request)
            .await
            .map(|id| id.to_string())
    }

    async fn update_secret_or_config(
        &self,
        kind: SecretOrConfigKind,
        id: &str,
        version: u64,
        spec: SecretOrConfigSpec,
    ) -> Result<(), ApiError> {
        let reference = id.to_owned();
        let version = Version(version);
        self.swarm
            .control()?
            .execute(ControlRequest::UpdateSecretOrConfig {
                kind,
                reference,
                version,
                spec: Box::new(spec),
            })
            .await
    }

    async fn remove_secret_or_config(&self, kind: SecretOrConfigKind, id: &str) -> Result<(), ApiError> {
        self.swarm
            .control()?
            .execute(ControlRequest::RemoveSecretOrConfig {
                kind,
                reference: id.to_owned(),
            })
            .await
    }
}

/// Returns whether an object passes the filters. If both `name` (prefix) and `names` (exact) are given, either may
/// match.
fn matches(object: &SecretOrConfig, filters: &Filters) -> bool {
    let name = &object.spec.name;
    let matches_prefix = filters.matches_prefix("name", name);
    let matches_exactly = filters.matches_exact("names", name);
    let is_named = if filters.contains("name") && filters.contains("names") {
        matches_prefix || matches_exactly
    } else {
        // An absent filter matches everything.
        matches_prefix && matches_exactly
    };
    let labels = object.spec.labels.clone().into_iter().collect();
    is_named && filters.matches_prefix("id", &object.id.to_string()) && filters.matches_labels("label", &labels)
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_proto::model::{Id, Meta, SecretOrConfigId};

    #[test]
    fn names_match_by_prefix_or_exactly() {
        let spec = SecretOrConfigSpec {
            name: "app_key".into(),
            ..SecretOrConfigSpec::default()
        };
        let object = SecretOrConfig {
            id: SecretOrConfigId::from_random(1),
            meta: Meta::default(),
            kind: SecretOrConfigKind::Secret,
            spec,
            is_manual: false,
        };
        let found = |pairs: &[(&str, &str)]| {
            let mut filters = Filters::default();
            for (key, value) in pairs {
                filters.insert(*key, *value);
            }
            matches(&object, &filters)
        };
        assert!(found(&[]) && found(&[("name", "app")]) && found(&[("names", "app_key")]));
        assert!(!found(&[("names", "app")]) && !found(&[("name", "key")]) && !found(&[("label", "a")]));
        assert!(found(&[("names", "app_key"), ("name", "other")]) && found(&[("id", "000")]));
    }
}
