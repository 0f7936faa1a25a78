//! Finds the images that `shoal compose` neither builds again nor looks up, because Compose would use them as they are.
//!
//! `up` and `run` build by default, and ask registries. That must not replace the running dependencies of `run`, discard
//! the arguments of `compose build`, or prefer a registry's image to the project's last build.

use std::collections::BTreeSet;

use shoal_api::types::{ImageInspect, ServiceSpec};
use shoal_client::Client;
use shoal_client::images::with_tag;
use shoal_compose::{IMAGE_LABEL, Pull, Stack};
use shoal_console::error::Error;
use shoal_console::streams::note;
use shoal_plan::{Builds, Intent, Names};

use super::images::{ImageFlags, Pin, Pins, image};
use super::members::StackObjects;

/// The label of an image that `compose build --build-arg` has made. Its value is the image's name, because other images
/// inherit it.
const ARGUMENTS_LABEL: &str = "shoal-built-with-arguments";

/// Returns that label for a service's image, as `KEY=VALUE`.
pub(super) fn arguments_label(spec: &ServiceSpec) -> String {
    format!("{ARGUMENTS_LABEL}={}", with_tag(image(spec)))
}

/// Decides for one command. Its methods take the selected services as `part`.
pub(super) struct KeptImages<'a> {
    pub(super) client: &'a Client,
    pub(super) intent: &'a Intent,
    pub(super) flags: &'a ImageFlags,
    pub(super) known: &'a StackObjects,
}

impl KeptImages<'_> {
    /// Returns the services that keep their deployed images, and removes their builds.
    pub(super) fn keep_deployed(&self, part: &mut Stack) -> Names {
        let mut kept = Names::new();
        if !self.intent.keeps_images {
            return kept;
        }
        for service in &mut part.services {
            let Some(deployed) = self.known.service(&service.spec.name) else {
                continue;
            };
            let names_same_image = deployed.spec.labels.get(IMAGE_LABEL) == service.spec.labels.get(IMAGE_LABEL);
            let is_rebuilt = service.build.is_some() && self.intent.builds == Builds::All;
            // A migration runs again before a one-off task, and must fit that task's code.
            let is_job_of_run = self.intent.one_off.is_some() && deployed.job_status.is_some();
            if names_same_image && !is_rebuilt && !is_job_of_run && !self.flags.must_pull(service) {
                service.build = None;
                kept.insert(service.spec.name.clone());
            }
        }
        kept
    }

    /// Pins the manager's images that the command does not build again, and removes their builds.
    pub(super) async fn keep_built(&self, part: &mut Stack) -> Result<Pins, Error> {
        let mut pins = Pins::new();
        for service in &mut part.services {
            let must_build = self.intent.builds == Builds::All || service.pull == Pull::Build;
            if service.build.is_none() || must_build {
                continue;
            }
            let name = with_tag(image(&service.spec));
            let Some(found) = self.inspect(&name).await? else {
                continue;
            };
            if self.intent.builds == Builds::Usual {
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
    pub(super) async fn pin_last_builds(&self, project: &Stack, part: &Stack, pins: &mut Pins) -> Result<(), Error> {
        let built: BTreeSet<String> = project.built_images.iter().map(|name| with_tag(name)).collect();
        for service in part.services.iter().filter(|service| !self.flags.must_pull(service)) {
            let name = with_tag(image(&service.spec));
            if !built.contains(&name) || pins.contains_key(&name) {
                continue;
            }
            if let Some(found) = self.inspect(&name).await? {
                pins.insert(name.clone(), Pin::local(&name, &found.id, &found));
            }
        }
        Ok(())
    }

    /// Warns of each kept service that does not run the manager's version of its image.
    pub(super) async fn warn_of_other_versions(&self, part: &Stack, kept: &Names) -> Result<(), Error> {
        for service in part.services.iter().filter(|service| kept.contains(&service.spec.name)) {
            let name = with_tag(image(&service.spec));
            let Some(deployed) = self.known.service(&service.spec.name) else {
                continue;
            };
            let Some(found) = self.inspect(&name).await? else {
                continue;
            };
            let Some((_, digest)) = image(&deployed.spec).split_once('@') else {
                continue;
            };
            let is_same = digest == found.id || found.repo_digests.iter().any(|known| known.ends_with(digest));
            if !is_same {
                note(&format!(
                    "WARNING: {} keeps its image, which differs from the last build or pull of {name}; `shoal compose \
                     up --detach {0}` updates it",
                    service.key
                ));
            }
        }
        Ok(())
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
