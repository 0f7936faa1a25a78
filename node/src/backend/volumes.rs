//! API backend for this node's volumes.

use std::collections::BTreeSet;

use shoal_api::types::{Filters, Volume, VolumeCreateRequest, VolumeListResponse, VolumeUsage};
use shoal_api::{ApiError, ErrorKind};
use shoal_volume::{self as volumes, DriverOptions, VolumeError};
use tokio::task::spawn_blocking;

use super::Daemon;
use super::containers::container_error;
use super::images::bytes;
use crate::convert;

impl Daemon {
    /// Lists local volumes and, on a manager, cluster volumes. If the leader is unavailable, the response has a warning
    /// instead.
    pub(super) async fn all_volumes(&self, filters: &Filters) -> Result<VolumeListResponse, ApiError> {
        let volumes = self.worker.volumes().list().map_err(|error| container_error(error.into()))?;
        let cluster_volumes = match self.control() {
            Ok(control) if filters.matches("driver", |driver| driver != "local") => control.volumes().await,
            _ => Ok(Vec::new()),
        };
        let mut warnings = self.worker.volumes().unreadable();
        warnings.extend(cluster_volumes.as_ref().err().map(|error| format!("cluster volumes are not listed: {error}")));
        let warnings = Some(warnings).filter(|warnings| !warnings.is_empty());
        let cluster_volumes = cluster_volumes.unwrap_or_default();
        let taken =
            cluster_volumes.iter().filter(|volume| !volume.users.is_empty()).map(|volume| volume.spec.name.clone());
        let used: BTreeSet<String> = self.used_volumes().map(|(name, _)| name).chain(taken).collect();
        let all = volumes.into_iter().map(api_volume).chain(cluster_volumes.into_iter().map(convert::cluster_volume));
        let is_match = |volume: &Volume| {
            filters.matches_name("name", &volume.name)
                && filters.matches_exact("driver", &volume.driver)
                && filters.matches_labels("label", &volume.labels)
                && filters.matches("dangling", |value| matches!(value, "true" | "1") != used.contains(&volume.name))
        };
        Ok(VolumeListResponse { volumes: all.filter(is_match).collect(), warnings })
    }

    /// Lists all local volumes with their reference counts and sizes.
    pub(super) async fn measured_volumes(&self) -> Result<Vec<Volume>, ApiError> {
        let used: Vec<String> = self.used_volumes().map(|(name, _)| name).collect();
        let volumes = self.worker.volumes().clone();
        let measure = move || {
            let measured = |volume: volumes::Volume| {
                let ref_count = used.iter().filter(|name| **name == volume.name).count();
                let ref_count = i64::try_from(ref_count).unwrap_or(i64::MAX);
                let size = volumes.size(&volume).map_or(-1, bytes);
                Volume { usage_data: Some(VolumeUsage { ref_count, size }), ..api_volume(volume) }
            };
            Ok(volumes.list().map_err(volume_error)?.into_iter().map(measured).collect())
        };
        spawn_blocking(measure).await.map_err(|error| ApiError::from_source(&error))?
    }

    pub(super) fn create_local_volume(&self, request: VolumeCreateRequest) -> Result<Volume, ApiError> {
        if !matches!(request.driver.as_str(), "" | "local") {
            return Err(volume_error(VolumeError::Driver(request.driver)));
        }
        let options = DriverOptions::new(request.driver_opts.into_iter().collect()).map_err(volume_error)?;
        let labels = request.labels.into_iter().collect();
        self.worker.volumes().create(&request.name, &labels, options).map(api_volume).map_err(volume_error)
    }

    pub(super) async fn remove_local_volume(&self, name: &str) -> Result<(), ApiError> {
        self.worker.volumes().inspect(name).map_err(volume_error)?;
        self.check_volume_users_are_known()?;
        let users: Vec<String> = self.used_volumes().filter(|(used, _)| used == name).map(|(_, user)| user).collect();
        if !users.is_empty() {
            let message = format!("remove {name}: volume is in use - [{}]", users.join(", "));
            return Err(ApiError::conflict(message));
        }
        let (volumes, name) = (self.worker.volumes().clone(), name.to_owned());
        let removed = spawn_blocking(move || volumes.remove(&name)).await;
        removed.map_err(|error| ApiError::from_source(&error))?.map_err(volume_error)
    }
}

fn api_volume(volume: volumes::Volume) -> Volume {
    Volume {
        created_at: convert::timestamp(volume.created_at).to_string(),
        driver: "local".to_owned(),
        labels: volume.labels.into_iter().collect(),
        mountpoint: volume.mountpoint.display().to_string(),
        name: volume.name,
        options: (!volume.options.is_empty()).then(|| volume.options.into_labels().into_iter().collect()),
        scope: "local".to_owned(),
        ..Volume::default()
    }
}

pub(super) fn volume_error(error: VolumeError) -> ApiError {
    let kind = match &error {
        VolumeError::NotFound(_) | VolumeError::Driver(_) => ErrorKind::NotFound,
        VolumeError::Name(_) | VolumeError::Option { .. } => ErrorKind::InvalidParameter,
        VolumeError::OtherOptions { .. } | VolumeError::InUse(_) => ErrorKind::Conflict,
        _ => return container_error(error.into()),
    };
    ApiError::new(kind, ApiError::from_source(&error).message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_driver_is_not_found_except_for_a_container() {
        let unknown = || VolumeError::Driver("nfs".into());
        assert_eq!(volume_error(unknown()).kind, ErrorKind::NotFound);
        assert_eq!(container_error(unknown().into()).kind, ErrorKind::InvalidParameter);
    }
}
