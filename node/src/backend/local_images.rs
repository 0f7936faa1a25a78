//! Asks the leader for the images that are in use and in no registry, which only a backup can bring back.

use shoal_api::ApiError;
use shoal_api::types::UnprotectedData;
use shoal_manager::{ManagerHandle, Tables, check_request_version};
use shoal_proto::model::{ControlReply, ControlRequest, LocalImage};
use shoal_syntax::label::BACKUP_SERVICES_TO;
use shoal_syntax::project_files;

use super::control::ControlClient;
use crate::limits::{LOCAL_IMAGES_ATTEMPTS, LOCAL_IMAGES_POLL};

/// Waits until the leader knows every node's images. The leader must have format version 17.
pub(super) async fn local_images(manager: &ManagerHandle) -> Result<Vec<LocalImage>, String> {
    for _ in 0..LOCAL_IMAGES_ATTEMPTS {
        let (reply, _index) = manager
            .call(ControlRequest::ListLocalImages)
            .await
            .map_err(|error| error.message)?;
        if let ControlReply::LocalImages(local) = reply
            && local.is_settled
        {
            return Ok(local.images);
        }
        tokio::time::sleep(LOCAL_IMAGES_POLL).await;
    }
    Err("the leader is still waiting for the nodes to report their images: retry shortly".to_owned())
}

/// Lists the images that a service uses, and that neither a registry nor the last backup has.
pub(super) async fn unprotected_images(
    control: &ControlClient,
    tables: &Tables,
) -> Result<Vec<UnprotectedData>, ApiError> {
    let entry = |name: String, service: &str, reason: &str| UnprotectedData {
        name,
        service: service.to_owned(),
        node: String::new(),
        reason: reason.to_owned(),
    };
    let nodes = control.nodes().await?;
    if check_request_version(tables, &nodes, &ControlRequest::ListLocalImages).is_err() {
        let name = "any image that is in no registry".to_owned();
        return Ok(vec![entry(
            name,
            "",
            "a manager is too old to back images up: upgrade it",
        )]);
    }
    let is_enabled = tables
        .cluster()
        .is_some_and(|cluster| cluster.spec.labels.contains_key(BACKUP_SERVICES_TO));
    let images = local_images(control.manager()).await.map_err(ApiError::unavailable)?;
    let mut found: Vec<UnprotectedData> = Vec::new();
    for image in images.iter().filter(|image| !image.is_saved) {
        let Some(service) = image.services.first() else {
            continue;
        };
        let name = if project_files::is_reference(&image.reference) {
            "the project's sent files".to_owned()
        } else {
            format!("image {}", image.reference.split('@').next().unwrap_or_default())
        };
        let reason = if !image.is_held {
            "no node that is up has a copy: deploy the service again"
        } else if is_enabled {
            "no backup holds it yet: run shoal backup create --all"
        } else {
            "backups of images are off: run shoal backup enable"
        };
        // Each sent path has its own image, and they share a name here.
        let data = entry(name, service, reason);
        if !found.contains(&data) {
            found.push(data);
        }
    }
    Ok(found)
}
