//! Services that follow the tag of their image: what is pushed under it is rolled out as their update says.
//!
//! The leader's host asks the registry, with the credentials that the service has. All tasks of one roll-out have one digest.
//! What an update was rolled back from is not tried again: the digest must change first.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use futures_util::StreamExt;
use shoal_api::ApiError;
use shoal_api::types::AuthConfig;
use shoal_manager::watch_interval;
use shoal_proto::model::{ControlRequest, PullCredentials, Rollback, Service, ServiceId};
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use super::Daemon;
use super::control::Control;
use crate::limits::{IMAGE_ANSWER, IMAGE_ROUND, IMAGES_ASKED};

impl Daemon {
    /// Looks for new images until it is cancelled.
    pub async fn watch_images(self: Arc<Self>) {
        let mut looked: BTreeMap<ServiceId, Instant> = BTreeMap::new();
        let mut round = interval(IMAGE_ROUND);
        round.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            round.tick().await;
            let Some(control) = self.leading() else {
                looked.clear();
                continue;
            };
            let services = match control.services().await {
                Ok(services) => services,
                Err(error) => {
                    tracing::debug!(%error, "services that follow their image's tag are not known");
                    continue;
                }
            };
            let watched: BTreeMap<ServiceId, (Service, Duration)> = services
                .into_iter()
                .filter_map(|view| {
                    let interval = watch_interval(&view.service.spec).ok().flatten()?;
                    Some((view.service.id, (view.service, interval)))
                })
                .collect();
            looked.retain(|id, _| watched.contains_key(id));
            let due = watched.into_values().filter(|(service, interval)| {
                let is_due = looked.get(&service.id).is_none_or(|at| at.elapsed() >= *interval);
                is_due && !service.is_updated()
            });
            let due: Vec<Service> = due.map(|(service, _)| service).collect();
            looked.extend(due.iter().map(|service| (service.id, Instant::now())));
            let follow = |service: Service| {
                let (daemon, control) = (&self, &control);
                async move {
                    let name = service.spec.name.clone();
                    if let Err(error) = daemon.follow_tag(control, service).await {
                        tracing::warn!(service = name, %error, "the tag of its image could not be followed");
                    }
                }
            };
            futures_util::stream::iter(due).for_each_concurrent(IMAGES_ASKED, follow).await;
        }
    }

    /// Updates a service where its tag has another digest than its tasks.
    async fn follow_tag(&self, control: &Control, service: Service) -> Result<(), ApiError> {
        let container = &service.spec.task.container;
        let auth = container.pull_credentials.as_ref().map(credentials).unwrap_or_default();
        let mut spec = service.spec.clone();
        let asked = timeout(IMAGE_ANSWER, self.resolve_image(&mut spec.task, auth));
        asked.await.map_err(|_| ApiError::system(format!("the registry of {} does not answer", container.image)))??;
        let image = &spec.task.container.image;
        if *image == container.image {
            return Ok(());
        }
        if service.update_status.as_ref().is_some_and(|status| status.abandoned_image == *image) {
            tracing::debug!(service = spec.name, image, "an image that was taken back is passed over");
            return Ok(());
        }
        tracing::info!(service = spec.name, image, "a new image is rolled out");
        let (version, spec) = (service.meta.version, Box::new(spec));
        control.done(ControlRequest::UpdateService { service: service.id, version, spec, rollback: Rollback::No }).await
    }
}

fn credentials(known: &PullCredentials) -> AuthConfig {
    let json = base64::engine::general_purpose::URL_SAFE.decode(&known.registry_auth.0);
    json.ok().and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default()
}
