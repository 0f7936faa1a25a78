//! Warns of services that keep a version of their image which the user may not expect. It changes no pin and no tag.

use shoal_api::types::{ReleaseRequest, ServiceSpec};
use shoal_client::images::with_tag;
use shoal_compose::{IMAGE_LABEL, StackService};
use shoal_console::error::Error;
use shoal_console::streams::note;
use shoal_plan::Names;
use shoal_syntax::label::COMPOSE_CONTAINER;

use super::{KeptImages, released_spec};
use crate::stack::images::{digest, image};

/// Why a service's version of its image is unexpected. The task is the one-off container of `run`.
#[derive(Clone, Copy)]
enum Mismatch {
    LeftAsDeployed,
    DiffersFromManager,
    DiffersFromTask,
    TaskHasNewerCode,
}

impl Mismatch {
    /// Returns the words that follow the service's name in the warning. `name` is that of the image.
    fn describe(self, name: &str) -> String {
        match self {
            Self::LeftAsDeployed => {
                format!("keeps its image, because `shoal up` has deployed it, and does not get the new {name}")
            }
            Self::DiffersFromManager => format!("has another version of {name} than the last build or pull"),
            Self::DiffersFromTask => format!("has another version of {name} than the task"),
            Self::TaskHasNewerCode => "keeps its image, although the task has newer code".to_owned(),
        }
    }
}

impl KeptImages<'_> {
    /// Warns of each service that gets another version of its image than the user would expect. `request` has the pinned
    /// images, and `task_has_new_code` says that `run` has built an image that differs from the last build.
    pub(in crate::stack) async fn warn_of_other_versions(
        &self,
        request: &ReleaseRequest,
        kept: &Names,
        task_has_new_code: bool,
    ) -> Result<(), Error> {
        let task = self
            .intent
            .one_off
            .as_deref()
            .and_then(|name| released_spec(request, name));
        for service in self.stack.services.iter().filter(|service| !self.is_one_off(service)) {
            let Some(released) = released_spec(request, &service.spec.name) else {
                continue;
            };
            let may_keep_old_version =
                task.is_some() || kept.contains(&released.name) || self.flags.prefers_present(service);
            if !may_keep_old_version {
                continue;
            }
            if let Some(mismatch) = self.find_mismatch(service, released, task, task_has_new_code).await? {
                let key = &service.key;
                let problem = mismatch.describe(&with_tag(image(&service.spec)));
                note(&format!(
                    "WARNING: {key} {problem}; `shoal compose up --detach {key}` updates it"
                ));
            }
        }
        Ok(())
    }

    /// Returns the first mismatch that applies. `service` comes from the Compose files. `released` and `task` are the
    /// pinned specs that the request has for the service and for the one-off task.
    async fn find_mismatch(
        &self,
        service: &StackService,
        released: &ServiceSpec,
        task: Option<&ServiceSpec>,
        task_has_new_code: bool,
    ) -> Result<Option<Mismatch>, Error> {
        // The spec that the service will really have after the release.
        let effective = self.left_as_deployed(&released.name).unwrap_or(released);
        if !self.is_same_image(effective, released).await? {
            return Ok(Some(Mismatch::LeftAsDeployed));
        }

        let name = with_tag(image(&service.spec));
        if !self.must_pull(service) && self.other_version(&name, effective).await?.is_some() {
            return Ok(Some(Mismatch::DiffersFromManager));
        }

        if let Some(task) = task {
            let shares_image_name = task.labels.get(IMAGE_LABEL) == service.spec.labels.get(IMAGE_LABEL);
            if shares_image_name && !self.is_same_image(task, effective).await? {
                return Ok(Some(Mismatch::DiffersFromTask));
            }
        }

        let same_build_gave_other_image =
            self.shares_build_with_task(service) && task.and_then(digest) != digest(effective);
        let may_lack_new_code = task_has_new_code && self.is_built_by_project(&name);
        if same_build_gave_other_image || may_lack_new_code {
            return Ok(Some(Mismatch::TaskHasNewerCode));
        }
        Ok(None)
    }

    /// Returns whether the service is built like the one-off task, so that the same code would give both the same image.
    fn shares_build_with_task(&self, service: &StackService) -> bool {
        let template = self.stack.services.iter().find(|other| self.is_one_off(other));
        service.build.is_some() && template.is_some_and(|template| template.build == service.build)
    }

    /// Returns the deployed spec of a dependency of `run` that `shoal up` has deployed. The planner leaves it as it is.
    fn left_as_deployed(&self, service: &str) -> Option<&ServiceSpec> {
        let deployed = &self.known.service(service)?.spec;
        let is_left = self.intent.one_off.is_some() && !has_compose_life_cycle(deployed);
        if is_left { Some(deployed) } else { None }
    }
}

fn has_compose_life_cycle(spec: &ServiceSpec) -> bool {
    let container = spec.task_template.container_spec.as_ref();
    container.is_some_and(|container| container.labels.contains_key(COMPOSE_CONTAINER))
}
