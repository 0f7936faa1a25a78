//! Pins every image of a stack's release to a digest.

use std::collections::{BTreeMap, BTreeSet};

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, ValueEnum};
use futures_util::{StreamExt, TryStreamExt, stream};
use sha2::{Digest, Sha256};
use shoal_api::types::{ImageInspect, Platform, ReleaseRequest, ReleaseService, ServiceSpec};
use shoal_client::images::{Lookup, pin_image, with_tag};
use shoal_client::{Client, registry_auth};
use shoal_compose::{IMAGE_LABEL, Pull, Stack, StackService};
use shoal_console::error::Error;
use shoal_console::streams::note;
use shoal_plan::Names;
use shoal_syntax::label::PRE_START;

use super::members::StackObjects;
use crate::limits::CONCURRENT_LOOKUPS_MAX;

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

/// An image with its digest, if that is known.
#[derive(Clone)]
pub(super) struct Pin {
    image: String,
    platforms: Vec<Platform>,
    /// The paths of its `VOLUME` instructions, if they are known.
    volumes: Option<Vec<String>>,
}

/// By name and tag.
pub(super) type Pins = BTreeMap<String, Pin>;

/// The `VOLUME` paths of each service's image, by the service's name. Those that are unknown have no entry.
pub(super) type ImageVolumes = BTreeMap<String, Vec<String>>;

impl Pin {
    fn of(spec: &ServiceSpec) -> Self {
        Self {
            image: image(spec).to_owned(),
            platforms: spec.task_template.placement.clone().unwrap_or_default().platforms,
            volumes: None,
        }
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
    /// Returns whether the user asks for a registry's image of this service, whatever the manager has.
    pub(super) fn must_pull(&self, service: &StackService) -> bool {
        self.pull.unwrap_or(service.pull) == Pull::Always
    }

    /// Looks each image up once, unless it is among the `pins` of those that were built. The `kept` services keep their
    /// deployed images.
    pub(super) async fn pin(
        &self,
        client: &Client,
        request: &mut ReleaseRequest,
        known: &StackObjects,
        mut pins: Pins,
        kept: &Names,
        with_volumes: bool,
    ) -> Result<ImageVolumes, Error> {
        let unchanged = |spec: &ServiceSpec| {
            known
                .service(&spec.name)
                .filter(|known| known.spec.labels.get(IMAGE_LABEL) == spec.labels.get(IMAGE_LABEL))
        };
        let built: BTreeSet<String> = pins.keys().cloned().collect();
        let is_resolved = |spec: &ServiceSpec| {
            let may_have_changed = unchanged(spec).is_none() || built.contains(&with_tag(image(spec)));
            !kept.contains(&spec.name) && (self.resolve_image == Resolve::Always || may_have_changed)
        };
        let of_services = request
            .services
            .iter()
            .filter(|it| is_resolved(&it.spec))
            .map(|it| image(&it.spec));
        let of_steps = request
            .services
            .iter()
            .flat_map(|it| &it.pre_start)
            .map(|step| step.image.as_str());
        let names: BTreeSet<String> = of_services
            .chain(of_steps)
            .filter(|name| !name.is_empty())
            .map(with_tag)
            .collect();
        let lookup = Lookup {
            skips_registry: self.resolve_image == Resolve::Never,
            sends_credentials: self.with_registry_auth,
            wants_volumes: with_volumes,
        };
        let lookups = names.difference(&built).map(async |name| {
            let mut spec = ServiceSpec::default();
            spec.task_template
                .container_spec
                .get_or_insert_default()
                .image
                .clone_from(name);
            let volumes = pin_image(client, lookup, &mut spec).await?;
            Ok::<_, Error>((
                name.clone(),
                Pin {
                    volumes,
                    ..Pin::of(&spec)
                },
            ))
        });
        pins.extend(
            stream::iter(lookups)
                .buffer_unordered(CONCURRENT_LOOKUPS_MAX)
                .try_collect::<Pins>()
                .await?,
        );
        let mut image_volumes = ImageVolumes::new();
        for ReleaseService {
            spec,
            pre_start,
            registry_auth: auth,
        } in &mut request.services
        {
            let name = with_tag(image(spec));
            let pin = match (pins.get(&name), unchanged(spec)) {
                (Some(found), _) if is_resolved(spec) && found.image.contains('@') => Some(found.clone()),
                // Without the digest that the service has, every task would be replaced.
                (_, Some(existing)) if !name.contains('@') => Some(Pin::of(&existing.spec)),
                (found, _) => found.cloned(),
            };
            if let Some(Pin {
                image,
                platforms,
                volumes,
            }) = pin
            {
                image_volumes.extend(volumes.map(|paths| (spec.name.clone(), paths)));
                spec.task_template.container_spec.get_or_insert_default().image = image;
                spec.task_template.placement.get_or_insert_default().platforms = platforms;
            }
            if with_volumes && !image_volumes.contains_key(&spec.name) {
                let paths = self.local_volumes(client, spec, unchanged(spec).is_none()).await;
                image_volumes.extend(paths.map(|paths| (spec.name.clone(), paths)));
            }
            if self.with_registry_auth {
                *auth = Some(registry_auth::for_registry(client, registry_auth::registry_of(&name))?);
            }
            for step in pre_start.iter_mut() {
                if let Some(pin) = pins.get(&with_tag(&step.image)) {
                    step.image.clone_from(&pin.image);
                }
            }
            if !pre_start.is_empty() {
                let digest = Sha256::digest(serde_json::json!(pre_start).to_string());
                spec.labels.insert(
                    PRE_START.to_owned(),
                    digest[..8].iter().map(|byte| format!("{byte:02x}")).collect(),
                );
            }
        }
        Ok(image_volumes)
    }

    /// Fails if a container would be stopped for an image that its registry denies having. Compose pulls first.
    pub(super) async fn check_replacements(
        &self,
        client: &Client,
        request: &ReleaseRequest,
        known: &StackObjects,
    ) -> Result<(), Error> {
        for spec in request.services.iter().map(|service| &service.spec) {
            let name = image(spec);
            let is_replacement = known
                .service(&spec.name)
                .is_some_and(|deployed| image(&deployed.spec) != name);
            if !is_replacement || name.contains('@') || self.resolve_image == Resolve::Never {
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

    /// Reads the `VOLUME` paths from the manager's copy of an image that was not looked up, if the user can.
    async fn local_volumes(&self, client: &Client, spec: &ServiceSpec, is_new: bool) -> Option<Vec<String>> {
        let name = image(spec);
        let found = client
            .get(format!("/images/{name}/json"), "inspect the image")
            .fetch::<ImageInspect>()
            .await;
        // A lookup that has failed has its own warning.
        if found.is_err() && is_new && self.resolve_image == Resolve::Never {
            note(&format!(
                "WARNING: the volumes of image {name} are unknown, so an update of {} may lose their data: mount a named \
                 volume at each, or omit --resolve-image",
                spec.name
            ));
        }
        found.ok().map(|found| volume_paths(&found))
    }

    /// Adds the images that need no registry, because `--pull` or else `pull_policy` is `missing` or `never`.
    pub(super) async fn pin_present(
        &self,
        client: &Client,
        stack: &Stack,
        known: &StackObjects,
        pins: &mut Pins,
    ) -> Result<(), Error> {
        for StackService {
            spec, pre_start, pull, ..
        } in &stack.services
        {
            let flag = if *pull == Pull::Built {
                Some(Pull::Built)
            } else {
                self.pull
            };
            if matches!(flag.unwrap_or(*pull), Pull::Unset | Pull::Always | Pull::Build) {
                continue;
            }
            let deployed = known.service(&spec.name).map(|service| &service.spec);
            let deployed = deployed.filter(|deployed| deployed.labels.get(IMAGE_LABEL) == spec.labels.get(IMAGE_LABEL));
            let steps = pre_start
                .iter()
                .filter(|step| !step.image.is_empty())
                .map(|step| (step.image.as_str(), None));
            for (name, deployed) in steps.chain([(image(spec), deployed)]) {
                let name = with_tag(name);
                if pins.contains_key(&name) {
                    continue;
                }
                // Only the flag refuses an absent image, because earlier releases accepted any `pull_policy`.
                let policy = if name == with_tag(image(spec)) { flag } else { self.pull };
                if let Some(pin) = present(client, &name, deployed, policy.unwrap_or(Pull::Missing)).await? {
                    pins.insert(name, pin);
                } else if self.pull.is_none() && *pull == Pull::Never && !name.contains('@') {
                    note(&format!(
                        "WARNING: the manager has no image {name}, so {} pulls it despite pull_policy: to fail instead, add --pull never",
                        spec.name
                    ));
                }
            }
        }
        Ok(())
    }
}

/// Returns the image that the manager has or that the service runs, or `None` if the registry decides.
async fn present(
    client: &Client,
    name: &str,
    deployed: Option<&ServiceSpec>,
    policy: Pull,
) -> Result<Option<Pin>, Error> {
    let found = match client
        .get(format!("/images/{name}/json"), "inspect the image")
        .fetch::<ImageInspect>()
        .await
    {
        Err(Error::Api { status: 404, .. }) => None,
        // A user who may not build cannot read the manager's images.
        Err(Error::Api { status: 403, .. }) if policy == Pull::Missing || deployed.is_some() => None,
        found => Some(found?),
    };
    let digest = found
        .iter()
        .flat_map(|found| &found.repo_digests)
        .find_map(|digest| digest.split_once('@'));
    match (&found, digest, deployed) {
        (Some(_), _, _) if name.contains('@') => Ok(None),
        (Some(found), None, _) => Ok(Some(Pin::local(name, &found.id, found))),
        // The manager's copy of a registry's image may be older than the service's.
        (_, _, Some(spec)) => Ok(Some(Pin::of(spec))),
        (Some(found), Some((_, digest)), None) => Ok(Some(Pin::local(name, digest, found))),
        (None, _, None) if matches!(policy, Pull::Missing | Pull::Always) => Ok(None),
        (None, _, None) if policy == Pull::Built => Err(Error::usage(
            format!("the image {name} has not been built"),
            "run `shoal compose build`, or omit --no-build",
        )),
        (None, _, None) => Err(Error::usage(
            format!("the manager has no image {name}, and it must never be pulled"),
            "run `shoal compose pull`, load the image, or add --pull always",
        )),
    }
}

pub(super) fn image(spec: &ServiceSpec) -> &str {
    spec.task_template
        .container_spec
        .as_ref()
        .map_or("", |container| container.image.as_str())
}
