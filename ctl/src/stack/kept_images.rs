//! Chooses the images of `shoal compose` that it neither builds again nor looks up in a registry.
//!
//! Compose uses the image that its daemon has under a name, and changes that only by a build or a pull. Here, the manager
//! stands for that daemon. Unlike Compose, `up` and `run` build by default and ask registries. That must not replace the
//! running dependencies of `run`, discard the arguments of `compose build`, or prefer a registry's image to the last build.

use std::collections::BTreeSet;

use shoal_api::types::{ImageInspect, ReleaseRequest, ServiceSpec};
use shoal_client::Client;
use shoal_client::images::{pull_image, with_tag};
use shoal_compose::{IMAGE_LABEL, Pull, Stack, StackService, default_image_name};
use shoal_console::error::Error;
use shoal_console::screen::Screen;
use shoal_console::streams::note;
use shoal_plan::{Builds, ImageUpdates, Intent, Names};

use super::images::{ImageFlags, Pin, Pins, image};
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

/// Decides for one command. Its methods take the selected services as `part`.
pub(super) struct KeptImages<'a> {
    pub(super) client: &'a Client,
    pub(super) intent: &'a Intent,
    pub(super) flags: &'a ImageFlags,
    pub(super) known: &'a StackObjects,
    /// The whole project.
    pub(super) stack: &'a Stack,
}

impl KeptImages<'_> {
    /// Pulls to the manager those of the project's own images that the user wants from a registry, unless the command
    /// builds them anyway. Later commands then find the pulled version in place of the last build.
    pub(super) async fn pull_built(&self, part: &Stack, quiet: bool) -> Result<(), Error> {
        let mut pulled = BTreeSet::new();
        for service in &part.services {
            let name = with_tag(image(&service.spec));
            let is_wanted = self.must_pull(service) && self.is_built_by_project(&name);
            if !is_wanted || self.is_built_anyway(part, &name) || !pulled.insert(name.clone()) {
                continue;
            }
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
    pub(super) async fn keep_deployed(&self, part: &mut Stack) -> Result<Names, Error> {
        let mut kept = Names::new();
        for service in &part.services {
            if self.keeps_image(part, service).await? {
                kept.insert(service.spec.name.clone());
            }
        }
        for service in &mut part.services {
            if kept.contains(&service.spec.name) {
                service.build = None;
            }
        }
        Ok(kept)
    }

    async fn keeps_image(&self, part: &Stack, service: &StackService) -> Result<bool, Error> {
        let Some(deployed) = self.known.service(&service.spec.name) else {
            return Ok(false);
        };
        let name = with_tag(image(&service.spec));
        let names_other_image = deployed.spec.labels.get(IMAGE_LABEL) != service.spec.labels.get(IMAGE_LABEL);
        let is_built = self.is_built_anyway(part, &name);
        let is_rebuilt_on_request = is_built && self.intent.builds == Builds::All;
        let is_pulled_on_request = !is_built && self.must_pull(service);
        if names_other_image || is_rebuilt_on_request || is_pulled_on_request {
            return Ok(false);
        }
        match self.intent.image_updates {
            ImageUpdates::Newest => Ok(false),
            ImageUpdates::AfterBuildOrPull => Ok(!self.has_other_version(&name, &deployed.spec).await?),
            ImageUpdates::None => Ok(true),
        }
    }

    /// Pins the manager's images that the command does not build again, and removes their builds.
    pub(super) async fn keep_built(&self, part: &mut Stack) -> Result<Pins, Error> {
        let mut pins = Pins::new();
        for service in &mut part.services {
            let builds = self.builds_of(service);
            if service.build.is_none() || builds == Builds::All {
                continue;
            }
            let name = with_tag(image(&service.spec));
            let Some(found) = self.inspect(&name).await? else {
                continue;
            };
            if builds == Builds::Usual {
                if found.config.labels.get(ARGUMENTS_LABEL) != Some(&name) {
                    continue;
                }
                if !pins.contains_key(&name) {
                    note(&format!(
                        "Using {name} as `compose build --build-arg` has made it; --build builds it again"
                    ));
                }
            }
            service.build = None;
            pins.insert(name.clone(), Pin::local(&name, &found.id, &found));
        }
        Ok(pins)
    }

    /// Adds the manager's version of each other image that the project builds.
    pub(super) async fn pin_last_builds(&self, part: &Stack, pins: &mut Pins) -> Result<(), Error> {
        for service in &part.services {
            let name = with_tag(image(&service.spec));
            if !self.is_built_by_project(&name) || pins.contains_key(&name) {
                continue;
            }
            if let Some(found) = self.inspect(&name).await? {
                pins.insert(name.clone(), Pin::local(&name, &found.id, &found));
            }
        }
        Ok(())
    }

    /// Returns the ID of the manager's image for the service of `run`.
    pub(super) async fn one_off_image(&self) -> Result<Option<String>, Error> {
        let mut services = self.stack.services.iter();
        let Some(template) = services.find(|service| self.is_one_off(service)) else {
            return Ok(None);
        };
        let found = self.inspect(&with_tag(image(&template.spec))).await?;
        Ok(found.map(|found| found.id))
    }

    /// Warns of each kept service whose image is older than the user would expect. `request` has the pinned images, and
    /// `earlier_build` is the result of [`Self::one_off_image`] before the builds.
    pub(super) async fn warn_of_other_versions(
        &self,
        request: &ReleaseRequest,
        kept: &Names,
        earlier_build: Option<String>,
    ) -> Result<(), Error> {
        let has_new_build = earlier_build.is_some() && earlier_build != self.one_off_image().await?;
        let mut specs = request.services.iter().map(|service| &service.spec);
        let task = specs.find(|spec| self.intent.one_off.as_ref() == Some(&spec.name));

        for service in self
            .stack
            .services
            .iter()
            .filter(|service| kept.contains(&service.spec.name))
        {
            let Some(deployed) = self.known.service(&service.spec.name) else {
                continue;
            };
            let key = &service.key;
            let name = with_tag(image(&service.spec));
            let task_has_other_version = task.is_some_and(|task| {
                let has_same_name = task.labels.get(IMAGE_LABEL) == service.spec.labels.get(IMAGE_LABEL);
                has_same_name && image(task) != image(&deployed.spec)
            });
            let reason = if self.has_other_version(&name, &deployed.spec).await? {
                format!("which differs from the last build or pull of {name}")
            } else if task_has_other_version {
                format!("although the task has another version of {name}")
            } else if has_new_build && self.is_built_by_project(&name) {
                "although the task's image was built with new code".to_owned()
            } else {
                continue;
            };
            note(&format!(
                "WARNING: {key} keeps its image, {reason}; `shoal compose up --detach {key}` updates it"
            ));
        }
        Ok(())
    }

    /// Returns whether the manager has another version of the named image than the one that a service runs.
    async fn has_other_version(&self, name: &str, deployed: &ServiceSpec) -> Result<bool, Error> {
        let Some((_, digest)) = image(deployed).split_once('@') else {
            return Ok(false);
        };
        let Some(found) = self.inspect(name).await? else {
            return Ok(false);
        };
        let is_same = digest == found.id || found.repo_digests.iter().any(|known| known.ends_with(digest));
        Ok(!is_same)
    }

    /// Returns when the command builds this service's image.
    fn builds_of(&self, service: &StackService) -> Builds {
        if self.intent.builds == Builds::All || service.pull == Pull::Build {
            return Builds::All;
        }
        // `run` builds only its own service by default, and not the dependencies that may be running.
        let is_dependency_of_run = self.intent.one_off.is_some() && !self.is_one_off(service);
        if is_dependency_of_run && self.known.service(&service.spec.name).is_some() {
            return Builds::Missing;
        }
        self.intent.builds
    }

    /// Returns whether the command builds the image, even if the manager has it.
    fn is_built_anyway(&self, part: &Stack, name: &str) -> bool {
        part.services.iter().any(|service| {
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

    /// Returns the manager's image. A user who may not build cannot read it.
    async fn inspect(&self, name: &str) -> Result<Option<ImageInspect>, Error> {
        match self
            .client
            .get(format!("/images/{name}/json"), "inspect the image")
            .fetch()
            .await
        {
            Err(Error::Api { status: 403 | 404, .. }) => Ok(None),
            found => found.map(Some),
        }
    }
}
