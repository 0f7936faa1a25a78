//! API backend for volumes.

use std::collections::BTreeSet;

use shoal_api::types::{Filters, NodeAvailability, Volume, VolumeCreateRequest, VolumeListResponse, VolumeUsage};
use shoal_api::{ApiError, ErrorKind, OtherOptions, VolumeBackend};
use shoal_boxed_async::boxed_async;
use shoal_plugin::{PluginError, short_name};
use shoal_proto::model::{ControlRequest, Timestamp, Version};
use shoal_spawn::spawn_blocking;
use shoal_volume::{self as volumes, DriverOptions, PluginVolumeView, VolumeError};
use shoal_worker::WorkerHandle;

use super::containers::container_error;
use super::control::bad_request;
use super::images::bytes;
use crate::convert;
use crate::swarm::SwarmHandle;

/// Manages this node's volumes and, on a manager, cluster volumes.
pub(super) struct Volumes {
    pub(super) swarm: SwarmHandle,
    pub(super) worker: WorkerHandle,
}

#[boxed_async]
impl VolumeBackend for Volumes {
    async fn create_volume(
        &self,
        request: VolumeCreateRequest,
        other_options: OtherOptions,
    ) -> Result<Volume, ApiError> {
        if request.cluster_volume_spec.is_none() {
            return self.create_node_volume(request, other_options).await;
        }
        let spec = convert::volume_spec(request).map_err(bad_request)?;
        self.swarm
            .control()?
            .create_volume(spec)
            .await
            .map(convert::cluster_volume)
    }

    async fn update_volume(&self, name: &str, version: u64, availability: NodeAvailability) -> Result<(), ApiError> {
        let request = ControlRequest::UpdateVolume {
            reference: name.to_owned(),
            version: Version(version),
            availability: convert::availability(availability),
        };
        self.swarm.control()?.execute(request).await
    }

    async fn remove_volume(&self, name: &str, force: bool) -> Result<(), ApiError> {
        // If this node has no such volume, the name may be that of a cluster volume.
        let removed = match (self.remove_node_volume(name, force).await, self.swarm.control()) {
            (Err(error), Ok(control)) if error.kind == ErrorKind::NotFound => {
                control
                    .execute(ControlRequest::RemoveVolume {
                        reference: name.to_owned(),
                        force,
                    })
                    .await
            }
            (removed, _) => removed,
        };
        match removed {
            Err(error) if force && error.kind == ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    async fn inspect_plugin_volume(&self, name: &str) -> Result<Option<Volume>, ApiError> {
        // Errors do not go through `volume_error`. Its 404 would say that the volume is missing, when only its plugin
        // is.
        let found = self.worker.volumes().inspect_in_plugin(name).await;
        Ok(found
            .map_err(|error| ApiError::from_source(&error))?
            .map(api_plugin_volume))
    }

    /// Lists local volumes, those of plugins and, on a manager, cluster volumes. If a plugin or the leader is
    /// unavailable, the response has a warning instead.
    async fn list_volumes(&self, filters: Filters) -> Result<VolumeListResponse, ApiError> {
        let local_volumes = self
            .worker
            .volumes()
            .list()
            .map_err(|error| container_error(error.into()))?;
        let mut used: BTreeSet<String> = self.used_volumes().map(|(name, _)| name).collect();
        let wants_plugins = filters.matches("driver", |driver| driver != "local");
        let (plugin_volumes, mut warnings) = if wants_plugins {
            self.worker.volumes().list_in_plugins(&used).await
        } else {
            (Vec::new(), Vec::new())
        };
        // Cluster volumes belong to CSI plugins, and only a manager can list them.
        let cluster_volumes = match self.swarm.control() {
            Ok(control) if wants_plugins => control.volumes().await,
            _ => Ok(Vec::new()),
        };
        warnings.extend(self.worker.volumes().unreadable());
        if let Err(error) = &cluster_volumes {
            warnings.push(format!("cluster volumes are not listed: {error}"));
        }
        let warnings = Some(warnings).filter(|warnings| !warnings.is_empty());
        let cluster_volumes = cluster_volumes.unwrap_or_default();
        let used_cluster_volumes = cluster_volumes
            .iter()
            .filter(|volume| !volume.users.is_empty())
            .map(|volume| volume.spec.name.clone());
        used.extend(used_cluster_volumes);
        let all = local_volumes
            .into_iter()
            .map(api_volume)
            .chain(plugin_volumes.into_iter().map(api_plugin_volume))
            .chain(cluster_volumes.into_iter().map(convert::cluster_volume));
        Ok(VolumeListResponse {
            volumes: all.filter(|volume| matches_filters(volume, &filters, &used)).collect(),
            warnings,
        })
    }
}

impl Volumes {
    /// Lists all local volumes with their reference counts and sizes.
    pub(super) async fn measured_volumes(&self) -> Result<Vec<Volume>, ApiError> {
        let used: Vec<String> = self.used_volumes().map(|(name, _)| name).collect();
        let volumes = self.worker.volumes().clone();
        let measure = move || -> Result<Vec<Volume>, ApiError> {
            let mut measured = Vec::new();
            for volume in volumes.list().map_err(volume_error)? {
                let ref_count = used.iter().filter(|name| **name == volume.name).count();
                let ref_count = i64::try_from(ref_count).unwrap_or(i64::MAX);
                // As in Docker, -1 means that the size is unknown.
                let size = volumes.size(&volume).map_or(-1, bytes);
                measured.push(Volume {
                    usage_data: Some(VolumeUsage { ref_count, size }),
                    ..api_volume(volume)
                });
            }
            Ok(measured)
        };
        spawn_blocking(measure)
            .await
            .map_err(|error| ApiError::from_source(&error))?
    }

    /// Creates a local volume or a plugin's. Without a driver, it returns a plugin's volume of that name if there is one.
    async fn create_node_volume(
        &self,
        request: VolumeCreateRequest,
        other_options: OtherOptions,
    ) -> Result<Volume, ApiError> {
        let volumes = self.worker.volumes();
        let name = &request.name;
        let labels = request.labels.into_iter().collect();
        let options = request.driver_opts.into_iter().collect();
        let plugin = match request.driver.as_str() {
            "" => volumes.find_plugin(name).await.map_err(volume_error)?,
            "local" => None,
            _ => Some(request.driver),
        };
        let created = match plugin {
            Some(plugin) => volumes
                .create_in_plugin(name, &plugin, &labels, &options)
                .await
                .map(api_plugin_volume),
            None => DriverOptions::new(options)
                .and_then(|options| volumes.create(name, &labels, options))
                .map(api_volume),
        };
        let error = match created {
            Err(error) if other_options == OtherOptions::Ignore => error,
            created => return created.map_err(volume_error),
        };
        let existing = match error {
            VolumeError::OtherOptions { .. } => volumes.inspect(name).ok().map(api_volume),
            VolumeError::OtherPluginOptions(_) => self.inspect_plugin_volume(name).await?,
            _ => None,
        };
        let volume = existing.ok_or_else(|| volume_error(error))?;
        tracing::warn!(volume = %name, "ignored the options of a create request, because the volume exists with others");
        Ok(volume)
    }

    /// Removes a local volume or a plugin's.
    pub(super) async fn remove_node_volume(&self, name: &str, force: bool) -> Result<(), ApiError> {
        let plugin = self.worker.volumes().find_plugin(name).await.map_err(volume_error)?;
        // Fail with "not found" before any other check, so that the caller can try the cluster volumes.
        if plugin.is_none() {
            self.worker.volumes().inspect(name).map_err(volume_error)?;
        }
        self.check_volume_users_are_known()?;
        let users: Vec<String> = self
            .used_volumes()
            .filter(|(volume_name, _)| volume_name == name)
            .map(|(_, container_id)| container_id)
            .collect();
        if !users.is_empty() {
            let message = format!("remove {name}: volume is in use - [{}]", users.join(", "));
            return Err(ApiError::conflict(message));
        }
        if let Some(plugin) = plugin {
            return self
                .worker
                .volumes()
                .remove_from_plugin(name, &plugin, force)
                .await
                .map_err(|error| match error {
                    VolumeError::InUse(_) => volume_error(error),
                    _ => ApiError::from_source(&error),
                });
        }
        let volumes = self.worker.volumes().clone();
        let name = name.to_owned();
        let removed = spawn_blocking(move || volumes.remove(&name)).await;
        removed
            .map_err(|error| ApiError::from_source(&error))?
            .map_err(volume_error)
    }

    /// Returns the volume name and container ID of each volume mount.
    pub(super) fn used_volumes(&self) -> impl Iterator<Item = (String, String)> {
        self.worker.containers().list().into_iter().flat_map(|view| {
            let names: Vec<String> = view
                .record
                .mounts
                .iter()
                .filter_map(|mount| mount.volume().map(str::to_owned))
                .collect();
            names.into_iter().map(move |name| (name, view.record.id.clone()))
        })
    }

    /// Fails while a container is unreadable, because it may use any volume.
    pub(super) fn check_volume_users_are_known(&self) -> Result<(), ApiError> {
        match self.worker.containers().unreadable().first() {
            Some(cause) => Err(ApiError::conflict(format!(
                "cannot tell which volumes are in use: {cause}"
            ))),
            None => Ok(()),
        }
    }
}

/// `used` has the names of the volumes that are not dangling.
fn matches_filters(volume: &Volume, filters: &Filters, used: &BTreeSet<String>) -> bool {
    filters.matches_name("name", &volume.name)
        && filters.matches("driver", |driver| short_name(driver) == short_name(&volume.driver))
        && filters.matches_labels("label", &volume.labels)
        && filters.matches("dangling", |value| {
            let wants_dangling = matches!(value, "true" | "1");
            let is_dangling = !used.contains(&volume.name);
            is_dangling == wants_dangling
        })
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

fn api_plugin_volume(view: PluginVolumeView) -> Volume {
    let PluginVolumeView {
        volume,
        mountpoint,
        created_at,
        status,
        is_global,
    } = view;
    // The plugin's own creation time is preferred. The recorded one has its default value if it is unknown.
    let recorded =
        (volume.created_at != Timestamp::default()).then(|| convert::timestamp(volume.created_at).to_string());
    Volume {
        created_at: created_at.or(recorded).unwrap_or_default(),
        driver: volume.driver,
        labels: volume.labels.into_iter().collect(),
        mountpoint: mountpoint.unwrap_or_default().display().to_string(),
        name: volume.name,
        options: (!volume.options.is_empty()).then(|| volume.options.into_iter().collect()),
        scope: if is_global { "global" } else { "local" }.to_owned(),
        status,
        ..Volume::default()
    }
}

pub(super) fn volume_error(error: VolumeError) -> ApiError {
    let kind = match &error {
        VolumeError::NotFound(_) => ErrorKind::NotFound,
        VolumeError::Driver { source, .. } if matches!(**source, PluginError::NotFound { .. }) => ErrorKind::NotFound,
        VolumeError::Name(_) | VolumeError::PluginVolumeName(_) | VolumeError::Option { .. } => {
            ErrorKind::InvalidParameter
        }
        VolumeError::OtherDriver { .. }
        | VolumeError::OtherPluginOptions(_)
        | VolumeError::Moving(_)
        | VolumeError::NameTaken(_) => ErrorKind::Conflict,
        VolumeError::OtherOptions { .. } | VolumeError::InUse(_) | VolumeError::ContainsMount { .. } => {
            ErrorKind::Conflict
        }
        _ => return container_error(error.into()),
    };
    ApiError::new(kind, ApiError::from_source(&error).message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_driver_is_not_found_except_for_a_container() {
        let source = || {
            Box::new(PluginError::NotFound {
                name: "nfs".into(),
                socket: "/nfs.sock".into(),
            })
        };
        let unknown = || VolumeError::Driver {
            name: "nfs".into(),
            source: source(),
        };
        assert_eq!(volume_error(unknown()).kind, ErrorKind::NotFound);
        assert_eq!(container_error(unknown().into()).kind, ErrorKind::InvalidParameter);
    }
}
