//! Finds the images that `shoal compose` neither builds again nor looks up, because Compose would use them as they are.
//!
//! `up` and `run` build by default, and ask registries. That must not replace a running dependency of `run`, discard the
//! arguments of `compose build`, or prefer a registry's image to a later build.

use std::collections::BTreeSet;

use shoal_api::types::ImageInspect;
use shoal_compose::{IMAGE_LABEL, Stack};
use shoal_console::error::Error;
use shoal_console::streams::note;
use shoal_plan::{Intent, Names};

use super::images::{Pin, Pins, image};
use super::members::StackObjects;
use crate::service::with_tag;
use crate::transport::Client;

/// The label of an image that `compose build --build-arg` has made. Its value is the stack's name, because an image of
/// another project may inherit it.
const ARGUMENTS_LABEL: &str = "shoal-built-with-arguments";

/// Returns that label as `KEY=VALUE`.
pub(super) fn arguments_label(stack: &str) -> String {
    format!("{ARGUMENTS_LABEL}={stack}")
}

/// Returns the dependencies of a one-off task that keep their deployed images, and removes their builds from `part`.
pub(super) fn keep_dependencies(part: &mut Stack, intent: &Intent, known: &StackObjects) -> Names {
    let mut kept = Names::new();
    let Some(one_off) = &intent.one_off else { return kept };
    for service in part.services.iter_mut().filter(|service| service.spec.name != *one_off) {
        let Some(deployed) = known.service(&service.spec.name) else { continue };
        let names_same_image = deployed.spec.labels.get(IMAGE_LABEL) == service.spec.labels.get(IMAGE_LABEL);
        let is_rebuilt = intent.rebuilds && service.build.is_some();
        if names_same_image && !is_rebuilt {
            service.build = None;
            kept.insert(service.spec.name.clone());
        }
    }
    kept
}

/// Pins the images that were built with arguments, and removes their builds from `part`.
pub(super) async fn keep_built_with_arguments(client: &Client, part: &mut Stack) -> Result<Pins, Error> {
    let mut pins = Pins::new();
    for service in part.services.iter_mut().filter(|service| service.build.is_some()) {
        let name = with_tag(image(&service.spec));
        let Some(found) = inspect(client, &name).await? else { continue };
        if found.config.labels.get(ARGUMENTS_LABEL) != Some(&part.name) {
            continue;
        }
        service.build = None;
        if pins.insert(name.clone(), Pin::local(&name, &found.id, &found)).is_none() {
            note(&format!("Using {name} as `compose build --build-arg` has made it; --build builds it again"));
        }
    }
    Ok(pins)
}

/// Adds the images of `part` that the project has built earlier, and that no registry has.
pub(super) async fn pin_unpushed(client: &Client, project: &Stack, part: &Stack, pins: &mut Pins) -> Result<(), Error> {
    let buildable = project.services.iter().filter(|service| service.is_buildable);
    let buildable: BTreeSet<String> = buildable.map(|service| with_tag(image(&service.spec))).collect();
    for name in part.services.iter().map(|service| with_tag(image(&service.spec))) {
        if !buildable.contains(&name) || pins.contains_key(&name) {
            continue;
        }
        if let Some(found) = inspect(client, &name).await?.filter(|found| found.repo_digests.is_empty()) {
            pins.insert(name.clone(), Pin::local(&name, &found.id, &found));
        }
    }
    Ok(())
}

/// Returns the manager's image. A user who may not build cannot read it.
async fn inspect(client: &Client, name: &str) -> Result<Option<ImageInspect>, Error> {
    match client.get(format!("/images/{name}/json"), "inspect the image").fetch().await {
        Err(Error::Api { status: 403 | 404, .. }) => Ok(None),
        found => found.map(Some),
    }
}
