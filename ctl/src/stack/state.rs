//! Decides where a project's files and state live, and adapts its services to that.

mod old_swarm;

use shoal_api::types::ReleaseRequest;

use super::images::ImageVolumes;
use super::members::StackObjects;
use crate::compose::{Dialect, Stack};
use crate::error::Error;
use crate::transport::Client;

/// The decisions for one release. It has none for `stack deploy`, which keeps Swarm's meaning.
pub(super) struct State {
    is_project: bool,
}

impl State {
    /// Decides for the whole project, even if only some services are released. It changes nothing.
    pub(super) async fn plan(client: &Client, stack: &Stack, _known: &StackObjects) -> Result<Self, Error> {
        let is_project = stack.dialect == Dialect::Project;
        if is_project {
            old_swarm::check_bind_mounts(client, stack).await?;
        }
        Ok(Self { is_project })
    }

    /// Returns whether [`Self::apply`] needs the images' volumes.
    pub(super) fn needs_image_volumes(&self) -> bool {
        self.is_project
    }

    /// Adapts the services of the request. Call it right before the release.
    pub(super) async fn apply(
        &self,
        _client: &Client,
        request: &mut ReleaseRequest,
        _volumes: &ImageVolumes,
        _quiet: bool,
    ) -> Result<(), Error> {
        for container in request.services.iter_mut().filter_map(|it| it.spec.task_template.container_spec.as_mut()) {
            for mount in &mut container.mounts {
                mount.bind_options.iter_mut().for_each(|options| options.create_mountpoint = false);
                mount.bind_options.take_if(|options| options.propagation.is_empty());
            }
        }
        Ok(())
    }
}
