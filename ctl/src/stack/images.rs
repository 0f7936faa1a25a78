//! Pins every image of a stack's release to a digest.
//!
//! A *pin* is an image's name with its digest, so that all nodes run the same image. It comes from a build, from the
//! manager's own copy, from the deployed service, or from a lookup in the registry. [`ImageFlags::pin_present`]
//! collects the pins that need no registry. [`ImageFlags::pin`] looks up the rest, and writes all of them into the
//! release.
//!
//! Two settings limit the lookups. Compose's pull policy ([`Pull`]) says whether an existing image is preferred to the
//! registry's. Docker's `--resolve-image` ([`Resolve`]) says which of the remaining images are looked up.

use std::collections::{BTreeMap, BTreeSet};

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, ValueEnum};
use futures_util::{StreamExt, TryStreamExt, stream};
use sha2::{Digest, Sha256};
use shoal_api::types::{ImageInspect, Platform, ReleaseRequest, ReleaseService, ServiceSpec};
use shoal_client::images::{Lookup, pin_image, split, with_tag};
use shoal_client::{Client, registry_auth};
use shoal_compose::{IMAGE_LABEL, Pull, Stack, StackService};
use shoal_console::error::Error;
use shoal_console::streams::note;
use shoal_plan::Names;
use shoal_syntax::hex;
use shoal_syntax::label::PRE_START;

use super::members::StackObjects;
use crate::limits::CONCURRENT_LOOKUPS_MAX;
use crate::output::reference::familiar;

/// The length of the digest in the label of a service with `pre_start` steps.
const PRE_START_DIGEST_BYTES: usize = 8;

#[derive(Args, Debug, Default)]
pub(super) struct ImageFlags {
    /// When to ask registries: "always", the default; only for "missing" images, which are neither deployed nor on the
    /// manager; or "never"
    #[arg(long, value_name = "string", value_parser = pull_policy(), conflicts_with = "resolve_image")]
    pull: Option<Pull>,
    /// Query the registry to resolve image digest and supported platforms ("always", "changed", "never")
    #[arg(long, value_name = "string", default_value = "always")]
    resolve_image: Resolve,
    /// Send registry authentication details to Swarm agents
    #[arg(long)]
    with_registry_auth: bool,
}

fn pull_policy() -> impl TypedValueParser<Value = Pull> {
    PossibleValuesParser::new(["always", "missing", "never"]).map(|word| match word.as_str() {
        "missing" => Pull::Missing,
        "never" => Pull::Never,
        _ => Pull::Always,
    })
}

/// When to query registries for an image's current digest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum Resolve {
    #[default]
    Always,
    /// Only if the image name has changed since the last deploy.
    Changed,
    Never,
}

/// What to do about an image that is neither on the manager nor deployed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfAbsent {
    AskRegistry,
    FailAsNotBuilt,
    FailAsPullForbidden,
}

/// An image with its digest, if that is known.
#[derive(Clone)]
pub(super) struct Pin {
    image: String,
    platforms: Vec<Platform>,
    /// The paths of its `VOLUME` instructions, if they are known.
    volumes: Option<Vec<String>>,
}

/// The pins of a release, by each image's name and tag.
pub(super) type Pins = BTreeMap<String, Pin>;

/// The `VOLUME` paths of each service's image, by the service's name. Those that are unknown have no entry.
pub(super) type ImageVolumes = BTreeMap<String, Vec<String>>;

impl Pin {
    /// Returns the image that a service's spec names, with its platforms.
    pub(super) fn of(spec: &ServiceSpec) -> Self {
        Self {
            image: image(spec).to_owned(),
            platforms: spec.task_template.placement.clone().unwrap_or_default().platforms,
            volumes: None,
        }
    }

    /// Pins an image that the manager has by its digest in the repository of `name`, or else by its ID. A digest from
    /// another repository may not exist under this name.
    pub(super) fn pulled(name: &str, found: &ImageInspect) -> Self {
        let (wanted, _tag) = split(name);
        let registry_digest = found
            .repo_digests
            .iter()
            .filter_map(|reference| reference.split_once('@'))
            .find(|(repository, _digest)| familiar(repository) == familiar(&wanted));
        let digest = registry_digest.map_or(found.id.as_str(), |(_repository, digest)| digest);
        Self::local(name, digest, found)
    }

    /// Gives a service this image.
    pub(super) fn apply(self, spec: &mut ServiceSpec) {
        spec.task_template.container_spec.get_or_insert_default().image = self.image;
        spec.task_template.placement.get_or_insert_default().platforms = self.platforms;
    }

    /// Stands for an image that a dry run would build.
    pub(super) fn unbuilt(image: String) -> Self {
        Self {
            image,
            platforms: Vec::new(),
            volumes: None,
        }
    }

    /// Pins an image that the manager has.
    pub(super) fn local(name: &str, digest: &str, found: &ImageInspect) -> Self {
        Self {
            image: format!("{name}@{digest}"),
            platforms: vec![Platform {
                architecture: found.architecture.clone(),
                os: found.os.clone(),
            }],
            volumes: Some(volume_paths(found)),
        }
    }
}

fn volume_paths(image: &ImageInspect) -> Vec<String> {
    image
        .config
        .volumes
        .iter()
        .flat_map(|paths| paths.keys().cloned())
        .collect()
}

impl ImageFlags {
    /// Returns the value of `--pull`, or else the service's `pull_policy`.
    fn policy_for(&self, service: &StackService) -> Pull {
        self.pull.unwrap_or(service.pull)
    }

    /// Returns whether the user asks for a registry's image of this service, whatever the manager has.
    pub(super) fn must_pull(&self, service: &StackService) -> bool {
        self.policy_for(service) == Pull::Always
    }

    /// Returns whether the service is to use the manager's image without asking a registry.
    pub(super) fn prefers_present(&self, service: &StackService) -> bool {
        matches!(self.policy_for(service), Pull::Missing | Pull::Never)
    }

    /// Returns whether a registry has the service's image, if the service may ask one. An image without a slash in its
    /// name is taken for the project's own, although Docker Hub may have an official one of that name.
    pub(super) async fn is_published(&self, client: &Client, service: &StackService) -> Result<bool, Error> {
        let name = with_tag(image(&service.spec));
        let may_ask = self.policy_for(service) != Pull::Never && self.resolve_image != Resolve::Never;
        if !may_ask || !name.contains('/') {
            return Ok(false);
        }
        let mut call = client
            .get(format!("/distribution/{name}/json"), "find the image")
            .query("service", "1");
        if self.with_registry_auth {
            call = call.header(registry_auth::HEADER, registry_auth::for_image(client, &name)?);
        }
        match call.done().await {
            Ok(()) => Ok(true),
            Err(Error::Api { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Pins the images of the request's services and of their `pre_start` steps. Each image is looked up once, unless
    /// `pins` has it already. The `kept` services keep their deployed images.
    ///
    /// With `with_volumes`, it also finds out the images' `VOLUME` paths.
    pub(super) async fn pin(
        &self,
        client: &Client,
        request: &mut ReleaseRequest,
        in_swarm: &StackObjects,
        mut pins: Pins,
        kept: &Names,
        with_volumes: bool,
    ) -> Result<ImageVolumes, Error> {
        let updated = self.services_to_update(request, in_swarm, &pins, kept);
        let names = self.names_to_ask(request, in_swarm, &pins, kept);
        pins.extend(self.look_up(client, &names, with_volumes).await?);

        let mut image_volumes = ImageVolumes::new();
        for service in &mut request.services {
            let spec = &mut service.spec;
            let name = with_tag(image(spec));
            let deployed = deployed_with_same_image(in_swarm, spec);
            let mut volumes = None;
            if let Some(pin) = choose_pin(&name, &pins, deployed, updated.contains(&spec.name)) {
                volumes.clone_from(&pin.volumes);
                pin.apply(spec);
            }
            if with_volumes && volumes.is_none() {
                let is_new_image = deployed.is_none();
                volumes = self.local_volumes(client, spec, is_new_image).await;
            }
            if let Some(paths) = volumes {
                image_volumes.insert(spec.name.clone(), paths);
            }
            if self.with_registry_auth {
                let registry = registry_auth::registry_of(&name);
                service.registry_auth = Some(registry_auth::for_registry(client, registry)?);
            }
            pin_pre_start(service, &pins);
        }
        Ok(image_volumes)
    }

    /// Returns the services that get the newest version of their image. The others keep the deployed version.
    fn services_to_update(
        &self,
        request: &ReleaseRequest,
        in_swarm: &StackObjects,
        pins: &Pins,
        kept: &Names,
    ) -> Names {
        let mut updated = Names::new();
        for ReleaseService { spec, .. } in &request.services {
            let is_new_image = deployed_with_same_image(in_swarm, spec).is_none();
            let has_pin = pins.contains_key(&with_tag(image(spec)));
            let wants_newest = self.resolve_image == Resolve::Always || is_new_image || has_pin;
            if wants_newest && !kept.contains(&spec.name) {
                updated.insert(spec.name.clone());
            }
        }
        updated
    }

    /// Returns the pin that a deployed service has, so that a new service can run the same version. A spec does not
    /// list the image's `VOLUME` paths, so they are looked up.
    pub(super) async fn pin_of_deployed(&self, client: &Client, deployed: &ServiceSpec) -> Result<Pin, Error> {
        let names = BTreeSet::from([image(deployed).to_owned()]);
        let with_volumes = true;
        let found = self.look_up(client, &names, with_volumes).await?;
        Ok(Pin {
            volumes: found.into_values().find_map(|pin| pin.volumes),
            ..Pin::of(deployed)
        })
    }

    /// Returns the images that [`Self::pin`] looks up in their registries.
    pub(super) fn names_to_ask(
        &self,
        request: &ReleaseRequest,
        in_swarm: &StackObjects,
        pins: &Pins,
        kept: &Names,
    ) -> BTreeSet<String> {
        let mut names = image_names(request, &self.services_to_update(request, in_swarm, pins, kept));
        names.retain(|name| !pins.contains_key(name));
        names
    }

    /// Asks for the current digests of the images, several at once.
    async fn look_up(&self, client: &Client, names: &BTreeSet<String>, with_volumes: bool) -> Result<Pins, Error> {
        let lookup = Lookup {
            skips_registry: self.resolve_image == Resolve::Never,
            sends_credentials: self.with_registry_auth,
            wants_volumes: with_volumes,
        };
        let lookups = names.iter().map(async |name| {
            // `pin_image` works on a service's spec.
            let mut spec = ServiceSpec::default();
            spec.task_template.container_spec.get_or_insert_default().image = name.clone();
            let volumes = pin_image(client, lookup, &mut spec).await?;
            let pin = Pin {
                volumes,
                ..Pin::of(&spec)
            };
            Ok::<_, Error>((name.clone(), pin))
        });
        stream::iter(lookups)
            .buffer_unordered(CONCURRENT_LOOKUPS_MAX)
            .try_collect()
            .await
    }

    /// Fails if a deployed service would change to an image that its registry does not have. Compose pulls before it
    /// stops a container, so a mistyped name must not stop one here either.
    pub(super) async fn check_replacements(
        &self,
        client: &Client,
        request: &ReleaseRequest,
        in_swarm: &StackObjects,
    ) -> Result<(), Error> {
        for spec in request.services.iter().map(|service| &service.spec) {
            let name = image(spec);
            let is_replacement = in_swarm
                .service(&spec.name)
                .is_some_and(|deployed| image(&deployed.spec) != name);
            if !is_replacement || has_digest(name) || self.resolve_image == Resolve::Never {
                continue;
            }
            let call = client
                .get(format!("/distribution/{name}/json"), "find the image")
                .query("service", "1");
            if let Err(Error::Api {
                status: 404, message, ..
            }) = call.done().await
            {
                return Err(Error::usage(
                    format!("image {name} of service {} was not found: {message}", spec.name),
                    "correct its name, or add --resolve-image never if only the nodes have it",
                ));
            }
        }
        Ok(())
    }

    /// Reads the `VOLUME` paths from the manager's copy of an image that was not looked up. Returns `None` if that
    /// fails. `is_new` says that the service is not deployed with this image.
    async fn local_volumes(&self, client: &Client, spec: &ServiceSpec, is_new: bool) -> Option<Vec<String>> {
        let name = image(spec);
        let found = client
            .get(format!("/images/{name}/json"), "inspect the image")
            .fetch::<ImageInspect>()
            .await;
        // In the other modes, the failed lookup has already printed a warning.
        if found.is_err() && is_new && self.resolve_image == Resolve::Never {
            note(&format!(
                "WARNING: the volumes of image {name} are unknown, so an update of {} may lose their data: mount a named \
                 volume at each, or omit --resolve-image",
                spec.name
            ));
        }
        found.ok().map(|found| volume_paths(&found))
    }

    /// Pins the images that are on the manager or deployed, for the services that prefer those to a registry's.
    pub(super) async fn pin_present(
        &self,
        client: &Client,
        stack: &Stack,
        in_swarm: &StackObjects,
        pins: &mut Pins,
    ) -> Result<(), Error> {
        for service in &stack.services {
            let avoids_registry = needs_earlier_build(service) || self.prefers_present(service);
            if !avoids_registry {
                continue;
            }
            for step in service.pre_start.iter().filter(|step| !step.image.is_empty()) {
                self.pin_if_present(client, service, &step.image, None, pins).await?;
            }
            let deployed = deployed_with_same_image(in_swarm, &service.spec);
            self.pin_if_present(client, service, image(&service.spec), deployed, pins)
                .await?;
        }
        Ok(())
    }

    /// Decides whether the absence of the image `name` is an error. Only `--pull never` forbids a pull. The file's
    /// `pull_policy: never` does not, because earlier versions of Shoal did not enforce it.
    fn if_absent(&self, service: &StackService, name: &str) -> IfAbsent {
        let is_service_image = name == with_tag(image(&service.spec));
        if is_service_image && needs_earlier_build(service) {
            IfAbsent::FailAsNotBuilt
        } else if self.pull == Some(Pull::Never) {
            IfAbsent::FailAsPullForbidden
        } else {
            IfAbsent::AskRegistry
        }
    }

    /// Adds the pin of one image that `service` uses, if the manager has the image or the `deployed` service runs it.
    async fn pin_if_present(
        &self,
        client: &Client,
        service: &StackService,
        name: &str,
        deployed: Option<&ServiceSpec>,
        pins: &mut Pins,
    ) -> Result<(), Error> {
        let name = with_tag(name);
        if pins.contains_key(&name) {
            return Ok(());
        }
        let if_absent = self.if_absent(service, &name);
        if let Some(pin) = self.existing_pin(client, &name, deployed, if_absent).await? {
            pins.insert(name, pin);
            return Ok(());
        }
        let only_file_forbids_pull = self.pull.is_none() && service.pull == Pull::Never;
        if only_file_forbids_pull && !has_digest(&name) {
            note(&format!(
                "WARNING: the manager has no image {name}, so {} pulls it despite pull_policy: to fail instead, add --pull never",
                service.spec.name
            ));
        }
        Ok(())
    }

    /// Returns the version that the manager has or that the service runs, or `None` if the registry must be asked.
    async fn existing_pin(
        &self,
        client: &Client,
        name: &str,
        deployed: Option<&ServiceSpec>,
        if_absent: IfAbsent,
    ) -> Result<Option<Pin>, Error> {
        let inspection = client
            .get(format!("/images/{name}/json"), "inspect the image")
            .fetch::<ImageInspect>()
            .await;
        let pulls_only_if_missing = if_absent == IfAbsent::AskRegistry && self.pull != Some(Pull::Always);
        let has_fallback = pulls_only_if_missing || deployed.is_some();
        let on_manager = match inspection {
            Ok(image) => image,
            Err(Error::Api { status: 404, .. }) => return without_manager_copy(name, deployed, if_absent),
            // A user who may not build cannot read the manager's images.
            Err(Error::Api { status: 403, .. }) if has_fallback => {
                return without_manager_copy(name, deployed, if_absent);
            }
            Err(error) => return Err(error),
        };
        if has_digest(name) {
            return Ok(None);
        }
        let is_from_registry = !on_manager.repo_digests.is_empty();
        let pin = match deployed {
            // The manager's copy of a registry's image may be older than the service's.
            Some(deployed) if is_from_registry => Pin::of(deployed),
            Some(_) | None => Pin::pulled(name, &on_manager),
        };
        Ok(Some(pin))
    }
}

/// Returns whether only an earlier build can have made the service's image, because no registry has its name.
fn needs_earlier_build(service: &StackService) -> bool {
    service.pull == Pull::Built
}

/// Returns the deployed spec of a service, if the files still name the image that it was deployed with.
fn deployed_with_same_image<'a>(in_swarm: &'a StackObjects, spec: &ServiceSpec) -> Option<&'a ServiceSpec> {
    let deployed = &in_swarm.service(&spec.name)?.spec;
    if deployed.labels.get(IMAGE_LABEL) == spec.labels.get(IMAGE_LABEL) {
        Some(deployed)
    } else {
        None
    }
}

/// Returns the images of the `updated` services, and those of all `pre_start` steps.
fn image_names(request: &ReleaseRequest, updated: &Names) -> BTreeSet<String> {
    let mut names = Vec::new();
    for service in &request.services {
        if updated.contains(&service.spec.name) {
            names.push(image(&service.spec));
        }
        names.extend(service.pre_start.iter().map(|step| step.image.as_str()));
    }
    names
        .into_iter()
        .filter(|name| !name.is_empty())
        .map(with_tag)
        .collect()
}

/// Chooses between the new pin of the image `name`, and the version that the `deployed` service runs.
fn choose_pin(name: &str, pins: &Pins, deployed: Option<&ServiceSpec>, is_updated: bool) -> Option<Pin> {
    let new_pin = pins.get(name);
    let has_new_digest = is_updated && new_pin.is_some_and(|pin| has_digest(&pin.image));
    if has_new_digest || has_digest(name) {
        return new_pin.cloned();
    }
    // A deployed service keeps its digest, because dropping it would replace every task.
    match deployed {
        Some(deployed) => Some(Pin::of(deployed)),
        None => new_pin.cloned(),
    }
}

/// Pins the images of a service's `pre_start` steps. The service gets a label with a digest of the steps, so that its
/// spec changes when they do.
fn pin_pre_start(service: &mut ReleaseService, pins: &Pins) {
    if service.pre_start.is_empty() {
        return;
    }
    for step in &mut service.pre_start {
        if let Some(pin) = pins.get(&with_tag(&step.image)) {
            step.image.clone_from(&pin.image);
        }
    }
    let digest = Sha256::digest(serde_json::json!(service.pre_start).to_string());
    let label = hex::encode(&digest[..PRE_START_DIGEST_BYTES]);
    service.spec.labels.insert(PRE_START.to_owned(), label);
}

/// Falls back to the deployed version of an image that the manager lacks, or else does what `if_absent` says.
fn without_manager_copy(name: &str, deployed: Option<&ServiceSpec>, if_absent: IfAbsent) -> Result<Option<Pin>, Error> {
    if let Some(deployed) = deployed {
        return Ok(Some(Pin::of(deployed)));
    }
    match if_absent {
        IfAbsent::AskRegistry => Ok(None),
        IfAbsent::FailAsNotBuilt => Err(Error::usage(
            format!("the image {name} has not been built"),
            "run `shoal compose build`, or omit --no-build",
        )),
        IfAbsent::FailAsPullForbidden => Err(Error::usage(
            format!("the manager has no image {name}, and it must never be pulled"),
            "run `shoal compose pull`, load the image, or add --pull always",
        )),
    }
}

fn has_digest(reference: &str) -> bool {
    reference.contains('@')
}

pub(super) fn image(spec: &ServiceSpec) -> &str {
    spec.task_template
        .container_spec
        .as_ref()
        .map_or("", |container| container.image.as_str())
}

/// Returns the digest to which the service's image is pinned.
pub(super) fn digest(spec: &ServiceSpec) -> Option<&str> {
    image(spec).split_once('@').map(|(_name, digest)| digest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pulled_image_is_pinned_by_the_digest_of_its_own_repository() {
        let found = ImageInspect {
            id: "sha256:id".to_owned(),
            repo_digests: vec![
                "alpine@sha256:hub".to_owned(),
                "registry.test:5000/base@sha256:own".to_owned(),
            ],
            ..ImageInspect::default()
        };
        for (name, expected) in [
            ("alpine:3", "hub"),
            ("docker.io/library/alpine:3", "hub"),
            ("registry.test:5000/base:1", "own"),
            ("retagged:1", "id"),
        ] {
            assert_eq!(Pin::pulled(name, &found).image, format!("{name}@sha256:{expected}"));
        }
    }
}
