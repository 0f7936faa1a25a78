//! Decides when `shoal compose` reuses an existing image, instead of building it again or asking a registry.
//!
//! Compose uses the image that its daemon has under a name, and changes that only by a build or a pull. Here, the manager
//! stands for that daemon, and [`super::manager_tags`] keeps its tags current. Unlike Compose, `up` and `run` build by
//! default and ask registries. That must not replace the running dependencies of `run`, discard the arguments of
//! `compose build`, or prefer a registry's image to the last build.
//!
//! - A *pin* is an image's name with a digest, which selects one *version* of it.
//! - The *task* is the one-off container of `run`. Its *template* is a temporary service that has its settings.

use std::collections::BTreeSet;

use shoal_api::types::{ImageInspect, ReleaseRequest, Service, ServiceSpec};
use shoal_client::Client;
use shoal_client::images::{pull_image, with_tag};
use shoal_compose::{IMAGE_LABEL, Pull, Stack, StackService, default_image_name};
use shoal_console::error::Error;
use shoal_console::screen::Screen;
use shoal_console::streams::note;
use shoal_plan::{Builds, ImageUpdates, Intent, Names, image_deployed_at};
use shoal_syntax::label::{COMPOSE_CONTAINER, ONE_OFF_OF, STOPPED};
use shoal_syntax::template_name::may_be_template;

use super::images::{ImageFlags, Pin, Pins, digest, image};
use super::manager_tags::{self, inspect, is_version};
use super::members::StackObjects;

/// The label of an image that `compose build --build-arg` has made. Its value is the image's name, because other images
/// inherit it.
const ARGUMENTS_LABEL: &str = "shoal-built-with-arguments";

/// Returns that label for a service's image, as `KEY=VALUE`.
pub(super) fn arguments_label(spec: &ServiceSpec) -> String {
    format!("{ARGUMENTS_LABEL}={}", with_tag(image(spec)))
}

/// Returns whether the service's image has the name that Compose derives from the service. No registry has such an image,
/// and the name would lead to Docker Hub's official images.
pub(super) fn has_default_name(stack: &Stack, service: &StackService) -> bool {
    image(&service.spec) == default_image_name(&stack.name, &service.key)
}

/// The build that `run` makes for its task alone.
pub(super) struct TaskBuild {
    /// The service whose settings the task has.
    pub(super) template: String,
    /// The ID of the image that the manager has under the name of the task's image, if it has one.
    pub(super) last_build: Option<String>,
}

fn released_spec<'a>(request: &'a ReleaseRequest, service: &str) -> Option<&'a ServiceSpec> {
    let mut specs = request.services.iter().map(|service| &service.spec);
    specs.find(|spec| spec.name == service)
}

fn has_compose_life_cycle(spec: &ServiceSpec) -> bool {
    let container = spec.task_template.container_spec.as_ref();
    container.is_some_and(|container| container.labels.contains_key(COMPOSE_CONTAINER))
}

/// Decides which images one command reuses. A method *removes a build* by clearing the service's `build`, so that the
/// command does not build that image later.
pub(super) struct KeptImages<'a> {
    pub(super) client: &'a Client,
    pub(super) intent: &'a Intent,
    pub(super) flags: &'a ImageFlags,
    /// The stack's objects in the swarm.
    pub(super) known: &'a StackObjects,
    pub(super) is_dry_run: bool,
    /// The whole project.
    pub(super) stack: &'a Stack,
}

impl KeptImages<'_> {
    /// Pulls to the manager those of the project's own images that the user wants from a registry, unless the command
    /// builds them anyway. Later commands then find the pulled version in place of the last build.
    pub(super) async fn pull_built(&self, selected: &Stack, quiet: bool) -> Result<(), Error> {
        let mut pulled = BTreeSet::new();
        for service in &selected.services {
            let name = with_tag(image(&service.spec));
            let is_wanted = self.must_pull(service) && self.is_built_by_project(&name);
            if !is_wanted || self.is_built_anyway(selected, &name) || pulled.contains(&name) {
                continue;
            }
            pulled.insert(name.clone());
            match pull_image(self.client, &name, None, Screen::on_stderr(quiet)).await {
                // A user who may not pull cannot read the manager's image either, so the registry is asked instead.
                Ok(()) | Err(Error::Api { status: 403, .. }) => {}
                Err(error @ (Error::Api { .. } | Error::Stream { .. })) if service.build.is_some() => {
                    note(&format!(
                        "WARNING: {name} was not pulled, so its build is used: {error}"
                    ));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Returns the services that keep their deployed images, and removes their builds.
    pub(super) async fn keep_deployed(&self, selected: &mut Stack) -> Result<Names, Error> {
        let mut kept = Names::new();
        for service in &selected.services {
            if self.keeps_image(selected, service).await? {
                kept.insert(service.spec.name.clone());
            }
        }
        for service in &mut selected.services {
            if kept.contains(&service.spec.name) {
                service.build = None;
            }
        }
        Ok(kept)
    }

    async fn keeps_image(&self, selected: &Stack, service: &StackService) -> Result<bool, Error> {
        let Some(deployed) = self.deployed_with_same_image(service) else {
            return Ok(false);
        };
        let name = with_tag(image(&service.spec));
        let is_built = self.is_built_anyway(selected, &name);
        let is_rebuilt_on_request = is_built && (self.intent.builds == Builds::All || service.pull == Pull::Build);
        let is_pulled_on_request = !is_built && self.must_pull(service);
        if is_rebuilt_on_request || is_pulled_on_request {
            return Ok(false);
        }
        match self.intent.image_updates {
            ImageUpdates::Newest => Ok(false),
            // Another version on the manager is the user's new build or pull, unless it predates the deployed one.
            ImageUpdates::AfterBuildOrPull => match self.other_version(&name, &deployed.spec).await? {
                Some(on_manager) => self.is_superseded(&name, &on_manager, deployed).await,
                None => Ok(true),
            },
            ImageUpdates::None => Ok(true),
        }
    }

    /// Pins the manager's images that the command does not build again, and removes their builds. If the command builds
    /// only missing images, this also removes the build of an image that a registry has, as Compose would pull that.
    pub(super) async fn keep_built(&self, selected: &mut Stack) -> Result<Pins, Error> {
        let mut pins = Pins::new();
        for service in &mut selected.services {
            let builds = self.builds_of(service);
            if service.build.is_none() || builds == Builds::All {
                continue;
            }
            let name = with_tag(image(&service.spec));
            let Some(on_manager) = inspect(self.client, &name).await? else {
                if builds == Builds::Missing && self.flags.is_published(self.client, service).await? {
                    service.build = None;
                }
                continue;
            };
            if builds == Builds::Usual {
                // By default, an image is built again unless that would lose its build arguments.
                let was_built_with_arguments = on_manager.config.labels.get(ARGUMENTS_LABEL) == Some(&name);
                if !was_built_with_arguments {
                    continue;
                }
                if !pins.contains_key(&name) {
                    note(&format!(
                        "Using {name} as `compose build --build-arg` has made it; --build builds it again"
                    ));
                }
            }
            service.build = None;
            pins.insert(name.clone(), Pin::local(&name, &on_manager.id, &on_manager));
        }
        Ok(pins)
    }

    /// Pins the manager's version of each image that the project builds and that has no pin yet. `up` skips a version
    /// that was pushed or pulled, and asks the registry for it as for any other image.
    pub(super) async fn pin_last_builds(&self, selected: &Stack, pins: &mut Pins) -> Result<(), Error> {
        let is_up = self.intent.image_updates == ImageUpdates::Newest && self.intent.one_off.is_none();
        for service in &selected.services {
            let name = with_tag(image(&service.spec));
            if !self.is_built_by_project(&name) || pins.contains_key(&name) {
                continue;
            }
            let Some(on_manager) = inspect(self.client, &name).await? else {
                continue;
            };
            let asks_registry = is_up && !on_manager.repo_digests.is_empty() && !self.flags.prefers_present(service);
            if !asks_registry {
                pins.insert(name.clone(), Pin::pulled(&name, &on_manager));
            }
        }
        Ok(())
    }

    /// Pins the images of the services that are not to ask a registry. They get the manager's version, or else the one
    /// that the project has deployed.
    pub(super) async fn pin_pulled(&self, selected: &Stack, pins: &mut Pins) -> Result<(), Error> {
        for service in &selected.services {
            let name = with_tag(image(&service.spec));
            let is_deployed = self.deployed_with_same_image(service).is_some();
            let is_create_without_pull =
                self.intent.image_updates == ImageUpdates::AfterBuildOrPull && !self.must_pull(service);
            let avoids_registry = self.flags.prefers_present(service) || (is_create_without_pull && is_deployed);
            if !avoids_registry || pins.contains_key(&name) {
                continue;
            }
            if let Some(pin) = self.choose_manager_or_deployed(service, &name).await? {
                pins.insert(name, pin);
            }
        }
        Ok(())
    }

    /// Chooses between the manager's version of the image `name` and the deployed one, and updates the manager's tag if
    /// that is outdated. Returns `None` if there is no choice to make, or if the service already runs the chosen
    /// version.
    async fn choose_manager_or_deployed(&self, service: &StackService, name: &str) -> Result<Option<Pin>, Error> {
        let deployed_itself = self.deployed_with_same_image(service);
        let is_deployed = deployed_itself.is_some();
        let Some(deployed) = deployed_itself.or_else(|| self.deployed_sibling(service)) else {
            return Ok(None);
        };
        let Some(deployed_digest) = digest(&deployed.spec) else {
            return Ok(None);
        };
        if let Some(on_manager) = inspect(self.client, name).await? {
            if is_version(&on_manager, deployed_digest) {
                return Ok(None);
            }
            let is_manager_outdated = self.is_superseded(name, &on_manager, deployed).await?;
            if !is_manager_outdated {
                if is_deployed {
                    note(&format!(
                        "{} gets the version of {name} that the manager has",
                        service.key
                    ));
                }
                return Ok(Some(Pin::pulled(name, &on_manager)));
            }
            if !self.is_dry_run {
                manager_tags::update(self.client, name, deployed_digest).await?;
            }
        }
        // The manager lacks the image or had an older one, so the deployed version wins.
        if is_deployed {
            return Ok(None);
        }
        let sibling_pin = self.flags.pin_of_deployed(self.client, &deployed.spec).await?;
        Ok(Some(sibling_pin))
    }

    /// Points the manager's tags at the versions that the registries have returned for the `asked` images.
    pub(super) async fn record_versions(
        &self,
        selected: &Stack,
        request: &ReleaseRequest,
        asked: &BTreeSet<String>,
    ) -> Result<(), Error> {
        for service in &selected.services {
            let name = with_tag(image(&service.spec));
            let Some(digest) = released_spec(request, &service.spec.name).and_then(digest) else {
                continue;
            };
            let names_digest = name.contains('@');
            if names_digest || !asked.contains(&name) {
                continue;
            }
            // Later commands look for these images on the manager first.
            let is_needed = self.flags.prefers_present(service) || self.is_built_by_project(&name);
            // Compose would not ask the registry for a one-off task, so its answer must not reach the services.
            let is_for_task_alone = self.is_one_off(service) && !self.must_pull(service);
            if is_needed && inspect(self.client, &name).await?.is_none() {
                manager_tags::set(self.client, &name, digest).await?;
            } else if !is_for_task_alone {
                manager_tags::update(self.client, &name, digest).await?;
            }
        }
        Ok(())
    }

    /// Restores a service's deployed pin if the new pin selects the same image, so that its tasks are not replaced. One
    /// image can have two pins: its ID after a build, and its digest in a registry.
    pub(super) async fn keep_equal_pins(&self, request: &mut ReleaseRequest) -> Result<(), Error> {
        for service in &mut request.services {
            let Some(deployed) = self.known.service(&service.spec.name) else {
                continue;
            };
            let has_new_pin = image(&service.spec) != image(&deployed.spec);
            if has_new_pin && self.is_same_image(&service.spec, &deployed.spec).await? {
                Pin::of(&deployed.spec).apply(&mut service.spec);
            }
        }
        Ok(())
    }

    /// Returns whether two specs have the same version of the same image.
    async fn is_same_image(&self, one: &ServiceSpec, other: &ServiceSpec) -> Result<bool, Error> {
        if image(one) == image(other) {
            return Ok(true);
        }
        let Some((name, one_digest)) = image(one).split_once('@') else {
            return Ok(false);
        };
        let Some((other_name, other_digest)) = image(other).split_once('@') else {
            return Ok(false);
        };
        if name != other_name {
            return Ok(false);
        }
        // One digest may be the image's ID, and the other its digest in a registry.
        let on_manager = inspect(self.client, name).await?;
        Ok(on_manager
            .is_some_and(|on_manager| is_version(&on_manager, one_digest) && is_version(&on_manager, other_digest)))
    }

    /// Removes the build that `run` makes by default for its own service, unless that image exists nowhere yet.
    ///
    /// Compose would not build here. The new image is therefore for the task alone, and must not become the last build.
    pub(super) async fn take_default_build(&self, selected: &mut Stack) -> Result<Option<TaskBuild>, Error> {
        let Some(template) = selected.services.iter_mut().find(|service| self.is_one_off(service)) else {
            return Ok(None);
        };
        if template.build.is_none() || self.builds_of(template) != Builds::Usual {
            return Ok(None);
        }
        let last_build = inspect(self.client, &with_tag(image(&template.spec))).await?;
        let is_missing = last_build.is_none()
            && self.deployed_sibling(template).is_none()
            && !self.flags.is_published(self.client, template).await?;
        if is_missing {
            return Ok(None);
        }
        template.build = None;
        Ok(Some(TaskBuild {
            template: template.spec.name.clone(),
            last_build: last_build.map(|on_manager| on_manager.id),
        }))
    }

    /// Warns of each service that gets another version of its image than the user would expect. `request` has the pinned
    /// images, and `task_has_new_code` says that `run` has built an image that differs from the last build.
    pub(super) async fn warn_of_other_versions(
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
            // The spec that the service will really have after the release.
            let effective = self.left_as_deployed(&released.name).unwrap_or(released);
            let name = with_tag(image(&service.spec));
            let task_has_other_version = match task {
                Some(task) if task.labels.get(IMAGE_LABEL) == service.spec.labels.get(IMAGE_LABEL) => {
                    !self.is_same_image(task, effective).await?
                }
                Some(_) | None => false,
            };
            let task_has_other_build =
                self.shares_build_with_task(service) && task.and_then(digest) != digest(effective);
            let differs_from_manager =
                !self.must_pull(service) && self.other_version(&name, effective).await?.is_some();
            let key = &service.key;
            let problem = if !self.is_same_image(effective, released).await? {
                format!("keeps its image, because `shoal up` has deployed it, and does not get the new {name}")
            } else if differs_from_manager {
                format!("has another version of {name} than the last build or pull")
            } else if task_has_other_version {
                format!("has another version of {name} than the task")
            } else if task_has_other_build || (task_has_new_code && self.is_built_by_project(&name)) {
                "keeps its image, although the task has newer code".to_owned()
            } else {
                continue;
            };
            note(&format!(
                "WARNING: {key} {problem}; `shoal compose up --detach {key}` updates it"
            ));
        }
        Ok(())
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

    fn deployed_with_same_image(&self, service: &StackService) -> Option<&Service> {
        let deployed = self.known.service(&service.spec.name)?;
        let is_same = deployed.spec.labels.get(IMAGE_LABEL) == service.spec.labels.get(IMAGE_LABEL);
        if is_same { Some(deployed) } else { None }
    }

    /// Returns any deployed service of the project that has the same image as this one. A one-off task and its
    /// template do not count.
    fn deployed_sibling(&self, service: &StackService) -> Option<&Service> {
        let wanted_image = service.spec.labels.get(IMAGE_LABEL);
        let mut services = self.known.services.iter();
        services.find(|deployed| {
            !self.is_temporary(&deployed.spec) && deployed.spec.labels.get(IMAGE_LABEL) == wanted_image
        })
    }

    /// Returns whether a deployed service is a one-off task or its template, and not a service of the files.
    fn is_temporary(&self, deployed: &ServiceSpec) -> bool {
        let is_in_files = self.stack.services.iter().any(|other| other.spec.name == deployed.name);
        let is_template = deployed.labels.contains_key(STOPPED) && may_be_template(&deployed.name);
        let is_task = deployed.labels.contains_key(ONE_OFF_OF);
        !is_in_files && (is_template || is_task)
    }

    /// Returns the manager's version of the named image, unless it is the one that a service's spec has.
    async fn other_version(&self, name: &str, spec: &ServiceSpec) -> Result<Option<ImageInspect>, Error> {
        let Some(digest) = digest(spec) else {
            return Ok(None);
        };
        Ok(inspect(self.client, name)
            .await?
            .filter(|on_manager| !is_version(on_manager, digest)))
    }

    /// Returns whether the manager's image, `on_manager`, was pulled before the service got its present version. That
    /// happens after a release through another manager, or after `service update`. A local build is never superseded.
    async fn is_superseded(&self, name: &str, on_manager: &ImageInspect, deployed: &Service) -> Result<bool, Error> {
        let is_from_registry = !on_manager.repo_digests.is_empty();
        let Some(deployed_digest) = digest(&deployed.spec) else {
            return Ok(false);
        };
        if !is_from_registry {
            return Ok(false);
        }
        // The manager records this time in whole seconds.
        let tagged_at = on_manager.metadata.last_tag_time;
        if let Some(deployed_at) = image_deployed_at(&deployed.spec) {
            return Ok(tagged_at < Some(deployed_at));
        }
        if tagged_at > Some(deployed.updated_at) {
            return Ok(false);
        }
        // The service was updated after the pull, but that may have been only a stop. So the images' creation times
        // decide.
        let deployed_image = manager_tags::fetch_version(self.client, name, deployed_digest, self.is_dry_run).await?;
        Ok(deployed_image.is_none_or(|deployed_image| deployed_image.created > on_manager.created))
    }

    /// Returns when the command builds this service's image.
    fn builds_of(&self, service: &StackService) -> Builds {
        if self.intent.builds == Builds::All || service.pull == Pull::Build {
            return Builds::All;
        }
        // `run` builds only its own service by default, and not its dependencies, which work on the real data.
        let is_dependency_of_run = self.intent.one_off.is_some() && !self.is_one_off(service);
        if is_dependency_of_run {
            return Builds::Missing;
        }
        self.intent.builds
    }

    /// Returns whether the command builds the image, even if the manager has it.
    fn is_built_anyway(&self, selected: &Stack, name: &str) -> bool {
        selected.services.iter().any(|service| {
            let builds_image = service.build.is_some() && with_tag(image(&service.spec)) == name;
            builds_image && self.builds_of(service) != Builds::Missing
        })
    }

    fn is_built_by_project(&self, name: &str) -> bool {
        self.stack.built_images.iter().any(|built| with_tag(built) == name)
    }

    fn is_one_off(&self, service: &StackService) -> bool {
        self.intent.one_off.as_ref() == Some(&service.spec.name)
    }

    /// Returns whether the user asks for a registry's version of the service's image, and a registry could have it.
    fn must_pull(&self, service: &StackService) -> bool {
        let is_local_only = self
            .stack
            .services
            .iter()
            .any(|other| image(&other.spec) == image(&service.spec) && has_default_name(self.stack, other));
        self.flags.must_pull(service) && !is_local_only
    }
}
