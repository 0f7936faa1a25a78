//! Decides when `shoal compose` reuses an existing image, instead of building it again or asking a registry.
//!
//! Compose uses the image that its daemon has under a name, and changes that only by a build or a pull. Here, the manager
//! stands for that daemon, and [`super::manager_tags`] keeps its tags current. Unlike Compose, `up` and `run` build by
//! default and ask registries. Three rules limit that:
//!
//! - `run` does not replace its running dependencies.
//! - A default build does not discard the arguments of `compose build`.
//! - A registry's image does not replace the last build.
//!
//! `prepare` calls the methods of [`KeptImages`] in order of precedence. After the pulls that the user has asked for
//! (`pull_requested`), a service gets the first of these that applies:
//!
//! 1. Its deployed image, if the command does not update it (`keep_deployed`).
//! 2. The manager's image, if the command skips its build (`skip_builds`).
//! 3. A new build.
//! 4. The manager's last build or pull of an image that the project builds (`pin_last_builds`).
//! 5. The manager's or the deployed version, if the service avoids registries (`pin_without_registry`).
//! 6. The registry's version.
//!
//! Terms:
//!
//! - A *pin* is an image's name with a digest, which selects one *version* of it.
//! - The *task* is the one-off container of `run`. Its *template* is a temporary service that has its settings.

mod warnings;

use std::collections::BTreeSet;

use shoal_api::types::{ImageInspect, ReleaseRequest, Service, ServiceSpec};
use shoal_client::Client;
use shoal_client::images::{pull_image, with_tag};
use shoal_compose::{IMAGE_LABEL, Pull, Stack, StackService, default_image_name};
use shoal_console::error::Error;
use shoal_console::screen::Screen;
use shoal_console::streams::note;
use shoal_plan::{Builds, ImageUpdates, Intent, Names, image_deployed_at};
use shoal_syntax::label::{ONE_OFF_OF, STOPPED};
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

/// How the manager's version of an image compares with the deployed one.
enum ManagerImage {
    Missing,
    SameAsDeployed,
    /// It was pulled before the service got its present version.
    Outdated,
    /// It is a local build, or a later pull.
    Preferred(Box<ImageInspect>),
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
    pub(super) async fn pull_requested(&self, selected: &Stack, quiet: bool) -> Result<(), Error> {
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
    pub(super) async fn skip_builds(&self, selected: &mut Stack) -> Result<Pins, Error> {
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
        for service in &selected.services {
            let name = with_tag(image(&service.spec));
            if !self.is_built_by_project(&name) || pins.contains_key(&name) {
                continue;
            }
            let Some(on_manager) = inspect(self.client, &name).await? else {
                continue;
            };
            let asks_registry =
                self.is_up() && !on_manager.repo_digests.is_empty() && !self.flags.prefers_present(service);
            if !asks_registry {
                pins.insert(name.clone(), Pin::pulled(&name, &on_manager));
            }
        }
        Ok(())
    }

    /// Pins the images of the services that are not to ask a registry. They get the manager's version, or else the one
    /// that the project has deployed.
    pub(super) async fn pin_without_registry(&self, selected: &Stack, pins: &mut Pins) -> Result<(), Error> {
        for service in &selected.services {
            let name = with_tag(image(&service.spec));
            let is_deployed = self.deployed_with_same_image(service).is_some();
            let is_create_without_pull = self.is_create() && !self.must_pull(service);
            let avoids_registry = self.flags.prefers_present(service) || (is_create_without_pull && is_deployed);
            if !avoids_registry || pins.contains_key(&name) {
                continue;
            }
            self.pin_manager_or_deployed(service, &name, pins).await?;
        }
        Ok(())
    }

    /// Chooses between the manager's version of the image `name` and the project's deployed one, if they differ. Also
    /// moves the manager's tag if that is outdated.
    async fn pin_manager_or_deployed(&self, service: &StackService, name: &str, pins: &mut Pins) -> Result<(), Error> {
        // A service that does not have the image yet follows a sibling that has it.
        let deployed_itself = self.deployed_with_same_image(service);
        let follows_sibling = deployed_itself.is_none();
        let Some(deployed) = deployed_itself.or_else(|| self.deployed_sibling(service)) else {
            return Ok(());
        };
        let Some(deployed_digest) = digest(&deployed.spec) else {
            return Ok(());
        };
        match self.compare_manager_image(name, deployed, deployed_digest).await? {
            ManagerImage::SameAsDeployed => return Ok(()),
            ManagerImage::Preferred(on_manager) => {
                if !follows_sibling {
                    note(&format!(
                        "{} gets the version of {name} that the manager has",
                        service.key
                    ));
                }
                pins.insert(name.to_owned(), Pin::pulled(name, &on_manager));
                return Ok(());
            }
            ManagerImage::Outdated if !self.is_dry_run => {
                manager_tags::update(self.client, name, deployed_digest).await?;
            }
            ManagerImage::Outdated | ManagerImage::Missing => {}
        }
        // The deployed version wins. A service that already runs it needs no new pin.
        if follows_sibling {
            let sibling_pin = self.flags.pin_of_deployed(self.client, &deployed.spec).await?;
            pins.insert(name.to_owned(), sibling_pin);
        }
        Ok(())
    }

    async fn compare_manager_image(
        &self,
        name: &str,
        deployed: &Service,
        deployed_digest: &str,
    ) -> Result<ManagerImage, Error> {
        let Some(on_manager) = inspect(self.client, name).await? else {
            return Ok(ManagerImage::Missing);
        };
        if is_version(&on_manager, deployed_digest) {
            Ok(ManagerImage::SameAsDeployed)
        } else if self.is_superseded(name, &on_manager, deployed).await? {
            Ok(ManagerImage::Outdated)
        } else {
            Ok(ManagerImage::Preferred(Box::new(on_manager)))
        }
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
            let is_for_task_alone = self.is_one_off(service) && !self.must_pull(service);
            if is_needed && inspect(self.client, &name).await?.is_none() {
                // Create the tag. Compose also pulls a missing image, even for a one-off task.
                manager_tags::set(self.client, &name, digest).await?;
            } else if !is_for_task_alone {
                // Move the tag of an earlier pull, if there is one. Compose would not pull again for a one-off task, so
                // the task's version must not replace the one that the services use.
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
        // The manager records this time in whole seconds. An image without it counts as tagged earlier.
        let tagged_at = on_manager.metadata.last_tag_time;
        if let Some(deployed_at) = image_deployed_at(&deployed.spec) {
            return Ok(tagged_at.is_none_or(|at| at < deployed_at));
        }
        if tagged_at.is_some_and(|at| at > deployed.updated_at) {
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

    /// Returns whether the command is `up`, which gives all its services the newest images.
    fn is_up(&self) -> bool {
        self.intent.image_updates == ImageUpdates::Newest && self.intent.one_off.is_none()
    }

    /// Returns whether the command is `create`, which updates an image only after the user's build or pull.
    fn is_create(&self) -> bool {
        self.intent.image_updates == ImageUpdates::AfterBuildOrPull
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
